//! One heartbeat for each pair of nodes, which stands in for the heartbeats of groups that are between two entries.
//!
//! Each leader records its ticks in its node's table. A node heartbeat lists the leaders that have stopped doing so, and
//! thereby vouches for the others. A leader that crashes, hangs or steps down therefore needs no message to be replaced.
//! `docs/dev/adr/031-node-heartbeats.md` has the reasons.

use super::idling::QUIESCE_AFTER_ELECTIONS;
use crate::followers::HEARTBEATS_MIN;
use duramen_model::{GroupId, NodeHeartbeat, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A leader counts as silent after this many heartbeat intervals without a tick.
const SILENT_AFTER_INTERVALS: u32 = 2;
/// Leaders rely on node heartbeats while the last one in each direction is at most this many intervals old.
const FRESH_INTERVALS: u32 = 3;

/// A node's Raft timeouts, and the times that derive from them.
#[derive(Debug, Clone, Copy)]
pub struct HeartbeatTiming {
    pub tick: Duration,
    pub interval: Duration,
    pub election_timeout: Duration,
}

impl HeartbeatTiming {
    /// Returns how long after an entry a leader may pause its own heartbeats.
    pub fn pause_max(self) -> Duration {
        self.election_timeout * QUIESCE_AFTER_ELECTIONS
    }

    /// Exceeds the longest pause, so that the leader's next message has time to arrive.
    fn coverage(self) -> Duration {
        self.pause_max() + self.election_timeout
    }

    /// Returns how long a silent leader is listed. This exceeds the coverage, because its last message may arrive late.
    fn listing_time(self) -> Duration {
        self.coverage() + self.election_timeout
    }

    fn is_silent(self, since_tick: Duration) -> bool {
        since_tick > self.interval * SILENT_AFTER_INTERVALS
    }
}

/// How long a follower has had no sign of life from its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderSilence {
    /// The time by the follower's clock. It is too long if the follower's own node has stalled.
    pub observed: Duration,
    /// Whether the leader's node lists it as silent.
    pub is_listed: bool,
}

/// The node heartbeats that a node sends and receives. All times count from the start of the node.
#[derive(Debug, Default)]
pub struct NodeHeartbeatTable {
    /// The last tick of each leader on this node, unless it has quiesced.
    leader_ticks: BTreeMap<GroupId, Duration>,
    peers: BTreeMap<NodeId, PeerHeartbeats>,
    pruned_at: Duration,
}

#[derive(Debug, Default)]
struct PeerHeartbeats {
    due_at: Duration,
    sent_at: Option<Duration>,
    received: Option<(Duration, NodeHeartbeat)>,
}

impl PeerHeartbeats {
    fn used_at(&self) -> Duration {
        self.received.as_ref().map_or(self.due_at, |(at, _)| self.due_at.max(*at))
    }
}

impl NodeHeartbeatTable {
    /// Records that a leader is running. Returns whether it had been silent.
    pub fn record_leader(
        &mut self,
        group: GroupId,
        now: Duration,
        timing: HeartbeatTiming,
    ) -> bool {
        let previous = self.leader_ticks.insert(group, now);
        previous.is_none_or(|at| timing.is_silent(now.saturating_sub(at)))
    }

    /// Returns whether a group has a leader on this node that has not quiesced.
    pub fn is_ticking(&self, group: GroupId) -> bool {
        self.leader_ticks.contains_key(&group)
    }

    /// Forgets a leader whose followers expect no more signs of life.
    pub fn forget_leader(&mut self, group: GroupId) {
        self.leader_ticks.remove(&group);
    }

    /// Returns the next heartbeat for a node, if one is due. Each replica calls this for its peers when it ticks.
    pub fn take_due(
        &mut self,
        to: NodeId,
        now: Duration,
        timing: HeartbeatTiming,
    ) -> Option<NodeHeartbeat> {
        // A node that has just started would vouch for the leaders of its previous process.
        let is_new = now < timing.listing_time();
        // A silent leader must be listed before its followers' election timeout.
        let has_margin = timing.election_timeout >= timing.interval * HEARTBEATS_MIN as u32;
        let peer = self.peers.entry(to).or_default();
        if is_new || !has_margin || now + timing.tick / 2 < peer.due_at {
            return None;
        }
        peer.due_at = peer.due_at.max(now) + timing.interval;

        let mut silent_leaders = BTreeMap::new();
        self.leader_ticks.retain(|group, at| {
            let since_tick = now.saturating_sub(*at);
            let is_recent = since_tick <= timing.listing_time();
            if is_recent && timing.is_silent(since_tick) {
                silent_leaders.insert(*group, since_tick);
            }
            is_recent
        });
        if silent_leaders.len() > NodeHeartbeat::SILENT_LEADERS_MAX {
            peer.sent_at = None;
            return None;
        }
        peer.sent_at = Some(now);
        self.prune_peers(now, timing);
        Some(NodeHeartbeat { coverage: timing.coverage(), silent_leaders })
    }

    /// Forgets unused peers, such as the nodes that have left the cluster. Scans them at most once per interval.
    fn prune_peers(&mut self, now: Duration, timing: HeartbeatTiming) {
        if now >= self.pruned_at + timing.interval {
            self.pruned_at = now;
            self.peers.retain(|_, peer| now <= peer.used_at() + timing.listing_time());
        }
    }

    pub fn receive(&mut self, from: NodeId, heartbeat: NodeHeartbeat, now: Duration) {
        self.peers.entry(from).or_default().received = Some((now, heartbeat));
    }

    /// Returns whether heartbeats flow to and from a node. An earlier release sends none, and would ignore this node's.
    pub fn is_mutual(&self, node: NodeId, now: Duration, timing: HeartbeatTiming) -> bool {
        let is_fresh = |at: Duration| now <= at + timing.interval * FRESH_INTERVALS;
        self.peers.get(&node).is_some_and(|peer| {
            peer.sent_at.is_some_and(is_fresh)
                && peer.received.as_ref().is_some_and(|(at, _)| is_fresh(*at))
        })
    }

    /// Returns the silence of a group's leader on `node`, whose own last message arrived at `contact_at`.
    pub fn leader_silence(
        &self,
        node: NodeId,
        group: GroupId,
        contact_at: Duration,
        now: Duration,
    ) -> LeaderSilence {
        let mut alive_at = contact_at;
        let mut listed = None;
        if let Some((at, heartbeat)) = self.peers.get(&node).and_then(|peer| peer.received.as_ref())
            && *at <= contact_at + heartbeat.coverage
        {
            listed = heartbeat.silent_leaders.get(&group).copied();
            alive_at = alive_at.max(at.saturating_sub(listed.unwrap_or_default()));
        }
        LeaderSilence { observed: now.saturating_sub(alive_at), is_listed: listed.is_some() }
    }
}
