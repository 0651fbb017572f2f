//! Tests of appending the results of finished messages to topics.

use super::world::*;
use crate::queue::{
    JobResultDeliveryReport, JobResultRejectionCause, OutgoingJobResult, QueueShardRequest,
    QueueShardResponse, REJECTED_RESULTS_QUEUE, RejectedJobResult, ResultPartition,
};
use crate::recovery::RecoveryCorrections;
use crate::state_machine::StateChangesAndResponses;
use duramen_api::queue::*;
use duramen_model::{Payload, Term};

const TARGET: ResultPartition = (3, 1);

fn result(
    id: MessageId,
    (topic, partition): ResultPartition,
    value: &Payload,
) -> SettleMessageRequest {
    let key = None;
    let value = Some(value.clone());
    let on_behalf_of = "ada".into();
    let produce = Some(JobResultRecord { topic, partition, key, value, on_behalf_of });
    SettleMessageRequest {
        id,
        attempt: None,
        action: LeasedMessageAction::Done,
        produce,
        error: String::new(),
    }
}

fn payload(bytes: usize) -> Payload {
    vec![7; bytes].into()
}

/// Returns a shard with `count` pending results of `bytes` bytes each.
fn with_results(count: usize, bytes: usize) -> (QueueShardHarness, Vec<MessageId>) {
    let mut world = QueueShardHarness::new();
    let value = payload(bytes);
    let ids: Vec<_> = (0..count).map(|_| world.add(message("q", "a"))).collect();
    for id in &ids {
        let twice = vec![result(*id, TARGET, &value); 2];
        assert_eq!(
            world.ask(QueueShardRequest::Settle(twice)),
            QueueShardResponse::Settled(Ok(vec![true, false]))
        );
    }
    (world, ids)
}

fn advance(
    world: &mut QueueShardHarness,
    progress: JobResultDeliveryReport,
) -> Vec<OutgoingJobResult> {
    match world
        .ask(QueueShardRequest::Appended(JobResultDeliveryReport { target: TARGET, ..progress }))
    {
        QueueShardResponse::Outgoing(next) => next,
        other => panic!("{other:?}"),
    }
}

fn appended(
    world: &mut QueueShardHarness,
    results: &[OutgoingJobResult],
) -> Vec<OutgoingJobResult> {
    let appended = results.iter().map(|one| one.id.xid).collect();
    advance(world, JobResultDeliveryReport { appended, ..JobResultDeliveryReport::default() })
}

fn refused(
    world: &mut QueueShardHarness,
    result: &OutgoingJobResult,
    cause: JobResultRejectionCause,
) -> Vec<OutgoingJobResult> {
    let refused = Some(RejectedJobResult { id: result.id.xid, epoch: result.epoch, cause });
    advance(
        world,
        JobResultDeliveryReport { rejected: refused, ..JobResultDeliveryReport::default() },
    )
}

fn numbers(next: &[OutgoingJobResult]) -> Vec<(u32, i32)> {
    next.iter().map(|one| (one.epoch, one.sequence)).collect()
}

#[test]
fn a_result_is_kept_until_it_is_appended_and_numbered_once() {
    let (mut world, ids) = with_results(7, 1);
    world.change_leader();
    let next = appended(&mut world, &[]);
    assert_eq!(numbers(&next), [(0, 0), (0, 1), (0, 2), (0, 3), (0, 4)], "five at a time");
    assert_eq!(Some(&next[0].produce), result(ids[0], TARGET, &payload(1)).produce.as_ref());
    appended(&mut world, &next[..3]);
    world.change_leader();
    let next = appended(&mut world, &[]);
    assert_eq!(numbers(&next), [(0, 3), (0, 4), (0, 5), (0, 6)]);
    assert!(appended(&mut world, &next).is_empty() && world.lease("q", 1).is_empty());
}

#[test]
fn a_new_epoch_behind_a_large_backlog_is_one_small_record() {
    let (mut world, ids) = with_results(10, 3 << 20);
    let first = appended(&mut world, &[]);
    let next = appended(&mut world, &first[..2]);
    let end = *world.log.keys().last().unwrap();
    refused(&mut world, &next[0], JobResultRejectionCause::OutOfSequence);
    let written =
        world.log.range(end.next()..).map(|(_, change)| change.value.as_ref().unwrap().len());
    assert!(written.sum::<usize>() < 100);
    world.change_leader();
    let next = appended(&mut world, &[]);
    assert_eq!((next[0].id, numbers(&next[..2])), (ids[2], vec![(1, 0), (1, 1)]));
    let late = world.add(message("q", "a"));
    world.ask(QueueShardRequest::Settle(vec![result(late, TARGET, &payload(1))]));
    assert_eq!(numbers(&appended(&mut world, &next)), [(1, 5), (1, 6), (1, 7), (1, 8)]);
}

