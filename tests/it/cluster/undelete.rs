// Deleted topics are kept for the cluster's grace period, and can be undeleted meanwhile.

use crate::harness::binary::run;
use duramen::testing::{Cluster, until};
use std::path::PathBuf;

/// Runs a command at the first node, and returns whether it succeeded, and all that it printed.
fn attempt(cluster: &Cluster, line: &str) -> (bool, String) {
    let address = cluster.node(1).rpc_addr().to_string();
    let arguments: Vec<_> = line.split(' ').chain(["--addr", &address]).collect();
    let output = run(&arguments, b"");
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into())
}

#[track_caller]
fn succeed(cluster: &Cluster, line: &str) -> String {
    let (is_ok, printed) = attempt(cluster, line);
    assert!(is_ok, "{line}: {printed}");
    printed
}

#[track_caller]
fn fail(cluster: &Cluster, line: &str, expected: &str) {
    let (is_ok, printed) = attempt(cluster, line);
    assert!(!is_ok && printed.contains(expected), "{line}: {printed}");
}

fn records(cluster: &Cluster, arguments: &str) -> Vec<String> {
    let printed = succeed(cluster, &format!("consume {arguments} --consistency linearizable"));
    printed.lines().filter(|line| line.starts_with("r-")).map(String::from).collect()
}

fn topic_directory(cluster: &Cluster, node: usize, name: &str) -> PathBuf {
    cluster.node(node).data_dir().join("partitions").join(name)
}

fn with_grace(nodes: usize, period: &str) -> Cluster {
    let cluster = Cluster::start(nodes);
    succeed(&cluster, &format!("cluster deletion-grace {period}"));
    cluster
}

#[test]
fn a_topic_comes_back_with_its_records_and_offsets_also_on_a_node_that_missed_everything() {
    let mut cluster = with_grace(3, "1h");
    succeed(&cluster, "topic create orders --set retention_age=7d");
    succeed(&cluster, "produce orders r-1 r-2");
    assert_eq!(records(&cluster, "orders --group billing"), ["r-1", "r-2"]);
    succeed(&cluster, "produce orders r-3");
    cluster.stop_node(3);

    assert!(succeed(&cluster, "topic delete orders --yes").contains("purge_at_ms"));
    fail(&cluster, "topic describe orders", "there is no topic");
    succeed(&cluster, "topic create orders");
    succeed(&cluster, "produce orders r-new");
    assert_eq!(records(&cluster, "orders --group billing"), ["r-new"]);
    fail(&cluster, "topic undelete orders", "--as");
    succeed(&cluster, "topic delete orders --yes");
    succeed(&cluster, "topic undelete orders --as newer");
    assert_eq!(records(&cluster, "newer --group billing"), ["r-new"]);
    assert!(succeed(&cluster, "topic undelete orders").contains(r#""retention_age":"7d""#));
    assert_eq!(records(&cluster, "orders --group billing"), ["r-3"]);

    succeed(&cluster, "topic delete orders --yes");
    succeed(&cluster, "topic undelete orders --as older");
    cluster.restart(3);
    until("the third node has renamed its replica", || {
        topic_directory(&cluster, 3, "older/0").exists()
            && !topic_directory(&cluster, 3, "orders").exists()
    });
    until("it is healthy", || attempt(&cluster, "cluster health").0);
    cluster.stop_node(2);
    assert_eq!(records(&cluster, "older"), ["r-1", "r-2", "r-3"]);
}

#[test]
fn a_purge_and_the_end_of_the_period_leave_no_file() {
    let cluster = with_grace(1, "1h");
    for name in ["live", "deleted", "expired"] {
        succeed(&cluster, &format!("topic create {name}"));
    }
    succeed(&cluster, "topic delete live --purge --yes");
    succeed(&cluster, "topic delete deleted --yes");
    fail(&cluster, "topic delete deleted --purge --yes", "add --id with its id (3)");
    succeed(&cluster, "cluster deletion-grace 1s");
    succeed(&cluster, "topic delete expired --yes");
    until("the period ends", || !succeed(&cluster, "topic list --deleted").contains("expired"));
    succeed(&cluster, "topic delete deleted --purge --id 3 --yes");
    fail(&cluster, "topic undelete deleted", "there is no deleted topic");
    until("only the first topic has files", || {
        std::fs::read_dir(topic_directory(&cluster, 1, "")).unwrap().count() == 1
    });
}

#[test]
fn an_undelete_lets_no_record_expire_without_consent() {
    let cluster = with_grace(1, "1h");
    // Records that would expire within ten minutes count as expiring at once.
    succeed(&cluster, "topic create clicks --set retention_age=9m");
    succeed(&cluster, "topic delete clicks --yes");
    succeed(&cluster, "topic undelete clicks");
    succeed(&cluster, "produce clicks r-1");
    succeed(&cluster, "topic delete clicks --yes");
    fail(&cluster, "topic undelete clicks", "1 partition would keep records for 9m");
    assert!(succeed(&cluster, "topic undelete clicks --retention-age 1d").contains(r#":"1d""#));
    assert_eq!(records(&cluster, "clicks"), ["r-1"]);
}

#[test]
fn tombstones_get_their_whole_retention_again() {
    let cluster = with_grace(1, "1h");
    let has_tombstone = |name: &str| {
        succeed(&cluster, &format!("topic compact {name}"));
        succeed(&cluster, &format!("consume {name} --format json")).contains("gone")
    };
    for name in ["deleted", "witness"] {
        let settings = "--set cleanup=compact --set key_index=true --set delete.retention.ms=8000";
        succeed(&cluster, &format!("topic create {name} {settings}"));
        for line in ["put _ gone 1", "delete _ gone", "put _ other 1", "topic compact _"] {
            succeed(&cluster, &line.replace('_', name));
        }
        if name == "deleted" {
            succeed(&cluster, "topic delete deleted --yes");
        }
    }
    until("the younger tombstone expires", || !has_tombstone("witness"));
    let began = std::time::Instant::now();
    succeed(&cluster, "topic undelete deleted");
    until("its replica serves", || attempt(&cluster, "get deleted other").0);
    until("the older tombstone expires", || !has_tombstone("deleted"));
    assert!(began.elapsed().as_secs() >= 8);
}

#[test]
fn a_rename_that_a_crash_has_interrupted_loses_nothing() {
    let mut cluster = with_grace(1, "1h");
    succeed(&cluster, "topic create orders");
    succeed(&cluster, "produce orders r-1");
    let [own, hidden] = ["orders", "deleted~2"].map(|name| topic_directory(&cluster, 1, name));
    cluster.stop_node(1);
    std::fs::rename(own, &hidden).unwrap();
    cluster.restart(1);
    assert_eq!(records(&cluster, "orders"), ["r-1"]);
    assert!(!hidden.exists());
}

#[test]
fn removing_the_only_node_of_a_deleted_topic_purges_it_and_says_so() {
    let mut cluster = with_grace(3, "1h");
    succeed(&cluster, "topic create single --replication-factor 1");
    succeed(&cluster, "partition move single/0 --to n3");
    until("only the third node has the replica", || {
        [1, 2, 3].map(|node| topic_directory(&cluster, node, "single/0").exists())
            == [false, false, true]
    });
    succeed(&cluster, "topic delete single --yes");
    cluster.stop_node(3);
    let removed = succeed(&cluster, "node remove n3 --force");
    assert!(removed.contains("the deleted topic single was purged"), "{removed}");
    fail(&cluster, "topic undelete single", "it had no majority without n3");
}
