//! Decides which followers get their entries as a *copy*, which yields to live traffic and obeys the cluster's rate
//! limit, and finds the copies that are slower than the partition's writes.

use super::RaftActor;
use crate::partition::published::GrowingBacklog;
use duramen_api::partition::ReplicaProgress;
use duramen_model::{GroupId, Membership, NodeId, ReplicaId, is_majority};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time between two measurements of a follower's backlog. It is long enough to even out bursts of writes.
const BACKLOG_INTERVAL: Duration = Duration::from_secs(30);

/// What a leader knows about the followers that are not in sync.
#[derive(Debug, Default)]
pub(super) struct CopyTracker {
    /// The nodes of the voters that this node reports as lagging.
    lagging: Vec<NodeId>,
    backlogs: BTreeMap<ReplicaId, BacklogSample>,
}

#[derive(Debug)]
struct BacklogSample {
    measured_at: Duration,
    /// The size of the entries that the follower lacked, if it was known.
    bytes: Option<u64>,
    growth: Option<GrowingBacklog>,
}

impl CopyTracker {
    /// Returns whether `to` is a learner, or a lagging voter without which the others are a working majority.
    fn is_copy(
        &self,
        to: ReplicaId,
        members: &Membership,
        can_store: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        let lags = |voter: ReplicaId| self.lagging.contains(&voter.node());
        let working = members.voters.iter().filter(|voter| !lags(**voter) && can_store(**voter));
        members.learners.contains(&to)
            || lags(to)
                && members.outgoing.is_empty()
                && is_majority(working.count(), members.voters.len())
    }

    /// Measures the backlogs that are due, and returns those that had grown at their last measurement.
    fn measure(
        &mut self,
        progress: &[ReplicaProgress],
        backlog_bytes: impl Fn(&ReplicaProgress) -> Option<u64>,
        now: Duration,
    ) -> Vec<GrowingBacklog> {
        let mut earlier = std::mem::take(&mut self.backlogs);
        for follower in progress.iter().filter(|follower| follower.lag > 0) {
            let node = follower.replica.node();
            if !follower.is_learner && !self.lagging.contains(&node) {
                continue;
            }
            let sample = match earlier.remove(&follower.replica) {
                Some(last) if now < last.measured_at + BACKLOG_INTERVAL => last,
                last => {
                    let bytes = backlog_bytes(follower);
                    let growth = last.and_then(|last| last.growth_to(bytes?, node, now));
                    BacklogSample { measured_at: now, bytes, growth }
                }
            };
            self.backlogs.insert(follower.replica, sample);
        }
        self.backlogs.values().filter_map(|sample| sample.growth).collect()
    }
}

impl BacklogSample {
    fn growth_to(&self, bytes: u64, node: NodeId, now: Duration) -> Option<GrowingBacklog> {
        let grown_bytes = bytes.saturating_sub(self.bytes?);
        let within = now.saturating_sub(self.measured_at);
        (grown_bytes > 0).then_some(GrowingBacklog { node, bytes, grown_bytes, within })
    }
}

impl RaftActor {
    /// Returns whether the entries for `to` may be slowed down, because no commit waits for them.
    pub(super) fn is_copy(&self, to: ReplicaId) -> bool {
        let group = self.plan.group;
        let can_store = |voter: ReplicaId| {
            let is_reached = voter == self.plan.me || self.plan.peers.reaches(voter.node());
            is_reached && self.plan.live.conditions.of(voter.node()).can_store(group)
        };
        group != GroupId::CONTROLLER
            && self.copies.is_copy(to, &self.published_role.members, can_store)
    }

    /// Notes which followers lag, and returns those that fall further behind.
    pub(super) fn track_copies(&mut self, progress: &[ReplicaProgress]) -> Vec<GrowingBacklog> {
        self.copies.lagging.clear();
        if progress.iter().any(|follower| follower.lag > 0) {
            let status = self.plan.live.conditions.own_status();
            if let Some(reported) = status.replicas.get(&self.plan.group) {
                self.copies.lagging.clone_from(&reported.lagging);
            }
        }
        let log = self.view.as_deref();
        let backlog_bytes = |follower: &ReplicaProgress| log?.bytes_from(follower.matched.next());
        self.copies.measure(progress, backlog_bytes, self.env.clock().monotonic())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::RaftIndex;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), 1)
    }

    #[test]
    fn only_replicas_that_no_majority_needs_get_copies() {
        let mut members = Membership::of([1, 2, 3].map(replica));
        members.learners.insert(replica(4));
        let copies = |lagging: &[u32], down: u32| -> Vec<u32> {
            let lagging = lagging.iter().copied().map(NodeId).collect();
            let tracker = CopyTracker { lagging, ..CopyTracker::default() };
            let can_store = |voter: ReplicaId| voter != replica(down);
            (2..=4).filter(|to| tracker.is_copy(replica(*to), &members, can_store)).collect()
        };
        assert_eq!(copies(&[], 9), [4]);
        assert_eq!(copies(&[3], 9), [3, 4]);
        assert_eq!(copies(&[3], 2), [4], "the other follower is down");
        assert_eq!(copies(&[2, 3], 9), [4]);
    }

    #[test]
    fn a_backlog_is_reported_while_its_bytes_grow() {
        let mut tracker = CopyTracker::default();
        let mut growth = |seconds: u64, bytes: Option<u64>| {
            let learner = ReplicaProgress {
                replica: replica(4),
                is_learner: true,
                matched: RaftIndex(1),
                lag: 1 + seconds,
                is_active: true,
            };
            let growing = tracker.measure(&[learner], |_| bytes, Duration::from_secs(seconds));
            growing.first().map(|backlog| backlog.grown_bytes)
        };
        assert_eq!(growth(0, None), None);
        assert_eq!(growth(30, Some(1000)), None, "the earlier size is not known");
        assert_eq!(growth(40, Some(9000)), None, "a burst");
        assert_eq!(growth(60, Some(1500)), Some(500));
        assert_eq!(growth(70, Some(1400)), Some(500));
        assert_eq!(growth(90, Some(1400)), None, "more entries, but fewer bytes");
    }
}