#[test]
fn results_behind_a_rejected_one_keep_their_numbers_until_the_partition_refuses_these() {
    let (mut world, ids) = with_results(3, 1);
    let first = appended(&mut world, &[]);
    let next = refused(&mut world, &first[0], JobResultRejectionCause::Rejected);
    assert_eq!((next[0].id, numbers(&next)), (ids[1], vec![(0, 1), (0, 2)]));
    assert_eq!(
        refused(&mut world, &first[0], JobResultRejectionCause::OutOfSequence),
        next,
        "old news"
    );
    let renumbered = refused(&mut world, &next[0], JobResultRejectionCause::OutOfSequence);
    assert_eq!(numbers(&renumbered), [(1, 0), (1, 1)]);
    assert_eq!(
        refused(&mut world, &next[0], JobResultRejectionCause::OutOfSequence),
        renumbered,
        "old news"
    );
}

#[test]
fn another_producer_takes_over_from_one_that_is_fenced_or_has_used_all_epochs() {
    let (mut world, _) = with_results(1, 1);
    let mut next = appended(&mut world, &[]);
    for _ in 0..=i16::MAX {
        assert_eq!(next[0].producer().0, 0);
        next = refused(&mut world, &next[0], JobResultRejectionCause::OutOfSequence);
    }
    assert_eq!(next[0].producer(), (1, 0));
    assert_eq!(
        refused(&mut world, &next[0], JobResultRejectionCause::Fenced)[0].producer(),
        (2, 0)
    );
}

#[test]
fn a_full_backlog_refuses_results_and_nothing_else() {
    let (mut world, _) = with_results(RESULT_BYTES_MAX >> 22, 4 << 20);
    let [one, other] = [0; 2].map(|_| world.add(message("q", "a")));
    let request = QueueShardRequest::Settle(vec![result(one, (4, 0), &payload(1))]);
    assert_eq!(
        world.ask(request.clone()),
        QueueShardResponse::Settled(Err(QueueError::ResultsFull))
    );
    assert!(world.settle(other, LeasedMessageAction::Done));
    let next = appended(&mut world, &[]);
    appended(&mut world, &next[..1]);
    assert_eq!(world.ask(request), QueueShardResponse::Settled(Ok(vec![true])));
    assert_eq!(
        world.ask(QueueShardRequest::Targets),
        QueueShardResponse::Targets(NUMBER, vec![TARGET, (4, 0)])
    );
}

#[test]
fn results_for_a_deleted_topic_are_removed_in_batches_and_never_renumbered() {
    let (mut world, ids) = with_results(1_002, 1);
    let other = world.add(message("q", "a"));
    world.ask(QueueShardRequest::Settle(vec![result(other, (4, 0), &payload(1))]));
    let first = appended(&mut world, &[]);
    let next = refused(&mut world, &first[0], JobResultRejectionCause::Deleted);
    assert_eq!((next[0].id, numbers(&next)), (ids[1_000], vec![(0, 1_000), (0, 1_001)]));
    world.change_leader();
    assert_eq!(appended(&mut world, &[]), next);
    assert!(refused(&mut world, &next[0], JobResultRejectionCause::Deleted).is_empty());
    assert_eq!(
        world.ask(QueueShardRequest::Targets),
        QueueShardResponse::Targets(NUMBER, vec![(4, 0)])
    );
}

#[test]
fn a_result_that_cannot_be_appended_becomes_a_dead_letter_once() {
    for (cause, count) in
        [(JobResultRejectionCause::Rejected, 1), (JobResultRejectionCause::Deleted, 3)]
    {
        let (mut world, ids) = with_results(3, 2);
        let first = appended(&mut world, &[]);
        for _ in 0..2 {
            refused(&mut world, &first[0], cause);
            world.change_leader();
        }
        assert!(!world.settle(ids[0], LeasedMessageAction::Done), "the job stays finished");
        let dead = world.lease(REJECTED_RESULTS_QUEUE, 10);
        assert_eq!(dead.len(), count);
        assert_eq!(world.payload(&dead[0]).as_bytes(), [7, 7]);
        let failure = dead[0].status.failure.as_ref().unwrap();
        assert!(failure.is_dead && failure.error.contains(&ids[0].to_string()), "{failure:?}");
    }
}

#[test]
fn a_shard_is_not_retired_while_a_result_waits() {
    let (mut world, _) = with_results(1, 1);
    assert_eq!(world.ask(QueueShardRequest::Seal(1)), QueueShardResponse::Sealed(false));
    let next = appended(&mut world, &[]);
    appended(&mut world, &next);
    assert_eq!(world.ask(QueueShardRequest::Seal(1)), QueueShardResponse::Sealed(true));
}

#[test]
fn each_recovery_gives_the_results_a_new_producer_id() {
    let (mut world, _) = with_results(1, 1);
    let mut used = vec![appended(&mut world, &[])[0].producer_id()];
    let mut term = Term(1);
    for _ in 0..2 {
        term = term.after_restore();
        let changes = RecoveryCorrections::new(SERVICE, term).into_updates().collect();
        world.store(StateChangesAndResponses { changes, responses: Vec::new() });
        world.change_leader();
        let producer_id = appended(&mut world, &[])[0].producer_id();
        assert!(!used.contains(&producer_id));
        used.push(producer_id);
    }
}
