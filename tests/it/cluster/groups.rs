// Consumer groups in a cluster: any node is asked, one coordinates.

use duramen::testing::{Cluster, PATIENCE, block_on, until_async, until_ok, until_ok_async};
use duramen_client::wire::pb::duramen::v1::groups_client::GroupsClient;
use duramen_client::wire::pb::duramen::v1::member_event::Event;
use duramen_client::wire::pb::duramen::v1::member_request::{JoinAs, Request};
use duramen_client::wire::pb::duramen::v1::{
    DeleteTopicRequest, GroupDescription, MemberRequest, PartitionPosition,
};
use duramen_client::{ClusterClient, ClusterOptions, GroupEvent, GroupMember, Target};
use duramen_model::Offset;
use duramen_services::groups::{PARTITIONS as OFFSETS_PARTITIONS, partition_of_group};
use duramen_sim::simulate;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::time::timeout;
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

/// Commits the start of these partitions. A new coordinator repeats the assignment, and may not have got the commit.
async fn commit_start(member: &mut GroupMember, partitions: &[(Target, Option<Offset>)]) {
    loop {
        let positions = partitions.iter().map(|(at, _)| (at.clone(), Offset(0))).collect();
        member.commit(positions).await;
        match member.next().await.unwrap() {
            GroupEvent::Committed(outcome) => return outcome.unwrap(),
            GroupEvent::Assigned(_) => {}
            GroupEvent::Revoked => {
                member.release().await;
                assigned(member).await;
            }
        }
    }
}

/// The group, once every node shows it as stable, with the ends of all partitions and the same coordinator.
async fn shown_by_all(addresses: &[String], member: &mut GroupMember) -> GroupDescription {
    until_ok_async("every node shows the whole group", async || {
        // A member follows a coordinator that has moved only while it is polled.
        drop(timeout(Duration::ZERO, assigned(member)).await);
        let mut groups = Vec::new();
        for address in addresses {
            groups.push(described(&client_of(std::slice::from_ref(address)).await).await);
        }
        // A description leaves out the ends that a node did not report in time.
        let is_whole = groups.iter().all(|group| {
            let ends = group.partitions.iter().filter(|at| at.end == Some(0)).count();
            (&*group.state, group.lag, ends) == ("Stable", Some(0), PARTITIONS as usize)
                && group.coordinator == groups[0].coordinator
        });
        if is_whole { Ok(groups.remove(0)) } else { Err(groups) }
    })
    .await
}

#[test]
fn every_node_shows_a_group_whose_members_outlive_its_coordinator() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        // Each partition is on one node, so no node knows all their ends by itself.
        cluster.create_topic("orders", PARTITIONS, 1);
        let addresses: Vec<_> =
            cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
        let client = block_on(client_of(&addresses));
        let mut member = client.member("billing", vec!["orders".into()], "test", PATIENCE);
        let partitions = block_on(assigned(&mut member));
        assert_eq!(partitions.len(), PARTITIONS as usize);
        assert!(partitions.iter().all(|(_, position)| position.is_none()));
        // The first member creates the topic of the groups, which needs all its replicas before a node is lost.
        cluster.until_healthy();
        block_on(commit_start(&mut member, &partitions));
        until_ok("every node has listed its groups", || {
            let listed = block_on(client.groups()).unwrap();
            let counts = (listed.groups.len(), listed.missing.len());
            if counts == (1, 0) { Ok(()) } else { Err(counts) }
        });
        let before = block_on(shown_by_all(&addresses, &mut member));
        cluster.crash(before.coordinator as usize);
        block_on(async {
            let mut partitions = Vec::new();
            let group = until_ok_async("the member has joined another coordinator", async || {
                if let Ok(again) = timeout(Duration::ZERO, assigned(&mut member)).await {
                    partitions = again;
                }
                let group = described(&client).await;
                let has_joined = !partitions.is_empty() && group.state == "Stable";
                if has_joined { Ok(group) } else { Err(group) }
            })
            .await;
            assert_eq!(partitions.len(), PARTITIONS as usize);
            assert!(partitions.iter().all(|(_, position)| *position == Some(Offset(0))));
            assert_ne!(group.coordinator, before.coordinator);
            assert_eq!(group.members[0].id, before.members[0].id, "it has kept its id");
            member.leave().await;
            until_async("it has left", async || described(&client).await.members.is_empty()).await;
        });
    });
}

