//! The jobs of an open log, each stamped like a message between actors, and its reports.

use super::plan::Counted;
use super::{Append, LogConfig, timers};
use crate::actors::raft::LogReady;
use crate::history::runner::{CopyTask, Session, WrittenFile};
use crate::history::{Housekeeping, Housekept};
use crate::log::producers::ProducerTable;
use crate::log::{Entry, EntryPayload};
use actix::Message;
use duramen_model::{Disposition, RaftIndex};
use duramen_observe::{Handled, Mail, MailLoad, Mailbox, Posted, Recorder, Stamp};
use duramen_supervision::mail;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// What the open log is asked to do.
#[derive(Debug)]
pub(crate) enum Job {
    Append(Append),
    Wait(Duration),
    /// Sync the segment, for the journal's sake.
    Sync,
    AwaitSpace {
        needed_bytes: u64,
    },
    /// Switch to new settings of the topic.
    Configure(Arc<LogConfig>),
    /// With the table of producers to save first.
    RunRetention(Option<(RaftIndex, ProducerTable)>, Housekeeping),
    /// List the file that a pass has written.
    SwitchCold(WrittenFile),
    /// Copy a leader's cold files, on this runtime.
    CopyCold(Box<CopyTask>, Handle),
}

/// What the open log reports to its actor.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) enum Report {
    /// The log is open.
    Recovered(Box<LogReady>, Arc<Session>),
    /// Housekeeping is done.
    RetentionDone(RetentionDone, Housekept),
    /// A pass waits until its file is listed.
    ColdFileWritten(WrittenFile),
    /// The log cannot go on.
    Failed {
        reason: String,
        /// Who must act.
        disposition: Disposition,
    },
}

/// What housekeeping did.
#[derive(Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct RetentionDone {
    /// The oldest entry that the log still has.
    pub first_index: RaftIndex,
    /// The disk had no room for the table of producers, so the next housekeeping must save it.
    pub is_table_unsaved: bool,
}

impl fmt::Debug for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovered(ready, _) => write!(f, "Recovered(next offset {})", ready.next_offset),
            Self::RetentionDone(done, _) => done.fmt(f),
            Self::ColdFileWritten(_) => f.write_str("ColdFileWritten"),
            Self::Failed { reason, .. } => write!(f, "Failed({reason})"),
        }
    }
}

mail!(Report);
mail_named!("Tended", RetentionDone { first_index });

impl Job {
    /// The name in the recorder `flush`.
    const fn name(&self) -> &'static str {
        match self {
            Self::Append(_) => "Write",
            Self::Wait(_) => "Wait",
            Self::Sync => "Sync",
            Self::AwaitSpace { .. } => "AwaitSpace",
            Self::Configure(_) => "Configure",
            Self::RunRetention(..) => "Tend",
            Self::SwitchCold(_) => "SwitchCold",
            Self::CopyCold(..) => "CopyCold",
        }
    }

    /// Whether it appends records.
    pub fn has_records(&self) -> bool {
        let is_data = |entry: &Entry| matches!(entry.payload, EntryPayload::Data(_));
        matches!(self, Self::Append(append) if append.entries.iter().any(is_data))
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
pub(super) struct QueuedJob {
    stamp: Stamp,
    job: Job,
    /// Counts the job as waiting.
    posted: Posted,
    /// The end of a wait.
    pub not_before: Option<Instant>,
    /// Counts an append among those that could use the journal.
    pub counted: Option<Counted>,
}

impl QueuedJob {
    pub fn new(job: Job, mailbox: &Arc<Mailbox>, counted: Option<Counted>) -> Self {
        let not_before = if let Job::Wait(wait) = job { Some(timers::now() + wait) } else { None };
        let stamp = Stamp::now(&**mailbox.recorder().clock());
        Self { stamp, job, posted: mailbox.post(), not_before, counted }
    }

    /// Records the job as begun, until the guard is dropped.
    ///
    /// # Panics
    /// If a test injected a panic.
    pub fn begin(self, recorder: &Recorder) -> (Job, Handled<'_>) {
        let Self { stamp, job, posted, .. } = self;
        drop(posted);
        let name = job.name();
        let show = || match &job {
            Job::Append(append) => format!("{append:?}"),
            Job::RunRetention(producers, _) => format!("{name}({producers:?})"),
            Job::Configure(_) | Job::SwitchCold(_) | Job::CopyCold(..) => name.to_owned(),
            job => format!("{job:?}"),
        };
        let handled = recorder.begin_work(&stamp, name, job.load(), show);
        (job, handled)
    }

    /// When it was queued (monotonic time).
    pub fn since(&self) -> Duration {
        self.stamp.sent_at
    }

    pub fn is_append(&self) -> bool {
        matches!(self.job, Job::Append(_))
    }

    /// Whether requests may wait for it.
    pub fn is_awaited(&self) -> bool {
        matches!(self.job, Job::Append(_) | Job::Wait(_))
    }

    /// Whether it is of the same kind as `job`.
    pub fn is_like(&self, job: &Job) -> bool {
        self.job.name() == job.name()
    }

    /// Whether it waits for the disk in any case.
    pub fn always_blocks(&self) -> bool {
        !matches!(self.job, Job::Append(_) | Job::Wait(_) | Job::AwaitSpace { .. })
    }
}

/// Records work that is done without a job.
pub(super) fn begin_own<'a>(name: &'static str, recorder: &'a Recorder) -> Handled<'a> {
    let stamp = Stamp::now(&**recorder.clock());
    recorder.begin(&stamp, name, MailLoad::default(), || name.to_owned())
}
