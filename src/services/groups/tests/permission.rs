//! Which clients may change a group.

use super::world::*;
use crate::api::groups::*;
use crate::model::TopicName;
use crate::services::groups::Request;
use std::sync::Arc;

/// A client that may consume these topics.
#[derive(Debug)]
struct Consumes(&'static [&'static str]);

impl Permissions for Consumes {
    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError> {
        let may = topic.map_or(!self.0.is_empty(), |topic| self.0.contains(&topic.as_str()));
        if may { Ok(()) } else { Err(GroupError::Denied("no".into())) }
    }
}

fn is_denied(world: &mut World, topics: &'static [&'static str], request: GroupRequest) -> bool {
    let by = Some(Arc::new(Consumes(topics)) as _);
    let ticket = world.send(Request::Group { group: "g".into(), request, by });
    matches!(world.answer(ticket), Some(Err(GroupError::Denied(_))))
}

#[test]
fn a_group_is_changed_only_by_clients_that_may_consume_the_topics_of_its_members() {
    let mut world = World::new(1);
    let place = world.stable(reader(&["t"]));
    world.change_coordinator();
    for request in [
        heartbeat(&place),
        sync(&place, &[]),
        commit(Some(by(&place)), "u", 1),
        GroupRequest::DeletePositions(vec![partition("u", 0)]),
        GroupRequest::Delete,
        join(reader(&["u"])),
        join(reader(&[])),
        leave(&place.member, None),
    ] {
        for topics in [&[][..], &["u"]] {
            assert!(is_denied(&mut world, topics, request.clone()), "{topics:?} {request:?}");
        }
        assert!(!is_denied(&mut world, &["t", "u"], request.clone()), "{request:?}");
    }
    for request in [GroupRequest::Describe, GroupRequest::Fetch(None)] {
        assert!(!is_denied(&mut world, &[], request));
    }
}

#[test]
fn the_topics_of_positions_and_of_the_new_member_count_too() {
    let mut world = World::new(1);
    assert!(is_denied(&mut world, &["u"], join(reader(&["t", "u"]))));
    assert_eq!(world.ask(GroupRequest::Describe), Err(GroupError::UnknownGroup));
    world.ask(commit(None, "t", 1)).unwrap();
    assert!(is_denied(&mut world, &["u"], join(reader(&["u"]))));
    world.catalogue.lock().unwrap().delete("t");
    assert!(!is_denied(&mut world, &["u"], join(reader(&["u"]))));
}

#[test]
fn a_group_without_topics_needs_the_permission_for_any() {
    let mut world = World::new(1);
    let worker = JoinGroup { protocol_type: "connect".into(), ..reader(&["t"]) };
    let place = world.stable(worker.clone());
    for request in [heartbeat(&place), join(worker), leave(&place.member, None)] {
        assert!(is_denied(&mut world, &[], request.clone()), "{request:?}");
        assert!(!is_denied(&mut world, &["u"], request.clone()), "{request:?}");
    }
}
