//! Handles one request: serves it from the cache, fetches it from the origin, or passes it through.

use super::EdgeCache;
use super::forwarded::add_forwarding_headers;
use super::headers::{HttpPreconditions, normalise, remove_hop_by_hop};
use super::stored::{CacheReuseReason, CacheableHttpRequest};
use bytes::Bytes;
use duramen_http_client::Body;
use duramen_net::browser::{CheckedClients, uses_foreign_name};
use duramen_net::proxy::is_proxied;
use http::header::{
    CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, IF_MATCH,
    IF_UNMODIFIED_SINCE, RANGE,
};
use http::{Method, Request, Response, StatusCode, response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body as _, Incoming};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The path at which clients on the same machine can list the cached responses.
pub const LIST_PATH: &str = "/.duramen/edge";
/// The maximum time to wait for the origin to start a response. The same timeout applies to each further chunk of a
/// body that is being buffered for the cache.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The response timeout for a request with a body. It is long, because the origin may read the whole body first.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
const X_CACHE: HeaderName = HeaderName::from_static("x-cache");
/// Headers that make a GET bypass the cache.
const BYPASS_HEADERS: [HeaderName; 3] = [RANGE, IF_MATCH, IF_UNMODIFIED_SINCE];

/// The source of a response, as reported in the `X-Cache` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheStatus {
    /// The response was served from the cache.
    Hit,
    /// The response was fetched from the origin.
    Miss,
    /// The response was served from the cache, although it is stale.
    Stale,
    /// The response was served from the cache, after the origin confirmed that it is still valid.
    Revalidated,
    /// The response came from the origin, because the request bypassed the cache.
    Bypass,
}

impl CacheStatus {
    /// Adds the `X-Cache` header to `response`.
    pub fn add_header(self, mut response: Response<Body>) -> Response<Body> {
        let name = match self {
            Self::Hit => "hit",
            Self::Miss => "miss",
            Self::Stale => "stale",
            Self::Revalidated => "revalidated",
            Self::Bypass => "bypass",
        };
        response.headers_mut().insert(X_CACHE, HeaderValue::from_static(name));
        response
    }
}

impl EdgeCache {
    /// Handles a request from the client at `peer`.
    pub(super) async fn handle_request(
        self: &Arc<Self>,
        request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        let has = |names: &[HeaderName], headers: &HeaderMap| {
            names.iter().any(|name| headers.contains_key(name))
        };
        let is_local = peer.ip().to_canonical().is_loopback() && !is_proxied(&head.headers);
        if head.uri.path() == LIST_PATH && is_local {
            if uses_foreign_name(&head.headers, CheckedClients::All, |_| false) {
                return plain_text_response(
                    StatusCode::FORBIDDEN,
                    "use localhost or an IP address",
                );
            }
            let listing =
                serde_json::to_vec(&self.listing()).expect("the listing serializes to JSON");
            return local_response("application/json", listing.into());
        }
        if head.method == Method::CONNECT {
            return plain_text_response(
                StatusCode::NOT_IMPLEMENTED,
                "this server does not support tunnels",
            );
        }
        remove_hop_by_hop(&mut head.headers);
        normalise(&mut head.headers);
        add_forwarding_headers(&mut head, peer.ip());
        // A request with a body bypasses the cache, because the body may affect the response but is not in the key.
        let is_for_the_cache = matches!(head.method, Method::GET | Method::HEAD)
            && !has(&BYPASS_HEADERS, &head.headers)
            && body.is_end_stream();
        if !is_for_the_cache {
            return CacheStatus::Bypass
                .add_header(self.pass_through(&CacheableHttpRequest::new(head), body).await);
        }
        let conditions = HttpPreconditions::take(&mut head.headers);
        let is_head = std::mem::replace(&mut head.method, Method::GET) == Method::HEAD;
        let mut response = self.get(CacheableHttpRequest::new(head)).await;
        let is_known =
            response.status() == StatusCode::OK && conditions.is_not_modified(response.headers());
        if is_known {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response.headers_mut().remove(CONTENT_LENGTH);
        }
        if is_head || is_known { response.map(|_| full(Bytes::new())) } else { response }
    }

    /// Passes a request through to the origin. A successful request with an unsafe method invalidates the cached
    /// responses for its URL.
    async fn pass_through(
        &self,
        cache_request: &CacheableHttpRequest,
        body: Incoming,
    ) -> Response<Body> {
        let response_timeout = if body.is_end_stream() { RESPONSE_TIMEOUT } else { UPLOAD_TIMEOUT };
        let request = Request::from_parts(cache_request.head.clone(), body.boxed_unsync());
        let (head, body) = match self.send_to_origin(cache_request, request, response_timeout).await
        {
            Ok(response) => response,
            Err(error) => return self.origin_failure_response(&error, None),
        };
        let is_done = head.status.is_success() || head.status.is_redirection();
        if is_done && !cache_request.head.method.is_safe() {
            self.purge(&cache_request.url).await;
        }
        origin_response(head, body.boxed_unsync())
    }

    #[allow(clippy::disallowed_methods, reason = "one request to the origin")]
    async fn get(self: &Arc<Self>, cache_request: CacheableHttpRequest) -> Response<Body> {
        let Some(stored) = self.find(&cache_request).await else {
            return self.fetch_coalesced(&cache_request).await;
        };
        let now = self.now();
        if let Some(fresh) = stored.serve(&cache_request, CacheReuseReason::Fresh, now) {
            return fresh;
        }
        let Some(stale) = stored.serve(&cache_request, CacheReuseReason::WhileRevalidating, now)
        else {
            return self.fetch_coalesced(&cache_request).await;
        };
        if !stored.is_refreshing.swap(true, Ordering::Relaxed) {
            let edge = Arc::clone(self);
            tokio::spawn(async move {
                edge.fetch_coalesced(&cache_request).await;
                stored.is_refreshing.store(false, Ordering::Relaxed);
            });
        }
        stale
    }
}

/// Wraps bytes that are already in memory as a body.
pub fn full(body: Bytes) -> Body {
    Full::new(body).map_err(|never| match never {}).boxed_unsync()
}

/// Builds a response with the origin's status and headers.
pub fn origin_response(head: response::Parts, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = head.status;
    *response.headers_mut() = head.headers;
    response
}

/// Builds a one-line plain text response from the edge itself.
pub fn plain_text_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = local_response("text/plain; charset=utf-8", format!("{text}\n").into());
    *response.status_mut() = status;
    response
}

fn local_response(kind: &'static str, body: Bytes) -> Response<Body> {
    let length = body.len();
    let mut response = Response::new(full(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    response
}
