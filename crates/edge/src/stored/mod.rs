//! A cached response, and the RFC 9111 rules that apply to it. This module does no I/O, and takes the time as an
//! argument.
//!
//! Only [`CachedResponse::admit`] creates a cached response, and only [`CachedResponse::permits`] decides whether it
//! may be served without contacting the origin.

use super::forwarded::PublicSiteAddress;
use super::handler::{CacheStatus, full};
use super::headers::{directive, directive_time, initial_age, normalise, varies_by};
use bytes::Bytes;
use duramen_http_client::Body;
use http::header::{
    AGE, AUTHORIZATION, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, COOKIE,
    DATE, ETAG, HeaderMap, HeaderName, HeaderValue, IF_MODIFIED_SINCE, IF_NONE_MATCH,
    LAST_MODIFIED, PRAGMA, SET_COOKIE, VARY,
};
use http::{Response, StatusCode, request, response};
use http_cache_semantics::{CacheOptions, CachePolicy};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

#[cfg(test)]
mod tests;

/// The maximum time that a response is kept without revalidation, whether or not it is fresh.
pub const RETENTION_MAX: Duration = Duration::from_secs(24 * 3600);
/// A response without an explicit lifetime is fresh for this fraction of the time since its `Last-Modified`.
const HEURISTIC_FRACTION: f32 = 0.1;
/// The memory overhead of a cached response beyond its headers and body, in bytes.
const OVERHEAD_BYTES: usize = 1024;
/// The headers that a 304 response must not update, because they describe the cached body.
const BODY_HEADERS: [HeaderName; 3] = [CONTENT_LENGTH, CONTENT_ENCODING, CONTENT_RANGE];

/// A request as it is looked up in the cache and sent to the origin.
#[derive(Debug)]
pub struct CacheableHttpRequest {
    /// The method, URI and headers.
    pub head: request::Parts,
    /// The path and query.
    pub url: String,
    /// The site's public address, as the client requested it.
    pub name: PublicSiteAddress,
}

/// The justification for serving a cached response without contacting the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheReuseReason {
    /// The response is fresh.
    Fresh,
    /// A new response is being fetched (`stale-while-revalidate` of RFC 5861).
    WhileRevalidating,
    /// The origin is failing, so a stale response may be served (`stale-if-error` of RFC 5861).
    IfError,
}

/// A cached origin response that may be served to other clients. It never contains a cookie.
#[derive(Debug)]
pub struct CachedResponse {
    name: PublicSiteAddress,
    /// The request headers that `Vary` names, each with all of its values in the original request.
    vary_values: Vec<(HeaderName, Vec<Box<[u8]>>)>,
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
    /// Whether the response may be specific to one client. If so, only its `ETag` can prove that another client would
    /// get the same response.
    may_be_personal: bool,
    received: SystemTime,
    initial_age: Duration,
    /// The age at which the response becomes stale.
    lifetime: Duration,
    hits: AtomicU64,
    /// Whether a new response is being fetched while this one is served.
    pub is_refreshing: AtomicBool,
}

impl CacheableHttpRequest {
    /// Wraps a request whose forwarding headers have already been added.
    pub fn new(head: request::Parts) -> Self {
        let url = head.uri.path_and_query().map_or_else(|| "/".into(), ToString::to_string);
        Self { url, name: PublicSiteAddress::of(&head.headers), head }
    }

    /// Returns a copy of the request without the headers that can make a response uncacheable.
    pub fn plain(&self) -> Self {
        let mut head = self.head.clone();
        for name in [AUTHORIZATION, CACHE_CONTROL, COOKIE] {
            head.headers.remove(name);
        }
        Self::new(head)
    }
}

