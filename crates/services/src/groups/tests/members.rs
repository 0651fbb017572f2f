//! Tests of joining, rebalancing and leaving classic groups.

use super::world::*;
use duramen_api::groups::*;

#[test]
fn a_new_member_gets_an_id_and_joins_with_it() {
    let mut world = GroupHarness::new(1);
    let first = JoinGroupParams { needs_id_first: true, ..client("a") };
    let Err(GroupError::MemberIdRequired { member }) = world.ask(join(first.clone())) else {
        panic!("no id")
    };
    assert!(member.starts_with("a-"), "{member}");
    let joined = world.joined(JoinGroupParams { member: member.clone(), ..first.clone() });
    assert_eq!((joined.member, joined.generation), (member, 1));

    let Err(GroupError::MemberIdRequired { member }) = world.ask(join(first.clone())) else {
        panic!("no id")
    };
    world.pass(first.session_timeout);
    let late = world.ask(join(JoinGroupParams { member, ..first }));
    assert_eq!(late, Err(GroupError::UnknownMember), "an id that is not used is void");
}

#[test]
fn members_that_come_together_share_a_generation_and_the_leader_alone_gets_the_list() {
    let mut world = GroupHarness::new(1);
    let tickets = ["a", "b", "c"].map(|name| world.begin(join(client(name))));
    assert_eq!(world.state(), GroupState::PreparingRebalance);
    world.pass(seconds(1));
    let places = tickets.map(|ticket| joined(world.answer(ticket).unwrap()));
    assert_eq!(world.state(), GroupState::CompletingRebalance);
    for place in &places {
        assert_eq!((place.generation, &place.leader), (1, &places[0].leader));
        let listed = if place.member == place.leader { 3 } else { 0 };
        assert_eq!(place.members.len(), listed);
    }
    let leader = places.iter().find(|place| place.member == place.leader).unwrap();
    let metadata: Vec<&[u8]> = leader.members.iter().map(|member| &*member.metadata).collect();
    assert_eq!(metadata, [b"a", b"b", b"c"]);
}

/// Joins two members to the group, and returns their join responses, with the group leader's first.
fn pair(world: &mut GroupHarness) -> [JoinGroupOutcome; 2] {
    let tickets = ["a", "b"].map(|name| world.begin(join(client(name))));
    world.pass(seconds(1));
    let mut places = tickets.map(|ticket| joined(world.answer(ticket).unwrap()));
    places.sort_by_key(|place| place.member != place.leader);
    let [leader, other] = &places;
    let waits = world.begin(sync(other, &[]));
    assert!(world.answer(waits).is_none(), "the leader has not assigned yet");
    let assigned = [(leader.member.as_str(), "0"), (other.member.as_str(), "1")];
    assert_eq!(synced(world.ask(sync(leader, &assigned))), "0");
    assert_eq!(synced(world.answer(waits).unwrap()), "1");
    assert_eq!(world.state(), GroupState::Stable);
    places
}

#[test]
fn each_member_gets_what_the_leader_assigned_to_it_as_often_as_it_asks() {
    let mut world = GroupHarness::new(1);
    let [_, other] = pair(&mut world);
    assert_eq!(synced(world.ask(sync(&other, &[]))), "1");
    let repeated = world.ask(join(again(client(&other.member[..1]), &other)));
    assert_eq!(joined(repeated).generation, 1, "joining again unchanged disturbs nobody");
}

#[test]
fn members_learn_of_a_rebalance_by_heartbeat() {
    let mut world = GroupHarness::new(1);
    let [leader, other] = pair(&mut world);
    assert_eq!(world.ask(heartbeat(&leader)), Ok(GroupResponse::Done));
    let new = world.begin(join(client("c")));
    for place in [&leader, &other] {
        assert_eq!(world.ask(heartbeat(place)), Err(GroupError::RebalanceInProgress));
    }
    let back =
        [&leader, &other].map(|place| world.begin(join(again(client(&place.member[..1]), place))));
    let places = [new, back[0], back[1]].map(|ticket| joined(world.answer(ticket).unwrap()));
    assert!(places.iter().all(|place| place.generation == 2 && place.leader == leader.member));
    assert_eq!(world.ask(heartbeat(&leader)), Err(GroupError::IllegalGeneration));
}

