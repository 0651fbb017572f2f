//! Executes the object store requests of this node's tiered replicas.

use super::context::{LONG_REQUEST_TIMEOUT, REQUEST_TIMEOUT, TieringActorDeps, request};
use crate::partition::published::Published;
use crate::partition::tiered::TieredReplica;
use crate::task::blocking;
use bytes::Bytes;
use duramen_api::confirmed_catalogue::{CONFIRM_TIMEOUT, ConfirmedCatalogue};
use duramen_api::partition::PartitionApi;
use duramen_history::objects::{
    PartitionObjectListing, TieredObject, conflict_name, list_again, partition_prefix, start_name,
};
use duramen_history::tiering::{ObjectStoreRequest, ObjectStoreResponse};
use duramen_hooks::coverage_point;
use duramen_model::{Clock, Offset, with_causes};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::timeout;

impl TieringActorDeps {
    pub(super) async fn execute(
        &self,
        cluster: &str,
        request: ObjectStoreRequest,
        published: &Arc<Published>,
    ) -> ObjectStoreResponse {
        let Some(tier) = published.tier() else { return ObjectStoreResponse::Unanswered };
        let work = StoreRequestExecutor { node: self, cluster, published, tier };
        work.execute(request).await.unwrap_or_else(ObjectStoreResponse::Failed)
    }
}

struct StoreRequestExecutor<'w> {
    node: &'w TieringActorDeps,
    cluster: &'w str,
    published: &'w Arc<Published>,
    tier: &'w TieredReplica,
}

impl StoreRequestExecutor<'_> {
    async fn execute(
        &self,
        store_request: ObjectStoreRequest,
    ) -> Result<ObjectStoreResponse, String> {
        Ok(match store_request {
            ObjectStoreRequest::Check => {
                self.node.check_store(self.cluster).await?;
                ObjectStoreResponse::Checked
            }
            ObjectStoreRequest::List { known, from, leads } => {
                ObjectStoreResponse::Listed(Box::new(self.list(&known, from, leads).await?))
            }
            ObjectStoreRequest::Confirm => ObjectStoreResponse::Confirmed(
                self.has_current_settings().await && self.node.clock.is_confirmed(),
            ),
            // A backup may have begun since the replica decided to remove records.
            ObjectStoreRequest::StartAt(_) | ObjectStoreRequest::Delete(_)
                if self.conflicts_with_backup(&store_request) =>
            {
                ObjectStoreResponse::Unanswered
            }
            ObjectStoreRequest::StartAt(start) => {
                self.put_empty(&start_name(start)).await?;
                coverage_point!("tiering.start-stored");
                ObjectStoreResponse::Started(start)
            }
            ObjectStoreRequest::Delete(names) => {
                for name in &names {
                    request(REQUEST_TIMEOUT, Box::pin(self.node.store.delete(&self.key(name))))
                        .await?;
                    coverage_point!("tiering.object-deleted");
                }
                ObjectStoreResponse::Deleted(names)
            }
            ObjectStoreRequest::Upload(offsets) => self.upload(offsets).await?,
        })
    }

    /// Returns whether the request would remove records while a running backup has suspended their removal.
    fn conflicts_with_backup(&self, store_request: &ObjectStoreRequest) -> bool {
        let removes = !matches!(store_request, ObjectStoreRequest::StartAt(at) if Some(*at) <= self.tier.start());
        removes && self.node.backup_holds.is_held()
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", partition_prefix(self.cluster, self.tier.group))
    }

    async fn put_empty(&self, name: &str) -> Result<(), String> {
        request(REQUEST_TIMEOUT, Box::pin(self.node.store.put(&self.key(name), Bytes::new()))).await
    }

    async fn list(
        &self,
        known: &PartitionObjectListing,
        from: Option<Offset>,
        leads: bool,
    ) -> Result<PartitionObjectListing, String> {
        let listed = list_again(&self.node.store, self.cluster, self.tier.group, known, from);
        let listing = request(LONG_REQUEST_TIMEOUT, Box::pin(listed)).await?;
        // Verify the store's identity again, because this listing will be used to decide which local records to remove.
        self.node.check_store(self.cluster).await?;
        if leads && listing.conflict().is_none() {
            self.check_not_ahead(&listing).await?;
        }
        Ok(listing)
    }

    /// Fails if the object store has records beyond the partition's committed end. This happens if the nodes were
    /// started from an older copy of their data directories. New records at those offsets would then be mistaken for
    /// uploaded ones, and be removed locally.
    ///
    /// The conflict is recorded in the store, because followers cannot tell it from their own lag, and because it
    /// becomes undetectable once the log has grown.
    async fn check_not_ahead(&self, listing: &PartitionObjectListing) -> Result<(), String> {
        if listing.end() <= self.published.high_watermark() {
            return Ok(());
        }
        let unconfirmed = || "no majority has confirmed where the partition ends".to_owned();
        let mut replicas = (self.node.replicas)().into_iter();
        let handle = replicas.find(|handle| Arc::ptr_eq(handle.published(), self.published));
        let handle = handle.ok_or_else(unconfirmed)?;
        let Ok(Ok(end)) = timeout(CONFIRM_TIMEOUT, Box::pin(handle.read_index())).await else {
            return Err(unconfirmed());
        };
        if listing.end() <= end {
            return Ok(());
        }
        self.put_empty(&conflict_name(end)).await?;
        Err(format!(
            "the store has records up to {}, but the partition ends at {end}",
            listing.end()
        ))
    }

    async fn has_current_settings(&self) -> bool {
        let config = self.tier.config.load_full();
        let Ok(catalogue) = ConfirmedCatalogue::read(&*self.node.control).await else {
            return false;
        };
        let id = config.group.partition().map(|(topic, _)| topic);
        let topic = catalogue.topics.get(&config.topic).filter(|topic| Some(topic.id) == id);
        topic.is_some_and(|topic| {
            topic.settings.for_replica(topic.replication_factor, catalogue.protocol)
                == config.settings
        })
    }

    async fn upload(&self, offsets: Range<Offset>) -> Result<ObjectStoreResponse, String> {
        // The aborted transactions are read before the log, so that they cover all transactions below the stable
        // offset.
        let aborted = self.published.settled().aborted;
        let Some(local) = self.published.local() else {
            return Ok(ObjectStoreResponse::Unanswered);
        };
        let end = offsets.end;
        let wanted_bytes = self.tier.config.load().object_bytes_max();
        let memory = self.node.access.reserve_upload(wanted_bytes as usize);
        let bytes_max = memory.bytes() as u64;
        let now = self.node.clock.wall();
        let made = blocking(move || local.object(offsets, &aborted, bytes_max, now)).await;
        let made = made.map_err(|error| {
            self.published.damage().note(&error);
            format!("local records cannot be read for the store: {}", with_causes(&error))
        })?;
        let made =
            made.and_then(|(file, bytes)| Some((TieredObject::of(&file)?, Bytes::from(bytes))));
        let Some((object, bytes)) = made else { return Ok(ObjectStoreResponse::Searched(end)) };
        let key = self.key(&object.name());
        request(LONG_REQUEST_TIMEOUT, Box::pin(self.node.store.put(&key, bytes))).await?;
        coverage_point!("tiering.object-uploaded");
        self.tier.uploaded_bytes.fetch_add(object.bytes, Ordering::Relaxed);
        Ok(ObjectStoreResponse::Uploaded(object))
    }
}
