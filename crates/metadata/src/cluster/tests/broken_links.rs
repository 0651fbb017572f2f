//! Tests of the view that a node has from one end of a broken link.

use super::reporting_cluster::{MIB, ReportingCluster};
use crate::cluster::view::{ClusterSnapshot, NodeView, Reachability};
use duramen_model::{GroupId, NodeId};
use std::sync::Arc;

/// Returns the replicas that are in sync according to node 1, which cannot reach node 2. Node 3 leads, and reports
/// `connected` and `lagging`.
fn in_sync(has_broken_link: bool, connected: &[u32], lagging: &[u32]) -> Vec<u32> {
    let cluster = ReportingCluster::of("---", MIB);
    let healthy = cluster.inputs().snapshot;
    let [mut own, mut far, mut leader]: [NodeView; 3] =
        [1, 2, 3].map(|node| healthy.node(NodeId(node)).clone());
    Arc::make_mut(&mut own.condition).has_broken_link = has_broken_link;
    far.reachability = Reachability::Uncertain;
    let status = Arc::make_mut(leader.status.as_mut().unwrap());
    status.connected_peers = connected.iter().copied().map(NodeId).collect();
    let replica = status.replicas.get_mut(&GroupId::LOG).unwrap();
    replica.lagging = lagging.iter().copied().map(NodeId).collect();

    let snapshot: ClusterSnapshot = (1..=3).map(NodeId).zip([own, far, leader]).collect();
    let placement = cluster.catalogue.placement(GroupId::LOG).unwrap();
    let mut nodes = snapshot.in_sync_nodes(GroupId::LOG, placement, Some(NodeId(3)));
    nodes.sort_unstable();
    nodes.iter().map(|node| node.0).collect()
}

#[test]
fn the_far_end_is_in_sync_if_its_leader_says_so() {
    assert_eq!(in_sync(true, &[1, 2], &[]), [1, 2, 3]);
    assert_eq!(in_sync(true, &[1, 2], &[2]), [1, 3]);
    assert_eq!(in_sync(true, &[1], &[]), [1, 3]);
    assert_eq!(in_sync(false, &[1, 2], &[]), [1, 3], "the node may just have crashed");
}
