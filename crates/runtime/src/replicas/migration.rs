//! The barrier for a data directory of a release before 0.5.0. Its partitions start only after the cluster has raised
//! its protocol and the directory has the matching format. Until then, only the controller's log is written to, so the
//! node can go back to its old binary.

use super::{Partitions, ReconcileError};
use crate::tree::task::blocking;
use duramen_api::control::{ControlApi, until_catalogue};
use duramen_log::Priority;
use duramen_model::PREVIOUS_PROTOCOL;
use duramen_ops::data_dir::{DataDirError, PREVIOUS_FORMAT_VERSION, Replicas};
use slog::{info, warn};
use std::sync::Arc;

impl Partitions {
    /// Starts the recorded replicas, or leaves that to [`Partitions::migrate`]. Blocks on disk I/O.
    pub(super) fn start_unless_migrating(&self, record: &Replicas) -> Result<(), DataDirError> {
        let data_dir = &self.0.data_dir;
        if data_dir.cluster().is_some() && !data_dir.has_format(PREVIOUS_FORMAT_VERSION) {
            warn!(self.0.logger, "the data is from a release before 0.5.0; no partition starts \
                until all members run this version"; "advice" => "duramen cluster status");
            self.0.registry.set_migrating(true);
            return Ok(());
        }
        self.write_format(PREVIOUS_FORMAT_VERSION)?;
        self.start_listed(record);
        Ok(())
    }

    /// Waits for the cluster's new protocol, and then starts the recorded replicas, unless they have started already.
    pub(super) async fn migrate(&self, control: &dyn ControlApi) -> Result<(), ReconcileError> {
        if !self.0.registry.is_migrating() {
            return Ok(());
        }
        until_catalogue(control, |catalogue| catalogue.protocol >= PREVIOUS_PROTOCOL).await;
        // The thread holds the lock, because it keeps running if the caller is restarted.
        let seen = Arc::clone(&self.0.seen_incarnation).lock_owned().await;
        let partitions = self.clone();
        blocking(move || {
            let _seen = seen;
            if partitions.0.registry.is_migrating() {
                partitions.write_format(PREVIOUS_FORMAT_VERSION)?;
                partitions.start_listed(&partitions.0.data_dir.replicas()?);
                partitions.0.registry.set_migrating(false);
                info!(partitions.0.logger, "the data directory is migrated");
            }
            Ok(())
        })
        .await
    }

    /// Raises the data directory's format version, on another thread if that needs a write.
    pub(super) async fn raise_format(&self, wanted: u32) -> Result<(), ReconcileError> {
        if self.0.data_dir.has_format(wanted) {
            return Ok(());
        }
        let partitions = self.clone();
        Ok(blocking(move || partitions.write_format(wanted)).await?)
    }

    /// The write may use the ballast, because retention cannot free a full disk before the partitions have started.
    fn write_format(&self, wanted: u32) -> Result<(), DataDirError> {
        let write = || self.0.data_dir.raise_format(wanted);
        self.0.context.space.using_ballast(Priority::Freeing, write)
    }
}
