//! A mirror is a read-only copy, with the same offsets and batches as its source. It resumes
//! after either node was down, passes holes, and stops with a reason if the source is a different one.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::{on_a_system, settings, silent};
use crate::holes;
use duramen::node::{MirrorPlan, Node, NodeError, Surroundings};
use duramen::testing::{TestNode, until_async};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_client::wire::pb::duramen::v1::{
    AlterTopicRequest, CreateTopicRequest, DeleteTopicRequest,
};
use duramen_client::{
    Bearer, Client, ClientError, ClientOptions, ClusterClient, ClusterOptions, Consistency,
    FetchOptions, Partitioning, Position, ProducerOptions, Target,
};
use duramen_model::{Offset, TopicName};
use duramen_ops::data_dir::DataDirError;
use duramen_ops::settings::ByteSize;
use duramen_supervision::State;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const GRACE: Duration = Duration::from_secs(2);

fn try_mirror(directory: &Path, from: &str, topic: &str) -> Result<Node, NodeError> {
    let topic = TopicName::new(topic).unwrap();
    let token = Bearer::default();
    let plan = MirrorPlan { from: vec![from.into()], topic, token, is_open: false };
    let surroundings = Surroundings { mirror: Some(plan), ..Surroundings::of(silent()) };
    Node::start_with(&settings(directory), surroundings)
}

pub fn mirror(directory: &Path, from: &str, topic: &str) -> Node {
    try_mirror(directory, from, topic).unwrap()
}

fn end(node: &Node, topic: &str, partition: u32) -> u64 {
    node.partitions().get(topic, partition).map_or(0, |here| here.high_watermark().0)
}

/// Waits until a mirror of `log` has reached `last_end`, and returns the offsets of its committed records.
pub async fn offsets_up_to(node: &Node, last_end: u64) -> Vec<u64> {
    let copy = || node.partitions().get("log", 0).filter(|here| here.stable_offset().0 == last_end);
    until_async("all is copied", async || copy().is_some_and(|here| here.readable().is_ok())).await;
    let here = copy().unwrap();
    let mut offsets = Vec::new();
    let mut from = here.start_offset();
    while from.0 < last_end {
        let page = here.read_page(from, 99, 1 << 20).await.unwrap();
        offsets.extend(page.records.iter().map(|(offset, _)| offset.0));
        from = page.next;
    }
    offsets
}

/// Waits until the mirror stops; returns the reason.
async fn stopped(node: &Node, topic: &str) -> String {
    let mut told = String::new();
    let path = format!("node/mirror/{topic}").as_str().into();
    until_async("the mirror stops", async || {
        let status = node.tree().status();
        let place = status.find(&path).expect("it has a place in the tree");
        match &place.state {
            State::Quarantined { reason, .. } => {
                told.clone_from(reason);
                true
            }
            _ => false,
        }
    })
    .await;
    told
}

/// All batches that a node serves of a partition, as stored in its log.
async fn batches(addr: &str, topic: &str, partition: u32) -> (u64, Vec<u8>) {
    let cluster = cluster_of(addr).await;
    let options = FetchOptions {
        position: Position::Start,
        chunk_bytes_max: 0,
        records_max: None,
        follow: false,
        consistency: Consistency::Committed,
    };
    let target = Target { topic: topic.into(), partition };
    let mut chunks = cluster.fetch(&target, options, GRACE).await.unwrap();
    let mut start = None;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await.unwrap() {
        start.get_or_insert(chunk.base.0);
        bytes.extend_from_slice(&chunk.batches);
    }
    // Each batch names the term in which its node stored it ("partition leader epoch"): that differs.
    let mut at = 0;
    while at < bytes.len() {
        let length = u32::from_be_bytes(bytes[at + 8..at + 12].try_into().unwrap()) as usize;
        bytes[at + 12..at + 16].fill(0);
        at += 12 + length;
    }
    (start.unwrap_or(0), bytes)
}

async fn cluster_of(addr: &str) -> ClusterClient {
    ClusterClient::connect(&[addr.to_owned()], ClusterOptions::default(), None).await.unwrap()
}

fn batch(values: &[&str]) -> bytes::Bytes {
    use duramen::log::batch::BatchBuilder;
    use duramen_model::{Record, Timestamp};
    let mut builder = BatchBuilder::new();
    for value in values {
        builder.push(&Record::of_value(value.as_bytes().to_vec(), Timestamp(7))).unwrap();
    }
    builder.finish().unwrap().into_bytes()
}

