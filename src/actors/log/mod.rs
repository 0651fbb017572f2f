//! The log actor, which owns a partition's log. It queues each message as a job for the node's log pool. The pool's
//! threads do all blocking work, and report completed writes directly to the raft actor. The log actor also runs the
//! state machine for the partition's old records (`history/`).
//!
//! While several partitions are busy, their small appends reach the pool together instead (`round_appends.rs`).

mod append;
mod background;
mod background_queue;
mod checkpoint;
mod config;
mod excess;
mod flush_metrics;
pub mod history;
mod idle;
mod jobs;
mod open_log;
mod opening;
mod plan;
mod pool;
mod queue;
mod reserve;
mod retention;
mod round_appends;
mod rounds;
mod saved_state;
mod scheduler;
#[cfg(test)]
mod scheduler_tests;
mod timers;
mod transactions;
mod worker;

pub use background::{Background, SlowFlush, Work};
pub use config::LogConfig;
pub use excess::OversizedReplicaReport;
pub use jobs::RetentionDone;
pub use plan::SingleNodeCheck;
pub use plan::{LogPlan, SharedLogState};
pub use pool::IoPool;
pub use round_appends::RoundWriter;
pub(crate) use round_appends::{RoundAppends, RoundInFlight, RoundTimer};
pub(crate) use rounds::JournalHost;
pub(crate) use timers::now as timer_now;

use super::raft::{LogReady, RaftActor, RetentionDue};
use actix::prelude::*;
use arc_swap::ArcSwapOption;
use duramen_history::{Event, FollowerProgressTracker};
use duramen_log::cold::ColdList;
use duramen_log::producers::ProducerTable;
use duramen_log::{Entry, ResetTo};
use duramen_model::{Disposition, RaftIndex};
use duramen_observe::{Mail, MailLoad, TraceContext};
use duramen_raft::HardState;
use duramen_supervision::{ActorEnv, Backoff, ChildSpec, InstanceAddr, Restart, mail, receives};
use history::HistoryRunner;
use jobs::{LogJob, Report};
use queue::LogJobSender;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use worker::LogWorkerReplyAddrs;

/// The interval at which the actor checks again whether a requested compaction run can start.
const REQUEST_POLL: Duration = Duration::from_millis(250);

/// Returns the log actor's restart policy. The actor always restarts after a short backoff, and recovers the log from
/// disk. If the log's files cannot be trusted, the actor requests quarantine instead; see [`Disposition`].
pub fn spec() -> ChildSpec {
    ChildSpec {
        restart: Restart::Permanent,
        backoff: Backoff {
            min: Duration::from_millis(10),
            max: Duration::from_secs(5),
            jitter: 0.2,
        },
        ..ChildSpec::new("log")
    }
}

/// Registers the partition's raft actor as the recipient of the log's write results. The log actor replies with
/// [`LogReady`] once the log is recovered.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Attach {
    /// The raft actor incarnation that will receive the write results. A restarted raft actor must attach again.
    pub to: InstanceAddr<RaftActor>,
}

/// The address of the raft actor that has sent `Attach`, if any. Write results are sent directly to this address.
pub(super) type AttachedRaftAddr = Arc<ArcSwapOption<InstanceAddr<RaftActor>>>;

/// Requests that the Raft hard state and then the entries are persisted. The reply is [`super::raft::Persisted`].
#[derive(Message)]
#[rtype(result = "()")]
pub struct Append {
    /// An id that is echoed in the reply.
    pub number: u64,
    /// The new Raft hard state, if it has changed. It is written before the entries.
    pub hard_state: Option<Box<HardState>>,
    /// A snapshot that resets the log before the entries are written.
    pub install: Option<Box<SnapshotToInstall>>,
    /// The consecutive entries to append. They replace any entries in the log at or after the first one's index.
    pub entries: Vec<Entry>,
    /// The trace spans that the flush belongs to, if any.
    pub traces: Vec<TraceContext>,
}

/// A Raft snapshot that resets a follower's log. It is needed when the leader has already removed entries that the
/// follower lacks.
#[derive(Debug)]
pub struct SnapshotToInstall {
    /// The new start of the log.
    pub start: ResetTo,
    /// The producer table. It covers at least all entries before the log's new start.
    pub producers: ProducerTable,
    /// The cold files with the records before the log's new start. They are already in the log's directory.
    pub cold: ColdList,
    /// Whether this replica is still copying a different set of cold files. The log actor sets this field.
    pub is_copying: bool,
}

/// Requests [`super::raft::WaitOver`] after `wait`. The raft actor uses this to wait briefly for more proposals,
/// because the async runtime has no timer finer than a millisecond.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct WaitAwhile {
    pub wait: Duration,
}

