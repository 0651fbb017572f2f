// Consumer groups in a cluster: any node is asked, one coordinates.

use super::super::harness::PATIENCE;
use duramen::model::Offset;
use duramen::testing::{Cluster, block_on};
use duramen::wire::client::{ClusterClient, ClusterOptions, GroupEvent, GroupMember, Target};
use duramen::wire::pb::duramen::v1::groups_client::GroupsClient;
use duramen::wire::pb::duramen::v1::member_event::Event;
use duramen::wire::pb::duramen::v1::member_request::{JoinAs, Request};
use duramen::wire::pb::duramen::v1::{
    DeleteTopicRequest, GroupDescription, MemberRequest, PartitionPosition,
};
use std::time::{Duration, Instant};
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const PARTITIONS: u32 = 6;

async fn client_of(addresses: &[String]) -> ClusterClient {
    ClusterClient::connect(addresses, ClusterOptions::default(), None).await.unwrap()
}

async fn described(client: &ClusterClient) -> GroupDescription {
    client.ask_group(PATIENCE, async |groups| groups.describe("billing").await).await.unwrap()
}

/// The next assignment.
async fn assigned(member: &mut GroupMember) -> Vec<(Target, Option<Offset>)> {
    loop {
        match member.next().await.unwrap() {
            GroupEvent::Assigned(partitions) => return partitions,
            GroupEvent::Revoked => member.release().await,
            GroupEvent::Committed(outcome) => panic!("{outcome:?}"),
        }
    }
}

#[test]
fn every_node_shows_a_group_whose_members_outlive_its_coordinator() {
    let mut cluster = Cluster::start(3);
    // Each partition is on one node, so no node knows all their ends by itself.
    cluster.create_topic("orders", PARTITIONS, 1);
    let addresses: Vec<_> = cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let client = runtime.block_on(client_of(&addresses));
    let mut member = client.member("billing", vec!["orders".into()], "test", PATIENCE);
    let coordinator = runtime.block_on(async {
        let partitions = assigned(&mut member).await;
        assert_eq!(partitions.len(), PARTITIONS as usize);
        assert!(partitions.iter().all(|(_, position)| position.is_none()));
        let positions = partitions.into_iter().map(|(at, _)| (at, Offset(0))).collect();
        assert!(member.commit(positions).await);
        assert_eq!(member.next().await.unwrap(), GroupEvent::Committed(Ok(())));
        let mut coordinators = Vec::new();
        for address in &addresses {
            let group = described(&client_of(std::slice::from_ref(address)).await).await;
            assert_eq!((&*group.state, group.lag), ("Stable", Some(0)));
            let ends = group.partitions.iter().filter(|at| at.end == Some(0));
            assert_eq!(ends.count(), PARTITIONS as usize, "{group:?}");
            coordinators.push(group.coordinator);
        }
        coordinators.dedup();
        assert_eq!(coordinators.len(), 1);
        let listed = client.groups().await.unwrap();
        assert_eq!((listed.groups.len(), listed.missing.len()), (1, 0));
        coordinators[0]
    });
    let id = runtime.block_on(described(&client)).members[0].id.clone();
    cluster.crash(coordinator as usize);
    runtime.block_on(async {
        let partitions = assigned(&mut member).await;
        assert_eq!(partitions.len(), PARTITIONS as usize);
        assert!(partitions.iter().all(|(_, position)| *position == Some(Offset(0))));
        let group = described(&client).await;
        assert_ne!(group.coordinator, coordinator);
        assert_eq!(group.members[0].id, id, "it has kept its place");
        member.leave().await;
        assert_eq!(described(&client).await.members.len(), 0);
    });
}

#[test]
fn a_member_joins_even_if_it_is_never_waited_for_long() {
    let cluster = Cluster::start(1);
    cluster.create_topic("orders", 1, 1);
    let addresses: Vec<_> = cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = client_of(&addresses).await;
        let mut member = client.member("billing", vec!["orders".into()], "test", PATIENCE);
        let deadline = Instant::now() + PATIENCE;
        let event = loop {
            if let Ok(event) = tokio::time::timeout(Duration::ZERO, member.next()).await {
                break event.unwrap();
            }
            assert!(Instant::now() < deadline, "it has not joined");
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        assert!(matches!(event, GroupEvent::Assigned(partitions) if partitions.len() == 1));
    });
}

#[test]
fn a_deleted_topic_keeps_no_member_from_the_others() {
    let cluster = Cluster::start(1);
    cluster.create_topic("orders", 1, 1);
    let addresses: Vec<_> = cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = client_of(&addresses).await;
        let mut member = client.member("billing", vec!["orders".into()], "test", PATIENCE);
        assert_eq!(assigned(&mut member).await.len(), 1);
        let at = |topic: &str| (Target::topic(topic), Offset(0));
        assert!(member.commit(vec![at("deleted"), at("orders")]).await);
        let GroupEvent::Committed(Err(error)) = member.next().await.unwrap() else { panic!() };
        assert!(error.contains("no topic \"deleted\""), "{error}");
        assert_eq!(described(&client).await.partitions[0].position, Some(0));
        member.leave().await;
        let topics = vec!["deleted".into(), "orders".into()];
        let (group, id) = ("billing".into(), "from an earlier connection".into());
        let again = JoinAs { group, topics, id, ..JoinAs::default() };
        let (requests, to_node) = mpsc::channel(1);
        requests.send(MemberRequest { request: Some(Request::Member(again)) }).await.unwrap();
        let mut groups = GroupsClient::connect(format!("http://{}", addresses[0])).await.unwrap();
        let joined = groups.join(ReceiverStream::new(to_node)).await;
        let mut events = joined.unwrap().into_inner();
        let event = events.message().await.unwrap().unwrap().event;
        let Some(Event::Assigned(assigned)) = event else { panic!("{event:?}") };
        assert_eq!(assigned.partitions.len(), 1);
    });
}

#[test]
fn positions_do_not_outlive_a_topic_that_was_created_anew_while_no_coordinator_ran() {
    let mut cluster = Cluster::start(1);
    cluster.create_topic("orders", 1, 1);
    let at = |topic: &str| PartitionPosition { topic: topic.into(), partition: 0, offset: Some(5) };
    cluster.until("the group has positions", |cluster| {
        block_on(cluster.client(1).groups().commit("billing", vec![at("log"), at("orders")]))
            .is_ok()
    });
    block_on(cluster.node(1).tree().remove(&cluster.node(1).path("coordinator"))).unwrap();
    block_on(cluster.admin(1).delete_topic(DeleteTopicRequest { name: "orders".into() })).unwrap();
    cluster.create_topic("orders", 1, 1);
    cluster.crash(1);
    cluster.restart(1);
    let group = cluster.until_some("the group has a coordinator", |cluster| {
        block_on(cluster.client(1).groups().describe("billing")).ok()
    });
    assert_eq!(group.partitions.iter().map(|at| &*at.topic).collect::<Vec<_>>(), ["log"]);
}
