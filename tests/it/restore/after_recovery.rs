//! Readers, mirrors and backups pass the gap that a recovery in place leaves in a partition's offsets.

use super::*;
use crate::frontends::kafka;
use crate::harness::on_a_system;
use crate::{holes, mirror};
use duramen::log::batch::BatchHeader;
use duramen_api::partition::gap_start;
use duramen_metadata::cluster::ReplicaState;
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_model::{GroupId, Offset};
use std::time::Duration;

/// The end of `log` before the recovery: an aborted record, its marker, and three records.
const OLD_END: u64 = 5;
const NEW_START: u64 = OLD_END + OFFSET_MARGIN;

/// Returns a cluster of three, and the two nodes that hold `log`. Losing either costs its majority.
fn cluster_with_two_replicas() -> (Cluster, [usize; 2]) {
    let mut cluster = Cluster::start(1);
    holes::begin(cluster.node(1), 1, 1);
    holes::end(cluster.node(1), 1, false);
    ask(cluster.node(1), "produce log --key-separator = a=1 b=2 c=3");
    cluster.add();
    cluster.add();
    ask(cluster.node(1), "topic alter log --replication-factor 2");
    cluster.until_healthy();
    let holders = cluster.until_some("two nodes hold the records", |cluster| {
        let catalogue = cluster.node(1).cluster().control.catalogue();
        let [one, other] = &catalogue.placement(GroupId::LOG)?.replicas[..] else { return None };
        let are_members = [one, other].iter().all(|it| it.state == ReplicaState::Member);
        are_members.then_some([one, other].map(|it| it.id.node().0 as usize))
    });
    (cluster, holders)
}

#[test]
fn readers_mirrors_and_backups_pass_the_gap() {
    let (mut cluster, [survivor, lost]) = cluster_with_two_replicas();
    let store = tempfile::tempdir().unwrap();
    let url = store.path().display();
    let back_up = |node: &TestNode| {
        let printed = ask(node, &format!("backup create {url} --keep 1 --json"));
        serde_json::from_str::<Value>(&printed).unwrap()["backup"].clone()
    };
    let before = back_up(cluster.node(survivor));
    cluster.crash(lost);
    let node = cluster.node(survivor);
    until_ok("the partition is recovered", || {
        let addr = node.rpc_addr();
        let (code, text) = typed(&format!("cluster recover --yes --lost n{lost} --addr {addr}"));
        if code == 0 { Ok(()) } else { Err(text) }
    });

    let after = back_up(node);
    assert_eq!(after["added_bytes"], after["bytes"], "no file is reused");
    let newest = back_up(node);
    let (_, listed) = typed(&format!("backup list {url}"));
    let kept = [before, after, newest].map(|it| listed.contains(it["name"].as_str().unwrap()));
    assert_eq!(kept, [true, false, true], "{listed}");

    holes::assert_read_by_all(node, &[2, 3, 4], NEW_START);
    let log = node.partition("log", 0);
    assert_eq!(block_on(gap_start(&log, Offset(0)..Offset(NEW_START - 1))), Offset(OLD_END));
    assert!(ask(node, "get log b").contains('2'));

    // This consumer had read records that only the lost node held.
    let batches = cluster.until_some("a Kafka consumer in the gap gets a batch", |cluster| {
        let leader = cluster.node(cluster.leader_of("log", 0)).kafka_addr();
        let request = kafka::fetch(OLD_END as i64 + 100, 0);
        let response =
            block_on(async { kafka::Client::connect(leader).await.ask(11, &request).await });
        response.responses[0].partitions[0].records.clone().filter(|it| !it.is_empty())
    });
    assert_eq!(BatchHeader::parse(&batches).unwrap().next_offset(), Offset(NEW_START));

    ask(node, "produce log new");
    let directory = tempfile::tempdir().unwrap();
    on_a_system(async {
        let copy = mirror::mirror(directory.path(), &node.rpc_addr().to_string(), "log");
        assert_eq!(mirror::offsets_up_to(&copy, NEW_START + 1).await, [2, 3, 4, NEW_START]);
        copy.shutdown(Duration::from_secs(2)).await;
    });
}
