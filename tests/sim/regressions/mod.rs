//! Faults that the swarm has found, each as a short script. A seed of the swarm holds only for one build; these hold for
//! all. `cargo test` runs them. The rules that always hold, such as that nothing is quarantined, apply here too.

mod availability;
mod bandwidth;
mod operations;
pub mod outages;
mod placement;
mod power_cuts;
mod records;
mod retention;
mod services;
mod stale_nodes;
pub mod stalls;
mod tiering;
mod tokens;
pub mod undeletes;

use crate::cluster::{ANSWER_MAX, Cluster, connect, machine_of, rpc_address};
use crate::faults::{isolate, until};
use crate::node::{self, Excuse, Port};
use crate::plan::Shape;
use crate::rights::client_options;
use crate::workloads::Step;
use crate::{connection, read, story};
use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{
    Admin, Answer, ClientError, ClusterClient, ClusterOptions, Partitioning, ProducerOptions,
    Target,
};
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::{Machine, PowerCutDataLoss, SimulatedDiskFault};
use futures_util::future::join_all;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

pub struct Regression {
    pub name: &'static str,
    /// They form a cluster before the script begins.
    pub nodes: usize,
    /// A script that aims at a sync or rename takes the seed as its number.
    pub seeds: RangeInclusive<u64>,
    pub script: fn(&Rc<Cluster>, u32) -> Step<'_>,
}

impl Regression {
    pub fn shape(&self) -> Shape {
        let mut shape = Shape::plain(self.nodes);
        shape.has_store = tiering::ALL.iter().any(|script| script.name == self.name);
        shape.is_secure = placement::SECURE_SCRIPTS.contains(&self.name);
        shape
    }
}

