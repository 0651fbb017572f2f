//! Decides what housekeeping may remove and whether a replica needs compaction, and records why compaction is waiting.

use super::tiering::ReplicaTieringState;
use super::{
    ClosingTimes, CompactionFailure, FollowerProgressTracker, HistoryCommand, HistoryInputs,
    HistoryStateMachine, RemovalApproval, TombstoneExpiryOffsetLimit,
};
use duramen_api::compaction::CompactionState as State;
use duramen_log::compact::{CompactionBacklogSizes, Verdict, Wait};
use duramen_model::{NodeId, Offset, RaftIndex};
use std::sync::Arc;
use std::time::Duration;

/// The delay before the next compaction run, if the previous run changed nothing.
const NO_CHANGE_BACKOFF: Duration = Duration::from_secs(10);
/// The delay before retrying a compaction run that the compactor rejected. It is short because a retry is cheap, and
/// because the replica cannot start copying cold files from its leader during the delay.
const RETRY_AFTER_REJECTION: Duration = Duration::from_secs(2);

/// The steps of one housekeeping run, which the open log executes in this order.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogHousekeepingPlan {
    /// Whether to remove the cold files that are not in the replica's list, such as copies for an abandoned snapshot.
    pub discards_copies: bool,
    /// The constraints on removing old records, or `None` if nothing may be removed because a backup is reading.
    pub removal: Option<RecordRemovalConstraints>,
    /// Whether to close the active segment, so that a compaction requested by a client includes the newest records.
    pub closes_segment: bool,
    pub measure: Option<CompactionBacklogQuery>,
}

/// The constraints on the removal of old records.
#[derive(Debug, Clone, Copy)]
pub struct RecordRemovalConstraints {
    /// Whether the list of cold files must stay unchanged, because the replica is copying its leader's cold files.
    pub keeps_list: bool,
    /// Whether a compaction run is active, or is queued and could start during housekeeping.
    ///
    /// If so, retention must not remove segments, which would leave a gap between the run's new cold files and the log.
    /// It must not remove cold files either, because the run of a busy topic might then never finish.
    pub is_compacting: bool,
    /// The approval that a replica needs to enforce its retention limits, unless it is tiered and removes only local
    /// copies. Records that a client has deleted, or that an internal service no longer needs, are removed regardless.
    pub approval: Option<RemovalApproval>,
    /// Whether records may expire by age.
    pub has_cluster_time: bool,
    /// For a tiered replica, the offset below which records are known to be in the object store.
    pub uploaded_before: Option<Offset>,
}

/// The parameters for measuring the compaction backlog.
#[derive(Debug, Clone, Copy)]
pub struct CompactionBacklogQuery {
    /// The offset from which all tombstones are kept.
    pub keep_tombstones_from: Offset,
    /// The follower that is furthest behind, and its last entry.
    pub follower: Option<(NodeId, RaftIndex)>,
}

/// The result of a housekeeping run.
#[derive(Debug, Default)]
pub struct LogHousekeepingOutcome {
    /// Whether retention was skipped because a backup is running.
    pub is_held_by_backup: bool,
    /// The offset below which retention would remove more records, once they are uploaded or the removal is approved.
    pub retention_target: Option<Offset>,
    pub closing_times: Option<Arc<ClosingTimes>>,
    /// The offset at which the active segment was closed, if a client's request for compaction required that.
    pub closed_at: Option<Offset>,
    /// The measured backlog, or `None` if the replica needs no compaction at all.
    pub measurement: Option<Box<MeasuredCompactionBacklog>>,
    pub failure: Option<CompactionFailure>,
}

#[derive(Debug)]
pub struct MeasuredCompactionBacklog {
    pub backlog: CompactionBacklogSizes,
    pub verdict: Verdict,
    pub stable: Offset,
    pub committed: Offset,
    pub log_end: Offset,
    /// The slowest follower, from [`CompactionBacklogQuery`], and its log end offset. The offset is `None` if the
    /// follower is so far behind that it must copy the cold files.
    pub follower: Option<(NodeId, Option<Offset>)>,
}

#[derive(Debug)]
pub enum CompactionRunOutcome {
    Finished {
        took: Duration,
        has_changed: bool,
    },
    /// The compaction run stopped early, because it was cancelled, a backup began, or the list of cold files changed.
    Abandoned {
        has_changed: bool,
    },
    Failed(CompactionFailure),
    /// The run never started, because its settings were not confirmed, or because the compactor stopped.
    Dropped,
    /// The compaction run could not be queued, because the compactor is out of service.
    Rejected(CompactionFailure),
}

