//! Tests that the placement planner raises the replication factor of the topics that all applications share.

use super::*;

const SHARED: [&str; 3] = ["groups", "transactions", "_audit"];

/// Creates a three-node cluster with one internal topic per service. Each topic is named after its service.
fn world() -> CatalogueHarness {
    let mut world = CatalogueHarness::of(3);
    for (service, replication_factor) in
        [("groups", 3), ("transactions", 3), ("queue", 3), ("schemas", 7)]
    {
        let settings = TopicSettings([(INTERNAL.into(), service.into())].into());
        let command = Command::CreateTopic {
            name: topic(service),
            partitions: 2,
            replication_factor,
            settings,
        };
        world.catalogue.apply(&command).unwrap();
    }
    world.catalogue.apply(&create("_audit", 1, 3)).unwrap();
    world.converge();
    world
}

fn factors(world: &CatalogueHarness) -> [u32; 3] {
    SHARED.map(|name| world.catalogue.topics[name].replication_factor)
}

#[test]
fn shared_topics_follow_the_highest_factor_of_users_and_are_never_lowered() {
    let mut world = world();
    world.join(4, None);
    world.join(5, None);
    world.converge();
    assert_eq!(factors(&world), [3; 3], "the seven replicas of the schemas do not count");
    world.catalogue.apply(&create("orders", 1, 5)).unwrap();
    world.converge();
    world.assert_whole();
    assert_eq!(factors(&world), [5; 3]);
    assert_eq!(world.catalogue.topics["queue"].replication_factor, 5);
    world.catalogue.apply(&Command::DeleteTopic { name: topic("orders") }).unwrap();
    world.converge();
    assert_eq!(factors(&world), [5; 3]);
    assert_eq!(world.catalogue.shared_replication_factor(), 3);
}

#[test]
fn an_operator_cannot_choose_fewer_replicas_than_the_plan_would_set() {
    let mut catalogue = world().catalogue;
    catalogue.apply(&create("orders", 1, 5)).unwrap();
    let least = |name: &str| {
        let internal = &catalogue.topics[name];
        (1..=REPLICATION_MAX)
            .find(|n| catalogue.check_internal_replication(&topic(name), internal, *n).is_ok())
    };
    assert_eq!(
        ["groups", "transactions", "queue", "schemas"].map(least),
        [Some(5), Some(5), Some(5), None]
    );
}

#[test]
fn a_full_cluster_has_room_for_the_coordinators_only() {
    let mut world = CatalogueHarness::of(1);
    world.converge();
    let catalogue = &mut world.catalogue;
    catalogue
        .apply(&create("wide", PARTITIONS_MAX - catalogue.partition_count() as u32, 1))
        .unwrap();
    let internal = |service: &str| Command::CreateTopic {
        name: topic(service),
        partitions: 8,
        replication_factor: 3,
        settings: TopicSettings([(INTERNAL.into(), service.into())].into()),
    };
    for (command, fits) in [
        (create("more", 1, 1), false),
        (internal(QUEUE_SERVICE), false),
        (internal(GROUPS_SERVICE), true),
        (internal(TRANSACTIONS_SERVICE), true),
    ] {
        assert_eq!(catalogue.apply(&command).is_ok(), fits, "{command:?}");
    }
    assert_eq!(catalogue.fault(), None);
}
