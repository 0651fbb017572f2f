//! Stops a node for good once it learns that a recovery has given it up. Two such nodes could otherwise form the old
//! majority of a partition, and acknowledge records that the cluster never sees.

use crate::log::disk::Disk;
use crate::log::{LogError, Priority};
use crate::replicas::partition::SharedReplicaDeps;
use crate::replicas::{Partitions, files};
use crate::tree::{NodeError, task};
use duramen_api::control::{ControlApi, until_catalogue};
use duramen_ops::data_dir::DataDirError;
use duramen_supervision::Supervisor;
use futures_util::future::join;
use slog::warn;
use std::path::Path;
use std::sync::Arc;

/// The empty file that marks the data directory of a node that was given up.
const MARKER: &str = "LOST";

/// Rejects the data directory of a node that was given up. Blocks on disk I/O.
pub(crate) fn check_directory(disk: &dyn Disk, data_dir: &Path) -> Result<(), NodeError> {
    let marker = data_dir.join(MARKER);
    if disk.exists(&marker).map_err(|source| DataDirError::at(marker, source))? {
        return Err(LogError::InvalidOption { field: "data_dir", reason: reason() }.into());
    }
    Ok(())
}

pub(crate) fn spawn(
    root: &Supervisor,
    context: SharedReplicaDeps,
    partitions: Partitions,
    control: Arc<dyn ControlApi>,
) {
    task::spawn_fatal(root, "eviction", move || {
        run(context.clone(), partitions.clone(), Arc::clone(&control))
    });
}

async fn run(
    context: SharedReplicaDeps,
    partitions: Partitions,
    control: Arc<dyn ControlApi>,
) -> String {
    until_catalogue(&*control, |_| control.is_given_up()).await;
    let SharedReplicaDeps { disk, space, settings, logger, .. } = context;
    let write = move || files::create_empty(&*disk, &settings.data_dir, MARKER);
    let written = task::blocking(move || space.using_ballast(Priority::Freeing, write));
    // The replicas stop first, because the ports would keep serving their open requests for a grace period.
    if let (Err(error), ()) = join(written, partitions.stop_all()).await {
        warn!(logger, "the loss cannot be recorded: do not restart this node on its data directory";
            "file" => MARKER, "error" => %error);
    }
    reason()
}

fn reason() -> String {
    String::from(
        "this node was given up as lost by `duramen cluster recover`, and must never run on this data directory \
         again: start it with an empty one to join as a new node; `duramen recover` can still read \
         the old one",
    )
}
