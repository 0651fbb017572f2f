//! Encodes a stream of large responses, each into an allocation of its own.
//!
//! tonic's encoder keeps its last buffer for as long as the stream is open. Every fetch that waits for records or for
//! memory would therefore hold a whole response, outside the memory budget. The generated service cannot use another
//! encoder for one method, so the handler passes the finished body in the response's extensions.

use super::GrpcResponseStream;
use bytes::{BufMut, Bytes};
use futures_util::{StreamExt, stream};
use http::{Extensions, HeaderMap};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use tonic::body::Body;
use tonic::{Response, Status};

/// The size of a message's prefix, which holds the compression flag and the length.
const PREFIX_BYTES: usize = 5;
const NOT_COMPRESSED: u8 = 0;

/// A body, wrapped so that it is `Clone` and `Sync`, as extensions must be.
#[derive(Clone)]
struct EncodedBody(Arc<Mutex<Option<Body>>>);

/// Returns a response whose real body [`take_body`] finds.
pub fn response<M: Message + 'static>(
    messages: GrpcResponseStream<M>,
) -> Response<GrpcResponseStream<M>> {
    let frames = stream::unfold(Some(messages), |messages| async move {
        let mut messages = messages?;
        Some(match messages.next().await {
            Some(Ok(message)) => (data_frame(&message), Some(messages)),
            Some(Err(status)) => (trailers_frame(&status), None),
            None => (trailers_frame(&Status::ok("")), None),
        })
    });
    let body = Body::new(StreamBody::new(frames.fuse()));
    let placeholder: GrpcResponseStream<M> = Box::pin(stream::empty());
    let mut response = Response::new(placeholder);
    response.extensions_mut().insert(EncodedBody(Arc::new(Mutex::new(Some(body)))));
    response
}

/// Takes the real body of a response that [`response`] has built.
pub fn take_body(extensions: &mut Extensions) -> Option<Body> {
    extensions.remove::<EncodedBody>()?.0.lock().take()
}

fn data_frame(message: &impl Message) -> Result<Frame<Bytes>, Status> {
    let length = message.encoded_len();
    let mut bytes: Vec<u8> = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(NOT_COMPRESSED);
    bytes.put_u32(u32::try_from(length).map_err(|_| Status::internal("a response exceeds 4 GiB"))?);
    // `encode` would compute the length again, which visits every record.
    message.encode_raw(&mut bytes);
    Ok(Frame::data(Bytes::from(bytes)))
}

fn trailers_frame(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}
