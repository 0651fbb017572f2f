//! Fetches responses from the origin, coalescing concurrent requests for the same URL into one.

use super::EdgeCache;
use super::forwarded::rewrite_location;
use super::handler::{CacheStatus, RESPONSE_TIMEOUT, full, origin_response, plain_text_response};
use super::headers::remove_hop_by_hop;
use super::stored::{CacheReuseReason, CacheableHttpRequest, CachedResponse};
use bytes::Bytes;
use duramen_http_client::{Body, HttpTransportError};
use duramen_model::with_causes;
use futures_util::{StreamExt, stream};
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response, StatusCode, response};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use slog::warn;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The maximum size of a cached body, in bytes.
const BODY_BYTES_MAX: u64 = 16 << 20;
/// The minimum interval between log messages about origin failures.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

impl EdgeCache {
    /// Returns the cached response that matches a request, whether or not it is fresh.
    pub(super) async fn find(
        &self,
        cache_request: &CacheableHttpRequest,
    ) -> Option<Arc<CachedResponse>> {
        self.responses.get(&cache_request.url).await?.find(cache_request).cloned()
    }

    /// Fetches from the origin, or waits for a concurrent fetch of the same URL with the same client-facing host and
    /// protocol.
    pub(super) async fn fetch_coalesced(
        &self,
        cache_request: &CacheableHttpRequest,
    ) -> Response<Body> {
        let key = format!("{} {:x}", cache_request.url, self.hasher.hash_one(&cache_request.name));
        let mut own = None;
        let fetch = async {
            let (response, is_stored) = self.fetch_from_origin(cache_request).await?;
            own = Some(response);
            Ok(is_stored.then_some(()))
        };
        let fetch = self.in_flight_fetches.get_or_fetch(&key, fetch).await;
        if let Some(response) = own {
            if let Ok(Some(())) = fetch {
                // Remove the coalescing entry, so that the next request either finds the response in `stored` or
                // starts a new fetch.
                self.in_flight_fetches.delete(&key).await;
            }
            return response;
        }
        if let Some(fresh) = self.serve_cached(cache_request, CacheReuseReason::Fresh).await {
            return fresh;
        }
        let error = match fetch {
            Err(error) => error,
            // The response to the concurrent request cannot be reused, so this request needs its own fetch.
            Ok(_) => match self.fetch_from_origin(cache_request).await {
                Ok((response, _)) => return response,
                Err(error) => Arc::new(error),
            },
        };
        let stale = self.serve_cached(cache_request, CacheReuseReason::IfError).await;
        self.origin_failure_response(&error, stale)
    }

