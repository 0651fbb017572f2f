//! Fetches the parts of objects that readers wait for.

use super::{REQUEST_MAX, Tiering, request};
use crate::actors::tier::{Load, PART_BYTES, Piece, Tier};
use crate::api::partition::ReadError;
use crate::log::LogError;
use crate::log::cold::ColdIndex;
use crate::log::tier::{Object, partition_prefix};
use crate::model::with_causes;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use slog::{error, warn};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Loads at a time.
const LOADS_MAX: usize = 16;
/// How often a load that waits looks for room in the cache.
const ROOM_INTERVAL: Duration = Duration::from_millis(10);
/// How often unused parts are dropped.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

enum Failure {
    Store(String),
    Damage(String),
}

impl From<LogError> for Failure {
    fn from(error: LogError) -> Self {
        Self::Damage(with_causes(&error))
    }
}

impl Tiering {
    pub(super) async fn serve_loads(&self, cluster: &str) {
        self.cache.restart();
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < LOADS_MAX
                && let Some((load, index)) = self.cache.begin()
            {
                running.push(self.load(cluster, load, index));
            }
            let pause = if self.cache.has_waiting() { ROOM_INTERVAL } else { IDLE_INTERVAL };
            tokio::select! {
                Some(()) = running.next() => {}
                () = self.cache.asked.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    async fn load(&self, cluster: &str, load: Load, index: Option<Arc<ColdIndex>>) {
        let key = format!("{}/{}", partition_prefix(cluster, load.group), load.object.name());
        let outcome = self.fetch(&key, &load, index).await;
        let published = load.published.upgrade();
        if let Some(tier) = published.as_ref().and_then(|published| published.tier()) {
            self.note(tier, &load, &outcome);
        }
        let outcome = outcome.map_err(|failure| match failure {
            // Also for an object that is gone: the next listing shows whether retention has removed it.
            Failure::Store(why) => Tier::not_now(&why),
            Failure::Damage(message) => ReadError::Corrupt { message },
        });
        self.cache.end(&load, outcome);
    }

    fn note(&self, tier: &Tier, load: &Load, outcome: &Result<Piece, Failure>) {
        match outcome {
            Ok(Piece { part, .. }) => {
                tier.loaded(None);
                tier.downloaded_bytes
                    .fetch_add(part.bytes.end - part.bytes.start, Ordering::Relaxed);
            }
            Err(Failure::Store(why)) => {
                if tier.loaded(Some(why.clone())) {
                    warn!(self.logger, "old records cannot be fetched"; "error" => why);
                }
            }
            Err(Failure::Damage(why)) => {
                if tier.checked(load.from, Some(why)) {
                    error!(self.logger, "an object in the store is damaged"; "error" => why);
                }
            }
        }
    }

    async fn fetch(
        &self,
        key: &str,
        load: &Load,
        index: Option<Arc<ColdIndex>>,
    ) -> Result<Piece, Failure> {
        let index = match index {
            Some(index) => index,
            None => Arc::new(self.index(key, load.object).await?),
        };
        let part = index.part(load.offset(&index), PART_BYTES);
        let reader = index.reader(&part, self.range(key, part.bytes.clone()).await?);
        Ok(Piece { index, part, reader })
    }

    async fn index(&self, key: &str, object: Object) -> Result<ColdIndex, Failure> {
        let header = match object.bytes < ColdIndex::HEADER.end {
            true => Bytes::new(),
            false => self.range(key, ColdIndex::HEADER).await?,
        };
        let (file, table) = ColdIndex::header(key, &header, object.bytes)?;
        if Object::of(&file) != Some(object) {
            return Err(Failure::Damage(format!("the object {key} has the content of another")));
        }
        Ok(ColdIndex::new(key, file, &self.range(key, table).await?)?)
    }

    async fn range(&self, key: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        request(REQUEST_MAX, Box::pin(self.store.get_range(key, range)))
            .await
            .map_err(Failure::Store)
    }
}
