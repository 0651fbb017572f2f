//! The inputs for opening a partition's log, at startup and after each restart.

use super::background::{Running, Work};
use super::config::LogConfig;
use super::history::NodeHistoryState;
use super::pool::IoPool;
use crate::partition::published::Published;
use arc_swap::ArcSwap;
use duramen_log::disk::Disk;
use duramen_log::journal::LogKey;
use duramen_log::{LogOptions, Priority, SpaceAccount};
use duramen_model::{Clock, Durability, ReplicaId};
use duramen_observe::metrics::LogMetrics;
use duramen_observe::{Instruments, Recorder};
use duramen_supervision::Fence;
use slog::Logger;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

#[derive(Debug)]
pub struct LogPlan {
    /// The disk that holds the log's files.
    pub disk: Arc<dyn Disk>,
    /// The clock for timestamps and ages.
    pub clock: Arc<dyn Clock>,
    /// The replica that the log belongs to.
    pub me: ReplicaId,
    pub directory: PathBuf,
    /// The log's options when its replica started. Topic settings can later change the segment and retention limits.
    pub options: LogOptions,
    /// The log's durability level when its replica started. A change to the topic's settings can override it later.
    pub durability: Durability,
    /// The interval at which [`Durability::Interval`] syncs.
    pub sync_interval: Duration,
    /// The state that is published to readers.
    pub published: Arc<Published>,
    pub logger: Logger,
    /// Metrics and traces of the node.
    pub instruments: Instruments,
    pub metrics: Arc<LogMetrics>,
    /// The thread pool that opens the log and performs its blocking disk I/O.
    pub io_pool: Arc<IoPool>,
    /// Whether this log is opened before other logs that are waiting to be opened.
    pub is_urgent: bool,
    /// The state that survives restarts of the log actor. It starts out empty.
    pub shared: SharedLogState,
}

/// Tells a single node, whose replicas can do without their Raft votes, from a node that may have peers.
pub trait SingleNodeCheck: Debug + Send + Sync {
    /// Returns whether the node is known to have no peers now.
    fn is_single_node(&self) -> bool;
}

/// The state of a log that survives restarts of its log actor.
#[derive(Debug, Default)]
pub struct SharedLogState {
    /// Prevents threads that still work for an earlier incarnation of the log actor from writing to the log.
    pub(super) fence: Arc<Fence>,
    /// The node-wide accounting of free disk space, or `None` if the log tracks free space itself.
    pub(super) space: Option<Arc<SpaceAccount>>,
    /// Determines how much of the disk reserve the log's records may use.
    pub(super) priority: Priority,
    /// Decides whether a log that has had entries may open without its vote file. With `None`, it always may.
    pub(super) single_node: Option<Arc<dyn SingleNodeCheck>>,
    /// The flight recorder that keeps the log's recent jobs for debugging.
    recorder: OnceLock<Arc<Recorder>>,
    threads: Arc<AtomicUsize>,
    open_count: Arc<AtomicUsize>,
    in_use_count: Arc<AtomicUsize>,
    /// The log's key in the journal, or `None` if it never uses the journal.
    pub(super) journal_key: Option<LogKey>,
    /// The resources for handling old records, which all replicas on the node share.
    pub history: Arc<NodeHistoryState>,
    /// The newest version of the log's configuration. See [`LogPlan::config`].
    pub(super) config: OnceLock<ArcSwap<LogConfig>>,
}

impl SharedLogState {
    pub fn new(history: Arc<NodeHistoryState>, journal_key: Option<LogKey>) -> Self {
        Self { history, journal_key, ..Self::default() }
    }

    /// Makes the log claim disk space from the node's shared `space` account, with the given `priority`.
    pub fn with_space(mut self, space: &Arc<SpaceAccount>, priority: Priority) -> Self {
        self.space = Some(Arc::clone(space));
        self.priority = priority;
        self
    }

    pub fn requiring_vote_unless(mut self, check: &Arc<dyn SingleNodeCheck>) -> Self {
        self.single_node = Some(Arc::clone(check));
        self
    }
}

/// A guard that increments a shared counter, and decrements it again when dropped.
#[derive(Debug)]
pub(crate) struct CounterIncrementGuard(Arc<AtomicUsize>);

impl CounterIncrementGuard {
    pub fn increment(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(count))
    }
}

impl Drop for CounterIncrementGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl LogPlan {
    /// Returns the flight recorder that keeps the log's recent jobs for debugging. The first call creates it as a child
    /// of `above`, the log actor's recorder.
    pub(super) fn flush_recorder(&self, above: &Recorder) -> Arc<Recorder> {
        Arc::clone(self.shared.recorder.get_or_init(|| above.below("flush")))
    }

    /// Counts a thread as working on the log until the returned guard is dropped. Drop the guard only after the thread
    /// has released the log's resources, because `is_closed` relies on this count.
    pub(super) fn count_thread(&self) -> CounterIncrementGuard {
        CounterIncrementGuard::increment(&self.shared.threads)
    }

    /// Counts background work as running until the returned value is dropped.
    pub fn begin_background_work(&self, work: Work) -> Running {
        self.io_pool.background().begin(work)
    }

    /// Counts the log as open until the returned value is dropped.
    pub(crate) fn count_open(&self) -> CounterIncrementGuard {
        CounterIncrementGuard::increment(&self.shared.open_count)
    }

    /// Counts the log as recently written until the returned value is dropped.
    pub(super) fn count_in_use(&self) -> CounterIncrementGuard {
        CounterIncrementGuard::increment(&self.shared.in_use_count)
    }

    /// Returns whether the log is open but idle: it was not written recently, and no thread is working on it.
    pub fn is_at_rest(&self) -> bool {
        let SharedLogState { open_count: open, in_use_count: in_use, .. } = &self.shared;
        let is_idle = in_use.load(Ordering::Acquire) == 0;
        is_idle && self.has_no_thread() && open.load(Ordering::Acquire) > 0
    }

    fn has_no_thread(&self) -> bool {
        self.shared.threads.load(Ordering::Acquire) == 0
    }

    /// Returns whether the log is closed and no thread is still working on it.
    pub fn is_closed(&self) -> bool {
        // Check the thread count first. In the other order, a thread could open the log and finish between the two
        // checks, and the log would appear closed.
        self.has_no_thread() && self.shared.open_count.load(Ordering::Acquire) == 0
    }
}
