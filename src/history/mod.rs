//! Decides what happens to a replica's old records: compaction runs, copies of a leader's cold files, uploads to the
//! store, deletions there, and how all of these wait for backups. It is a pure state machine that turns events into
//! commands. Start reading at `HistoryStateMachine::step`.
//!
//! The log actor runs it (`runner/`), because its commands must be ordered with the log's appends and resets. After
//! each event the actor publishes a copy of the state, which readers and reports use. The decisions about the store are
//! in [`crate::tiering`].

mod copies;
mod events;
mod expiry;
mod followers;
mod passes;
pub(crate) mod runner;
#[cfg(test)]
mod tests;

pub use copies::{ColdCopySource, CopyOutcome};
pub use events::{Command, CompactionFailure, Event, HistoryInputs, LocalRecords};
pub use expiry::{TombstoneExpiryLimit, TombstoneExpiryState};
pub use followers::FollowerTracker;
pub use passes::{
    BacklogMeasurement, BacklogMeasurementPlan, CompactionRunOutcome, HousekeepingOutcome,
    HousekeepingPlan, RemovalConstraints,
};

use crate::log::cold::ColdList;
use crate::tiering::{TierSettings, TierState};
use copies::PendingColdCopy;
use duramen_api::compaction::{CompactionState, CompactionStatus};
use duramen_metadata::injected;
use passes::{CompactionRequestState, CompactionRunState, PendingBacklogMeasurement};
use std::time::Duration;

/// The delay after a failure before a compaction run or copy starts automatically.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The topic's settings that concern compaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct HistoryPolicy {
    /// Whether all closed segments become cold files. Otherwise compaction runs only if there are too many aborted
    /// transactions.
    pub has_passes: bool,
    /// The retention time of tombstones, or `None` unless the topic is compacted by key.
    pub tombstone_retention: Option<Duration>,
    /// Whether the passage of time alone may soon make a compaction run due.
    pub has_short_times: bool,
}

/// The state of one replica. Times are monotonic.
#[derive(Debug, Clone, Default)]
pub struct HistoryStateMachine {
    policy: HistoryPolicy,
    /// The compaction status, without the fields that come from the list of cold files.
    status: CompactionStatus,
    /// Set while housekeeping measures the backlog, as long as the result will still be valid.
    measuring: Option<PendingBacklogMeasurement>,
    pass: Option<CompactionRunState>,
    request: CompactionRequestState,
    /// The number of client requests for compaction that have been accepted.
    requests_taken: u64,
    /// The leader's cold files that this replica needs to copy. While this is set, the replica's own list of cold files
    /// stays unchanged, because it may name some of those files.
    wanted: Option<PendingColdCopy>,
    is_copying: bool,
    /// The earliest time to retry after a failure.
    retry_at: Duration,
    /// The earliest start of the next compaction run after one that changed nothing. Without this pause, such runs
    /// would repeat endlessly.
    pause_until: Duration,
    /// The damage that a reader found in a cold file. The text names the file.
    damage: Option<String>,
    wants_reminder: bool,
    /// Whether the last housekeeping run skipped the retention limits because the settings may be outdated. See
    /// [`HistoryInputs::has_current_settings`].
    awaits_settings: bool,
    expiry: TombstoneExpiryState,
    tier: Option<TierState>,
}

impl HistoryStateMachine {
    pub fn new(policy: HistoryPolicy, tier: Option<TierState>) -> Self {
        Self { policy, tier, ..Self::default() }
    }

    /// Returns the state for a new incarnation of the log actor. No work of an earlier incarnation continues.
    pub fn restarted(&self) -> Self {
        Self {
            status: self.status.clone(),
            request: self.request,
            requests_taken: self.requests_taken,
            damage: self.damage.clone(),
            expiry: self.expiry.clone(),
            ..Self::new(self.policy, self.tier.as_ref().map(TierState::restarted))
        }
    }

    /// Takes over a topic's settings. While work may be running, use [`Event::SettingsChanged`] instead. A tiered
    /// replica stays tiered, because the store may have the only copy of its old records.
    pub fn set_settings(&mut self, policy: HistoryPolicy, tier: Option<TierSettings>) {
        self.policy = policy;
        let Some(settings) = tier else { return };
        match &mut self.tier {
            Some(tier) => tier.set_retention(settings.retention),
            None => self.tier = Some(TierState::new(settings.retention, settings.has_store)),
        }
    }

    /// Cancels the work that was decided under the old rules, and lets the next housekeeping decide again.
    fn on_rules_changed(&mut self, facts: &HistoryInputs<'_>, out: &mut Vec<Command>) {
        self.cancel_compaction(out);
        self.retry_at = Duration::ZERO;
        self.pause_until = Duration::ZERO;
        if !self.is_busy() {
            self.start_clean(facts);
        }
    }