static GENERAL: &[Regression] = &[
    Regression {
        name: "outage-of-a-majority",
        nodes: 3,
        seeds: 1..=8,
        script: |cluster, seed| Box::pin(outages::outage(cluster, seed)),
    },
    Regression {
        name: "outage-of-a-single-node",
        nodes: 1,
        seeds: 6..=8,
        script: |cluster, seed| Box::pin(outages::outage(cluster, seed)),
    },
    Regression {
        name: "one-disk-stalls",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(stalls::one_disk_stalls(cluster, seed)),
    },
    Regression {
        name: "all-disks-stall",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, seed| Box::pin(stalls::all_disks_stall(cluster, seed)),
    },
    Regression {
        name: "backup-with-a-stalled-disk",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stalls::backup_with_a_stalled_disk(cluster)),
    },
    Regression {
        name: "backup-from-hanging-reads",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stalls::backup_from_hanging_reads(cluster)),
    },
    Regression {
        name: "rolling-restart",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(outages::rolling_restart(cluster)),
    },
    Regression {
        name: "settings-change",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(crate::settings_changes::unnoticed(cluster)),
    },
    Regression {
        name: "kill-while-a-replica-is-removed",
        nodes: 1,
        seeds: 4..=12,
        script: |cluster, step| Box::pin(kill_while_a_replica_is_removed(cluster, step)),
    },
    Regression {
        name: "power-cut-while-the-first-node-joins",
        nodes: 1,
        seeds: 7..=12,
        script: |cluster, step| Box::pin(power_cut_while_the_first_node_joins(cluster, step)),
    },
    Regression {
        name: "power-cut-after-a-kill-at-the-first-start",
        nodes: 1,
        seeds: 1..=25,
        script: |cluster, _| Box::pin(power_cut_after_a_kill_at_the_first_start(cluster)),
    },
    Regression {
        name: "new-topic-beside-a-wrong-address",
        nodes: 1,
        seeds: 1..=3,
        script: |cluster, _| Box::pin(new_topic_beside_a_wrong_address(cluster)),
    },
    Regression {
        name: "full-disk-while-founding",
        nodes: 1,
        seeds: 5..=14,
        script: |cluster, step| Box::pin(full_disk_while_founding(cluster, step)),
    },
    Regression {
        name: "full-disk-while-joining",
        nodes: 1,
        seeds: 7..=17,
        script: |cluster, step| Box::pin(full_disk_at_the_first_start(cluster, step)),
    },
    Regression {
        name: "full-disk-at-a-start",
        nodes: 1,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(full_disk_at_a_start(cluster)),
    },
    Regression {
        name: "snapshot",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(snapshot(cluster, None)),
    },
    Regression {
        name: "snapshot-on-a-full-disk",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(snapshot(cluster, Some(SimulatedDiskFault::Full))),
    },
    Regression {
        name: "retention-of-an-uncommitted-entry",
        nodes: 2,
        seeds: 1..=3,
        script: |cluster, _| Box::pin(retention_of_an_uncommitted_entry(cluster)),
    },
    Regression {
        name: "retention-after-a-full-disk",
        nodes: 5,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(retention_after_a_full_disk(cluster)),
    },
    Regression {
        name: "all-disks-full",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(all_disks_full(cluster)),
    },
    Regression {
        name: "leader-with-an-old-catalogue",
        nodes: 2,
        seeds: 1..=6,
        script: |cluster, _| Box::pin(leader_with_an_old_catalogue(cluster)),
    },
    Regression {
        name: "hung-leader-wakes",
        nodes: 1,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(hung_leader_wakes(cluster)),
    },
    Regression {
        name: "new-topic-at-a-node-that-is-behind",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(new_topic_at_a_node_that_is_behind(cluster)),
    },
    Regression {
        name: "producer-at-a-node-that-starts-cut-off",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(producer_at_a_node_that_starts_cut_off(cluster)),
    },
    Regression {
        name: "power-cut-of-a-joining-node",
        nodes: 1,
        seeds: 1..=16,
        script: |cluster, seed| Box::pin(power_cuts::of_a_joining_node(cluster, seed)),
    },
    Regression {
        name: "power-cut-of-busy-partitions",
        nodes: 1,
        seeds: 1..=4,
        script: |cluster, seed| Box::pin(power_cuts::of_busy_partitions(cluster, seed)),
    },
    Regression {
        name: "power-cut-that-only-followers-survive",
        nodes: 3,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(power_cuts::that_only_followers_survive(cluster)),
    },
    Regression {
        name: "read-at-a-deposed-leader",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_nodes::read_at_a_deposed_leader(cluster)),
    },
    Regression {
        name: "idle-leader-loses-its-followers",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_nodes::idle_leader_loses_its_followers(cluster)),
    },
    Regression {
        name: "job-settled-at-a-node-that-is-behind",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_nodes::job_settled_at_a_node_that_is_behind(cluster)),
    },
    Regression {
        name: "deleted-table-at-a-node-that-is-behind",
        nodes: 3,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_nodes::deleted_table_at_a_node_that_is_behind(cluster)),
    },
    Regression {
        name: "removed-replica-at-a-leader-that-is-behind",
        nodes: 5,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_nodes::removed_replica_at_a_stale_leader(cluster)),
    },
    Regression {
        name: "deletion-at-a-removed-node",
        nodes: 4,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_nodes::deletion_at_a_removed_node(cluster)),
    },
    Regression {
        name: "description-by-the-last-replica",
        nodes: 5,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(stale_nodes::description_by_the_last_replica(cluster)),
    },
];

pub fn all() -> impl Iterator<Item = &'static Regression> {
    [
        GENERAL,
        availability::ALL,
        bandwidth::ALL,
        operations::ALL,
        placement::ALL,
        records::ALL,
        retention::ALL,
        services::ALL,
        tiering::ALL,
        tokens::ALL,
        undeletes::ALL,
    ]
    .into_iter()
    .flatten()
}

pub fn find(name: &str) -> Option<&'static Regression> {
    all().find(|regression| regression.name == name)
}

pub const TOPIC: &str = "orders";
/// Longer than the interval of housekeeping.
const RETENTION_RUNS: Duration = Duration::from_secs(7);

