//! A pure state machine that manages a replica's old records. It decides when to compact them, copy the leader's cold
//! files, and upload or delete tiered objects, and when a running backup defers such work. It turns events into
//! commands. Start reading at `HistoryStateMachine::step`.
//!
//! The log actor runs the state machine (`actors/log/history/`), because the commands must be ordered with the log's
//! appends and resets. After each event, the actor publishes a copy of the state for readers and status reports. The
//! decisions about the object store are in [`tiering`].

mod approval;
mod closing_times;
mod copies;
mod events;
mod expiry;
mod followers;
mod housekeeping_plan;
pub mod objects;
#[cfg(test)]
mod tests;
pub mod tiering;

pub use approval::RemovalApproval;
pub use closing_times::ClosingTimes;
pub use copies::{ColdFileCopyOutcome, ColdFileCopySource};
pub use events::{CompactionFailure, Event, HistoryCommand, HistoryInputs, LocalLogOffsetsAndSize};
pub use expiry::{TombstoneExpiryOffsetLimit, TombstoneExpiryState};
pub use followers::FollowerProgressTracker;
pub use housekeeping_plan::{
    CompactionBacklogQuery, CompactionRunOutcome, LogHousekeepingOutcome, LogHousekeepingPlan,
    MeasuredCompactionBacklog, RecordRemovalConstraints,
};

use approval::ApprovalState;
use copies::PendingColdFileCopy;
use duramen_api::compaction::{CompactionState, CompactionStatus};
use duramen_hooks::injected;
use duramen_log::cold::ColdList;
use housekeeping_plan::{
    CompactionRequestState, CompactionRunState, PendingCompactionBacklogQuery,
};
use std::time::Duration;
use tiering::{ReplicaTieringState, TopicTieringSettings};

/// The delay before a failed compaction run or a failed copy of cold files is retried automatically.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The topic's settings that concern compaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct TopicCompactionPolicy {
    /// Whether compaction regularly rewrites closed segments as cold files. If `false`, compaction runs only when the
    /// log has too many aborted transactions.
    pub is_compaction_enabled: bool,
    /// The retention time of tombstones, or `None` unless the topic is compacted by key.
    pub tombstone_retention: Option<Duration>,
    /// Whether the topic's time limits are so short that compaction may soon become due even without new writes.
    pub has_short_deadlines: bool,
}

/// The state machine that manages one replica's old records. Its times come from the monotonic clock.
#[derive(Debug, Clone, Default)]
pub struct HistoryStateMachine {
    policy: TopicCompactionPolicy,
    /// The compaction status, without the fields that come from the list of cold files.
    status: CompactionStatus,
    /// The measurement of the compaction backlog that housekeeping is taking. It is cleared if an event makes the
    /// result obsolete.
    measuring: Option<PendingCompactionBacklogQuery>,
    compaction: Option<CompactionRunState>,
    request: CompactionRequestState,
    /// The number of client requests for compaction that have been accepted.
    accepted_requests: u64,
    /// The leader's cold files that this replica must copy to install a snapshot. While this is set, the replica must
    /// not change its own cold files, because the snapshot may include some of them.
    pending_copy: Option<PendingColdFileCopy>,
    is_copying: bool,
    /// The earliest time to retry after a failure.
    retry_at: Duration,
    /// The time until which compaction pauses after a run that changed nothing. The pause keeps such runs from
    /// repeating in a tight loop.
    pause_until: Duration,
    /// A description of the damage that a reader found in a cold file, including the file's name.
    damage: Option<String>,
    wants_reminder: bool,
    /// Whether the last housekeeping run lacked the cluster's time.
    awaits_time: bool,
    approval: ApprovalState,
    expiry: TombstoneExpiryState,
    tier: Option<ReplicaTieringState>,
}

impl HistoryStateMachine {
    pub fn new(policy: TopicCompactionPolicy, tier: Option<ReplicaTieringState>) -> Self {
        Self { policy, tier, ..Self::default() }
    }

