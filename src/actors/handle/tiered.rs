//! Reads a tiered partition's old records, those below the replica's local start offset, from the object store.

use super::PartitionHandle;
use crate::partition::tiered::TieredReplica;
use crate::tiering::SharedObjectStoreHandle;
use crate::tiering::cache::{CachedObjectRange, ObjectRangeRequest, TieredObjectCache};
use bytes::Bytes;
use duramen_api::partition::{Chunk, PartitionApi, ReadError};
use duramen_history::Event;
use duramen_history::objects::TieredObject;
use duramen_log::cold::first_since;
use duramen_log::{LogView, ReadMode, ReadOutcome};
use duramen_model::{Offset, Timestamp, with_causes};
use duramen_supervision::{ActorRef, State};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The maximum time that a read waits for the object store. It is short enough that the client does not consider the
/// node unresponsive. The download continues after the timeout, so the client's retry may find the data cached.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The size of each read in a search by timestamp.
const STEP_BYTES: usize = 256 << 10;

impl PartitionHandle {
    pub fn set_store(&self, store: Arc<SharedObjectStoreHandle>) {
        self.inner.store.get_or_init(|| store);
    }

    /// Returns the first offset on this replica's disk.
    pub(crate) fn local_start(&self, view: &LogView) -> Offset {
        // Read the log's start offset before the list of cold files. Records are added to that list before the log
        // drops them, so this order cannot miss records that are being moved.
        let log_start = view.start();
        self.inner.published.history().start_with(log_start)
    }

    /// Returns the replica's tiering state if `offset` is below the local records, and so can only be in the object
    /// store.
    pub fn tier_for(&self, offset: Offset) -> Option<&TieredReplica> {
        let tier = self.inner.published.tier()?;
        (offset < self.local_start(&*self.inner.published.view()?)).then_some(tier)
    }

    pub fn start_if_known(&self) -> Result<Offset, ReadError> {
        let start = self.start_in(&*self.view()?);
        match self.tier_for(start) {
            Some(tier) if tier.start().is_none() => Err(self.inner.published.not_listed()),
            // Read the start offset again, because a listing of the object store may have changed it meanwhile.
            Some(_) => Ok(self.start_offset()),
            None => Ok(start),
        }
    }

    /// Returns whether a read at this offset would wait for the object store. If so, also queues the download.
    pub(super) fn must_load(&self, from: Offset) -> Result<bool, ReadError> {
        match self.tier_for(from) {
            Some(tier) if from >= self.start_offset() => {
                let wanted =
                    self.load(tier, self.inner.published.object_holding(from)?, from, None);
                Ok(self.cache()?.get(wanted)?.is_none())
            }
            _ => Ok(false),
        }
    }

    /// Reads batches from the object store, out of a single cached range of one object. Returns an empty chunk if the
    /// offsets that it covers have no records.
    pub async fn read_tiered(
        &self,
        tier: &TieredReplica,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<Chunk, ReadError> {
        let object = self.inner.published.object_holding(from)?;
        let (piece, _) = self.wait_for_cached_range(self.load(tier, object, from, None)).await?;
        let end = piece.part.offsets.end;
        let chunk = match piece.reader.read(from, until, max_bytes, ReadMode::Cached) {
            Ok(Some(ReadOutcome::Chunk(duramen_log::Chunk { batches, base, next, records }))) => {
                Chunk { batches, base, next, records }
            }
            Ok(outcome) => {
                let next = if outcome.is_none() { end.min(until).max(from) } else { from };
                Chunk { batches: Bytes::new(), base: next, next, records: 0 }
            }
            Err(error) => {
                // Report corruption, because all replicas read the same object and so no other replica can serve the
                // read.
                let error = ReadError::Corrupt { message: with_causes(&error) };
                self.cache()?.reject(tier.group, object, &error);
                self.inner
                    .published
                    .report_store_event(Event::ObjectRead(from, Some(error.to_string())));
                return Err(error);
            }
        };
        self.inner.published.report_store_event(Event::ObjectRead(from, None));
        if chunk.next >= end {
            self.cache()?.mark_consumed(&piece);
        }
        Ok(chunk)
    }

    /// Searches the object store for the first record in `from..until` whose timestamp is `at` or later.
    pub(super) async fn find_tiered(
        &self,
        tier: &TieredReplica,
        at: Timestamp,
        mut from: Offset,
        until: Offset,
    ) -> Result<Option<Offset>, ReadError> {
        while from < until {
            let object = self.inner.published.object_holding(from)?;
            if object.newest < at {
                from = object.end;
                continue;
            }
            from = self.wait_for_cached_range(self.load(tier, object, from, Some(at))).await?.1;
            if from >= object.end.min(until) {
                continue;
            }
            let chunk = self.read_tiered(tier, from, Offset(u64::MAX), STEP_BYTES).await?;
            let found =
                first_since(&chunk.batches, at, from).map_err(|no| self.to_read_error(no))?;
            if found.is_some() {
                return Ok(found);
            }
            from = chunk.next;
        }
        Ok(None)
    }

    fn load(
        &self,
        tier: &TieredReplica,
        object: TieredObject,
        from: Offset,
        at: Option<Timestamp>,
    ) -> ObjectRangeRequest {
        ObjectRangeRequest {
            group: tier.group,
            object,
            from,
            at,
            published: Arc::downgrade(&self.inner.published),
        }
    }

    fn cache(&self) -> Result<&TieredObjectCache, ReadError> {
        let cache = self.inner.store.get().map(|store| &store.cache);
        cache.ok_or_else(|| TieredReplica::retriable_error("this node has no store.url"))
    }

    /// Waits until the cache has the wanted range of an object.
    async fn wait_for_cached_range(
        &self,
        wanted: ObjectRangeRequest,
    ) -> Result<(Arc<CachedObjectRange>, Offset), ReadError> {
        let cache = self.cache()?;
        let until = Instant::now() + WAIT_MAX;
        loop {
            let mut loaded = pin!(cache.load_completed.notified());
            loaded.as_mut().enable();
            if let Some(found) = cache.get(wanted.clone())? {
                return Ok(found);
            }
            if timeout_at(until, loaded).await.is_err() {
                return Err(TieredReplica::retriable_error(self.not_loaded_reason()));
            }
        }
    }

    fn not_loaded_reason(&self) -> &'static str {
        let actor = self.inner.store.get().and_then(|store| store.actor());
        match actor.map(ActorRef::state) {
            Some(State::Quarantined { .. }) => {
                "this node's tiering is quarantined; `duramen explain node` says why"
            }
            _ => "the store has not sent them yet",
        }
    }
}