pub fn batch(bytes: usize) -> Bytes {
    batch_of(vec![b'x'; bytes])
}

pub fn batch_of(value: Vec<u8>) -> Bytes {
    let mut batch = BatchBuilder::new();
    batch.push(&Record::of_value(value, SystemClock::new().wall())).unwrap();
    batch.finish().unwrap().into_bytes()
}

/// Returns the end of the partition.
pub async fn append(cluster: &Cluster, node: usize, partition: u32, bytes: usize) -> u64 {
    let target = Target { topic: TOPIC.into(), partition };
    let attempt = async || {
        let mut client = connect(node, client_options()).await?;
        client.produce_once(&target, batch(bytes)).await.map_err(|error| error.to_string())
    };
    cluster.retry("a record is stored", attempt).await.base_offset.0 + 1
}

/// Waits until the cluster is whole, and returns the machine that leads the topic's first partition.
pub async fn leader_of(cluster: &Cluster, topic: &str) -> usize {
    let attempt = async || {
        let status = cluster.until_whole().await;
        let listed = status.topics.iter().find(|it| it.name == topic).ok_or("it is not listed")?;
        Ok(machine_of(&status, listed.partitions[0].leader))
    };
    cluster.retry("the topic has a leader", attempt).await
}

pub async fn expect_end(cluster: &Cluster, node: usize, partition: u32, end: u64) {
    let attempt = async || {
        let mut client = connect(node, client_options()).await?;
        read::linearizable_end(&mut client, TOPIC, partition).await.ok_or("no end".into())
    };
    assert_eq!(cluster.retry("a linearizable read", attempt).await, end);
}

async fn admin(node: usize) -> Admin {
    connect(node, client_options()).await.unwrap().admin()
}

async fn until_paused(node: usize) {
    until(ANSWER_MAX, || Machine::new(node).is_paused()).await;
}

pub fn restart(cluster: &Cluster, node: usize) {
    cluster.hold(node);
    cluster.release(node);
}

/// The next start must not take the replica for one that has lost its files.
async fn kill_while_a_replica_is_removed(cluster: &Cluster, step: u32) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    append(cluster, 1, 0, 10).await;
    let mut admin = admin(1).await;
    Machine::new(1).pause_at_disk_step(step);
    let _ = timeout(ANSWER_MAX, admin.delete_topic(pb::DeleteTopicRequest { name: TOPIC.into() }))
        .await;
    until_paused(1).await;
    let mark = Machine::new(1).directory().join("data/partitions/orders/0/replica.dropped");
    story::say(format!("the removal is under way: {}", mark.exists()));
    restart(cluster, 1);
    cluster.until_whole().await;
    assert!(!story::is_logged("a replica is not started"));
}

/// The founder is the only voter, and must elect itself although a change of the members is not applied yet.
async fn power_cut_while_the_first_node_joins(cluster: &Cluster, step: u32) {
    Machine::new(1).pause_at_disk_step(step);
    cluster.add(|_| {});
    until_paused(1).await;
    Machine::new(1).cut_power(PowerCutDataLoss::Lost);
    restart(cluster, 1);
}

/// The killed process has not synced the name `VERSION`. What the next one creates must not outlive that file.
async fn power_cut_after_a_kill_at_the_first_start(cluster: &Cluster) {
    cluster.retire(1);
    let machine = Machine::new(cluster.add(|_| {}));
    machine.pause_after_rename(2);
    until_paused(2).await;
    assert!(machine.directory().join("data/VERSION").exists());
    restart(cluster, 2);
    machine.pause_at_disk_step(1);
    until_paused(2).await;
    machine.cut_power(PowerCutDataLoss::Torn);
    restart(cluster, 2);
}

