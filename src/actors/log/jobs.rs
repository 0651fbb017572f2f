//! The jobs that the log actor sends to its open log, and the reports that come back. Jobs are timestamped and recorded
//! like messages between actors.

use super::history::{ColdFileCopyTask, ColdFileListChangeRequest, HistoryTaskDeps};
use super::plan::CounterIncrementGuard;
use super::{Append, LogConfig, SaveAndRetain, timers};
use crate::raft::LogReady;
use actix::Message;
use duramen_history::{FollowerProgressTracker, LogHousekeepingOutcome, LogHousekeepingPlan};
use duramen_log::SyncedPosition;
use duramen_model::{Disposition, RaftIndex};
use duramen_observe::{
    Handled, Mail, MailLoad, MailboxDepthGuard, MailboxLengthCounter, Recorder, Stamp,
};
use duramen_supervision::mail;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The name under which an append is recorded while the pool executes it.
pub(super) const WRITE_JOB: &str = "Write";

/// A unit of work for the open log.
#[derive(Debug)]
pub(crate) enum LogJob {
    Append(Append),
    Wait(Duration),
    /// Start a sync of the open segment, so that the journal can drop its copies of this log's entries.
    Sync,
    /// Adopt the result of a background sync.
    FinishSync(SyncedPosition),
    AwaitSpace {
        needed_bytes: u64,
    },
    /// Switch to new settings of the topic.
    Configure(Arc<LogConfig>),
    /// Start a checkpoint, which also saves the producer table if one is given.
    Checkpoint(SaveAndRetain),
    /// Run the rest of housekeeping, after the checkpoint has ended.
    RunRetention(LogHousekeepingPlan),
    /// Add the file that a compaction run has written to the list of cold files.
    SwitchCold(ColdFileListChangeRequest),
    /// Copy the leader's cold files, using the given tokio runtime.
    CopyCold(Box<ColdFileCopyTask>, Handle),
}

/// A report from the open log to its actor.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum Report {
    /// The log is open.
    Recovered(Box<LogReady>, Arc<HistoryTaskDeps>),
    /// A background sync of the segment has succeeded.
    SegmentSynced(SyncedPosition),
    /// An append has closed a segment of a tiered log.
    SegmentClosed,
    /// The checkpoint with which housekeeping begins has ended.
    CheckpointDone(FollowerProgressTracker),
    /// Housekeeping is done.
    RetentionDone(RetentionDone, LogHousekeepingOutcome),
    /// A compaction run has written a file, and waits for the file to be added to the list of cold files.
    ColdFileWritten(ColdFileListChangeRequest),
    /// The log has failed and cannot continue.
    Failed {
        reason: String,
        /// Determines how the supervisor handles the failure.
        disposition: Disposition,
    },
}

/// The result of a housekeeping run.
#[derive(Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct RetentionDone {
    /// The oldest entry that the log still has.
    pub first_index: RaftIndex,
    /// The disk had no room for the producer table, so the next housekeeping run must save it.
    pub is_table_unsaved: bool,
}

impl fmt::Debug for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovered(ready, _) => write!(f, "Recovered(next offset {})", ready.next_offset),
            Self::SegmentSynced(_) => f.write_str("SegmentSynced"),
            Self::SegmentClosed => f.write_str("SegmentClosed"),
            Self::CheckpointDone(_) => f.write_str("CheckpointDone"),
            Self::RetentionDone(done, _) => done.fmt(f),
            Self::ColdFileWritten(_) => f.write_str("ColdFileWritten"),
            Self::Failed { reason, .. } => write!(f, "Failed({reason})"),
        }
    }
}

mail!(Report);
mail_named!("Tended", RetentionDone { first_index });