#[test]
fn a_rebalance_waits_for_the_largest_timeout_and_goes_on_without_members_that_stay_away() {
    let mut world = GroupHarness::new(1);
    let slow = JoinGroupParams {
        rebalance_timeout: seconds(300),
        session_timeout: seconds(1_000),
        ..client("slow")
    };
    world.stable(slow);
    let new = world.begin(join(client("new")));
    world.pass(seconds(299));
    assert!(world.answer(new).is_none());
    world.pass(seconds(1));
    let place = joined(world.answer(new).unwrap());
    assert_eq!((place.members.len(), place.leader == place.member), (1, true));
}

#[test]
fn a_rebalance_timeout_below_a_second_applies_as_given() {
    let mut world = GroupHarness::new(1);
    let timeout = std::time::Duration::from_millis(200);
    let quick = |name| JoinGroupParams { rebalance_timeout: timeout, ..client(name) };
    let first = world.begin(join(quick("away")));
    world.pass(timeout);
    let place = joined(world.answer(first).unwrap());
    world.ask(sync(&place, &[])).unwrap();
    let new = world.begin(join(quick("new")));
    world.pass(timeout / 2);
    assert!(world.answer(new).is_none());
    world.pass(timeout / 2);
    assert_eq!(joined(world.answer(new).unwrap()).members.len(), 1);
}

#[test]
fn a_member_that_leaves_or_is_silent_gives_up_its_partitions() {
    let mut world = GroupHarness::new(1);
    let [leader, other] = pair(&mut world);
    world.ask(leave(&other.member, None)).unwrap();
    assert_eq!(world.ask(heartbeat(&other)), Err(GroupError::UnknownMember));
    let group = world.described();
    assert_eq!((group.state, group.members.len()), (GroupState::PreparingRebalance, 1));
    assert_eq!(group.rebalanced_because, format!("member {} left", other.member));
    world.pass(seconds(9));
    assert_eq!(world.ask(heartbeat(&leader)), Err(GroupError::RebalanceInProgress));
    world.pass(seconds(9));
    assert_eq!(world.described().members.len(), 1, "a heartbeat keeps the session alive");
    world.pass(seconds(1));
    assert_eq!(world.state(), GroupState::Empty);
}

#[test]
fn leaving_is_answered_for_each_member() {
    let mut world = GroupHarness::new(1);
    let place = world.stable(client("a"));
    let leaving = |member: &str| LeavingMember {
        member: member.into(),
        instance: None,
        reason: Some("done".into()),
    };
    let left = world.ask(GroupRequest::Leave(vec![leaving("nobody"), leaving(&place.member)]));
    assert_eq!(left, Ok(GroupResponse::Left(vec![Err(GroupError::UnknownMember), Ok(())])));
    let group = world.described();
    assert_eq!((group.state, group.generation), (GroupState::Empty, 2));
    assert!(group.rebalanced_because.ends_with("left: done"), "{}", group.rebalanced_because);
}

#[test]
fn a_member_that_never_asks_for_its_assignment_is_removed() {
    let mut world = GroupHarness::new(1);
    let place = world.joined(client("a"));
    for _ in 0..12 {
        assert_eq!(world.ask(heartbeat(&place)), Ok(GroupResponse::Done));
        world.pass(seconds(5));
    }
    assert_eq!(world.ask(heartbeat(&place)), Err(GroupError::UnknownMember));
}

fn instance(name: &str) -> JoinGroupParams {
    JoinGroupParams { instance: Some(name.into()), ..client(name) }
}

