//! Tests of delivery failures, of requests about a single message, and of listings.

use super::world::*;
use crate::queue::failures::truncate_middle;
use crate::queue::stored::{StoredDeliveryEvent, StoredMessage};
use crate::queue::{QueueShardRequest, QueueShardResponse};
use duramen_api::queue::*;
use duramen_model::Chance;
use prost::Message;
use std::time::Duration;

fn fail(world: &mut QueueShardHarness, errors: &[(MessageId, &str)], delay: Duration) {
    let settle = |(id, error): &(MessageId, &str)| SettleMessageRequest {
        id: *id,
        attempt: None,
        action: LeasedMessageAction::Return(delay),
        produce: None,
        error: (*error).to_owned(),
    };
    world.ask(QueueShardRequest::Settle(errors.iter().map(settle).collect()));
}

fn shown(
    world: &mut QueueShardHarness,
    id: MessageId,
) -> Result<(MessageStatus, String), QueueError> {
    match world.ask(QueueShardRequest::Show(QueueMessageRef { id, queue: String::new() })) {
        QueueShardResponse::Shown(shown) => shown.map(|(leased, queue)| (leased.status, queue)),
        other => panic!("{other:?}"),
    }
}

/// Returns a message's last failure: its attempts, its error, and whether it is a dead letter.
fn failure(world: &mut QueueShardHarness, id: MessageId) -> Option<(u32, String, bool)> {
    let failure = shown(world, id).unwrap().0.failure?;
    Some((failure.attempts, failure.error, failure.is_dead))
}

fn sweep(
    world: &mut QueueShardHarness,
    id: MessageId,
    queue: &str,
    sweep: BulkQueueAction,
) -> Result<(), QueueError> {
    match world
        .ask(QueueShardRequest::SweepMessage(QueueMessageRef { id, queue: queue.into() }, sweep))
    {
        QueueShardResponse::MessageSwept(swept) => swept,
        other => panic!("{other:?}"),
    }
}

fn dead_letter(world: &mut QueueShardHarness, error: &str) -> MessageId {
    let id = world.add(NewMessage { attempts_max: 1, ..message("q", "poison") });
    world.lease("q", 1);
    fail(world, &[(id, error)], Duration::ZERO);
    id
}

#[test]
fn a_dead_letter_keeps_its_error_through_moves_in_the_log_and_leases_until_it_is_sent_back() {
    let mut world = QueueShardHarness::new();
    let id = dead_letter(&mut world, "no such user");
    let time = world.moment().wall;
    let first_record = *world.log.keys().next().unwrap();
    while world.log.contains_key(&first_record) {
        world.add(message("other", "x"));
        world.work("other", 1);
    }
    world.change_leader();
    let expected =
        DeliveryFailure { attempts: 1, error: "no such user".into(), time, is_dead: true };
    assert_eq!(world.lease("q.dead", 1)[0].status.failure.as_deref(), Some(&expected));
    world.pass(seconds(31));
    assert_eq!(shown(&mut world, id).unwrap().0.failure.as_deref(), Some(&expected));
    world.sweep("q.dead", BulkQueueAction::Redrive);
    assert_eq!(failure(&mut world, id), None);
}

#[test]
fn only_the_last_failure_counts_and_a_lease_that_ends_is_one() {
    let mut world = QueueShardHarness::new();
    let id = world.add(NewMessage { attempts_max: 3, ..message("q", "a") });
    world.lease("q", 1);
    fail(&mut world, &[(id, "first")], seconds(1));
    assert_eq!(failure(&mut world, id), Some((1, "first".into(), false)));
    world.pass(seconds(2));
    world.lease("q", 1);
    fail(&mut world, &[(id, "")], Duration::ZERO);
    assert_eq!(failure(&mut world, id), None);
    let lease_ends = world.lease("q", 1)[0].status.lease_ends;
    world.pass(seconds(40));
    assert_eq!(failure(&mut world, id), Some((3, LEASE_ENDED.into(), true)));
    assert_eq!(shown(&mut world, id).unwrap().0.failure.map(|failure| failure.time), lease_ends);
}

#[test]
fn a_new_leader_knows_the_same_failures() {
    for seed in 0..20 {
        let mut world = QueueShardHarness::new();
        let mut rng = Chance::new(seed);
        let new = NewMessage { attempts_max: 3, ..message("q", "x") };
        let ids: Vec<_> = world.enqueue(vec![new; 6]).iter().map(|added| added.id).collect();
        for round in 0..200 {
            let [one, other] = [(); 2].map(|()| ids[rng.below(6) as usize]);
            let error = if rng.below(3) == 0 { String::new() } else { round.to_string() };
            match rng.below(8) {
                0 | 1 => drop(world.lease("q", 3)),
                2 => drop(world.lease("q.dead", 1)),
                3 | 4 => {
                    fail(&mut world, &[(one, &error), (other, "other")], seconds(rng.below(2)))
                }
                5 => world.pass(seconds(rng.below(40))),
                6 => drop(world.settle(one, LeasedMessageAction::Release)),
                _ => drop(sweep(&mut world, one, "", BulkQueueAction::Redrive)),
            }
            if round % 10 == 0 {
                let all = |world: &mut QueueShardHarness| {
                    ids.iter().map(|id| shown(world, *id)).collect::<Vec<_>>()
                };
                let before = all(&mut world);
                world.change_leader();
                assert_eq!(all(&mut world), before, "seed {seed}, round {round}");
            }
        }
    }
}

