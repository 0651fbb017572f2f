//! Drains request bodies that were not fully read. Some requests get a response before their whole body has arrived,
//! because they are too large, not permitted, or too many. The rest of the body is then read briefly and discarded.
//! Otherwise an HTTP/1 client that sends everything before it reads would find the connection closed, and lose the
//! response (RFC 9112, section 9.6). With HTTP/2, each message that arrives after its call has ended is an error, and
//! after a thousand of them the library closes the connection.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The maximum time spent reading and discarding the unread rest of a request's body.
const TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of unread bytes of a request's body that are read and discarded.
const BYTES_MAX: usize = 64 << 20;
/// The maximum number of request bodies that are drained concurrently. Any further body is dropped unread.
const REQUESTS_MAX: usize = 1024;

static PERMITS: Semaphore = Semaphore::const_new(REQUESTS_MAX);

/// A request's body. If it is dropped before its end, the rest is read and discarded.
#[derive(Debug)]
pub struct DrainOnDropBody {
    /// The wrapped body, or `None` once it has ended or failed.
    body: Option<Incoming>,
    is_endless: bool,
}

impl DrainOnDropBody {
    /// Wraps a body.
    pub fn new(body: Incoming) -> Self {
        Self { body: (!body.is_end_stream()).then_some(body), is_endless: false }
    }

    /// Disables draining if `is_endless`, because the client may never stop sending.
    #[must_use]
    pub fn skip_drain_if(mut self, is_endless: bool) -> Self {
        self.is_endless = is_endless;
        self
    }
}

impl Body for DrainOnDropBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(cx);
        if matches!(polled, Poll::Ready(None | Some(Err(_)))) {
            self.body = None;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for DrainOnDropBody {
    fn drop(&mut self) {
        let unread = self.body.take().filter(|body| !self.is_endless && !body.is_end_stream());
        // Skip draining if there is no runtime, because the process is then exiting and will send no response.
        let (Some(mut body), Ok(runtime)) = (unread, Handle::try_current()) else { return };
        let Ok(permit) = PERMITS.try_acquire() else { return };
        runtime.spawn(tokio::time::timeout(TIME_MAX, async move {
            let _permit = permit;
            let mut left = BYTES_MAX;
            while let Some(Ok(frame)) = body.frame().await {
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                let Some(rest) = left.checked_sub(bytes) else { return };
                left = rest;
            }
        }));
    }
}
