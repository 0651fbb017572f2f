//! Reads stored batches from the log, or from the cold files before its start.

use super::{PartitionHandle, RETRY_AFTER};
use crate::history::Event;
use crate::log::{LogView, ReadMode, ReadOutcome};
use bytes::Bytes;
use duramen_api::compaction::CompactionStatus;
use duramen_api::partition::{Chunk, PartitionApi, ReadError};
use duramen_model::{Offset, Timestamp};
use std::sync::Arc;

impl PartitionHandle {
    /// The state of the replica's compaction; `None` if it has no cold files and makes none.
    pub fn compaction(&self) -> Option<CompactionStatus> {
        self.inner.published.history().status()
    }

    /// The batches from the one that holds `from`, or from the next one after a hole. Empty only if there is none
    /// before `until`, which must be committed, or at the end of an object in the store.
    pub(crate) async fn read_stored(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<Chunk, ReadError> {
        let (view, mut at) = (self.view()?, from);
        // Each round continues at a later offset, or follows a move of the log's start beyond `at`.
        loop {
            self.check_range(&view, at, until)?;
            if let Some(tier) = self.tier_for(at).filter(|_| at < until) {
                return Box::pin(self.read_tiered(tier, at, until, max_bytes)).await;
            }
            let log_start = view.start();
            let outcome = match at < log_start {
                true => match self.read_cold(at, until.min(log_start), max_bytes).await {
                    Err(ReadError::OutOfRange { .. }) if self.inner.published.tier().is_some() => {
                        if at < until && self.tier_for(at).is_some() {
                            continue;
                        }
                        Err(being_replaced())
                    }
                    outcome => outcome,
                },
                false => match self.read_log(&view, at, until, max_bytes).await {
                    Err(ReadError::OutOfRange { .. }) if at < view.start() => continue,
                    outcome => outcome,
                },
            };
            match outcome? {
                ReadOutcome::Chunk(chunk) if chunk.batches.is_empty() && chunk.next > at => {
                    at = chunk.next;
                }
                ReadOutcome::Chunk(crate::log::Chunk { batches, base, next, records }) => {
                    return Ok(Chunk { batches, base, next, records });
                }
                // The cold files end before the log starts, so the records between are not known to be gone.
                _ if at < until.min(log_start) => return Err(being_replaced()),
                _ => return Ok(Chunk { batches: Bytes::new(), base: at, next: at, records: 0 }),
            }
        }
    }

    /// The first committed offset whose record is at or after `at`; the high watermark if there is none.
    pub(super) async fn find_stored(&self, at: Timestamp) -> Result<Offset, ReadError> {
        let Some(tier) = self.inner.published.tier() else { return self.find_local(at).await };
        let (view, mut from) = (self.view()?, self.start_if_known()?);
        loop {
            let local_start = self.local_start(&view);
            if let Some(found) = Box::pin(self.find_tiered(tier, at, from, local_start)).await? {
                return Ok(found);
            }
            let found = Box::pin(self.find_local(at)).await?;
            // Else records have left the disk between the two searches.
            if self.local_start(&view) == local_start {
                return Ok(found);
            }
            from = from.max(local_start);
        }
    }

    async fn find_local(&self, at: Timestamp) -> Result<Offset, ReadError> {
        let (view, store) = (self.view()?, self.inner.published.history().store());
        let (start, until) = (self.start_in(&view), self.high_watermark());
        let found = self.read_blocking(move || {
            loop {
                let log_start = view.start();
                if let Some(store) = store.as_ref().filter(|_| start < log_start)
                    && let Some(found) = store.find_time(at, until.min(log_start))?
                {
                    return Ok(found);
                }
                let found = view.find_time(at, until)?;
                // Else records have become cold between the two searches.
                if view.start() == log_start {
                    return Ok(found);
                }
            }
        });
        self.noting_damage(found.await).map(|found| found.max(start))
    }

    async fn read_log(
        &self,
        view: &Arc<LogView>,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<ReadOutcome, ReadError> {
        match view.read_within(from, until, max_bytes, ReadMode::Cached) {
            Ok(ReadOutcome::NeedsBlocking) => {
                let view = Arc::clone(view);
                self.read_blocking(move || {
                    view.read_within(from, until, max_bytes, ReadMode::Blocking)
                })
                .await
            }
            outcome => outcome.map_err(|error| self.explain(error)),
        }
    }

    async fn read_cold(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<ReadOutcome, ReadError> {
        let store = self.inner.published.history().store().ok_or_else(being_replaced)?;
        self.noting_damage(match store.read(from, until, max_bytes, ReadMode::Cached) {
            Ok(ReadOutcome::NeedsBlocking) => {
                self.read_blocking(move || store.read(from, until, max_bytes, ReadMode::Blocking))
                    .await
            }
            outcome => outcome.map_err(|error| self.explain(error)),
        })
    }

    fn noting_damage<T>(&self, outcome: Result<T, ReadError>) -> Result<T, ReadError> {
        if let Err(ReadError::Corrupt { message }) = &outcome {
            let history = self.inner.published.history();
            if !history.state().knows_damage(message) {
                history.tell(Event::ColdFileDamaged(message.clone()));
            }
        }
        outcome
    }
}

/// "Out of range" would make consumers start anew.
pub(super) fn being_replaced() -> ReadError {
    let message = "the replica replaces its records by those of its leader".into();
    ReadError::Unavailable { message, retry_after: RETRY_AFTER }
}