/// A node that was just registered, and cannot be reached, must not be a voter of a new partition or of the controller.
async fn new_topic_beside_a_wrong_address(cluster: &Cluster) {
    let mut admin = admin(1).await;
    cluster.add(|settings| {
        let mut wrong = settings.rpc.addr;
        wrong.set_port(Port::Closed as u16);
        settings.cluster.advertise_rpc = Some(wrong.into());
    });
    while admin.cluster_status(pb::ClusterStatusRequest {}).await.unwrap().nodes.len() < 2 {
        sleep(Duration::from_millis(1)).await;
    }
    let name = TOPIC.into();
    let partitions = 1;
    let replication_factor = 3;
    let request = pb::CreateTopicRequest { name, partitions, replication_factor, settings: None };
    admin.create_topic(request.clone()).await.unwrap();
    append(cluster, 1, 0, 10).await;
    // By now the controller has added the node as a learner, and has considered giving it a vote.
    sleep(Duration::from_secs(1)).await;
    let later = pb::CreateTopicRequest { name: "later".into(), ..request };
    let created = timeout(ANSWER_MAX, admin.create_topic(later)).await;
    assert!(matches!(created, Ok(Ok(_))), "the controller has lost its majority: {created:?}");
    cluster.retire(2);
    let request = pb::RemoveNodeRequest { node: "n2".into(), force: false };
    let remove = async |mut admin: Admin| admin.remove_node(request.clone()).await.map(drop);
    cluster.administer("n2 is removed", remove).await;
}

/// The first partition must not run before it is recorded, or a later start leaves it out.
async fn full_disk_while_founding(cluster: &Cluster, step: u32) {
    cluster.retire(1);
    full_disk_at_the_first_start(cluster, step).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    append(cluster, 2, 0, 10).await;
    restart(cluster, 2);
}

/// The node must become a member once the disk has room, without an operator.
async fn full_disk_at_the_first_start(cluster: &Cluster, step: u32) {
    let machine = Machine::new(2);
    let _excused = cluster.excuse(2, Excuse::Crashes);
    cluster.add(|_| {});
    machine.pause_at_disk_step(step);
    until_paused(2).await;
    machine.set_disk_fault(Some(SimulatedDiskFault::Full));
    machine.resume();
    sleep(Duration::from_secs(2)).await;
    machine.set_disk_fault(None);
}

/// After a power cut, the records in the journal need room in their segments.
async fn full_disk_at_a_start(cluster: &Cluster) {
    const PARTITIONS: u32 = 8;
    cluster.create_topic(TOPIC, PARTITIONS, &[]).await;
    let fill = async |partition| {
        for _ in 0..5 {
            append(cluster, 1, partition, 10_000).await;
        }
        append(cluster, 1, partition, 10_000).await
    };
    let ends = join_all((0..PARTITIONS).map(fill)).await;
    let machine = Machine::new(1);
    machine.cut_power(PowerCutDataLoss::Lost);
    machine.set_disk_fault(Some(SimulatedDiskFault::Full));
    restart(cluster, 1);
    story::until_logged("log recovery is waiting for disk space").await;
    sleep(Duration::from_secs(2)).await;
    machine.set_disk_fault(None);
    for (partition, end) in (0..).zip(ends) {
        expect_end(cluster, 1, partition, end).await;
    }
}

/// A follower gets a snapshot that no entry follows. It must serve reads, also if its disk has refused the first one.
async fn snapshot(cluster: &Cluster, trouble: Option<SimulatedDiskFault>) {
    cluster.create_topic(TOPIC, 1, &[("segment_age_max", "1s"), ("retention_age", "1s")]).await;
    append(cluster, 3, 0, 10).await;
    cluster.until_whole().await;
    isolate(cluster, 3, true);
    let end = append(cluster, 1, 0, 10).await;
    sleep(2 * RETENTION_RUNS).await;
    Machine::new(3).set_disk_fault(trouble);
    isolate(cluster, 3, false);
    // Unless the full disk has refused a new term before.
    let _ = timeout(
        ANSWER_MAX,
        story::until_logged("the log is reset to where the leader's log begins"),
    )
    .await;
    sleep(Duration::from_secs(1)).await;
    Machine::new(3).set_disk_fault(None);
    let attempt = async || {
        let described = connect(3, client_options()).await?.describe(TOPIC).await;
        let reached = described.map_err(|error| error.to_string())?.partitions[0].high_watermark;
        let mut client = connect(3, client_options()).await?;
        let is_read = read::linearizable_end(&mut client, TOPIC, 0).await.is_some();
        (reached == end && is_read).then_some(()).ok_or(format!("it is at {reached}"))
    };
    cluster.retry("the follower serves a linearizable read", attempt).await;
}

