//! Tests of the guarantees that producers and workers rely on.

use super::world::*;
use crate::queue::{PurgeOrRedriveCursor, QueueShardRequest, QueueShardResponse};
use crate::state_machine::ServiceStateMachine;
use duramen_api::queue::*;
use std::time::Duration;

#[test]
fn messages_come_by_priority_and_then_in_order() {
    let mut world = QueueShardHarness::new();
    let with = |payload, priority| NewMessage { priority, ..message("q", payload) };
    world.enqueue(vec![with("late", 5), with("a", 1), with("b", 1), with("first", -3)]);
    world.change_leader();
    assert_eq!(world.work("q", 10), ["first", "a", "b", "late"]);
    assert_eq!(world.status("q"), None, "an empty queue is only a name");
}

#[test]
fn a_message_of_low_priority_is_not_passed_over_for_ever() {
    let mut world = QueueShardHarness::new();
    world.add(NewMessage { priority: 3, ..message("q", "low") });
    world.pass(seconds(2 * 60));
    world.add(message("q", "high"));
    assert_eq!(world.work("q", 1), ["high"]);
    world.pass(seconds(61));
    world.add(message("q", "younger"));
    assert_eq!(world.work("q", 2), ["low", "younger"]);
}

#[test]
fn a_thousand_messages_of_one_do_not_hold_up_the_one_of_another() {
    let mut world = QueueShardHarness::new();
    let of = |key: &str, payload| NewMessage { fairness_key: key.into(), ..message("q", payload) };
    world.enqueue((0..1_000).map(|_| of("big", "x")).collect());
    world.enqueue(vec![of("small", "y"), of("small", "z")]);
    assert_eq!(world.work("q", 4), ["x", "y", "x", "z"]);
}

#[test]
fn a_delayed_message_comes_at_its_time_and_an_expired_one_never() {
    let mut world = QueueShardHarness::new();
    world.add(NewMessage { delay: seconds(10), ..message("q", "later") });
    world.add(NewMessage { lifetime: Some(seconds(5)), ..message("q", "short") });
    world.add(NewMessage { delay: seconds(20), lifetime: Some(seconds(15)), ..message("q", "no") });
    assert_eq!(world.status("q").unwrap().next_in, Some(seconds(10)));
    world.change_leader();
    world.pass(seconds(9));
    assert_eq!(world.work("q", 10), [""; 0]);
    world.pass(Duration::from_millis(1_002));
    assert_eq!(world.work("q", 10), ["later"]);
    world.pass(seconds(60));
    assert_eq!(world.work("q", 10), [""; 0]);
    assert!(world.status("q").is_none() && world.log.is_empty(), "expired messages take no room");
}

#[test]
fn a_leased_message_comes_back_when_its_lease_ends_and_not_before() {
    let mut world = QueueShardHarness::new();
    let id = world.add(message("q", "a"));
    assert_eq!(world.lease("q", 1)[0].attempt, 1);
    world.pass(seconds(20));
    assert!(world.settle_attempt(id, Some(1), LeasedMessageAction::Extend(seconds(30))));
    world.change_leader();
    world.pass(seconds(29));
    assert!(world.lease("q", 1).is_empty());
    world.pass(seconds(2));
    let again = world.lease("q", 1);
    assert_eq!((again[0].id, again[0].attempt), (id, 2));
    let old = |world: &mut QueueShardHarness, verdict| world.settle_attempt(id, Some(1), verdict);
    assert!(
        !old(&mut world, LeasedMessageAction::Return(Duration::ZERO)),
        "another worker has it now"
    );
    assert!(!old(&mut world, LeasedMessageAction::Extend(seconds(1))));
    assert!(old(&mut world, LeasedMessageAction::Done), "done is done");
    assert!(!world.settle(id, LeasedMessageAction::Done));
}

#[test]
fn a_returned_message_comes_again_at_once_or_after_its_delay() {
    let mut world = QueueShardHarness::new();
    let id = world.add(message("q", "a"));
    world.lease("q", 1);
    assert!(world.settle(id, LeasedMessageAction::Return(Duration::ZERO)));
    assert_eq!(world.lease("q", 1)[0].attempt, 2);
    assert!(world.settle(id, LeasedMessageAction::Return(seconds(10))));
    world.change_leader();
    assert!(world.lease("q", 1).is_empty());
    world.pass(seconds(11));
    assert_eq!(world.lease("q", 1)[0].attempt, 3);
}

