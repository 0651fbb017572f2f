//! One turn of a replica: it lists its objects, and if it leads, moves the start, deletes, and uploads one object.

use super::{LONG_REQUEST_MAX, REQUEST_MAX, Tiering, request};
use crate::actors::log::RunRetention;
use crate::actors::published::Published;
use crate::actors::tier::{Tier, list_again};
use crate::api::partition::PartitionApi;
use crate::api::tiering::TieringState;
use crate::log::tier::{Listing, Object, conflict_name, partition_prefix, start_name};
use crate::model::{Offset, with_causes};
use crate::node::partitions::LocalReplica;
use crate::node::partitions::partition::{Partition, PartitionPlan};
use crate::node::task::blocking;
use bytes::Bytes;
use slog::{error, info, warn};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Objects that one turn deletes.
const DELETIONS_MAX: usize = 64;
/// How long the controller may take to confirm that this node knows the topic's settings.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

pub(super) struct Work<'w> {
    node: &'w Tiering,
    cluster: &'w str,
    plan: &'w PartitionPlan,
    replica: &'w Partition,
    published: &'w Published,
    tier: &'w Tier,
}

impl<'w> Work<'w> {
    pub fn new(node: &'w Tiering, cluster: &'w str, local: &'w LocalReplica) -> Option<Self> {
        let replica = local.started()?;
        let published = &**replica.handle.published();
        Some(Self { node, cluster, plan: &local.plan, replica, published, tier: published.tier()? })
    }

    /// Returns whether it has uploaded an object.
    pub async fn take_turn(&self, may_upload: bool) -> bool {
        let Ok(_turn) = self.tier.turn.try_lock() else { return false };
        let due = self.node.due(self.replica);
        if !due.has_upkeep() && due.uploads.is_none() {
            return false;
        }
        let mut outcome = self.upkeep(due.lists).await.map(|()| false);
        match self.node.due(self.replica).uploads.filter(|_| outcome.is_ok()) {
            Some(offsets) if may_upload => outcome = self.upload(offsets).await,
            // If uploads fail, only an upload can show that they work again.
            Some(_) => return false,
            None => {}
        }
        if self.tier.stepped(outcome.clone().err()) {
            let (logger, partition) = (&self.node.logger, self.plan.name());
            match &outcome {
                Ok(_) => info!(logger, "tiering works again"; "partition" => partition),
                Err(why) => warn!(logger, "tiering fails; no local record is removed meanwhile";
                    "partition" => partition, "error" => why),
            }
        }
        outcome == Ok(true)
    }

    async fn upkeep(&self, lists: bool) -> Result<(), String> {
        self.node.check_store(self.cluster).await?;
        if lists {
            self.list().await?;
        }
        let due = self.node.due(self.replica);
        let starts_at = match due.starts_at {
            Some(start) if self.may_remove().await => Some(start),
            _ => due.begins_at,
        };
        if let Some(start) = starts_at {
            self.start_at(start).await?;
        }
        if (due.deletes || starts_at.is_some()) && !self.node.compactor.is_held() {
            self.delete().await?;
        }
        Ok(())
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", partition_prefix(self.cluster, self.plan.group))
    }

    async fn list(&self) -> Result<(), String> {
        let Some(local) = self.published.local() else { return Ok(()) };
        let before = (local.start(), self.replica.handle.leads());
        let known = self.tier.listing().unwrap_or_default();
        let from = self.tier.begin_listing(before.0, before.1);
        let listed = list_again(&self.node.store, self.cluster, self.plan.group, &known, from);
        let listing = request(LONG_REQUEST_MAX, Box::pin(listed)).await?;
        // Again, because records leave the node on this listing's word.
        self.node.check_store(self.cluster).await?;
        // SeaweedFS lists nothing while it shuts down. Taken for damage, that would end consumers.
        let deleted = self.published.deleted_before();
        if listing == Listing::default() && self.tier.expects_objects(before.0, deleted) {
            return Err(
                "the store lists no object of this partition: it is starting or stopping, \
                        has lost them, or store.url is wrong"
                    .into(),
            );
        }
        if before.1.is_some() && listing.conflict().is_none() {
            self.check_not_ahead(&listing).await?;
        }
        let was = self.tier.status(self.published).state;
        if self.tier.listed(listing, before, self.published.deleted_before()) {
            // A log that is down finds out at its first housekeeping.
            let _ = self.replica.log.tell(RunRetention);
        }
        self.published.readers().changed();
        let now = self.tier.status(self.published);
        if now.state == TieringState::Damaged && was != now.state {
            error!(self.node.logger, "the store lacks records, or has wrong ones";
                "partition" => self.plan.name(), "error" => now.reason);
        }
        Ok(())
    }

