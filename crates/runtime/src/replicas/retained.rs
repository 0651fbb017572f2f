//! Keeps the files of replicas that a recovery has frozen, until the operator releases them. All functions but
//! [`directory`] block on disk I/O.

use super::files::{self, ReplicaIdentityFile};
use super::partition::{ReplicaStartSpec, SharedReplicaDeps, log_options};
use duramen_hooks::coverage_point;
use duramen_log::disk::Disk;
use duramen_log::journal::LogKey;
use duramen_log::{Log, LogError};
use duramen_model::{NodeId, ReplicaId, with_causes};
use duramen_ops::data_dir::remove_empty;
use slog::{info, warn};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DIRECTORY: &str = "retained";
const INCOMPLETE_MARKER: &str = "incomplete";

/// Returns the directory to which a frozen replica's files are moved.
pub fn directory(data_dir: &Path, replica: ReplicaId) -> PathBuf {
    data_dir.join(DIRECTORY).join(replica.incarnation().to_string())
}

/// Moves the files of a closed replica out of its partition's directory. This is idempotent.
pub(super) fn set_aside(plan: &ReplicaStartSpec, context: &SharedReplicaDeps) -> io::Result<()> {
    let disk = &*context.disk;
    let data_dir = &context.settings.data_dir;
    let from = plan.directory(&context.settings);
    let to = directory(data_dir, plan.replica_id);
    let own = ReplicaIdentityFile::new(plan.group, plan.replica_id);
    if own.may_move(disk, data_dir, &from, &to)? {
        match replay_journal(plan, &from, context) {
            Ok(()) => {}
            Err(error) if may_pass(&error) => return Err(io::Error::other(error)),
            Err(error) => {
                warn!(context.logger, "a damaged replica cannot take its entries from the journal";
                    "partition" => plan.name(), "error" => with_causes(&error));
                files::create_empty(disk, &from, INCOMPLETE_MARKER)?;
            }
        }
        disk.create_dir_all(&data_dir.join(DIRECTORY))?;
        disk.rename(&from, &to)?;
        coverage_point!("recovery.set-aside-before-sync");
        info!(context.logger, "the files of a replica are set aside for a recovery";
            "partition" => plan.name(), "directory" => %to.display());
    }
    files::sync_moves(disk, [(from.as_path(), to.as_path())])
}

pub(super) fn is_set_aside(plan: &ReplicaStartSpec, context: &SharedReplicaDeps) -> bool {
    context.disk.exists(&directory(&context.settings.data_dir, plan.replica_id)).unwrap_or(false)
}

/// Returns whether a replica that was set aside lacks entries that only the journal had.
pub fn is_incomplete(disk: &dyn Disk, directory: &Path) -> io::Result<bool> {
    disk.exists(&directory.join(INCOMPLETE_MARKER))
}

fn may_pass(error: &LogError) -> bool {
    error.is_out_of_files()
        || matches!(
            error,
            LogError::DiskFull { .. } | LogError::WriteFailed { .. } | LogError::SyncFailed { .. }
        )
}

/// Completes a log that was not closed cleanly, because the journal forgets a replica that has left the node.
fn replay_journal(
    plan: &ReplicaStartSpec,
    directory: &Path,
    context: &SharedReplicaDeps,
) -> Result<(), LogError> {
    let key = LogKey::new(plan.group, plan.replica_id);
    let Some(journal) = context.io_pool.journal().filter(|it| it.is_needed_by(key)) else {
        return Ok(());
    };
    let disk = Arc::clone(&context.disk);
    let clock = Arc::clone(&context.clock);
    let options = log_options(&plan.log_settings(&context.settings, &context.logger));
    let (mut log, mut recovered) = Log::open(disk, clock, directory, options, &mut |_, _| {})?;
    log.join(journal, key, &mut recovered)?;
    log.close().map(drop)
}

/// Deletes the replicas that the operator has released.
pub fn sweep(
    context: &SharedReplicaDeps,
    released: &BTreeSet<ReplicaId>,
    me: NodeId,
) -> io::Result<()> {
    let data_dir = &context.settings.data_dir;
    let names = files::entries(&data_dir.join(DIRECTORY))?;
    let incarnations =
        names.iter().filter_map(|name| name.parse::<u32>().ok()).filter(|it| *it > 0);
    for replica in incarnations.map(|incarnation| ReplicaId::new(me, incarnation)) {
        if released.contains(&replica) {
            let directory = directory(data_dir, replica);
            files::reject_symlinks(data_dir, &directory)?;
            files::wipe(&*context.disk, &directory)?;
            remove_empty(&directory);
        }
    }
    Ok(())
}
