//! Drives a replica's Raft ticks. An idle group *quiesces*: its replicas stop ticking until something wakes them.

use super::RaftContext;
use super::{RaftActor, RaftOptions, RaftPlan};
use actix::SpawnHandle;
use duramen_api::conditions::NodeImpairment;
use duramen_model::{PeerMessage, RaftIndex, Term};
use duramen_raft::{PartitionRaft, PolicyEffect, Role};
use std::time::Duration;
use tokio::time::Instant;

/// The number of ticks between checks that the Raft group's members match the desired replicas.
const RECONCILE_TICKS: u64 = 4;
/// The number of election timeouts for which a node counts as starved of CPU time after a tick has fired late.
const STARVED_ELECTIONS: u32 = 2;
/// The number of election timeouts during which only the first initial voter of a new group stands for election.
const BOOTSTRAP_ELECTIONS: u64 = 6;
/// The number of heartbeat intervals between the ticks of a follower whose leader is alive.
const FOLLOWER_STRIDE_HEARTBEATS: usize = 2;

#[derive(Debug, Clone, Copy)]
pub(super) struct TickTimer {
    handle: SpawnHandle,
    /// The timer's period, in ticks.
    stride: usize,
}

impl RaftActor {
    /// Starts or stops the tick timer. No ticks are needed while the group is quiesced, or while its leader is the only
    /// member and no other is to be added.
    pub(super) fn update_ticking(&mut self, context: &mut RaftContext) {
        let leads = self.raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader);
        // Reads from before the group shrank to one member are retried only by ticks.
        let is_idle_alone = self.is_alone() && leads && self.reads.is_empty();
        let has_work =
            !is_idle_alone || self.plan.wanted.load().voters.iter().any(|one| *one != self.plan.me);
        let is_needed = self.raft.is_some() && has_work && !self.policy.idling.is_quiesced();
        self.plan.published.set_quiet(self.policy.idling.is_quiesced());
        self.update_leader_entry(leads, is_needed);
        if !is_needed {
            if let Some(timer) = self.tick_timer.take() {
                context.cancel_future(timer.handle);
                self.last_tick_at = None;
            }
        } else if self.tick_timer.is_none_or(|timer| timer.stride > self.stride_max()) {
            self.set_stride(1, context);
        }
    }

    /// Returns how many ticks may pass until the timer has to fire. A follower only waits for its election timeout, so it
    /// skips ticks while that is far off.
    fn stride_max(&self) -> usize {
        let stride = FOLLOWER_STRIDE_HEARTBEATS * self.plan.options.heartbeat_ticks;
        let may_skip = self.leader_contact_at.is_some()
            && self.reads.is_empty()
            && self.disk_full_reason.is_none()
            && self.raft.as_ref().is_some_and(|raft| raft.can_skip_ticks(stride));
        if may_skip { stride } else { 1 }
    }

    /// Restarts the timer. It keeps its phase, or all followers of a lost node would ask for election permits at once.
    fn set_stride(&mut self, stride: usize, context: &mut RaftContext) {
        let now = Instant::now();
        let tick = self.plan.options.tick;
        if let Some(last) = &mut self.last_tick_at {
            let whole_ticks = now.duration_since(*last).as_nanos() / tick.as_nanos();
            *last += tick * whole_ticks as u32;
        }
        let period = tick * stride as u32;
        let first = self.last_tick_at.unwrap_or(now) + period;
        let handle = context.run_interval_at(first, period, Self::tick);
        if let Some(old) = self.tick_timer.replace(TickTimer { handle, stride }) {
            context.cancel_future(old.handle);
        }
    }

    fn tick(&mut self, context: &mut RaftContext) {
        let Some(TickTimer { stride, .. }) = self.tick_timer else { return };
        let now = Instant::now();
        let RaftOptions { tick, election_ticks, .. } = self.plan.options;
        if is_catch_up_tick(self.last_tick_at, now, tick) {
            return;
        }
        let period = tick * stride as u32;
        if self.last_tick_at.replace(now).is_some_and(|last| now > last + period + tick / 2) {
            self.plan.live.leaders.note_starved(tick * election_ticks as u32 * STARVED_ELECTIONS);
        }
        self.ticks += 1;
        self.rebuild_to_add_members(context);
        self.check_backlogs();
        self.run_policy(|policy, view| policy.transfers.hand_over_if_full(view));
        self.tick_raft();
        if self.ticks.is_multiple_of(RECONCILE_TICKS) {
            self.reconcile();
            self.publish_left_behind();
        }
        self.run_policy(|policy, view| policy.transfers.hand_over_if_sick(view));
        self.run_policy(|policy, view| policy.broken_links.resign_if_stuck(view));
        self.drive();
        self.announce_commits();
        if self.ticks.is_multiple_of(RECONCILE_TICKS) && self.is_published_leader() {
            self.publish_progress();
        }
        let has_work = self.has_pending_io() || !self.proposals.is_idle();
        self.run_policy(|policy, view| policy.quiesce_if_idle(view, has_work));
        // Only a tick lengthens the stride, so that messages cannot keep postponing the timer.
        let next_stride = self.stride_max();
        self.skipped_ticks = next_stride - 1;
        if next_stride != stride {
            self.set_stride(next_stride, context);
        }
        self.update_ticking(context);
        if !self.proposals.is_empty() {
            self.queue_pump(context); // a leadership transfer may have failed
        }
    }

    /// Advances the timers of the state machine and of pending reads.
    fn tick_raft(&mut self) {
        self.tick_as_follower();
        let is_paused = self.tick_as_leader();
        let may_tick =
            self.ticks_with_full_disk() && self.tick_during_bootstrap() && self.may_campaign();
        let Some(raft) = &mut self.raft else { return };
        if is_paused {
            if self.ticks.is_multiple_of(self.plan.options.heartbeat_ticks as u64) {
                raft.skip_heartbeat();
            }
        } else if may_tick && self.plan.live.leaders.is_starved() {
            raft.tick_starved();
        } else if may_tick {
            raft.tick();
        }
        if let Some(read) = self.reads.tick() {
            raft.read_index(read);
        }
    }

    /// Helps the preferred leader win a new Raft group's first election, and returns whether this replica may tick.
    ///
    /// The preferred leader repeats its vote requests, because they are lost until the other replicas have started. The
    /// other replicas delay their own elections, unless the preferred leader's node is unreachable or unfit to lead.
    fn tick_during_bootstrap(&mut self) -> bool {
        let RaftPlan { founders, me, options, peers, .. } = &*self.plan;
        let is_early = self.ticks < BOOTSTRAP_ELECTIONS * options.election_ticks as u64;
        let is_new = |raft: &&mut PartitionRaft| {
            is_early && raft.last() == RaftIndex(0) && raft.leader().is_none()
        };
        let (Some(raft), Some(first)) = (self.raft.as_mut().filter(is_new), founders.first())
        else {
            return true;
        };
        let preferred = self.plan.live.conditions.of(first.node());
        // A node with a full disk may be unable to create its replica.
        if preferred.is_disk_full || preferred.impairment() > NodeImpairment::None {
            return true;
        }
        let is_due = self.ticks.is_multiple_of(options.heartbeat_ticks as u64);
        if first == me && raft.term() == Term(0) && is_due {
            raft.campaign_at_next_tick();
        }
        first == me || peers.misses(first.node())
    }

    /// Returns whether this replica may tick. To limit concurrent elections on this node, a replica that is about to
    /// start an election stops ticking until it gets a permit.
    fn may_campaign(&mut self) -> bool {
        if self.policy_with_view().is_some_and(|(policy, view)| policy.broken_links.abstains(&view))
        {
            return false;
        }
        let timeout_ticks = 2 * self.plan.options.election_ticks as u64;
        self.election_permit
            .take_if(|(_, since)| self.ticks.saturating_sub(*since) > timeout_ticks);
        let is_about_to = self.election_permit.is_none()
            && self.raft.as_ref().is_some_and(PartitionRaft::is_about_to_campaign);
        !is_about_to || self.request_election_permit()
    }

    /// Tries to acquire a permit to stand for election. Returns `false` if too many of this node's replicas already
    /// hold one.
    pub(super) fn request_election_permit(&mut self) -> bool {
        let permit = self.plan.live.leaders.stand(self.plan.group);
        self.election_permit = permit.map(|permit| (permit, self.ticks));
        self.election_permit.is_some()
    }

    /// Returns whether a read or a write keeps this replica from quiescing. Ticks drive the retries and timeouts of reads.
    fn has_pending_io(&self) -> bool {
        !self.reads.is_empty() || self.in_flight_append.is_some()
    }

    /// Handles the leader's notice that the group is idle.
    pub(super) fn quiesce(&mut self, notice: &PeerMessage) {
        // A follower that disagrees has to time out, in order to wake its leader.
        self.leader_contact_at = None;
        let has_work = self.has_pending_io();
        if let Some((policy, view)) = self.policy_with_view() {
            policy.idling.on_notice(&view, notice, has_work);
        }
    }

    /// Leaves the quiesced state, so that the replica ticks again.
    pub(super) fn wake(&mut self) {
        if self.policy.idling.wake() {
            self.carry_out(PolicyEffect::Ping);
        }
    }
}

/// Returns whether this tick only makes up for a missed one, and should be skipped. After a pause of this thread, all
/// missed ticks fire at once, before the peers' frames are read. If those ticks counted, the replica would
/// wrongly conclude that its peers had been silent.
fn is_catch_up_tick(last: Option<Instant>, now: Instant, tick: Duration) -> bool {
    last.is_some_and(|last| now.duration_since(last) < tick / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_thread_counts_as_one_tick_and_a_late_one_as_one() {
        let began = Instant::now();
        let tick = Duration::from_millis(50);
        let fired = [0, 50, 100, 600, 600, 600, 601, 650, 720, 750].map(Duration::from_millis);
        let mut last = None;
        let mut counted = Vec::new();
        for at in fired {
            if !is_catch_up_tick(last, began + at, tick) {
                last = Some(began + at);
                counted.push(at.as_millis());
            }
        }
        assert_eq!(counted, [0, 50, 100, 600, 650, 720, 750]);
    }
}
