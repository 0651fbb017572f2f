//! The dependencies of the tiering actor, and its background work.

use super::SharedObjectStoreHandle;
use super::store_marker::StoreIdProposalLock;
use crate::handle::PartitionHandle;
use crate::log::history::RetentionHoldCounter;
use duramen_api::cluster_time::ClusterTime;
use duramen_api::control::ControlApi;
use duramen_model::with_causes;
use duramen_store::{Store, StoreError};
use futures_util::future::BoxFuture;
use slog::Logger;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of a listing or an upload.
pub(super) const LONG_REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout of an object store request other than a listing or an upload.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct TieringActorDeps {
    pub store: Store,
    pub is_directory: bool,
    pub proposed_marker: Arc<StoreIdProposalLock>,
    pub token: Arc<super::StoreTokenFile>,
    /// The number of nodes in `cluster.founders`, some of which may not have joined yet.
    pub founders: usize,
    /// Whether the node's replicas wait for a migration, and have therefore not started.
    pub is_migrating: tokio::sync::watch::Receiver<bool>,
    pub access: Arc<SharedObjectStoreHandle>,
    /// Lists the replicas that run on this node.
    pub replicas: Arc<dyn Fn() -> Vec<PartitionHandle> + Send + Sync>,
    pub control: Arc<dyn ControlApi>,
    pub backup_holds: RetentionHoldCounter,
    pub clock: Arc<ClusterTime>,
    pub logger: Logger,
}

impl TieringActorDeps {
    /// Waits until the cluster is bootstrapped and the node may use the object store. Returns the cluster id, or `None`
    /// if the node is stopping.
    pub(super) async fn wait_for_cluster(&self) -> Option<String> {
        let mut catalogues = self.control.watch();
        let founded = catalogues.wait_for(|catalogue| catalogue.is_founded()).await;
        let cluster = founded.map(|catalogue| catalogue.cluster_id.clone()).ok()?;
        self.until_marker_is_known().await;
        Some(cluster)
    }

    pub(super) async fn run_background_work(&self, cluster: &str) {
        tokio::join!(
            self.try_store(cluster),
            self.keep_token_fresh(cluster),
            self.serve_loads(cluster),
            self.remove_deleted_topics(cluster),
        );
    }
}

/// Runs an object store request with a timeout. The error text is phrased for use inside a longer message.
pub(super) async fn request<T>(
    time: Duration,
    request: BoxFuture<'_, Result<T, StoreError>>,
) -> Result<T, String> {
    match tokio::time::timeout(time, request).await {
        Ok(response) => response
            .map_err(|error| format!("a request to the store failed: {}", with_causes(&error))),
        Err(_) => Err(format!("the store did not respond within {} s", time.as_secs())),
    }
}
