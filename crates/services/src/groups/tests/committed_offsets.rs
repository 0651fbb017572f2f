//! Tests of committed offsets: who may commit, and how long offsets are kept.

use super::world::*;
use crate::groups::{GroupCoordinatorOptions, GroupCoordinatorRequest, GroupCoordinatorResponse};
use crate::memory::RoomToGrow;
use crate::state_machine::ServiceStateMachine;
use bytes::Bytes;
use duramen_api::groups::*;
use duramen_model::memory::MemoryPool;
use std::time::Duration;

#[test]
fn without_memory_only_existing_groups_commit() {
    let mut world = GroupHarness::new(1);
    world.groups.set_room(RoomToGrow::Exhausted(MemoryPool::default()));
    assert_eq!(world.ask(commit(None, "t", 1)), Err(GroupError::TooManyGroups));
    world.groups.set_room(RoomToGrow::Available);
    world.ask(commit(None, "t", 1)).unwrap();
    world.groups.set_room(RoomToGrow::Exhausted(MemoryPool::default()));
    world.ask(commit(None, "t", 2)).unwrap();
}

#[test]
fn existing_groups_grow_into_the_reserve_and_no_further() {
    let mut world = GroupHarness::new(1);
    let only_reserve = RoomToGrow::OnlyReserve(MemoryPool::default());
    world.groups.set_room(only_reserve.clone());
    assert_eq!(world.ask(commit(None, "t", 1)), Err(GroupError::TooManyGroups));
    world.groups.set_room(RoomToGrow::Available);
    world.ask(commit(None, "t", 1)).unwrap();

    world.groups.set_room(RoomToGrow::Exhausted(MemoryPool::default()));
    assert_eq!(world.ask(commit(None, "u", 1)), Err(GroupError::TooManyGroups));
    assert_eq!(world.ask(join(client("a"))), Err(GroupError::TooManyGroups));
    world.groups.set_room(only_reserve);
    world.ask(commit(None, "u", 1)).unwrap();
    world.stable(client("a"));
}

#[test]
fn positions_are_those_last_committed_and_may_go_back() {
    let mut world = GroupHarness::new(1);
    for offset in [7, 5, -1, 6] {
        world.ask(commit(None, "t", offset)).unwrap();
    }
    let requested = vec![partition("t", 0), partition("t", 1)];
    let Ok(GroupResponse::Positions(found)) = world.ask(GroupRequest::Fetch(Some(requested)))
    else {
        panic!("no positions")
    };
    let position = CommittedOffset { offset: 6, leader_epoch: 3, text: "note".into() };
    assert_eq!(found, [(partition("t", 0), Some(position)), (partition("t", 1), None)]);
}

#[test]
fn only_resets_that_succeed_are_counted() {
    let mut world = GroupHarness::new(1);
    let GroupRequest::Commit(offsets) = commit(None, "t", 7) else { panic!() };
    world.ask(GroupRequest::Commit(offsets.clone())).unwrap();
    world.ask(GroupRequest::Reset(offsets.clone())).unwrap();
    world.joined(client("a"));
    assert_eq!(world.ask(GroupRequest::Reset(offsets)), Err(GroupError::UnknownMember));
    assert_eq!(world.described().resets, 1);
}

#[test]
fn while_a_group_has_members_only_they_commit() {
    let mut world = GroupHarness::new(1);
    let place = world.joined(client("a"));
    let by_member = |generation| Some(GroupMemberIdentity { generation, ..by(&place) });
    assert_eq!(world.ask(commit(None, "t", 1)), Err(GroupError::UnknownMember));
    assert_eq!(world.ask(commit(by_member(0), "t", 1)), Err(GroupError::IllegalGeneration));
    assert_eq!(world.ask(commit(by_member(1), "t", 1)), Err(GroupError::RebalanceInProgress));
    world.ask(sync(&place, &[])).unwrap();
    assert_eq!(world.ask(commit(by_member(1), "t", 1)), Ok(GroupResponse::Done));
    let deletion = GroupRequest::DeletePositions(vec![partition("t", 0)]);
    assert_eq!(world.ask(deletion.clone()), Err(GroupError::NonEmptyGroup));
    assert_eq!(world.ask(GroupRequest::Delete), Err(GroupError::NonEmptyGroup));
    world.ask(leave(&place.member, None)).unwrap();
    assert_eq!(world.ask(deletion), Ok(GroupResponse::Kept([].into())));
    assert_eq!(world.positions(), []);
}

