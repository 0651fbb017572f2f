//! Regression scripts for operators' actions and access control.

use super::{RETENTION_RUNS, Regression, TOPIC, append, restart};
use crate::cluster::{Cluster, connect};
use crate::faults::{FULL_DISK_FREE_BYTES, INJECTED, isolate};
use crate::node::{self, Excuse, Port};
use crate::operator::nodes::decommission;
use crate::operator::tracked_topic::TrackedTopic;
use crate::operator::{Action, OperatorPlan};
use crate::recovery::RecoveryPlan;
use crate::rights::{self, STALE_AFTER, application_options, client_options};
use crate::{connection, story};
use duramen::testing::Chance;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::Machine;
use duramen_supervision::Fault;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::sleep;

pub static ALL: &[Regression] = &[
    Regression {
        name: "schema-before-the-bootstrap",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(schema_before_the_bootstrap(cluster)),
    },
    Regression {
        name: "stale-policy-after-a-pause",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_policy_after_a_pause(cluster)),
    },
    Regression {
        name: "stale-policy-after-a-panic",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_policy_after_a_panic(cluster)),
    },
    Regression {
        name: "certificates-are-replaced",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(certificates_are_replaced(cluster, seed)),
    },
    Regression {
        name: "write-to-a-deleted-topic",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(write_to_a_deleted_topic(cluster, seed)),
    },
    Regression {
        name: "more-nodes-than-controller-voters",
        nodes: 9,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(more_nodes_than_controller_voters(cluster)),
    },
    Regression {
        name: "fewer-replicas-with-full-disks",
        nodes: 5,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(fewer_replicas_with_full_disks(cluster)),
    },
    Regression {
        name: "node-is-replaced-by-a-named-node",
        nodes: 4,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(node_is_replaced_by_a_named_node(cluster)),
    },
    Regression {
        name: "recovery-after-a-lost-tail",
        nodes: 5,
        seeds: 1..=1,
        script: |cluster, seed| {
            Box::pin(async move {
                RecoveryPlan::with_lost_tail(cluster.shape.nodes, seed.into()).run(cluster).await
            })
        },
    },
];

/// The node that the scripts cut off from the others.
const ISOLATED: usize = 3;

