//! The limits of prefixes.

use super::*;
use crate::cluster::options::OptionChange;
use crate::cluster::overrides::PlacementChange;
use duramen_model::{DetailedReason, Feature, Offset};

const DAY_MS: u64 = 86_400_000;

fn change_option(catalogue: &mut Catalogue, change: OptionChange) -> Result<Outcome, Rejection> {
    catalogue.apply_change(&CatalogueRecord::Options { change, by: None })
}

fn limit(catalogue: &mut Catalogue, prefix: &str, limits: TopicLimits) {
    let change = OptionChange::Limits { prefix: prefix.into(), limits: Some(limits) };
    change_option(catalogue, change).unwrap();
}

fn settings(text: &str) -> TopicSettings {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    TopicSettings(pairs.map(|(key, value)| (key.into(), value.into())).collect())
}

fn create_with(name: &str, text: &str) -> Command {
    Command::CreateTopic {
        name: topic(name),
        partitions: 1,
        replication_factor: 1,
        settings: settings(text),
    }
}

fn alter(
    name: &str,
    partitions: Option<u32>,
    replication_factor: Option<u32>,
    text: &str,
) -> Command {
    Command::AlterTopic {
        name: topic(name),
        partitions,
        replication_factor,
        settings: settings(text),
    }
}

/// Applies each command, and checks that a limit rejects exactly those with an expected text.
#[track_caller]
fn check(catalogue: &mut Catalogue, commands: &[(Command, &str)]) {
    for (command, expected) in commands {
        let before = catalogue.clone();
        match catalogue.apply(command) {
            Ok(_) => assert_eq!(*expected, "", "{command:?}"),
            Err(rejection) => {
                assert_eq!(
                    rejection.detailed_reason,
                    Some(DetailedReason::PrefixLimit),
                    "{rejection}"
                );
                assert!(
                    !expected.is_empty() && rejection.message.contains(expected),
                    "{rejection}"
                );
                assert_eq!(*catalogue, before);
            }
        }
    }
}

#[test]
fn every_command_that_adds_topics_or_partitions_is_counted_for_each_prefix() {
    let catalogue = &mut CatalogueHarness::of(2).catalogue;
    limit(
        catalogue,
        "a.",
        TopicLimits { topics_max: Some(3), partitions_max: Some(6), ..Default::default() },
    );
    limit(catalogue, "a.x", TopicLimits { topics_max: Some(1), ..Default::default() });
    let nodes = |count| vec![vec![NodeId(1)]; count];
    check(
        catalogue,
        &[
            (create("a.x1", 2, 1), ""),
            (create("a.x2", 1, 1), "a.x*, which are limited to 1 topics"),
            (create("a.y", 5, 1), "limited to 6 partitions; they have 2, and this adds 5"),
            (
                Command::CreateTopicOn {
                    name: topic("a.y"),
                    nodes: nodes(5),
                    settings: settings(""),
                },
                "6 partitions",
            ),
            (alter("a.x1", Some(7), None, ""), "6 partitions"),
            (
                Command::AddPartitionsOn { name: topic("a.x1"), partitions: 7, nodes: nodes(5) },
                "6 partitions",
            ),
            (create_with("a.jobs", "internal=queue"), ""),
            (Command::ResizeNamespace { name: topic("a.jobs"), shards: 5 }, "6 partitions"),
            (create("a.y", 3, 1), ""),
            (create("a.z", 1, 1), "3 topics"),
            (create("a", 9, 1), ""),
            (create("a_", 9, 1), ""),
            (Command::DeleteTopic { name: topic("a.y") }, ""),
            (create("a.z", 3, 1), ""),
        ],
    );
    assert_eq!(catalogue.usage_of("a."), PrefixUsage { topics: 3, partitions: 6 });
    assert_eq!(catalogue.apply(&create("a.z", 1, 1)).unwrap_err().kind, RejectionKind::Exists);
}

