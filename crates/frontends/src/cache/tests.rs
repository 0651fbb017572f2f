//! Tests of the cache. They run in real time, because the clock of the `moka` cache library cannot be replaced.

use super::*;
use futures_util::future::join_all;
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};

const LONG: Duration = Duration::from_secs(3600);

fn cache(capacity_bytes: u64, time_to_live: Duration) -> Cache<String> {
    Cache::new(capacity_bytes, time_to_live, String::len)
}

#[tokio::test]
async fn past_the_time_to_live_a_get_misses() {
    let short = cache(1000, Duration::from_millis(20));
    let long = cache(1000, LONG);
    for cache in [&short, &long] {
        cache.insert("a", "1".into()).await;
    }
    tokio::time::sleep(Duration::from_millis(60)).await;
    assert_eq!(short.get("a").await, None);
    assert_eq!(long.get("a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn at_capacity_entries_go() {
    let cache = cache(1000, LONG);
    for number in 0..100 {
        cache.insert(&format!("key {number:02}"), "x".repeat(94)).await;
    }
    cache.0.run_pending_tasks().await;
    assert_eq!(cache.entries().count(), 10, "100 bytes each, with the key");
}

#[tokio::test]
async fn concurrent_callers_ask_the_source_once() {
    let cache = cache(1000, LONG);
    let asked = AtomicUsize::new(0);
    let fetch = || async {
        asked.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(5)).await;
        Ok::<_, Infallible>(Some("1".to_owned()))
    };
    let all = join_all((0..10).map(|_| cache.get_or_fetch("a", fetch()))).await;
    assert!(all.into_iter().all(|got| got.unwrap().as_deref() == Some("1")));
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn absence_is_remembered_until_it_is_deleted_and_an_error_is_not() {
    let cache = cache(1000, LONG);
    let fetch = async |found: Result<Option<&str>, &'static str>| {
        let found = found.map(|value| value.map(ToOwned::to_owned));
        cache.get_or_fetch("a", async { found }).await
    };
    assert_eq!(*fetch(Err("down")).await.unwrap_err(), "down");
    assert_eq!(fetch(Ok(None)).await, Ok(None));
    assert_eq!(fetch(Ok(Some("1"))).await, Ok(None), "the source is not asked again");
    assert_eq!((cache.get("a").await, cache.entries().count()), (None, 0));
    cache.delete("a").await;
    assert_eq!(fetch(Ok(Some("1"))).await, Ok(Some("1".into())));
    cache.clear();
    assert_eq!(cache.get("a").await, None);
}