#[test]
fn a_mirror_copies_all_partitions_serves_them_and_takes_nothing() {
    let source = TestNode::start();
    let from = source.rpc_addr().to_string();
    let directory = TempDir::new().unwrap();
    on_a_system(async {
        let cluster = cluster_of(&from).await;
        let asked = CreateTopicRequest {
            name: "orders".into(),
            partitions: 2,
            replication_factor: 1,
            settings: None,
        };
        cluster.admin().await.unwrap().create_topic(asked).await.unwrap();
        let mut producer = cluster.producer("orders", ProducerOptions::default());
        for round in 0..20 {
            let values = [format!("a{round}"), "b".repeat(round * 100)];
            let sent = batch(&[&values[0], &values[1]]);
            let place = Partitioning::Partition(u32::from(round % 3 == 0));
            producer.send(place, sent).await.unwrap().await.unwrap();
        }
        let node = mirror(directory.path(), &from, "orders");
        let own = node.rpc_addr().to_string();
        until_async("all is copied", async || {
            end(&node, "orders", 0) == 26 && end(&node, "orders", 1) == 14
        })
        .await;
        for partition in [0, 1] {
            let copied = batches(&own, "orders", partition).await;
            assert!(!copied.1.is_empty());
            assert_eq!(copied, batches(&from, "orders", partition).await, "byte for byte");
        }

        // Later records are copied too, also those of a new partition.
        let alter =
            AlterTopicRequest { name: "orders".into(), partitions: 3, ..Default::default() };
        cluster.admin().await.unwrap().alter_topic(alter).await.unwrap();
        let sent = batch(&["late"]);
        let mut late = cluster.producer("orders", ProducerOptions::default());
        late.send(Partitioning::Partition(2), sent.clone()).await.unwrap().await.unwrap();
        late.send(Partitioning::Partition(0), sent.clone()).await.unwrap().await.unwrap();
        until_async("the new partition is copied", async || {
            end(&node, "orders", 2) == 1 && end(&node, "orders", 0) == 27
        })
        .await;
        assert_eq!(
            batches(&own, "orders", 2).await,
            batches(&from, "orders", 2).await,
            "byte for byte"
        );

        // A mirror refuses appends.
        let mut client = Client::connect(&own, ClientOptions::default()).await.unwrap();
        let told = client.describe("orders").await.unwrap().partitions;
        let is_whole = told.iter().all(|known| known.source_end == Some(known.high_watermark));
        assert!(told.len() == 3 && is_whole, "each says where its source ends: {told:?}");
        let target = Target { topic: "orders".into(), partition: 0 };
        let refused = client.produce_once(&target, sent).await.unwrap_err();
        let ClientError::Refused(refusal) = &refused else { panic!("{refused:?}") };
        let told = format!("this node mirrors orders from {from}: produce there");
        assert_eq!((refusal.message.as_str(), refusal.definite), (told.as_str(), true));
        assert_eq!(end(&node, "orders", 0), 27);
        node.shutdown(GRACE).await;

        // An ordinary node refuses the mirror's directory, and so does a mirror of another topic.
        let started = Node::start(&settings(directory.path()), silent());
        let refused = started.map(drop).unwrap_err();
        assert!(matches!(refused, NodeError::DataDir(DataDirError::OfAMirror { .. })), "{refused}");
        let refused = try_mirror(directory.path(), &from, "log").map(drop).unwrap_err();
        assert!(matches!(refused, NodeError::DataDir(DataDirError::OfAMirror { .. })), "{refused}");
    });
}

