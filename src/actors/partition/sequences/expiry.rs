//! Decides when a replica forgets idempotent producers, and charges its producer table to the node's memory budget.
//!
//! Ages are measured on the replica's monotonic clock, from a moment after it has applied a batch. They can only be
//! underestimated, whatever the clients' timestamps and the nodes' dates say. A replica forgets a younger producer only
//! if it has no room. If that producer may still retry, a leader rejects new producers instead. All replicas forget
//! producers in the same order, that of their last batches in the log.

use super::ProducerSequenceTracker;
use super::retry_window::{RetryWindow, retry_age_max};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::{coverage_point, knob};
use duramen_log::producers::{PRODUCER_MEMORY_BYTES, base_limit};
use duramen_model::Offset;
use duramen_model::memory::{MemoryCharge, MemoryPool};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a producer is remembered after its last batch. This is Kafka's default for `producer.id.expiration.ms`.
pub(super) const AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Replaces [`AGE_MAX`] while less than a quarter of the memory pool is free, to leave room for producers that may still
/// retry. By default, Kafka's clients give up on a batch after at most five minutes.
pub(super) const LOW_MEMORY_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The number of producers that a replica keeps even without memory, so that every partition accepts some.
pub(super) const KEPT_MIN: usize = 8;
/// The time between two steps, which is also the precision of ages.
const STEP_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of producers that expire in one step.
pub(super) const STEP_PRODUCERS_MAX: usize = 2000;
/// The pause after a step that has reached [`STEP_PRODUCERS_MAX`].
const BACKLOG_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct ProducerExpiry {
    memory: MemoryCharge,
    /// Each mark states that all batches below an offset were applied by a time. The oldest mark comes first.
    marks: VecDeque<(Offset, Duration)>,
    forgotten_before: Offset,
    retry_window: RetryWindow,
    /// The offset from which on no producer is forgotten for lack of memory.
    protected_from: Option<Offset>,
    /// The time at which the table was loaded, and its number of producers then.
    loaded: Option<(Duration, usize)>,
    /// Whether the loaded producers may still be retrying.
    is_newly_loaded: bool,
    /// The number of producers below which none is forgotten or rejected for lack of memory.
    kept: usize,
}

impl ProducerExpiry {
    pub fn new(pool: &MemoryPool) -> Self {
        Self {
            memory: pool.charge(0),
            marks: VecDeque::new(),
            forgotten_before: Offset(0),
            retry_window: RetryWindow::default(),
            protected_from: None,
            loaded: None,
            is_newly_loaded: false,
            kept: base_limit() as usize,
        }
    }

    /// Returns the offset from which on no batch has been forgotten for its age or for lack of memory.
    pub fn forgotten_before(&self) -> Offset {
        self.forgotten_before
    }

    /// Keeps the producers that may still retry, and decides whether a leader admits new ones. A follower cannot reject
    /// a batch, so it exceeds its memory budget instead, since it may have to recognise those retries as the next leader.
    pub fn protect_retries(
        &mut self,
        sequences: &mut ProducerSequenceTracker,
        is_leader: bool,
        now: Duration,
    ) {
        let applied = sequences.committed.applied_end();
        let recent_from = if is_injected(InjectedBug::ForgetRecentProducers) {
            applied
        } else {
            self.retry_window.advance(applied, now)
        };
        self.protected_from = Some(recent_from);
        let (loaded_at, loaded_count) =
            *self.loaded.get_or_insert((now, sequences.committed.idempotent_count()));
        // The loaded producers may be retrying because of this very restart, but their ages are not known. Forgetting them
        // could store a batch twice, and protecting them would lock new producers out. So both get room for a while.
        self.is_newly_loaded = loaded_count > 0 && now < loaded_at + retry_age_max();
        let room = if self.is_newly_loaded { 2 * loaded_count } else { 0 };
        self.kept = room.max(KEPT_MIN).min(base_limit() as usize);
        let pool = self.memory.pool();
        let oldest = sequences.committed.next_to_evict(self.kept);
        sequences.protects_oldest = is_leader && oldest.is_some_and(|offset| offset >= recent_from);
        let is_full = sequences.protects_oldest && pool.free_bytes() < PRODUCER_MEMORY_BYTES;
        if is_full && !sequences.rejects_new_producers {
            pool.count_shortage();
        }
        sequences.rejects_new_producers = is_full && !is_injected(InjectedBug::AdmitAllProducers);
        sequences.is_memory_short = is_short(pool);
    }

