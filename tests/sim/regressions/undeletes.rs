//! Regression scripts for topics that are kept after their deletion, and whose names pass to other topics.

use super::{Regression, TOPIC, admin, append, restart};
use crate::cluster::{Cluster, rpc_address, status};
use crate::faults::network::{links_of, set_delay};
use crate::{read, story};
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::Machine;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

pub static ALL: &[Regression] = &[
    Regression {
        name: "read-while-a-name-changes-hands",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(read_while_a_name_changes_hands(cluster)),
    },
    Regression {
        name: "start-while-a-name-changes-hands",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(start_while_a_name_changes_hands(cluster)),
    },
    Regression {
        name: "compact-and-check-after-an-undelete",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(compact_and_check_after_an_undelete(cluster)),
    },
];

/// The node whose replicas fall behind its catalogue.
const SLOW: usize = 3;

/// Keeps deleted topics for longer than any jump of a clock.
pub async fn set_grace(cluster: &Cluster) {
    let grace = pb::DeletionGrace { grace_ms: 365 * 24 * 60 * 60 * 1000 };
    let set = async |mut admin: Admin| admin.set_deletion_grace(grace).await;
    cluster.administer("the grace period is set", set).await;
}

pub async fn delete(name: &str) {
    admin(1).await.delete_topic(pb::DeleteTopicRequest { name: name.into() }).await.unwrap();
}

pub async fn id_of(name: &str) -> u32 {
    let request = pb::DescribeTopicRequest { name: name.into() };
    admin(1).await.describe_topic(request).await.unwrap().id
}

async fn create(name: &str, partitions: u32) {
    let request = pb::CreateTopicRequest { name: name.into(), partitions, ..Default::default() };
    admin(1).await.create_topic(request).await.unwrap();
}

/// Creates a topic with one record, and returns its id.
async fn create_predecessor(cluster: &Cluster) -> u32 {
    set_grace(cluster).await;
    create(TOPIC, 1).await;
    append(cluster, 1, 0, 10).await;
    cluster.until_whole().await;
    id_of(TOPIC).await
}

/// Replaces that topic by an empty one, and waits until the catalogue of [`SLOW`] says so.
async fn replace_predecessor() {
    delete(TOPIC).await;
    create(TOPIC, 1).await;
    admin(SLOW).await.list_deleted_topics(pb::ListDeletedTopicsRequest {}).await.unwrap();
}

/// A node is still busy with the replicas of a large topic. It must not serve a name from the replica of the topic that
/// had the name before.
async fn read_while_a_name_changes_hands(cluster: &Cluster) {
    const DISK_DELAY: Duration = Duration::from_millis(500);
    let id = create_predecessor(cluster).await;
    Machine::new(SLOW).set_disk_delay(DISK_DELAY);
    let large = create("large", 50);
    let read_replaced = async {
        sleep(DISK_DELAY * 2).await;
        replace_predecessor().await;
        assert!(!hidden_directory(id).exists(), "the node has renamed its replica too soon");
        read::read(&rpc_address(SLOW), TOPIC, 0).await
    };
    let ((), copy) = tokio::join!(large, read_replaced);
    if copy.is_some_and(|copy| !copy.values.is_empty()) {
        story::broken("a new topic has no record of its predecessor", format!("n{SLOW} has one"));
    }
    Machine::new(SLOW).set_disk_delay(Duration::ZERO);
    cluster.until_whole().await;
}

fn hidden_directory(id: u32) -> PathBuf {
    Machine::new(SLOW).directory().join(format!("data/partitions/deleted~{id}"))
}

/// A node starts with a catalogue in which a new replica needs the name of one that it has not renamed yet. It must
/// still create that replica, although it creates later ones while it catches up.
async fn start_while_a_name_changes_hands(cluster: &Cluster) {
    const LINK_DELAY: Duration = Duration::from_millis(200);
    const LATER_TOPICS: usize = 15;
    // A file in the place of the directory makes the rename fail.
    let obstacle = hidden_directory(create_predecessor(cluster).await);
    std::fs::write(&obstacle, "").unwrap();
    replace_predecessor().await;
    // An election saves the commit index, up to which a restarted node applies its catalogue.
    let term = status(SLOW).await.unwrap().controller_term;
    for node in cluster.nodes_except(&[SLOW]) {
        restart(cluster, node);
    }
    let elected = async || match status(SLOW).await? {
        now if now.controller_term > term && now.controller_leader != 0 => Ok(()),
        _ => Err("the term is the same".into()),
    };
    cluster.retry("the controller has another leader", elected).await;

    cluster.hold(SLOW);
    std::fs::remove_file(obstacle).unwrap();
    cluster.create_topic("later", 1, &[]).await;
    set_delay(&links_of(cluster, SLOW), LINK_DELAY);
    cluster.release(SLOW);
    for number in 0..LATER_TOPICS {
        create(&format!("later-{number}"), 1).await;
        sleep(LINK_DELAY / 2).await;
    }
    set_delay(&links_of(cluster, SLOW), Duration::ZERO);
    cluster.until_whole().await;
    let replica = Machine::new(SLOW).directory().join(format!("data/partitions/{TOPIC}/0"));
    assert!(replica.exists(), "the new topic has no replica on n{SLOW}");
}

/// A node is still renaming its replica when the undelete returns. A request for all replicas must reach that one too.
async fn compact_and_check_after_an_undelete(cluster: &Cluster) {
    set_grace(cluster).await;
    cluster.create_topic(TOPIC, 1, &[("cleanup", "compact")]).await;
    cluster.until_whole().await;
    let delete_and_undelete = async || {
        Machine::new(SLOW).set_disk_delay(Duration::ZERO);
        delete(TOPIC).await;
        sleep(Duration::from_secs(5)).await;
        Machine::new(SLOW).set_disk_delay(Duration::from_millis(20));
        let request = pb::UndeleteTopicRequest { name: TOPIC.into(), ..Default::default() };
        admin(1).await.undelete_topic(request).await.unwrap();
    };

    delete_and_undelete().await;
    let request = pb::CompactTopicRequest { name: TOPIC.into() };
    let replicas = admin(1).await.compact_topic(request).await.unwrap().replicas;
    assert!(replicas.iter().all(|it| it.compaction.is_some()), "{replicas:?}");

    delete_and_undelete().await;
    let request =
        pb::CheckReplicasRequest { topic: TOPIC.into(), start: true, ..Default::default() };
    let replicas = admin(1).await.check_replicas(request).await.unwrap().replicas;
    assert!(replicas.iter().all(|it| it.serving && !it.check.is_empty()), "{replicas:?}");
    Machine::new(SLOW).set_disk_delay(Duration::ZERO);
}
