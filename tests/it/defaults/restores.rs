// A backup is whole, and a restore gives no offset or schema id a second meaning.

use super::{at, ends, records, refused};
use crate::harness::binary::{Binary, run};
use crate::harness::slow_link::SlowLink;
use duramen::testing::{TestNode, until, until_ok};
use serde_json::Value;
use std::path::{Path, PathBuf};

fn next_offset(node: &str, topic: &str) -> u64 {
    at(&node, &format!("produce {topic} new"));
    records(&node, topic).last().unwrap()["offset"].as_u64().unwrap()
}

/// Returns a group's committed offset and lag in its only partition.
fn position(node: &str, group: &str) -> (u64, u64) {
    until_ok("the lag is known", || {
        let shown = at(&node, &format!("group describe {group} --json"));
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let committed = shown["partitions"][0]["position"].as_u64();
        committed.zip(shown["lag"].as_u64()).ok_or_else(|| shown.to_string())
    })
}

/// Stores a record of 1970. Retention spares it while its segment is open.
fn produce_old_record(node: &str, topic: &str) {
    let line = ["produce", topic, "--input", "records", "--addr", node];
    assert!(run(&line, br#"{"value":"old","timestamp":1000}"#).status.success());
}

fn cold_files(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { cold_files(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|it| it == "cold")).collect()
}

#[test]
fn each_restore_continues_above_all_earlier_offsets() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let old = TestNode::start();
    let old = &old.rpc_addr().to_string();
    for line in [
        "topic create orders",
        "produce orders a",
        "consume orders --group behind",
        "produce orders b c",
        "consume orders --group done",
        &format!("backup create {}", path("backups")),
    ] {
        at(old, line);
    }
    let check = |node: &str, above: u64| {
        let done = position(node, "done");
        assert_eq!((done.1, position(node, "behind")), (0, (1, 2)));
        let next = next_offset(node, "orders");
        assert!(next == done.0 && next > above, "{next} after {above}, and committed {done:?}");
        next
    };
    let mut used = next_offset(old, "orders");
    for name in ["first", "second"] {
        ends(0, &format!("restore {} --data-dir {}", path("backups"), path(name)));
        used = check(&Binary::start(Path::new(&path(name))).rpc, used + 1_000);
    }
    at(old, "topic delete orders --yes");
    let restore = format!("restore {} --into-cluster --topic orders", path("backups"));
    at(old, &restore);
    check(old, used);

    for (flags, name, next) in [("--reuse-offsets", "same", 3), ("--offset-gap 10", "near", 13)] {
        let told = at(old, &format!("{restore} --as {name} {flags}"));
        assert!(told.contains("groups 0"), "a copy gets no committed offsets: {told}");
        assert_eq!(next_offset(old, name), next);
    }
}

#[test]
fn a_restore_asks_before_it_chooses_a_cluster_or_lets_records_expire() {
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().join("backups").display().to_string();
    let node = TestNode::start();
    let address = node.rpc_addr();
    at(&address, "topic create orders --set retention_age=7d");
    produce_old_record(&address.to_string(), "orders");
    at(&address, &format!("backup create {url}"));
    let restore = format!("restore {url} --into-cluster --topic orders --as old --addr {address}");
    refused(&restore, "--apply-retention");
    ends(0, &format!("{restore} --no-retention"));
    assert_eq!(records(&address, "old").len(), 1);

    at(&TestNode::start().rpc_addr(), &format!("backup create {url}"));
    let new = directory.path().join("new");
    for mode in ["", "--follow"] {
        refused(&format!("restore {url} --data-dir {} {mode}", new.display()), "of 2 clusters");
    }
}

#[test]
fn a_backup_fails_where_its_predecessors_are_gone() {
    let directory = tempfile::tempdir().unwrap();
    let (data, url) = (directory.path().join("data"), directory.path().join("backups"));
    let create = format!("backup create {}", url.display());
    at(&Binary::start(&data).rpc, &create);
    std::fs::remove_dir_all(&url).unwrap();
    let node = Binary::start(&data);
    refused(&format!("{create} --addr {}", node.rpc), "--start-over");
    assert!(!url.exists());
    at(&node.rpc, &format!("{create} --start-over"));
}

#[test]
fn a_backup_that_prunes_reuses_no_damaged_file() {
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    let node = TestNode::start();
    let address = node.rpc_addr().to_string();
    // A sample has at most 256 files.
    at(&address, "topic create orders --partitions 300");
    let lines = "line\n".repeat(300);
    let produce = ["produce", "orders", "--partition", "any", "--addr", &address];
    assert!(run(&produce, lines.as_bytes()).status.success());
    at(&address, &format!("backup create {url}"));
    for file in cold_files(directory.path()) {
        let length = std::fs::metadata(&file).unwrap().len();
        std::fs::write(file, vec![0; length as usize]).unwrap();
    }
    at(&address, &format!("backup create {url} --keep 1"));
    ends(0, &format!("backup verify {url}"));
}

#[test]
fn a_move_from_kafka_is_final_and_complete_and_keeps_its_schema_ids() {
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().join("move").display().to_string();
    let [kafka, target] = [TestNode::start(), TestNode::start()];
    for line in ["topic create orders", "produce orders a", "produce log b"] {
        at(&kafka.rpc_addr(), line);
    }
    let source = kafka.kafka_addr();
    let copy = format!("backup create {url} --from-kafka {source} --topic orders --topic log");
    let address = target.rpc_addr().to_string();
    let restore = format!("restore {url} --into-cluster --all-topics --addr {address}");
    ends(0, &copy);
    refused(&format!("{restore} --force"), "--rehearsal");
    ends(0, &format!("{copy} --final"));
    refused(&restore, "log is left out");
    ends(0, &format!("{restore} --force"));
    assert_eq!(next_offset(&address, "orders"), 1, "nothing was lost, so there is no gap");

    let added =
        run(&["schema", "add", "new-value", "-", "--json", "--addr", &address], b"\"long\"");
    let added: Value = serde_json::from_slice(&added.stdout).unwrap();
    assert_eq!(added["id"], 1_000_001);
}

#[test]
fn a_backup_never_has_progress_without_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    let cluster = duramen::testing::Cluster::start(3);
    let address = cluster.node(1).rpc_addr();
    at(&address, "topic create chain --partitions 6");
    cluster.until_healthy();
    // The first node reports its offsets later than the others, so that the writer has time to get between them.
    let link = SlowLink::to(&address.to_string());
    link.delay(std::time::Duration::from_millis(100));
    // Each record is written after the previous one is acknowledged, so a backup must hold a prefix of them.
    let writer = duramen::testing::runtime().spawn(async move {
        let mut log = crate::harness::client_at(address).await;
        for partition in (0..6).cycle() {
            let mut request = crate::harness::one_record("x");
            (request.topic, request.partition) = ("chain".into(), Some(partition));
            if log.produce_once(request).await.is_err() {
                return;
            }
        }
    });
    let store = duramen_store::Location::parse(&url.to_string()).unwrap();
    let store = duramen_store::Store::open(&store, &Default::default()).unwrap();
    for _ in 0..3 {
        at(&link.addr, &format!("backup create {url}"));
        let store = store.clone();
        let newest =
            duramen::testing::block_on(async move { duramen_backup::open(&store, None).await });
        let chain =
            newest.unwrap().of_topic(&duramen_model::TopicName::new("chain").unwrap()).unwrap();
        let ends: Vec<_> = chain.partitions.iter().map(|partition| partition.end.0).collect();
        assert!(ends.is_sorted_by(|one, next| one >= next) && ends[0] <= ends[5] + 1, "{ends:?}");
    }
    writer.abort();
}

#[test]
fn a_restore_knows_the_nodes_retention_and_the_gaps_of_earlier_restores() {
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    let node = TestNode::start();
    let node = &node.rpc_addr().to_string();
    for line in
        ["topic create first", "produce first a", "consume first --group g", "produce first b"]
    {
        at(node, line);
    }
    for (from, to) in [("first", "second"), ("second", "third")] {
        at(node, &format!("backup create {url}"));
        at(node, &format!("restore {url} --into-cluster --topic {from} --as {to} --positions"));
        at(node, &format!("topic delete {from} --yes"));
        at(node, &format!("produce {to} c"));
    }
    until("the lag leaves both gaps out", || position(node, "g") == (1, 3));

    at(node, "topic create old");
    produce_old_record(node, "old");
    at(node, &format!("backup create {url}"));
    let age = Some(std::time::Duration::from_secs(3600));
    let strict = TestNode::builder().settings(move |it| it.log.retention_age = age).start();
    let strict = &strict.rpc_addr();
    refused(&format!("restore {url} --into-cluster --topic old --addr {strict}"), "--no-retention");
}
