//! The cached responses for one URL. There can be several, one for each combination of site address
//! (`PublicSiteAddress`) and the request headers listed in `Vary`. Together they form one cache entry, so a purge
//! removes all of them.

use super::stored::{CacheableHttpRequest, CachedResponse};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::SystemTime;

/// The maximum number of responses for one URL under one `PublicSiteAddress` (the site address that clients use).
pub const VARIANTS_MAX: usize = 32;
/// The maximum number of cached responses for one URL, summed over every `PublicSiteAddress`.
pub const RESPONSES_MAX: usize = 1024;
/// The responses for one URL may use at most the cache's capacity divided by this number, unless there is only one
/// response.
pub const CAPACITY_DIVISOR: u64 = 8;

/// The responses for one URL, newest first.
#[derive(Debug, Default)]
pub struct CachedResponseVariants(Vec<Arc<CachedResponse>>);

impl CachedResponseVariants {
    /// Returns the newest response that matches a request, whether or not it is fresh.
    pub fn find(&self, request: &CacheableHttpRequest) -> Option<&Arc<CachedResponse>> {
        self.0.iter().find(|stored| stored.matches(request))
    }

    /// Returns a copy in which `new` replaces all responses that match the request.
    pub fn with_replacement(
        &self,
        request: &CacheableHttpRequest,
        new: Option<CachedResponse>,
    ) -> Self {
        let others = self.0.iter().filter(|old| !old.matches(request)).cloned();
        let mut of_the_name = 0;
        let all = new.map(Arc::new).into_iter().chain(others).filter(|stored| {
            let has_the_name = *stored.name() == request.name;
            of_the_name += usize::from(has_the_name);
            !has_the_name || of_the_name <= VARIANTS_MAX
        });
        Self(all.collect())
    }

    /// Evicts responses until the rest fit `bytes_max` and [`RESPONSES_MAX`], but keeps at least one. Responses with the
    /// fewest hits are evicted first, and among those the oldest. An expired response counts as having no hits, so that
    /// its past popularity cannot keep new responses out of the cache.
    pub fn evict_to_fit(self, bytes_max: u64, now: SystemTime) -> Self {
        let mut ranked: Vec<_> = self.0.into_iter().enumerate().collect();
        ranked.sort_by_cached_key(|(_, stored)| {
            Reverse(if stored.is_reusable(now) { stored.hits() } else { 0 })
        });
        let mut bytes = 0;
        let fitting = ranked.iter().take_while(|(_, stored)| {
            bytes += stored.len_bytes() as u64;
            bytes <= bytes_max
        });
        let fitting = fitting.count();
        ranked.truncate(fitting.clamp(1, RESPONSES_MAX));
        ranked.sort_unstable_by_key(|(position, _)| *position);
        Self(ranked.into_iter().map(|(_, stored)| stored).collect())
    }

    /// Returns all responses, newest first.
    pub fn all(&self) -> impl Iterator<Item = &CachedResponse> {
        self.0.iter().map(|stored| &**stored)
    }

    /// Returns the memory that the responses occupy, in bytes.
    pub fn len_bytes(&self) -> usize {
        self.all().map(CachedResponse::len_bytes).sum()
    }
}
