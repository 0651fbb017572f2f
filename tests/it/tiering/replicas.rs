//! Replicas that share a store.

use super::*;
use crate::telemetry::metrics::{scrape, sum};
use duramen::testing::Cluster;

/// Appends each record at the node that leads then: on a loaded machine the leader can change.
fn append_at_leader(cluster: &Cluster, numbers: Range<u64>) {
    for number in numbers {
        let mut was_proposed = false;
        cluster.until("the record is stored", |cluster| {
            let leader = replica(cluster.node(cluster.leader_of(TOPIC, 0)));
            // An attempt that failed with its leader may have stored the record.
            if was_proposed {
                let Ok(end) = block_on(leader.read_index()) else { return false };
                if end.0 > number {
                    return true;
                }
            }
            was_proposed = true;
            leader.propose_records(vec![record(number)]).and_then(block_on).is_ok()
        });
    }
}

#[test]
fn a_replacement_takes_only_the_local_part_from_its_leader_and_serves_all() {
    const RECORDS: u64 = 90;
    let (_store, faults) = Store::in_memory();
    let mut cluster = Cluster::start_with(3, with_store(&faults));
    set(cluster.node(1), TIERED).unwrap();
    cluster.until_healthy();
    append_at_leader(&cluster, 0..30);
    let old = cluster.leader_of(TOPIC, 0);
    cluster.crash(old);
    let leader = cluster.leader_of(TOPIC, 0);
    append_at_leader(&cluster, 30..RECORDS);
    for (_, node) in cluster.nodes() {
        node.until("all records are committed", |node| replica(node).stable_offset().0 >= RECORDS);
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
    let sent = sent.sum::<u64>();
    let local = replica(node).describe().size_bytes;
    assert!(
        local <= 9 * RECORD_BYTES && (local..RECORDS * RECORD_BYTES / 4).contains(&sent),
        "{sent}"
    );
}