impl LogJob {
    /// Returns the name under which the job appears in the log's message history, the `flush` recorder.
    const fn name(&self) -> &'static str {
        match self {
            Self::Append(_) => WRITE_JOB,
            Self::Wait(_) => "Wait",
            Self::Sync => "Sync",
            Self::FinishSync(_) => "FinishSync",
            Self::AwaitSpace { .. } => "AwaitSpace",
            Self::Configure(_) => "Configure",
            Self::Checkpoint(..) => "Checkpoint",
            Self::RunRetention(_) => "Tend",
            Self::SwitchCold(_) => "SwitchCold",
            Self::CopyCold(..) => "CopyCold",
        }
    }

    /// Whether the job appends records.
    pub fn has_records(&self) -> bool {
        matches!(self, Self::Append(it) if it.entries.iter().any(|entry| entry.payload.is_data()))
    }

    fn load(&self) -> MailLoad {
        match self {
            Self::Append(append) => append.load(),
            _ => MailLoad::default(),
        }
    }
}

/// A queued job.
#[derive(Debug)]
pub(super) struct QueuedLogJob {
    stamp: Stamp,
    job: LogJob,
    /// A guard that counts the job as queued in the mailbox statistics.
    mailbox_guard: MailboxDepthGuard,
    /// For a `Wait` job, the time at which the wait ends, unless another job is queued sooner.
    pub not_before: Option<Instant>,
    /// A guard that includes an append in the node's count of pending appends that could use the journal.
    pub pending_guard: Option<CounterIncrementGuard>,
}

impl QueuedLogJob {
    pub fn new(
        job: LogJob,
        mailbox: &Arc<MailboxLengthCounter>,
        pending_guard: Option<CounterIncrementGuard>,
    ) -> Self {
        let not_before =
            if let LogJob::Wait(wait) = job { Some(timers::now() + wait) } else { None };
        let stamp = Stamp::now(&**mailbox.recorder().clock());
        Self { stamp, job, mailbox_guard: mailbox.post(), not_before, pending_guard }
    }

    /// Unwraps the job, and records it in `recorder` as being handled until the returned guard is dropped.
    ///
    /// # Panics
    /// If a test injected a panic.
    pub fn begin(self, recorder: &Recorder) -> (LogJob, Handled<'_>) {
        let Self { stamp, job, mailbox_guard, .. } = self;
        drop(mailbox_guard);
        let name = job.name();
        let show = || match &job {
            LogJob::Append(append) => format!("{append:?}"),
            LogJob::Checkpoint(state) => format!("{name}({:?})", state.producers),
            LogJob::FinishSync(_)
            | LogJob::RunRetention(_)
            | LogJob::Configure(_)
            | LogJob::SwitchCold(_)
            | LogJob::CopyCold(..) => name.to_owned(),
            job => format!("{job:?}"),
        };
        let handled = recorder.begin_work(&stamp, name, job.load(), show);
        (job, handled)
    }

    /// Returns the monotonic time at which the job was queued.
    pub fn queued_at(&self) -> Duration {
        self.stamp.sent_at
    }

    pub fn is_append(&self) -> bool {
        matches!(self.job, LogJob::Append(_))
    }

    /// Whether client requests may be waiting for this job.
    pub fn is_awaited(&self) -> bool {
        matches!(self.job, LogJob::Append(_) | LogJob::Wait(_))
    }

    /// Whether this queued job is of the same kind as `job`.
    pub fn is_same_kind(&self, job: &LogJob) -> bool {
        self.job.name() == job.name()
    }

    /// Whether this job always blocks on the disk.
    pub fn always_blocks(&self) -> bool {
        !matches!(
            self.job,
            LogJob::Append(_)
                | LogJob::Wait(_)
                | LogJob::Sync
                | LogJob::FinishSync(_)
                | LogJob::AwaitSpace { .. }
        )
    }
}

/// Adds an entry to the message history for work that the log starts by itself, without a queued job.
pub(super) fn record_internal_work<'a>(name: &'static str, recorder: &'a Recorder) -> Handled<'a> {
    let stamp = Stamp::now(&**recorder.clock());
    recorder.begin(&stamp, name, MailLoad::default(), || name.to_owned())
}