#[test]
fn a_message_that_fails_too_often_waits_in_the_dead_letter_queue() {
    for fails_by_silence in [false, true] {
        let mut world = QueueShardHarness::new();
        let id = world.add(NewMessage { attempts_max: 2, ..message("q", "poison") });
        for _ in 0..2 {
            assert_eq!(world.lease("q", 1).len(), 1);
            if fails_by_silence {
                world.pass(seconds(31))
            } else {
                assert!(world.settle(id, LeasedMessageAction::Return(Duration::ZERO)))
            }
            world.change_leader();
            world.pass(Duration::from_millis(1));
        }
        assert!(world.lease("q", 1).is_empty());
        assert_eq!(world.status("q.dead").unwrap().ready, 1);
        for _ in 0..2 {
            assert_eq!(world.lease("q.dead", 1).len(), 1, "there is no limit here");
            world.pass(seconds(31));
        }
        assert_eq!(world.sweep("q.dead", BulkQueueAction::Redrive), 1);
        world.change_leader();
        assert_eq!(world.lease("q", 1)[0].attempt, 1);
        assert!(world.settle(id, LeasedMessageAction::Return(Duration::ZERO)));
        assert_eq!(world.work("q", 1), ["poison"]);
        assert_eq!(world.sweep("q.dead", BulkQueueAction::Redrive), 0);
    }
}

#[test]
fn a_unique_key_is_taken_until_its_message_is_done() {
    let mut world = QueueShardHarness::new();
    let with_key = |queue| NewMessage { unique_key: "k".into(), ..message(queue, "a") };
    let first = world.add(with_key("q"));
    let responses = world.enqueue(vec![with_key("q"), with_key("other")]);
    assert_eq!(responses[0], EnqueueOutcome { id: first, is_new: false });
    assert!(responses[1].is_new);
    world.change_leader();
    assert!(!world.enqueue(vec![with_key("q")])[0].is_new);
    assert_eq!(world.work("q", 10).len(), 1);
    assert!(world.enqueue(vec![with_key("q")])[0].is_new);
}

#[test]
fn a_worker_that_waits_gets_the_next_message_and_one_that_left_loses_none() {
    let mut world = QueueShardHarness::new();
    let [first, second] = [1, 1].map(|limit| world.begin(dequeue("q", limit, seconds(5))));
    world.add(message("q", "a"));
    let Some(QueueShardResponse::Leased(leased)) = world.responses.remove(&first) else {
        panic!("no answer")
    };
    assert_eq!(world.payload(&leased[0]), "a");
    // Undo the lease, as if the first worker had stopped waiting. The second worker must then get the message, still as
    // delivery attempt 1.
    let moment = world.moment();
    let step = world.shard.undo_undelivered(QueueShardResponse::Leased(leased), moment);
    world.store(step);
    let Some(QueueShardResponse::Leased(leased)) = world.responses.remove(&second) else {
        panic!("no answer")
    };
    assert_eq!((world.payload(&leased[0]).as_str(), leased[0].attempt), ("a", 1));
    let third = world.begin(dequeue("q", 1, seconds(5)));
    assert_eq!(world.responses.get(&third), None);
    world.pass(seconds(5));
    assert_eq!(world.responses.remove(&third), Some(QueueShardResponse::Leased(Vec::new())));
}

#[test]
fn a_message_expires_neither_without_a_lifetime_nor_while_it_is_leased() {
    let mut world = QueueShardHarness::new();
    world.add(message("lasting", "a"));
    world.add(NewMessage { lifetime: Some(seconds(1)), ..message("brief", "b") });
    let leased = world.lease("brief", 1);
    world.pass(seconds(2));
    assert!(world.settle(leased[0].id, LeasedMessageAction::Done));
    world.pass(seconds(365 * 24 * 3600));
    assert_eq!(world.work("lasting", 1), ["a"]);
}

#[test]
fn a_purged_queue_is_empty_and_leased_messages_stay() {
    let mut world = QueueShardHarness::new();
    world.enqueue(vec![message("q", "a"), message("q", "b"), message("other", "c")]);
    let leased = world.lease("q", 1);
    assert_eq!(world.sweep("q", BulkQueueAction::Purge), 1);
    assert_eq!(world.status("q").unwrap().leased, 1);
    assert!(world.settle(leased[0].id, LeasedMessageAction::Done));
    assert_eq!(world.work("other", 1), ["c"]);
}

#[test]
fn a_message_for_tomorrow_does_not_hold_the_log() {
    let mut world = QueueShardHarness::new();
    world.add(NewMessage { delay: seconds(86_400), ..message("q", "tomorrow") });
    for _ in 0..200 {
        world.enqueue((0..100).map(|_| message("q", "x")).collect());
        assert_eq!(world.work("q", 100).len(), 100);
    }
    assert!(world.log.len() < 3_000, "{} records", world.log.len());
    world.change_leader();
    world.pass(seconds(86_401));
    let leased = world.lease("q", 1);
    assert_eq!(world.payload(&forgotten(&leased[0])), "tomorrow");
}

