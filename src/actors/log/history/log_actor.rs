//! Runs the state machine for old records inside the log actor. For each event, it gathers the inputs, publishes the
//! new state, and executes the resulting commands.

use super::compaction_run::CompactionRunTask;
use super::{ColdFileCopyTask, ColdFileListChangeRequest, HistoryTaskDeps, calls};
use crate::compactor::{CancelPass, CompactorActor};
use crate::log::jobs::LogJob;
use crate::log::{LogActor, LogConfig, LogPlan};
use crate::partition::history::EventSink;
use crate::partition::published::{Phase, Published};
use crate::tiering::SharedObjectStoreHandle;
use actix::prelude::*;
use duramen_history::tiering::{ObjectStoreRequest, ReplicaTieringState, TieringDiagnosticEvent};
use duramen_history::{
    ColdFileCopyOutcome, ColdFileCopySource, CompactionRunOutcome, Event, FollowerProgressTracker,
    HistoryCommand, HistoryInputs, HistoryStateMachine, LocalLogOffsetsAndSize,
    LogHousekeepingPlan, RemovalApproval,
};
use duramen_log::cold::ColdList;
use duramen_log::compact::CompactionRunProgress;
use duramen_model::{Offset, Term};
use duramen_observe::Mail;
use duramen_supervision::{ActorEnv, ActorRef, receives};
use slog::{error, info, warn};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

/// Delivers an `Event` to the log actor as a message. `duramen tap` shows the message under the event's name.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct HistoryEvent(pub Event);

impl Mail for HistoryEvent {
    const NAME: &'static str = "HistoryEvent";

    fn name(&self) -> &'static str {
        self.0.name()
    }
}

impl fmt::Debug for HistoryEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Event::Store(answer) => answer.fmt(f),
            Event::Offered(source) => write!(f, "CopyCold({source:?})"),
            event => event.fmt(f),
        }
    }
}

receives!(LogActor: HistoryEvent);

impl EventSink for ActorRef<LogActor> {
    fn send_event(&self, event: Event) {
        let _ = self.tell(HistoryEvent(event));
    }
}

impl Handler<HistoryEvent> for LogActor {
    type Result = ();

    fn handle(&mut self, HistoryEvent(event): HistoryEvent, context: &mut Self::Context) {
        // A snapshot offer is ignored while the node is starting. That is safe, because the leader resends its
        // snapshot.
        if !matches!(event, Event::Offered(_)) || self.plan.shared.history.peers().is_some() {
            self.step(event, context);
        }
    }
}

#[derive(Debug)]
pub(crate) struct HistoryRunner {
    state: Arc<HistoryStateMachine>,
    me: Arc<dyn EventSink>,
    /// The context in which compaction runs and copies of cold files work. It is set once the log is open.
    session: Option<Arc<HistoryTaskDeps>>,
    /// The flag that cancels the current compaction run or copy of cold files. The two never run at the same time.
    cancel: Option<Arc<AtomicBool>>,
    /// The concurrency permits that this replica holds during its current series of object store requests.
    store_permits: Vec<OwnedSemaphorePermit>,
    /// The timer that triggers the next check for due work ([`Event::Look`]), and the time that it was set to.
    check_timer: Option<(SpawnHandle, Duration)>,
}

impl HistoryRunner {
    pub fn new(plan: &LogPlan, config: &LogConfig, env: &ActorEnv<LogActor>) -> Self {
        let me: Arc<dyn EventSink> = Arc::new(env.me().clone());
        if let Some(tier) = &config.tier {
            plan.published.set_tier(tier);
        }
        let state = plan.published.history().take_over(&me, config.policy, config.tier_settings());
        Self {
            state,
            me,
            session: None,
            cancel: None,
            store_permits: Vec::new(),
            check_timer: None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.session.is_some()
    }
}

impl LogActor {
    pub(crate) fn step(&mut self, event: Event, context: &mut Context<Self>) {
        let commands = self.decide(|history, inputs| history.step(event, inputs));
        self.execute_commands(commands, context);
    }