#[derive(Debug, Clone)]
pub(super) struct PendingCompactionBacklogQuery {
    keep_tombstones_from: Offset,
    /// The reason why tombstones must be kept although they are old enough to expire on this replica.
    hold_reason: Option<String>,
}

/// A compaction run that is queued or active.
#[derive(Debug, Clone, Copy)]
pub(super) struct CompactionRunState {
    /// Whether a client requested this run.
    is_requested: bool,
    pub is_cancelled: bool,
}

/// The state of a client's request for compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum CompactionRequestState {
    #[default]
    None,
    /// The request has been accepted, and the active segment still has to be closed.
    New,
    /// The active segment has been closed at this offset, up to which the log is to be compacted.
    SegmentClosedAt(Offset),
    /// The compaction run has finished. The next housekeeping run removes the segments that the cold files now cover.
    Compacted,
}

impl HistoryStateMachine {
    /// Plans a housekeeping run. The caller must report the outcome with
    /// [`Event::Housekept`](super::Event::Housekept) before calling this method again.
    pub fn plan_housekeeping(
        &mut self,
        followers: &FollowerProgressTracker,
        inputs: &HistoryInputs<'_>,
    ) -> (LogHousekeepingPlan, Vec<HistoryCommand>) {
        let mut plan = LogHousekeepingPlan::default();
        let mut commands = Vec::new();
        // Retention removes nothing during a compaction run. A busy topic would waste each approval on such a time.
        let approval = if self.compaction.is_some() { None } else { self.approval.begin_run() };
        if inputs.is_held_by_backup {
            return (plan, commands);
        }
        plan.discards_copies = self.forget_stale_copies(inputs.now);
        self.awaits_time = !inputs.has_cluster_time;
        plan.removal = Some(RecordRemovalConstraints {
            approval,
            has_cluster_time: inputs.has_cluster_time,
            keeps_list: self.pending_copy.is_some() || self.is_copying,
            is_compacting: self.compaction.is_some(),
            uploaded_before: self.tier.as_ref().map(ReplicaTieringState::removable_before),
        });
        if !self.is_busy() {
            self.take_request(inputs.compaction_requests);
            plan.closes_segment = self.request == CompactionRequestState::New;
            plan.measure = self.plan_measure(followers, inputs, &mut commands);
        }
        (plan, commands)
    }

    /// Whether the file that a compaction run has written may be added to the list of cold files.
    pub fn may_list(&self) -> bool {
        self.compaction.is_some_and(|pass| !pass.is_cancelled)
    }

    /// Cancels the compaction run, and discards any pending backlog measurement so that it cannot start another run.
    pub(super) fn cancel_compaction(&mut self, out: &mut Vec<HistoryCommand>) {
        self.measuring = None;
        if let Some(pass) = self.compaction.as_mut().filter(|pass| !pass.is_cancelled) {
            pass.is_cancelled = true;
            out.push(HistoryCommand::Cancel);
        }
    }

    /// Returns whether a client has requested a compaction run that has not been queued or started yet.
    pub fn has_waiting_request(&self, requests: u64) -> bool {
        self.is_requested(requests) && !matches!(self.status.state, State::Queued | State::Running)
    }

    pub(super) fn is_requested(&self, requests: u64) -> bool {
        self.request != CompactionRequestState::None || requests > self.accepted_requests
    }

    pub(super) fn is_busy(&self) -> bool {
        self.compaction.is_some() || self.pending_copy.is_some() || self.is_copying
    }

    /// Accepts new compaction requests from clients, given the total number of `requests` so far. A request that
    /// arrives during a compaction run causes another run.
    fn take_request(&mut self, requests: u64) {
        if requests > self.accepted_requests {
            self.request = CompactionRequestState::New;
            self.accepted_requests = requests;
            self.expiry.discard_response();
        } else if self.request == CompactionRequestState::Compacted
            && self.status.state.is_trouble()
        {
            // The requested compaction run has failed, so the request is over. The status keeps showing the failure.
            self.request = CompactionRequestState::None;
        }
    }

