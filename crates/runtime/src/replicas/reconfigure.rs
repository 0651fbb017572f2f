//! Applies changed topic settings to running replicas. No setting requires a restart, so clients are not interrupted.

use super::partition::{ReplicaStartSpec, RunningReplica};
use super::plans::record_of;
use super::{LocalReplica, Partitions, ReconcileError, RegistryEntry, RunningOrAbsentReplica};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::cluster::{LOCAL_RETENTION, LOCAL_RETENTION_BYTES, TopicSettings};
use duramen_ops::data_dir::ReplicasChange;
use slog::info;
use std::sync::Arc;

/// A pending change of topic settings for one running replica.
pub(super) struct ReplicaSettingsChange {
    replica: RunningReplica,
    plan: ReplicaStartSpec,
}

impl ReplicaSettingsChange {
    /// Returns the change that gives a replica these settings. Returns `None` if the replica was not started, if the
    /// settings are already in use and saved in the data directory, or if they would turn tiering off.
    pub fn of(local: &LocalReplica, settings: TopicSettings) -> Option<Self> {
        let replica = local.started()?;
        let is_known = settings == local.plan.settings && replica.has_settings(&settings);
        // Tiering cannot be turned off, so if the replica is tiered and these settings are not, they must be stale.
        let is_outdated = replica.is_tiered() && !settings.is_tiered();
        if is_known || is_outdated {
            return None;
        }
        let plan = ReplicaStartSpec { settings, ..local.plan.clone() };
        Some(Self { replica: replica.clone(), plan })
    }

    /// Returns the plan to apply if the change could not be saved in `replicas.json`. This plan never turns tiering on.
    /// After a restart, the replica would not know that it had moved records to the object store, and would tell
    /// readers that those records are gone.
    fn unrecorded_plan(&self) -> ReplicaStartSpec {
        let mut plan = self.plan.clone();
        if !self.replica.is_tiered() {
            plan.settings.0.remove(LOCAL_RETENTION);
            plan.settings.0.remove(LOCAL_RETENTION_BYTES);
        }
        plan
    }

    fn into_entry(self) -> Option<RegistryEntry> {
        let (topic, partition) = self.plan.topic_partition.clone()?;
        let local =
            LocalReplica { plan: self.plan, slot: RunningOrAbsentReplica::Started(self.replica) };
        Some((topic, partition, Arc::new(local)))
    }
}

impl Partitions {
    /// Saves the new settings in `replicas.json`, and applies them to the replicas. The settings are applied even if
    /// the file cannot be written. A lower retention may be needed to free a full disk, and after a raise, the old
    /// retention must not go on deleting records.
    pub(super) async fn reconfigure(
        &self,
        changes: Vec<ReplicaSettingsChange>,
    ) -> Result<(), ReconcileError> {
        if changes.is_empty() {
            return Ok(());
        }
        let put = changes.iter().filter_map(|change| record_of(&change.plan)).collect();
        let record = ReplicasChange { put, ..ReplicasChange::default() };
        let mut outcome = self.record(record, Vec::new()).await;
        let is_recorded = outcome.is_ok();
        for change in &changes {
            let plan = if is_recorded { change.plan.clone() } else { change.unrecorded_plan() };
            if change.replica.has_settings(&plan.settings) {
                continue;
            }
            info!(self.0.logger, "a partition gets new settings"; "partition" => plan.name());
            let applied = change.replica.reconfigure(&self.0.context, &plan).await;
            outcome = outcome.and(applied.map_err(ReconcileError::from));
            if is_injected(InjectedBug::RestartOnSettingsChange) {
                let _ = self.0.parent.handle().restart(&change.replica.path).await;
            }
            // Yield after each replica, because there may be thousands and the controller runs on this thread too.
            tokio::task::yield_now().await;
        }
        // Update the registry only if the settings were saved. Otherwise the next call must see a difference and retry.
        if is_recorded {
            self.0
                .registry
                .put(changes.into_iter().filter_map(ReplicaSettingsChange::into_entry).collect());
        }
        outcome
    }
}
