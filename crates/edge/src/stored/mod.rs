//! One stored answer, and the rules of RFC 9111 for it. Pure; time is an argument.
//!
//! Only [`Stored::admit`] makes a stored answer, and only [`Stored::permits`] decides whether a client gets one
//! without a word of the origin.

use super::answer::{Source, full};
use super::forwarded::PublicName;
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

/// How long an answer is kept without a word of the origin, fresh or not.
pub const KEPT_MAX: Duration = Duration::from_secs(24 * 3600);
/// An answer that names no lifetime is fresh for this part of the time since its `Last-Modified`.
const HEURISTIC_FRACTION: f32 = 0.1;
/// Memory that an answer takes besides its text (unit: bytes).
const OVERHEAD_BYTES: usize = 1024;
/// What the headers of a 304 do not change, because the old body stays.
const OF_THE_BODY: [HeaderName; 3] = [CONTENT_LENGTH, CONTENT_ENCODING, CONTENT_RANGE];

/// A request for the cache, as it goes to the origin.
#[derive(Debug)]
pub struct CacheRequest {
    /// Its method, URI and headers.
    pub head: request::Parts,
    /// Its path and query.
    pub url: String,
    /// The name under which the client knows the site.
    pub name: PublicName,
}

/// Why a stored answer is to be given without a word of the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// It is fresh.
    Fresh,
    /// A new one is being fetched (`stale-while-revalidate` of RFC 5861).
    WhileRevalidating,
    /// The origin fails (`stale-if-error` of RFC 5861).
    IfError,
}

/// One answer of the origin that other clients may get. It never has a cookie.
#[derive(Debug)]
pub struct Stored {
    name: PublicName,
    /// The headers that `Vary` names, each with all of its lines in the request.
    selecting: Vec<(HeaderName, Vec<Box<[u8]>>)>,
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
    /// It may have been made for one client. Only its `ETag` can show that another would get the same.
    may_be_personal: bool,
    received: SystemTime,
    initial_age: Duration,
    /// The age from which it is stale.
    lifetime: Duration,
    hits: AtomicU64,
    /// A new answer is being fetched while clients get this one.
    pub is_refreshing: AtomicBool,
}

impl CacheRequest {
    /// For a request that has its forwarding headers.
    pub fn new(head: request::Parts) -> Self {
        let url = head.uri.path_and_query().map_or_else(|| "/".into(), ToString::to_string);
        Self { url, name: PublicName::of(&head.headers), head }
    }

    /// The same request without the headers that can keep an answer from being stored.
    pub fn plain(&self) -> Self {
        let mut head = self.head.clone();
        for name in [AUTHORIZATION, CACHE_CONTROL, COOKIE] {
            head.headers.remove(name);
        }
        Self::new(head)
    }
}