    /// Sends a request to the origin. All requests go through this function, including those that bypass the cache.
    pub(super) async fn send_to_origin(
        &self,
        cache_request: &CacheableHttpRequest,
        request: Request<Body>,
        response_timeout: Duration,
    ) -> Result<(response::Parts, Incoming), HttpTransportError> {
        let (mut head, body) =
            self.origin.send_request(request, response_timeout).await?.into_parts();
        remove_hop_by_hop(&mut head.headers);
        rewrite_location(&mut head.headers, &cache_request.head, self.origin.address());
        let is_refused = matches!(head.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        if is_refused && matches!(cache_request.head.method, Method::GET | Method::HEAD) {
            // Increment the purge counter, so that responses for this URL that are still in flight are not cached.
            self.purge_counter(&cache_request.url).fetch_add(1, Ordering::SeqCst);
            self.remove(cache_request).await;
        }
        Ok((head, body))
    }

    async fn serve_cached(
        &self,
        cache_request: &CacheableHttpRequest,
        reuse: CacheReuseReason,
    ) -> Option<Response<Body>> {
        self.find(cache_request).await?.serve(cache_request, reuse, self.now())
    }

    /// Fetches from the origin, and returns the response and whether it is cacheable.
    ///
    /// The new response invalidates the cached one, even if the new response cannot be cached itself. There are two
    /// exceptions. The cached response is kept if the origin fails. It is also kept if only the client's request made
    /// the new response uncacheable, because any client could otherwise evict it.
    async fn fetch_from_origin(
        &self,
        cache_request: &CacheableHttpRequest,
    ) -> Result<(Response<Body>, bool), HttpTransportError> {
        let purges = self.purge_counter(&cache_request.url).load(Ordering::SeqCst);
        let sent = self.now();
        let known = self.find(cache_request).await;
        let mut request = Request::from_parts(cache_request.head.clone(), full(Bytes::new()));
        if let Some(known) = &known {
            request.headers_mut().extend(known.conditions());
        }
        let (mut head, body) =
            self.send_to_origin(cache_request, request, RESPONSE_TIMEOUT).await?;
        let received = self.now();
        if is_failure(head.status) {
            if known.is_some_and(|known| {
                known.permits(cache_request, CacheReuseReason::IfError, received)
            }) {
                return Err(HttpTransportError::Failed(head.status));
            }
            return Ok((
                CacheStatus::Miss.add_header(origin_response(head, body.boxed_unsync())),
                false,
            ));
        }
        if is_request_specific_error(head.status) {
            return Ok((
                CacheStatus::Miss.add_header(origin_response(head, body.boxed_unsync())),
                false,
            ));
        }
        let confirmed = if let Some(known) = known
            && head.status == StatusCode::NOT_MODIFIED
        {
            Some((known.expand_not_modified(&mut head), known.hits()))
        } else {
            None
        };
        let admitted = CachedResponse::admit(cache_request, &head, sent, received);
        let is_outdated = match admitted {
            // If the new response is successful, keep the old one cached until the new body has arrived, because
            // reading the body can still fail.
            Some(_) => !head.status.is_success(),
            None => CachedResponse::admit(&cache_request.plain(), &head, sent, received).is_none(),
        };
        if is_outdated {
            self.remove(cache_request).await;
        }
        let (source, body, hits) = match confirmed {
            Some((body, hits)) => (CacheStatus::Revalidated, Ok(body), hits),
            None if admitted.is_some() => (CacheStatus::Miss, self.buffer_body(body).await?, 0),
            None => (CacheStatus::Miss, Err(body.boxed_unsync()), 0),
        };
        let body = match body {
            Ok(whole) => whole,
            Err(stream) => {
                if admitted.is_some() {
                    self.remove(cache_request).await;
                }
                return Ok((source.add_header(origin_response(head, stream)), false));
            }
        };
        let is_admitted = admitted.is_some();
        if let Some(admitted) = admitted {
            self.replace(cache_request, Some(admitted.with_body(body.clone(), hits)), purges).await;
        }
        head.headers.insert(CONTENT_LENGTH, body.len().into());
        Ok((source.add_header(origin_response(head, full(body))), is_admitted))
    }

    /// Removes the cached responses that match a request.
    async fn remove(&self, cache_request: &CacheableHttpRequest) {
        if self.find(cache_request).await.is_some() {
            self.replace(
                cache_request,
                None,
                self.purge_counter(&cache_request.url).load(Ordering::SeqCst),
            )
            .await;
        }
    }

    /// Replaces the cached responses that match a request with `new`. `purges` is the value that the URL's purge
    /// counter had before the fetch began. If the counter has changed since then, `new` is discarded.
    async fn replace(
        &self,
        cache_request: &CacheableHttpRequest,
        new: Option<CachedResponse>,
        purges: u64,
    ) {
        let purges_now = || self.purge_counter(&cache_request.url).load(Ordering::SeqCst);
        let before = purges_now();
        let variants = self.responses.get(&cache_request.url).await.unwrap_or_default();
        // Do not cache the new response if its URL may have been purged while the fetch was in flight.
        let new = if before == purges { new } else { None };
        let variants = variants.with_replacement(cache_request, new);
        let variants = variants.evict_to_fit(self.url_bytes_max, self.now());
        let is_empty = variants.all().next().is_none();
        self.responses.insert(&cache_request.url, Arc::new(variants)).await;
        // A concurrent purge may have been undone by the insertion, so check the purge counter again.
        if is_empty || purges_now() != before {
            self.responses.delete(&cache_request.url).await;
        }
    }

    /// Reads a response body into memory so that it can be cached. If the body is too large, or other bodies have used
    /// up the buffer space, the inner `Err` returns the body as a stream instead.
    async fn buffer_body(
        &self,
        mut body: Incoming,
    ) -> Result<Result<Bytes, Body>, HttpTransportError> {
        let mut bytes = Vec::new();
        let mut room = self.buffer_budget.try_acquire_many(0).ok();
        while room.is_some() && bytes.len() as u64 + body.size_hint().lower() <= BODY_BYTES_MAX {
            let frame = tokio::time::timeout(RESPONSE_TIMEOUT, body.frame()).await;
            let frame =
                frame.map_err(|_| HttpTransportError::TimedOut { after: RESPONSE_TIMEOUT })?;
            let Some(frame) = frame.transpose().map_err(HttpTransportError::Broken)? else {
                return Ok(Ok(bytes.into_boxed_slice().into()));
            };
            let Ok(data) = frame.into_data() else { continue };
            bytes.extend_from_slice(&data);
            let more =
                self.buffer_budget.try_acquire_many(u32::try_from(data.len()).unwrap_or(u32::MAX));
            room = room.zip(more.ok()).map(|(mut room, more)| {
                room.merge(more);
                room
            });
        }
        let begun = stream::iter([Ok(Frame::data(Bytes::from(bytes)))]);
        Ok(Err(StreamBody::new(begun.chain(BodyStream::new(body))).boxed_unsync()))
    }

    /// Returns the response to send when the origin fails: `stale` if there is one, otherwise an error message.
    pub(super) fn origin_failure_response(
        &self,
        error: &HttpTransportError,
        stale: Option<Response<Body>>,
    ) -> Response<Body> {
        let mut logged = self.log_throttle.lock();
        if logged.take(self.clock.monotonic(), LOG_INTERVAL) {
            warn!(self.logger, "no response from the origin"; "error" => with_causes(error));
        }
        drop(logged);
        if let Some(stale) = stale {
            return stale;
        }
        let status = match error {
            HttpTransportError::TimedOut { .. } => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::BAD_GATEWAY,
        };
        CacheStatus::Miss
            .add_header(plain_text_response(status, &format!("{error}; try again later")))
    }
}

/// Returns whether the status is one of the errors that `stale-if-error` covers (RFC 5861).
fn is_failure(status: StatusCode) -> bool {
    matches!(status.as_u16(), 500 | 502..=504)
}

/// Returns whether the status is an error caused by this particular request, rather than by the resource at the URL.
/// Any client can provoke such an error.
fn is_request_specific_error(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 429 | 431)
}
