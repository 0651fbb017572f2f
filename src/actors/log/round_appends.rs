//! The appends that a shard's replicas hand to the journal together, in one message to the log pool.
//!
//! One thread adds each append to its log's tail in memory. It never touches a log's files, so one slow log cannot hold
//! up the round. An append that needs them becomes a job of its log, which the pool runs before it syncs the journal.

use super::Append;
use super::jobs::LogJob;
use super::plan::CounterIncrementGuard;
use super::pool::IoTask;
use super::queue::LogJobQueue;
use super::rounds::LogAwaitingJournalSync;
use super::timers::{SharedLogTimer, TimerRecipient};
use duramen_observe::CurrentActorMessage;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

/// A raft actor's access to the journal's rounds, for one incarnation of its log.
#[derive(Debug, Clone)]
pub struct RoundWriter(pub(super) Arc<LogJobQueue>);

impl RoundWriter {
    /// Tells the journal that this log is about to append, which may show that several logs are busy.
    pub(crate) fn announce(&self) {
        self.0.io_pool.rounds.note_new_append();
    }

    pub(crate) fn timer(&self) -> RoundTimer {
        RoundTimer(Arc::clone(&self.0.io_pool.timers))
    }
}

/// A timer that is more precise than those of the async runtime.
pub(crate) struct RoundTimer(Arc<SharedLogTimer>);

impl RoundTimer {
    pub fn wake_at(&self, at: Instant, waker: &Waker) {
        self.0.set(at, TimerRecipient::Task(waker.clone()));
    }
}

impl fmt::Debug for RoundTimer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RoundTimer")
    }
}

/// The appends for a shard's next round.
#[derive(Debug, Default)]
pub(crate) struct RoundAppends {
    appends: Vec<RoundAppend>,
}

#[derive(Debug)]
struct RoundAppend {
    queue: Arc<LogJobQueue>,
    append: Append,
    queued_at: Duration,
    /// The raft actor's message that has caused the append.
    cause: CurrentActorMessage,
    pending_guard: CounterIncrementGuard,
}

impl RoundAppends {
    pub fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    pub fn push(&mut self, writer: &RoundWriter, append: Append, queued_at: Duration) {
        writer.announce();
        let queue = Arc::clone(&writer.0);
        let pending_guard = queue.io_pool.rounds.count_append();
        let cause = duramen_observe::current();
        self.appends.push(RoundAppend { queue, append, queued_at, cause, pending_guard });
    }

    /// Hands the appends to the log pool, if there are any. `waker` is woken when their round has ended.
    pub fn submit(&mut self, waker: &Waker) -> Option<RoundInFlight> {
        let pool = Arc::clone(&self.appends.first()?.queue.io_pool);
        let next = Self { appends: Vec::with_capacity(self.appends.len()) };
        let has_ended = Arc::<AtomicBool>::default();
        let end = RoundEndSignal { has_ended: Arc::clone(&has_ended), waker: waker.clone() };
        // The error is ignored, because the pool itself retries spawning a thread.
        let _ = pool.submit(IoTask::Stage(std::mem::replace(self, next), end));
        Some(RoundInFlight { has_ended })
    }

    /// Stages the appends in the journal, and returns the logs that have taken theirs. Runs on a thread of the pool.
    pub(super) fn stage(self, is_worthwhile: bool) -> Vec<LogAwaitingJournalSync> {
        let mut staged = Vec::with_capacity(self.appends.len());
        staged.extend(self.appends.into_iter().filter_map(|one| one.stage(is_worthwhile)));
        staged
    }
}

impl RoundAppend {
    fn stage(self, is_worthwhile: bool) -> Option<LogAwaitingJournalSync> {
        let Self { queue, append, queued_at, cause, pending_guard } = self;
        let mut staged = None;
        let mut declined = None;
        match is_worthwhile.then(|| queue.take_idle_log()).flatten() {
            Some((mut log, thread_guard)) => Arc::clone(&log.worker).run(|| {
                declined = log.try_append_in_memory(append, queued_at, pending_guard)?;
                if declined.is_some() {
                    log.park(&queue);
                } else {
                    let queue = Arc::clone(&queue);
                    staged = Some(LogAwaitingJournalSync { log, queue, thread_guard });
                }
                Ok(())
            }),
            None => {
                drop(pending_guard);
                declined = Some(append);
            }
        }
        if let Some(append) = declined.filter(|_| !queue.is_closed()) {
            let _scope = duramen_observe::enter(cause);
            // Scheduling fails only if the pool has no thread at all, and this code runs on a pool thread.
            let _ = queue.push(LogJob::Append(append), true);
        }
        staged
    }
}

/// A shard's view of the round that it has submitted.
#[derive(Debug)]
pub(crate) struct RoundInFlight {
    has_ended: Arc<AtomicBool>,
}

impl RoundInFlight {
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }
}

/// Tells a shard that its round has ended, when dropped.
pub(super) struct RoundEndSignal {
    has_ended: Arc<AtomicBool>,
    waker: Waker,
}

impl Drop for RoundEndSignal {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Release);
        self.waker.wake_by_ref();
    }
}
