//! Moves replicas to the directories of their topic's new name, when the topic is deleted or undeleted.
//!
//! Every move goes through the *hidden directory*, that of [`TopicName::of_deleted`], which only this replica can own.
//! The files go there before `replicas.json` changes, and leave it afterwards. So after any crash they are either where
//! `replicas.json` says or in the hidden directory, from which [`bring_back`] fetches them.

use super::files::{self, ReplicaIdentityFile};
use super::partition::{ReplicaStartSpec, SharedReplicaDeps};
use super::plans::record_of;
use super::{
    LocalReplica, Partitions, ReconcileError, RegistryEntry, SharedLocalReplicasState,
    case_conflicts, slots,
};
use crate::tree::task::blocking;
use duramen_api::readers::Gone;
use duramen_hooks::coverage_point;
use duramen_log::Priority;
use duramen_metadata::cluster::TopicSettings;
use duramen_model::TopicName;
use duramen_ops::data_dir::{ReplicasChange, remove_empty};
use slog::info;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// A replica, and the plan with which it starts again.
pub(super) struct Rename {
    from: RegistryEntry,
    to: ReplicaStartSpec,
}

impl Rename {
    pub fn new(from: RegistryEntry, name: TopicName, settings: TopicSettings) -> Self {
        let topic_partition = Some((name, from.1));
        let to = ReplicaStartSpec { topic_partition, settings, ..from.2.plan.clone() };
        Self { from, to }
    }
}

impl Partitions {
    /// Tells the replica's readers that the topic which they know is gone. From then on it must restart, whatever its name
    /// turns out to be.
    pub(super) fn begin_rename(&self, Rename { from: (.., local), .. }: &Rename) {
        self.0.renaming.lock().insert(local.plan.replica_id);
        local.started().inspect(|it| it.handle.published().end_readers(Gone::Deleted));
    }

    pub(super) fn is_renaming(&self, local: &LocalReplica) -> bool {
        self.0.renaming.lock().contains(&local.plan.replica_id)
    }

    /// Starts a replica that `replicas.json` lists. If its files cannot be fetched from the hidden directory, it waits
    /// for the next reconciliation. Blocks on disk I/O.
    pub(super) fn recover_listed(&self, plan: ReplicaStartSpec) -> Arc<LocalReplica> {
        let SharedLocalReplicasState { context, parent, renaming, .. } = &*self.0;
        let Err(error) = bring_back(&plan, context) else {
            renaming.lock().remove(&plan.replica_id);
            return slots::recover(parent, context, plan);
        };
        renaming.lock().insert(plan.replica_id);
        let reason =
            format!("its files have yet to be moved, which the node keeps trying: {error}");
        slots::absent(parent, context, plan, reason)
    }

    /// Restarts replicas under their new names. All are hidden first, because one may get the name of another.
    pub(super) async fn rename(
        &self,
        lock: OwnedMutexGuard<u32>,
        renames: Vec<Rename>,
    ) -> (OwnedMutexGuard<u32>, Result<(), ReconcileError>) {
        let to_hide = renames.iter().filter(|it| !it.from.0.is_of_deleted() || is_hidden(&it.to));
        let hiding = to_hide.map(|it| Rename { from: it.from.clone(), to: hidden(&it.to) });
        let (lock, hidden) = self.move_replicas(lock, hiding.collect()).await;
        let mut showing = Vec::new();
        for Rename { to, .. } in renames.into_iter().filter(|it| !is_hidden(&it.to)) {
            // Otherwise a replica has failed to stop or to move, and the next attempt continues.
            if let Some(local) = self.0.registry.of_group(to.group)
                && let Some((topic, partition)) = local.plan.topic_partition.clone()
                && topic.is_of_deleted()
                && !self.is_name_taken(&to)
            {
                showing.push(Rename { from: (topic, partition, local), to });
            }
        }
        let (lock, shown) = self.move_replicas(lock, showing).await;
        (lock, hidden.and(shown))
    }

    /// Stops replicas, and starts them in their new directories. One of each replica's two names must be hidden.
    async fn move_replicas(
        &self,
        lock: OwnedMutexGuard<u32>,
        mut renames: Vec<Rename>,
    ) -> (OwnedMutexGuard<u32>, Result<(), ReconcileError>) {
        if renames.is_empty() {
            return (lock, Ok(()));
        }
        self.0.renaming.lock().extend(renames.iter().map(|it| it.to.replica_id));
        let (closed, removed) =
            self.remove(renames.iter().map(|it| it.from.clone()).collect()).await;
        let closed: BTreeSet<_> = closed.iter().map(|(.., it)| it.plan.replica_id).collect();
        renames.retain(|it| closed.contains(&it.to.replica_id));
        let partitions = self.clone();
        // The thread holds the lock, because it keeps running if the caller is restarted.
        let (lock, moved) = blocking(move || (lock, partitions.move_closed(renames))).await;
        (lock, removed.and(moved))
    }