#[test]
fn a_mirror_resumes_after_either_node_was_down() {
    let source = TestNode::builder()
        .settings(|it| it.rpc.addr = crate::harness::free_addr().parse().unwrap())
        .start();
    let from = source.rpc_addr().to_string();
    let directory = TempDir::new().unwrap();
    for number in 0..10 {
        source.append(format!("first {number}")).unwrap();
    }
    on_a_system(async {
        let node = mirror(directory.path(), &from, "log");
        until_async("the first ten are copied", async || end(&node, "log", 0) == 10).await;
        node.shutdown(GRACE).await;
    });
    for number in 0..10 {
        source.append(format!("second {number}")).unwrap();
    }
    let stopped = on_a_system(async {
        let node = mirror(directory.path(), &from, "log");
        until_async("the next ten are copied", async || end(&node, "log", 0) == 20).await;
        let stopped = tokio::task::spawn_blocking(move || source.crash()).await.unwrap();
        // The mirror serves its copy without the source.
        let own = node.rpc_addr().to_string();
        assert!(!batches(&own, "log", 0).await.1.is_empty());
        let source = tokio::task::spawn_blocking(move || {
            let source = stopped.start();
            source.append("third").unwrap();
            source
        });
        let source = source.await.unwrap();
        until_async("what came after the crash is copied", async || end(&node, "log", 0) == 21)
            .await;
        assert_eq!(batches(&own, "log", 0).await, batches(&from, "log", 0).await);
        node.shutdown(GRACE).await;
        source
    });
    drop(stopped);
}

#[test]
fn a_mirror_copies_batches_above_its_own_limits() {
    let source = TestNode::start();
    source.append(vec![7; 100_000]).unwrap();
    let directory = TempDir::new().unwrap();
    let mut settings = settings(directory.path());
    settings.log.record_bytes_max = ByteSize(16 << 10);
    settings.log.batch_bytes_max = ByteSize(32 << 10);
    settings.log.segment_bytes_max = ByteSize(64 << 10);
    let plan = MirrorPlan {
        is_open: false,
        from: vec![source.rpc_addr().to_string()],
        topic: TopicName::new("log").unwrap(),
        token: Bearer::default(),
    };
    on_a_system(async {
        let surroundings = Surroundings { mirror: Some(plan), ..Surroundings::of(silent()) };
        let node = Node::start_with(&settings, surroundings).unwrap();
        until_async("the record is copied", async || end(&node, "log", 0) == 1).await;
        node.shutdown(GRACE).await;
    });
}

#[test]
fn a_copy_begins_where_the_source_begins_and_passes_deleted_records() {
    let source = TestNode::builder()
        .settings(|it| {
            it.log.segment_bytes_max = ByteSize(64 << 10);
            it.log.batch_bytes_max = ByteSize(16 << 10);
            it.log.record_bytes_max = ByteSize(16 << 10);
            it.log.retention_bytes = Some(ByteSize(128 << 10));
        })
        .start();
    let from = source.rpc_addr().to_string();
    let fill = |source: &TestNode| {
        let before = source.log().start_offset();
        for _ in 0..60 {
            source.append("x".repeat(8000)).unwrap();
        }
        source.until("the source drops its oldest", |node| node.log().start_offset() > before);
    };
    fill(&source);
    let directory = TempDir::new().unwrap();
    let copied = on_a_system(async {
        let node = mirror(directory.path(), &from, "log");
        until_async("the rest is copied", async || end(&node, "log", 0) == 60).await;
        let here = node.partitions().get("log", 0).unwrap();
        let (start, bytes) = batches(&node.rpc_addr().to_string(), "log", 0).await;
        assert!(start > 0 && here.start_offset() == Offset(start));
        let theirs = batches(&from, "log", 0).await;
        assert!(theirs.0 >= start && bytes.ends_with(&theirs.1), "offsets and bytes are theirs");
        let refused = here.clone().read_only("elsewhere".into()).propose_batches(batch(&["no"]));
        assert!(matches!(refused, Err(ProduceError::ReadOnly { .. })));
        node.shutdown(GRACE).await;
        start
    });

    // The copy is still there after a restart, but the source has deleted the records that follow it.
    while source.log().start_offset() <= Offset(60) {
        fill(&source);
    }
    on_a_system(async {
        let node = mirror(directory.path(), &from, "log");
        let source_end = source.log().high_watermark().0;
        let offsets = offsets_up_to(&node, source_end).await;
        assert!(offsets.starts_with(&Vec::from_iter(copied..60)), "{offsets:?}");
        assert!(!offsets.contains(&60) && offsets.last() == Some(&(source_end - 1)), "{offsets:?}");
        node.shutdown(GRACE).await;
    });
}

