//! Tests that committed offsets belong to a topic's id, so that a topic recreated under the same name does not inherit
//! them.

use super::world::*;
use crate::groups::GroupCoordinatorRequest;
use crate::state_machine::KeyValueUpdate;
use duramen_api::groups::*;

fn with_positions_of_version_1(partitions: u32) -> GroupHarness {
    let mut world = GroupHarness::new(1);
    // The stored value encodes offset 7, leader epoch 3, a commit time of 1,000,000 ms, and empty metadata.
    let value = b"\x01\0\0\0\0\0\0\0\x07\0\0\0\x03\0\0\0\0\0\x0f\x42\x40\0\0\0\0";
    for partition in 0..partitions {
        let key = [&b"\x02\x01g"[..], &partition.to_be_bytes(), b"t"].concat().into();
        world.log.push(KeyValueUpdate { key, value: Some(value[..].into()) });
    }
    world
}

fn recreate(world: &GroupHarness, topic: &str) {
    let mut catalogue = world.catalogue.lock();
    catalogue.delete(topic);
    catalogue.create(topic);
}

#[test]
fn a_coordinator_that_missed_the_deletion_gives_no_position_of_the_old_topic() {
    let mut world = GroupHarness::new(1);
    for topic in ["t", "u"] {
        world.ask(commit(None, topic, 10)).unwrap();
    }
    recreate(&world, "t");
    world.load();
    assert_eq!(world.positions(), [("u".into(), 0, 10)]);
    world.ask(commit(None, "t", 10)).unwrap();
    world.change_coordinator();
    assert_eq!(world.positions().len(), 2, "the same offset in the new topic is a new position");
}

#[test]
fn a_coordinator_whose_catalogue_is_behind_keeps_positions_of_newer_topics() {
    let mut world = GroupHarness::new(1);
    let behind = world.catalogue.lock().clone();
    recreate(&world, "t");
    world.catalogue.lock().create("new");
    for topic in ["t", "new"] {
        world.ask(commit(None, topic, 1)).unwrap();
    }
    *world.catalogue.lock() = behind;
    world.load();
    world.pass(seconds(1));
    assert_eq!(world.positions().len(), 2);
}

#[test]
fn positions_of_a_deleted_topic_are_removed_from_all_groups_in_steps() {
    let mut world = GroupHarness::new(1);
    for group in 0..2_500 {
        for topic in ["t", "u"] {
            let request = commit(None, topic, 1);
            world.send(GroupCoordinatorRequest::Group {
                group: format!("g{group}"),
                request,
                by: None,
            });
        }
    }
    world.pass(seconds(1));
    let before = world.log.len();
    world.catalogue.lock().delete("t");
    world.send(GroupCoordinatorRequest::CleanUp);
    world.pass(seconds(0));
    let removed = world.log[before..].iter().filter(|change| change.value.is_none());
    assert_eq!((removed.count(), world.log.len() - before), (2_500, 2_500));
    assert_eq!(world.largest_step, 1_000, "requests in between need not wait for long");
}

#[test]
fn positions_of_version_1_are_read_and_get_their_number() {
    let mut world = with_positions_of_version_1(2_500);
    let whole = world.catalogue.lock().clone();
    world.catalogue.lock().delete("t");
    world.load();
    world.pass(seconds(1));
    assert_eq!(world.positions().len(), 2_500, "the catalogue may be behind");
    *world.catalogue.lock() = whole;
    world.load();
    let versions = |log: &[KeyValueUpdate], version| {
        log.iter()
            .filter(|change| change.value.as_ref().is_some_and(|all| all[0] == version))
            .count()
    };
    world.send(GroupCoordinatorRequest::CleanUp);
    world.pass(seconds(0));
    assert_eq!((versions(&world.log, 2), world.largest_step), (2_500, 1_000));
    world.change_coordinator();
    assert!(world.positions().iter().map(|found| found.2).eq([7; 2_500]));
    recreate(&world, "t");
    world.load();
    assert_eq!(world.ask(GroupRequest::Describe), Err(GroupError::UnknownGroup));
}

#[test]
fn a_position_without_a_number_is_removed_once_the_catalogue_is_confirmed() {
    let mut world = with_positions_of_version_1(1);
    world.catalogue.lock().delete("t");
    world.load();
    assert_eq!(world.positions().len(), 1);
    world.send(GroupCoordinatorRequest::CleanUp);
    assert_eq!(world.positions(), []);
}
