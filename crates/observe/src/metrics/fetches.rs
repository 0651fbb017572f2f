//! The metrics of Kafka fetches and fetch sessions.

use super::{Counter, Snapshot, catalogue as of};

/// The counters of Kafka fetches. Each gauge is computed as the difference of two counters.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "the catalogue says what each is")]
pub struct FetchMetrics {
    pub sessions_opened: Counter,
    pub sessions_closed: Counter,
    pub session_errors: Counter,
    pub partitions_kept: Counter,
    pub partitions_released: Counter,
    pub evictions: Counter,
    pub not_kept: Counter,
    pub reads: Counter,
}

impl FetchMetrics {
    pub(super) fn read(&self, snapshot: &mut Snapshot) {
        for (family, added, removed) in [
            (&of::FETCH_SESSIONS, &self.sessions_opened, &self.sessions_closed),
            (&of::FETCH_CACHED, &self.partitions_kept, &self.partitions_released),
        ] {
            snapshot.number(family, &[], added.get().saturating_sub(removed.get()) as f64);
        }
        snapshot.counter(&of::FETCH_SESSION_ERRORS, &[], &self.session_errors);
        snapshot.counter(&of::FETCH_EVICTIONS, &[], &self.evictions);
        snapshot.counter(&of::FETCH_UNCACHED, &[], &self.not_kept);
        snapshot.counter(&of::FETCH_READS, &[], &self.reads);
    }
}