    pub(crate) fn history_opened(
        &mut self,
        session: Arc<HistoryTaskDeps>,
        context: &mut Context<Self>,
    ) {
        let floor = self.history.session.insert(session).floor;
        self.step(Event::Opened { floor }, context);
    }

    pub(crate) fn plan_housekeeping(
        &mut self,
        followers: &FollowerProgressTracker,
        context: &mut Context<Self>,
    ) -> LogHousekeepingPlan {
        let (plan, commands) =
            self.decide(|history, inputs| history.plan_housekeeping(followers, inputs));
        self.execute_commands(commands, context);
        plan
    }

    /// Notifies the state machine of an append that is about to be queued. Returns `true` if the append resets the log
    /// while cold files are still being copied, in which case the reset must be rejected.
    pub(crate) fn before_append(&mut self, resets: bool, context: &mut Context<Self>) -> bool {
        if resets {
            self.step(Event::Resetting, context);
        }
        // The append may be a new leader's first entry, which can make an upload due.
        self.check_tiering_soon(context);
        resets && self.history.state.is_copying()
    }

    pub(crate) fn check_tiering_soon(&mut self, context: &mut Context<Self>) {
        if self.history.check_timer.is_some() {
            self.schedule_check(ReplicaTieringState::ACTIVE_CHECK_INTERVAL, context);
        }
    }

    pub(crate) fn has_waiting_request(&self) -> bool {
        self.history.state.has_waiting_request(self.plan.published.history().requests())
    }

    pub(crate) fn cold_file_written(&mut self, written: ColdFileListChangeRequest) {
        // If the run was cancelled, `written` is dropped, which tells the run that its cold file was not accepted.
        if self.history.state.may_list() {
            self.send(LogJob::SwitchCold(written));
            // Housekeeping saves the producer table, and releases the segments that the new cold file covers.
            self.run_retention();
        }
    }

