//! Remembers which nodes were stopped on purpose, so that a rolling restart raises no `lagging_follower` alert.

use duramen_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time that a node is given to restart and catch up after a planned shutdown. Its lag is expected until then.
const RESTART_MAX: Duration = Duration::from_secs(600);

/// The nodes that have announced a shutdown.
#[derive(Debug, Default)]
pub struct AnnouncedNodeShutdowns {
    stopped: BTreeSet<NodeId>,
    /// For each node that shut down recently, the time at which this node first noticed the shutdown.
    recent: BTreeMap<NodeId, Duration>,
}

impl AnnouncedNodeShutdowns {
    /// Records the nodes that have left according to gossip.
    pub fn observe(&mut self, stopped: BTreeSet<NodeId>, now: Duration) {
        self.recent.extend(stopped.difference(&self.stopped).map(|node| (*node, now)));
        self.recent.retain(|_, since| now < *since + RESTART_MAX);
        self.stopped = stopped;
    }

    /// Returns whether a recent planned stop explains why the node lags.
    pub fn explains_lag(&self, node: NodeId) -> bool {
        self.recent.contains_key(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stop_excuses_a_node_for_a_while() {
        let mut stops = AnnouncedNodeShutdowns::default();
        let looks =
            [(0, false), (1, true), (10, true), (11, true), (12, false), (13, true), (14, false)];
        let excused = looks.map(|(minute, has_left)| {
            let stopped = has_left.then_some(NodeId(2)).into_iter().collect();
            stops.observe(stopped, Duration::from_secs(60 * minute));
            stops.explains_lag(NodeId(2))
        });
        assert_eq!(excused, [false, true, true, false, false, true, true]);
    }
}
