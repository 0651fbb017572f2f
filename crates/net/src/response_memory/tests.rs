//! Tests of the memory for responses, on a paused clock.

use super::*;
use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use tokio::time::sleep;

const MIB: usize = 1 << 20;

fn response(account: &ResponseAccount, bytes: usize) -> ChargedBuf<Bytes> {
    ChargedBuf::new(Bytes::from(vec![0; bytes]), account)
}

/// Sends batches of 1 MiB, which the client does not receive, until it has to wait.
fn fill(account: &ResponseAccount) -> Vec<ChargedBuf<Bytes>> {
    std::iter::from_fn(|| account.try_reserve(MIB).map(|_| response(account, MIB))).collect()
}

fn is_evicted(account: &ResponseAccount) -> bool {
    account.until_evicted().now_or_never().is_some()
}

#[tokio::test(start_paused = true)]
async fn responses_shrink_so_that_many_readers_of_a_backlog_fit() {
    let pool = MemoryPool::new(128 * MIB);
    let memory = ResponseMemory::new(&pool);
    let mut unsent = Vec::new();
    for _ in 0..150 {
        let account = memory.account();
        unsent.push(response(&account, account.try_reserve(4 * MIB).unwrap().bytes_max));
    }
    assert_eq!((unsent[0].remaining(), unsent[149].remaining()), (4 * MIB, GRANT_BYTES_MIN));
    assert!(pool.used_bytes() <= 96 * MIB);
    drop(unsent);
    assert_eq!(pool.used_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn slow_readers_leave_room_for_new_ones_and_both_for_fast_ones() {
    let memory = ResponseMemory::new(&MemoryPool::new(8 * MIB));
    let [slow, new, fast] = std::array::from_fn(|_| memory.account());
    drop(response(&fast, MIB));
    let first = response(&slow, MIB);
    sleep(Duration::from_secs(2)).await;
    drop(first);

    let mut unsent = [&slow, &new, &fast].map(fill);
    assert_eq!(unsent.each_ref().map(Vec::len), [4, 2, 2]);
    let mut waiting = pin!(fast.reserve(MIB));
    assert!(waiting.as_mut().now_or_never().is_none());
    unsent[2].clear();
    assert!(waiting.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn only_a_stalled_reader_is_evicted_and_only_while_another_waits() {
    let memory = ResponseMemory::new(&MemoryPool::new(4 * MIB));
    let [stalled, slow, other] = std::array::from_fn(|_| memory.account());
    let unread = response(&stalled, 2 * MIB);
    let mut trickling = response(&slow, MIB);
    assert!(stalled.wait_for_room(2 * STALL_TIMEOUT).await.is_err());
    assert!(!is_evicted(&stalled), "it waits only for itself");

    trickling.advance(1);
    assert!(other.wait_for_room(STALL_TIMEOUT / 2).await.is_err());
    assert!(is_evicted(&stalled) && !is_evicted(&slow));
    drop(unread);
    assert!(other.try_reserve(MIB).is_some());
}

#[tokio::test(start_paused = true)]
async fn pending_reads_count_as_whole_batches_until_they_have_stalled() {
    let pool = MemoryPool::new(4 * MIB);
    let memory = ResponseMemory::new(&pool);
    let reads: Vec<_> = std::iter::from_fn(|| memory.account().try_reserve(1)).collect();
    assert_eq!(reads.len(), 3);
    assert!(memory.account().wait_for_room(2 * STALL_TIMEOUT).await.is_ok());
    drop(reads);
    assert_eq!(pool.used_bytes(), 0);
}
