//! Scripts in which a node is cut off from the majority, and must not act on its outdated state.

use crate::cluster::{
    Cluster, connect, is_not_found, machine_of, rpc_address, status, unless_it_exists,
};
use crate::faults::network::{isolate, set_cut};
use crate::kafka::{Client, Target, topic_name};
use crate::regressions::{TOPIC, append, leader_of, restart};
use crate::rights::client_options;
use crate::story;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, ClusterClient, ClusterOptions};
use duramen_sim::Machine;
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use std::fmt::Debug;
use std::time::Duration;
use tokio::time::sleep;
use tonic::Code;

/// Stands for the end of a partition in `ListOffsets`.
const LATEST: i64 = -1;

/// A leader resumes after the others have elected a successor. It must not report its old end.
///
/// The request is Kafka's, because a linearizable read by gRPC already fails when it confirms the catalogue.
pub async fn read_at_a_deposed_leader(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    let deposed = leader_of(cluster, TOPIC).await;
    append(cluster, deposed, 0, 10).await;
    Machine::new(deposed).pause();
    isolate(cluster, deposed, true);
    let other = deposed % 3 + 1;
    let end = append(cluster, other, 0, 10).await;
    Machine::new(deposed).resume();

    // The client asks the deposed leader first. After an error it gets a new route from the other node.
    let target = Target::Partition(TOPIC, 0);
    let mut client = Client::through(move || other);
    client.route(target.clone(), deposed);
    let partition = ListOffsetsPartition::default().with_timestamp(LATEST);
    let topic =
        ListOffsetsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
    let request =
        ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    let response =
        client.ask(&target, (4, request), |it| it.topics[0].partitions[0].error_code).await;
    assert_eq!(response.unwrap().topics[0].partitions[0].offset, end as i64, "the partition's end");
    isolate(cluster, deposed, false);
}

/// A leader loses its followers just before it would stop its timer. It must keep ticking, and step down.
pub async fn idle_leader_loses_its_followers(cluster: &Cluster) {
    // A leader stops its timer after three idle election timeouts, and steps down after at most two without a majority.
    let settings = cluster.shape.settings().cluster;
    let election_timeout = settings.tick * settings.election_ticks;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let leader = leader_of(cluster, TOPIC).await;
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    append(cluster, leader, 0, 10).await;
    sleep(election_timeout * 27 / 10).await;
    for follower in followers {
        cluster.hold(follower);
    }
    sleep(election_timeout * 3).await;
    let described = connect(leader, client_options()).await.unwrap().describe(TOPIC).await.unwrap();
    assert_ne!(described.partitions[0].role, "leader", "the role of a replica without a majority");
    for follower in followers {
        cluster.release(follower);
    }
}

/// A node that does not know a job's shard yet must not report that the job is gone.
pub async fn job_settled_at_a_node_that_is_behind(cluster: &Cluster) {
    const NAMESPACE: &str = "mail";
    isolate(cluster, 3, true);
    let enqueue = async || {
        let mut queue = connect(1, client_options()).await?.queue();
        let request = pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards: 1 };
        let created = queue.create_namespace(request).await;
        unless_it_exists(created).map_err(|error| error.to_string())?;
        let job = pb::QueueMessage { queue: "welcome".into(), ..Default::default() };
        let request = pb::EnqueueRequest { namespace: NAMESPACE.into(), messages: vec![job] };
        queue.enqueue(request).await.map_err(|error| error.to_string())
    };
    let id = cluster.retry("a job is added", enqueue).await.messages.remove(0).id;
    let verdict = Some(pb::settled_message::Verdict::Done(true));
    let done = pb::SettledMessage { id, verdict, ..Default::default() };
    let mut queue = connect(3, client_options()).await.unwrap().queue();
    assert_unavailable(queue.settle(pb::SettleRequest { messages: vec![done] }).await);
    isolate(cluster, 3, false);
}

/// The only replica of a table confirms its own leadership. Its node must not serve the table after the others have
/// deleted it.
pub async fn deleted_table_at_a_node_that_is_behind(cluster: &Cluster) {
    let values = [("cleanup", "compact"), ("key_index", "true")];
    let values = values.map(|(key, value)| (key.into(), value.into())).into();
    let create = pb::CreateTopicRequest {
        name: TOPIC.into(),
        partitions: 1,
        replication_factor: 1,
        settings: Some(pb::TopicSettings { values }),
    };
    cluster.admin().await.unwrap().create_topic(create).await.unwrap();
    let behind = leader_of(cluster, TOPIC).await;
    let client = connect(behind, client_options()).await.unwrap();
    let record =
        pb::Record { key: Some("key".into()), value: Some("value".into()), ..Default::default() };
    let put = pb::PutKeyRequest { topic: TOPIC.into(), record: Some(record), ..Default::default() };
    let store = async || client.keys().put_key(put.clone()).await.map_err(|it| it.to_string());
    cluster.retry("a key is stored", store).await;

    isolate(cluster, behind, true);
    let delete = async || {
        let mut admin = connect(behind % 3 + 1, client_options()).await?.admin();
        match admin.delete_topic(pb::DeleteTopicRequest { name: TOPIC.into() }).await {
            Err(error) if !is_not_found(&error) => Err(error.to_string()),
            _ => Ok(()),
        }
    };
    cluster.retry("the table is deleted", delete).await;
    let keys = vec!["key".into()];
    let get = pb::GetKeysRequest { topic: TOPIC.into(), keys, ..Default::default() };
    assert_unavailable(client.keys().get_keys(get).await);
    assert_unavailable(client.keys().put_key(put).await);
    isolate(cluster, behind, false);
}

