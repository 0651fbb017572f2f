//! Reads stored batches for clients. Batches that are no longer on the replica's disk are read from the object store.

use super::{PartitionHandle, RETRY_AFTER};
use bytes::Bytes;
use duramen_api::compaction::CompactionStatus;
use duramen_api::partition::{Chunk, PartitionApi, ReadError};
use duramen_history::Event;
use duramen_log::{LogError, LogOrColdFileReadError, LogView, ReadMode, ReadOutcome};
use duramen_model::{Offset, Timestamp};
use std::sync::Arc;

impl PartitionHandle {
    /// Returns the replica's compaction status, or `None` if the replica neither has nor creates cold files.
    pub fn compaction(&self) -> Option<CompactionStatus> {
        self.inner.published.history().status()
    }

    /// Reads the batches from `from` up to `until`, which must be committed. If no batch holds `from`, the read starts
    /// at the next batch.
    ///
    /// The result is empty only if the range has no batch, or if a tiered read has reached the end of an object.
    pub(super) async fn read_stored(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<Chunk, ReadError> {
        let view = self.view()?;
        let mut at = from;
        // The loop makes progress: it repeats only if `at` has advanced, or if the log's start has moved past `at`.
        loop {
            self.check_range(&view, at, until)?;
            if let Some(tier) = self.tier_for(at)
                && at < until
            {
                return Box::pin(self.read_tiered(tier, at, until, max_bytes)).await;
            }
            let outcome = match self.read_local(&view, at, until, max_bytes).await? {
                Ok(outcome) => outcome,
                Err(LogOrColdFileReadError::Moved) => continue,
                Err(LogOrColdFileReadError::Gap) => return Err(log_reset_error()),
                // The records of this tiered topic were removed from the local disk after the check above.
                Err(LogOrColdFileReadError::Cold(LogError::OffsetOutOfRange { .. }))
                    if self.inner.published.tier().is_some() =>
                {
                    if at < until && self.tier_for(at).is_some() {
                        continue;
                    }
                    return Err(log_reset_error());
                }
                Err(LogOrColdFileReadError::Cold(error)) => {
                    return self.noting_damage(Err(self.to_read_error(error)));
                }
                Err(LogOrColdFileReadError::Log(error)) => return Err(self.to_read_error(error)),
            };
            match outcome {
                ReadOutcome::Chunk(chunk) if chunk.batches.is_empty() && chunk.next > at => {
                    at = chunk.next;
                }
                ReadOutcome::Chunk(duramen_log::Chunk { batches, base, next, records }) => {
                    return Ok(Chunk { batches, base, next, records });
                }
                _ => return Ok(Chunk { batches: Bytes::new(), base: at, next: at, records: 0 }),
            }
        }
    }

    /// Returns the offset of the first committed record with a timestamp of `at` or later, or the high watermark if
    /// there is no such record.
    pub(super) async fn find_stored(&self, at: Timestamp) -> Result<Offset, ReadError> {
        let Some(tier) = self.inner.published.tier() else { return self.find_local(at).await };
        let view = self.view()?;
        let mut from = self.start_if_known()?;
        loop {
            let local_start = self.local_start(&view);
            if let Some(found) = Box::pin(self.find_tiered(tier, at, from, local_start)).await? {
                return Ok(found);
            }
            let found = Box::pin(self.find_local(at)).await?;
            // If the local start offset has moved, records left the disk between the search of the object store and
            // the local search. Both may have missed them, so search again.
            if self.local_start(&view) == local_start {
                return Ok(found);
            }
            from = from.max(local_start);
        }
    }

    async fn find_local(&self, at: Timestamp) -> Result<Offset, ReadError> {
        let view = self.view()?;
        let published = Arc::clone(&self.inner.published);
        let range = self.start_in(&view)..self.high_watermark();
        let found =
            self.read_blocking(move || published.history().reader(&view).find_time(at, range));
        self.noting_damage(found.await)
    }

    /// Reads on the calling thread if the batches are in memory, and otherwise on the blocking pool. The outer error
    /// is a failure of that pool.
    async fn read_local(
        &self,
        view: &Arc<LogView>,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<Result<ReadOutcome, LogOrColdFileReadError>, ReadError> {
        let published = &self.inner.published;
        match published.history().reader(view).read(from, until, max_bytes, ReadMode::Cached) {
            Ok(ReadOutcome::NeedsBlocking) => {}
            outcome => return Ok(outcome),
        }
        let published = Arc::clone(published);
        let view = Arc::clone(view);
        self.read_blocking(move || {
            Ok(published.history().reader(&view).read(from, until, max_bytes, ReadMode::Blocking))
        })
        .await
    }

    fn noting_damage<T>(&self, outcome: Result<T, ReadError>) -> Result<T, ReadError> {
        if let Err(ReadError::Corrupt { message }) = &outcome {
            let history = self.inner.published.history();
            if !history.state().knows_damage(message) {
                history.send_event(Event::ColdFileDamaged(message.clone()));
            }
        }
        outcome
    }
}

/// Returns the retriable error for reads while the replica replaces its log with the leader's. An "out of range" error
/// would make consumers reset their offsets.
pub(super) fn log_reset_error() -> ReadError {
    let message = "the replica is replacing its records with its leader's".into();
    ReadError::unavailable(message, RETRY_AFTER)
}