#[test]
fn a_restarted_instance_keeps_its_assignment_and_fences_the_one_before() {
    let mut world = GroupHarness::new(1);
    let before = world.stable(instance("i"));
    let after = joined(world.ask(join(instance("i"))));
    assert_eq!((after.generation, world.state()), (before.generation, GroupState::Stable));
    assert_ne!(after.member, before.member);
    assert!(after.skips_assignment && after.leader == after.member);
    assert_eq!(synced(world.ask(sync(&after, &[]))), "all");
    let by = GroupMemberIdentity { instance: Some("i".into()), ..by(&before) };
    assert_eq!(world.ask(GroupRequest::Heartbeat(by)), Err(GroupError::FencedInstance));
    let late = JoinGroupParams { member: before.member.clone(), ..instance("i") };
    assert_eq!(world.ask(join(late)), Err(GroupError::FencedInstance));

    let old_client = JoinGroupParams { may_skip_assignment: false, ..instance("i") };
    let third = joined(world.ask(join(old_client)));
    assert_eq!(third.leader, after.member, "an old client does not take itself for the leader");
    world.change_coordinator();
    assert_eq!(synced(world.ask(sync(&third, &[]))), "all");
    assert!(
        matches!(world.ask(leave("", Some("i"))), Ok(GroupResponse::Left(left)) if left == [Ok(())])
    );
    assert_eq!(world.state(), GroupState::Empty);
}

#[test]
fn a_restarted_instance_starts_a_rebalance_if_it_reads_other_topics() {
    let mut world = GroupHarness::new(1);
    let release = |topics| JoinGroupParams { instance: Some("i".into()), ..reader(topics) };
    let first = world.stable(release(&["a"]));
    assert_eq!(world.joined(release(&["a"])).generation, first.generation);
    assert_eq!(world.joined(release(&["a", "b"])).generation, first.generation + 1);
}

#[test]
fn a_request_of_a_fenced_instance_that_still_waits_is_answered() {
    let mut world = GroupHarness::new(1);
    let first = world.begin(join(instance("i")));
    let second = world.begin(join(instance("i")));
    assert_eq!(world.answer(first), Some(Err(GroupError::FencedInstance)));
    world.pass(seconds(1));
    assert_eq!(joined(world.answer(second).unwrap()).members.len(), 1);
}

#[test]
fn members_use_the_protocol_that_most_like_best_of_those_that_all_know() {
    let mut world = GroupHarness::new(1);
    let likes = |name: &str, protocols: &[&str]| {
        let protocols = protocols.iter().map(|name| protocol(name, "")).collect();
        join(JoinGroupParams { protocols, ..client(name) })
    };
    let first = world.begin(likes("a", &["sticky", "range", "robin"]));
    world.begin(likes("b", &["range", "robin"]));
    world.begin(likes("c", &["robin", "range"]));
    assert_eq!(world.ask(likes("d", &["sticky"])), Err(GroupError::InconsistentProtocol));
    let other = JoinGroupParams { protocol_type: "connect".into(), ..client("e") };
    assert_eq!(world.ask(join(other)), Err(GroupError::InconsistentProtocol));
    world.pass(seconds(1));
    assert_eq!(joined(world.answer(first).unwrap()).protocol, "range");
}

#[test]
fn a_leader_that_joins_again_has_partitions_assigned_anew() {
    let mut world = GroupHarness::new(1);
    let place = world.stable(client("a"));
    let next = joined(world.ask(join(again(client("a"), &place))));
    assert_eq!((next.generation, next.members.len()), (2, 1));
}

