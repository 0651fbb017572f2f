// Tests that a read returns every offset exactly once, even if a node dies during the read.

use super::super::stamp::tests::batch;
use super::*;
use crate::{Consistency, FetchOptions, Position};
use duramen_model::Timestamp;

const OPTIONS: FetchOptions = FetchOptions {
    position: Position::Start,
    chunk_bytes_max: 0,
    records_max: None,
    follow: false,
    consistency: Consistency::Committed,
};
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

async fn filled(batches: u32) -> ScriptedCluster {
    filled_with(3, batches).await
}

async fn filled_with(nodes: u32, batches: u32) -> ScriptedCluster {
    let world = ScriptedCluster::start(nodes);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    let mut producer = cluster.producer("log", ProducerOptions::default());
    for number in 0..batches {
        let bytes = batch(2, number.to_string().as_bytes()).freeze();
        producer.send(Partitioning::Any, bytes).await.unwrap().await.unwrap();
    }
    world
}

async fn read_all(chunks: &mut ClusterChunks) -> Result<Vec<u64>, ClientError> {
    let mut bases = Vec::new();
    while let Some(chunk) = chunks.next().await? {
        bases.push(chunk.base.0);
    }
    Ok(bases)
}

fn all(batches: u64) -> Vec<u64> {
    (0..batches).map(|number| number * 2).collect()
}

/// In a single-node cluster, the client must keep using the address to which it first connected. The node's advertised
/// address may be unusable, for example behind a forwarded port, or if the certificate has the node's host name but not
/// its IP address.
#[tokio::test]
async fn a_lone_node_is_read_where_it_answers_whatever_address_it_tells() {
    let world = filled_with(1, 3).await;
    let given = std::mem::replace(&mut world.lock().addresses[0], "127.0.0.1:1".into());
    let cluster = ClusterClient::connect(&[given], ClusterOptions::default(), None).await.unwrap();
    let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
    assert_eq!(read_all(&mut chunks).await.unwrap(), all(3));
}

#[tokio::test]
async fn reads_go_to_followers_in_turn() {
    let world = filled(3).await;
    let cluster = world.client(&[1]).await;
    for _ in 0..4 {
        let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
        assert_eq!(read_all(&mut chunks).await.unwrap(), all(3));
    }
    let mut readers: Vec<u32> = world.lock().reads.iter().map(|(node, _)| *node).collect();
    readers.sort_unstable();
    assert_eq!(readers, [2, 2, 3, 3], "never the leader, and each as often as the other");
}

#[tokio::test]
async fn a_hung_follower_delays_only_one_read_and_no_lookup() {
    let world = filled(3).await;
    let cluster = world.client(&[1]).await;
    world.stop(2);
    let hung = std::net::TcpListener::bind(world.address(2)).unwrap();
    hung.set_nonblocking(true).unwrap();
    let count_connections = || hung.incoming().map_while(Result::ok).count();
    for _ in 0..4 {
        cluster.offset_of(&log(), Position::Start, RETRY_TIMEOUT).await.unwrap();
    }
    assert_eq!(count_connections(), 0);
    for _ in 0..6 {
        let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
        assert_eq!(read_all(&mut chunks).await.unwrap(), all(3));
    }
    assert_eq!(count_connections(), 1);
}

#[tokio::test]
async fn a_follower_that_lacks_records_is_not_read() {
    for lag in [2, 5] {
        let world = filled(5).await;
        let cluster = world.client(&[1]).await;
        // As after a probe that preferred another node.
        cluster.drop_connection(&world.address(1));
        world.lock().lag = lag;
        let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
        assert_eq!(read_all(&mut chunks).await.unwrap(), all(5));
        assert_eq!(world.lock().reads, [(1, 0)]);
    }
}