impl CachedResponse {
    /// Creates the cache entry for a new or revalidated response, still without its body. Returns `None` if the
    /// response must not be shared with other clients, or if caching it would never save a transfer.
    pub fn admit(
        client_request: &CacheableHttpRequest,
        origin_head: &response::Parts,
        sent: SystemTime,
        received: SystemTime,
    ) -> Option<Self> {
        let request = &client_request.head.headers;
        let mut headers = origin_head.headers.clone();
        normalise(&mut headers);
        let initial_age = initial_age(&headers, sent, received);
        headers.remove(AGE);
        let sets_cookie = headers.remove(SET_COOKIE).is_some();
        let has_directive = |name| directive(&headers, name).is_some();
        // A response to a request with `Authorization` may be shared only if a directive permits it (RFC 9111, 3.5).
        // Check this here, because `CachePolicy` also treats a repeated `Cache-Control` directive as such a permission.
        let ignores_login = has_directive("public")
            || has_directive("s-maxage")
            || has_directive("must-revalidate");
        if sets_cookie && !has_directive("public")
            || request.contains_key(AUTHORIZATION) && !ignores_login
        {
            return None;
        }
        let varies_by = varies_by(&headers)?;
        let identifies = |name| request.contains_key(name) && !varies_by.contains(name);
        let lifetime_with =
            |guess| lifetime(&client_request.head, origin_head.status, &headers, received, guess);
        let stated = lifetime_with(0.0)?;
        let may_be_personal = [COOKIE, AUTHORIZATION].iter().any(identifies)
            && !has_directive("public")
            && stated.is_zero();
        let lifetime = if may_be_personal { stated } else { lifetime_with(HEURISTIC_FRACTION)? };
        let selecting = varies_by.into_iter().map(|name| {
            let lines = request.get_all(&name).iter().map(|line| line.as_bytes().into()).collect();
            (name, lines)
        });
        let stored = Self {
            name: PublicSiteAddress::of(request),
            vary_values: selecting.collect(),
            status: origin_head.status,
            headers,
            body: Bytes::new(),
            may_be_personal,
            received,
            initial_age,
            lifetime,
            hits: AtomicU64::default(),
            is_refreshing: AtomicBool::default(),
        };
        let is_useful = stored.conditions().next().is_some() || stored.is_reusable(received);
        is_useful.then_some(stored)
    }

    /// Sets the body and the hit count.
    pub fn with_body(self, body: Bytes, hits: u64) -> Self {
        Self { body, hits: hits.into(), ..self }
    }

    /// Returns whether this response matches the request, regardless of freshness.
    pub fn matches(&self, client_request: &CacheableHttpRequest) -> bool {
        self.name == client_request.name
            && self.vary_values.iter().all(|(name, lines)| {
                let sent =
                    client_request.head.headers.get_all(name).iter().map(HeaderValue::as_bytes);
                sent.eq(lines.iter().map(|line| &**line))
            })
    }

    /// Returns whether this response may be served to the request without contacting the origin. The request's
    /// `Cache-Control` can tighten the origin's rules but never relax them, so `max-stale` has no effect.
    pub fn permits(
        &self,
        client_request: &CacheableHttpRequest,
        reuse: CacheReuseReason,
        now: SystemTime,
    ) -> bool {
        let request = &client_request.head.headers;
        let client_accepts = match reuse {
            CacheReuseReason::Fresh => {
                let pragma = request.get(PRAGMA).and_then(|pragma| pragma.to_str().ok());
                !pragma.is_some_and(|pragma| pragma.contains("no-cache"))
                    && directive(request, "no-cache").is_none()
                    && directive_time(request, "max-age").is_none_or(|max| self.age(now) <= max)
                    && directive_time(request, "min-fresh").unwrap_or_default()
                        <= self.fresh_for(now)
            }
            // A client that reloads a page wants a new response.
            CacheReuseReason::WhileRevalidating => {
                !request.contains_key(CACHE_CONTROL) && !request.contains_key(PRAGMA)
            }
            CacheReuseReason::IfError => true,
        };
        self.matches(client_request) && self.origin_permits(reuse, now) && client_accepts
    }

    /// Returns whether this response could still be served to any client without contacting the origin.
    pub fn is_reusable(&self, now: SystemTime) -> bool {
        let reuses = [
            CacheReuseReason::Fresh,
            CacheReuseReason::WhileRevalidating,
            CacheReuseReason::IfError,
        ];
        reuses.into_iter().any(|reuse| self.origin_permits(reuse, now))
    }

    /// Builds the response for a client, if [`CachedResponse::permits`] allows it.
    pub fn serve(
        &self,
        client_request: &CacheableHttpRequest,
        reuse: CacheReuseReason,
        now: SystemTime,
    ) -> Option<Response<Body>> {
        if !self.permits(client_request, reuse, now) {
            return None;
        }
        self.hits.fetch_add(1, Ordering::Relaxed);
        let mut response = Response::new(full(self.body.clone()));
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.clone();
        response.headers_mut().insert(CONTENT_LENGTH, self.body.len().into());
        response.headers_mut().insert(AGE, self.age(now).as_secs().into());
        let source =
            if reuse == CacheReuseReason::Fresh { CacheStatus::Hit } else { CacheStatus::Stale };
        Some(source.add_header(response))
    }