/// A leader restarts with a catalogue that still lists a replica that it has removed, and reaches only that replica. It
/// must not make it a voter again, because the replica's node deletes it as soon as it has caught up.
pub async fn removed_replica_at_a_stale_leader(cluster: &Cluster) {
    /// Long enough for gossip to declare a node dead.
    const FAILURE_DETECTION_TIME: Duration = Duration::from_secs(20);
    /// Long enough to connect, add a learner and promote it.
    const PROMOTION_TIME: Duration = Duration::from_secs(5);

    cluster.note_few_replicas();
    cluster.create_replicated_topic(TOPIC, 1, 3, &[]).await;
    cluster.until_whole().await;
    // An election saves the commit index, up to which a restarted node applies its catalogue.
    for node in cluster.nodes() {
        restart(cluster, node);
    }
    cluster.until_whole().await;
    let removed = replicas_known_to(1).await.unwrap().into_iter().max().unwrap();
    isolate(cluster, removed, true);
    sleep(FAILURE_DETECTION_TIME).await;

    let shrink =
        pb::AlterTopicRequest { name: TOPIC.into(), replication_factor: 1, ..Default::default() };
    connect(1, client_options()).await.unwrap().admin().alter_topic(shrink).await.unwrap();
    let last_replica = async || match replicas_known_to(1).await?[..] {
        [node] => Ok(node),
        ref several => Err(format!("the replicas are on {several:?}")),
    };
    let leader = cluster.retry("one replica is left", last_replica).await;

    isolate(cluster, leader, true);
    set_cut((leader, removed), false);
    set_cut((removed, leader), false);
    story::forget_logged();
    restart(cluster, leader);
    story::until_logged("membership change").await;
    sleep(PROMOTION_TIME).await;

    isolate(cluster, removed, false);
    isolate(cluster, leader, true);
    story::until_logged("a replica leaves this node").await;
    isolate(cluster, leader, false);
    append(cluster, leader, 0, 10).await;
}

/// The controller rejects a removed node with `NOT_FOUND`. That node's client must not be told that the topic is gone.
pub async fn deletion_at_a_removed_node(cluster: &Cluster) {
    const REMOVED: usize = 4;
    cluster.create_topic(TOPIC, 1, &[]).await;
    cluster.until_whole().await;
    let mut at_removed = connect(REMOVED, client_options()).await.unwrap().admin();
    let remove = pb::RemoveNodeRequest { node: format!("n{REMOVED}"), force: false };
    connect(1, client_options()).await.unwrap().admin().remove_node(remove).await.unwrap();
    assert_unavailable(
        at_removed.delete_topic(pb::DeleteTopicRequest { name: TOPIC.into() }).await,
    );
    cluster.retire(REMOVED);
}

/// Only a follower of a partition is left. A client that connects to a node without a replica must still find it.
pub async fn description_by_the_last_replica(cluster: &Cluster) {
    cluster.create_replicated_topic(TOPIC, 1, 3, &[]).await;
    let leader = leader_of(cluster, TOPIC).await;
    let replicas = replicas_known_to(leader).await.unwrap();
    let follower = replicas.iter().copied().find(|node| *node != leader).unwrap();
    for node in [leader, follower] {
        cluster.hold(node);
    }
    let address = rpc_address(cluster.nodes_except(&replicas)[0]);
    let client = ClusterClient::connect(&[address], ClusterOptions::default(), None).await.unwrap();
    assert_eq!(client.describe(TOPIC).await.unwrap().partitions.len(), 1);
    for node in [leader, follower] {
        cluster.release(node);
    }
}

/// Returns the machines that have a replica of the topic's first partition, according to `node`.
async fn replicas_known_to(node: usize) -> Result<Vec<usize>, String> {
    let status = status(node).await?;
    let topic = status.topics.iter().find(|topic| topic.name == TOPIC).ok_or("it is not listed")?;
    let replicas = topic.partitions[0].replicas.iter();
    Ok(replicas.map(|replica| machine_of(&status, replica.node)).collect())
}

#[track_caller]
fn assert_unavailable<T: Debug>(response: Result<T, ClientError>) {
    let error = response.expect_err("a node that is cut off cannot know the response");
    assert_eq!(error.code(), Some(Code::Unavailable), "{error}");
}
