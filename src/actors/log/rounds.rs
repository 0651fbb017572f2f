//! Connects the I/O pool to the journal. It decides which appends use the journal, and tracks the logs that wait for
//! its next round. A *round* is a group commit: one write and one sync for the appends of several logs.

use super::background::{Background, Work};
use super::open_log::OpenLogWithJobState;
use super::plan::CounterIncrementGuard;
use super::queue::LogJobQueue;
use super::round_appends::RoundEndSignal;
use super::timers;
use crate::journal::{JournalActor, RoundPanicked, SyncsDue};
use arc_swap::ArcSwapOption;
use duramen_log::TAIL_APPEND_BYTES_MAX;
use duramen_log::journal::Journal;
use duramen_observe::{MailLoad, Recorder, Stamp, Wait, WaitCell};
use duramen_supervision::{ExitReason, InstanceAddr};
use slog::error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

/// The number of appends that keep using the journal after two logs last appended concurrently. This avoids switching
/// back and forth, which is costly because a segment's first sync after a period of using the journal is slow.
const STICKY_APPENDS: u32 = 32;

/// The pool's link to the journal actor: the actor's address, and the flight recorder for the journal's sync rounds.
#[derive(Debug)]
pub(crate) struct JournalHost {
    pub actor: InstanceAddr<JournalActor>,
    pub recorder: Arc<Recorder>,
}

#[derive(Debug, Default)]
pub(super) struct JournalGroupCommitter {
    pub journal: Option<Arc<Journal>>,
    pub host: ArcSwapOption<JournalHost>,
    /// Says whether a round is being synced, and since when.
    pub wait: Arc<WaitCell>,
    /// The size from which an append syncs its own segment, because a copy in the journal would cost more than that.
    bypass_bytes: u64,
    /// The number of queued or running appends, across all logs, that could use the journal.
    appends: Arc<AtomicUsize>,
    sticky_appends_left: AtomicU32,
    /// Whether a group commit has panicked. If so, no append uses the journal until the journal actor has restarted.
    has_panicked: AtomicBool,
}

impl JournalGroupCommitter {
    pub fn new(journal: Arc<Journal>, bypass_bytes: u64) -> Self {
        Self { journal: Some(journal), bypass_bytes, ..Self::default() }
    }

    /// Lets appends use the journal again after a panic.
    pub fn resume(&self) {
        self.has_panicked.store(false, Ordering::SeqCst);
    }

    /// Counts a pending append that could use the journal, until the returned guard is dropped.
    pub fn count_append(&self) -> CounterIncrementGuard {
        CounterIncrementGuard::increment(&self.appends)
    }

    /// Returns whether any log has a queued or running append that could use the journal.
    pub fn has_pending_appends(&self) -> bool {
        self.appends.load(Ordering::Relaxed) > 0
    }

    /// Notes that a log without a pending append is about to get one. It may wait for a round to end, and so never be
    /// counted together with that round's appends.
    pub fn note_new_append(&self) {
        if self.has_pending_appends() {
            self.sticky_appends_left.store(STICKY_APPENDS, Ordering::Relaxed);
        }
    }

    /// Returns whether an append of `bytes` may use the journal.
    pub fn takes(&self, bytes: u64) -> bool {
        bytes < self.bypass_bytes && !self.has_panicked.load(Ordering::Relaxed)
    }

    /// Returns the size from which a round cannot execute an append by itself.
    pub fn in_memory_bytes_max(&self) -> u64 {
        self.bypass_bytes.min(TAIL_APPEND_BYTES_MAX)
    }

    /// Returns whether the next append should use the journal. Sharing a sync pays off only while several logs are
    /// busy, so this is true for concurrent appends, and for `STICKY_APPENDS` appends or rounds afterwards.
    pub fn is_worthwhile(&self) -> bool {
        if self.appends.load(Ordering::Relaxed) > 1 {
            self.sticky_appends_left.store(STICKY_APPENDS, Ordering::Relaxed);
            return true;
        }
        let less = |stay: u32| stay.checked_sub(1);
        self.sticky_appends_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    /// Writes the staged appends of `logs` to the journal, and makes them durable with one sync. Blocks on the disk.
    pub fn sync(&self, logs: &[LogAwaitingJournalSync], background: &Background) {
        let (Some(journal), Some(first)) = (&self.journal, logs.first()) else { return };
        let host = self.host.load_full();
        let bytes = logs.iter().map(|waiting| waiting.log.staged_bytes()).sum();
        let load = MailLoad { items: logs.len() as u32, bytes };
        let _handled = host.as_ref().map(|host| {
            let recorder = &host.recorder;
            let show = || format!("Sync({} logs, {bytes}B)", logs.len());
            recorder.begin(&Stamp::now(&**recorder.clock()), "Sync", load, show)
        });
        let started_at = timers::now();
        let files = journal.files_begun();
        let clock = &*first.log.plan.clock;
        self.wait.set(Wait::Sync, clock);
        let synced = duramen_supervision::contain(|| journal.sync());
        self.wait.set(Wait::Work, clock);
        let due = match synced {
            Ok(due) => due,
            // The sync round panicked, so no append counts as durable. Each log falls back to syncing its own segment.
            Err(exit) => return self.report_panic(exit, logs),
        };
        if journal.files_begun() != files {
            background.note(Work::JournalFile, timers::now() - started_at, Duration::ZERO);
        }
        let is_lost = logs.iter().any(|waiting| !waiting.log.log.is_covered());
        if let Some(host) = &host
            && (is_lost || !due.is_empty())
        {
            host.actor.complete(SyncsDue { logs: due });
        }
    }

    /// Reports a panic in a journal sync round to the journal actor, which then crashes. If the actor is not running,
    /// the panic is only logged.
    fn report_panic(&self, exit: ExitReason, logs: &[LogAwaitingJournalSync]) {
        self.has_panicked.store(true, Ordering::SeqCst);
        if let Some(host) = self.host.load_full() {
            host.actor.complete(RoundPanicked { exit });
        } else if let Some(first) = logs.first() {
            error!(first.log.worker.plan.logger, "a journal sync round panicked";
                "because" => %exit);
        }
    }
}

/// Logs that wait for the journal's next round: those of a shard, or one whose append was executed as a job.
pub(super) struct RoundMember {
    pub logs: Vec<LogAwaitingJournalSync>,
    /// Dropped once the logs have reported their appends.
    pub end_signal: Option<RoundEndSignal>,
}

/// A log whose append is waiting for the journal's next round, which syncs the appends of several logs together.
pub(super) struct LogAwaitingJournalSync {
    pub log: Box<OpenLogWithJobState>,
    pub queue: Arc<LogJobQueue>,
    /// A guard that counts a thread as working on the log. It must be dropped after `log`.
    pub thread_guard: CounterIncrementGuard,
}

impl LogAwaitingJournalSync {
    /// Completes the log's append after the journal's sync round. If the round made the append durable, reports that to
    /// the raft actor. Otherwise schedules the log on a pool thread, to sync its own segment.
    pub fn finish(self) {
        let Self { mut log, queue, thread_guard } = self;
        Arc::clone(&log.worker).run(move || {
            if log.log.is_covered() {
                log.finish_staged()?;
            }
            log.park(&queue);
            Ok(())
        });
        drop(thread_guard);
    }
}
