//! Pure logic that compares this node with its peers, to find out whether they would make better leaders. A problem
//! that all nodes share, such as a dead member or a controller without a majority, is no reason to hand over.

use duramen_metadata::cluster::view::{ClusterSnapshot, NodeStatusReport};
use duramen_model::NodeId;
use std::time::Duration;

/// The time for which a node must differ from its peers before it hands over. Nodes notice a shared problem, and its
/// end, at slightly different times.
const DIFFERENCE_LASTS: Duration = Duration::from_secs(3);

/// Tracks whether something has held without a break for [`DIFFERENCE_LASTS`].
#[derive(Debug, Default)]
pub(super) struct LastingDifference {
    since: Option<Duration>,
}

impl LastingDifference {
    pub fn observe(&mut self, holds: bool, now: Duration) -> bool {
        self.since = holds.then(|| self.since.unwrap_or(now));
        self.since.is_some_and(|since| now.saturating_sub(since) >= DIFFERENCE_LASTS)
    }
}

/// Returns whether this node has no connection to a member that most of its peers are connected to. If only a few of
/// them are, the fault lies with that member.
pub(super) fn has_broken_link(
    me: NodeId,
    own: &NodeStatusReport,
    snapshot: &ClusterSnapshot,
) -> bool {
    let others = snapshot.members().map(|(id, _)| id).filter(|id| *id != me);
    others.filter(|id| !own.connected_peers.contains(id)).any(|missing| {
        let connected =
            peer_reports(own, snapshot).filter(|it| it.connected_peers.contains(&missing));
        2 * connected.count() > peer_reports(own, snapshot).count()
    })
}

/// Returns whether this node cannot serve clients, although one of its peers can.
pub(super) fn is_not_serving(own: &NodeStatusReport, snapshot: &ClusterSnapshot) -> bool {
    !own.serves_clients && peer_reports(own, snapshot).any(|peer| peer.serves_clients)
}

fn peer_reports<'s>(
    own: &NodeStatusReport,
    snapshot: &'s ClusterSnapshot,
) -> impl Iterator<Item = &'s NodeStatusReport> {
    own.connected_peers.iter().filter_map(|peer| snapshot.node(*peer).status.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::view::NodeView;
    use std::sync::Arc;

    /// Returns the nodes that blame themselves when the links in `cut` are broken.
    fn blamed(nodes: u32, cut: &[(u32, u32)]) -> Vec<u32> {
        let report = |node: u32| {
            let works =
                |peer: &u32| *peer != node && !cut.contains(&(node.min(*peer), node.max(*peer)));
            let connected_peers = (1..=nodes).filter(works).map(NodeId).collect();
            NodeStatusReport { connected_peers, ..NodeStatusReport::default() }
        };
        let view = |node| NodeView { status: Some(Arc::new(report(node))), ..NodeView::default() };
        let snapshot = (1..=nodes).map(|node| (NodeId(node), view(node))).collect();
        (1..=nodes)
            .filter(|node| has_broken_link(NodeId(*node), &report(*node), &snapshot))
            .collect()
    }

    #[test]
    fn both_ends_of_a_broken_link_hand_over_unless_one_has_lost_most_links() {
        assert_eq!(blamed(3, &[(1, 2)]), [1, 2]);
        assert_eq!(blamed(6, &[(1, 4)]), [1, 4]);
        assert_eq!(blamed(5, &[(1, 2), (1, 3), (1, 4)]), [1]);
        assert!(blamed(3, &[(1, 2), (1, 3)]).is_empty(), "node 1 is as good as dead");
    }

    #[test]
    fn a_difference_counts_only_if_it_lasts() {
        let mut difference = LastingDifference::default();
        let seen = [(true, 0), (false, 2), (true, 3), (true, 5), (true, 6), (false, 7)]
            .map(|(holds, second)| difference.observe(holds, Duration::from_secs(second)));
        assert_eq!(seen, [false, false, false, false, true, false]);
    }
}