impl Stored {
    /// What is stored of a new or a confirmed answer, still without its body. `None` if it is not for other clients,
    /// or if storing it would never save a transfer.
    pub fn admit(
        asked: &CacheRequest,
        answer: &response::Parts,
        sent: SystemTime,
        received: SystemTime,
    ) -> Option<Self> {
        let (request, mut headers) = (&asked.head.headers, answer.headers.clone());
        normalise(&mut headers);
        let initial_age = initial_age(&headers, sent, received);
        headers.remove(AGE);
        let sets_cookie = headers.remove(SET_COOKIE).is_some();
        let says = |name| directive(&headers, name).is_some();
        // RFC 9111, 3.5. `CachePolicy` would also take a repeated directive for this permission.
        let ignores_login = says("public") || says("s-maxage") || says("must-revalidate");
        if sets_cookie && !says("public") || request.contains_key(AUTHORIZATION) && !ignores_login {
            return None;
        }
        let varies_by = varies_by(&headers)?;
        let identifies = |name| request.contains_key(name) && !varies_by.contains(name);
        let lifetime_with = |guess| lifetime(&asked.head, answer.status, &headers, received, guess);
        let stated = lifetime_with(0.0)?;
        let may_be_personal =
            [COOKIE, AUTHORIZATION].iter().any(identifies) && !says("public") && stated.is_zero();
        let lifetime = if may_be_personal { stated } else { lifetime_with(HEURISTIC_FRACTION)? };
        let selecting = varies_by.into_iter().map(|name| {
            let lines = request.get_all(&name).iter().map(|line| line.as_bytes().into()).collect();
            (name, lines)
        });
        let stored = Self {
            name: PublicName::of(request),
            selecting: selecting.collect(),
            status: answer.status,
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

    /// Adds the body, and the hits that it has had.
    pub fn with(self, body: Bytes, hits: u64) -> Self {
        Self { body, hits: hits.into(), ..self }
    }

    /// Whether it is an answer to this request, fresh or not.
    pub fn matches(&self, asked: &CacheRequest) -> bool {
        self.name == asked.name
            && self.selecting.iter().all(|(name, lines)| {
                let sent = asked.head.headers.get_all(name).iter().map(HeaderValue::as_bytes);
                sent.eq(lines.iter().map(|line| &**line))
            })
    }

    /// Whether a client may get it without a word of the origin. A request can only restrict what the origin
    /// permits, so `max-stale` has no effect.
    pub fn permits(&self, asked: &CacheRequest, reuse: Reuse, now: SystemTime) -> bool {
        let request = &asked.head.headers;
        let client_accepts = match reuse {
            Reuse::Fresh => {
                let pragma = request.get(PRAGMA).and_then(|pragma| pragma.to_str().ok());
                !pragma.is_some_and(|pragma| pragma.contains("no-cache"))
                    && directive(request, "no-cache").is_none()
                    && directive_time(request, "max-age").is_none_or(|max| self.age(now) <= max)
                    && directive_time(request, "min-fresh").unwrap_or_default()
                        <= self.fresh_for(now)
            }
            // A client that reloads a page wants a new one.
            Reuse::WhileRevalidating => {
                !request.contains_key(CACHE_CONTROL) && !request.contains_key(PRAGMA)
            }
            Reuse::IfError => true,
        };
        self.matches(asked) && self.origin_permits(reuse, now) && client_accepts
    }

    /// Whether any client could still get it without a word of the origin.
    pub fn is_reusable(&self, now: SystemTime) -> bool {
        let reuses = [Reuse::Fresh, Reuse::WhileRevalidating, Reuse::IfError];
        reuses.into_iter().any(|reuse| self.origin_permits(reuse, now))
    }

    /// As a response, if [`Stored::permits`] that.
    pub fn serve(
        &self,
        asked: &CacheRequest,
        reuse: Reuse,
        now: SystemTime,
    ) -> Option<Response<Body>> {
        if !self.permits(asked, reuse, now) {
            return None;
        }
        self.hits.fetch_add(1, Ordering::Relaxed);
        let mut response = Response::new(full(self.body.clone()));
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.clone();
        response.headers_mut().insert(CONTENT_LENGTH, self.body.len().into());
        response.headers_mut().insert(AGE, self.age(now).as_secs().into());
        let source = if reuse == Reuse::Fresh { Source::Hit } else { Source::Stale };
        Some(source.mark(response))
    }

    /// Request headers that ask the origin to answer only if it has something else.
    pub fn conditions(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let tag = self.headers.get(ETAG).map(|tag| (IF_NONE_MATCH, tag.clone()));
        let date = self.headers.get(LAST_MODIFIED).filter(|_| !self.may_be_personal);
        tag.into_iter().chain(date.map(|date| (IF_MODIFIED_SINCE, date.clone())))
    }

    /// Turns the 304 that answered [`Stored::conditions`] into the whole answer for its client. Returns the body.
    pub fn complete(&self, confirmation: &mut response::Parts) -> Bytes {
        let mut new = std::mem::replace(&mut confirmation.headers, self.headers.clone());
        OF_THE_BODY.iter().for_each(|name| drop(new.remove(name)));
        // The old body still depends on these, even if the 304 names only others.
        if let Some(named) = varies_by(&new).filter(|_| new.contains_key(VARY)) {
            for (name, _) in self.selecting.iter().filter(|(name, _)| !named.contains(name)) {
                new.append(VARY, name.clone().into());
            }
        }
        confirmation.headers.remove(DATE);
        confirmation.headers.extend(new);
        confirmation.status = self.status;
        self.body.clone()
    }

    /// The name under which it was requested.
    pub fn name(&self) -> &PublicName {
        &self.name
    }

    /// Time since the origin made or confirmed it, in other caches too.
    pub fn age(&self, now: SystemTime) -> Duration {
        self.initial_age + now.duration_since(self.received).unwrap_or_default()
    }

    /// Time until it is stale.
    pub fn fresh_for(&self, now: SystemTime) -> Duration {
        self.lifetime.saturating_sub(self.age(now))
    }

    /// How often it was given from memory.
    pub fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    /// The length of its body (unit: bytes).
    pub fn body_bytes(&self) -> usize {
        self.body.len()
    }

    /// The memory that it takes (unit: bytes).
    pub fn len_bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let selecting = self.selecting.iter().flat_map(|(_, lines)| lines).map(|line| line.len());
        let text_bytes: usize = headers.chain(selecting).sum();
        OVERHEAD_BYTES + self.name.len_bytes() + text_bytes + self.body.len()
    }

    fn origin_permits(&self, reuse: Reuse, now: SystemTime) -> bool {
        let stale_time = |permission| {
            let forbidding = ["no-cache", "must-revalidate", "proxy-revalidate"];
            let forbids = forbidding.iter().any(|name| directive(&self.headers, name).is_some());
            let is_shared = !forbids && !self.may_be_personal;
            directive_time(&self.headers, permission).filter(|time| is_shared && !time.is_zero())
        };
        let beyond_lifetime = match reuse {
            Reuse::Fresh => Some(Duration::ZERO),
            Reuse::WhileRevalidating => stale_time("stale-while-revalidate"),
            Reuse::IfError => stale_time("stale-if-error"),
        };
        let age = self.age(now);
        beyond_lifetime.is_some_and(|time| age < self.lifetime.saturating_add(time))
            && age < self.initial_age + KEPT_MAX
    }
}

/// How long an answer without `Age` is fresh. `None` if its status or a directive forbids storing it.
fn lifetime(
    asked: &request::Parts,
    status: StatusCode,
    headers: &HeaderMap,
    now: SystemTime,
    heuristic_fraction: f32,
) -> Option<Duration> {
    let mut answer = Response::new(());
    *answer.status_mut() = status;
    *answer.headers_mut() = headers.clone();
    let options = CacheOptions {
        cache_heuristic: heuristic_fraction,
        // `immutable` says that a fresh answer does not change, not that an answer is fresh (RFC 8246).
        immutable_min_time_to_live: Duration::ZERO,
        ..CacheOptions::default()
    };
    let policy = CachePolicy::new_options(asked, &answer, now, options);
    policy.is_storable().then(|| policy.time_to_live(now))
}
