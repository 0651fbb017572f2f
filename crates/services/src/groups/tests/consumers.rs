//! Tests of KIP-848 consumer groups.

use super::consumer_world::*;
use super::world::*;
use crate::groups::GroupCoordinatorRequest;
use crate::state_machine::{KeyValueUpdate, ServiceStateMachine};
use bytes::Bytes;
use duramen_api::groups::assigned::*;
use duramen_api::groups::*;
use duramen_model::{Chance, TopicId, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// Sets up a consumer group in the middle of a rebalance. Member `a` owned all four partitions of topic `t`, and has
/// been told to release two of them to the new member `b`.
fn revoking() -> (GroupHarness, SimulatedConsumer, SimulatedConsumer) {
    let mut world = GroupHarness::new(1);
    let mut a = SimulatedConsumer::new("a");
    let mut b = SimulatedConsumer::new("b");
    assert_eq!(world.settle([&mut a]), [4]);
    b.beat(&mut world).unwrap();
    a.beat(&mut world).unwrap();
    assert_eq!((a.owned.len(), b.owned.len()), (2, 0));
    (world, a, b)
}

#[test]
fn a_partition_moves_only_after_its_release_also_across_coordinators() {
    let (mut world, mut a, mut b) = revoking();
    world.change_coordinator();
    world.heartbeat(a.bare(), &None).unwrap().unwrap();
    assert_eq!(world.settle([&mut b]), [0]);
    assert_eq!(world.details().unwrap().state, GroupState::CompletingRebalance);
    let described = world.described();
    assert!(described.rebalances_for.is_some() && described.members[0].is_awaited);
    assert_eq!(world.ask(commit(a.membership(), "t", 1)), Ok(GroupResponse::Done));
    assert_eq!(world.settle([&mut a, &mut b]), [2, 2]);
    let generation = world.described().generation;
    let written = world.log.len();
    world.change_coordinator();
    assert_eq!(world.settle([&mut a, &mut b]), [2, 2]);
    assert_eq!(world.details().unwrap().state, GroupState::Stable);
    assert_eq!((world.described().generation, world.log.len()), (generation, written));
}

#[test]
fn members_that_are_silent_or_do_not_release_are_removed() {
    let (mut world, a, mut b) = revoking();
    for _ in 0..5 {
        world.pass(seconds(10));
        world.heartbeat(a.bare(), &None).unwrap().unwrap();
        b.beat(&mut world).unwrap();
    }
    world.pass(seconds(10));
    assert_eq!(world.settle([&mut b]), [4]);
    assert!(world.described().rebalanced_because.contains("a did not release"));
    assert_eq!(world.ask(commit(a.membership(), "t", 1)), Err(GroupError::UnknownMember));
    world.pass(seconds(44));
    assert_eq!(world.state(), GroupState::Stable);
    world.pass(seconds(1));
    assert_eq!(world.state(), GroupState::Empty);
}

#[test]
fn a_commit_is_judged_by_the_epoch_in_which_each_partition_was_assigned() {
    let commit_all =
        |world: &mut GroupHarness, by: &Option<GroupMemberIdentity>, partitions: &[u32]| {
            let position = CommittedOffset { offset: 1, leader_epoch: 0, text: String::new() };
            let offsets = partitions.iter().map(|at| (partition("t", *at), position.clone()));
            let commit = CommitGroupOffsetsRequest { by: by.clone(), offsets: offsets.collect() };
            world.ask(GroupRequest::Commit(commit)).is_ok()
        };
    let mut world = GroupHarness::new(1);
    let mut a = SimulatedConsumer::new("a");
    let mut b = SimulatedConsumer::new("b");
    world.settle([&mut a]);
    let first = a.membership();
    world.settle([&mut a, &mut b]);
    let [kept, lost] = [&a, &b].map(|member| member.owned.first().unwrap().1);
    assert!(commit_all(&mut world, &first, &[kept]));
    assert!(!commit_all(&mut world, &first, &[kept, lost]));
    b.stop(LEAVES, &mut world).unwrap();
    assert_eq!(world.settle([&mut a]), [4]);
    assert!(!commit_all(&mut world, &first, &[lost]), "another member had it meanwhile");
    let mut members = world.log.iter().filter(|it| it.key[0] == 4).flat_map(|it| &it.value);
    assert!(members.all(|record| record[0] == 2));
    world.change_coordinator();
    assert!(commit_all(&mut world, &first, &[kept]));
    assert!(!commit_all(&mut world, &first, &[lost]));
    let second = a.membership();
    a.stop(JOINS, &mut world).unwrap();
    assert!(!commit_all(&mut world, &second, &[kept]), "it has joined again");
}

#[test]
fn a_new_topic_is_shared_from_the_start_among_the_members_that_may_consume_it() {
    let mut world = GroupHarness::new(1);
    let by_pattern =
        |id| SimulatedConsumer::with(id, |join| join.pattern = Some(r"new[\w-.]*".into()));
    let mut a = by_pattern("a");
    let mut b = by_pattern("b");
    let mut c = SimulatedConsumer::with("c", |join| join.names = names(&["t", "news"]));
    let mut d = by_pattern("d");
    assert_eq!(world.settle([&mut a, &mut b, &mut c, &mut d]), [1; 4]);
    world.catalogue.lock().create("news");
    for member in [&mut a, &mut b, &mut c, &mut d] {
        let before = member.owned.clone();
        member.beat(&mut world).unwrap();
        assert!(member.owned.len() == 2 && member.owned.is_superset(&before), "{member:?}");
        world.pass(seconds(1));
    }
    world.catalogue.lock().create("newer");
    a.beat(&mut world).unwrap();
    d.by = Some(Arc::new(SingleTopicPermissions("t")));
    d.beat(&mut world).unwrap();
    assert!(d.owned.iter().all(|at| at.0 != TopicId(4)));
    world.settle([&mut a, &mut b, &mut c, &mut d]);
    assert_eq!(world.settle([&mut a, &mut b, &mut c, &mut d]).iter().sum::<usize>(), 12);
}

#[test]
fn a_commit_is_stale_once_its_member_has_released_its_partition() {
    let (mut world, mut a, mut b) = revoking();
    let before_release = a.membership();
    let before_gain = b.membership();
    world.settle([&mut a, &mut b]);
    assert_eq!(world.ask(commit(before_gain, "t", 1)), Ok(GroupResponse::Done));
    let GroupRequest::Commit(mut late) = commit(before_release, "t", 0) else { panic!() };
    late.offsets[0].0.partition = b.owned.first().unwrap().1;
    assert_eq!(world.ask(GroupRequest::Commit(late)), Err(GroupError::IllegalGeneration));
    assert_eq!(world.ask(commit(None, "t", 0)), Err(GroupError::UnknownMember));
    let earlier_life = a.membership();
    a.stop(LEAVES, &mut world).unwrap();
    world.change_coordinator();
    SimulatedConsumer::new("a").beat(&mut world).unwrap();
    assert_eq!(world.ask(commit(earlier_life, "t", 0)), Err(GroupError::IllegalGeneration));
    b.epoch += 1;
    assert_eq!(b.beat(&mut world), Err(ConsumerGroupError::FencedEpoch));
}

#[test]
fn a_static_member_comes_back_to_its_partitions() {
    let of = |id| SimulatedConsumer::with(id, |join| join.instance = Some("i".into()));
    let mut world = GroupHarness::new(1);
    let mut old = of("old");
    let mut other = SimulatedConsumer::new("other");
    assert_eq!(world.settle([&mut old, &mut other]), [2, 2]);
    let mut new = of("new");
    let owned = old.owned.clone();
    let generation = world.described().generation;
    assert_eq!(new.beat(&mut world), Err(ConsumerGroupError::UnreleasedInstance));
    let mut late = old.clone();
    old.stop(PAUSES, &mut world).unwrap();
    world.change_coordinator();
    assert_eq!(world.settle([&mut other]), [2]);
    new.beat(&mut world).unwrap();
    assert_eq!((&new.owned, world.described().generation), (&owned, generation));
    assert_eq!(late.beat(&mut world), Err(GroupError::FencedInstance.into()));

    new.stop(PAUSES, &mut world).unwrap();
    let [mut c, mut d] = ["c", "d"].map(SimulatedConsumer::new);
    assert_eq!(world.settle([&mut other, &mut c, &mut d]), [1, 1, 1], "none waits for it");
    assert_eq!(world.ask(leave("", Some("i"))), Ok(GroupResponse::Left(vec![Ok(())])));
    assert_eq!(world.settle([&mut other, &mut c, &mut d]).iter().sum::<usize>(), 4);
}

#[test]
fn members_follow_new_topics_new_partitions_and_deletions() {
    let mut world = GroupHarness::new(1);
    let mut a = SimulatedConsumer::with("a", |join| join.pattern = Some(r"_?shop\.\w".into()));
    assert_eq!(world.settle([&mut a]), [4]);
    for topic in ["shop.a", "shop.ab", "my.shop.a", "_shop.a"] {
        world.catalogue.lock().create(topic);
    }
    assert_eq!(world.settle([&mut a]), [8], "whole names, and no internal topic");
    world.catalogue.lock().partitions.insert(TopicId(3), 6);
    assert_eq!(world.settle([&mut a]), [10]);
    let current = world.catalogue.lock().clone();
    *world.catalogue.lock() = GroupHarness::new(1).catalogue.lock().clone();
    world.change_coordinator();
    assert_eq!(a.beat(&mut world), Err(GroupError::Loading.into()), "an old catalogue");
    *world.catalogue.lock() = current;
    world.catalogue.lock().delete("t");
    assert_eq!(world.settle([&mut a]), [6]);
    world.catalogue.lock().create("t");
    assert_eq!(world.settle([&mut a]), [10]);
    assert!(a.owned.contains(&(TopicId(7), 0)));
}

#[test]
fn members_follow_an_undelete_by_name_and_by_pattern() {
    let mut world = GroupHarness::new(1);
    let mut a = SimulatedConsumer::with("a", |join| join.pattern = Some("shop".into()));
    assert_eq!(world.settle([&mut a]), [4]);
    let [t, u] = ["t", "u"].map(|name| world.catalogue.lock().delete_with_grace(name));
    assert_eq!(world.settle([&mut a]), [0]);
    world.catalogue.lock().undelete(t, "t");
    assert_eq!(world.settle([&mut a]), [4]);
    world.catalogue.lock().undelete(u, "shop");
    assert_eq!(world.settle([&mut a]), [8]);
}

#[test]
fn an_invalid_heartbeat_leaves_nothing_behind() {
    let mut world = GroupHarness::new(1);
    for pattern in ["(", "a)|(b", "(?=a)", "(a{1000}){1000}", &"a".repeat(5_000)] {
        let response = SimulatedConsumer::with("a", |join| join.pattern = Some(pattern.into()))
            .beat(&mut world);
        assert!(matches!(response, Err(ConsumerGroupError::InvalidPattern(_))), "{response:?}");
    }
    let mut sticky = SimulatedConsumer::with("a", |join| join.assignor = Some("sticky".into()));
    assert_eq!(sticky.beat(&mut world), Err(ConsumerGroupError::UnknownAssignor));
    let response = SimulatedConsumer::with("a", |join| join.names = None).beat(&mut world);
    assert!(matches!(response, Err(ConsumerGroupError::Invalid(_))));
    assert_eq!(
        SimulatedConsumer::new("a").stop(7, &mut world),
        Err(GroupError::UnknownMember.into())
    );
    assert_eq!(world.ask(GroupRequest::Describe), Err(GroupError::UnknownGroup));
    assert_eq!(world.log, []);
}

#[test]
fn until_an_upgrade_is_finished_a_group_changes_its_type_only_while_empty() {
    let mut world = GroupHarness::new(1);
    world.catalogue.lock().protocol = duramen_model::Feature::MixedGroups.since() - 1;
    let mut a = SimulatedConsumer::new("a");
    let classic = world.stable(reader(&["t"]));
    world.ask(commit(Some(by(&classic)), "t", 5)).unwrap();
    assert_eq!(a.beat(&mut world), Err(ConsumerGroupError::Classic));
    world.ask(leave(&classic.member, None)).unwrap();
    assert_eq!(world.settle([&mut a]), [4]);
    world.change_coordinator();
    assert_eq!(world.ask(join(reader(&["t"]))), Err(GroupError::InconsistentProtocol));
    assert_eq!(world.ask(GroupRequest::Delete), Err(GroupError::NonEmptyGroup));
    a.stop(LEAVES, &mut world).unwrap();
    world.stable(reader(&["t"]));
    world.change_coordinator();
    assert_eq!((world.details(), world.positions()), (None, vec![("t".into(), 0, 5)]));
}

#[test]
fn positions_of_subscribed_topics_stay_and_the_others_expire() {
    let mut world = GroupHarness::new(1);
    let mut a = SimulatedConsumer::new("a");
    world.settle([&mut a]);
    for topic in ["t", "u"] {
        world.ask(commit(a.membership(), topic, 5)).unwrap();
    }
    let kept = world.ask(GroupRequest::DeletePositions(vec![partition("t", 0)]));
    assert_eq!(kept, Ok(GroupResponse::Kept([partition("t", 0).topic].into())));
    let week = seconds(7 * 24 * 3600);
    world.now += week;
    world.load();
    world.settle([&mut a]);
    assert_eq!(world.positions().len(), 2, "a new coordinator waits ten minutes");
    for _ in 0..60 {
        world.pass(seconds(10));
        world.settle([&mut a]);
    }
    assert_eq!(world.positions(), [("t".into(), 0, 5)]);
    a.stop(LEAVES, &mut world).unwrap();
    world.pass(week - seconds(1));
    assert_eq!(world.positions().len(), 1);
    world.pass(seconds(3600));
    world.change_coordinator();
    assert_eq!(world.ask(GroupRequest::Describe), Err(GroupError::UnknownGroup));
}

/// The permissions of a client that may consume only one topic. The field names both the client and that topic.
#[derive(Debug)]
struct SingleTopicPermissions(&'static str);

impl GroupClientPermissions for SingleTopicPermissions {
    fn name(&self) -> &str {
        self.0
    }

    fn may_consume(&self, topic: &TopicName) -> Result<bool, GroupError> {
        Ok(topic.as_str() == self.0)
    }

    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError> {
        let may = topic.is_none_or(|topic| topic.as_str() == self.0);
        if may { Ok(()) } else { Err(GroupError::missing_permission(String::new())) }
    }
}

#[test]
fn a_member_gets_only_topics_that_it_may_consume_and_strangers_cannot_disturb_it() {
    let mut world = GroupHarness::new(1);
    let denied = GroupError::missing_permission(String::new());
    let by =
        |topic| Some(Arc::new(SingleTopicPermissions(topic)) as Arc<dyn GroupClientPermissions>);
    let all = |join: &mut ConsumerHeartbeat| join.pattern = Some(".*".into());
    assert_eq!(
        SimulatedConsumer { by: by("u"), ..SimulatedConsumer::new("x") }.beat(&mut world),
        Err(denied.clone().for_subscription().into())
    );
    let mut a = SimulatedConsumer { by: by("t"), ..SimulatedConsumer::with("a", all) };
    assert_eq!(world.settle([&mut a]), [4]);
    for _ in 0..2 {
        let leaving = SimulatedConsumer { epoch: LEAVES, ..a.clone() };
        for stranger in [SimulatedConsumer::with("x", all), a.clone(), leaving] {
            assert_eq!(
                SimulatedConsumer { by: by("u"), ..stranger }.beat(&mut world),
                Err(denied.clone().into())
            );
        }
        for request in [leave("a", None), commit(a.membership(), "u", 1)] {
            let ticket = world.send(GroupCoordinatorRequest::Group {
                group: "g".into(),
                request,
                by: by("u"),
            });
            assert_eq!(world.answer(ticket), Some(Err(denied.clone())));
        }
        world.change_coordinator();
    }
}

#[test]
fn a_thousand_members_share_ten_thousand_partitions_with_few_records() {
    let mut world = GroupHarness::new(1);
    world.catalogue.lock().partitions.insert(TopicId(1), 10_000);
    let mut all: Vec<_> =
        (0..MEMBERS_MAX).map(|id| SimulatedConsumer::new(&id.to_string())).collect();
    for _ in 0..4 {
        all.iter_mut().for_each(|member| member.beat(&mut world).unwrap());
        world.pass(Duration::from_millis(500));
    }
    assert!(all.iter().all(|member| member.owned.len() == 10));
    assert_eq!(SimulatedConsumer::new("more").beat(&mut world), Err(ConsumerGroupError::Full));
    let written = world.log.len();
    all.pop().unwrap().stop(LEAVES, &mut world).unwrap();
    all.iter_mut().for_each(|member| member.beat(&mut world).unwrap());
    assert_eq!(all.iter().map(|member| member.owned.len()).sum::<usize>(), 10_000);
    assert_eq!(world.log.len() - written, 13, "the member, the group twice, and ten takers");
}

#[test]
fn damaged_records_are_kept_and_their_group_is_left_alone() {
    let (mut world, ..) = revoking();
    let log = world.log.clone();
    let mut rng = Chance::new(7);
    for KeyValueUpdate { key, value } in &log {
        let value = value.clone().unwrap();
        for at in 0..value.len() {
            let mut changed = value.to_vec();
            changed[at] = rng.next_u64() as u8;
            for damaged in [Bytes::from(changed), value.slice(..at)] {
                world.log.clone_from(&log);
                world.log.push(KeyValueUpdate { key: key.clone(), value: Some(damaged.clone()) });
                world.load();
                let response = world.ask(GroupRequest::Describe);
                if damaged.len() < value.len() {
                    assert_eq!(response, Err(GroupError::Newer));
                    assert_eq!(world.groups.encoded(key, &Bytes::new()), Some(damaged));
                }
            }
        }
    }
}