    pub fn step(&mut self, event: Event, facts: &HistoryInputs<'_>) -> Vec<Command> {
        let mut commands = Vec::new();
        let out = &mut commands;
        match event {
            Event::Opened { floor } => {
                self.start_clean(facts);
                self.with_tier(|tier| tier.on_log_opened(floor, facts, out));
            }
            Event::SettingsChanged { policy, tier, has_new_rules } => {
                self.set_settings(policy, tier);
                if has_new_rules {
                    self.on_rules_changed(facts, out);
                }
                self.with_tier(|tier| tier.check_for_work(facts, out));
            }
            Event::TieringBegan { floor } => {
                self.with_tier(|tier| tier.on_log_opened(floor, facts, out))
            }
            Event::Housekept(done) => {
                self.with_tier(|tier| tier.on_housekeeping_done(done.wanted, facts, out));
                self.on_housekeeping_done(done, facts, out);
            }
            Event::PassBegan => self.on_compaction_started(),
            Event::PassEnded(outcome) => self.on_compaction_ended(outcome, facts, out),
            Event::Offered(source) => self.on_snapshot_offered(source, facts, out),
            Event::CopyEnded(outcome) => self.on_copy_ended(outcome, facts),
            Event::Resetting => self.set_pending_copy(None, out),
            Event::Reset => {
                self.damage = None;
                if self.wanted.is_none() {
                    self.start_clean(facts);
                }
            }
            Event::ColdFileDamaged(reason) => self.damage = Some(reason),
            Event::ReplicasAre(replicas) => self.expiry.set_replicas(replicas, facts.now),
            Event::ExpiryAllowed(limit, replicas) => {
                self.expiry.set_replicas(replicas, facts.now);
                self.expiry.record_response(limit, facts.now);
                out.push(Command::Housekeep);
            }
            Event::Look => self.with_tier(|tier| tier.check_for_work(facts, out)),
            Event::StoreTurn { may_upload } => {
                self.with_tier(|tier| tier.begin_cycle(may_upload, facts, out));
            }
            Event::Store(answer) => {
                self.with_tier(|tier| tier.on_store_response(answer, facts, out))
            }
            Event::ObjectUnlisted => self.with_tier(|tier| tier.mark_listing_suspect(facts, out)),
            Event::ObjectLoaded(failure) => {
                self.with_tier(|tier| tier.on_load_finished(failure, facts, out))
            }
            Event::ObjectRead(at, damage) => {
                self.with_tier(|tier| tier.on_object_checked(at, damage, out))
            }
        }
        injected::check_invariants(|| self.invariants());
        commands
    }

    fn invariants(&self) -> [(bool, &'static str); 4] {
        let is_copied = self.wanted.as_ref().is_some_and(|wanted| wanted.is_copied);
        [
            (self.pass.is_none() || !self.is_copying, "compaction and copying never overlap"),
            (self.wanted.is_none() || !self.may_list(), "a pending copy freezes the file list"),
            (self.measuring.is_none() || !self.is_busy(), "only an idle replica measures"),
            (!is_copied || !self.is_copying, "no copy runs for files that are all here"),
        ]
    }

    fn with_tier(&mut self, change: impl FnOnce(&mut TierState)) {
        if let Some(tier) = &mut self.tier {
            change(tier);
        }
    }

    fn start_clean(&mut self, facts: &HistoryInputs<'_>) {
        self.wants_reminder = self.policy.has_passes || !facts.cold.is_empty();
        self.enter_state(CompactionState::Clean, String::new());
    }

    fn enter_state(&mut self, state: CompactionState, reason: impl Into<String>) {
        self.status.state = state;
        self.status.reason = reason.into();
    }

    /// Reports a failure, which has changed nothing, and delays the next attempt.
    fn record_failure(
        &mut self,
        CompactionFailure { state, reason }: CompactionFailure,
        now: Duration,
    ) {
        self.retry_at = now + RETRY_AFTER;
        self.wants_reminder = true;
        self.enter_state(state, reason);
    }

    pub fn policy(&self) -> HistoryPolicy {
        self.policy
    }

    /// Returns the replica's tiering state, or `None` if its topic is not tiered.
    pub fn tier(&self) -> Option<&TierState> {
        self.tier.as_ref()
    }

    pub fn expiry(&self) -> &TombstoneExpiryState {
        &self.expiry
    }

    /// Whether housekeeping should run in every round, even without writes.
    pub fn needs_periodic_housekeeping(&self) -> bool {
        self.wants_reminder
    }

    /// Whether retention was put off until the replica's settings are known to be current.
    pub fn awaits_settings(&self) -> bool {
        self.awaits_settings
    }

    /// Whether this damage of a cold file is known.
    pub fn knows_damage(&self, reason: &str) -> bool {
        self.damage.as_deref() == Some(reason)
    }

    /// Returns the compaction status, or `None` if the replica neither has, creates nor copies cold files. For
    /// `requests`, see [`HistoryInputs::requests`].
    pub fn status(&self, list: Option<&ColdList>, requests: u64) -> Option<CompactionStatus> {
        let is_in_use = self.policy.has_passes || list.is_some_and(|list| !list.is_empty());
        if !is_in_use && matches!(self.status.state, CompactionState::Clean | CompactionState::Off)
        {
            return None;
        }
        let is_requested = self.is_requested(requests);
        let mut status = CompactionStatus { is_requested, ..self.status.clone() };
        if status.reason.is_empty() {
            status.reason = "the replica has not checked its segments yet".into();
        }
        // Even an empty list carries the counters, which must not decrease.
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
