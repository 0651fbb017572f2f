//! `duramen restore`.

use super::*;
use crate::frontends::kafka::{Client, fetch};
use duramen::log::batch::batches;
use duramen::testing::runtime;
use duramen_backup::restore::restore;
use duramen_store::{Location, Store, StoreOptions};

/// A backup in the first released format, by `tests/fixtures/make-backup`.
const FIXTURE: &str = "backup-1.tar.gz";

fn restored(backup: &Path, flags: &str) -> Cluster {
    cluster_from(|new| {
        let (code, text) =
            typed(&format!("restore {} --data-dir {} {flags}", backup.display(), new.display()));
        assert_eq!(code, 0, "{text}");
    })
}

#[test]
fn all_kinds_of_topic_are_restored_and_survive_the_first_node() {
    let old = Cluster::start(1);
    let backup = tempfile::tempdir().unwrap();
    fill(&old);
    let before = TOPICS.map(|topic| records(old.node(1), topic));
    ask(old.node(1), "quota set ada --write-bytes 1000B");
    assert!(ask(old.node(1), "cluster status").contains(r#""backup_age_ms":null"#));
    ask(old.node(1), &format!("backup create {}", backup.path().display()));
    let status: Value = serde_json::from_str(&ask(old.node(1), "cluster status")).unwrap();
    assert!(status["backup_age_ms"].is_u64(), "{status}");
    drop(old);
    let new = restored(backup.path(), "--reuse-offsets");
    assert!(ask(new.node(1), "quota list").contains(r#""write_bytes_per_second":1000"#));
    // Kafka's consumers reach the end behind the dropped transactions, and accept the leader's epoch.
    let log = new.node(1).log();
    let mut client = block_on(Client::connect(new.node(1).kafka_addr()));
    let answer = block_on(client.ask(12, &fetch(1, 0)));
    let fetched = answer.responses[0].partitions[0].records.clone().unwrap();
    let (last, _) = batches(&fetched).last().unwrap().unwrap();
    assert!(last.is_control() && last.next_offset() == log.high_watermark(), "{last:?}");
    assert!(log.leads().unwrap().0 > 1_000_000);
    grows_and_serves(new, &before);
}

#[test]
fn among_backups_of_several_clusters_the_user_chooses() {
    let root = tempfile::tempdir().unwrap();
    let url = root.path().join("backups").display().to_string();
    let back_up = |cluster: &Cluster| {
        let made: Value =
            serde_json::from_str(&ask(cluster.node(1), &format!("backup create {url}"))).unwrap();
        made["backup"]["name"].as_str().unwrap().to_owned()
    };
    let real = Cluster::start(1);
    let empty = Cluster::start(1);
    ask(real.node(1), "produce log a b c");
    let [older, wanted, _, newest] = [&real, &real, &empty, &empty].map(back_up);
    let restore = |flags: &str, new: &str| {
        typed(&format!("restore {url} {flags} --data-dir {}", root.path().join(new).display()))
    };
    let (code, text) = restore("--json", "a");
    let says = |parts: [&str; 2]| text.lines().any(|line| parts.iter().all(|it| line.contains(it)));
    let id_of =
        |cluster: &Cluster| cluster.node(1).cluster().control.catalogue().cluster_id.clone();
    assert!(code == 64 && !text.contains(&older), "{text}");
    assert!(
        says([&id_of(&empty), "with 0 records"]) && says([&id_of(&real), "with 3 records"]),
        "{text}"
    );
    let (code, text) = restore(&format!("--backup {wanted}"), "b");
    assert!(code == 0 && !text.contains("note"), "{text}");
    let cluster_id = real.node(1).cluster().control.catalogue().cluster_id.clone();
    let (code, text) = restore(&format!("--cluster-id {cluster_id}"), "c");
    assert!(code == 0 && text.contains(&wanted) && !text.contains(&newest), "{text}");
    assert_eq!(restore("--cluster-id unknown", "d").0, 64);
}

#[test]
fn a_released_backup_is_restored_whole_or_by_topic() {
    let backup = unpacked(FIXTURE);
    // It has users and ACLs, and does not say whether its nodes enforced them.
    let whole = restored(backup.path(), "--no-access-control");
    let node = whole.node(1);
    assert_eq!(ask(node, "consume orders --format %o%v%n"), "0a\n1b\n2c\n");
    assert_eq!(ask(node, "consume orders --group billing --format %v%n"), "c\n");
    assert_eq!(ask(node, "consume log --format %v%n"), "hello\n");
    assert!(ask(node, "queue dequeue mail/welcome --ack").contains("job"));
    assert!(ask(node, "user list").contains("alice") && ask(node, "acl list").contains("alice"));
    assert_eq!(ask(node, "consume users --format %o%k%v%n"), "0ada1\n1ada2\n");
    ask(node, "topic compact users");
    assert_eq!(ask(node, "consume users --format %o%k%v%n"), "1ada2\n");
    // The queue needs none of its restored records any more.
    node.until("the queue has released its cold file", |node| {
        let mut names = node.partitions().list().into_iter().map(|(name, ..)| name);
        let queue = names.find(|name| name.as_str().contains("mail")).unwrap();
        node.partition(queue.as_str(), 0).start_offset().0 > 0
    });

    let part = restored(backup.path(), "--topic orders --no-retention --no-access-control");
    let node = part.node(1);
    assert!(ask(node, "topic describe orders --json").contains(r#""cleanup":"none""#));
    assert_eq!(ask(node, "consume orders --group billing --format %v%n"), "c\n");
    assert_eq!(records(node, "log"), "");
    let topics = [ask(node, "topic list"), ask(node, "queue namespace list")].concat();
    assert!(!topics.contains("users") && !topics.contains("mail"), "{topics}");
}

#[test]
fn a_damaged_or_missing_object_is_named_and_nothing_can_be_started() {
    let backup = unpacked(FIXTURE);
    let root = tempfile::tempdir().unwrap();
    let new = root.path().join("new");
    let line = format!("restore {} --data-dir {}", backup.path().display(), new.display());
    let is_cold = |(path, _): &(PathBuf, _)| path.extension().is_some_and(|it| it == "cold");
    let (object, whole) = files(backup.path()).into_iter().find(is_cold).unwrap();
    let name = object.file_name().unwrap().to_str().unwrap();
    let assert_refused = || {
        let (code, text) = typed(&line);
        assert!(code == 74 && text.contains(name), "{code}: {text}");
    };
    std::fs::remove_file(&object).unwrap();
    assert_refused();
    assert_eq!(typed(&format!("{line} --topic nothing")).0, 64);
    assert!(!new.exists());
    let mut damaged = whole.clone();
    damaged[100] ^= 1;
    std::fs::write(&object, damaged).unwrap();
    assert_refused();
    assert!(DataDir::open(&new).unwrap_err().advice().contains("run it again"));
    std::fs::write(&object, whole).unwrap();
    assert_eq!(typed(&line).0, 0);
    assert_eq!(typed(&line).0, 73, "it holds data now");
}

#[test]
fn a_restore_can_be_killed_at_each_step() {
    let backup = unpacked(FIXTURE);
    let location = Location::parse(backup.path().to_str().unwrap()).unwrap();
    let store = Store::open(&location, &StoreOptions::default()).unwrap();
    is_safe_to_kill(&|path, on_progress| {
        let manifest = block_on(duramen_backup::open(&store, None)).unwrap();
        let chosen = [duramen_model::TopicName::new("orders").unwrap()];
        restore(
            (&store, &runtime()),
            manifest,
            duramen_backup::restore::RestoreScope {
                topics: &chosen,
                offset_gap: Default::default(),
            },
            path,
            on_progress,
        )
    });
}

#[test]
fn a_restored_topic_has_its_schemas_and_their_ids_are_not_given_again() {
    let old = Cluster::start(1);
    let backup = tempfile::tempdir().unwrap();
    crate::schemas::fill(old.node(1));
    ask(old.node(1), &format!("backup create {}", backup.path().display()));
    let new = restored(backup.path(), "--topic orders");
    assert_eq!(ask(new.node(1), "consume orders --decode"), crate::schemas::ORDERS);
    let added = crate::schemas::printed(new.node(1), "schema add new -", r#""int""#);
    assert!(added.contains(r#""id":1000004"#), "{added}");
}

#[test]
fn a_restored_share_group_has_its_deliveries_without_the_locks() {
    let old = Cluster::start(1);
    let backup = tempfile::tempdir().unwrap();
    let _holder = crate::frontends::kafka_shares::fill(old.node(1));
    ask(old.node(1), &format!("backup create {}", backup.path().display()));
    crate::frontends::kafka_shares::assert_restored(restored(backup.path(), "").node(1));
}
