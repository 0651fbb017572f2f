//! Connects the I/O pool to the journal. It decides which appends use the journal, and tracks the logs that wait for
//! its next round. A *round* is a group commit: one write and one sync for the appends of several logs.

use super::background::{Background, Work};
use super::open_log::OpenLog;
use super::plan::CounterGuard;
use super::queue::LogJobQueue;
use super::timers;
use crate::actors::journal::{JournalActor, RoundPanicked, SyncsDue};
use crate::log::journal::Journal;
use arc_swap::ArcSwapOption;
use duramen_observe::{MailLoad, Recorder, Stamp};
use duramen_supervision::{ExitReason, InstanceAddr};
use slog::error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

/// The size limit for appends that use the journal. A larger append syncs its segment, because writing it twice would
/// cost more than the sync.
pub(super) const JOURNAL_BYTES_MAX: u64 = 256 << 10;
/// The number of further appends that use the journal, even without concurrency, after two logs have appended at the
/// same time. A segment's first sync after a period in the journal is slow.
const STAY_APPENDS: u32 = 32;

/// The recorder for journal rounds, and the actor that tells logs to sync their segments.
#[derive(Debug)]
pub(crate) struct JournalHost {
    pub actor: InstanceAddr<JournalActor>,
    pub recorder: Arc<Recorder>,
}

#[derive(Debug, Default)]
pub(super) struct JournalRounds {
    pub journal: Option<Arc<Journal>>,
    pub host: ArcSwapOption<JournalHost>,
    /// The number of queued or running appends, across all logs, that could use the journal.
    appends: Arc<AtomicUsize>,
    stay: AtomicU32,
    /// Whether a sync round has panicked. If so, no append uses the journal until the journal actor has restarted.
    has_panicked: AtomicBool,
}

impl JournalRounds {
    pub fn of(journal: Arc<Journal>) -> Self {
        Self { journal: Some(journal), ..Self::default() }
    }

    /// Lets appends use the journal again after a panic.
    pub fn resume(&self) {
        self.has_panicked.store(false, Ordering::SeqCst);
    }

    /// Counts an append that could use the journal, until the result is dropped.
    pub fn count_append(&self) -> CounterGuard {
        CounterGuard::increment(&self.appends)
    }

    /// Whether an append should use the journal. A partition that is the only busy one never uses it.
    pub fn is_worthwhile(&self) -> bool {
        if self.has_panicked.load(Ordering::Relaxed) {
            return false;
        }
        if self.appends.load(Ordering::Relaxed) > 1 {
            self.stay.store(STAY_APPENDS, Ordering::Relaxed);
            return true;
        }
        let less = |stay: u32| stay.checked_sub(1);
        self.stay.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    /// Writes and syncs the round that these logs wait for. Blocks.
    pub fn sync(&self, logs: &[JournalRoundWaiter], background: &Background) {
        let (Some(journal), host) = (&self.journal, self.host.load_full()) else { return };
        let bytes = logs.iter().map(|waiting| waiting.log.staged_bytes()).sum();
        let load = MailLoad { items: logs.len() as u32, bytes };
        let _handled = host.as_ref().map(|host| {
            let recorder = &host.recorder;
            let show = || format!("Sync({} logs, {bytes}B)", logs.len());
            recorder.begin(&Stamp::now(&**recorder.clock()), "Sync", load, show)
        });
        let began = timers::now();
        let files = journal.files_begun();
        let due = match duramen_supervision::contain(|| journal.sync()) {
            Ok(due) => due,
            // The round has made no append durable, so each log syncs its own segment.
            Err(exit) => return self.report_panic(exit, logs),
        };
        if journal.files_begun() != files {
            background.note(Work::JournalFile, timers::now() - began, Duration::ZERO);
        }
        let is_lost = logs.iter().any(|waiting| !waiting.log.log.is_covered());
        if let Some(host) = &host
            && (is_lost || !due.is_empty())
        {
            host.actor.complete(SyncsDue { logs: due });
        }
    }

    /// Makes the journal actor crash with the panic of a round. If the actor is down, the panic is only logged.
    fn report_panic(&self, exit: ExitReason, logs: &[JournalRoundWaiter]) {
        self.has_panicked.store(true, Ordering::SeqCst);
        if let Some(host) = self.host.load_full() {
            host.actor.complete(RoundPanicked { exit });
        } else if let Some(first) = logs.first() {
            error!(first.log.worker.plan.logger, "a journal sync round panicked";
                "because" => %exit);
        }
    }
}

/// A log whose append is waiting for the journal's next round, which syncs the appends of several logs together.
pub(super) struct JournalRoundWaiter {
    pub log: Box<OpenLog>,
    pub queue: Arc<LogJobQueue>,
    /// A guard that counts a thread as working on the log. It must be dropped after `log`.
    pub at_work: CounterGuard,
}

impl JournalRoundWaiter {
    /// Reports the append if the round has made it durable. Otherwise the log gets a thread to sync its segment.
    pub fn finish(self) {
        let Self { mut log, queue, at_work } = self;
        Arc::clone(&log.worker).run(move || {
            if log.log.is_covered() {
                log.finish_staged()?;
            }
            log.park(&queue);
            Ok(())
        });
        drop(at_work);
    }
}
