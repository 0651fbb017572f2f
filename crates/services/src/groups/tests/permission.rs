//! Tests of which clients may change a group.

use super::consumer_world::{SimulatedConsumer, names};
use super::world::*;
use crate::groups::GroupCoordinatorRequest;
use duramen_api::groups::assigned::ConsumerGroupError;
use duramen_api::groups::*;
use duramen_model::TopicName;
use std::sync::Arc;

/// The permissions of a client that may consume the listed topics. The client is named after the first topic.
#[derive(Debug)]
pub struct ConsumePermissions(pub &'static [&'static str]);

impl GroupClientPermissions for ConsumePermissions {
    fn name(&self) -> &str {
        self.0.first().copied().unwrap_or_default()
    }

    fn may_consume(&self, topic: &TopicName) -> Result<bool, GroupError> {
        Ok(self.0.contains(&topic.as_str()))
    }

    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError> {
        let may = topic.map_or(!self.0.is_empty(), |topic| self.0.contains(&topic.as_str()));
        if may { Ok(()) } else { Err(GroupError::missing_permission("no".into())) }
    }

    fn is_granted_group(&self, group: &str) -> bool {
        self.0.contains(&group)
    }
}

fn ask(
    world: &mut GroupHarness,
    topics: &'static [&'static str],
    request: GroupRequest,
) -> Option<GroupTestResult> {
    let by = Some(Arc::new(ConsumePermissions(topics)) as _);
    let ticket = world.send(GroupCoordinatorRequest::Group { group: "g".into(), request, by });
    world.pass(seconds(1));
    world.answer(ticket)
}

fn is_denied(
    world: &mut GroupHarness,
    topics: &'static [&'static str],
    request: GroupRequest,
) -> bool {
    matches!(ask(world, topics, request), Some(Err(GroupError::Denied { .. })))
}

/// Returns requests of several kinds that act on the group member described by `place`.
fn concerning(place: &JoinGroupOutcome) -> [GroupRequest; 6] {
    [
        sync(place, &[]),
        heartbeat(place),
        commit(Some(by(place)), "u", 1),
        join(reader(&["u"])),
        join(reader(&[])),
        leave(&place.member, None),
    ]
}

#[test]
fn a_member_is_disturbed_only_by_clients_that_may_consume_what_it_reads() {
    let mut world = GroupHarness::new(1);
    let place = joined(ask(&mut world, &["t", "u"], join(reader(&["t", "u", "v"]))).unwrap());
    for request in concerning(&place) {
        for topics in [&[][..], &["u"], &["v", "u"]] {
            assert!(is_denied(&mut world, topics, request.clone()), "{topics:?} {request:?}");
        }
        assert!(!is_denied(&mut world, &["u", "t"], request.clone()), "{request:?}");
    }
    for request in [GroupRequest::Describe, GroupRequest::Fetch(None)] {
        assert!(!is_denied(&mut world, &[], request));
    }
}

#[test]
fn a_member_without_an_owner_is_judged_by_its_subscription() {
    let mut world = GroupHarness::new(1);
    let place = world.stable(reader(&["t", "v"]));
    world.change_coordinator();
    for request in concerning(&place) {
        assert!(is_denied(&mut world, &["u"], request.clone()), "{request:?}");
        assert!(!is_denied(&mut world, &["t", "u"], request.clone()), "{request:?}");
    }
}

#[test]
fn neither_a_forbidden_topic_in_its_subscription_nor_a_position_there_locks_a_client_out() {
    let mut world = GroupHarness::new(1);
    assert!(is_denied(&mut world, &["t"], join(reader(&["u"]))));
    assert_eq!(ask(&mut world, &["u"], commit(None, "u", 1)), Some(Ok(GroupResponse::Done)));
    let place = joined(ask(&mut world, &["t", "v"], join(reader(&["t", "u", "v"]))).unwrap());
    // Simulate that the client has lost its permission for `v`, by sending these requests with permission for `t` only.
    for request in [sync(&place, &[]), heartbeat(&place), commit(Some(by(&place)), "t", 1)] {
        assert!(matches!(ask(&mut world, &["t"], request), Some(Ok(_))));
    }
    for request in [
        commit(Some(by(&place)), "u", 2),
        GroupRequest::DeletePositions(vec![partition("u", 0)]),
        GroupRequest::Delete,
    ] {
        assert!(is_denied(&mut world, &["t"], request));
    }
    assert!(!is_denied(&mut world, &["t"], join(reader(&["t", "u"]))));
}

#[test]
fn a_group_without_topics_needs_the_permission_for_any() {
    let mut world = GroupHarness::new(1);
    let worker = JoinGroupParams { protocol_type: "connect".into(), ..reader(&["t"]) };
    let place = world.stable(worker.clone());
    for request in [heartbeat(&place), join(worker), leave(&place.member, None)] {
        assert!(is_denied(&mut world, &[], request.clone()), "{request:?}");
        assert!(!is_denied(&mut world, &["u"], request.clone()), "{request:?}");
    }
}

#[test]
fn a_new_coordinator_knows_what_a_classic_member_reads() {
    let mut world = GroupHarness::new(1);
    let place = joined(ask(&mut world, &["t", "u"], join(reader(&["t", "u", "v"]))).unwrap());
    world.ask(sync(&place, &[])).unwrap();
    world.change_coordinator();
    assert!(!is_denied(&mut world, &["t"], heartbeat(&place)), "the owner has lost a topic");
    assert!(!is_denied(&mut world, &["u", "t"], heartbeat(&place)), "nobody reads v");
    assert!(is_denied(&mut world, &["u"], join(reader(&["u"]))));
}

#[test]
fn a_new_coordinator_knows_the_owner_of_a_consumer() {
    let consumer = |id: &str, topics: &'static [&'static str]| SimulatedConsumer {
        by: Some(Arc::new(ConsumePermissions(topics)) as _),
        ..SimulatedConsumer::with(id, |heartbeat| heartbeat.names = names(topics))
    };
    let mut world = GroupHarness::new(1);
    let mut member = consumer("a", &["t", "u"]);
    world.settle([&mut member]);
    world.change_coordinator();
    let outcome = consumer("b", &["u"]).beat(&mut world);
    let was_denied = matches!(outcome, Err(ConsumerGroupError::Group(GroupError::Denied { .. })));
    assert!(was_denied, "{outcome:?}");
    member.beat(&mut world).unwrap();
}