    /// Charges the table's current size. If its growth does not fit, the oldest producers make room for the new ones.
    pub fn charge(&mut self, sequences: &mut ProducerSequenceTracker) {
        let added_bytes = sequences.committed.memory_bytes().saturating_sub(self.memory.bytes());
        if added_bytes > 0 {
            let pool = self.memory.pool();
            // Producers that were admitted together may have overfilled the pool. Each new one pays back for one of them.
            let lacking_bytes = (pool.used_bytes() + added_bytes).saturating_sub(pool.bytes_max());
            let excess = lacking_bytes.min(2 * added_bytes).div_ceil(PRODUCER_MEMORY_BYTES);
            let before = self.protected_from.unwrap_or(Offset(u64::MAX));
            if self.forget(sequences, before, self.kept, excess) > 0 {
                self.memory.pool().count_shortage();
                coverage_point!("producers.evicted-after-restart", self.is_newly_loaded);
                coverage_point!("producers.evicted-for-memory");
            }
        }
        self.memory.resize(sequences.committed.memory_bytes());
    }

    /// Forgets expired producers. Returns the delay until the next step, or `None` if no more producers can expire.
    pub fn step(
        &mut self,
        sequences: &mut ProducerSequenceTracker,
        now: Duration,
    ) -> Option<Duration> {
        let applied = sequences.committed.applied_end();
        if self.marks.back().is_none_or(|(end, _)| *end < applied) {
            self.marks.push_back((applied, now));
        }
        let low_memory_age =
            knob!("churn.producer-age", LOW_MEMORY_AGE_MAX, [Duration::from_secs(4)]);
        let (age_max, kept) = if is_short(self.memory.pool()) {
            (low_memory_age, KEPT_MIN.min(base_limit() as usize))
        } else if sequences.committed.has_grown() {
            let age =
                knob!("producers.age", AGE_MAX, [Duration::from_secs(1), Duration::from_secs(8)]);
            (age, base_limit() as usize)
        } else {
            // Nothing expires, and only the marks that a shortage would need are kept.
            (low_memory_age, usize::MAX)
        };
        let old_marks = self.marks.partition_point(|(_, at)| now.saturating_sub(*at) >= age_max);
        let mut expired = 0;
        if old_marks > 0 {
            self.marks.drain(..old_marks - 1);
            let (before, _) = self.marks[0];
            expired = self.forget(sequences, before, kept, STEP_PRODUCERS_MAX);
            coverage_point!("producers.expired", expired > 0);
        }
        self.charge(sequences);
        if !Self::has_work(sequences) {
            self.marks = VecDeque::new();
            return None;
        }
        Some(if expired == STEP_PRODUCERS_MAX {
            BACKLOG_INTERVAL
        } else {
            STEP_INTERVAL.min(age_max)
        })
    }

    /// Returns whether any producer could expire, if only for lack of memory.
    pub fn has_work(sequences: &ProducerSequenceTracker) -> bool {
        sequences.committed.idempotent_count() > KEPT_MIN.min(base_limit() as usize)
    }

    /// Forgets up to `count_max` producers whose last batches begin below `before`, but leaves `kept`. Returns their
    /// number.
    fn forget(
        &mut self,
        sequences: &mut ProducerSequenceTracker,
        before: Offset,
        kept: usize,
        count_max: usize,
    ) -> usize {
        let mut count = 0;
        while count < count_max
            && let Some(offset) = sequences.committed.forget_oldest(before, kept)
        {
            self.forgotten_before = self.forgotten_before.max(offset.next());
            count += 1;
        }
        if count > 0 {
            sequences.add_replay_work(count, 0);
            sequences.is_unsaved |= !sequences.may_defer_save();
        }
        count
    }
}

fn is_short(pool: &MemoryPool) -> bool {
    pool.free_bytes() < pool.bytes_max() / 4
}