    fn decide<T>(
        &mut self,
        decide: impl FnOnce(&mut HistoryStateMachine, &HistoryInputs<'_>) -> T,
    ) -> T {
        let plan = &self.plan;
        let published = &self.plan.published;
        let node = &plan.shared.history;
        let local = published.local();
        let no_files = ColdList::default();
        let bounds = published.settled();
        let inputs = HistoryInputs {
            now: plan.clock.monotonic(),
            wall: plan.clock.wall(),
            instant: tokio::time::Instant::now().into_std(),
            is_held_by_backup: node.backup_holds.is_held(),
            image: &node.image,
            is_current: node.peers().is_some_and(|peers| peers.is_current()),
            has_cluster_time: node.has_cluster_time(),
            compaction_requests: published.history().requests(),
            wants_purge: published.wants_purge(&bounds),
            cold: local.as_ref().map_or(&no_files, |local| local.cold.list()),
            local: local.as_ref().map(|local| local as &dyn LocalLogOffsetsAndSize),
            stable: bounds.stable,
            compactable: published.compactable(),
            deleted_before: published.deleted_before(),
            leader_term: active_leader_term(published),
        };
        let HistoryRunner { state, me, .. } = &mut self.history;
        let decided = decide(Arc::make_mut(state), &inputs);
        published.history().publish(me, state);
        if let Some((tier, start)) =
            published.tier().zip(state.tier().and_then(ReplicaTieringState::start))
        {
            tier.set_start(start);
        }
        decided
    }

    fn execute_commands(&mut self, commands: Vec<HistoryCommand>, context: &mut Context<Self>) {
        for command in commands {
            match command {
                HistoryCommand::RunHousekeeping => self.run_retention(),
                HistoryCommand::ApproveRemoval(before) => self.approve_removal(before, context),
                HistoryCommand::RequestExpiryLimit => {
                    self.plan.shared.history.expiry_limit_requested.notify_one()
                }
                HistoryCommand::Compact { until, keep_tombstones_from } => {
                    self.queue_compaction(until, keep_tombstones_from, context)
                }
                HistoryCommand::Copy(source) => self.queue_copy(source, context),
                HistoryCommand::Cancel => self.cancel(),
                HistoryCommand::ScheduleCheck(time) => self.schedule_check(time, context),
                HistoryCommand::AcquireStorePermit { may_upload } => {
                    self.await_store_permit(may_upload, context)
                }
                HistoryCommand::Store(request) => self.call_store(request, context),
                HistoryCommand::ReleaseStorePermit => self.history.store_permits.clear(),
                HistoryCommand::WakeReaders => self.plan.published.readers().changed(),
                HistoryCommand::Log(note) => self.log_note(note),
            }
        }
    }

    fn approve_removal(&self, before: Offset, context: &mut Context<Self>) {
        let node = Arc::clone(&self.plan.shared.history);
        let approval =
            async move { RemovalApproval { before, is_confirmed: node.confirm_settings().await } };
        self.report_when_done(approval, Event::RemovalApproved, context);
    }

    /// Resets the published progress before a compaction run or a copy of cold files starts. Returns the session and a
    /// new cancel flag for that work, or `None` if the log is not open.
    fn begin_work(&mut self) -> Option<(Arc<HistoryTaskDeps>, Arc<AtomicBool>)> {
        self.plan.published.history().set_progress(CompactionRunProgress::default());
        let cancel = Arc::clone(self.history.cancel.insert(Arc::default()));
        Some((self.history.session.clone()?, cancel))
    }

    fn queue_compaction(
        &mut self,
        until: Offset,
        keep_tombstones_from: Offset,
        context: &mut Context<Self>,
    ) {
        let Some(compactor) = self.compactor().cloned() else {
            return self.end_compaction(context);
        };
        let Some(((session, cancel), log)) = self.begin_work().zip(self.plan.published.view())
        else {
            return self.end_compaction(context);
        };
        // Take the list of aborted transactions before compaction reads the log. The list is complete up to `until`.
        let aborted = self.plan.published.settled().aborted;
        // Keep the tombstones that the topic's key index has not read yet. The index may have been started after this
        // compaction run was planned.
        let keep_tombstones_from = keep_tombstones_from.min(self.plan.published.compactable());
        let rules = self.config.rules.clone();
        let partition = self.partition_name().to_owned();
        let task = CompactionRunTask {
            partition,
            session,
            cancel,
            log,
            rules,
            until,
            keep_tombstones_from,
            aborted,
        };
        self.report_when_done(calls::run_compaction(compactor, task), Event::PassEnded, context);
    }

    fn compactor(&self) -> Option<&ActorRef<CompactorActor>> {
        self.plan.shared.history.compactor.as_ref().map(|compactor| &compactor.actor)
    }

    /// Returns the partition's name from the actor's path, such as `users/0` for `node/partitions/users/0/log`.
    fn partition_name(&self) -> &str {
        let path = self.env.path().as_str();
        let path = path.strip_suffix("/log").unwrap_or(path);
        path.split_once("/partitions/").map_or(path, |(_, name)| name)
    }

    /// Sends the outcome of `request` to this actor as an event. It goes through the mailbox, so that it cannot
    /// overtake the messages that the requested work has sent while it ran.
    fn report_when_done<T: 'static>(
        &self,
        request: impl Future<Output = T> + 'static,
        event: fn(T) -> Event,
        context: &mut Context<Self>,
    ) {
        let address = self.env.addr(context);
        let report = async move { address.complete(HistoryEvent(event(request.await))) };
        context.spawn(report.into_actor(self));
    }

    fn end_compaction(&self, context: &mut Context<Self>) {
        let outcome = CompactionRunOutcome::Abandoned { has_changed: false };
        self.env.notify(context, HistoryEvent(Event::PassEnded(outcome)));
    }

