//! Verifies that `store.url` points to this cluster's object store. The cluster writes an identifying object, the
//! *store marker*, once. From then on, nodes check that the marker is present.
//!
//! The marker is uploaded before its id is added to the catalogue, so a store without that marker is the wrong store.

use super::context::{LONG_REQUEST_TIMEOUT, REQUEST_TIMEOUT, TieringActorDeps, request};
use bytes::Bytes;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::until_catalogue;
use duramen_api::partition::PartitionState;
use duramen_guards::RetryPolicy;
use duramen_history::objects::{ObjectStoreIdentityMarker, PartitionObjectListing, list_objects};
use duramen_history::tiering::ReplicaTieringState;
use duramen_metadata::cluster::Command;
use duramen_model::with_causes;
use duramen_model::{NodeId, is_majority};
use slog::{info, warn};
use std::time::Duration;
use tokio::time::sleep;

/// The polling interval while waiting for a replica to recover.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The backoff between repeated checks of the object store while it is unusable.
const RETRIES: RetryPolicy = RetryPolicy::doubling(POLL_INTERVAL, Duration::from_secs(16));

/// The id that this node proposes for the store's marker. The lock is held while the proposal is in progress.
#[derive(Debug)]
pub struct StoreIdProposalLock(tokio::sync::Mutex<String>);

impl Default for StoreIdProposalLock {
    fn default() -> Self {
        Self(uuid::Uuid::new_v4().to_string().into())
    }
}

impl TieringActorDeps {
    /// Waits until this node knows whether the cluster has a store marker. A catalogue without one may be stale after a
    /// restart, so it counts only once it is confirmed as current.
    pub(super) async fn until_marker_is_known(&self) {
        let control = &*self.control;
        until_catalogue(control, |known| {
            known.has_loaded() || known.store_marker.as_deref().is_some()
        })
        .await;
    }

    /// Checks that the object store belongs to this cluster.
    pub(super) async fn check_store(&self, cluster: &str) -> Result<(), String> {
        // A store of an earlier release has no marker, and only running replicas know which objects it must have.
        drop(self.is_migrating.clone().wait_for(|is_migrating| !is_migrating).await);
        let catalogue = self.control.catalogue();
        let id = match catalogue.store_marker.as_deref() {
            Some(id) => id.to_owned(),
            None => self.write_marker(cluster).await?,
        };
        let marker = ObjectStoreIdentityMarker::new(cluster, &id);
        if request(REQUEST_TIMEOUT, Box::pin(marker.is_in(&self.store))).await? {
            self.check_token(cluster).await
        } else {
            Err(marker.missing_marker_message(&self.store))
        }
    }

    /// Checks the object store until it works, even if no topic is tiered yet.
    pub(super) async fn try_store(&self, cluster: &str) {
        let mut failures = 0;
        while let Err(why) = self.check_usable(cluster).await {
            if failures == 0 {
                warn!(self.logger, "the object store cannot be used; no record moves there meanwhile";
                    "error" => why, "advice" => self.advice());
            }
            sleep(RETRIES.pause(failures, 0.0)).await;
            failures = failures.saturating_add(1);
        }
        if failures > 0 {
            info!(self.logger, "the object store can be used now");
        }
    }

    async fn check_usable(&self, cluster: &str) -> Result<(), String> {
        self.check_store(cluster).await?;
        // Test write access only if the store is a directory. A bucket might keep the probe object for ever, because it
        // may be versioned or forbid deletions.
        if self.is_directory {
            let key = format!("{cluster}/probe-{}", self.control.node().map_or(0, |node| node.0));
            request(REQUEST_TIMEOUT, Box::pin(self.store.put(&key, Bytes::new()))).await?;
            request(REQUEST_TIMEOUT, Box::pin(self.store.delete(&key))).await?;
        }
        Ok(())
    }

    fn advice(&self) -> String {
        if !self.is_directory {
            return "check the store, and this node's settings in section store".into();
        }
        format!(
            "the directory must be mounted, and the node's user must be able to read and write it; \
             the systemd unit allows that only with ReadWritePaths={} (docs/build/tiering.md)",
            self.store
        )
    }

