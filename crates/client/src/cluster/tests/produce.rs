// Tests that, across leader changes, each append is either stored once and in order, or reported as failed.

use super::super::stamp::tests::batch;
use super::world::AppendFault::{self, Invalid, Later, Lead, StoreAndEnd, StoreAndHang};
use super::*;
use crate::Refusal;
use tonic::Code;

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("batch {number}")).collect()
}

/// Sends `count` batches of two records, and returns the outcome of each.
async fn send(
    world: &ScriptedCluster,
    cluster: &ClusterClient,
    count: usize,
    options: ProducerOptions,
) -> Vec<Result<Delivered, ClientError>> {
    let mut producer = cluster.producer("log", options);
    let mut receipts = Vec::new();
    for name in names(count) {
        let bytes = batch(2, name.as_bytes()).freeze();
        receipts.push(producer.send(Partitioning::Partition(0), bytes).await.unwrap());
    }
    let mut outcomes = Vec::new();
    for receipt in receipts {
        let retry_timeout = Duration::from_secs(120);
        outcomes.push(
            tokio::time::timeout(retry_timeout, receipt).await.expect("every batch has a fate"),
        );
    }
    assert!(world.lock().faults.is_empty(), "the script was played to its end");
    outcomes
}

/// Checks that every batch was stored exactly once and in order, and that its acknowledgement has the right offset.
fn assert_stored_once(world: &ScriptedCluster, outcomes: Vec<Result<Delivered, ClientError>>) {
    let offsets: Vec<u64> =
        outcomes.into_iter().map(|outcome| outcome.unwrap().ack.base_offset.0).collect();
    let state = world.lock();
    assert_eq!(state.bodies(), names(offsets.len()));
    assert_eq!(offsets, state.stored.iter().map(|(_, base)| *base).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_change_of_leaders_in_the_middle_is_followed_and_nothing_is_stored_twice() {
    let world = ScriptedCluster::start(3);
    world.lead(1);
    let cluster = world.client(&[3]).await;
    world.faults(&[
        AppendFault::None,
        AppendFault::None,
        Lead(2),
        AppendFault::None,
        AppendFault::None,
        Lead(3),
    ]);
    let outcomes = send(&world, &cluster, 30, ProducerOptions::default()).await;
    assert_stored_once(&world, outcomes);
    assert_eq!(
        world.lock().produce_stream_nodes,
        [1, 2, 3],
        "each hint leads straight to the next leader"
    );
}

#[tokio::test]
async fn what_a_broken_stream_left_unknown_is_sent_again_and_stored_once() {
    let world = ScriptedCluster::start(2);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    world.faults(&[AppendFault::None, StoreAndEnd, Later, StoreAndEnd]);
    let outcomes = send(&world, &cluster, 20, ProducerOptions::default()).await;
    assert_stored_once(&world, outcomes);
    assert!(world.lock().duplicates >= 2, "the server had to distinguish them");
}

#[tokio::test]
async fn a_dead_leader_and_a_time_without_one_hold_appends_up_and_lose_none() {
    let world = ScriptedCluster::start(3);
    world.lead(1);
    let cluster = world.client(&[2]).await;
    let mut producer = cluster.producer("log", ProducerOptions::default());
    let first = producer.send(Partitioning::Any, batch(2, b"batch 0").freeze()).await.unwrap();
    let mut outcomes = vec![first.await];
    world.stop(1);
    {
        let mut state = world.lock();
        state.leader = 0;
        state.election = Some((3, 2));
    }
    for name in &names(5)[1..] {
        let receipt =
            producer.send(Partitioning::Any, batch(2, name.as_bytes()).freeze()).await.unwrap();
        outcomes.push(receipt.await);
    }
    assert_stored_once(&world, outcomes);
}

#[tokio::test]
async fn a_leader_that_takes_and_does_not_answer_is_left_for_another() {
    let world = ScriptedCluster::start(2);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    world.faults(&[StoreAndHang]);
    let options =
        ProducerOptions { answer_max: Duration::from_millis(200), ..ProducerOptions::default() };
    let outcomes = send(&world, &cluster, 3, options).await;
    assert_stored_once(&world, outcomes);
    assert!(world.lock().duplicates >= 1);
}

#[tokio::test]
async fn unnumbered_batches_are_never_sent_again_where_they_may_be_stored() {
    let world = ScriptedCluster::start(1);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    world.faults(&[Later, StoreAndEnd]);
    let options =
        ProducerOptions { idempotent: false, outstanding_max: 1, ..ProducerOptions::default() };
    let outcomes = send(&world, &cluster, 3, options).await;
    assert!(!outcomes[0].as_ref().unwrap_err().is_definite());
    assert!(outcomes[1].is_ok() && outcomes[2].is_ok());
    assert_eq!(world.lock().bodies(), names(3), "it was stored, and not twice");
}

#[tokio::test]
async fn a_batch_that_is_refused_for_good_fails_alone() {
    let world = ScriptedCluster::start(1);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    world.faults(&[AppendFault::None, Invalid]);
    let mut outcomes = send(&world, &cluster, 8, ProducerOptions::default()).await;
    let ClientError::Refused(refusal) = outcomes.remove(1).unwrap_err() else { panic!("refused") };
    assert_eq!((refusal.code, refusal.definite), (Code::InvalidArgument, true));
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    let mut left = names(8);
    left.remove(1);
    assert_eq!(world.lock().bodies(), left, "in order, each once");
}

#[tokio::test]
async fn where_order_is_to_have_no_gap_nothing_is_stored_behind_a_failure() {
    let world = ScriptedCluster::start(1);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    world.faults(&[AppendFault::None, Invalid]);
    let options = ProducerOptions { stop_at_failure: true, ..ProducerOptions::default() };
    let outcomes = send(&world, &cluster, 8, options).await;
    assert!(outcomes[0].is_ok());
    assert!(
        outcomes[1..].iter().all(|outcome| outcome.as_ref().is_err_and(ClientError::is_definite))
    );
    assert_eq!(world.lock().bodies(), names(1));
}

#[tokio::test]
async fn a_refused_batch_is_not_sent_after_its_deadline_and_fails_definitely() {
    let world = ScriptedCluster::start(2);
    let clock = Arc::new(ManualClock::at(Timestamp(0)));
    let seeds = [world.address(1)];
    let cluster =
        ClusterClient::connect_with_clock(&seeds, ClusterOptions::default(), None, clock.clone());
    let cluster = cluster.await.unwrap();
    // Two attempts are refused. A third would succeed, but the deadline passes while its stream opens.
    world.lock().election = Some((2, 1));
    world.lock().stream_opening_time = Some((clock, Duration::from_secs(25 * 60)));
    let options = ProducerOptions { deadline: Duration::from_secs(3600), ..Default::default() };
    let outcomes = send(&world, &cluster, 1, options).await;
    let Err(error @ ClientError::Deadline { definite: true, .. }) = &outcomes[0] else {
        panic!("{outcomes:?}")
    };
    assert!(with_causes(error).contains("nobody leads"), "why it took so long");
    assert_eq!(world.lock().produce_stream_nodes.len(), 3);
    assert!(world.lock().stored.is_empty());
}

#[tokio::test]
async fn a_batch_without_a_response_at_its_deadline_has_an_unknown_outcome() {
    let world = ScriptedCluster::start(2);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    world.faults(&[StoreAndHang]);
    // The deadline must be long enough for one round trip on a busy machine.
    let options = ProducerOptions { deadline: Duration::from_secs(2), ..Default::default() };
    let outcomes = send(&world, &cluster, 1, options).await;
    assert!(
        matches!(outcomes[0], Err(ClientError::Deadline { definite: false, .. })),
        "{outcomes:?}"
    );
    assert_eq!(world.lock().stored.len(), 1);
}

#[tokio::test]
async fn a_producer_that_the_server_has_forgotten_gets_an_error_and_is_not_renumbered() {
    let world = ScriptedCluster::start(1);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    let mut producer = cluster.producer("log", ProducerOptions::default());
    producer.send(Partitioning::Any, batch(2, b"0").freeze()).await.unwrap().await.unwrap();
    world.lock().forget_producers();
    let lost = producer.send(Partitioning::Any, batch(2, b"1").freeze()).await.unwrap().await;
    let Err(ClientError::Refused(Refusal { message, .. })) = lost else { panic!("{lost:?}") };
    assert_eq!(message, "unknown producer");
    producer.send(Partitioning::Any, batch(2, b"2").freeze()).await.unwrap().await.unwrap();
    assert_eq!(world.lock().bodies(), ["0", "2"]);
}

#[tokio::test]
async fn without_following_the_first_address_refuses_what_it_does_not_lead() {
    let world = ScriptedCluster::start(2);
    world.lead(2);
    let cluster = world.client(&[1]).await;
    let options = ProducerOptions { follow_leader: false, ..ProducerOptions::default() };
    let outcomes = send(&world, &cluster, 1, options).await;
    let Err(ClientError::Refused(Refusal { leader: Some(leader), .. })) = &outcomes[0] else {
        panic!("{outcomes:?}")
    };
    assert_eq!(leader.address, world.address(2), "the answer names the leader");
}

#[tokio::test]
async fn what_is_no_batch_is_refused_before_it_is_sent() {
    let world = ScriptedCluster::start(1);
    let cluster = world.client(&[1]).await;
    let mut producer = cluster.producer("log", ProducerOptions::default());
    let error =
        producer.send(Partitioning::Any, bytes::Bytes::from_static(b"text")).await.unwrap_err();
    assert!(error.is_definite() && world.lock().produce_stream_nodes.is_empty(), "{error}");
}

#[tokio::test]
async fn the_listener_is_called_when_the_breaker_of_a_node_opens() {
    use duramen_guards::BreakerOptions;
    use duramen_guards::BreakerState::{self, Closed, Open};
    let (_socket, address) = crate::tests::reserved_port();
    let changes = Arc::<Mutex<Vec<(String, BreakerState, BreakerState)>>>::default();
    let heard = Arc::clone(&changes);
    let breaker =
        BreakerOptions { failures_max: 1, open_for: Duration::ZERO, successes_to_close: 1 };
    let listener = move |address: &str, from, to| {
        heard.lock().push((address.to_owned(), from, to));
    };
    let options = ClusterOptions {
        breaker,
        told: Some(BreakerListener::by(listener)),
        ..ClusterOptions::default()
    };
    let addresses = [address];
    ClusterClient::connect(&addresses, options, None).await.unwrap_err();
    let expected = (addresses[0].clone(), Closed, Open);
    assert_eq!(*changes.lock(), [expected]);
}
