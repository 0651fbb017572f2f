//! What Kafka does not list is not taken for deleted.

use super::{Migration, ends, succeeds};

#[test]
fn a_copy_that_sees_no_topic_fails() {
    let migration = Migration::new();
    ends(&migration.copy("--exclude-topic ord*"), 64, "no topic to copy");
    succeeds(&migration.copy(""));
    let before = migration.copies();
    migration.broker.state().topics.clear();
    ends(&migration.copy("--keep 1"), 64, "no topic to copy");
    assert_eq!(migration.copies(), before);
}

#[test]
fn a_hidden_topic_fails_the_copy_and_deletes_nothing() {
    let migration = Migration::new();
    migration.broker.state().create("payments").append(0, &["p"]);
    succeeds(&migration.copy("--keep 1"));
    let before = migration.copies();
    migration.broker.state().topic("payments").is_hidden = true;
    for flags in ["", "--keep 1", "--keep 1 --full", "--keep 1 --final"] {
        ends(&migration.copy(flags), 77, "the topic payments was copied before");
    }
    assert_eq!(migration.copies(), before);

    // The newest copy now lacks the topic, but the one that `--keep` would delete has it.
    succeeds(&migration.copy("--exclude-topic payments"));
    ends(&migration.copy("--keep 2"), 77, "--exclude-topic");
    assert_eq!(migration.copies().len(), 2);

    migration.broker.state().topics.remove("payments");
    succeeds(&migration.copy("--keep 1"));
    assert_eq!(migration.copies().len(), 1);
}

#[test]
fn keep_spares_the_last_copy_of_a_topic_that_is_no_longer_selected() {
    let migration = Migration::new();
    migration.broker.state().create("payments").append(0, &["p"]);
    succeeds(&migration.copy(""));
    succeeds(&migration.copy(""));
    let last_with_topic = migration.newest().name;
    let copy = migration.copy("--keep 1 --exclude-topic payments");
    ends(&copy, 0, "the topic payments is no longer copied");
    succeeds(&migration.copy("--keep 1 --topic orders"));
    succeeds(&format!("backup delete {} --keep 1", migration.path("copies").display()));
    assert_eq!(migration.copies(), [last_with_topic, migration.newest().name]);

    succeeds(&migration.copy("--keep 1"));
    assert_eq!(migration.copies().len(), 1);
}

#[test]
fn a_hidden_group_fails_the_copy_and_deletes_nothing() {
    let migration = Migration::new();
    migration.broker.state().group("billing").offset = Some(2);
    succeeds(&migration.copy("--keep 1"));
    let before = migration.copies();
    migration.broker.state().group("billing").is_hidden = true;
    for is_listed in [false, true] {
        migration.broker.state().may_describe_cluster = is_listed;
        ends(&migration.copy("--keep 1"), 77, "the group billing was copied before");
    }
    assert_eq!(migration.copies(), before);

    // Without `--keep` nothing is lost, so the group is only reported.
    migration.broker.state().may_describe_cluster = false;
    assert!(succeeds(&migration.copy("")).contains("the group billing"));
    ends(&migration.copy("--keep 1"), 77, "the group billing was copied before");

    migration.broker.state().groups.clear();
    succeeds(&migration.copy("--keep 1"));
    assert_ne!(migration.copies(), before);
}

#[test]
fn the_output_says_when_some_groups_may_be_hidden() {
    let migration = Migration::new();
    migration.broker.state().group("billing").offset = Some(2);
    migration.broker.state().group("reports").is_hidden = true;
    let warning = "groups that the user may not describe";
    migration.broker.state().may_describe_cluster = false;
    assert!(succeeds(&migration.copy("")).contains(warning));
    ends(&migration.copy("--final"), 77, "grant Describe on the cluster");
    assert!(succeeds(&migration.copy("--final --force")).contains(warning));
    migration.broker.state().may_describe_cluster = true;
    let output = succeeds(&migration.copy(""));
    assert!(!output.contains(warning) && output.contains("the group reports"), "{output}");
}
