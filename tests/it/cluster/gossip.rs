// A cluster whose gossip has lost a node.

use crate::frontends::kafka::Client;
use crate::frontends::kafka_groups::metadata;
use duramen::testing::{Cluster, block_on};
use duramen_api::presence::Seen;
use duramen_sim::simulate;
use kafka_protocol::messages::ApiVersionsRequest;

#[test]
fn kafka_clients_are_told_a_connected_leader_that_gossip_has_lost() {
    simulate(|| {
        let cluster = Cluster::start(3);
        cluster.until_healthy();
        let leader = cluster.leader_of("log", 0);
        let uuid = cluster.node(leader).node_id();
        let follower = cluster.node(leader % 3 + 1);
        let mut client = block_on(Client::connect(follower.kafka_addr()));
        let board = &follower.cluster().presence;
        cluster.until("gossip sees the leader", |_| board.now().contains_key(uuid));
        let mut presence = (*board.now()).clone();
        presence.values_mut().for_each(|present| present.seen = Seen::Left);
        board.tell(presence);

        let response = block_on(client.ask(9, &metadata("log")));
        assert_eq!(response.topics[0].partitions[0].leader_id.0, leader as i32);
        let view = follower.cluster();
        let catalogue = view.control.catalogue();
        let (group, _, _, placement) = catalogue.partitions().next().unwrap();
        assert!(view.leader(group).node.is_some());
        assert!(!view.lacks_majority(&catalogue, placement));
    });
}

#[test]
fn a_dead_broker_stays_listed_for_librdkafka_but_not_for_java() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        cluster.crash(3);
        let node = cluster.node(1);
        node.until("gossip has given the node up", |node| {
            node.cluster().presence.now().values().any(|present| present.seen == Seen::Dead)
        });
        let brokers = ["librdkafka", "apache-kafka-java"].map(|software| {
            let mut client = block_on(Client::connect(node.kafka_addr()));
            let request = ApiVersionsRequest::default().with_client_software_name(software.into());
            block_on(client.ask(3, &request));
            block_on(client.ask(9, &metadata("log"))).brokers.len()
        });
        assert_eq!(brokers, [3, 2]);
    });
}
