//! Tests the cluster client against scripted nodes, over real connections. The nodes deduplicate batches by sequence
//! number. Each test controls when a node becomes the leader, refuses a request, breaks a stream or stops.

mod fetch;
mod produce;
mod world;

use super::*;
use crate::wire::pb::duramen::v1 as pb;
use duramen_model::{ManualClock, Timestamp, with_causes};
use world::ScriptedCluster;

fn log() -> Target {
    Target::topic("log")
}

#[tokio::test]
async fn from_any_one_address_all_nodes_and_leaders_are_found() {
    let world = ScriptedCluster::start(3);
    world.lead(2);
    for seed in 1..=3 {
        let cluster = world.client(&[seed]).await;
        assert_eq!(cluster.partitions("log").await, Some(1));
        assert_eq!(cluster.partitions("nothing").await, None);
        assert_eq!(cluster.routes().leader(&log()), Some(world.address(2)));
        assert_eq!(cluster.routes().addresses().len(), 3);
    }
    world.stop(1);
    let cluster = world.client(&[1, 3]).await;
    assert_eq!(cluster.routes().leader(&log()), Some(world.address(2)), "the second answered");
    let error = ClusterClient::connect(&[world.address(1)], ClusterOptions::default(), None).await;
    assert!(matches!(error, Err(ClientError::Unavailable { .. })));
}

#[tokio::test]
async fn a_node_that_cannot_be_reached_is_soon_left_alone_and_tried_again_later() {
    let world = ScriptedCluster::start(2);
    world.lead(1);
    let clock = Arc::new(ManualClock::at(Timestamp(0)));
    let seeds = [world.address(2)];
    let options = ClusterOptions::default();
    let open_for = options.breaker.open_for;
    let cluster = ClusterClient::connect_with_clock(&seeds, options, None, clock.clone());
    let cluster = cluster.await.unwrap();
    world.stop(1);
    let mut errors = Vec::new();
    for _ in 0..7 {
        errors.push(with_causes(&cluster.node(&world.address(1)).await.unwrap_err()));
    }
    assert!(!errors[4].contains("breaker") && errors[5].contains("breaker"), "{errors:?}");
    assert!(cluster.any().await.is_ok(), "the other one is not left alone");
    world.restart(1);
    clock.advance(open_for);
    cluster.node(&world.address(1)).await.expect("it is tried again");
}

#[tokio::test]
async fn a_change_that_was_never_sent_goes_to_another_node() {
    let world = ScriptedCluster::start(2);
    let cluster = world.client(&[1]).await;
    let create = async |client: &Client| {
        // The node stops after the client has checked that it responds.
        if client.address() == world.address(1) {
            world.stop(1);
            while !with_causes(&client.is_ready().await.unwrap_err()).contains("refused") {}
        }
        let request = pb::CreateTopicRequest { name: "orders".into(), ..Default::default() };
        client.admin().create_topic(request).await
    };
    let created = cluster.change_at_any(Duration::from_secs(60), create).await;
    assert_eq!(created.unwrap().name, "orders");
    assert!(cluster.nodes()[&world.address(1)].client.is_none(), "the dead channel is dropped");
}

#[tokio::test]
async fn each_partition_is_described_by_the_node_that_leads_it() {
    let world = ScriptedCluster::start(3);
    world.lead(2);
    let cluster = world.client(&[1]).await;
    let described = cluster.describe("log").await.unwrap();
    assert_eq!(described.partitions.len(), 1);
    assert_eq!(described.partitions[0].role, "leader", "as node 2 says it");
    assert_eq!(described.node_id, "1", "the node that was asked first");
}

#[tokio::test]
async fn topics_are_looked_after_over_any_node() {
    let world = ScriptedCluster::start(2);
    let mut admin = world.client(&[2]).await.admin().await.unwrap();
    let request = pb::CreateTopicRequest { name: "orders".into(), ..Default::default() };
    assert_eq!(admin.create_topic(request).await.unwrap().name, "orders");
    let error = admin.delete_topic(pb::DeleteTopicRequest { name: "x".into() }).await.unwrap_err();
    assert!(
        matches!(error, ClientError::Refused(refusal) if refusal.code == tonic::Code::NotFound)
    );
}

#[tokio::test]
async fn a_new_topic_is_awaited_until_it_has_leaders_or_the_time_is_up() {
    let world = ScriptedCluster::start(1);
    world.lead(1);
    let mut admin = world.client(&[1]).await.admin().await.unwrap();
    let make = || pb::CreateTopicRequest { name: "orders".into(), ..Default::default() };
    world.lock().polls_until_leader = 3;
    let made = admin.create_led_topic(make(), Duration::from_secs(60)).await.unwrap();
    assert_eq!((made.partitions[0].leader, world.lock().polls_until_leader), (1, 0));
    world.lock().polls_until_leader = u32::MAX;
    let made = admin.create_led_topic(make(), Duration::from_millis(50)).await.unwrap();
    assert_eq!((made.name.as_str(), made.partitions[0].leader), ("orders", 0), "made all the same");
}
