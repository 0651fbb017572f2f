//! Replicas that share a store.

use super::*;
use crate::telemetry::metrics::{scrape, sum};
use duramen::testing::Cluster;

#[test]
fn a_replacement_takes_only_the_local_part_from_its_leader_and_serves_all() {
    const RECORDS: u64 = 90;
    let (_store, faults) = Store::in_memory();
    let mut cluster = Cluster::start_with(3, with_store(&faults));
    set(cluster.node(1), TIERED).unwrap();
    cluster.until_healthy();
    let old = cluster.leader_of(TOPIC, 0);
    append(cluster.node(old), 0..30);
    cluster.crash(old);
    let leader = cluster.leader_of(TOPIC, 0);
    append(cluster.node(leader), 30..RECORDS);
    for (_, node) in cluster.nodes() {
        until_local_from(node, RECORDS - 9);
        assert_eq!(numbers(node), Vec::from_iter(0..RECORDS));
    }

    let new = cluster.add();
    let id = cluster.node(new).cluster().control.node().unwrap().label();
    let request = pb::RemoveNodeRequest { node: format!("n{old}"), ..Default::default() };
    cluster.until("the lost node is removed", |cluster| {
        block_on(cluster.admin(leader).remove_node(request.clone())).is_ok()
    });
    let node = cluster.node(new);
    node.until("it has caught up", |node| replica(node).high_watermark().0 == RECORDS);
    assert_eq!(numbers(node), Vec::from_iter(0..RECORDS));
    let sent = cluster.nodes().map(|(_, node)| {
        let metrics = scrape(&node.http_addr().to_string()).1;
        sum(&metrics, "duramen_peer_sent_bytes_total", &[("node", &id)]) as u64
    });
    let (sent, local) = (sent.sum::<u64>(), replica(node).describe().size_bytes);
    assert!(
        local <= 9 * RECORD_BYTES && (local..RECORDS * RECORD_BYTES / 4).contains(&sent),
        "{sent}"
    );
}