#[test]
fn a_mirror_refuses_a_recreated_topic_and_another_cluster() {
    let source = TestNode::start();
    let from = source.rpc_addr().to_string();
    let other = TestNode::start();
    let directory = TempDir::new().unwrap();
    on_a_system(async {
        let cluster = cluster_of(&from).await;
        let mut admin = cluster.admin().await.unwrap();
        let asked = CreateTopicRequest {
            name: "orders".into(),
            partitions: 1,
            replication_factor: 1,
            settings: None,
        };
        admin.create_topic(asked.clone()).await.unwrap();
        let mut producer = cluster.producer("orders", ProducerOptions::default());
        producer.send(Partitioning::Any, batch(&["one"])).await.unwrap().await.unwrap();
        let node = mirror(directory.path(), &from, "orders");
        until_async("it is copied", async || end(&node, "orders", 0) == 1).await;
        node.shutdown(GRACE).await;
        let node = mirror(directory.path(), &other.rpc_addr().to_string(), "orders");
        let told = stopped(&node, "orders").await;
        assert!(told.contains("belongs to cluster"), "{told}");
        node.shutdown(GRACE).await;

        let node = mirror(directory.path(), &from, "orders");
        admin.delete_topic(DeleteTopicRequest { name: "orders".into() }).await.unwrap();
        admin.create_topic(asked).await.unwrap();
        let told = stopped(&node, "orders").await;
        assert!(told.contains("was deleted at the source and recreated"), "{told}");
        node.shutdown(GRACE).await;
    });
}

#[test]
fn a_mirror_copies_transactions_and_serves_only_the_committed_ones() {
    let source = TestNode::start();
    let directory = TempDir::new().unwrap();
    for (producer, is_commit) in [(1, false), (2, true)] {
        holes::begin(&source, producer, 2);
        holes::end(&source, producer, is_commit);
    }
    holes::begin(&source, 3, 1);
    on_a_system(async {
        for _ in ["copied", "after a restart"] {
            let node = mirror(directory.path(), &source.rpc_addr().to_string(), "log");
            until_async("all is copied", async || end(&node, "log", 0) == 7).await;
            let here = node.partitions().get("log", 0).unwrap();
            until_async("it can be read", async || here.readable().is_ok()).await;
            let records = here.read_records(Offset(0), 9, 1 << 20).await.unwrap();
            assert_eq!(records.iter().map(|(offset, _)| offset.0).collect::<Vec<_>>(), [3, 4]);
            assert_eq!(here.stable_offset(), Offset(6));
            node.shutdown(GRACE).await;
        }
    });
    assert_eq!(fs::read_to_string(directory.path().join("VERSION")).unwrap().trim(), "4");
}

#[test]
fn a_mirror_keeps_the_offsets_across_holes_and_continues_after_them() {
    let source = TestNode::start();
    let directory = TempDir::new().unwrap();
    holes::done(&source, "topic alter log --yes --set cleanup=compact", "");
    source.until("the replica has the new settings", |node| node.log().compaction().is_some());
    holes::done(&source, "produce log -k a 0", "");
    holes::done(&source, "produce log -k b 1 2", "");
    holes::done(&source, "topic compact log", "");
    on_a_system(async {
        let node = mirror(directory.path(), &source.rpc_addr().to_string(), "log");
        assert_eq!(offsets_up_to(&node, 3).await, [0, 2]);
        holes::done(&source, "produce log -k c 3", "");
        assert_eq!(offsets_up_to(&node, 4).await, [0, 2, 3]);
        node.shutdown(GRACE).await;
    });
    holes::done(&source, "produce log -k d 4 5", "");
    holes::done(&source, "topic compact log", "");
    on_a_system(async {
        let node = mirror(directory.path(), &source.rpc_addr().to_string(), "log");
        assert_eq!(offsets_up_to(&node, 6).await, [0, 2, 3, 5]);
        node.shutdown(GRACE).await;
    });
}

#[test]
fn a_mirror_keeps_its_records_between_an_open_transaction_and_a_hole() {
    let source = TestNode::start();
    let directory = TempDir::new().unwrap();
    holes::begin(&source, 1, 1);
    holes::done(&source, "produce log -k a 1", "");
    on_a_system(async {
        let node = mirror(directory.path(), &source.rpc_addr().to_string(), "log");
        until_async("both are copied", async || end(&node, "log", 0) == 2).await;
        node.shutdown(GRACE).await;
    });
    holes::done(&source, "produce log -k a 2 3", "");
    holes::end(&source, 1, false);
    holes::done(&source, "topic alter log --yes --set cleanup=compact", "");
    source.until("the replica has the new settings", |node| node.log().compaction().is_some());
    holes::done(&source, "topic compact log", "");
    on_a_system(async {
        let node = mirror(directory.path(), &source.rpc_addr().to_string(), "log");
        assert_eq!(offsets_up_to(&node, 5).await, [1, 3]);
        node.shutdown(GRACE).await;
    });
}

