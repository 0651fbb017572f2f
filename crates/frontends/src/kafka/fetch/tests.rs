//! Tests of decoding fetch requests, and of the limits of the fetch session cache. The other fetch tests are in
//! `tests/it/frontends/kafka_fetch.rs`.

use super::request::{CLOSING_EPOCH, FetchRequest, NO_SESSION, OPENING_EPOCH, TopicNameOrId};
use super::sessions::{ConnectionFetchSessionCache, FetchSessionCache, IDLE_MAX};
use crate::kafka::errors::Code;
use crate::kafka::fields::KafkaFieldReader;
use bytes::{Bytes, BytesMut};
use duramen_model::Chance;
use duramen_model::memory::MemoryPool;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{self, TopicName};
use kafka_protocol::protocol::Encodable;
use std::ops::Range;
use std::sync::Arc;
use tokio::time::Instant;

fn encoded(version: i16, id: i32, epoch: i32, listed: Range<i32>, gone: Range<i32>) -> Bytes {
    let mut topic = FetchTopic::default();
    let mut forgotten = ForgottenTopic::default();
    if version < 13 {
        topic.topic = TopicName("t".into());
        forgotten.topic = TopicName("t".into());
    }
    topic.partitions = listed.map(|n| FetchPartition::default().with_partition(n)).collect();
    let request = messages::FetchRequest::default()
        .with_session_id(id)
        .with_session_epoch(epoch)
        .with_topics(vec![topic])
        .with_forgotten_topics_data(vec![forgotten.with_partitions(gone.collect())]);
    let mut bytes = BytesMut::new();
    request.encode(&mut bytes, version).unwrap();
    bytes.freeze()
}

fn request(session: (i32, i32), listed: Range<i32>) -> FetchRequest {
    FetchRequest::read(
        KafkaFieldReader::new(encoded(11, session.0, session.1, listed, 0..0), false),
        11,
    )
    .unwrap()
}

/// Passes a fetch request through the session cache, and returns the fetch session id for the response.
fn ask(
    kept: &mut ConnectionFetchSessionCache,
    cache: &FetchSessionCache,
    asked: &FetchRequest,
    now: Instant,
) -> Result<i32, Code> {
    let fetch = kept.begin(cache, asked, &None, now)?;
    let id = fetch.session_id();
    kept.end(cache, fetch);
    Ok(id)
}

#[test]
fn requests_are_read_in_every_version_and_damaged_ones_do_not_panic() {
    for seed in 0..500 {
        let mut chance = Chance::new(seed);
        let mut below = |bound: usize| chance.below(bound as u64) as i32;
        let version = 7 + below(12) as i16;
        let session = (below(1 << 30), below(9) - 1);
        let listed = 0..below(5);
        let gone = 3..below(8);
        let bytes = encoded(version, session.0, session.1, listed.clone(), gone.clone());
        let read = |bytes| FetchRequest::read(KafkaFieldReader::new(bytes, version >= 12), version);
        let asked = read(bytes.clone()).unwrap();
        assert_eq!((asked.session_id, asked.session_epoch), session, "seed {seed}");
        assert!(asked.topics[0].1.iter().map(|wanted| wanted.index).eq(listed), "seed {seed}");
        assert!(asked.forgotten[0].1.iter().copied().eq(gone), "seed {seed}");
        let mut damaged = bytes.to_vec();
        damaged[below(bytes.len()) as usize] = below(256) as u8;
        drop(read(damaged.into()));
        assert!(read(bytes.slice(..below(bytes.len() - 1) as usize)).is_err(), "seed {seed}");
    }
}

#[test]
fn a_full_cache_evicts_only_idle_sessions_and_gets_all_its_room_back() {
    // A quarter of this pool holds ten partitions.
    let pool = MemoryPool::new(16_000);
    let cache = FetchSessionCache::new(&pool, Arc::default());
    let now = Instant::now();
    let mut first = ConnectionFetchSessionCache::default();
    let mut second = ConnectionFetchSessionCache::default();
    let open = request((NO_SESSION, OPENING_EPOCH), 0..6);
    let id = ask(&mut first, &cache, &open, now).unwrap();
    assert_eq!(ask(&mut second, &cache, &open, now), Ok(NO_SESSION), "served without a session");
    assert_eq!(ask(&mut first, &cache, &request((id, 1), 0..0), now), Ok(id));

    let later = Instant::now() + IDLE_MAX;
    let other = ask(&mut second, &cache, &open, later).unwrap();
    assert_ne!(other, NO_SESSION);
    let unknown = Err(Code::FetchSessionIdNotFound);
    assert_eq!(ask(&mut first, &cache, &request((id, 2), 0..0), later), unknown);
    assert_eq!(ask(&mut second, &cache, &request((other, 1), 6..11), later), unknown, "too large");

    let all = request((NO_SESSION, OPENING_EPOCH), 0..10);
    assert_ne!(ask(&mut first, &cache, &all, later), Ok(NO_SESSION));
    drop(first);
    assert_ne!(ask(&mut second, &cache, &all, later), Ok(NO_SESSION));
    assert_eq!((cache.metrics().evictions.get(), cache.metrics().not_kept.get()), (1, 1));
    assert_eq!(pool.used_bytes(), 4_000);
}

#[test]
fn a_session_serves_only_its_principal_and_keeps_no_overlong_name() {
    let cache = FetchSessionCache::new(&MemoryPool::default(), Arc::default());
    let now = Instant::now();
    let mut kept = ConnectionFetchSessionCache::default();
    let mut open = request((NO_SESSION, OPENING_EPOCH), 0..1);
    let id = ask(&mut kept, &cache, &open, now).unwrap();
    let stranger = kept.begin(&cache, &request((id, 1), 0..0), &Some("eve".into()), now);
    assert_eq!(stranger.err(), Some(Code::FetchSessionIdNotFound));
    let outside = request((NO_SESSION, CLOSING_EPOCH), 0..20);
    assert_eq!(ask(&mut kept, &cache, &outside, now), Ok(NO_SESSION));
    assert_eq!(ask(&mut kept, &cache, &request((id, 1), 0..0), now), Ok(id), "neither ended it");
    open.topics[0].0 = TopicNameOrId::Name("n".repeat(300).into());
    assert_eq!(ask(&mut kept, &cache, &open, now), Ok(NO_SESSION));
}
