// Balancing: which partitions a new node gets, and that stored commands are still answered as they were.

use super::*;
use duramen_metadata::cluster::CatalogueLogReplayer;
use duramen_model::NodeId;
use duramen_sim::simulate;
use serde_json::{Value, json};

/// `tests/fixtures/make-controller-log` has made both files.
#[test]
fn a_controllers_log_of_765f2046_gives_the_same_replicas() {
    let mut replay = CatalogueLogReplayer::from(Offset(0));
    let mut placed = 0;
    for record in include_str!("../../fixtures/controller-log/records.jsonl").lines() {
        replay.apply_record(replay.next(), record.as_bytes()).unwrap();
    }
    let catalogue = replay.catalogue().unwrap();
    assert_eq!(
        (catalogue.protocol, replay.snapshot_offset()),
        (11, None),
        "no snapshot hides a change"
    );
    let mut expected = include_str!("../../fixtures/controller-log/replicas.jsonl").lines();
    for (group, .., placement) in catalogue.partitions() {
        let ids = placement.replicas.iter().map(|one| [one.id.node().0, one.id.incarnation()]);
        let found = json!([catalogue.name_of(group), ids.collect::<Vec<_>>()]);
        assert_eq!(found, serde_json::from_str::<Value>(expected.next().unwrap()).unwrap());
        placed += 1;
    }
    assert!(placed > 20 && expected.next().is_none());
}

#[test]
fn a_new_node_gets_the_empty_partitions_and_not_those_with_records() {
    simulate(|| {
        let mut cluster = Cluster::start(1);
        for topic in ["a", "b", "y", "z"] {
            cluster.create_topic(topic, 1, 1);
        }
        for topic in ["a", "b"] {
            let record = Record::of_value(vec![0; 10_000], Timestamp(0));
            let partition = cluster.node(1).partition(topic, 0);
            block_on(partition.propose_records(vec![record]).unwrap()).unwrap();
        }
        cluster.add();
        cluster.until("each node has three replicas", |cluster| {
            let catalogue = cluster.node(1).cluster().control.catalogue();
            [1, 2].map(|node| catalogue.hosted_by(NodeId(node)).count()) == [3, 3]
        });
        let catalogue = cluster.node(1).cluster().control.catalogue();
        let moved: Vec<_> = catalogue.hosted_by(NodeId(2)).map(|it| it.topic.as_str()).collect();
        assert_eq!(moved, ["log", "y", "z"]);
    });
}
