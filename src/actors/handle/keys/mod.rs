//! Reads records by key. A key's offset comes from the table's index, or else from a search through the partition.

mod search;
mod write;

use super::stored::log_reset_error;
use super::{PartitionHandle, RETRY_AFTER};
use crate::partition::table::{KeyHash, KeyLookupResult, Table};
use bytes::Bytes;
use duramen_api::keys::{ANSWER_BYTES_MAX, IN_TRANSACTION, KeyValueRequestError};
use duramen_api::partition::{Chunk, Isolation, PartitionApi, ReadError};
use duramen_log::LogError;
use duramen_log::batch::{self, BatchError, BatchLimits, Compression};
use duramen_model::memory::MemoryCharge;
use duramen_model::{Header, Offset, Payload, Record};
use std::time::Duration;

/// The maximum time that a request waits for the table's index, or for the end of a transaction that has written the
/// requested key.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum number of times that a key is looked up. A lookup is repeated if compaction removes the record that it
/// found before that record is read.
const ATTEMPTS_MAX: usize = 4;
/// The maximum size of batches that are decoded inline. Larger or compressed batches are decoded on the blocking pool.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// Smaller results are not charged. The limits on calls bound their memory.
const CHARGED_BYTES_MIN: usize = 16 << 10;

impl PartitionHandle {
    pub(super) async fn newest_of(
        &self,
        keys: &[Bytes],
        is_stale: bool,
        turns: &tokio::sync::Semaphore,
    ) -> Result<Vec<Option<(Offset, Record)>>, KeyValueRequestError> {
        self.readable()?;
        let min_offset = if is_stale { Offset(0) } else { self.read_index().await? };
        // The semaphore is never closed.
        let _turn = turns.acquire().await;
        let mut found = vec![None; keys.len()];
        let mut bytes = 0;
        let mut memory = None;
        let mut open: Vec<usize> = (0..keys.len()).collect();
        for _ in 0..ATTEMPTS_MAX {
            let pending_keys: Vec<Bytes> =
                open.iter().map(|position| keys[*position].clone()).collect();
            let offsets = self.locate(&pending_keys, min_offset).await?;
            for (position, offset) in std::mem::take(&mut open).into_iter().zip(offsets) {
                let Some(offset) = offset else { continue };
                let Some(record) = self.record_at(offset, keys[position].clone()).await? else {
                    open.push(position);
                    continue;
                };
                bytes += record.len_bytes();
                if bytes > ANSWER_BYTES_MAX && keys.len() > 1 {
                    return Err(KeyValueRequestError::TooLarge);
                }
                if bytes >= CHARGED_BYTES_MIN {
                    let pool = self.inner.published.response_memory();
                    charge_records(memory.get_or_insert_with(|| pool.charge(0)), bytes)?;
                }
                found[position] = Some((offset, record));
            }
            if open.is_empty() {
                return Ok(found);
            }
        }
        Err(retriable_error("the key's record was replaced each time before it was read").into())
    }

    /// Returns the offset of each key's newest record, as of offset `min_offset` or later.
    async fn locate(
        &self,
        keys: &[Bytes],
        min_offset: Offset,
    ) -> Result<Vec<Option<Offset>>, KeyValueRequestError> {
        if let Some(table) = self.inner.published.table()
            && let Some(offsets) = self.look_up_in_index(table, keys, min_offset).await?
        {
            return Ok(offsets);
        }
        Box::pin(self.search(keys, min_offset)).await
    }

    /// Looks the keys up in the table's index. Returns `None` unless the index is ready.
    async fn look_up_in_index(
        &self,
        table: &Table,
        keys: &[Bytes],
        min_offset: Offset,
    ) -> Result<Option<Vec<Option<Offset>>>, KeyValueRequestError> {
        let mut changes = table.changes();
        let mut until = None;
        let mut offsets = Vec::with_capacity(keys.len());
        for key in keys.iter().map(|key| KeyHash::of(key)) {
            loop {
                changes.mark_unchanged();
                let is_in_transaction =
                    match table.look_up(key, min_offset, self.inner.published.deleted_before()) {
                        None => return Ok(None),
                        Some(KeyLookupResult::Known(offset)) => break offsets.push(offset),
                        Some(KeyLookupResult::InTransaction) => true,
                        Some(KeyLookupResult::Behind) => false,
                    };
                let until = *until.get_or_insert_with(|| tokio::time::Instant::now() + WAIT_MAX);
                if tokio::time::timeout_at(until, changes.changed()).await.is_ok() {
                    continue;
                }
                if is_in_transaction {
                    return Err(KeyValueRequestError::InTransaction { retry_after: RETRY_AFTER });
                }
                return Err(retriable_error("the index of keys is behind the partition").into());
            }
        }
        Ok(Some(offsets))
    }