    /// A store that has more than was committed means that the nodes were started from an older copy of their
    /// directories. Their new records would count as stored, and be removed. The conflict is noted in the store, because
    /// followers cannot tell it from their own lag, and it no longer shows once the log has grown.
    async fn check_not_ahead(&self, listing: &Listing) -> Result<(), String> {
        if listing.end() <= self.published.high_watermark() {
            return Ok(());
        }
        let end = tokio::time::timeout(CONFIRM_MAX, Box::pin(self.replica.handle.read_index()));
        let Ok(Ok(end)) = end.await else {
            return Err("no majority has confirmed where the partition ends".into());
        };
        if listing.end() <= end {
            return Ok(());
        }
        let key = self.key(&conflict_name(end));
        request(REQUEST_MAX, Box::pin(self.node.store.put(&key, Bytes::new()))).await?;
        Err(format!(
            "the store has records up to {}, but the partition ends at {end}",
            listing.end()
        ))
    }

    /// The store has the only copy, so a node that may have missed a longer retention removes nothing.
    async fn may_remove(&self) -> bool {
        let (control, compactor) = (&self.node.control, &self.node.compactor);
        if compactor.is_held()
            || tokio::time::timeout(CONFIRM_MAX, control.confirm()).await != Ok(Ok(()))
        {
            return false;
        }
        let catalogue = control.catalogue();
        let topic = self.plan.place.as_ref().and_then(|(name, _)| catalogue.topics.get(name));
        let settings = topic.map(|topic| topic.settings.for_replica(catalogue.protocol));
        settings.as_ref() == Some(&self.plan.settings) && !compactor.is_held()
    }

    /// Before any object is deleted, so that no listing takes the deletion for a loss.
    async fn start_at(&self, start: Offset) -> Result<(), String> {
        let key = self.key(&start_name(start));
        request(REQUEST_MAX, Box::pin(self.node.store.put(&key, Bytes::new()))).await?;
        self.tier.changed(self.tier.listing().unwrap_or_default().starting_at(start));
        self.published.readers().changed();
        info!(self.node.logger, "the records in the store start later";
            "partition" => self.plan.name(), "log_start" => start.0);
        Ok(())
    }

    async fn delete(&self) -> Result<(), String> {
        let listing = self.tier.listing().unwrap_or_default();
        let names = listing.needless(DELETIONS_MAX);
        for name in &names {
            request(REQUEST_MAX, Box::pin(self.node.store.delete(&self.key(name)))).await?;
        }
        self.tier.changed(listing.without(&names));
        Ok(())
    }

    async fn upload(&self, offsets: Range<Offset>) -> Result<bool, String> {
        // Taken before the log is read: it then knows how all transactions below its stable offset ended.
        let aborted = self.published.settled().aborted;
        let Some(local) = self.published.local() else { return Ok(false) };
        let (end, bytes_max, now) =
            (offsets.end, self.tier.object_bytes_max, self.node.clock.wall());
        let made = blocking(move || local.object(offsets, &aborted, bytes_max, now)).await;
        let made = made.map_err(|error| {
            self.published.damage().note(&error);
            format!("local records cannot be read for the store: {}", with_causes(&error))
        })?;
        let made = made.and_then(|(file, bytes)| Some((Object::of(&file)?, Bytes::from(bytes))));
        let Some((object, bytes)) = made else {
            self.tier.searched(end);
            return Ok(false);
        };
        let key = self.key(&object.name());
        request(LONG_REQUEST_MAX, Box::pin(self.node.store.put(&key, bytes))).await?;
        self.tier.uploaded_bytes.fetch_add(object.bytes, Ordering::Relaxed);
        self.tier.changed(self.tier.listing().unwrap_or_default().with(object));
        Ok(true)
    }
}