#[test]
fn records_of_an_earlier_release_make_a_dead_letter_without_a_failure() {
    let mut world = QueueShardHarness::new();
    let id = dead_letter(&mut world, "unknown to that release");
    for change in world.log.values_mut() {
        let value = change.value.clone().unwrap();
        if change.key.is_empty() {
            let note = StoredDeliveryEvent {
                returned: 0,
                errors: Vec::new(),
                ..StoredDeliveryEvent::decode(value).unwrap()
            };
            change.value = Some(note.encode_to_vec().into());
        } else {
            assert!(StoredMessage::decode(value).unwrap().head.unwrap().failure.is_none());
        }
    }
    world.change_leader();
    assert_eq!(shown(&mut world, id), Ok((MessageStatus::default(), "q.dead".into())));
}

#[test]
fn one_message_is_sent_back_or_removed_and_no_other() {
    let mut world = QueueShardHarness::new();
    let [back, gone, stays] = ["a", "b", "c"].map(|error| dead_letter(&mut world, error));
    assert!(matches!(
        sweep(&mut world, back, "r.dead", BulkQueueAction::Purge),
        Err(QueueError::InOtherQueue { .. })
    ));
    assert_eq!(sweep(&mut world, back, "q.dead", BulkQueueAction::Redrive), Ok(()));
    assert!(matches!(
        sweep(&mut world, back, "", BulkQueueAction::Redrive),
        Err(QueueError::NotDeadLetter { .. })
    ));
    assert_eq!(sweep(&mut world, gone, "", BulkQueueAction::Purge), Ok(()));
    world.change_leader();
    assert_eq!(shown(&mut world, gone), Err(QueueError::UnknownMessage(gone)));
    assert_eq!(shown(&mut world, back).unwrap().1, "q");
    assert_eq!(world.lease("q.dead", 9).iter().map(|dead| dead.id).collect::<Vec<_>>(), [stays]);
    assert!(matches!(
        sweep(&mut world, stays, "", BulkQueueAction::Redrive),
        Err(QueueError::Leased { .. })
    ));
}

#[test]
fn a_list_continues_where_it_ended_and_skips_nothing_under_a_new_leader() {
    let mut world = QueueShardHarness::new();
    let delayed = |queue| NewMessage { delay: seconds(60), ..message(queue, "x") };
    world.enqueue(vec![delayed("other"); 3]);
    let ids: Vec<_> = world.enqueue(vec![delayed("q"); 5]).iter().map(|added| added.id).collect();
    let leased = world.add(message("q", "now"));
    world.lease("q", 1);
    let list =
        |world: &mut QueueShardHarness, leased, from| match world.ask(QueueShardRequest::List(
            ListDelayedOrLeasedRequest { queue: "q".into(), leased, limit: 3, from },
        )) {
            QueueShardResponse::Listed(page, next) => {
                (page.iter().map(|one| one.id).collect::<Vec<_>>(), next)
            }
            other => panic!("{other:?}"),
        };
    assert_eq!(list(&mut world, true, MessageListingCursor::default()), (vec![leased], None));
    let (first, next) = list(&mut world, false, MessageListingCursor::default());
    assert_eq!(first, ids[..3]);
    assert_eq!(list(&mut world, false, next.unwrap()), (ids[3..].to_vec(), None));
    world.change_leader();
    assert_eq!(list(&mut world, false, next.unwrap()).0, ids[..3]);
}

#[test]
fn long_errors_fit_into_their_note_and_into_an_answer() {
    let mut world = QueueShardHarness::new();
    world.enqueue(vec![message("q", "x"); MESSAGES_MAX]);
    let leased = world.lease("q", MESSAGES_MAX);
    let long = "e".repeat(2 * ERROR_BYTES_MAX);
    let errors: Vec<_> = leased.iter().map(|leased| (leased.id, long.as_str())).collect();
    let (together, in_parts) = errors.split_at(MESSAGES_MAX / 2);
    fail(&mut world, together, Duration::ZERO);
    let note = world.log.values().rfind(|change| change.key.is_empty()).unwrap();
    assert!(note.value.as_ref().unwrap().len() < REQUEST_BYTES_MAX / 2);
    in_parts.chunks(500).for_each(|part| fail(&mut world, part, Duration::ZERO));
    let failures = world.lease("q", MESSAGES_MAX).into_iter().filter_map(|one| one.status.failure);
    let bytes: usize = failures.map(|failure| failure.error.len()).sum();
    assert!((ANSWER_BYTES_MAX / 2..ANSWER_BYTES_MAX).contains(&bytes), "{bytes}");
}

proptest::proptest! {
    #[test]
    fn a_long_error_keeps_its_beginning_and_its_end(middle in ".{0,200}", max in 20..200usize) {
        let error = format!("<{middle}>");
        let short = truncate_middle(&error, max);
        assert!(short.len() <= max && short.starts_with('<') && short.ends_with('>'), "{short}");
        assert_eq!(short == error, error.len() <= max);
    }
}

#[test]
fn undoing_an_expired_lease_keeps_the_lease_of_the_next_worker() {
    let mut world = QueueShardHarness::new();
    world.add(message("mail", "hello"));
    let expired = world.lease("mail", 1);
    world.now += seconds(3600);
    let current = world.lease("mail", 1);
    assert_eq!(current[0].attempt, 2);

    world.ask(QueueShardRequest::Undelivered(expired));
    assert!(world.lease("mail", 1).is_empty());

    world.ask(QueueShardRequest::Undelivered(current));
    assert_eq!(world.lease("mail", 1)[0].attempt, 2);
}