#[tokio::test]
async fn the_leader_is_asked_once_for_the_end() {
    for (position, batches) in [(Position::Start, 5), (Position::BeforeEnd(4), 2)] {
        let world = filled(5).await;
        let cluster = world.client(&[1]).await;
        world.lock().lag = 2;
        let options = FetchOptions { position, ..OPTIONS };
        let mut chunks = cluster.fetch(&log(), options, RETRY_TIMEOUT).await.unwrap();
        assert_eq!(read_all(&mut chunks).await.unwrap().len(), batches);
        let at_leader = world.lock().lookups.iter().filter(|node| **node == 1).count();
        assert_eq!(at_leader, 1, "{position:?}");
    }
}

#[tokio::test]
async fn no_replica_that_lacks_records_resolves_the_start() {
    for position in [Position::BeforeEnd(2), Position::Time(Timestamp(8))] {
        for current in [2, 3] {
            let world = filled(5).await;
            let cluster = world.client(&[2]).await;
            world.lock().is_leader_deposed = true;
            world.lock().lag = 2;
            world.lock().current_follower = Some(current);
            world.lock().rejects_linearizable_reads = true;
            let options = FetchOptions { position, ..OPTIONS };
            let mut chunks = cluster.fetch(&log(), options, RETRY_TIMEOUT).await.unwrap();
            assert_eq!(read_all(&mut chunks).await.unwrap(), [8], "{position:?}");
        }
    }
}

#[tokio::test]
async fn without_a_leader_the_follower_with_the_most_records_is_read() {
    for current in [2, 3] {
        let world = filled(5).await;
        let cluster = world.client(&[2]).await;
        world.stop(1);
        world.lock().lag = 2;
        world.lock().current_follower = Some(current);
        let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
        assert_eq!(read_all(&mut chunks).await.unwrap(), all(5));
        assert_eq!(world.lock().reads, [(current, 0)]);
    }
}

#[tokio::test]
async fn a_read_fails_if_only_replicas_that_lack_its_records_are_left() {
    for (position, first) in [(Position::Start, 0), (Position::BeforeEnd(8), 2)] {
        let world = filled(5).await;
        let cluster = world.client(&[2]).await;
        world.lock().lag = 2;
        world.lock().cut_reads_after = Some(1);
        let options = FetchOptions { position, ..OPTIONS };
        let mut chunks = cluster.fetch(&log(), options, Duration::from_secs(2)).await.unwrap();
        world.stop(1);
        assert!(read_all(&mut chunks).await.is_err());
        assert_eq!(world.lock().reads, [(1, first)]);
    }
}

#[tokio::test]
async fn a_read_finds_the_only_replica_that_is_left() {
    for left in 1..=3 {
        let world = filled(3).await;
        let cluster = world.client(&[left]).await;
        (1..=3).filter(|node| *node != left).for_each(|node| world.stop(node));
        let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
        assert_eq!(read_all(&mut chunks).await.unwrap(), all(3), "node {left}");
    }
}

#[tokio::test]
async fn a_read_that_is_cut_goes_on_elsewhere_at_the_next_offset() {
    let world = filled(10).await;
    let cluster = world.client(&[1]).await;
    world.lock().cut_reads_after = Some(4);
    let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
    assert_eq!(read_all(&mut chunks).await.unwrap(), all(10), "none twice, none left out");
    let reads = world.lock().reads.clone();
    assert_eq!((reads.len(), reads[1].1), (2, 8));
}

#[tokio::test]
async fn a_reader_over_its_quota_waits_and_reads_on() {
    let world = filled_with(1, 3).await;
    let cluster = world.client(&[1]).await;
    world.lock().busy_reads = 3;
    let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
    assert_eq!(read_all(&mut chunks).await.unwrap(), all(3));
    assert_eq!(world.lock().busy_reads, 0);
}

#[tokio::test]
async fn a_follower_that_lags_behind_what_was_read_is_passed_over() {
    let world = filled(10).await;
    let cluster = world.client(&[1]).await;
    {
        let mut state = world.lock();
        state.cut_reads_after = Some(4);
        state.lag = 0;
    }
    let mut chunks = cluster.fetch(&log(), OPTIONS, RETRY_TIMEOUT).await.unwrap();
    for _ in 0..4 {
        chunks.next().await.unwrap();
    }
    world.lock().lag = 8;
    let mut rest = read_all(&mut chunks).await.unwrap();
    rest.splice(0..0, all(4));
    assert_eq!(rest, all(10), "the leader has the rest");
}

