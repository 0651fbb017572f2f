//! Manages the node's journal, the shared write-ahead log that lets several partitions sync together. This module opens
//! the journal before the partitions' logs, starts its actor, and closes it after those logs.

use super::Partitions;
use crate::tree::NodeError;
use crate::tree::task::blocking;
use duramen_actors::journal::{self, FindLogs, JournalActor};
use duramen_log::disk::Disk;
use duramen_log::journal::{Journal, JournalOptions, LogKey, marker};
use duramen_log::{LogError, SpaceAccount};
use duramen_model::memory::MemoryPool;
use duramen_model::with_causes;
use duramen_ops::data_dir::DataDir;
use duramen_ops::settings::Settings;
use duramen_supervision::{ActorThread, Supervisor};
use slog::{Logger, error, warn};
use std::cell::LazyCell;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

/// Opens the journal, and reads the entries that belong to the replicas in `replicas.json`. Blocks on disk I/O.
pub fn open(
    settings: &Settings,
    disk: &Arc<dyn Disk>,
    space: &Arc<SpaceAccount>,
    memory: &MemoryPool,
    data_dir: &DataDir,
    is_mirror: bool,
    seed: u64,
) -> Result<Arc<Journal>, NodeError> {
    let options = JournalOptions {
        // A mirror starts a partition anew under the same key, which would then get the old entries replayed.
        bytes_max: if is_mirror { 0 } else { settings.log.journal_bytes.bytes() },
        reserve_free_bytes: settings.log.reserve_free_bytes.bytes(),
        seed,
    };
    // An unreadable `replicas.json` can be ignored here, because it makes startup fail a moment later.
    let recorded = LazyCell::new(|| {
        let known = data_dir.replicas().ok()?.replicas;
        Some(known.iter().map(|it| LogKey::new(it.group, it.replica)).collect::<HashSet<_>>())
    });
    let exists = |key| recorded.as_ref().is_none_or(|recorded| recorded.contains(&key));
    let journal = Journal::open(Arc::clone(disk), &settings.data_dir, options, exists)?;
    Ok(Arc::new(journal.with_space(Arc::clone(space)).with_memory(memory)))
}

/// Fails if the journal was deleted while logs needed it, because their replicas would vote as if they had all entries
/// that they have acknowledged. A single node has no better copy, so it only reports the loss, and this returns `true`.
/// Blocks on disk I/O, but writes nothing.
pub fn check_for_deletion(
    disk: &dyn Disk,
    data_dir: &Path,
    is_single_node: bool,
    logger: &Logger,
) -> Result<bool, NodeError> {
    match marker::check(disk, data_dir) {
        Err(deleted @ LogError::FileDamaged { .. }) if is_single_node => {
            error!(logger, "this node starts without its journal"; "error" => %deleted);
            Ok(true)
        }
        checked => Ok(checked.map(|()| false)?),
    }
}

/// Adds the journal's actor as a child of `root`.
pub fn spawn(root: &Supervisor, partitions: &Partitions) {
    let age_max = partitions.0.context.settings.log.journal_age_max;
    let io_pool = Arc::clone(&partitions.0.context.io_pool);
    let partitions = partitions.registry().clone();
    let find: FindLogs = Arc::new(move |sorted| {
        let all = partitions.all();
        let named = all.iter().filter(|(_, _, local)| {
            sorted.binary_search(&LogKey::new(local.plan.group, local.plan.replica_id)).is_ok()
        });
        named.filter_map(|(_, _, local)| Some(local.started()?.log.clone())).collect()
    });
    let _ = root.child(journal::spec(), ActorThread::Control, move |context, env| {
        JournalActor::new(context, env, Arc::clone(&io_pool), Arc::clone(&find), age_max)
    });
}

/// Closes the journal, which erases the journal files that no log needs.
pub async fn close(partitions: &Partitions, logger: &Logger) {
    let io_pool = &partitions.0.context.io_pool;
    let Some(journal) = io_pool.journal().filter(|it| it.has_files()).cloned() else {
        return;
    };
    if let Err(error) = blocking(move || journal.close()).await {
        warn!(logger, "the journal was not closed; the next start reads it";
            "error" => with_causes(&error));
    }
}
