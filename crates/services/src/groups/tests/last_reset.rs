//! Tests of undoing a reset.

use super::world::*;
use duramen_api::groups::*;
use duramen_model::Chance;
use std::collections::BTreeMap;

const UNDO: GroupRequest = GroupRequest::UndoReset { starts: Vec::new(), is_trial: false };

/// A commit as Kafka's tools send it.
fn by_tool(offsets: &[(&str, u32, i64)]) -> GroupRequest {
    let offsets = offsets.iter().map(|&(topic, number, offset)| {
        (
            partition(topic, number),
            CommittedOffset { offset, leader_epoch: -1, text: String::new() },
        )
    });
    GroupRequest::Commit(CommitGroupOffsetsRequest { by: None, offsets: offsets.collect() })
}

#[test]
fn an_undo_outlasts_later_progress_and_restores_the_whole_offset() {
    let mut world = GroupHarness::new(1);
    world.ask(commit(None, "t", 5)).unwrap();
    let before = world.ask(GroupRequest::Fetch(None));
    for _ in 0..2 {
        world.ask(by_tool(&[("t", 0, 9), ("u", 0, 3)])).unwrap();
    }
    let reset_at = world.moment().wall;
    world.ask(commit(None, "t", 10)).unwrap();
    let member = world.stable(reader(&["t"]));
    world.ask(commit(Some(by(&member)), "t", 11)).unwrap();
    world.change_coordinator();
    assert_eq!(world.ask(UNDO), Err(GroupError::NonEmptyGroup));
    world.ask(leave(&member.member, None)).unwrap();
    let changes = vec![
        OffsetChange { at: partition("t", 0), before: Some(11), after: Some(5) },
        OffsetChange { at: partition("u", 0), before: Some(3), after: None },
    ];
    for request in [GroupRequest::UndoReset { starts: Vec::new(), is_trial: true }, UNDO] {
        assert_eq!(world.ask(request), Ok(GroupResponse::Undone(changes.clone(), reset_at)));
    }
    assert_eq!(world.ask(GroupRequest::Fetch(None)), before);
}

#[test]
fn an_undo_spares_a_recreated_topic_and_ends_with_its_group() {
    let mut world = GroupHarness::new(1);
    world.ask(commit(None, "t", 5)).unwrap();
    world.ask(by_tool(&[("t", 0, 0)])).unwrap();
    world.catalogue.lock().delete("t");
    world.catalogue.lock().create("t");
    assert_eq!(world.ask(UNDO), Ok(GroupResponse::Undone(Vec::new(), world.moment().wall)));
    assert_eq!(world.positions(), []);
    world.ask(GroupRequest::Delete).unwrap();
    world.change_coordinator();
    assert_eq!(world.ask(UNDO), Err(GroupError::UnknownGroup));
}

#[test]
fn a_consumer_that_keeps_committing_from_outside_is_no_longer_taken_for_a_tool() {
    let mut world = GroupHarness::new(1);
    let is_reset = [1, 2, 3, 4, 5, 0].map(|offset| {
        world.pass(seconds(5));
        matches!(world.ask(by_tool(&[("t", 0, offset)])), Ok(GroupResponse::Reset(_)))
    });
    assert_eq!(is_reset, [true, true, true, false, false, true]);
}

#[test]
fn an_undo_stops_at_the_start_of_the_log() {
    let mut world = GroupHarness::new(1);
    world.ask(by_tool(&[("t", 0, 10), ("t", 1, 300)])).unwrap();
    world.ask(by_tool(&[("t", 0, 400), ("t", 1, 400)])).unwrap();
    let GroupRequest::Commit(starts) = by_tool(&[("t", 0, 200), ("t", 1, 200)]) else { panic!() };
    world.ask(GroupRequest::UndoReset { starts: starts.offsets, is_trial: false }).unwrap();
    assert_eq!(world.positions(), [("t".into(), 0, 200), ("t".into(), 1, 300)]);
}

#[test]
fn any_resets_and_undos_agree_with_a_model_across_failovers() {
    for seed in 0..30 {
        let mut world = GroupHarness::new(seed);
        let mut chance = Chance::new(seed);
        let mut model = BTreeMap::new();
        let mut earlier: BTreeMap<u32, Option<i64>> = BTreeMap::new();
        for _ in 0..60 {
            let wanted = if chance.below(3) == 0 && !earlier.is_empty() {
                world.ask(UNDO).unwrap();
                earlier.clone()
            } else {
                let drawn = (0..2).map(|_| (chance.below(4) as u32, chance.below(3) as i64));
                let drawn: BTreeMap<_, _> = drawn.collect();
                let offsets: Vec<_> =
                    drawn.iter().map(|(at, offset)| ("t", *at, *offset)).collect();
                world.pass(seconds(30));
                world.ask(by_tool(&offsets)).unwrap();
                drawn.into_iter().map(|(at, offset)| (at, Some(offset))).collect()
            };
            let replaced: BTreeMap<_, _> =
                wanted.keys().map(|at| (*at, model.remove(at))).collect();
            model.extend(wanted.iter().filter_map(|(at, offset)| Some((*at, (*offset)?))));
            if replaced != wanted {
                earlier = replaced;
            }
            if chance.coin() {
                world.change_coordinator();
            }
            let found = world.positions().into_iter().map(|(_, at, offset)| (at, offset));
            assert_eq!(found.collect::<BTreeMap<_, _>>(), model, "seed {seed}");
        }
    }
}