/// Requests [`super::raft::SpaceReturned`] when there is room for appends again.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AwaitSpace {
    /// The disk space needed by the append that was rejected because the disk was full.
    pub needed_bytes: u64,
}

/// A request from the journal actor to sync the log's active segment, so that the journal can reuse the files that
/// hold copies of this log's entries.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct SyncSegment;

/// A request to run housekeeping: adopt new settings, write a checkpoint and apply retention.
#[derive(Message)]
#[rtype(result = "()")]
pub struct RunRetention;

/// A message from the raft actor with the state to save before retention removes anything.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SaveAndRetain {
    /// The producer table and the last entry that it covers, or `None` if the saved table is recent enough.
    pub producers: Option<(RaftIndex, ProducerTable)>,
    /// The last committed entry when `producers` was taken. Later entries may add producers, so they must stay.
    pub committed_index: RaftIndex,
    pub followers: FollowerProgressTracker,
}

#[derive(Debug)]
pub struct LogActor {
    env: ActorEnv<Self>,
    plan: Arc<LogPlan>,
    /// The log configuration that this actor currently uses.
    config: Arc<LogConfig>,
    jobs: Option<LogJobSender>,
    raft: AttachedRaftAddr,
    ready: Option<Box<LogReady>>,
    /// A segment sync that the journal has requested is in progress.
    is_syncing: bool,
    /// Housekeeping is in progress.
    is_retaining: bool,
    /// Whether another housekeeping run must start as soon as possible. A request that arrives during a run sets this,
    /// because that run may have missed the change that prompted the request.
    is_retention_due: bool,
    /// The timer for reconsidering a requested compaction run that cannot start yet.
    request_poll: Option<SpawnHandle>,
    /// Set when this actor instance stops, to cancel any compaction run or cold file copy that it has started.
    is_stopped: Arc<AtomicBool>,
    history: HistoryRunner,
}

impl LogActor {
    /// Creates the actor, and starts opening the log.
    pub fn new(context: &mut Context<Self>, env: ActorEnv<Self>, plan: Arc<LogPlan>) -> Self {
        let raft = AttachedRaftAddr::default();
        let log = env.addr(context);
        let is_stopped = Arc::<AtomicBool>::default();
        let reports = LogWorkerReplyAddrs {
            log,
            raft: Arc::clone(&raft),
            is_stopped: Arc::clone(&is_stopped),
        };
        let config = plan.config();
        let history = HistoryRunner::new(&plan, &config, &env);
        let jobs = opening::start(Arc::clone(&plan), Arc::clone(&config), &env, reports);
        Self {
            env,
            plan,
            config,
            jobs: Some(jobs),
            raft,
            ready: None,
            is_syncing: false,
            is_retaining: false,
            is_retention_due: false,
            request_poll: None,
            is_stopped,
            history,
        }
    }

    /// Starts a housekeeping run, or marks one as due if it cannot start now.
    ///
    /// Only one run is active at a time, so that jobs do not pile up while a disk call hangs. A run also needs an open
    /// log and an attached raft actor, because they publish the state that determines which records may be removed.
    fn run_retention(&mut self) {
        let raft = self.raft.load();
        let may_start = !self.is_retaining && self.history.is_open();
        let raft = if may_start { raft.as_ref() } else { None };
        self.is_retention_due = raft.is_none();
        if let Some(raft) = raft {
            self.is_retaining = true;
            raft.complete(RetentionDue);
        }
    }

    /// Tells the raft actor that the log is ready, and starts any housekeeping that was waiting for that.
    fn serve(&mut self, raft: &InstanceAddr<RaftActor>, ready: Box<LogReady>) {
        raft.complete(ready);
        if self.is_retention_due {
            self.run_retention();
        }
    }

    fn retention_done(&mut self, done: RetentionDone, context: &mut Context<Self>) {
        self.is_retaining = false;
        if let Some(raft) = &*self.raft.load() {
            raft.complete(done);
        }
        if self.is_retention_due {
            self.run_retention();
        } else if self.request_poll.is_none() && self.has_waiting_request() {
            self.request_poll = Some(context.run_later(REQUEST_POLL, |actor, _| {
                actor.request_poll = None;
                actor.run_retention();
            }));
        }
    }

    fn send(&self, job: LogJob) {
        // `jobs` is `None` only after a failure. The actor is then about to stop, so the job can be dropped.
        if let Some(jobs) = &self.jobs {
            jobs.send(job);
        }
    }

    /// Marks the replica as not serving, and stops this actor. `disposition` tells the supervisor how to react.
    fn fail(&mut self, reason: String, disposition: Disposition, context: &mut Context<Self>) {
        self.plan.published.mark_not_serving(&reason);
        self.env.fail(reason, disposition);
        self.is_stopped.store(true, Ordering::SeqCst);
        self.jobs = None;
        context.stop();
    }
}