#[test]
fn members_commit_what_they_have_read_before_they_join_again() {
    let mut world = GroupHarness::new(1);
    let place = world.stable(client("a"));
    world.begin(join(client("b")));
    assert_eq!(world.state(), GroupState::PreparingRebalance);
    assert_eq!(world.ask(commit(Some(by(&place)), "t", 1)), Ok(GroupResponse::Done));
}

#[test]
fn an_idle_consumer_costs_no_writes() {
    let mut world = GroupHarness::new(1);
    let place = world.stable(client("a"));
    world.ask(commit(Some(by(&place)), "t", 1)).unwrap();
    let written = world.log.len();
    for _ in 0..10 {
        world.pass(seconds(5));
        assert_eq!(world.ask(commit(Some(by(&place)), "t", 1)), Ok(GroupResponse::Done));
    }
    assert_eq!(world.log.len(), written);
}

#[test]
fn a_group_without_members_keeps_its_positions_for_the_retention_time() {
    let mut world = GroupHarness::new(1);
    let retention = GroupCoordinatorOptions::default().retention;
    let patient = JoinGroupParams { session_timeout: SESSION_TIMEOUT_MAX, ..client("a") };
    let place = world.stable(patient);
    world.ask(commit(Some(by(&place)), "t", 1)).unwrap();
    for _ in 0..retention.as_secs() / 1_000 + 10 {
        world.ask(heartbeat(&place)).unwrap();
        world.pass(seconds(1_000));
    }
    world.ask(leave(&place.member, None)).unwrap();
    world.pass(retention / 2);
    world.change_coordinator();
    world.pass(retention / 2 - seconds(1));
    assert_eq!(world.positions(), [("t".into(), 0, 1)]);
    world.pass(seconds(1_000));
    assert_eq!(world.ask(GroupRequest::Describe), Err(GroupError::UnknownGroup));
    world.change_coordinator();
    assert_eq!(world.ask(GroupRequest::Describe), Err(GroupError::UnknownGroup));
}

#[test]
fn a_group_with_members_is_not_deleted() {
    let mut world = GroupHarness::new(1);
    let place = world.stable(client("a"));
    world.ask(commit(Some(by(&place)), "t", 1)).unwrap();
    assert_eq!(world.ask(GroupRequest::Delete), Err(GroupError::NonEmptyGroup));
    assert_eq!(world.positions(), [("t".into(), 0, 1)]);
}

#[test]
fn a_deleted_group_leaves_nothing() {
    let mut world = GroupHarness::new(1);
    assert_eq!(world.ask(GroupRequest::Delete), Err(GroupError::UnknownGroup));
    let place = world.stable(client("a"));
    world.ask(commit(Some(by(&place)), "t", 1)).unwrap();
    world.ask(leave(&place.member, None)).unwrap();
    assert_eq!(world.ask(GroupRequest::Delete), Ok(GroupResponse::Done));
    world.change_coordinator();
    assert_eq!(world.ask(GroupRequest::Delete), Err(GroupError::UnknownGroup));
    assert!(
        world.log.iter().all(|change| world.groups.encoded(&change.key, &Bytes::new()).is_none())
    );
}

#[test]
fn positions_that_no_member_reads_can_be_deleted_while_the_group_runs() {
    let mut world = GroupHarness::new(1);
    let place = world.stable(reader(&["t"]));
    for topic in ["t", "u"] {
        world.ask(commit(Some(by(&place)), topic, 1)).unwrap();
    }
    let kept = world.ask(GroupRequest::DeletePositions(vec![partition("t", 0), partition("u", 0)]));
    assert_eq!(kept, Ok(GroupResponse::Kept([partition("t", 0).topic].into())));
    world.change_coordinator();
    assert_eq!(world.positions(), [("t".into(), 0, 1)]);
}