#[test]
fn only_one_assignor_of_each_member_counts_towards_the_size_of_a_group() {
    let mut world = GroupHarness::new(1);
    let metadata = "x".repeat(GROUP_BYTES_MAX * 2 / 201);
    let protocols = ["range", "roundrobin", "sticky"].map(|name| protocol(name, &metadata));
    let member = JoinGroupParams { protocols: protocols.to_vec(), ..client("a") };
    let tickets: Vec<_> = (0..100).map(|_| world.begin(join(member.clone()))).collect();
    assert_eq!(world.ask(join(member)), Err(GroupError::GroupFull));
    world.pass(seconds(1));
    let places: Vec<_> =
        tickets.into_iter().map(|ticket| joined(world.answer(ticket).unwrap())).collect();
    let leader = places.iter().find(|place| place.member == place.leader).unwrap();
    assert_eq!(synced(world.ask(sync(leader, &[(leader.member.as_str(), "all")]))), "all");
    let record = world.log.last().unwrap().value.as_ref().unwrap();
    assert!(record.len() < GROUP_BYTES_MAX * 11 / 10, "{}", record.len());

    world.change_coordinator();
    assert_eq!(world.ask(heartbeat(leader)), Ok(GroupResponse::Done));
    let members = world.described().members;
    assert_eq!(members.len(), 100);
    assert!(members.iter().all(|member| member.metadata.len() == metadata.len()));
}

#[test]
fn requests_that_break_a_limit_say_so() {
    let mut world = GroupHarness::new(1);
    let short = JoinGroupParams { session_timeout: seconds(0), ..client("a") };
    assert_eq!(world.ask(join(short)), Err(GroupError::InvalidSessionTimeout));
    let long = client(&"x".repeat(MEMBER_TEXT_BYTES_MAX + 1));
    assert_eq!(world.ask(join(long)), Err(GroupError::InvalidMember));
    let metadata = "x".repeat(GROUP_BYTES_MAX);
    let large = JoinGroupParams { protocols: vec![protocol("range", &metadata)], ..client("a") };
    assert_eq!(world.ask(join(large)), Err(GroupError::GroupFull));
    let first = JoinGroupParams { needs_id_first: true, ..client("a") };
    for _ in 0..MEMBERS_MAX {
        let id = world.ask(join(first.clone()));
        assert!(matches!(id, Err(GroupError::MemberIdRequired { .. })));
    }
    assert_eq!(world.ask(join(first)), Err(GroupError::GroupFull));
}

#[test]
fn a_new_coordinator_goes_on_with_the_generation_and_gives_each_member_a_full_session() {
    let mut world = GroupHarness::new(1);
    let [leader, other] = pair(&mut world);
    world.pass(seconds(9));
    world.change_coordinator();
    world.pass(seconds(9));
    assert_eq!(world.ask(heartbeat(&leader)), Ok(GroupResponse::Done));
    assert_eq!(synced(world.ask(sync(&leader, &[]))), "0");
    world.pass(seconds(1));
    assert_eq!(world.ask(heartbeat(&other)), Err(GroupError::UnknownMember));
}

#[test]
fn a_group_knows_whether_its_last_member_left_or_timed_out() {
    let mut world = GroupHarness::new(1);
    let poll_interval = client("a").rebalance_timeout;
    for (reason, exit) in [
        ("the consumer is being closed", MemberDepartureReason::Left { poll_interval }),
        ("consumer poll timeout has expired.", MemberDepartureReason::TimedOut),
    ] {
        let member = world.stable(client("a")).member;
        let leaving = LeavingMember { member, instance: None, reason: Some(reason.into()) };
        world.ask(GroupRequest::Leave(vec![leaving])).unwrap();
        assert_eq!(world.described().last_exit, Some(exit));
    }
    let member = world.stable(client("a")).member;
    world.ask(leave(&member, None)).unwrap();
    world.stable(client("a"));
    world.pass(client("a").session_timeout + seconds(1));
    assert_eq!(world.described().last_exit, Some(MemberDepartureReason::TimedOut));
}

#[test]
fn a_member_whose_connection_was_lost_has_not_left_on_purpose() {
    let mut world = GroupHarness::new(1);
    let member = world.stable(client("a")).member;
    let reason = Some(CONNECTION_LOST_REASON.to_owned());
    world.ask(GroupRequest::Leave(vec![LeavingMember { member, instance: None, reason }])).unwrap();
    assert_eq!(world.described().last_exit, Some(MemberDepartureReason::TimedOut));
}