impl Drop for LogActor {
    /// Cancels the actor's background work before the log is closed. The log closes when the `jobs` field is dropped.
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }
}

impl Actor for LogActor {
    type Context = Context<Self>;
}

receives!(LogActor: SyncSegment, Attach, Append, WaitAwhile, AwaitSpace, RunRetention, SaveAndRetain, Report);
mail!(SyncSegment, Attach, WaitAwhile, AwaitSpace);
mail_named!("Tend", RunRetention);
mail_named!("TendWith", SaveAndRetain { producers });

impl Append {
    /// Returns whether the append changes nothing but the end of the log, and has records.
    pub(crate) fn is_plain(&self) -> bool {
        self.hard_state.is_none()
            && self.install.is_none()
            && !self.entries.is_empty()
            && self.entries.iter().all(|entry| entry.payload.is_data())
    }
}

impl Mail for Append {
    const NAME: &'static str = "Append";

    fn load(&self) -> MailLoad {
        MailLoad { items: self.entries.len() as u32, bytes: bytes_of(&self.entries) }
    }
}

impl fmt::Debug for Append {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, hard_state, install, entries, .. } = self;
        write!(f, "Append(number {number}, {} entries, {}B", entries.len(), bytes_of(entries))?;
        if let Some(last) = entries.last() {
            write!(f, ", to term {} index {}", last.term.0, last.index.0)?;
        }
        if let Some(SnapshotToInstall { start, .. }) = install.as_deref() {
            write!(f, ", reset after index {}", start.index)?;
        }
        f.write_str(if hard_state.is_some() { ", vote)" } else { ")" })
    }
}

fn bytes_of(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len_bytes()).sum()
}

impl Handler<Attach> for LogActor {
    type Result = ();

    fn handle(&mut self, message: Attach, _: &mut Self::Context) {
        self.raft.store(Some(Arc::new(message.to.clone())));
        if let Some(ready) = self.ready.take() {
            self.serve(&message.to, ready);
        }
    }
}

impl Handler<Append> for LogActor {
    type Result = ();

    fn handle(&mut self, mut message: Append, context: &mut Self::Context) {
        self.adopt_config(context);
        let is_copying = self.before_append(message.install.is_some(), context);
        if let Some(install) = &mut message.install {
            install.is_copying = is_copying;
        }
        self.send(LogJob::Append(message));
    }
}

impl Handler<WaitAwhile> for LogActor {
    type Result = ();

    fn handle(&mut self, message: WaitAwhile, _: &mut Self::Context) {
        self.send(LogJob::Wait(message.wait));
    }
}

impl Handler<AwaitSpace> for LogActor {
    type Result = ();

    fn handle(&mut self, message: AwaitSpace, _: &mut Self::Context) {
        self.send(LogJob::AwaitSpace { needed_bytes: message.needed_bytes });
    }
}

impl Handler<SyncSegment> for LogActor {
    type Result = ();

    fn handle(&mut self, _: SyncSegment, _: &mut Self::Context) {
        // If the running sync leaves entries in the journal, the journal repeats its request.
        if !std::mem::replace(&mut self.is_syncing, true) {
            self.send(LogJob::Sync);
        }
    }
}

impl Handler<RunRetention> for LogActor {
    type Result = ();

    fn handle(&mut self, _: RunRetention, context: &mut Self::Context) {
        self.adopt_config(context);
        self.run_retention();
    }
}

impl Handler<SaveAndRetain> for LogActor {
    type Result = ();

    fn handle(&mut self, message: SaveAndRetain, context: &mut Self::Context) {
        self.adopt_config(context);
        self.send(LogJob::Checkpoint(message));
    }
}

impl Handler<Report> for LogActor {
    type Result = ();

    fn handle(&mut self, report: Report, context: &mut Self::Context) {
        match report {
            Report::Recovered(ready, session) => {
                self.history_opened(session, context);
                self.adopt_config(context);
                match self.raft.load_full() {
                    Some(raft) => self.serve(&raft, ready),
                    None => self.ready = Some(ready),
                }
            }
            Report::SegmentSynced(synced) => {
                self.is_syncing = false;
                self.send(LogJob::FinishSync(synced));
            }
            Report::SegmentClosed => self.check_tiering_soon(context),
            Report::CheckpointDone(followers) => {
                // Plan only now, because a snapshot or a copy of cold files may have begun during the checkpoint.
                self.adopt_config(context);
                let plan = self.plan_housekeeping(&followers, context);
                self.send(LogJob::RunRetention(plan));
            }
            Report::RetentionDone(done, found) => {
                self.step(Event::Housekept(found), context);
                self.retention_done(done, context);
            }
            Report::ColdFileWritten(written) => self.cold_file_written(written),
            Report::Failed { reason, disposition } => self.fail(reason, disposition, context),
        }
    }
}