#[test]
fn positions_that_no_member_reads_expire_once_they_are_no_longer_committed() {
    let mut world = GroupHarness::new(1);
    let retention = GroupCoordinatorOptions::default().retention;
    let place = world.stable(reader(&["t"]));
    world.ask(commit(Some(by(&place)), "t", 1)).unwrap();
    let mut run = |time: Duration, request: GroupRequest| {
        for _ in 0..time.as_secs() / 1_000 {
            world.ask(request.clone()).unwrap();
            world.pass(seconds(1_000));
        }
        world.positions().len()
    };
    assert_eq!(run(retention, commit(Some(by(&place)), "u", 1)), 2);
    assert_eq!(run(retention - seconds(10_000), heartbeat(&place)), 2);
    run(seconds(20_000), heartbeat(&place));
    assert_eq!(world.positions(), [("t".into(), 0, 1)]);
}

#[test]
fn no_position_expires_while_a_members_subscription_cannot_be_read() {
    let mut world = GroupHarness::new(1);
    let opaque =
        JoinGroupParams { session_timeout: SESSION_TIMEOUT_MAX, ..client("no subscription") };
    let place = world.stable(opaque);
    world.ask(commit(Some(by(&place)), "t", 1)).unwrap();
    for _ in 0..2 * GroupCoordinatorOptions::default().retention.as_secs() / 1_000 {
        world.ask(heartbeat(&place)).unwrap();
        world.pass(seconds(1_000));
    }
    assert_eq!(world.positions(), [("t".into(), 0, 1)]);
}

#[test]
fn commits_that_break_a_limit_change_nothing() {
    let mut world = GroupHarness::new(1);
    let position =
        |text: usize| CommittedOffset { offset: 1, leader_epoch: -1, text: "x".repeat(text) };
    let commit = |offsets| GroupRequest::Commit(CommitGroupOffsetsRequest { by: None, offsets });
    let long = vec![(partition("t", 0), position(1)), (partition("t", 1), position(4097))];
    assert_eq!(world.ask(commit(long)), Err(GroupError::PositionTextTooLong));
    let many =
        |count: u32| (0..count).map(|number| (partition("t", number), position(0))).collect();
    assert_eq!(world.ask(commit(many(10_001))), Err(GroupError::TooManyPositions));
    let large = (0..1_100).map(|number| (partition("t", number), position(4_000))).collect();
    assert_eq!(world.ask(commit(large)), Err(GroupError::TooManyPositions));
    assert_eq!(world.ask(GroupRequest::Describe), Err(GroupError::UnknownGroup));
    world.ask(commit(many(10_000))).unwrap();
    assert_eq!(world.positions().len(), 10_000);
    assert_eq!(world.ask(commit(many(1))), Ok(GroupResponse::Done), "known ones take no room");
}

#[test]
fn groups_are_listed_with_their_type_and_state() {
    let mut world = GroupHarness::new(1);
    world.stable(client("a"));
    let request = commit(None, "t", 1);
    world.send(GroupCoordinatorRequest::Group { group: "plain".into(), request, by: None });
    let ticket = world.send(GroupCoordinatorRequest::List);
    let Some(GroupCoordinatorResponse::Groups(listed)) = world.any_answer(ticket) else {
        panic!("no list")
    };
    let listed: Vec<_> = listed.into_iter().map(|(group, _)| group).collect();
    let listed: Vec<_> = listed
        .iter()
        .map(|one| (one.group.as_str(), one.protocol_type.as_str(), one.state))
        .collect();
    assert_eq!(listed, [("g", "consumer", GroupState::Stable), ("plain", "", GroupState::Empty)]);
}

#[test]
fn after_a_long_outage_consumers_have_ten_minutes_to_return() {
    let mut world = GroupHarness::new(1);
    world.ask(commit(None, "t", 6)).unwrap();
    world.now += 2 * GroupCoordinatorOptions::default().retention;
    world.change_coordinator();
    world.send(GroupCoordinatorRequest::CleanUp);
    world.pass(seconds(599));
    assert_eq!(world.positions(), [("t".into(), 0, 6)]);
    world.pass(seconds(1));
    assert_eq!(world.positions(), []);
}