    /// Returns the conditional request headers that revalidate this response.
    pub fn conditions(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let tag = self.headers.get(ETAG).map(|tag| (IF_NONE_MATCH, tag.clone()));
        let date = if self.may_be_personal { None } else { self.headers.get(LAST_MODIFIED) };
        tag.into_iter().chain(date.map(|date| (IF_MODIFIED_SINCE, date.clone())))
    }

    /// Turns the origin's 304 reply to a revalidation into the head of a full response, by merging in the cached
    /// headers. Returns the cached body to go with it.
    pub fn expand_not_modified(&self, confirmation: &mut response::Parts) -> Bytes {
        let mut new = std::mem::replace(&mut confirmation.headers, self.headers.clone());
        BODY_HEADERS.iter().for_each(|name| drop(new.remove(name)));
        // If the 304 has its own `Vary`, add the header names from the original `Vary` to it, because the cached body
        // still depends on those headers.
        if new.contains_key(VARY)
            && let Some(named) = varies_by(&new)
        {
            for (name, _) in self.vary_values.iter().filter(|(name, _)| !named.contains(name)) {
                new.append(VARY, name.clone().into());
            }
        }
        confirmation.headers.remove(DATE);
        confirmation.headers.extend(new);
        confirmation.status = self.status;
        self.body.clone()
    }

    /// Returns the site's public address at which the response was requested.
    pub fn name(&self) -> &PublicSiteAddress {
        &self.name
    }

    /// Returns the time since the origin generated or revalidated the response, including time spent in other caches.
    pub fn age(&self, now: SystemTime) -> Duration {
        self.initial_age + now.duration_since(self.received).unwrap_or_default()
    }

    /// Returns the time until the response becomes stale.
    pub fn fresh_for(&self, now: SystemTime) -> Duration {
        self.lifetime.saturating_sub(self.age(now))
    }

    /// Returns the number of times that the response was served from the cache.
    pub fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    /// Returns the length of the body, in bytes.
    pub fn body_bytes(&self) -> usize {
        self.body.len()
    }

    /// Returns the memory that the response occupies, in bytes.
    pub fn len_bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let selecting = self.vary_values.iter().flat_map(|(_, lines)| lines).map(|line| line.len());
        let text_bytes: usize = headers.chain(selecting).sum();
        OVERHEAD_BYTES + self.name.len_bytes() + text_bytes + self.body.len()
    }

    fn origin_permits(&self, reuse: CacheReuseReason, now: SystemTime) -> bool {
        let stale_time = |permission| {
            let forbidding = ["no-cache", "must-revalidate", "proxy-revalidate"];
            let forbids = forbidding.iter().any(|name| directive(&self.headers, name).is_some());
            let is_shared = !forbids && !self.may_be_personal;
            directive_time(&self.headers, permission).filter(|time| is_shared && !time.is_zero())
        };
        let beyond_lifetime = match reuse {
            CacheReuseReason::Fresh => Some(Duration::ZERO),
            CacheReuseReason::WhileRevalidating => stale_time("stale-while-revalidate"),
            CacheReuseReason::IfError => stale_time("stale-if-error"),
        };
        let age = self.age(now);
        beyond_lifetime.is_some_and(|time| age < self.lifetime.saturating_add(time))
            && age < self.initial_age + RETENTION_MAX
    }
}

/// Returns a response's freshness lifetime, or `None` if its status or a directive forbids caching. `headers` must not
/// contain `Age`.
fn lifetime(
    client_request: &request::Parts,
    status: StatusCode,
    headers: &HeaderMap,
    now: SystemTime,
    heuristic_fraction: f32,
) -> Option<Duration> {
    let mut origin_head = Response::new(());
    *origin_head.status_mut() = status;
    *origin_head.headers_mut() = headers.clone();
    let options = CacheOptions {
        cache_heuristic: heuristic_fraction,
        // Give `immutable` no implicit lifetime. It only says that a response does not change while fresh (RFC 8246).
        immutable_min_time_to_live: Duration::ZERO,
        ..CacheOptions::default()
    };
    let policy = CachePolicy::new_options(client_request, &origin_head, now, options);
    policy.is_storable().then(|| policy.time_to_live(now))
}
