//! Pure logic that compares this node with its peers, to find out whether they would make better leaders. A problem
//! that all nodes share, such as a dead member or a controller without a majority, is no reason to hand over.

use duramen_metadata::cluster::view::{ClusterSnapshot, NodeStatusReport};
use duramen_model::{NodeId, is_majority};
use std::time::Duration;

/// The time for which a node must differ from its peers before it hands over. Nodes notice a shared problem, and its
/// end, at slightly different times.
const DIFFERENCE_LASTS: Duration = Duration::from_secs(3);

/// Tracks whether something has held without a break for [`DIFFERENCE_LASTS`].
#[derive(Debug, Default)]
pub(super) struct LastingDifference {
    since: Option<Duration>,
    extra_time: Duration,
}

impl LastingDifference {
    pub fn observe(&mut self, holds: bool, now: Duration) -> bool {
        self.since = holds.then(|| self.since.unwrap_or(now));
        self.since.is_some_and(|since| now >= since + DIFFERENCE_LASTS + self.extra_time)
    }
}

/// The members to which this node lacks a link that its peers have.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MissingLinks {
    to_any_node: bool,
    to_serving_node: bool,
}

/// Decides when a missing link counts against this node.
///
/// A member whose thread 0 hangs keeps its connections on other threads, but accepts no new ones. It reports that it is
/// not serving. That excuses a missing link only until its watchdog must have acted, because the report may be stale.
#[derive(Debug)]
pub(super) struct BrokenLinkDetector {
    to_any_node: LastingDifference,
    to_serving_node: LastingDifference,
}

impl BrokenLinkDetector {
    pub fn new(hang_after: Duration) -> Self {
        let to_any_node = LastingDifference { since: None, extra_time: 2 * hang_after };
        Self { to_any_node, to_serving_node: LastingDifference::default() }
    }

    pub fn observe(&mut self, missing: MissingLinks, now: Duration) -> bool {
        let is_overdue = self.to_any_node.observe(missing.to_any_node, now);
        self.to_serving_node.observe(missing.to_serving_node, now) || is_overdue
    }
}

/// Looks for members to which this node has no connection, although most of its peers have one. If only a few of them
/// do, the fault lies with that member.
pub(super) fn missing_links(
    me: NodeId,
    own: &NodeStatusReport,
    snapshot: &ClusterSnapshot,
) -> MissingLinks {
    let mut links = MissingLinks::default();
    let others = snapshot.members().map(|(id, _)| id).filter(|id| *id != me);
    for missing in others.filter(|id| !own.connected_peers.contains(id)) {
        let connected =
            peer_reports(own, snapshot).filter(|it| it.connected_peers.contains(&missing));
        if is_majority(connected.count(), peer_reports(own, snapshot).count()) {
            links.to_any_node = true;
            links.to_serving_node |= !snapshot.node(missing).condition.is_not_serving;
        }
    }
    links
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
    use duramen_metadata::cluster::view::{NodeSelfReportedHealth, NodeView};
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
            .filter(|node| missing_links(NodeId(*node), &report(*node), &snapshot).to_serving_node)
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
    fn a_member_that_accepts_no_connections_costs_its_peer_no_leaders_until_the_report_is_stale() {
        let report = |peers: &[u32]| NodeStatusReport {
            connected_peers: peers.iter().copied().map(NodeId).collect(),
            ..NodeStatusReport::default()
        };
        let condition = NodeSelfReportedHealth { is_not_serving: true, ..Default::default() };
        let hung = NodeView { condition: Arc::new(condition), ..NodeView::default() };
        let third = NodeView { status: Some(Arc::new(report(&[1, 2]))), ..NodeView::default() };
        let snapshot = (1..=3).map(NodeId).zip([NodeView::default(), hung, third]).collect();
        let missing = missing_links(NodeId(1), &report(&[3]), &snapshot);

        let mut detector = BrokenLinkDetector::new(Duration::from_secs(10));
        let seen = [0, 22, 23].map(|second| detector.observe(missing, Duration::from_secs(second)));
        assert_eq!(seen, [false, false, true]);
    }

    #[test]
    fn a_difference_counts_only_if_it_lasts() {
        let mut difference = LastingDifference::default();
        let seen = [(true, 0), (false, 2), (true, 3), (true, 5), (true, 6), (false, 7)]
            .map(|(holds, second)| difference.observe(holds, Duration::from_secs(second)));
        assert_eq!(seen, [false, false, false, false, true, false]);
    }
}