    /// Returns the state with which the log actor continues after a restart. Work that was in progress is forgotten.
    pub fn restarted(&self) -> Self {
        Self {
            status: self.status.clone(),
            request: self.request,
            accepted_requests: self.accepted_requests,
            damage: self.damage.clone(),
            expiry: self.expiry.clone(),
            ..Self::new(self.policy, self.tier.as_ref().map(ReplicaTieringState::restarted))
        }
    }

    /// Applies a topic's settings without cancelling any work. If work may be running, use [`Event::SettingsChanged`]
    /// instead. Tiering is never turned off, because the object store may have the only copy of the old records.
    pub fn set_settings(
        &mut self,
        policy: TopicCompactionPolicy,
        tier: Option<TopicTieringSettings>,
    ) {
        self.policy = policy;
        let Some(settings) = tier else { return };
        match &mut self.tier {
            Some(tier) => tier.set_retention(settings.retention),
            None => {
                self.tier = Some(ReplicaTieringState::new(settings.retention, settings.has_store))
            }
        }
    }

    /// Cancels any compaction planned under the old rules, so that the next housekeeping run plans it afresh.
    fn on_rules_changed(&mut self, inputs: &HistoryInputs<'_>, out: &mut Vec<HistoryCommand>) {
        self.cancel_compaction(out);
        self.retry_at = Duration::ZERO;
        self.pause_until = Duration::ZERO;
        if !self.is_busy() {
            self.start_clean(inputs);
        }
    }

    pub fn step(&mut self, event: Event, inputs: &HistoryInputs<'_>) -> Vec<HistoryCommand> {
        let mut commands = Vec::new();
        let out = &mut commands;
        match event {
            Event::Opened { floor } => {
                self.start_clean(inputs);
                self.with_tier(|tier| tier.on_log_opened(floor, inputs, out));
            }
            Event::SettingsChanged { policy, tier, has_new_rules } => {
                self.set_settings(policy, tier);
                if has_new_rules {
                    self.on_rules_changed(inputs, out);
                }
                self.with_tier(|tier| tier.check_for_work(inputs, out));
            }
            Event::TieringBegan { floor } => {
                self.with_tier(|tier| tier.on_log_opened(floor, inputs, out))
            }
            Event::Housekept(done) => {
                self.with_tier(|tier| tier.on_housekeeping_done(&done, inputs, out));
                let due_before = done.retention_target.filter(|_| self.tier.is_none());
                out.extend(self.approval.end_run(due_before).map(HistoryCommand::ApproveRemoval));
                self.on_housekeeping_done(done, inputs, out);
            }
            Event::RemovalApproved(approval) => {
                self.approval = ApprovalState::Received(approval);
                out.push(HistoryCommand::RunHousekeeping);
            }
            Event::PassBegan => self.on_compaction_started(),
            Event::PassEnded(outcome) => self.on_compaction_ended(outcome, inputs, out),
            Event::Offered(source) => self.on_snapshot_offered(source, inputs, out),
            Event::CopyEnded(outcome) => self.on_copy_ended(outcome, inputs),
            Event::Resetting => self.set_pending_copy(None, out),
            Event::Reset => {
                self.damage = None;
                if self.pending_copy.is_none() {
                    self.start_clean(inputs);
                }
            }
            Event::ColdFileDamaged(reason) => self.damage = Some(reason),
            Event::ReplicasAre(replicas) => self.expiry.set_replicas(replicas, inputs.now),
            Event::ExpiryAllowed(limit, replicas) => {
                self.expiry.set_replicas(replicas, inputs.now);
                self.expiry.record_response(limit, inputs.now);
                out.push(HistoryCommand::RunHousekeeping);
            }
            Event::Look => self.with_tier(|tier| tier.check_for_work(inputs, out)),
            Event::StoreTurn { may_upload } => {
                self.with_tier(|tier| tier.begin_cycle(may_upload, inputs, out));
            }
            Event::Store(answer) => {
                self.with_tier(|tier| tier.on_store_response(answer, inputs, out))
            }
            Event::ObjectUnlisted => self.with_tier(|tier| tier.mark_listing_suspect(inputs, out)),
            Event::ObjectLoaded(failure) => {
                self.with_tier(|tier| tier.on_load_finished(failure, inputs, out))
            }
            Event::ObjectRead(at, damage) => {
                self.with_tier(|tier| tier.on_object_checked(at, damage, out))
            }
        }
        injected::check_invariants(|| self.invariants());
        commands
    }

