//! Unary gRPC calls with the types of their messages erased. The generated clients and servers use this module.
//!
//! tonic is generic over the request and the response, so its framing, buffering and error handling would be compiled
//! again for each method, in each crate that calls or serves it. Here tonic sees the same two types for all methods,
//! and only the encoding and decoding of the messages differ. The bytes on the wire are the same.

use super::codec::buffer_settings;
use bytes::{Buf, Bytes};
use prost::Message;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use tonic::client::GrpcService;
use tonic::codec::{
    BufferSettings, Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder,
};
use tonic::codegen::{Body, BoxFuture, StdError};
use tonic::server::UnaryService;
use tonic::{GrpcMethod, Request, Response, Status};

/// A message of any type that is about to be sent.
pub struct OutgoingMessage(Box<dyn EncodeMessage>);

/// The encoding half of [`Message`], in a form that can be used as a trait object.
trait EncodeMessage: Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> EncodeMessage for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode(buffer).expect("tonic's buffer grows as needed");
    }
}

impl OutgoingMessage {
    fn new<M: Message + 'static>(message: M) -> Self {
        Self(Box::new(message))
    }
}

/// Decodes a message, and fails with the same status as `tonic-prost`.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(decode_failure)
}

fn decode_failure(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// A codec that encodes outgoing messages of any type, and returns incoming messages as undecoded bytes.
struct ErasedCodec;

impl Codec for ErasedCodec {
    type Encode = OutgoingMessage;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for ErasedCodec {
    type Item = OutgoingMessage;
    type Error = Status;

    fn encode(&mut self, item: OutgoingMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.0.encode_into(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

impl Decoder for ErasedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        // This splits tonic's buffer, and copies nothing.
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// Erases the message type of a request, so that the request can be passed to [`call`].
pub fn erase<M: Message + 'static>(request: Request<M>) -> Request<OutgoingMessage> {
    request.map(OutgoingMessage::new)
}

/// Sends a request, and waits for the bytes of its response.
pub async fn call<T>(
    grpc: &mut tonic::client::Grpc<T>,
    mut request: Request<OutgoingMessage>,
    path: &'static str,
    method: GrpcMethod<'static>,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<tonic::body::Body>,
    T::Error: Into<StdError>,
    T::ResponseBody: Body<Data = Bytes> + Send + 'static,
    <T::ResponseBody as Body>::Error: Into<StdError> + Send,
{
    request.extensions_mut().insert(method);
    grpc.ready()
        .await
        .map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
    grpc.unary(request, http::uri::PathAndQuery::from_static(path), ErasedCodec).await
}

/// Decodes the result of [`call`].
pub fn decode_response<M: Message + Default>(
    response: Result<Response<Bytes>, Status>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response?.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// The future that a method of a generated service trait returns.
type MethodFuture<'a, M> = Pin<Box<dyn Future<Output = Result<Response<M>, Status>> + Send + 'a>>;

type HandlerFuture = BoxFuture<Response<OutgoingMessage>, Status>;

/// A type-erased handler for one gRPC method, which takes the undecoded bytes of a request.
pub struct UnaryMethodHandler(Box<dyn Fn(Request<Bytes>) -> HandlerFuture + Send>);

impl UnaryMethodHandler {
    /// Creates a handler that decodes each request and calls `method` on `service` with it.
    pub fn new<S, In, Out>(
        service: Arc<S>,
        method: for<'a> fn(&'a S, Request<In>) -> MethodFuture<'a, Out>,
    ) -> Self
    where
        S: Send + Sync + 'static,
        In: Message + Default + 'static,
        Out: Message + 'static,
    {
        Self(Box::new(move |request| {
            let service = Arc::clone(&service);
            Box::pin(async move {
                let (metadata, extensions, bytes) = request.into_parts();
                let request = Request::from_parts(metadata, extensions, decode(bytes)?);
                Ok(method(&service, request).await?.map(OutgoingMessage::new))
            })
        }))
    }
}

impl UnaryService<Bytes> for UnaryMethodHandler {
    type Response = OutgoingMessage;
    type Future = HandlerFuture;

    fn call(&mut self, request: Request<Bytes>) -> HandlerFuture {
        (self.0)(request)
    }
}

/// The settings of a generated server.
pub struct ServerOptions {
    pub accept_compression: EnabledCompressionEncodings,
    pub send_compression: EnabledCompressionEncodings,
    pub request_bytes_max: Option<usize>,
    pub response_bytes_max: Option<usize>,
}

/// Reads a request, passes it to `handler`, and returns the response.
pub fn serve<B>(
    handler: UnaryMethodHandler,
    options: ServerOptions,
    request: http::Request<B>,
) -> BoxFuture<http::Response<tonic::body::Body>, Infallible>
where
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    let mut grpc = tonic::server::Grpc::new(ErasedCodec)
        .apply_compression_config(options.accept_compression, options.send_compression)
        .apply_max_message_size_config(options.request_bytes_max, options.response_bytes_max);
    Box::pin(async move { Ok(grpc.unary(handler, request).await) })
}

#[cfg(test)]
mod tests {
    use crate::wire::codec::SmallBufferCodec;
    use crate::wire::pb::duramen::plugin::v1::plugin_client::PluginClient;
    use crate::wire::pb::duramen::plugin::v1::plugin_server::{Plugin, PluginServer};
    use crate::wire::pb::duramen::plugin::v1::{
        DoRequest, DoResponse, DocsRequest, DocsResponse, TransformRequest, TransformResponse,
    };
    use http::uri::PathAndQuery;
    use prost::Message;
    use tonic::{Code, Request, Response, Status};

    /// Responds with the arguments and the metadata of the request.
    struct UnaryEchoService;

    #[tonic::async_trait]
    impl Plugin for UnaryEchoService {
        async fn r#do(&self, request: Request<DoRequest>) -> Result<Response<DoResponse>, Status> {
            let (metadata, extensions, request) = request.into_parts();
            let text = request.arguments.join(" ");
            Ok(Response::from_parts(metadata, DoResponse { text }, extensions))
        }

        async fn docs(&self, _: Request<DocsRequest>) -> Result<Response<DocsResponse>, Status> {
            Err(Status::not_found("no docs"))
        }

        async fn transform(
            &self,
            _: Request<TransformRequest>,
        ) -> Result<Response<TransformResponse>, Status> {
            Err(Status::unimplemented("no transform"))
        }
    }

    fn hello() -> DoRequest {
        DoRequest { arguments: vec!["hello".into(), "world".into()] }
    }

    /// Calls `Do` through tonic's own, typed code.
    async fn call_typed(message: impl Message + 'static) -> Result<Response<DoResponse>, Status> {
        let path = PathAndQuery::from_static("/duramen.plugin.v1.Plugin/Do");
        let mut grpc = tonic::client::Grpc::new(PluginServer::new(UnaryEchoService));
        grpc.unary(Request::new(message), path, SmallBufferCodec::default()).await
    }

    #[tokio::test]
    async fn messages_metadata_and_errors_arrive() {
        let mut client = PluginClient::new(PluginServer::new(UnaryEchoService));
        let mut request = Request::new(hello());
        request.metadata_mut().insert("color", "green".parse().unwrap());
        let response = client.r#do(request).await.unwrap();
        assert_eq!(response.metadata().get("color").unwrap(), "green");
        assert_eq!(response.get_ref().text, "hello world");

        let status = client.docs(DocsRequest {}).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::NotFound, "no docs"));
    }

    #[tokio::test]
    async fn a_typed_client_is_understood_and_a_malformed_request_is_rejected() {
        assert_eq!(call_typed(hello()).await.unwrap().get_ref().text, "hello world");

        // This request has a number in field 1, where `DoRequest` expects strings.
        let status = call_typed(7_u64).await.unwrap_err();
        assert_eq!(status.code(), Code::Internal);
        assert!(status.message().contains("DoRequest.arguments"), "{status}");
    }

    #[tokio::test]
    async fn the_servers_size_limits_apply() {
        let server = PluginServer::new(UnaryEchoService).max_decoding_message_size(4);
        let status = PluginClient::new(server).r#do(hello()).await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange);
        assert!(status.message().contains("decoded message"), "{status}");

        let server = PluginServer::new(UnaryEchoService).max_encoding_message_size(4);
        let status = PluginClient::new(server).r#do(hello()).await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange);
        assert!(status.message().contains("encoded message"), "{status}");
    }
}
