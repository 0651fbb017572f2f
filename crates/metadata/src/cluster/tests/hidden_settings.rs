//! Tests that hidden topic settings take effect only once the cluster uses the protocol version that introduced them.

use super::*;

fn at_protocol_11() -> Catalogue {
    Catalogue { protocol: 11, ..founded() }
}

fn raise(catalogue: &mut Catalogue) {
    catalogue.apply(&Command::RaiseProtocol { protocol: PROTOCOL }).unwrap();
}

/// Changes a setting of the topic `log`. Returns whether the topic's segment size is afterwards limited to a fraction
/// of `retention_bytes`.
fn alter(catalogue: &mut Catalogue, key: &str, value: &str) -> bool {
    let name = topic("log");
    let settings = TopicSettings([(key.into(), value.into())].into());
    let partitions = None;
    let replication_factor = None;
    let command = Command::AlterTopic { name, partitions, replication_factor, settings };
    catalogue.apply(&command).unwrap();
    catalogue.topics["log"].settings.rolls_early()
}

#[test]
fn only_a_size_limit_that_is_set_after_the_upgrade_makes_segments_smaller() {
    let mut catalogue = at_protocol_11();
    assert!(!alter(&mut catalogue, "retention_bytes", "1MiB"));
    raise(&mut catalogue);
    assert!(!alter(&mut catalogue, "retention_age", "1d"));
    assert!(alter(&mut catalogue, "retention_bytes", "1MiB"));
    assert!(alter(&mut catalogue, "retention_age", ""));
    assert!(!alter(&mut catalogue, "retention_bytes", ""));
    assert_eq!(catalogue.topics["log"].settings.for_replica(1, PROTOCOL), TopicSettings::default());
}

#[test]
fn the_first_marker_of_the_store_stays_and_restarts_no_replica() {
    let mut catalogue = at_protocol_11();
    catalogue.apply(&Command::keep_store_marker("early")).unwrap_err();
    raise(&mut catalogue);
    for id in ["first", "second", ""] {
        catalogue.apply(&Command::keep_store_marker(id)).unwrap();
        assert_eq!(catalogue.store_marker.as_deref(), Some("first"));
    }
    assert_eq!(catalogue.topics["log"].settings.for_replica(1, PROTOCOL), TopicSettings::default());
}

#[test]
fn only_topics_from_before_the_upgrade_or_from_a_backup_count_as_upgraded() {
    let ids = [1, 2, 3, 4].map(duramen_model::TopicId);
    assert_eq!(founded().is_upgraded_topic(ids[0]), Some(false));
    let mut catalogue = at_protocol_11();
    assert_eq!(catalogue.is_upgraded_topic(ids[0]), None);
    catalogue.apply(&Command::RaiseProtocol { protocol: PROTOCOL }).unwrap();
    catalogue.apply(&create("new", 1, 1)).unwrap();
    let restore = RestoreStep::Begin {
        name: TopicName::new("restored").unwrap(),
        origin: "a backup".into(),
        partitions: 1,
        replication_factor: 1,
        settings: TopicSettings::default(),
        term: Term(7).after_restore(),
    };
    catalogue.restore(&restore).unwrap();
    assert_eq!(
        ids.map(|id| catalogue.is_upgraded_topic(id)),
        [Some(true), Some(false), Some(true), None]
    );
    assert_eq!(catalogue.fault(), None);
}
