//! Downloads the parts of tiered objects that readers are waiting for into the cache.

use super::cache::{CachedObjectRange, ObjectRangeRequest, PART_BYTES};
use super::context::{REQUEST_TIMEOUT, TieringActorDeps, request};
use crate::partition::published::Published;
use crate::partition::tiered::TieredReplica;
use crate::task::TracedTaskStep;
use bytes::Bytes;
use duramen_api::partition::ReadError;
use duramen_history::Event;
use duramen_history::objects::{TieredObject, partition_prefix};
use duramen_hooks::knob;
use duramen_log::LogError;
use duramen_log::cold::ColdFileBlockIndex;
use duramen_model::with_causes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The maximum number of concurrent downloads from the object store.
const LOADS_MAX: usize = 16;
/// The interval at which a waiting download checks for free space in the cache.
const CACHE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The interval at which unused parts of objects are evicted from the cache.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

enum ObjectLoadError {
    Store(String),
    Damage(String),
}

impl From<LogError> for ObjectLoadError {
    fn from(error: LogError) -> Self {
        Self::Damage(with_causes(&error))
    }
}

impl TieringActorDeps {
    pub(super) async fn serve_loads(&self, cluster: &str) {
        self.access.cache.restart();
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < LOADS_MAX
                && let Some((load, index)) = self.access.cache.begin()
            {
                running.push(self.load(cluster, load, index));
            }
            let pause =
                if self.access.cache.has_waiting() { CACHE_POLL_INTERVAL } else { IDLE_INTERVAL };
            tokio::select! {
                Some(()) = running.next() => {}
                () = self.access.cache.load_requested.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    async fn load(
        &self,
        cluster: &str,
        load: ObjectRangeRequest,
        index: Option<Arc<ColdFileBlockIndex>>,
    ) {
        let key = format!("{}/{}", partition_prefix(cluster, load.group), load.object.name());
        let description = format!("LoadObject({key}, from {})", load.from);
        let step = TracedTaskStep::begin("LoadObject", || description.clone());
        let activity = self.access.activities.begin(description);
        let outcome = self.fetch(&key, &load, index).await;
        drop(activity);
        step.end(outcome.is_ok());
        if let Some(published) = load.published.upgrade() {
            report(&published, &load, &outcome);
        }
        let outcome = outcome.map_err(|failure| match failure {
            // A missing object is retriable too, because the next listing shows whether retention has removed it.
            ObjectLoadError::Store(reason) => TieredReplica::retriable_error(&reason),
            ObjectLoadError::Damage(message) => ReadError::Corrupt { message },
        });
        self.access.cache.end(&load, outcome);
    }

    async fn fetch(
        &self,
        key: &str,
        load: &ObjectRangeRequest,
        index: Option<Arc<ColdFileBlockIndex>>,
    ) -> Result<CachedObjectRange, ObjectLoadError> {
        let index = match index {
            Some(index) => index,
            None => Arc::new(self.fetch_index(key, load.object).await?),
        };
        let part_bytes = knob!("tiering.part-bytes", PART_BYTES, [8 << 10, 24 << 10]);
        let part = index.part(load.offset(&index), part_bytes);
        let reader = index.reader(&part, self.fetch_range(key, part.bytes.clone()).await?);
        Ok(CachedObjectRange { index, part, reader })
    }

    async fn fetch_index(
        &self,
        key: &str,
        object: TieredObject,
    ) -> Result<ColdFileBlockIndex, ObjectLoadError> {
        let header = if object.bytes < ColdFileBlockIndex::HEADER.end {
            Bytes::new()
        } else {
            self.fetch_range(key, ColdFileBlockIndex::HEADER).await?
        };
        let (file, table) = ColdFileBlockIndex::header(key, &header, object.bytes)?;
        if TieredObject::of(&file) != Some(object) {
            return Err(ObjectLoadError::Damage(format!(
                "the object {key} has the content of another"
            )));
        }
        Ok(ColdFileBlockIndex::new(key, file, &self.fetch_range(key, table).await?)?)
    }

    async fn fetch_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectLoadError> {
        request(REQUEST_TIMEOUT, Box::pin(self.store.get_range(key, range)))
            .await
            .map_err(ObjectLoadError::Store)
    }
}

fn report(
    published: &Published,
    load: &ObjectRangeRequest,
    outcome: &Result<CachedObjectRange, ObjectLoadError>,
) {
    if let Some((tier, CachedObjectRange { part, .. })) =
        published.tier().zip(outcome.as_ref().ok())
    {
        tier.downloaded_bytes.fetch_add(part.bytes.end - part.bytes.start, Ordering::Relaxed);
    }
    published.report_store_event(match outcome {
        Ok(_) => Event::ObjectLoaded(None),
        Err(ObjectLoadError::Store(reason)) => Event::ObjectLoaded(Some(reason.clone())),
        Err(ObjectLoadError::Damage(reason)) => Event::ObjectRead(load.from, Some(reason.clone())),
    });
}
