//! Finds keys without an index. The search reads the partition backwards from its end, and doubles the range of
//! offsets with each step.

use super::{KeyValueRequestError, PartitionHandle, RETRY_AFTER, WAIT_MAX};
use bytes::Bytes;
use duramen_api::partition::{
    Isolation, PartitionApi, ReadError, WIDE_GAP_OFFSETS, gap_start, until_stable,
};
use duramen_hooks::knob;
use duramen_log::batch::{self, BatchError, DecompressedBatch};
use duramen_model::Offset;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

const FIRST_RANGE_OFFSETS: u64 = 256;
const READ_BYTES: usize = 256 << 10;

/// A record whose key is one of the keys being searched for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeySearchHit {
    offset: Offset,
    is_transactional: bool,
}

/// Maps each wanted key to its index in [`BackwardKeySearch::newest`].
type KeyPositionMap = HashMap<Bytes, usize>;

struct BackwardKeySearch<'p> {
    partition: &'p PartitionHandle,
    key_positions: Arc<KeyPositionMap>,
    newest: Vec<Option<KeySearchHit>>,
}

impl PartitionHandle {
    /// Returns the offset of each key's newest record, as of offset `min_offset` or later.
    pub(super) async fn search(
        &self,
        keys: &[Bytes],
        min_offset: Offset,
    ) -> Result<Vec<Option<Offset>>, KeyValueRequestError> {
        let mut key_positions = KeyPositionMap::new();
        for key in keys {
            let next = key_positions.len();
            key_positions.entry(key.clone()).or_insert(next);
        }
        let newest = vec![None; key_positions.len()];
        let mut search =
            BackwardKeySearch { partition: self, key_positions: Arc::new(key_positions), newest };
        let stable = search.search_unstable(min_offset).await?;
        search.search_backwards(stable).await?;
        search.search_newly_stable(stable).await?;
        self.check_whole_history()?;
        Ok(keys
            .iter()
            .map(|key| search.newest[search.key_positions[key]].map(|hit| hit.offset))
            .collect())
    }
}

impl BackwardKeySearch<'_> {
    /// Searches the records between the last stable offset and `min_offset`, and returns that last stable offset. Waits for
    /// an open transaction to end only if the transaction has written the newest record of a requested key.
    async fn search_unstable(
        &mut self,
        min_offset: Offset,
    ) -> Result<Offset, KeyValueRequestError> {
        let until = tokio::time::Instant::now() + WAIT_MAX;
        loop {
            let stable = self.partition.stable_offset();
            self.read(stable..min_offset, Isolation::Everything).await?;
            let undecided = self.newest.iter().flatten().filter(|hit| hit.is_transactional);
            let Some(last) = undecided.map(|hit| hit.offset).max() else { return Ok(stable) };
            self.newest.fill(None);
            let mut moves = self.partition.watch();
            let decided = until_stable(self.partition, &mut moves, |stable| stable > last);
            if !matches!(tokio::time::timeout_at(until, decided).await, Ok(Ok(()))) {
                return Err(KeyValueRequestError::InTransaction { retry_after: RETRY_AFTER });
            }
        }
    }

    async fn search_backwards(&mut self, mut end: Offset) -> Result<(), ReadError> {
        let mut offsets = knob!("keys.first-search-offsets", FIRST_RANGE_OFFSETS, [1, 5]);
        while self.newest.contains(&None) {
            // Unlike `known_start`, this does not fail before the partition's objects are listed, so recent records can
            // be found while the object store is unreachable.
            let start = self.partition.start_offset();
            if end <= start {
                return self.partition.known_start().map(drop);
            }
            let from = Offset(end.0.saturating_sub(offsets)).max(start);
            let has_batches = self.read(from..end, Isolation::Committed).await?;
            end = from;
            if !has_batches && offsets >= WIDE_GAP_OFFSETS {
                end = Box::pin(gap_start(self.partition, start..from)).await;
            }
            offsets = if end < from { FIRST_RANGE_OFFSETS } else { offsets.saturating_mul(2) };
        }
        Ok(())
    }

    /// Searches the records that became stable while the search was running, so that no key is missed. Compaction may
    /// have removed a key's record meanwhile. If so, a newer record of that key is stable and in a closed segment.
    async fn search_newly_stable(&mut self, mut from: Offset) -> Result<(), ReadError> {
        loop {
            let published = self.partition.published();
            let Some(local) = published.local() else { return Ok(()) };
            if !published.history().is_in_use() {
                return Ok(());
            }
            let end = local.closed_end().min(self.partition.stable_offset());
            if from >= end {
                return Ok(());
            }
            self.read(from..end, Isolation::Committed).await?;
            from = end;
        }
    }

    /// Searches a range of offsets, and returns whether it has any visible batch.
    async fn read(
        &mut self,
        range: Range<Offset>,
        isolation: Isolation,
    ) -> Result<bool, ReadError> {
        let bytes_max = knob!("keys.search-read-bytes", READ_BYTES, [2 << 10]);
        let mut from = range.start;
        let mut has_batches = false;
        while from < range.end {
            let chunk = match self.partition.read_advancing(from, bytes_max, isolation).await {
                // Retention has removed these records meanwhile.
                Err(ReadError::OutOfRange { start, .. }) if start > from => {
                    from = start;
                    continue;
                }
                chunk => chunk?,
            };
            has_batches |= chunk.records > 0 && chunk.base < range.end;
            let key_positions = Arc::clone(&self.key_positions);
            let offsets = from..range.end;
            from = chunk.next;
            let hits = self.partition.run_decoder(chunk, move |batches| {
                find_newest_hits(batches, &key_positions, offsets)
            });
            for (newest, hit) in self.newest.iter_mut().zip(hits.await?) {
                *newest = hit.max(*newest);
            }
            // Yield to the other tasks on this thread, because reads from the page cache never suspend.
            tokio::task::yield_now().await;
        }
        Ok(has_batches)
    }
}

/// Returns the newest record of each key within `offsets`.
fn find_newest_hits(
    batches: &Bytes,
    key_positions: &KeyPositionMap,
    offsets: Range<Offset>,
) -> Result<Vec<Option<KeySearchHit>>, BatchError> {
    let mut newest = vec![None; key_positions.len()];
    // A single key is compared directly, which is several times as fast as a hash lookup.
    let only = if key_positions.len() == 1 { key_positions.keys().next() } else { None };
    let place_of = |key: &[u8]| match only {
        Some(only) => (key == only).then_some(0),
        None => key_positions.get(key).copied(),
    };
    for one in batch::batches(batches) {
        let (header, bytes) = one?;
        if header.is_control() || header.base_offset >= offsets.end {
            continue;
        }
        DecompressedBatch::new(&header, &bytes)?.each(&mut |record| {
            if let Some(place) = record.key.and_then(place_of)
                && offsets.contains(&record.offset)
            {
                newest[place] = Some(KeySearchHit {
                    offset: record.offset,
                    is_transactional: header.is_transactional(),
                });
            }
        })?;
    }
    Ok(newest)
}
