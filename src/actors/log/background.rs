//! Tracks the node's background disk work, so that a slow flush can be attributed to the work that ran at the same
//! time.

use super::timers;
use crate::partition::facts::SLOW_FLUSH;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The duration above which a flush is counted as slow.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_millis(50);
/// The time for which the slowest flush is remembered.
const SLOW_FLUSH_WINDOW: Duration = Duration::from_secs(60);
/// The disk counts as repeatedly slow once it has had this many non-overlapping slow flushes within `SLOW_FLUSH_WINDOW`.
const REPEATED_MIN: usize = 3;
/// Background work is blamed for a slow flush only if it ran during at least `1 / OVERLAP_DIVISOR` of that flush.
const OVERLAP_DIVISOR: u32 = 4;

/// A kind of background disk work. If several kinds ran during a slow flush, the one listed first is blamed. The later
/// kinds are less likely causes, because they only read, or run long enough to overlap a flush by chance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    NewSegment,
    JournalFile,
    Checkpoint,
    SegmentSync,
    Preparation,
    Compaction,
    Copy,
    Backup,
    Check,
}

/// Each kind of work with its metric label and its human-readable description.
const KINDS: [(Work, &str, &str); 9] = [
    (Work::NewSegment, "new_segment", "the start of a new segment"),
    (Work::JournalFile, "journal_file", "the creation or erasure of a journal file"),
    (Work::Checkpoint, "checkpoint", "a checkpoint, or retention"),
    (Work::SegmentSync, "segment_sync", "the sync of a segment, which frees the journal"),
    (Work::Preparation, "preparation", "the preparation of blocks"),
    (Work::Compaction, "compaction", "compaction"),
    (Work::Copy, "copy", "a copy of cold files from another node"),
    (Work::Backup, "backup", "a backup"),
    (Work::Check, "check", "the check of stored files"),
];

impl Work {
    /// Returns a human-readable description.
    pub fn words(self) -> &'static str {
        KINDS[self as usize].2
    }
}

/// A flush that took longer than `STALL_THRESHOLD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowFlush {
    pub took: Duration,
    /// The background work that ran during the flush, if any.
    pub behind: Option<Work>,
    /// Whether the disk has been slow several times in the last minute.
    pub is_repeated: bool,
}

/// Tracks the background disk work of all logs of a node, so that slow flushes can be attributed to it.
#[derive(Debug, Default)]
pub struct Background(Mutex<BackgroundWorkState>);

#[derive(Debug, Default)]
struct BackgroundWorkState {
    busy: [BackgroundWorkPeriod; KINDS.len()],
    /// The number of slow flushes by kind of work. The last element counts flushes during which no work ran.
    counts: [u64; KINDS.len() + 1],
    slowest: Option<(Instant, SlowFlush)>,
    /// The end times of the latest flushes that took at least [`SLOW_FLUSH`]. One disk stall delays many partitions, so
    /// overlapping flushes count once.
    stall_end_times: VecDeque<Instant>,
}

/// The most recent period in which background disk work of one kind was running without interruption.
#[derive(Debug, Default)]
struct BackgroundWorkPeriod {
    running: usize,
    span: Option<(Instant, Instant)>,
}

/// A guard that marks one kind of background disk work as running, until the guard is dropped.
#[derive(Debug)]
pub struct Running(Arc<Background>, Work);

impl BackgroundWorkPeriod {
    fn extend(&mut self, from: Instant, until: Instant) {
        self.span = Some(match self.span {
            Some((began, ended)) if self.running > 0 || from <= ended => (began, ended.max(until)),
            _ => (from, until),
        });
    }

    fn overlap(&self, from: Instant, now: Instant) -> Duration {
        let Some((began, ended)) = self.span else { return Duration::ZERO };
        let ended = if self.running > 0 { now } else { ended.min(now) };
        ended.saturating_duration_since(began.max(from))
    }
}