/// A new leader's first entry has no offset. Retention must keep it until the only follower has it.
async fn retention_of_an_uncommitted_entry(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[("segment_age_max", "1s"), ("retention_age", "1s")]).await;
    append(cluster, 1, 0, 10).await;
    let status = cluster.until_whole().await;
    let topic = status.topics.iter().find(|topic| topic.name == TOPIC).unwrap();
    let old = topic.partitions[0].leader as usize;
    let request =
        pb::TransferLeaderRequest { topic: TOPIC.into(), partition: 0, to: String::new() };
    let mut admin = admin(old).await;
    Machine::new(old).set_disk_delay(Duration::from_millis(100));
    let new = 3 - old as u32;
    let mut client = connect(3 - old, client_options()).await.unwrap();
    let elected = async {
        while client.describe(TOPIC).await.unwrap().partitions[0]
            .leader
            .as_ref()
            .is_none_or(|it| it.node != new)
        {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let transfer = async {
        let _ = admin.transfer_leader(request).await;
        std::future::pending().await
    };
    tokio::select! { () = elected => {}, () = transfer => {} }
    Machine::new(old).cut_power(PowerCutDataLoss::Lost);
    cluster.hold(old);
    sleep(RETENTION_RUNS).await;
    cluster.release(old);
    append(cluster, 1, 0, 10).await;
}

/// A refused append must not make a replica forget what is committed, because retention goes on removing that. The
/// replica then leads, and its only follower needs a snapshot. Two further nodes keep the controller's majority, without
/// which retention waits.
async fn retention_after_a_full_disk(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[("segment_age_max", "1s"), ("retention_age", "15s")]).await;
    let status = cluster.until_whole().await;
    let topic = status.topics.iter().find(|topic| topic.name == TOPIC).unwrap();
    let leader = machine_of(&status, topic.partitions[0].leader);
    let replicas = topic.partitions[0].replicas.iter().map(|it| machine_of(&status, it.node));
    let followers: Vec<_> = replicas.filter(|node| *node != leader).collect();
    let [behind, other] = followers[..] else { panic!("the followers are {followers:?}") };
    isolate(cluster, behind, true);
    append(cluster, leader, 0, 10).await;
    let mut client = connect(leader, client_options()).await.unwrap();
    isolate(cluster, other, true);
    Machine::new(leader).set_disk_fault(Some(SimulatedDiskFault::Full));
    client.produce_once(&Target::topic(TOPIC), batch(200_000)).await.unwrap_err();
    story::until_logged("the partition rejects writes").await;
    Machine::new(leader).set_disk_fault(None);
    story::until_logged("retention removed segments").await;
    sleep(RETENTION_RUNS).await;
    isolate(cluster, behind, false);
    isolate(cluster, other, true);
    append(cluster, leader, 0, 10).await;
    isolate(cluster, other, false);
}

/// Full replicas stand for election too. None of them may keep the others from working once a majority has room.
async fn all_disks_full(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    let status = cluster.until_whole().await;
    let topic = status.topics.iter().find(|topic| topic.name == TOPIC).unwrap();
    let leader = machine_of(&status, topic.partitions[0].leader);
    append(cluster, leader, 0, 10).await;
    let mut client = connect(leader, client_options()).await.unwrap();
    (1..=3).for_each(|node| Machine::new(node).set_disk_fault(Some(SimulatedDiskFault::Full)));
    client.produce_once(&Target::topic(TOPIC), batch(200_000)).await.unwrap_err();
    sleep(2 * RETENTION_RUNS).await;
    for node in (1..=3).filter(|node| *node != leader) {
        Machine::new(node).set_disk_fault(None);
    }
    let end = append(cluster, leader % 3 + 1, 0, 200_000).await;
    Machine::new(leader).set_disk_fault(None);
    expect_end(cluster, leader, 0, end).await;
}