    fn invariants(&self) -> [(bool, &'static str); 4] {
        let is_copied = self.pending_copy.as_ref().is_some_and(|wanted| wanted.is_copied);
        [
            (self.compaction.is_none() || !self.is_copying, "compaction and copying never overlap"),
            (
                self.pending_copy.is_none() || !self.may_list(),
                "a pending copy freezes the file list",
            ),
            (self.measuring.is_none() || !self.is_busy(), "only an idle replica measures"),
            (!is_copied || !self.is_copying, "no copy runs for files that are all here"),
        ]
    }

    fn with_tier(&mut self, change: impl FnOnce(&mut ReplicaTieringState)) {
        if let Some(tier) = &mut self.tier {
            change(tier);
        }
    }

    fn start_clean(&mut self, inputs: &HistoryInputs<'_>) {
        self.wants_reminder = self.policy.is_compaction_enabled || !inputs.cold.is_empty();
        self.enter_state(CompactionState::Clean, String::new());
    }

    fn enter_state(&mut self, state: CompactionState, reason: impl Into<String>) {
        self.status.state = state;
        self.status.reason = reason.into();
    }

    /// Shows a failure in the compaction status, and delays the next attempt by `RETRY_AFTER`.
    fn record_failure(
        &mut self,
        CompactionFailure { state, reason }: CompactionFailure,
        now: Duration,
    ) {
        self.retry_at = now + RETRY_AFTER;
        self.wants_reminder = true;
        self.enter_state(state, reason);
    }

    /// Returns the replica's tiering state, or `None` if its topic is not tiered.
    pub fn tier(&self) -> Option<&ReplicaTieringState> {
        self.tier.as_ref()
    }

    pub fn expiry(&self) -> &TombstoneExpiryState {
        &self.expiry
    }

    /// Returns whether housekeeping must run periodically for this replica, even if nothing is written to it.
    pub fn needs_periodic_housekeeping(&self) -> bool {
        self.wants_reminder
    }

    /// Whether retention was put off until the node knows the cluster's time.
    pub fn awaits_time(&self) -> bool {
        self.awaits_time
    }

    /// Returns whether cold file damage with this description has already been recorded.
    pub fn knows_damage(&self, reason: &str) -> bool {
        self.damage.as_deref() == Some(reason)
    }

    /// Returns the compaction status, or `None` if the replica does not use cold files. `requests` is the number of
    /// client requests for compaction, as in [`HistoryInputs::compaction_requests`].
    pub fn status(&self, list: Option<&ColdList>, requests: u64) -> Option<CompactionStatus> {
        let is_in_use =
            self.policy.is_compaction_enabled || list.is_some_and(|list| !list.is_empty());
        if !is_in_use && matches!(self.status.state, CompactionState::Clean | CompactionState::Off)
        {
            return None;
        }
        let is_requested = self.is_requested(requests);
        let mut status = CompactionStatus { is_requested, ..self.status.clone() };
        if status.reason.is_empty() {
            status.reason = "the replica has not checked its segments yet".into();
        }
        // Use the list of cold files even if it is empty, because it holds cumulative counters that must not decrease.
        let Some(list) = list else { return Some(status) };
        let is_listed = |damage: &&String| list.files.iter().any(|it| damage.contains(&it.name()));
        if let Some(damage) = self.damage.as_ref().filter(is_listed) {
            status.state = CompactionState::Damaged;
            status.reason = events::with_repair_advice(damage);
        }
        Some(CompactionStatus {
            cold_bytes: list.size_bytes(),
            cold_files: u32::try_from(list.files.len()).unwrap_or(u32::MAX),
            cold_end: list.end,
            reclaimed_bytes: list.reclaimed_bytes,
            reclaimed_records: list.removed_records,
            last_pass: status.last_pass.or(list.compacted_at),
            ..status
        })
    }
}
