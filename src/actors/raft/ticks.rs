//! Drives a replica's Raft ticks. An idle group *quiesces*: its replicas stop ticking until something wakes them.

use super::RaftContext;
use super::{RaftActor, RaftOptions, RaftPlan};
use duramen_api::conditions::NodeImpairment;
use duramen_model::{GroupId, PeerMessage, RaftIndex, Term};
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
/// The replicas of a node tick in this many groups, so that many share each wake-up of their thread.
const TICK_PHASES: u32 = 10;

#[derive(Debug, Clone, Copy)]
pub(super) struct TickTimer {
    /// The time at which the timer is due.
    due_at: Instant,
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
        if self.policy.idling.is_quiesced() {
            self.idle_watermark = self.plan.published.high_watermark();
            self.was_read = false;
        }
        self.update_turn(is_needed, context);
        self.update_leader_entry(leads, is_needed);
        if !is_needed {
            if self.tick_timer.take().is_some() {
                context.set_alarm(None);
            }
        } else if self.tick_timer.is_none_or(|timer| timer.stride > self.stride_max()) {
            self.tick_soon(context);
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

    /// Sets the timer for the next tick. A running timer keeps its phase, or all followers of a lost node would ask for
    /// election permits at once.
    fn tick_soon(&mut self, context: &mut RaftContext) {
        let now = Instant::now();
        let tick = self.plan.options.tick;
        let due_at = match self.tick_timer {
            Some(timer) => next_in_phase(timer.due_at - tick * timer.stride as u32, tick, now),
            None => next_in_phase(self.plan.heartbeats.started_at, tick / TICK_PHASES, now + tick),
        };
        self.set_timer(TickTimer { due_at, stride: 1 }, context);
    }

    fn set_timer(&mut self, timer: TickTimer, context: &mut RaftContext) {
        self.tick_timer = Some(timer);
        context.set_alarm(Some(timer.due_at));
    }

    pub(super) fn tick(&mut self, context: &mut RaftContext) {
        let Some(TickTimer { due_at, .. }) = self.tick_timer else { return };
        let now = Instant::now();
        let RaftOptions { tick, election_ticks, .. } = self.plan.options;
        if now > due_at + tick / 2 {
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
        let is_in_use = self.is_in_use();
        self.run_policy(|policy, view| policy.quiesce_if_idle(view, has_work, is_in_use));
        // Only a tick lengthens the stride, so that messages cannot keep postponing the timer.
        let stride = self.stride_max();
        self.skipped_ticks = stride - 1;
        let due_at = tick_after(due_at, tick, now) + tick * self.skipped_ticks as u32;
        self.set_timer(TickTimer { due_at, stride }, context);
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
        // Without a majority, the replica only sends pre-votes, and would hold its permit for as long as the outage lasts.
        !is_about_to
            || self.policy_with_view().is_some_and(|(_, view)| !view.reaches_majority())
            || self.request_election_permit()
    }

    /// Tries to acquire a permit to stand for election. Returns `false` if too many of this node's replicas already
    /// hold one.
    pub(super) fn request_election_permit(&mut self) -> bool {
        let permit = self.plan.live.leaders.stand(self.plan.group, self.is_in_use());
        self.election_permit = permit.map(|permit| (permit, self.ticks));
        self.election_permit.is_some()
    }

    /// Returns whether clients have used the group since it was last quiesced. The controller is always in use.
    pub(super) fn is_in_use(&self) -> bool {
        self.was_read
            || self.plan.group == GroupId::CONTROLLER
            || self.plan.published.high_watermark() > self.idle_watermark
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

/// Returns the first time after `after` that is a whole number of `step`s from `origin`.
fn next_in_phase(origin: Instant, step: Duration, after: Instant) -> Instant {
    let into_step = after.duration_since(origin).as_nanos() % step.as_nanos().max(1);
    after.max(origin) + step - Duration::from_nanos(into_step as u64)
}

/// Returns the time of the tick after the one that was due at `due_at`, and has run at `now`. Ticks that a pause of this
/// thread has missed are left out. They would come before the peers' frames are read, so the replica would wrongly
/// conclude that its peers had been silent.
fn tick_after(due_at: Instant, tick: Duration, now: Instant) -> Instant {
    next_in_phase(due_at, tick, now + tick / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_thread_counts_as_one_tick_and_a_late_one_as_one() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let tick = Duration::from_millis(50);
        for (due, ran, next) in [(0, 0, 50), (150, 600, 650), (700, 720, 750), (700, 740, 800)] {
            assert_eq!(tick_after(at(due), tick, at(ran)), at(next));
        }
    }
}
