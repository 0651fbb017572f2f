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

#[test]
fn offsets_come_back_with_their_topic_however_long_it_was_deleted() {
    let mut world = GroupHarness::new(1);
    world.ask(commit(None, "t", 10)).unwrap();
    let old = world.catalogue.lock().delete_with_grace("t");
    assert_eq!(world.positions(), []);
    world.pass(seconds(30 * 24 * 3600));
    world.catalogue.lock().create("t");
    assert_eq!(world.positions(), []);
    world.ask(commit(None, "t", 3)).unwrap();
    world.change_coordinator();

    let new = world.catalogue.lock().delete_with_grace("t");
    world.catalogue.lock().undelete(old, "t");
    world.pass(seconds(3600));
    assert_eq!(world.positions(), [("t".into(), 0, 10)]);
    world.catalogue.lock().delete_with_grace("t");
    world.catalogue.lock().undelete(new, "t");
    world.change_coordinator();
    assert_eq!(world.positions(), [("t".into(), 0, 3)]);
}

#[test]
fn parked_offsets_end_with_a_purge_a_new_name_or_their_group() {
    let ends: [fn(&mut GroupHarness, duramen_model::TopicId); 3] = [
        |world, id| world.catalogue.lock().purge(id),
        |world, id| world.catalogue.lock().undelete(id, "other"),
        |world, _| drop(world.ask(GroupRequest::Delete).unwrap()),
    ];
    for end in ends {
        let mut world = GroupHarness::new(1);
        world.ask(commit(None, "t", 10)).unwrap();
        let id = world.catalogue.lock().delete_with_grace("t");
        assert_eq!(world.positions(), []);
        end(&mut world, id);
        world.send(GroupCoordinatorRequest::CleanUp);
        assert_eq!(world.positions(), []);
        let newest: std::collections::BTreeMap<_, _> =
            world.log.iter().map(|change| (&change.key, &change.value)).collect();
        assert!(newest.values().all(|value| value.is_none()), "{newest:?}");
    }
}

#[test]
fn a_coordinator_that_missed_an_undelete_removes_no_offset() {
    let mut world = GroupHarness::new(1);
    let before = world.catalogue.lock().clone();
    let id = world.catalogue.lock().delete_with_grace("t");
    let deleted = world.catalogue.lock().clone();
    world.catalogue.lock().undelete(id, "other");
    world.ask(commit(None, "other", 10)).unwrap();
    let current = world.catalogue.lock().clone();
    for catalogue in [before, deleted, current] {
        *world.catalogue.lock() = catalogue;
        world.load();
        world.pass(seconds(1));
    }
    assert_eq!(world.positions(), [("other".into(), 0, 10)]);
}
