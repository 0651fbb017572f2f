// Placement follows what the nodes report about themselves.

use duramen::testing::{Cluster, block_on};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{NodeId, Record, Timestamp};
use duramen_sim::simulate;

fn replicas_on(cluster: &Cluster, node: u32, topic: &str) -> usize {
    let catalogue = cluster.node(1).cluster().control.catalogue();
    catalogue.hosted_by(NodeId(node)).filter(|hosted| hosted.topic.as_str() == topic).count()
}

#[test]
fn a_new_topic_avoids_a_node_that_died_before_the_others_restarted() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        (1..=3).for_each(|node| cluster.crash(node));
        (1..=2).for_each(|node| cluster.restart(node));
        let request = pb::CreateTopicRequest {
            name: "orders".into(),
            partitions: 6,
            replication_factor: 1,
            settings: None,
        };
        block_on(cluster.admin(1).create_topic(request)).unwrap();
        assert_eq!(replicas_on(&cluster, 3, "orders"), 0);
        assert_eq!(replicas_on(&cluster, 1, "orders") + replicas_on(&cluster, 2, "orders"), 6);
    });
}

#[test]
fn a_new_node_gets_half_of_the_bytes_although_empty_partitions_are_cheaper_to_move() {
    simulate(|| {
        let mut cluster = Cluster::start(1);
        cluster.create_topic("empty", 6, 1);
        let large = ["first", "second"];
        for topic in large {
            cluster.create_topic(topic, 1, 1);
            cluster.until_settled();
            for _ in 0..4 {
                let record = Record::of_value(vec![7; 500_000], Timestamp(0));
                let partition = cluster.node(1).partition(topic, 0);
                block_on(partition.propose_records(vec![record]).unwrap()).unwrap();
            }
        }
        cluster.add();
        cluster.until("each node has one large partition", |cluster| {
            let count =
                |node| large.iter().map(|topic| replicas_on(cluster, node, topic)).sum::<usize>();
            [1, 2].map(count) == [1, 1]
        });
    });
}