    /// Blocks on disk I/O.
    fn move_closed(&self, renames: Vec<Rename>) -> Result<(), ReconcileError> {
        let SharedLocalReplicasState { context, data_dir, registry, .. } = &*self.0;
        let Some(first) = renames.first().map(|it| it.to.name()) else { return Ok(()) };
        let failed = |source| ReconcileError::Directory { replica: first.clone(), source };
        let directory = |plan: &ReplicaStartSpec| plan.directory(&context.settings);
        let (old, new): (Vec<_>, Vec<_>) =
            renames.iter().map(|it| (it.from.2.plan.clone(), it.to.clone())).unzip();
        let leaving = old.iter().filter(|plan| !is_hidden(plan));
        let leaving: Vec<_> =
            leaving.map(|it| (it, directory(it), directory(&hidden(it)))).collect();
        let hide = || move_directories(&leaving, context);
        context.space.using_ballast(Priority::Freeing, hide).map_err(failed)?;
        coverage_point!("replicas.hidden-before-recorded", !leaving.is_empty());
        let mut shown = case_conflicts::with_own_directory(&new, registry, context);
        shown.retain(|plan| !is_hidden(plan));
        // A marker that a crash has left there would keep `bring_back` from moving the files in.
        shown.iter().try_for_each(|plan| clear(&directory(plan), plan, context)).map_err(failed)?;
        let change = ReplicasChange {
            put: new.iter().filter_map(record_of).collect(),
            ..Default::default()
        };
        context
            .space
            .using_ballast(Priority::Freeing, || data_dir.change_replicas(change.clone()))?;
        coverage_point!("replicas.recorded-before-shown", !shown.is_empty());
        let arriving = shown.iter().map(|it| (it, directory(&hidden(it)), directory(it)));
        let arriving: Vec<_> = arriving.collect();
        // The registry must follow the record even if this fails.
        let show = || move_directories(&arriving, context);
        let outcome = context.space.using_ballast(Priority::Freeing, show).map_err(failed);
        let emptied: BTreeSet<_> =
            old.iter().filter_map(|it| topic_directory(it, context)).collect();
        emptied.iter().for_each(|directory| remove_empty(directory));
        let mut started = Vec::new();
        for (old, new) in old.iter().zip(new) {
            info!(self.0.logger, "a replica was deleted or undeleted"; "partition" => new.name(),
                "was" => old.name());
            let Some((topic, partition)) = new.topic_partition.clone() else { continue };
            started.push((topic, partition, self.recover_listed(new)));
        }
        registry.remove_replicas(&renames.into_iter().map(|it| it.from).collect::<Vec<_>>());
        registry.put(started);
        outcome
    }
}

/// Moves a replica's files from the hidden directory to its own, if a rename has left them there. Blocks on disk I/O.
fn bring_back(plan: &ReplicaStartSpec, context: &SharedReplicaDeps) -> io::Result<()> {
    let from = hidden(plan).directory(&context.settings);
    let own = ReplicaIdentityFile::new(plan.group, plan.replica_id);
    if !is_hidden(plan) && ReplicaIdentityFile::read(&*context.disk, &from)? == Some(own) {
        coverage_point!("replicas.rename-interrupted");
        move_directories(&[(plan, from.clone(), plan.directory(&context.settings))], context)?;
        from.parent().inspect(|topic| remove_empty(topic));
    }
    Ok(())
}

/// Like [`bring_back`], for a replica whose files are about to be deleted or set aside.
pub(super) fn finish_interrupted(
    plan: &ReplicaStartSpec,
    context: &SharedReplicaDeps,
) -> Result<(), ReconcileError> {
    bring_back(plan, context)
        .map_err(|source| ReconcileError::Directory { replica: plan.name(), source })
}

/// Durably moves the directories of closed replicas. One that has moved already is skipped, and so is one that belongs
/// to another replica.
fn move_directories(
    moves: &[(&ReplicaStartSpec, PathBuf, PathBuf)],
    context: &SharedReplicaDeps,
) -> io::Result<()> {
    let disk = &*context.disk;
    for (plan, from, to) in moves {
        let own = ReplicaIdentityFile::new(plan.group, plan.replica_id);
        let is_hiding = *to == hidden(plan).directory(&context.settings);
        let is_free = |mark: Option<_>| mark.is_none_or(|mark| mark != own && is_hiding);
        if own.may_move(disk, &context.settings.data_dir, from, to)?
            && is_free(ReplicaIdentityFile::read(disk, to)?)
        {
            clear(to, plan, context)?;
            to.parent().map_or(Ok(()), |parent| disk.create_dir_all(parent))?;
            disk.rename(from, to)?;
        }
    }
    files::sync_moves(disk, moves.iter().map(|(_, from, to)| (from.as_path(), to.as_path())))
}

/// Removes what an earlier replica has left in a directory.
fn clear(directory: &Path, next: &ReplicaStartSpec, context: &SharedReplicaDeps) -> io::Result<()> {
    files::reject_symlinks(&context.settings.data_dir, directory)?;
    let own = ReplicaIdentityFile::new(next.group, next.replica_id);
    if ReplicaIdentityFile::read(&*context.disk, directory)? != Some(own) {
        files::wipe(&*context.disk, directory)?;
        remove_empty(directory);
    }
    Ok(())
}

fn topic_directory(plan: &ReplicaStartSpec, context: &SharedReplicaDeps) -> Option<PathBuf> {
    plan.directory(&context.settings).parent().map(Path::to_owned)
}

fn hidden(plan: &ReplicaStartSpec) -> ReplicaStartSpec {
    let place = plan.group.partition().map(|(id, number)| (TopicName::of_deleted(id), number));
    ReplicaStartSpec { topic_partition: place, ..plan.clone() }
}

fn is_hidden(plan: &ReplicaStartSpec) -> bool {
    plan.topic_partition.as_ref().is_none_or(|(topic, _)| topic.is_of_deleted())
}