#[test]
fn a_unique_key_is_taken_again_after_a_redrive() {
    for changes_leader in [false, true] {
        let mut world = QueueShardHarness::new();
        let keyed = || NewMessage { unique_key: "k".into(), attempts_max: 1, ..message("q", "a") };
        let ids = [0; 2].map(|_| {
            let id = world.add(keyed());
            world.lease("q", 1);
            assert!(world.settle(id, LeasedMessageAction::Return(Duration::ZERO)));
            id
        });
        assert_ne!(ids[0], ids[1], "a dead letter does not hold the key");
        if changes_leader {
            // Grow the log until its old live records, which include the dead letters, are copied to its end.
            world.enqueue(vec![message("other", "x"); 2_000]);
            world.work("other", 2_000);
            world.change_leader();
        }
        assert_eq!(world.sweep("q.dead", BulkQueueAction::Redrive), 2);
        for _ in ids {
            let EnqueueOutcome { id, is_new } = world.enqueue(vec![keyed()])[0];
            assert!(!is_new && ids.contains(&id) && world.settle(id, LeasedMessageAction::Done));
        }
        assert!(world.enqueue(vec![keyed()])[0].is_new);
    }
}

#[test]
fn a_clock_that_was_ahead_delays_no_returned_message() {
    for verdict in [LeasedMessageAction::Return(Duration::ZERO), LeasedMessageAction::Release] {
        let mut world = QueueShardHarness::new();
        world.now += seconds(3_600);
        let id = world.add(message("q", "a"));
        world.now -= seconds(3_600);
        world.lease("q", 1);
        assert!(world.settle(id, verdict));
        world.change_leader();
        world.add(message("q", "b"));
        assert_eq!(world.work("q", 1), ["a"]);
        assert_eq!(world.work("q", 1), ["b"]);
        world.add(message("q", "c"));
        world.pass(seconds(5));
        assert_eq!(world.status("q").unwrap().ready_for, Some(seconds(5)), "it ages again");
    }
}

#[test]
fn a_new_leader_reports_the_age_of_the_next_message_and_not_of_a_returned_one() {
    let mut world = QueueShardHarness::new();
    let first = world.add(message("q", "returned"));
    world.pass(seconds(1));
    world.add(message("q", "waits"));
    world.pass(seconds(60));
    world.lease("q", 1);
    assert!(world.settle(first, LeasedMessageAction::Return(Duration::ZERO)));
    world.pass(seconds(5));
    world.change_leader();
    assert_eq!(world.status("q").unwrap().ready_for, Some(seconds(65)));
}

#[test]
fn a_peek_shows_what_is_delivered_next_and_takes_no_turn() {
    let mut world = QueueShardHarness::new();
    let of = |key: &'static str| NewMessage { fairness_key: key.into(), ..message("q", key) };
    let ids = world.enqueue(vec![of("a"), of("a"), of("a"), of("b"), of("c"), of("c")]);
    let expected = [0, 3, 4, 1, 5, 2].map(|number| ids[number].id);
    for limit in [1, 6, 4] {
        let QueueShardResponse::Peeked(peeked) =
            world.ask(QueueShardRequest::Peek("q".into(), limit))
        else {
            panic!()
        };
        assert_eq!(peeked.iter().map(|one| one.id).collect::<Vec<_>>(), expected[..limit]);
    }
    assert_eq!(world.lease("q", 9).iter().map(|one| one.id).collect::<Vec<_>>(), expected);
}

/// This test would take minutes if removing a fairness key scanned all other keys.
#[test]
fn a_fairness_key_for_each_message_is_no_more_work_for_a_longer_queue() {
    const MESSAGES: usize = 150_000;
    let mut world = QueueShardHarness::new();
    let keyed = |key: usize| NewMessage { fairness_key: key.to_string(), ..message("q", "x") };
    world.enqueue((0..MESSAGES).map(keyed).collect());
    assert_eq!(world.sweep("q", BulkQueueAction::Purge), MESSAGES);
}

#[test]
fn a_sweep_goes_in_steps_and_begins_again_with_another_leader() {
    let mut world = QueueShardHarness::new();
    world.enqueue(vec![message("q", "x"); 10_005]);
    let purge = |cursor| QueueShardRequest::Sweep("q".into(), BulkQueueAction::Purge, cursor);
    let QueueShardResponse::Swept(10_000, Some(cursor)) =
        world.ask(purge(PurgeOrRedriveCursor::default()))
    else {
        panic!()
    };
    world.log.retain(|offset, _| (10_000..10_005).contains(&offset.0));
    world.change_leader();
    assert_eq!(world.ask(purge(cursor)), QueueShardResponse::Swept(5, None));
}
