//! A service's leader with several rounds in flight. Time is paused, so a sleep ends only when the service is idle.

use crate::frontends::memory::MemoryPartition;
use crate::services::{Add, Counters, serve};
use duramen_api::fast_commits::FAST_COMMIT_MEMORY;
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_model::Offset;
use duramen_services::host::{ServiceHandle, ServiceUnavailable};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const ROUND_TRIP: Duration = Duration::from_millis(30);
/// With two keys, rewriting begins when the log has more records than this.
const RECORDS_MAX: u64 = 1_008;

type Response = JoinHandle<Result<u64, ServiceUnavailable>>;

/// Counters on a partition whose appends commit only when the test releases them.
struct Leader {
    partition: MemoryPartition,
    counters: ServiceHandle<Counters>,
}

impl Leader {
    fn new() -> Self {
        let partition = MemoryPartition::new();
        partition.hold();
        Self { counters: serve(partition.clone()), partition }
    }

    /// Returns a leader that has had one slow commit, which set the counter "old" to 1.
    async fn distant() -> Self {
        let leader = Self::new();
        let [_] = leader.send([("old", 1)]).await;
        leader.commit().await;
        leader
    }

    /// Sends the additions one after another, without waiting for their responses.
    async fn send<const N: usize>(&self, additions: [(&'static str, u64); N]) -> [Response; N] {
        let mut responses = Vec::new();
        for (counter, by) in additions {
            let counters = self.counters.clone();
            responses
                .push(tokio::spawn(async move { counters.request(Add { counter, by }).await }));
            sleep(ROUND_TRIP).await;
        }
        responses.try_into().unwrap()
    }

    /// Commits the oldest append, and returns whether there was one.
    async fn commit(&self) -> bool {
        let is_released = self.partition.release();
        sleep(ROUND_TRIP).await;
        is_released
    }

    async fn commit_all(&self) {
        while self.commit().await {}
    }

    /// Commits `rounds` additions to the counter "busy", one after another.
    async fn grow_log(&self, rounds: u64) {
        for _ in 0..rounds {
            let [_] = self.send([("busy", 1)]).await;
            self.commit().await;
        }
    }
}

async fn results<const N: usize>(responses: [Response; N]) -> Vec<Result<u64, ServiceUnavailable>> {
    join_all(responses).await.into_iter().map(Result::unwrap).collect()
}

#[tokio::test(start_paused = true)]
async fn rounds_overlap_and_respond_in_order() {
    let leader = Leader::distant().await;
    let responses = leader.send([("a", 1), ("a", 0), ("a", 1)]).await;
    assert_eq!(leader.partition.proposals(), 3);
    assert_eq!(responses.each_ref().map(Response::is_finished), [false, false, false]);
    leader.commit().await;
    assert_eq!(responses.each_ref().map(Response::is_finished), [true, true, false]);
    leader.commit().await;
    assert_eq!(results(responses).await, [Ok(1), Ok(1), Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_failed_round_fails_all_later_ones() {
    let leader = Leader::distant().await;
    let responses = leader.send([("a", 1), ("a", 0), ("a", 1)]).await;
    leader.partition.lose();
    leader.commit_all().await;
    assert_eq!(results(responses).await, [Err(ServiceUnavailable::Interrupted); 3]);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_round_does_not_fail_an_earlier_one() {
    let leader = Leader::distant().await;
    let [earlier] = leader.send([("a", 1)]).await;
    leader
        .partition
        .refuse_next(ProduceError::NotLeader { message: "handed over".into(), leader: None });
    let [rejected] = leader.send([("a", 1)]).await;
    leader.commit_all().await;
    assert_eq!(results([earlier, rejected]).await, [Ok(1), Err(ServiceUnavailable::NotLeader)]);
}

#[tokio::test(start_paused = true)]
async fn a_write_behind_a_failed_confirmation_has_an_unknown_outcome() {
    let leader = Leader::distant().await;
    leader.partition.read_index_is(100);
    let [_, _, write] = leader.send([("a", 1), ("a", 0), ("a", 1)]).await;
    leader.commit_all().await;
    assert_eq!(write.await.unwrap(), Err(ServiceUnavailable::Interrupted));
}

#[tokio::test(start_paused = true)]
async fn a_round_that_exceeds_the_limits_of_the_partition_waits_for_earlier_ones() {
    let leader = Leader::distant().await;
    let [first] = leader.send([("a", 1)]).await;
    leader
        .partition
        .refuse_next(ProduceError::Overloaded { message: "full".into(), retry_after: ROUND_TRIP });
    let [second] = leader.send([("a", 1)]).await;
    leader.commit_all().await;
    assert_eq!(results([first, second]).await, [Ok(1), Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn the_rounds_in_flight_are_limited() {
    let leader = Leader::distant().await;
    let responses = leader.send([("a", 1); 20]).await;
    assert_eq!(leader.partition.proposals(), 1 + 16);
    leader.commit_all().await;
    assert_eq!(results(responses).await, Vec::from_iter((1..=20).map(Ok)));
}

#[tokio::test(start_paused = true)]
async fn the_bytes_in_flight_are_limited() {
    let leader = Leader::distant().await;
    let large_key: &str = "x".repeat(512 << 10).leak();
    let _responses = leader.send([(large_key, 1), (large_key, 1), ("a", 1)]).await;
    assert_eq!(leader.partition.proposals(), 1 + 2);
    leader.commit().await;
    assert_eq!(leader.partition.proposals(), 1 + 3);
}

#[tokio::test(start_paused = true)]
async fn rounds_beyond_the_eighth_are_spread_over_the_duration_of_a_commit() {
    let leader = Leader::new();
    // This commit takes 28 round trips, so paced rounds start 3.5 round trips apart.
    let [_] = leader.send([("old", 1)]).await;
    sleep(27 * ROUND_TRIP).await;
    leader.commit().await;
    let responses = leader.send([("a", 1); 10]).await;
    assert_eq!(leader.partition.proposals(), 1 + 8);
    sleep(ROUND_TRIP).await;
    assert_eq!(leader.partition.proposals(), 1 + 9);
    leader.commit_all().await;
    assert_eq!(results(responses).await, Vec::from_iter((1..=10).map(Ok)));
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_does_not_wait_for_earlier_rounds() {
    let leader = Leader::distant().await;
    let responses = leader.send([("a", 1), ("a", 0)]).await;
    // Any later confirmation fails.
    leader.partition.read_index_is(100);
    leader.commit().await;
    assert_eq!(results(responses).await, [Ok(1), Ok(1)]);
}

#[tokio::test(start_paused = true)]
async fn no_round_overlaps_the_first_append_of_a_leader() {
    let leader = Leader::new();
    let _responses = leader.send([("a", 1); 2]).await;
    assert_eq!(leader.partition.proposals(), 1);
}

#[tokio::test(start_paused = true)]
async fn rounds_do_not_overlap_soon_after_a_fast_commit() {
    let leader = Leader::distant().await;
    let fast_commit = async {
        sleep(Duration::from_millis(1)).await;
        leader.commit().await
    };
    let _fast = tokio::join!(leader.send([("a", 1)]), fast_commit);
    let _slow = leader.send([("a", 1)]).await;
    leader.commit().await;
    let _concurrent = leader.send([("a", 1); 5]).await;
    assert_eq!(leader.partition.proposals(), 3 + 1);

    sleep(FAST_COMMIT_MEMORY).await;
    leader.commit_all().await;
    let _overlapping = leader.send([("a", 1); 5]).await;
    assert_eq!(leader.partition.proposals(), 3 + 2 + 5);
}

#[tokio::test(start_paused = true)]
async fn an_old_record_is_not_rewritten_while_a_round_in_flight_replaces_it() {
    let leader = Leader::distant().await;
    leader.grow_log(RECORDS_MAX - 1).await;
    let _before_rewriting = leader.send([("busy", 1), ("old", 1)]).await;
    leader.commit().await;
    assert_eq!(leader.partition.reads(), 0);
    let _rewriting = leader.send([("busy", 1)]).await;
    assert!(leader.partition.reads() > 0);
    assert_eq!(leader.partition.written_end(), Offset(RECORDS_MAX + 3));
}

#[tokio::test(start_paused = true)]
async fn a_record_that_was_in_flight_during_a_rewrite_is_rewritten_later() {
    let leader = Leader::distant().await;
    leader.grow_log(RECORDS_MAX).await;
    let offset = leader.partition.written_end();
    // Each round examines 500 old records, so the third one reads the record of the first.
    let _rewriting = leader.send([("once", 1), ("busy", 1), ("busy", 1)]).await;
    assert_eq!(leader.partition.start_offset(), Offset(0), "the copy of `old` is uncommitted");
    leader.commit_all().await;
    assert_eq!(leader.partition.start_offset(), offset);
    leader.grow_log(RECORDS_MAX + 100).await;
    assert!(leader.partition.start_offset() > offset);
}
