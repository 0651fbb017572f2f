//! gRPC-Web: gRPC over HTTP/1.1, with the trailers at the end of the body. The HTTP port serves it for browsers.
//! Calls go through the same [`GrpcDispatcher`] as those of the gRPC port, with the same limits and permission checks.

use super::ConnectedClient;
use super::dispatch::GrpcDispatcher;
use bytes::Bytes;
use duramen_net::proxy::{ProxiedRequest, is_proxied};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper::service::Service;
use std::sync::{Arc, LazyLock};
use tonic::Status;
use tonic::body::Body;

const MEDIA_TYPE: &str = "application/grpc-web+proto";
/// The flag byte that marks a gRPC-Web frame as holding trailers.
const TRAILERS: u8 = 0x80;

/// The `duramen.v1` methods offered over gRPC-Web. None of them adds or removes nodes.
const WEB_METHODS: &[&str] = &[
    "Log/ProduceOnce",
    "Log/Fetch",
    "Log/FetchOnce",
    "Log/Describe",
    "Log/Metadata",
    "Keys/GetKeys",
    "Admin/CreateTopic",
    "Admin/AlterTopic",
    "Admin/DeleteTopic",
    "Admin/DescribeTopic",
    "Admin/ListTopics",
    "Admin/ClusterStatus",
    "Admin/GetAccess",
    "Admin/ChangeAccess",
    "Admin/ListUsers",
    "Admin/SetQuota",
    "Admin/DeleteQuota",
    "Admin/ListQuotas",
    "Admin/ListServices",
    "Placement/ListMoves",
    "Groups/ListGroups",
    "Groups/DescribeGroup",
    "Groups/CommitPositions",
    "Queue/ListNamespaces",
    "Queue/DescribeQueues",
    "Queue/PeekQueue",
    "Queue/RedriveQueue",
    "Queue/GetMessage",
    "Queue/RedriveMessage",
    "Queue/DeleteMessage",
    "Transactions/ListTransactions",
    "Transactions/AbortTransaction",
    "Observe/Tree",
    "Observe/Tap",
    "Observe/Explain",
    "Observe/Alerts",
    "Observe/Usage",
    "Observe/ListClients",
    "Observe/Command",
    "Observe/GetLogLevels",
    "Observe/ListDnsFaults",
];

/// The unary methods whose cost grows with the number of partitions, groups or ACLs.
const REPORT_METHODS: &[&str] = &[
    "Log/Describe",
    "Log/Metadata",
    "Admin/DescribeTopic",
    "Admin/ListTopics",
    "Admin/ClusterStatus",
    "Admin/GetAccess",
    "Admin/ChangeAccess",
    "Admin/ListUsers",
    "Admin/ListQuotas",
    "Admin/ListServices",
    "Placement/ListMoves",
    "Groups/ListGroups",
    "Groups/DescribeGroup",
    "Transactions/ListTransactions",
    "Observe/Tree",
    "Observe/Explain",
    "Observe/Alerts",
    "Observe/Usage",
    "Observe/ListClients",
];

type BoxedLazyLock<S> = LazyLock<S, Box<dyn FnOnce() -> S + Send>>;

/// The gRPC-Web endpoint. Clones share the services, which are built on the first call because most nodes never receive
/// one.
#[derive(Clone)]
pub struct GrpcWebEndpoint(Arc<BoxedLazyLock<GrpcDispatcher>>);

impl GrpcWebEndpoint {
    pub(super) fn new(services: impl FnOnce() -> GrpcDispatcher + Send + 'static) -> Self {
        Self(Arc::new(LazyLock::new(Box::new(services))))
    }

    /// Returns whether a request is a gRPC-Web call.
    pub fn serves(&self, request: &Request<Incoming>) -> bool {
        let is_web = |kind: &HeaderValue| kind == MEDIA_TYPE || kind == "application/grpc-web";
        request.method() == Method::POST && request.headers().get(CONTENT_TYPE).is_some_and(is_web)
    }

    /// Returns whether the cost of a call grows with the cluster.
    pub(crate) fn is_report(request: &Request<Incoming>) -> bool {
        let method = request.uri().path().strip_prefix("/duramen.v1.");
        method.is_some_and(|method| REPORT_METHODS.contains(&method))
    }

    /// Handles a unary call, and also encodes its response, which is otherwise left to the thread that sends it.
    pub(crate) async fn call_buffered(
        self,
        client: ConnectedClient,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (head, mut body) = self.call(client, request).await.into_parts();
        let mut frames = Vec::new();
        while let Some(frame) = body.frame().await {
            let has_failed = frame.is_err();
            frames.push(frame);
            if has_failed {
                break;
            }
        }
        Response::from_parts(head, Body::new(StreamBody::new(futures_util::stream::iter(frames))))
    }

    /// Handles a gRPC-Web call.
    pub async fn call(
        &self,
        client: ConnectedClient,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        if is_proxied(request.headers()) {
            request.extensions_mut().insert(ProxiedRequest);
        }
        let method = request.uri().path().strip_prefix("/duramen.v1.");
        let mut reply = if method.is_some_and(|method| WEB_METHODS.contains(&method)) {
            let replying = self.0.for_connection(client, None).call(request);
            let Ok(reply) = replying.await;
            reply.map(|body| Body::new(body.map_frame(trailers_to_data)))
        } else {
            let message = "the HTTP port does not offer this method; call it on the gRPC port";
            Status::unimplemented(message).into_http()
        };
        reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        reply
    }
}

/// Converts HTTP trailers, which browsers cannot read, into a gRPC-Web frame in the body. Other frames are unchanged.
fn trailers_to_data(frame: Frame<Bytes>) -> Frame<Bytes> {
    let encoded = |trailers: HeaderMap| {
        let lines = trailers.iter().map(|(name, value)| {
            [name.as_str().as_bytes(), b":", value.as_bytes(), b"\r\n"].concat()
        });
        let text = lines.collect::<Vec<_>>().concat();
        Frame::data([&[TRAILERS], &(text.len() as u32).to_be_bytes()[..], &text].concat().into())
    };
    frame.into_trailers().map_or_else(|data| data, encoded)
}