#[test]
fn a_mirror_does_not_report_a_controller_without_a_leader() {
    let source = TestNode::start();
    source.append("one").unwrap();
    let directory = TempDir::new().unwrap();
    on_a_system(async {
        let node = mirror(directory.path(), &source.rpc_addr().to_string(), "log");
        assert_eq!(offsets_up_to(&node, 1).await, [0]);
        let problems = node.cluster().problems(&node.cluster().control.catalogue());
        assert!(!problems.iter().any(|it| it.sentence.contains("controller")), "{problems:?}");
        node.shutdown(GRACE).await;
    });
}

#[test]
fn a_mirror_is_not_warned_about_the_node_name_in_its_certificate() {
    let directory = TempDir::new().unwrap();
    let tls = directory.path().join("tls").display().to_string();
    let data = directory.path().join("data");
    let log = directory.path().join("log");
    let created = run(&["tls", "init", "--dir", &tls, "--node-name", "not-this-host"], b"");
    assert!(created.status.success(), "{created:?}");
    // The certificate is checked at startup, so the source need not respond.
    let source = TcpListener::bind("127.0.0.1:0").unwrap();
    let from = source.local_addr().unwrap().to_string();
    let mut command = Command::new(EXE);
    command
        .args(["mirror", "--from", &from, "--tls-dir", &tls, "--data-dir"])
        .arg(&data)
        .args(["--rpc-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"])
        .env("DURAMEN_KAFKA_ADDR", "127.0.0.1:0")
        .stderr(File::create(&log).unwrap());
    let mut node = Binary::start_unsettled_as(&data, &mut command);
    node.until_logged(&log, "ready");
    let logged = fs::read_to_string(&log).unwrap();
    assert!(logged.contains("certificates are in force"), "{logged}");
    assert!(!logged.contains("will not talk"), "{logged}");
}

/// To a mirror, a topic that it may not see looks the same as a missing one.
#[test]
fn a_mirror_resumes_once_the_source_lists_its_topic() {
    let source = TestNode::start();
    let directory = TempDir::new().unwrap();
    on_a_system(async {
        let node = mirror(directory.path(), &source.rpc_addr().to_string(), "orders");
        let reason = stopped(&node, "orders").await;
        assert!(reason.contains("no permission to see it"), "{reason}");
        holes::done(&source, "topic create orders --partitions 1", "");
        holes::done(&source, "produce orders", "one\n");
        until_async("it is copied", async || end(&node, "orders", 0) == 1).await;
        node.shutdown(GRACE).await;
    });
}

#[test]
fn a_mirror_of_a_protected_source_admits_only_its_own_clients_also_without_the_source() {
    let issuer = crate::access::Issuer::new();
    let source = TestNode::builder().settings(issuer.trusted()).start();
    source.append("a secret").unwrap();
    issuer.enforce(source.rpc_addr(), "p, copy, log, consume\np, copy, log, describe");
    let directory = TempDir::new().unwrap();
    let mut settings = settings(directory.path());
    issuer.trusted()(&mut settings);
    let from = vec![source.rpc_addr().to_string()];
    let token = Bearer::new(&issuer.token("copy")).unwrap();
    let plan = MirrorPlan { from, topic: TopicName::new("log").unwrap(), token, is_open: false };
    let admitted = |plan: MirrorPlan| {
        on_a_system(async {
            let surroundings = Surroundings { mirror: Some(plan), ..Surroundings::of(silent()) };
            let node = Node::start_with(&settings, surroundings).unwrap();
            until_async("the record is copied", async || end(&node, "log", 0) == 1).await;
            until_async("it has a policy", async || node.cluster().gate.waits_for().is_none())
                .await;
            let mut admitted = Vec::new();
            for subject in ["guest", "root"] {
                let mut client = issuer.connect(node.rpc_addr(), subject).await.unwrap();
                admitted.extend(client.describe("log").await.ok().map(|_| subject));
            }
            node.shutdown(GRACE).await;
            admitted
        })
    };
    assert_eq!(admitted(plan.clone()), ["root"]);
    drop(source);
    assert_eq!(admitted(plan.clone()), ["root"]);
    assert_eq!(admitted(MirrorPlan { is_open: true, ..plan }), ["guest", "root"]);
}