    fn plan_measure(
        &mut self,
        followers: &FollowerProgressTracker,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) -> Option<CompactionBacklogQuery> {
        if !matches!(
            self.request,
            CompactionRequestState::New | CompactionRequestState::SegmentClosedAt(_)
        ) && inputs.now < self.retry_at
        {
            return None;
        }
        let Some(measuring) = self.resolve_tombstone_limit(inputs, out) else {
            // The other replicas have not yet reported which tombstones may expire. Their response triggers another
            // housekeeping run.
            self.wants_reminder = true;
            return None;
        };
        if !(self.policy.is_compaction_enabled || inputs.wants_purge) {
            // Compaction may have been turned off after a client requested it.
            self.request = CompactionRequestState::None;
            let (state, reason) = not_compacted();
            self.record_wait_reason(state, reason, measuring.hold_reason);
            return None;
        }
        if !inputs.is_current || !inputs.has_cluster_time {
            let reason = if inputs.is_current {
                "compaction waits until the node knows the cluster's time"
            } else {
                "compaction waits until the node has caught up with the catalogue"
            };
            self.record_wait_reason(State::Queued, reason.into(), measuring.hold_reason);
            return None;
        }
        let follower =
            followers.furthest_behind(self.request != CompactionRequestState::None, inputs.now);
        Some(CompactionBacklogQuery {
            keep_tombstones_from: self.measuring.insert(measuring).keep_tombstones_from,
            follower,
        })
    }

    /// Determines which tombstones must be kept. Returns `None` while waiting for the other replicas.
    fn resolve_tombstone_limit(
        &mut self,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) -> Option<PendingCompactionBacklogQuery> {
        let due = |retention| Some((retention, inputs.cold.oldest_due(retention, inputs.wall)?));
        let Some((retention, due)) = self.policy.tombstone_retention.and_then(due) else {
            return Some(PendingCompactionBacklogQuery {
                keep_tombstones_from: Offset(0),
                hold_reason: None,
            });
        };
        let limit = self.expiry.take(retention, inputs.now);
        out.extend(
            self.expiry.is_awaiting_response().then_some(HistoryCommand::RequestExpiryLimit),
        );
        let TombstoneExpiryOffsetLimit { kept_from: keep_tombstones_from, reason } = limit?;
        Some(PendingCompactionBacklogQuery {
            keep_tombstones_from,
            hold_reason: (keep_tombstones_from < due).then_some(reason),
        })
    }

    pub(super) fn on_housekeeping_done(
        &mut self,
        done: LogHousekeepingOutcome,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        let measuring = self.measuring.take();
        if let Some(end) = done.closed_at {
            self.request = CompactionRequestState::SegmentClosedAt(end);
        }
        if let Some(trouble) = done.failure {
            self.request = CompactionRequestState::None;
            return self.record_failure(trouble, inputs.now);
        }
        if done.is_held_by_backup || inputs.is_held_by_backup {
            return self.defer_for_backup();
        }
        let Some(PendingCompactionBacklogQuery { keep_tombstones_from, hold_reason }) = measuring
        else {
            return;
        };
        let decided = done.measurement.ok_or_else(not_compacted);
        match decided.and_then(|measured| self.decide(&measured, inputs)) {
            Ok((until, _)) if until > inputs.compactable => {
                let reason = "compaction waits until the key index has read the closed segments";
                self.record_wait_reason(State::Queued, reason.into(), hold_reason);
            }
            Ok((until, is_requested)) => {
                self.compaction = Some(CompactionRunState { is_requested, is_cancelled: false });
                self.retry_at = Duration::ZERO;
                self.enter_state(State::Queued, "compaction is queued behind other partitions");
                self.end_request();
                out.push(HistoryCommand::Compact { until, keep_tombstones_from });
            }
            Err((state, reason)) => self.record_wait_reason(state, reason, hold_reason),
        }
    }