#[test]
fn a_member_joins_even_if_it_is_never_waited_for_long() {
    simulate(|| {
        let cluster = Cluster::start(1);
        cluster.create_topic("orders", 1, 1);
        let addresses: Vec<_> =
            cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let client = client_of(&addresses).await;
            let mut member = client.member("billing", vec!["orders".into()], "test", PATIENCE);
            let look = async || timeout(Duration::ZERO, member.next()).await;
            let event = until_ok_async("it has joined", look).await.unwrap();
            assert!(matches!(event, GroupEvent::Assigned(partitions) if partitions.len() == 1));
        });
    });
}

#[test]
fn a_deleted_topic_keeps_no_member_from_the_others() {
    simulate(|| {
        let cluster = Cluster::start(1);
        cluster.create_topic("orders", 1, 1);
        let addresses: Vec<_> =
            cluster.nodes().map(|(_, node)| node.rpc_addr().to_string()).collect();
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
            let group = "billing".into();
            let id = "from an earlier connection".into();
            let again = JoinAs { group, topics, id, ..JoinAs::default() };
            let (requests, to_node) = mpsc::channel(1);
            requests.send(MemberRequest { request: Some(Request::Member(again)) }).await.unwrap();
            let mut groups =
                GroupsClient::connect(format!("http://{}", addresses[0])).await.unwrap();
            let joined = groups.join(ReceiverStream::new(to_node)).await;
            let mut events = joined.unwrap().into_inner();
            let event = events.message().await.unwrap().unwrap().event;
            let Some(Event::Assigned(assigned)) = event else { panic!("{event:?}") };
            assert_eq!(assigned.partitions.len(), 1);
        });
    });
}

#[test]
fn positions_do_not_outlive_a_topic_that_was_created_anew_while_no_coordinator_ran() {
    simulate(|| {
        let mut cluster = Cluster::start(1);
        cluster.create_topic("orders", 1, 1);
        let at =
            |topic: &str| PartitionPosition { topic: topic.into(), partition: 0, offset: Some(5) };
        cluster.until("the group has positions", |cluster| {
            block_on(cluster.client(1).groups().commit("billing", vec![at("log"), at("orders")]))
                .is_ok()
        });
        block_on(cluster.node(1).tree().remove(&cluster.node(1).path("coordinator"))).unwrap();
        block_on(cluster.admin(1).delete_topic(DeleteTopicRequest { name: "orders".into() }))
            .unwrap();
        cluster.create_topic("orders", 1, 1);
        cluster.crash(1);
        cluster.restart_unsettled(1);
        let group = cluster.until_some("the group has a coordinator", |cluster| {
            block_on(cluster.client(1).groups().describe("billing")).ok()
        });
        assert_eq!(group.partitions.iter().map(|at| &*at.topic).collect::<Vec<_>>(), ["log"]);
    });
}

#[test]
fn an_offsets_partition_without_a_leader_hides_no_other_group() {
    simulate(|| {
        let cluster = Cluster::start(1);
        let start = PartitionPosition { topic: "log".into(), partition: 0, offset: Some(0) };
        cluster.until("the group exists", |cluster| {
            block_on(cluster.client(1).groups().commit("billing", vec![start.clone()])).is_ok()
        });
        cluster.until_healthy();
        let other = (partition_of_group("billing", OFFSETS_PARTITIONS) + 1) % OFFSETS_PARTITIONS;
        let node = cluster.node(1);
        let replica = node.path(&format!("partitions/__consumer_offsets/{other}"));
        block_on(node.tree().quarantine(&replica, "a test")).unwrap();
        cluster.until("the node says that its list is incomplete", |cluster| {
            block_on(cluster.client(1).groups().list()).is_err()
        });

        let client = block_on(client_of(&[node.rpc_addr().to_string()]));
        let listed = block_on(client.groups()).unwrap();
        assert_eq!((listed.groups.len(), listed.missing.len()), (1, 1));
    });
}

#[test]
fn a_replica_that_is_out_of_service_gives_no_lag() {
    simulate(|| {
        let cluster = Cluster::start(3);
        let start = PartitionPosition { topic: "log".into(), partition: 0, offset: Some(0) };
        let client = block_on(client_of(&[cluster.node(1).rpc_addr().to_string()]));
        let commit = client.ask_group(PATIENCE, async |groups| {
            groups.commit("billing", vec![start.clone()]).await
        });
        block_on(commit).unwrap();
        let lag = || block_on(described(&client)).partitions[0].lag;
        cluster.until("the lag is known", |_| lag() == Some(0));
        for (_, node) in cluster.nodes() {
            block_on(node.tree().quarantine(&node.path("partitions/log/0"), "a test")).unwrap();
        }
        cluster.until("the lag is unknown", |_| lag().is_none());
    });
}