#[tokio::test]
async fn what_no_replica_has_is_refused_and_not_asked_for_ever() {
    let world = filled(1).await;
    let cluster = world.client(&[1]).await;
    let options = FetchOptions { position: Position::Offset(duramen_model::Offset(99)), ..OPTIONS };
    let error = cluster.fetch(&log(), options, RETRY_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, ClientError::Refused(r) if r.code == tonic::Code::OutOfRange));
    let reads = world.lock().reads.clone();
    assert!(reads.iter().any(|(node, _)| *node == 1), "the leader's word is the last: {reads:?}");
}

#[tokio::test]
async fn a_read_ends_after_its_patience_if_all_nodes_are_down() {
    let world = filled(1).await;
    let cluster = world.client(&[1]).await;
    (1..=3).for_each(|node| world.stop(node));
    let retry_timeout = Duration::from_millis(200);
    let error = cluster.fetch(&log(), OPTIONS, retry_timeout).await.unwrap_err();
    assert!(!matches!(error, ClientError::Refused(_)), "{error}");
}

/// Produces a batch of two records to the topic `log`, and waits for the acknowledgement.
async fn append(cluster: &ClusterClient, body: &str) {
    let mut producer = cluster.producer("log", ProducerOptions::default());
    let bytes = batch(2, body.as_bytes()).freeze();
    producer.send(Partitioning::Any, bytes).await.unwrap().await.unwrap();
}

const FOLLOW: FetchOptions = FetchOptions { position: Position::End, follow: true, ..OPTIONS };

#[tokio::test]
async fn the_end_is_resolved_once_whichever_node_answers_later() {
    let world = filled(3).await;
    let cluster = world.client(&[1]).await;
    let mut chunks = cluster.fetch(&log(), FOLLOW, RETRY_TIMEOUT).await.unwrap();
    assert_eq!(chunks.first(), Some(duramen_model::Offset(6)));
    append(&cluster, "while nobody reads").await;
    world.lock().stopping.notify_one();
    let chunk = chunks.next().await.unwrap().unwrap();
    assert_eq!(chunk.base.0, 6, "what came before another replica took over is not left out");
    let before_end =
        cluster.offset_of(&log(), Position::BeforeEnd(3), RETRY_TIMEOUT).await.unwrap();
    assert_eq!(before_end.0, 5);
}

#[tokio::test]
async fn a_reader_that_follows_outlives_planned_restarts_of_the_only_node() {
    let world = ScriptedCluster::start(1);
    world.lead(1);
    let cluster = world.client(&[1]).await;
    append(&cluster, "first").await;
    let mut chunks = cluster.fetch(&log(), FOLLOW, RETRY_TIMEOUT).await.unwrap();
    for round in 0..3 {
        let reading = async {
            append(&cluster, "before a stop").await;
            world.lock().stopping.notify_one();
        };
        let (chunk, ()) = tokio::join!(chunks.next(), reading);
        assert_eq!(chunk.unwrap().unwrap().base.0, 2 + 2 * round);
    }
}

#[tokio::test]
async fn a_topic_that_is_deleted_ends_its_readers_also_when_another_has_its_name() {
    let world = filled(3).await;
    world.lock().topic_id = 7;
    let cluster = world.client(&[1]).await;
    for is_made_anew in [false, true] {
        let mut chunks = cluster.fetch(&log(), FOLLOW, RETRY_TIMEOUT).await.unwrap();
        {
            let mut state = world.lock();
            state.is_deleted = !is_made_anew;
            state.topic_id = 8;
            state.stopping.notify_one();
        }
        let error = chunks.next().await.unwrap_err();
        assert!(error.to_string().contains("log was deleted while it was read"), "{error}");
        assert_eq!(error.code(), Some(tonic::Code::NotFound));
        let mut state = world.lock();
        state.is_deleted = false;
        state.topic_id = 7;
    }
}