impl BackgroundWorkState {
    fn record_slow_flush(&mut self, took: Duration, now: Instant) {
        let from = now.checked_sub(took).unwrap_or(now);
        let ran = |busy: &BackgroundWorkPeriod| busy.overlap(from, now) >= took / OVERLAP_DIVISOR;
        let place = self.busy.iter().position(ran);
        self.counts[place.unwrap_or(KINDS.len())] += 1;
        if self.slowest(now).is_none_or(|slowest| slowest.took < took) {
            let behind = place.map(|at| KINDS[at].0);
            self.slowest = Some((now, SlowFlush { took, behind, is_repeated: false }));
        }
        if took >= SLOW_FLUSH && self.stall_end_times.back().is_none_or(|ended| *ended <= from) {
            if self.stall_end_times.len() == REPEATED_MIN {
                self.stall_end_times.pop_front();
            }
            self.stall_end_times.push_back(now);
        }
    }

    fn slowest(&self, now: Instant) -> Option<SlowFlush> {
        let (_, flush) = self.slowest.filter(|(at, _)| now < *at + SLOW_FLUSH_WINDOW)?;
        let recent =
            self.stall_end_times.iter().filter(|ended| now < **ended + SLOW_FLUSH_WINDOW).count();
        Some(SlowFlush { is_repeated: recent >= REPEATED_MIN, ..flush })
    }
}

impl Background {
    pub fn begin(self: &Arc<Self>, work: Work) -> Running {
        let busy = &mut self.0.lock().busy[work as usize];
        let now = timers::now();
        busy.extend(now, now);
        busy.running += 1;
        Running(Arc::clone(self), work)
    }

    /// Records that `work` runs from `now - ago` until `now + ahead`. Use this instead of a `Running` guard for work
    /// that is known only afterwards, or that continues in another process.
    pub fn note(&self, work: Work, ago: Duration, ahead: Duration) {
        let now = timers::now();
        self.0.lock().busy[work as usize].extend(now.checked_sub(ago).unwrap_or(now), now + ahead);
    }

    /// Counts a slow flush that has just completed.
    pub(super) fn record_slow_flush(&self, took: Duration) {
        self.0.lock().record_slow_flush(took, timers::now());
    }

    /// Returns the slowest flush of about the last minute, if any was slow.
    pub fn slowest(&self) -> Option<SlowFlush> {
        self.0.lock().slowest(timers::now())
    }

    /// Returns the metric label of each kind of background work, with the number of slow flushes blamed on that kind.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        KINDS.iter().map(|(_, label, _)| *label).chain(["nothing"]).zip(self.0.lock().counts)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let busy = &mut self.0.0.lock().busy[self.1 as usize];
        let now = timers::now();
        busy.extend(now, now);
        busy.running -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_flush_is_attributed_to_the_first_kind_that_ran_for_a_good_part_of_it() {
        assert!(KINDS.iter().enumerate().all(|(place, (work, ..))| *work as usize == place));
        let start = timers::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut state = BackgroundWorkState::default();
        state.busy[Work::Check as usize].extend(at(0), at(2_000));
        state.busy[Work::Checkpoint as usize].extend(at(950), at(1_050));
        let mut behind = |from, until| {
            state.slowest = None;
            state.record_slow_flush(at(until) - at(from), at(until));
            state.slowest(at(until)).unwrap().behind
        };
        assert_eq!(behind(1_000, 1_100), Some(Work::Checkpoint));
        assert_eq!(behind(1_040, 1_140), Some(Work::Check));
        assert_eq!(behind(3_000, 3_100), None);
        assert_eq!(state.counts, [0, 0, 1, 0, 0, 0, 0, 0, 1, 1]);
        assert_eq!(state.slowest(at(3_100) + SLOW_FLUSH_WINDOW), None);
    }

    #[test]
    fn one_pause_that_holds_up_many_partitions_is_not_repeated_slowness() {
        let start = timers::now();
        let mut state = BackgroundWorkState::default();
        let mut is_repeated_after = |ended_ms| {
            let now = start + Duration::from_millis(ended_ms);
            state.record_slow_flush(Duration::from_millis(160), now);
            state.slowest(now).unwrap().is_repeated
        };
        assert_eq!([1_000, 1_001, 1_002, 1_003].map(&mut is_repeated_after), [false; 4]);
        assert_eq!([2_000, 3_000, 90_000].map(&mut is_repeated_after), [false, true, false]);
    }
}