/// After a start a node applies its catalogue only as far as it knows it to be committed. A leader there must not remove
/// the replicas that were added since.
async fn leader_with_an_old_catalogue(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 16, &[]).await;
    cluster.until_whole().await;
    // An election writes the commit index.
    (1..=2).for_each(|node| restart(cluster, node));
    cluster.until_whole().await;
    cluster.add(|_| {});
    cluster.until_whole().await;
    story::forget_logged();
    (1..=3).for_each(|node| restart(cluster, node));
    cluster.until_whole().await;
    assert!(!story::is_logged("membership change"));
}

/// The actor on the thread that was given up must not take its successor's leadership with it.
async fn hung_leader_wakes(cluster: &Cluster) {
    const HANG: Duration = Duration::from_secs(25);
    let _excused = cluster.excuse(1, Excuse::Crashes);
    cluster.process(1).unwrap().state().fault =
        Some((duramen_supervision::Fault::Hang(HANG), "log/0/raft", 0));
    sleep(HANG + Duration::from_secs(2)).await;
    assert!(story::is_logged("abandoned and replaced a hung thread"));
}

/// "Not found" ends most clients, so a node says it only after a majority has confirmed its catalogue.
async fn new_topic_at_a_node_that_is_behind(cluster: &Cluster) {
    isolate(cluster, 3, true);
    cluster.create_topic(TOPIC, 1, &[]).await;
    assert_eq!(codes_at_node_3(TOPIC).await, ([Code::Unavailable; 6], 503));
    isolate(cluster, 3, false);
    cluster.until_whole().await;
    assert_eq!(codes_at_node_3("missing").await, ([Code::NotFound; 6], 404));
}

/// The answers to each kind of request for a topic, by gRPC and by HTTP.
async fn codes_at_node_3(name: &str) -> ([Code; 6], u16) {
    let mut client = connect(3, client_options()).await.unwrap();
    let target = Target::topic(name);
    let (mut sink, mut acks) = client.produce_stream(target.clone(), 1).await.unwrap();
    sink.send(batch(10)).await.unwrap();
    let Some(Answer::Refused { refusal, .. }) = acks.next().await.unwrap() else {
        panic!("it is stored")
    };
    let errors = [
        Some(ClientError::Refused(refusal)),
        client.produce_once(&target, batch(10)).await.err(),
        client.fetch(&target, read::from_start()).await.err(),
        client.describe(name).await.err(),
        client.admin().describe_topic(pb::DescribeTopicRequest { name: name.into() }).await.err(),
        client.admin().compact_topic(pb::CompactTopicRequest { name: name.into() }).await.err(),
    ];
    let codes = errors.map(|error| match error {
        Some(ClientError::Refused(refusal)) => refusal.code,
        other => panic!("{other:?}"),
    });
    let connection =
        connection::open(node::address(3, Port::Http), &client_options()).await.unwrap();
    let request = format!("GET /v1/topics/{name}/records");
    (codes, connection::http(connection, &request, "").await.unwrap().0)
}

/// The node's metadata is incomplete, and it is the only one to which the client has a connection.
async fn producer_at_a_node_that_starts_cut_off(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    cluster.until_whole().await;
    isolate(cluster, 3, true);
    restart(cluster, 3);
    sleep(Duration::from_secs(1)).await;
    let addresses = [3, 1, 2].map(rpc_address);
    let client = ClusterClient::connect(&addresses, ClusterOptions::default(), None).await.unwrap();
    let mut producer = client.producer(TOPIC, ProducerOptions::default());
    producer.send(Partitioning::Partition(0), batch(10)).await.unwrap().await.unwrap();
    isolate(cluster, 3, false);
}
