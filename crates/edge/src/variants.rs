//! The stored answers of one URL. They differ in the public name, or in the request headers that `Vary` names. All
//! are one entry of the cache, so a purge covers all of them.

use super::stored::{CacheRequest, Stored};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::SystemTime;

/// Answers that are kept for one URL under one public name.
pub const VARIANTS_MAX: usize = 32;
/// Answers that are kept for one URL under all names.
pub const ANSWERS_MAX: usize = 1024;
/// The answers of one URL take at most the capacity divided by this, unless there is only one.
pub const CAPACITY_DIVISOR: u64 = 8;

/// The newest comes first.
#[derive(Debug, Default)]
pub struct Variants(Vec<Arc<Stored>>);

impl Variants {
    /// The newest answer to a request, fresh or not.
    pub fn find(&self, asked: &CacheRequest) -> Option<&Arc<Stored>> {
        self.0.iter().find(|stored| stored.matches(asked))
    }

    /// These answers, with `new` in place of all answers to a request.
    pub fn replaced(&self, asked: &CacheRequest, new: Option<Stored>) -> Self {
        let others = self.0.iter().filter(|old| !old.matches(asked)).cloned();
        let mut of_the_name = 0;
        let all = new.map(Arc::new).into_iter().chain(others).filter(|stored| {
            let has_the_name = *stored.name() == asked.name;
            of_the_name += usize::from(has_the_name);
            !has_the_name || of_the_name <= VARIANTS_MAX
        });
        Self(all.collect())
    }

    /// As many as fit into `bytes_max` and [`ANSWERS_MAX`], and at least one. Those with the fewest hits go first, and
    /// of these the oldest. The hits of an expired answer do not count, or it could keep all new ones out.
    pub fn limited(self, bytes_max: u64, now: SystemTime) -> Self {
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
        ranked.truncate(fitting.clamp(1, ANSWERS_MAX));
        ranked.sort_unstable_by_key(|(position, _)| *position);
        Self(ranked.into_iter().map(|(_, stored)| stored).collect())
    }

    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &Stored> {
        self.0.iter().map(|stored| &**stored)
    }

    /// The memory that they take (unit: bytes).
    pub fn len_bytes(&self) -> usize {
        self.all().map(Stored::len_bytes).sum()
    }
}