#[test]
fn a_topic_cannot_keep_records_longer_by_any_setting() {
    let catalogue = &mut founded();
    limit(catalogue, "", TopicLimits { retention_ms_max: Some(7 * DAY_MS), ..Default::default() });
    let too_long = "retention.ms=604800000 or less";
    check(
        catalogue,
        &[
            (create_with("a", ""), too_long),
            (create_with("a", "retention_age=169h"), too_long),
            (create_with("a", "retention_age=1d cleanup=none"), too_long),
            (create_with("a", "cleanup=compact,delete"), too_long),
            (create_with("a", "retention_age=168h"), ""),
            (alter("a", None, None, "retention_age="), too_long),
            (alter("a", None, None, "cleanup=keep"), too_long),
            (create_with("table", "cleanup=compact"), ""),
            (alter("table", None, None, "cleanup=delete"), too_long),
            (create_with("__consumer_offsets", "internal=groups"), ""),
            (create_with("_audit", ""), ""),
            (create_with("jobs", "internal=queue"), ""),
        ],
    );
    limit(catalogue, "", TopicLimits { retention_bytes_max: Some(1 << 30), ..Default::default() });
    check(
        catalogue,
        &[
            (create_with("b", "retention_bytes=2GiB"), "1.0 GiB"),
            (create_with("b", "retention_bytes=1GiB"), ""),
        ],
    );
}

#[test]
fn an_existing_topic_stays_and_can_only_come_closer_to_a_new_limit() {
    let catalogue = &mut CatalogueHarness::of(3).catalogue;
    check(
        catalogue,
        &[(create("old", 9, 2), ""), (alter("old", None, None, "retention_age=30d"), "")],
    );
    let topics = catalogue.topics.clone();
    let limits = TopicLimits {
        topics_max: Some(0),
        partitions_max: Some(1),
        replication_factor_min: Some(3),
        retention_ms_max: Some(DAY_MS),
        ..Default::default()
    };
    limit(catalogue, "old", limits);
    assert_eq!(catalogue.topics, topics);
    check(
        catalogue,
        &[
            (alter("old", Some(9), Some(2), "durability=os"), ""),
            (alter("old", None, None, "retention_age=20d"), ""),
            (alter("old", None, None, "retention_age=21d"), "at most"),
            (alter("old", None, Some(1), ""), "at least 3 replicas"),
            (alter("old", Some(10), None, ""), "1 partitions"),
            (alter("old", None, Some(3), ""), ""),
        ],
    );
    let group = GroupId::partition_of(catalogue.topics["old"].id, 0).raw();
    let shrink = OptionChange::Placement(PlacementChange::Move { group, target: vec![NodeId(1)] });
    let rejection = change_option(catalogue, shrink).unwrap_err();
    assert_eq!(rejection.detailed_reason, Some(DetailedReason::PrefixLimit));
}

#[test]
fn protection_lasts_until_its_limits_are_removed_and_is_in_snapshots() {
    let catalogue = &mut founded();
    check(catalogue, &[(create("a1", 1, 1), "")]);
    limit(catalogue, "a", TopicLimits { deletion_protection: true, ..Default::default() });
    let snapshot = CatalogueRecord::Snapshot { catalogue: catalogue.clone(), at: Offset(1) };
    assert_eq!(CatalogueRecord::decode(&snapshot.encode()), Ok(snapshot));
    let by_id = Command::DeleteTopicById {
        name: topic("a1"),
        id: catalogue.topics["a1"].id,
        at: Default::default(),
    };
    check(
        catalogue,
        &[(Command::DeleteTopic { name: topic("a1") }, "protected"), (by_id.clone(), "protected")],
    );

    let removal = OptionChange::Limits { prefix: "a".into(), limits: None };
    change_option(catalogue, removal.clone()).unwrap();
    check(catalogue, &[(by_id, "")]);
    assert_eq!(
        change_option(catalogue, removal.clone()).unwrap_err().kind,
        RejectionKind::NotFound
    );
    catalogue.protocol = Feature::PrefixLimits.since() - 1;
    assert_eq!(change_option(catalogue, removal).unwrap_err().kind, RejectionKind::NotNow);
}
