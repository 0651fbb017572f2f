//! What the copy and the restore say about topics that will not behave as they did in Kafka.

use super::{Migration, ends, succeeds};
use crate::harness::binary::Binary;
use duramen::testing::Cluster;
use std::fs::File;

#[test]
fn two_replicas_get_a_warning_with_the_command_that_makes_them_three() {
    let advice = |topic: &str| format!("`duramen topic alter {topic} --replication-factor 3`");
    let migration = Migration::new();
    migration.broker.state().topic("orders").replicas = 2;
    ends(&migration.copy(""), 0, &advice("orders"));
    ends(&format!("{} --rehearsal", migration.restore_to("node")), 0, &advice("orders"));

    let cluster = Cluster::start(1);
    let addr = format!("--addr {}", cluster.node(1).rpc_addr());
    let restore =
        migration.restore(&format!("--into-cluster --topic orders --as moved --rehearsal {addr}"));
    ends(&restore, 0, &advice("moved"));
    ends(&format!("cluster status {addr}"), 0, &advice("moved"));
    let raised = succeeds(&format!("topic alter moved --replication-factor 3 {addr}"));
    assert!(!raised.contains("two replicas"), "{raised}");
    ends(&format!("topic alter moved --replication-factor 2 {addr}"), 0, &advice("moved"));
    ends(&format!("topic create new --replication-factor 2 {addr}"), 0, &advice("new"));
}

#[test]
fn the_node_logs_the_warning_for_clients_that_cannot_receive_one() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let data_dir = directory.path().join("data");
    let mut node = Binary::start_logging_to(&data_dir, &[], File::create(&log).unwrap());
    succeeds(&format!("topic create orders --replication-factor 2 --addr {}", node.rpc));
    let line = node.until_logged(&log, "a topic has two replicas").to_string();
    assert!(line.contains("duramen topic alter orders --replication-factor 3"), "{line}");
}

#[test]
fn notes_name_a_topic_as_it_is_called_after_the_restore() {
    let migration = Migration::new();
    migration.broker.state().topic("orders").replicas = 1;
    migration.broker.state().topic("orders").configs = vec![("retention.ms", "60000")];
    succeeds(&migration.copy(""));
    let cluster = Cluster::start(1);
    let flags = format!(
        "--into-cluster --topic orders --as moved --rehearsal --apply-retention --addr {}",
        cluster.node(1).rpc_addr()
    );
    let output = succeeds(&migration.restore(&flags));
    assert!(output.contains("--replication-factor 3`: moved\n"), "{output}");
    assert!(output.contains("--no-retention: moved\n"), "{output}");
}

#[test]
fn a_restore_needs_a_final_copy_that_no_later_attempt_has_put_in_doubt() {
    let migration = Migration::new();
    succeeds(&migration.copy(""));
    ends(&migration.restore_to("first"), 64, "is not marked as a final copy");
    succeeds(&migration.copy("--final"));
    let output = succeeds(&migration.restore_to("second"));
    assert!(!output.contains("warning"), "{output}");
    migration.broker.state().group("billing").is_pending = true;
    ends(&migration.copy("--final"), 75, "transaction");
    ends(&migration.restore_to("third"), 64, "has failed or is still running");
    succeeds(&format!("{} --backup {}", migration.restore_to("third"), migration.newest().name));
}

#[test]
fn a_final_copy_leaves_a_share_group_behind_only_by_force() {
    let migration = Migration::new();
    migration.broker.state().group("workers").is_share = true;
    ends(&migration.copy(""), 0, "the share group workers");
    crate::defaults::refused(&migration.copy("--final"), "would skip its backlog");
    ends(&migration.copy("--final --force"), 0, "the share group workers");
}

#[test]
fn a_topic_of_kafka_never_becomes_the_audit_log() {
    let migration = Migration::new();
    migration.broker.state().create("_audit").append(0, &["not a line of the audit log"]);
    succeeds(&migration.copy("--final"));
    ends(&migration.restore_to("node"), 64, "--force");
    let output = succeeds(&format!("{} --force", migration.restore_to("node")));
    assert!(output.contains("--topic _audit --as NEW"), "{output}");
    assert!(
        output.contains("left out, with the groups' committed offsets in them: _audit\n"),
        "{output}"
    );
    ends(&format!("{} --topic _audit", migration.restore_to("other")), 64, "the audit log");
}

#[test]
fn settings_outside_kafkas_ranges_do_not_fail_the_copy() {
    let migration = Migration::new();
    migration.broker.state().topic("orders").configs = vec![
        ("delete.retention.ms", "-1"),
        ("min.compaction.lag.ms", "-1"),
        ("cleanup.policy", "compact"),
    ];
    ends(&migration.copy(""), 0, "the setting min.compaction.lag.ms=-1 of orders");
    let catalogue = migration.newest().snapshot().unwrap();
    let settings = &catalogue.topics["orders"].settings;
    assert!(settings.asks_compaction());
    assert_eq!(settings.0["delete.retention.ms"], "3153600000000", "tombstones stay");

    migration.broker.state().topic("orders").configs = vec![("cleanup.policy", "archive")];
    ends(&migration.copy(""), 78, "cleanup.policy");
}