/// A new node's controller has a leader before its catalogue has a protocol. The registry mistook that for an old
/// cluster, and rejected schemas with an error that clients do not retry.
async fn schema_before_the_bootstrap(cluster: &Cluster) {
    const SYNC_TIME: Duration = Duration::from_millis(50);
    const REQUESTS: u32 = 160;
    Machine::new(1).set_disk_delay(SYNC_TIME);
    let node = cluster.add(|_| {});
    // Some request arrives during each sync of the node's start.
    let register = async |number: u32| {
        sleep(SYNC_TIME / 2 * number).await;
        let stream =
            connection::open(node::address(node, Port::Http), &client_options()).await.ok()?;
        connection::http(stream, "POST /subjects/early/versions", r#"{"schema":"\"int\""}"#)
            .await
            .ok()
    };
    let responses: Vec<_> =
        join_all((0..REQUESTS).map(register)).await.into_iter().flatten().collect();
    for (status, body) in &responses {
        if ![200, 429, 503, 504].contains(status) || body.contains("upgrade") {
            story::broken("an early schema can be retried", format!("{status}: {body}"));
        }
    }
    assert!(matches!(responses.last(), Some((200, _))), "the requests outlast the start");
}

async fn start_secure_cluster(cluster: &Cluster) {
    rights::secure();
    for _ in 0..3 {
        cluster.add(|_| {});
    }
    cluster.until_whole().await;
    let change = Some(pb::change_access_request::Change::Add(rights::APPLICATION_RULE.into()));
    let mut admin = connect(ISOLATED, client_options()).await.unwrap().admin();
    admin.change_access(pb::ChangeAccessRequest { change, force: true }).await.unwrap();
    assert!(is_served().await);
}

/// Returns whether the isolated node serves a request that needs an ACL, but no other node.
async fn is_served() -> bool {
    connect(ISOLATED, application_options()).await.unwrap().describe("log").await.is_ok()
}

async fn expect_stale_policy(cluster: &Cluster) {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    for _ in 0..20 {
        sleep(POLL_INTERVAL).await;
        if is_served().await {
            story::broken("an isolated node stops trusting its policy", "it serves a client");
        }
    }
    isolate(cluster, ISOLATED, false);
    let attempt = async || is_served().await.then_some(()).ok_or("not yet".into());
    cluster.retry("the node trusts its policy again", attempt).await;
}

/// If a policy expired between two attempts to confirm it, the node kept using it until the next attempt had failed.
async fn stale_policy_after_a_pause(cluster: &Cluster) {
    start_secure_cluster(cluster).await;
    Machine::new(ISOLATED).pause();
    isolate(cluster, ISOLATED, true);
    sleep(STALE_AFTER).await;
    Machine::new(ISOLATED).resume();
    expect_stale_policy(cluster).await;
}

/// A restart of the task that applies the policy made an expired policy count as confirmed.
async fn stale_policy_after_a_panic(cluster: &Cluster) {
    start_secure_cluster(cluster).await;
    isolate(cluster, ISOLATED, true);
    sleep(2 * STALE_AFTER).await;
    let _excuse = cluster.excuse(ISOLATED, Excuse::Crashes);
    let process = cluster.process(ISOLATED).unwrap();
    process.state().fault = Some((Fault::Panic(INJECTED.into()), "node/access", 0));
    expect_stale_policy(cluster).await;
}

/// A node without a replica replaced the topic id in a write that it forwarded, so a later topic of that name stored it.
async fn write_to_a_deleted_topic(cluster: &Cluster, seed: u32) {
    let chance = &mut Chance::new(seed.into());
    let topic = TrackedTopic::new("script");
    topic.create(cluster, chance).await;
    cluster.delete_topic(&topic.name()).await;
    cluster.create_replicated_topic(&topic.name(), 3, 1, &[]).await;
    cluster.until_whole().await;
    // Give all nodes time to learn the new leaders.
    sleep(Duration::from_secs(2)).await;
    for node in cluster.nodes().repeat(3) {
        if topic.produce(node, chance).await.is_ok() {
            story::broken("a write to a deleted topic fails", format!("n{node} accepts it"));
        }
    }
}

/// Nodes aborted each other's streams after a change of certificates. That caused elections, and failed forwarded writes.
async fn certificates_are_replaced(cluster: &Cluster, seed: u32) {
    start_secure_cluster(cluster).await;
    let actions = vec![Action::RenewCertificates, Action::RotateCa];
    OperatorPlan::without_faults(actions, seed.into()).run(cluster).await;
}

/// Only the controller's seven voters got the catalogue, so further nodes never served. A leaving voter also lost the
/// catalogue before it had handed over its replicas.
async fn more_nodes_than_controller_voters(cluster: &Cluster) {
    const PARTITIONS: u32 = 9;
    let count_voters = async || {
        let status = cluster.until_whole().await;
        status.nodes.iter().filter(|node| node.controller_voter).count()
    };
    cluster.create_topic(TOPIC, PARTITIONS, &[]).await;
    let mut ends = Vec::new();
    for (partition, node) in (0..PARTITIONS).zip(cluster.nodes()) {
        ends.push(append(cluster, node, partition, 10).await);
    }
    assert_eq!(count_voters().await, 7);

    decommission(cluster, 1).await;
    for node in cluster.nodes() {
        restart(cluster, node);
    }
    assert_eq!(count_voters().await, 7);
    for (partition, end) in (0..).zip(ends) {
        assert_eq!(append(cluster, 9, partition, 10).await, end + 1);
    }
}

/// Lowering the replication factor dropped healthy replicas and kept those on full disks, which stopped writes.
async fn fewer_replicas_with_full_disks(cluster: &Cluster) {
    const PARTITIONS: u32 = 5;
    let set_free_space = |bytes: Option<u64>| {
        for node in [2, 3] {
            Machine::new(node).set_free_space(bytes);
        }
    };
    cluster.create_replicated_topic(TOPIC, PARTITIONS, 5, &[]).await;
    cluster.until_whole().await;
    set_free_space(FULL_DISK_FREE_BYTES.last().copied());
    // Housekeeping measures the free space.
    sleep(RETENTION_RUNS).await;
    for replication_factor in [3, 1] {
        let request =
            pb::AlterTopicRequest { name: TOPIC.into(), replication_factor, ..Default::default() };
        let alter = async |mut admin: Admin| admin.alter_topic(request.clone()).await.map(drop);
        cluster.administer("the replication factor is lowered", alter).await;
        cluster.until_replicated().await;
        for partition in 0..PARTITIONS {
            append(cluster, 1, partition, 10).await;
        }
    }
    set_free_space(None);
}

/// The command failed if the controller's own repairs had already given one of the replicas to the replacement.
async fn node_is_replaced_by_a_named_node(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 24, &[]).await;
    cluster.until_whole().await;
    cluster.retire(4);
    let is_dead = async || {
        let nodes = crate::cluster::status(1).await?.nodes;
        let is_dead = nodes.iter().any(|node| node.name == "n4" && node.presence == "dead");
        is_dead.then_some(()).ok_or("not yet".into())
    };
    cluster.retry("n4 counts as dead", is_dead).await;
    // Slow commits let the repairs overtake the command.
    for node in cluster.nodes() {
        Machine::new(node).set_disk_delay(Duration::from_millis(50));
    }
    let request = pb::ReplaceNodeRequest { dead: "n4".into(), replacement: "n3".into() };
    connect(1, client_options()).await.unwrap().admin().replace_node(request).await.unwrap();
}