    /// Decides whether to compact now. If so, returns the offset to compact up to, and whether a client requested the
    /// run. Otherwise returns the state and the reason to show in the compaction status.
    fn decide(
        &mut self,
        it: &MeasuredCompactionBacklog,
        inputs: &HistoryInputs<'_>,
    ) -> Result<(Offset, bool), (State, String)> {
        let backlog = &it.backlog;
        let now = inputs.now;
        self.status.dirty_bytes =
            backlog.dirty_bytes + backlog.young_bytes + backlog.unstable_bytes;
        self.status.open_bytes = backlog.open_bytes;
        let needed = match it.follower {
            Some((node, None)) => {
                return Err(waits_for(
                    &inputs.image.now().node_name(node),
                    "copies the cold files, or is about to",
                ));
            }
            Some((_, Some(end))) => end,
            None => it.committed,
        };
        let held_by = if needed < it.stable { it.follower.map(|(node, _)| node) } else { None };
        // Clamp the requested offset to the log's end, because the log may have been truncated since the request.
        if matches!(self.request, CompactionRequestState::SegmentClosedAt(end) if end.min(it.log_end) <= it.committed.min(needed))
        {
            return Ok((backlog.until, true));
        }
        Err(match (it.verdict, held_by) {
            (Verdict::Due, _) if now >= self.pause_until => return Ok((backlog.until, false)),
            (Verdict::Due, _) => {
                (State::Queued, "compaction changed nothing; it runs again soon".into())
            }
            (_, Some(node)) if backlog.unstable_bytes > 0 => waits_for(
                &inputs.image.now().node_name(node),
                "still needs records of closed segments",
            ),
            (Verdict::Wait(wait), _) => (state_of(&wait), wait.to_string()),
            (Verdict::CloseSegment, _) => {
                (State::OpenSegment, "the open segment is about to be closed".into())
            }
        })
    }

    /// Records in the status why compaction is waiting. `hold_reason` says why other replicas keep tombstones from expiring.
    fn record_wait_reason(&mut self, state: State, reason: String, hold_reason: Option<String>) {
        let is_soon = matches!(state, State::Follower | State::Transaction | State::Queued);
        self.wants_reminder = is_soon || self.policy.has_short_deadlines;
        match (state, hold_reason) {
            (_, None) => self.enter_state(state, reason),
            (State::Clean, Some(hold_reason)) => {
                self.enter_state(
                    State::Tombstones,
                    format!("tombstones stay because {hold_reason}"),
                );
            }
            (_, Some(hold_reason)) => {
                self.enter_state(state, format!("{reason}; tombstones stay because {hold_reason}"));
            }
        }
        self.end_request();
    }

    /// Records that housekeeping was deferred for a backup, so that it is retried even without new writes.
    fn defer_for_backup(&mut self) {
        self.wants_reminder = true;
        if self.policy.is_compaction_enabled && !self.status.state.is_trouble() {
            self.enter_state(State::Queued, "compaction waits until a backup has finished");
        }
    }

    fn end_request(&mut self) {
        if self.request == CompactionRequestState::Compacted {
            self.request = CompactionRequestState::None;
        }
    }

    pub(super) fn on_compaction_started(&mut self) {
        if self.may_list() {
            self.enter_state(State::Running, "compaction is running");
        }
    }

    pub(super) fn on_compaction_ended(
        &mut self,
        outcome: CompactionRunOutcome,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        let Some(pass) = self.compaction.take() else { return };
        let (has_ended, needs_pause) = match outcome {
            CompactionRunOutcome::Finished { took, has_changed } => {
                self.status.passes += 1;
                self.status.last_pass = Some(inputs.wall);
                self.status.last_pass_took = took;
                (true, !has_changed)
            }
            CompactionRunOutcome::Abandoned { has_changed } => (false, !has_changed),
            CompactionRunOutcome::Failed(trouble) => {
                self.record_failure(trouble, inputs.now);
                (true, false)
            }
            CompactionRunOutcome::Dropped => (false, false),
            CompactionRunOutcome::Rejected(trouble) => {
                self.record_failure(trouble, inputs.now);
                self.retry_at = inputs.now + RETRY_AFTER_REJECTION;
                (true, false)
            }
        };
        if needs_pause {
            self.pause_until = inputs.now + NO_CHANGE_BACKOFF;
        }
        if pass.is_requested && has_ended {
            self.request = CompactionRequestState::Compacted;
        }
        out.push(HistoryCommand::RunHousekeeping);
    }
}

fn not_compacted() -> (State, String) {
    (State::Off, "the topic is not compacted".into())
}

fn waits_for(node: &str, reason: &str) -> (State, String) {
    (State::Follower, format!("compaction waits for the follower on {node}, which {reason}"))
}

const fn state_of(wait: &Wait) -> State {
    match wait {
        Wait::NothingNew => State::Clean,
        Wait::OpenSegment { .. } => State::OpenSegment,
        Wait::OpenTransaction { .. } => State::Transaction,
        Wait::TooYoung { .. } => State::MinLag,
        Wait::BelowRatio { .. } => State::DirtyRatio,
    }
}
