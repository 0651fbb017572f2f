//! Spreads the proof of a rolled-back disk to all replicas of the node, and keeps it across restarts. The proof itself
//! does not last, because only the current leader remembers what a replica has acknowledged.

use super::files;
use super::partition::SharedReplicaDeps;
use crate::tree::task;
use duramen_actors::partition::rollback::ROLLED_BACK_REASON;
use duramen_actors::raft::RollbackProved;
use duramen_log::Priority;
use duramen_ops::data_dir::DataDirError;
use duramen_supervision::Supervisor;
use slog::{error, o, warn};
use std::time::Duration;

/// The empty file that marks a data directory as rolled back.
const MARKER: &str = "ROLLED_BACK";
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Reads the marker, and starts the task that writes it. Call this before any replica starts. Blocks on disk I/O.
pub fn spawn(root: &Supervisor, context: &SharedReplicaDeps) -> Result<(), DataDirError> {
    let marker = context.settings.data_dir.join(MARKER);
    if context.disk.exists(&marker).map_err(|source| DataDirError::at(marker, source))? {
        context.rollback.set();
    }
    let context = context.clone();
    task::spawn(root, "rollback", move || run(context.clone()));
    Ok(())
}

async fn run(context: SharedReplicaDeps) {
    context.rollback.until_set().await;
    let logger = context.logger.new(o!("actor" => "node/rollback"));
    error!(logger, "all replicas are taken out of service"; "reason" => ROLLED_BACK_REASON);
    for (_, replica) in context.groups.all() {
        // A replica that is down reads the flag when it starts.
        let _ = replica.raft.complete(RollbackProved);
    }
    loop {
        let SharedReplicaDeps { disk, space, settings, .. } = context.clone();
        let write = move || files::create_empty(&*disk, &settings.data_dir, MARKER);
        let written = task::blocking(move || space.using_ballast(Priority::Freeing, write)).await;
        let Err(error) = written else { return std::future::pending().await };
        warn!(logger, "the rollback cannot be recorded: do not restart this node on its data directory";
            "file" => MARKER, "error" => %error);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