    /// Writes a store marker, unless the catalogue already names one. If several nodes write at once, the catalogue
    /// decides whose marker counts. Returns the id of that marker.
    async fn write_marker(&self, cluster: &str) -> Result<String, String> {
        let own = self.proposed_marker.0.lock().await;
        let recorded_id = || self.control.catalogue().store_marker.as_deref().map(str::to_owned);
        let unconfirmed = || "the controller has not confirmed the store's marker".to_owned();
        if recorded_id().is_none()
            && ConfirmedCatalogue::wait_within(&*self.control, REQUEST_TIMEOUT).await.is_err()
        {
            return Err(unconfirmed());
        }
        if let Some(id) = recorded_id() {
            return Ok(id);
        }
        self.check_earlier_objects(cluster).await?;
        self.check_shared(cluster).await?;
        let marker = ObjectStoreIdentityMarker::new(cluster, &own);
        request(REQUEST_TIMEOUT, Box::pin(marker.write(&self.store))).await?;
        let changed = self.control.change(Command::keep_store_marker(&own)).await;
        changed.map_err(|error| format!("{}: {}", unconfirmed(), with_causes(&error)))?;
        let id = recorded_id().ok_or_else(unconfirmed)?;
        if id == *own {
            info!(self.logger, "the object store is marked as this cluster's"; "marker" => &id);
        } else {
            // Another node's store marker was added to the catalogue first, so delete this node's marker. A failure is
            // ignored, because a leftover marker does no harm.
            let _ = request(REQUEST_TIMEOUT, Box::pin(marker.delete(&self.store))).await;
        }
        Ok(id)
    }

    /// Checks that a majority of the nodes use the same directory as this one, which may lack the mount. Each node
    /// leaves a file there until the store has its marker.
    async fn check_shared(&self, cluster: &str) -> Result<(), String> {
        let catalogue = self.control.catalogue();
        let nodes = catalogue.active_nodes().count().max(self.founders);
        if !self.is_directory || nodes <= 1 {
            return Ok(());
        }
        let key = |node: NodeId| format!("{cluster}/seen-by-{}", node.0);
        let own = key(self.control.node().ok_or("this node is not a member yet")?);
        request(REQUEST_TIMEOUT, Box::pin(self.store.put(&own, Bytes::new()))).await?;
        let mut seen = 0;
        for (node, _) in catalogue.active_nodes() {
            seen +=
                usize::from(request(REQUEST_TIMEOUT, Box::pin(self.store.has(&key(node)))).await?);
        }
        if is_majority(seen, nodes) {
            return Ok(());
        }
        Err(format!("only {seen} of {nodes} nodes have seen {} so far", self.store))
    }

    /// Checks the identity of an object store that an earlier release may have used without a store marker. If tiering
    /// has moved records off this node, the store must hold objects of at least one affected partition.
    async fn check_earlier_objects(&self, cluster: &str) -> Result<(), String> {
        let mut lacking = None;
        for replica in (self.replicas)() {
            let published = replica.published();
            let Some(tier) = published.tier() else { continue };
            let is_open =
                || published.history().state().tier().is_some_and(ReplicaTieringState::is_open);
            while !is_open() && replica.state().0 == PartitionState::Recovering {
                sleep(POLL_INTERVAL).await;
            }
            let state = published.history().state();
            let deleted = published.deleted_before();
            let known = state.tier().zip(published.local());
            if known.is_some_and(|(state, local)| state.expects_objects(local.start(), deleted)) {
                let listed = list_objects(&self.store, cluster, tier.group);
                if request(LONG_REQUEST_TIMEOUT, Box::pin(listed)).await?
                    != PartitionObjectListing::default()
                {
                    return Ok(());
                }
                lacking = Some(tier.name.clone());
            }
        }
        lacking.map_or(Ok(()), |partition| {
            Err(format!(
                "{} has no object of {partition}, whose old records were moved to the store: \
                 mount its disk, or correct store.url",
                self.store
            ))
        })
    }
}