    /// Queues the copying of cold files as a log job, so that it starts after all earlier changes to the list of files.
    fn queue_copy(&mut self, source: Arc<ColdFileCopySource>, context: &mut Context<Self>) {
        match self.begin_work().zip(self.plan.shared.history.peers()) {
            Some(((session, cancel), peers)) => {
                let task = ColdFileCopyTask { session, cancel, peers, source };
                self.send(LogJob::CopyCold(Box::new(task), Handle::current()));
            }
            None => {
                let ended = Event::CopyEnded(ColdFileCopyOutcome::Cancelled);
                self.env.notify(context, HistoryEvent(ended));
            }
        }
    }

    fn cancel(&self) {
        let Some(cancel) = &self.history.cancel else { return };
        cancel.store(true, Ordering::SeqCst);
        // Remove a queued run from the compactor's queue now. This replica cannot copy cold files until the run has
        // ended, and would otherwise have to wait for the runs of other partitions.
        if !self.history.state.is_copying()
            && let Some(compactor) = self.compactor()
        {
            // The error is ignored: a compactor that rejects the message has dropped its queue, or will cancel the run
            // when it is dequeued.
            let _ = compactor.tell(CancelPass { cancel: Arc::clone(cancel) });
        }
    }

    fn schedule_check(&mut self, time: Duration, context: &mut Context<Self>) {
        if self.history.check_timer.is_some_and(|(_, set_to)| set_to <= time) {
            return;
        }
        let timer = context.run_later(time, |actor, context| {
            actor.history.check_timer = None;
            actor.step(Event::Look, context);
        });
        if let Some((later, _)) = self.history.check_timer.replace((timer, time)) {
            context.cancel_future(later);
        }
    }

    fn store_access(&self) -> Option<&Arc<SharedObjectStoreHandle>> {
        self.config.store.as_ref()
    }

    fn await_store_permit(&mut self, may_upload: bool, context: &mut Context<Self>) {
        let Some(room) = self.store_access().map(|access| access.acquire_permit(may_upload)) else {
            return;
        };
        context.spawn(room.into_actor(self).map(move |room, actor, context| {
            actor.history.store_permits.extend(room);
            actor.step(Event::StoreTurn { may_upload }, context);
        }));
    }

    fn call_store(&self, request: ObjectStoreRequest, context: &mut Context<Self>) {
        let Some(tiering) = self.store_access().and_then(|access| access.actor()) else { return };
        let call = calls::call_store(tiering.clone(), request, Arc::clone(&self.plan.published));
        self.report_when_done(call, Event::Store, context);
    }

    fn log_note(&self, note: TieringDiagnosticEvent) {
        let logger = &self.plan.logger;
        let partition = self.plan.published.tier().map_or("", |tier| &tier.name);
        match note {
            TieringDiagnosticEvent::Failing(reason) => {
                warn!(logger, "tiering fails; no local record is removed meanwhile";
                "partition" => partition, "error" => reason)
            }
            TieringDiagnosticEvent::Working => {
                info!(logger, "tiering works again"; "partition" => partition)
            }
            TieringDiagnosticEvent::Damaged(reason) => {
                error!(logger, "the store lacks records, or has wrong ones";
                "partition" => partition, "error" => reason)
            }
            TieringDiagnosticEvent::LoadFailed(reason) => {
                warn!(logger, "old records cannot be fetched"; "error" => reason)
            }
            TieringDiagnosticEvent::ObjectDamaged(reason) => {
                error!(logger, "an object in the store is damaged"; "error" => reason);
            }
            TieringDiagnosticEvent::StartAdvanced(start) => {
                info!(logger, "the store's start offset advanced";
                "partition" => partition, "log_start" => start.0)
            }
        }
    }
}

/// Returns the current term if the replica is the leader. Returns `None` while the replica is recovering or down,
/// because the published role may then be left over from a raft actor that has stopped.
fn active_leader_term(published: &Published) -> Option<Term> {
    let term = published.leads()?;
    let is_down = matches!(*published.phase(), Phase::Recovering { .. } | Phase::Down { .. });
    if is_down { None } else { Some(term) }
}