    /// Reads the record of `key` at `offset`. Returns `None` if it is no longer there.
    async fn record_at(&self, offset: Offset, key: Bytes) -> Result<Option<Record>, ReadError> {
        let chunk = match self.read_stored(offset, self.high_watermark(), 1).await {
            Err(ReadError::OutOfRange { .. }) => return Ok(None),
            chunk => chunk?,
        };
        let find = move |batches: &Bytes| {
            let mut records = batch::records(batches.clone(), BatchLimits::STORED);
            let next = records
                .find(|parsed| !parsed.as_ref().is_ok_and(|(at, _)| *at < offset))
                .transpose()?;
            let is_it = |(at, record): &(Offset, Record)| {
                *at == offset && record.key.as_deref() == Some(&key)
            };
            Ok(next.filter(is_it).map(|(_, record)| deep_copy_record(record)))
        };
        self.run_decoder(chunk, find).await
    }

    /// Fails while this replica's history is incomplete: compaction has removed records, and the replica cannot yet
    /// read the newer records that replaced them.
    pub(crate) fn check_whole_history(&self) -> Result<(), ReadError> {
        self.readable()?;
        let history = self.inner.published.history();
        let is_behind = history.view().is_some_and(|cold| cold.end() > self.high_watermark());
        if is_behind || history.is_installing() { Err(log_reset_error()) } else { Ok(()) }
    }

    /// Reads a chunk at `from` whose next offset is greater than `from`, so that a read loop always makes progress.
    /// `from` must be below the end offset that is visible at this `isolation` level.
    pub(crate) async fn read_advancing(
        &self,
        from: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<Chunk, ReadError> {
        let chunk = self.read_visible(from, max_bytes, isolation).await?;
        if chunk.next > from {
            Ok(chunk)
        } else {
            Err(retriable_error("the partition is being recovered"))
        }
    }

    /// Runs `work` on the batches of a chunk: inline if they are small and uncompressed, and otherwise on the blocking
    /// pool.
    pub(crate) async fn run_decoder<T: Send + 'static>(
        &self,
        Chunk { batches, base: offset, .. }: Chunk,
        work: impl FnOnce(&Bytes) -> Result<T, BatchError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let is_plain = |parsed: Result<(batch::BatchHeader, Bytes), _>| {
            parsed
                .and_then(|(header, _)| header.compression())
                .is_ok_and(|it| it == Compression::None)
        };
        let is_small = batches.len() <= INLINE_BYTES_MAX && batch::batches(&batches).all(is_plain);
        let work =
            move || work(&batches).map_err(|source| LogError::Undecodable { offset, source });
        if is_small {
            work().map_err(|error| self.to_read_error(error))
        } else {
            self.read_blocking(work).await
        }
    }
}

/// Charges the records that a read has collected so far. Only other responses can make this fail, so a result that is
/// larger than the pool still gets through. Waiting instead would deadlock reads that each hold a part of the pool.
fn charge_records(memory: &mut MemoryCharge, bytes: usize) -> Result<(), ReadError> {
    let pool = memory.pool();
    if pool.used_bytes().saturating_sub(memory.bytes()) >= pool.bytes_max() {
        pool.count_shortage();
        return Err(retriable_error("the memory for responses is in use (node.memory_bytes)"));
    }
    memory.resize(bytes);
    Ok(())
}

/// Copies a record's bytes, because a decoded record keeps its whole batch in memory.
fn deep_copy_record(record: Record) -> Record {
    let copy = |part: Option<Payload>| part.map(|bytes| bytes.to_vec().into());
    let headers =
        record.headers.into_iter().map(|it| Header { value: copy(it.value), ..it }).collect();
    Record { key: copy(record.key), value: copy(record.value), headers, ..record }
}

fn retriable_error(reason: &str) -> ReadError {
    ReadError::unavailable(format!("{reason}: try again"), RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use super::charge_records;
    use duramen_model::memory::MemoryPool;

    #[test]
    fn only_one_read_grows_beyond_the_pool() {
        let pool = MemoryPool::new(100);
        let mut first = pool.charge(0);
        let mut second = pool.charge(0);
        charge_records(&mut second, 50).unwrap();
        charge_records(&mut first, 150).unwrap();
        assert!(charge_records(&mut second, 60).is_err());
        charge_records(&mut first, 200).unwrap();
    }
}
