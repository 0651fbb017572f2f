//! Tests of how a queue shard behaves when its namespace has several shards.

use super::world::{QueueShardHarness, message, seconds};
use crate::queue::{QueueShardRequest, QueueShardResponse};
use duramen_api::queue::*;

fn look(wait: u64) -> QueueShardRequest {
    QueueShardRequest::Preview(PeekReadyMessagesRequest {
        queue: "q".into(),
        limit: 10,
        wait: seconds(wait),
        workers: 1,
    })
}

#[test]
fn an_offer_waits_for_a_message_and_changes_nothing() {
    let mut world = QueueShardHarness::new();
    let of = |key: &'static str| NewMessage { fairness_key: key.into(), ..message("q", key) };
    let short = world.begin(look(1));
    let long = world.begin(look(9));
    world.pass(seconds(2));
    assert_eq!(
        world.responses[&short],
        QueueShardResponse::Previewed(PeekReadyMessagesResponse::default())
    );
    world.enqueue(vec![of("a"), of("a")]);
    let QueueShardResponse::Previewed(offer) = &world.responses[&long] else { panic!("no offer") };
    assert_eq!((offer.ranks.len(), offer.fairness_key.as_deref()), (2, Some("a")));
    world.add(of("b"));
    let QueueShardResponse::Previewed(offer) = world.ask(look(0)) else { panic!("no offer") };
    let hashes: Vec<_> = offer.lanes.iter().map(|(_, hash)| *hash).collect();
    assert_eq!(hashes, [b"a", b"b", b"a"].map(|key| crc32c::crc32c(key)));
    assert_eq!((offer.ranks.len(), offer.fairness_key), (3, None));
    assert_eq!(world.work("q", 10), ["a", "b", "a"]);
}

#[test]
fn a_sealed_shard_refuses_nodes_that_are_behind_until_it_is_used_again() {
    let mut world = QueueShardHarness::new();
    let accepts = |world: &mut QueueShardHarness, generation| {
        let response = world.ask(QueueShardRequest::Enqueue(vec![message("q", "x")], generation));
        matches!(response, QueueShardResponse::Enqueued(Ok(_)))
    };
    let id = world.add(message("q", "x"));
    world.lease("q", 1);
    assert_eq!(
        world.ask(QueueShardRequest::Seal(2)),
        QueueShardResponse::Sealed(false),
        "the lease may end"
    );
    world.settle(id, LeasedMessageAction::Done);
    assert_eq!(world.ask(QueueShardRequest::Seal(2)), QueueShardResponse::Sealed(true));
    assert!(!accepts(&mut world, 1));
    // Grow the log until its old live records, which include the queue shard's seal record, are copied to its end.
    for _ in 0..1_000 {
        assert!(accepts(&mut world, 3));
        world.work("q", 1);
    }
    world.change_leader();
    assert!(!accepts(&mut world, 1));
}

#[test]
fn a_released_message_keeps_its_last_attempt() {
    let mut world = QueueShardHarness::new();
    let id = world.add(NewMessage { attempts_max: 1, ..message("q", "x") });
    assert!(!world.settle(id, LeasedMessageAction::Release), "it is not leased");
    world.lease("q", 1);
    assert!(world.settle(id, LeasedMessageAction::Release));
    assert_eq!(world.lease("q", 1)[0].attempt, 1);
}
