//! Starts, stops and configures this node's replicas to match the catalogue. A replica is recorded in `replicas.json`
//! before anything is written to its log. After a restart, the recorded replicas start before the node has heard from
//! other nodes.
//!
//! Start with `partition.rs`, which adds one replica to the supervision tree. `reconcile.rs` is the task that follows
//! the catalogue, and `topics.rs` shows all topics to the front ends.

pub(crate) mod case_conflicts;
mod changes;
mod cold_plan;
pub mod compaction;
pub mod files;
pub mod group_health;
pub mod journal;
mod migration;
pub mod offset_lookup;
pub mod partition;
mod plans;
pub mod plugins;
pub mod problems;
mod readers;
pub mod reconcile;
mod reconfigure;
mod registry;
mod renames;
mod replicator_shards;
mod restart;
pub mod retained;
pub mod rollback;
pub mod shards;
mod slots;
pub mod staging;
pub mod startup_sync;
mod tables;
pub(crate) mod thread_balancer;
pub mod tombstones;
pub mod topic_settings;
pub mod topics;
pub mod uploads;

use crate::tree::supervisor;
use crate::tree::task::{blocking, is_large};
use changes::{changed_topics, planned_replicas};
use duramen_actors::handle::PartitionHandle;
use duramen_hooks::coverage_point;
use duramen_log::Priority;
use duramen_metadata::cluster::{Catalogue, Placement};
use duramen_model::{Disposition, FIRST_TOPIC, GroupId, NodeId, ReplicaId, TopicName};
use duramen_ops::data_dir::{
    DataDir, DataDirError, ReplicaRecord, Replicas, ReplicasChange, format_of,
};
use duramen_supervision::{
    Exhausted, Order, Strategy, Supervisor, SupervisorSpec, TreeError, TreeHandle,
};
use files::ReplicaIdentityFile;
use futures_util::future::join_all;
use partition::{ReplicaStartSpec, SharedReplicaDeps};
pub(crate) use plans::plan_from;
use plans::{plan_of, plan_of_new, record_of};
use reconfigure::ReplicaSettingsChange;
pub(crate) use registry::RegistryEntry;
pub use registry::{LocalReplica, LocalReplicaRegistry, RunningOrAbsentReplica};
use renames::Rename;
use slog::{Logger, info, o};
use slots::{recover, start};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use uploads::add_missing_vote;

/// The timeout for a replica to close its log. After the timeout, the replica's removal is left to a later attempt.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of replica directories that are created or removed in parallel.
const CONCURRENT_DIRECTORY_CHANGES_MAX: usize = 16;
/// The maximum number of replicas that are stopped in parallel.
const CONCURRENT_REMOVALS_MAX: usize = 256;
/// The approximate size of a replica's files before it has records.
const NEW_REPLICA_BYTES: u64 = 16 << 10;
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An error that keeps the node's replicas from matching the catalogue.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// The node's list of replicas, `replicas.json`, cannot be read or written.
    #[error(transparent)]
    Record(#[from] DataDirError),
    /// A replica's directory cannot be made or removed.
    #[error("the directory of {replica} cannot be changed")]
    Directory {
        /// The name of the partition.
        replica: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The supervision tree has stopped, or already has a child with the replica's name.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// A new replica must wait until an earlier one has left its directory.
    #[error("{replica} waits until an earlier replica has left its directory")]
    Taken {
        /// The name of the partition.
        replica: String,
    },
    /// A replica did not close its log in time. The remaining replica changes are postponed until the log is closed.
    #[error("{replica} did not close its log within {}s", CLOSE_TIMEOUT.as_secs())]
    Closing {
        /// The name of the partition.
        replica: String,
    },
}

impl ReconcileError {
    /// Returns how the supervisor treats the error. The node always retries by itself.
    pub fn disposition(&self) -> Disposition {
        Disposition::RebuildActor
    }
}

/// The partition replicas that this node hosts. Cheap to clone, and usable from any thread.
#[derive(Debug, Clone)]
pub struct Partitions(Arc<SharedLocalReplicasState>);

#[derive(Debug)]
struct SharedLocalReplicasState {
    context: SharedReplicaDeps,
    data_dir: Arc<DataDir>,
    parent: Supervisor,
    registry: LocalReplicaRegistry,
    /// The newest replica incarnation seen, as recorded in `replicas.json`. The lock is held during a change of
    /// replicas, so that changes run one after another.
    seen_incarnation: Arc<tokio::sync::Mutex<u32>>,
    /// The replicas that have stopped serving for a change of their topic's name, and have not been started again.
    renaming: parking_lot::Mutex<BTreeSet<ReplicaId>>,
    logger: Logger,
}

impl Partitions {
    /// Starts the replicas recorded in `replicas.json`, unless they must wait for a migration. This function blocks, and
    /// is called before any actor runs.
    ///
    /// # Errors
    /// Fails if `replicas.json` cannot be read.
    pub fn start_recorded(
        root: &Supervisor,
        context: SharedReplicaDeps,
        data_dir: Arc<DataDir>,
    ) -> Result<Self, DataDirError> {
        let record = data_dir.replicas()?;
        let settings = Arc::clone(&context.settings);
        let spec = supervisor("partitions", Strategy::OneForOne, Exhausted::Escalate, &settings);
        // Start and stop the partitions in parallel, because they are independent and there may be thousands.
        let parent = root.vital().supervisor(SupervisorSpec { order: Order::Together, ..spec });
        let logger = context.logger.new(o!("actor" => parent.path().to_string()));
        let seen_incarnation = Arc::new(tokio::sync::Mutex::new(record.seen_incarnation));
        let partitions = Self(Arc::new(SharedLocalReplicasState {
            context,
            data_dir,
            parent,
            registry: LocalReplicaRegistry::default(),
            seen_incarnation,
            renaming: parking_lot::Mutex::default(),
            logger,
        }));
        partitions.start_unless_migrating(&record)?;
        Ok(partitions)
    }

    /// Starts and registers the replicas that `replicas.json` lists. Blocks on disk I/O.
    fn start_listed(&self, record: &Replicas) {
        let SharedLocalReplicasState { context, data_dir, registry, .. } = &*self.0;
        let mut recovered = Vec::new();
        for known in &record.replicas {
            let plan = plan_of(known);
            // Finish an interrupted removal. If the deletion fails, the next reconciliation with the catalogue retries
            // it.
            if plan.is_dropped(context)
                && delete(std::slice::from_ref(&plan), registry, context, data_dir).is_ok()
            {
                continue;
            }
            recovered.push((known.topic.clone(), known.partition, self.recover_listed(plan)));
        }
        registry.put(recovered);
    }

    /// Returns the total bytes that this node's replicas have appended, as leaders or followers.
    pub fn appended_bytes(&self) -> u64 {
        self.0.context.io_pool.appended_bytes.get()
    }

    /// Creates the first partition of a node that bootstraps a cluster, or adopts the log that a release without
    /// clustering wrote. This function blocks, and is called before any actor runs.
    ///
    /// # Errors
    /// Fails if the replica cannot be recorded.
    pub fn create_first_partition(&self) -> Result<(), DataDirError> {
        let mut seen = self.0.seen_incarnation.try_lock().expect("nothing runs yet");
        if *seen >= ReplicaId::FIRST.incarnation() {
            return Ok(());
        }
        let first = ReplicaRecord {
            group: GroupId::LOG,
            topic: TopicName::new(FIRST_TOPIC).expect("a valid name"),
            partition: 0,
            replica: ReplicaId::FIRST,
            founders: vec![ReplicaId::FIRST],
            settings: BTreeMap::new(),
        };
        let SharedLocalReplicasState { context, parent, .. } = &*self.0;
        let plan = plan_of(&first);
        let directory = plan.directory(&context.settings);
        files::reject_symlinks(&context.settings.data_dir, &directory)
            .and_then(|()| {
                // A member that has lost `CLUSTER` and `replicas.json` gets here too, and must not become a lone voter.
                if !context.single_node.is_single_node() {
                    return Ok(());
                }
                add_missing_vote(&*context.disk, &directory, first.replica)
            })
            .and_then(|()| {
                ReplicaIdentityFile::new(first.group, first.replica)
                    .write(&*context.disk, &directory)
            })
            .map_err(|source| DataDirError::at(directory.clone(), source))?;
        let seen_incarnation = first.replica.incarnation();
        let change =
            ReplicasChange { seen_incarnation, put: vec![first.clone()], removed: Vec::new() };
        self.0.data_dir.change_replicas(change)?;
        *seen = seen_incarnation;
        self.0.registry.put(vec![(first.topic, 0, start(parent, context, plan))]);
        Ok(())
    }

    /// Returns the handle of a partition, or `None` if this node has not started a replica of it.
    pub fn get(&self, topic: &str, partition: u32) -> Option<PartitionHandle> {
        self.0.registry.get(topic, partition)
    }

    /// Returns the topic, partition and id of each replica that is assigned to this node.
    pub fn list(&self) -> Vec<(TopicName, u32, ReplicaId)> {
        let all = self.0.registry.all();
        all.into_iter()
            .map(|(topic, partition, local)| (topic, partition, local.plan.replica_id))
            .collect()
    }

    /// Returns the read-only registry of the replicas.
    pub fn registry(&self) -> &LocalReplicaRegistry {
        &self.0.registry
    }

    /// Makes the node's replicas match the catalogue. Starts new replicas, stops and deletes those that are no longer
    /// listed, and passes changed settings to the others. Also tells each Raft group which members it should have.
    ///
    /// The catalogue may be outdated while the node catches up. Replicas that are newer than the catalogue are
    /// therefore kept, and replicas that were dropped since are not created again.
    ///
    /// # Errors
    /// Returns the error of the first change that failed. The other changes are made where possible, and another call
    /// makes the rest.
    pub async fn follow(&self, catalogue: &Catalogue, me: NodeId) -> Result<(), ReconcileError> {
        self.follow_since(None, catalogue, true, me).await
    }

    /// Like [`Partitions::follow`], but skips the topics that are unchanged since `before`. That is the catalogue of
    /// the previous call, or `None` if that call failed.
    ///
    /// Existing replicas get new settings and names only if `has_loaded` is set. A stale catalogue may have a lower retention
    /// than the current one, and applying it would delete records.
    async fn follow_since(
        &self,
        before: Option<&Catalogue>,
        catalogue: &Catalogue,
        has_loaded: bool,
        me: NodeId,
    ) -> Result<(), ReconcileError> {
        if catalogue.cluster_id.is_empty() {
            return Ok(());
        }
        let seen = Arc::clone(&self.0.seen_incarnation).lock_owned().await;
        let names = before.and_then(|before| changed_topics(before, catalogue, *seen));
        let names = names.unwrap_or_else(|| {
            catalogue.topics.keys().cloned().chain(self.0.registry.topics()).collect()
        });
        let mut unlisted = Vec::new();
        let mut changed = Vec::new();
        let mut renamed = Vec::new();
        for here in self.0.registry.of_topics(&names) {
            let (topic, _, local) = &here;
            let hosted = catalogue.hosted(local.plan.group, me);
            match hosted.filter(|hosted| hosted.replica.id == local.plan.replica_id) {
                None if local.plan.replica_id.incarnation() > catalogue.last_incarnation => {}
                None => {
                    readers::end(local, Some(catalogue));
                    unlisted.push(here);
                }
                Some(_) if !has_loaded => {}
                Some(hosted) => {
                    let settings = hosted.replica_settings(catalogue.protocol);
                    if hosted.topic != topic || self.is_renaming(local) {
                        renamed.push(Rename::new(here, hosted.topic.clone(), settings));
                    } else {
                        changed.extend(ReplicaSettingsChange::of(local, settings));
                    }
                }
            }
        }
        renamed.iter().for_each(|rename| self.begin_rename(rename));
        let dropped = self.drop_replicas(unlisted, catalogue).await;
        // Dropping replicas has just made room on a full disk.
        let raised = self.raise_format(format_of(catalogue.protocol)).await;
        // An older release must not find the name of a deleted topic in `replicas.json`.
        renamed.retain(|_| raised.is_ok());
        let (seen, renamed) = self.rename(seen, renamed).await;
        let reconfigured = self.reconfigure(changed).await;
        let mut failed = dropped.and(raised).and(renamed).and(reconfigured);
        let planned = planned_replicas(catalogue, &names, me).into_iter();
        let new = planned.filter(|hosted| hosted.replica.id.incarnation() > *seen);
        let new: Vec<_> = new.map(|hosted| plan_of_new(&hosted, catalogue)).collect();
        // An old replica that failed to close, or is not renamed yet, blocks a new replica with its name or partition. In
        // that case, add no replica at all. `add` records all incarnations so far as seen, so the blocked replica
        // would never be created.
        let is_taken = |plan: &ReplicaStartSpec| {
            self.is_name_taken(plan) || self.0.registry.of_group(plan.group).is_some()
        };
        if let Some(replica) = new.iter().find(|plan| is_taken(plan)).map(ReplicaStartSpec::name) {
            // The error makes the next call compare all topics again, and so find this replica.
            failed = failed.and(Err(ReconcileError::Taken { replica }));
            drop(seen);
        } else if new.is_empty() {
            drop(seen);
        } else {
            failed = failed.and(self.add(seen, catalogue.last_incarnation, new).await);
        }
        for (_, _, local) in self.0.registry.of_topics(&names) {
            if let (Some(started), Some(placement)) =
                (local.started(), catalogue.placement(local.plan.group))
            {
                started.handle.published().delete_before(placement.start);
                self.set_desired_replicas(local.plan.group, placement);
            }
        }
        let planned = &self.0.context.groups.planned_incarnation;
        planned.store(catalogue.last_incarnation, Ordering::Release);
        failed.and(self.sweep_uploads(catalogue, me).await)
    }

    /// Returns whether a replica on this node has the topic name and the partition of `plan`.
    fn is_name_taken(&self, plan: &ReplicaStartSpec) -> bool {
        let place = plan.topic_partition.as_ref();
        place.is_some_and(|(topic, n)| self.0.registry.local(topic.as_str(), *n).is_some())
    }

    async fn sweep_uploads(&self, catalogue: &Catalogue, me: NodeId) -> Result<(), ReconcileError> {
        let uploads = Arc::clone(&self.0.context.uploads);
        if !uploads.may_have_any() {
            return Ok(());
        }
        let catalogue = catalogue.clone();
        let swept = blocking(move || uploads.sweep(&catalogue, me)).await;
        swept.map_err(|source| ReconcileError::Directory { replica: "a restore".into(), source })
    }

    /// Tells the local replica of a Raft group which members the group should have.
    fn set_desired_replicas(&self, group: GroupId, placement: &Placement) {
        if let Some(here) = self.0.context.groups.get(group) {
            here.desire(placement.wanted());
        }
    }

    /// Writes the marker files of new replicas, records the replicas in `replicas.json`, and then starts them.
    async fn add(
        &self,
        mut seen: tokio::sync::OwnedMutexGuard<u32>,
        seen_incarnation: u32,
        new: Vec<ReplicaStartSpec>,
    ) -> Result<(), ReconcileError> {
        let put = new.iter().filter_map(record_of).collect();
        let change = ReplicasChange { seen_incarnation, put, removed: Vec::new() };
        self.record(change, new.clone()).await?;
        *seen = seen_incarnation.max(*seen);
        let colliding = case_conflicts::colliding_topics(&new, &self.0.registry);
        if !is_large(new.len()) && !new.iter().any(|plan| needs_file_check(plan, &colliding)) {
            self.start_all(new, &colliding);
            return Ok(());
        }
        let partitions = self.clone();
        blocking(move || {
            partitions.start_all(new, &colliding);
            // The thread holds the lock, because it keeps running if the caller is restarted.
            drop(seen);
        })
        .await;
        Ok(())
    }

    /// Starts and registers new replicas. Blocks on disk I/O for each one that [`needs_file_check`].
    fn start_all(&self, new: Vec<ReplicaStartSpec>, colliding: &BTreeSet<TopicName>) {
        let SharedLocalReplicasState { parent, context, registry, logger, .. } = &*self.0;
        let mut started = Vec::with_capacity(new.len());
        for plan in new {
            info!(logger, "a replica was assigned to this node"; "partition" => plan.name(),
                "replica" => %plan.replica_id);
            let Some((topic, partition)) = plan.topic_partition.clone() else { continue };
            let local = if needs_file_check(&plan, colliding) {
                recover(parent, context, plan)
            } else {
                start(parent, context, plan)
            };
            started.push((topic, partition, local));
        }
        registry.put(started);
    }

    /// Stops replicas, and deletes their files and their entries in `replicas.json`. A replica that does not close its
    /// log in time is left for the next attempt. The files that a recovery retains are set aside instead.
    async fn drop_replicas(
        &self,
        unlisted: Vec<RegistryEntry>,
        catalogue: &Catalogue,
    ) -> Result<(), ReconcileError> {
        for (_, _, local) in &unlisted {
            info!(self.0.logger, "a replica leaves this node"; "partition" => local.plan.name(),
                "replica" => %local.plan.replica_id);
        }
        let (closed, removed) = self.remove(unlisted).await;
        if closed.is_empty() {
            return removed;
        }
        let plans: Vec<_> = closed.iter().map(|(_, _, local)| local.plan.clone()).collect();
        let context = self.0.context.clone();
        let data_dir = Arc::clone(&self.0.data_dir);
        let registry = self.0.registry.clone();
        let mut frozen = plans.clone();
        frozen.retain(|plan| catalogue.recoveries.retained.contains(&plan.replica_id));
        blocking(move || {
            plans.iter().try_for_each(|plan| renames::finish_interrupted(plan, &context))?;
            change_in_parallel(&frozen, |plan| retained::set_aside(plan, &context))?;
            delete(&plans, &registry, &context, &data_dir)
        })
        .await?;
        for (_, _, local) in &closed {
            self.0.renaming.lock().remove(&local.plan.replica_id);
            // Forget the leader only if the Raft group no longer exists anywhere. Other nodes report a leader only
            // once, so this node would not learn it again.
            if catalogue.placement(local.plan.group).is_none() {
                self.0.context.live.leaders.forget(local.plan.group);
            }
        }
        self.0.registry.remove_replicas(&closed);
        removed
    }

    /// Writes the marker files of the new replicas, and then records the change in `replicas.json`.
    async fn record(
        &self,
        recorded: ReplicasChange,
        new: Vec<ReplicaStartSpec>,
    ) -> Result<(), ReconcileError> {
        let context = self.0.context.clone();
        let data_dir = Arc::clone(&self.0.data_dir);
        let registry = self.0.registry.clone();
        blocking(move || {
            let new = case_conflicts::with_own_directory(&new, &registry, &context);
            let claim = new.first().map(|first| {
                let bytes = NEW_REPLICA_BYTES * new.len() as u64;
                context.space.claim(bytes, Priority::Upkeep).map_err(|error| {
                    ReconcileError::Directory {
                        replica: first.name(),
                        source: io::Error::other(error),
                    }
                })
            });
            let _claim = claim.transpose()?;
            change_in_parallel(&new, |plan| plan.prepare(&context))?;
            // The write may use the space reserved by the ballast file, because new settings may lower a retention and
            // so free space.
            let write = || data_dir.change_replicas(recorded.clone());
            context.space.using_ballast(Priority::Freeing, write).map_err(ReconcileError::from)
        })
        .await
    }

    /// Stops all replicas and keeps their files, before the node exits.
    pub async fn stop_all(&self) {
        // A log that is slow to close no longer acknowledges anything.
        let _ = self.remove(self.0.registry.all()).await;
    }

    /// Removes replicas from the supervision tree, and waits until they have closed their logs. Returns the replicas
    /// that have closed, and the first error if any replica has not.
    async fn remove(
        &self,
        all: Vec<RegistryEntry>,
    ) -> (Vec<RegistryEntry>, Result<(), ReconcileError>) {
        let mut closed = Vec::with_capacity(all.len());
        let mut outcome = Ok(());
        let mut left = all.into_iter();
        loop {
            let chunk: Vec<_> = left.by_ref().take(CONCURRENT_REMOVALS_MAX).collect();
            if chunk.is_empty() {
                return (closed, outcome);
            }
            let ended = join_all(chunk.iter().map(|one| self.remove_one(one))).await;
            for (one, ended) in chunk.into_iter().zip(ended) {
                match ended {
                    Ok(()) => closed.push(one),
                    Err(error) => outcome = outcome.and(Err(error)),
                }
            }
        }
    }

    async fn remove_one(
        &self,
        (topic, partition, local): &RegistryEntry,
    ) -> Result<(), ReconcileError> {
        let SharedLocalReplicasState { context, parent, .. } = &*self.0;
        let (path, plan) = match &local.slot {
            RunningOrAbsentReplica::Started(started) => (&started.path, Some(&started.plan)),
            RunningOrAbsentReplica::Absent(path, ..) => (path, None),
        };
        readers::end(local, None);
        context.groups.remove(local.plan.group);
        match parent.handle().remove(path).await {
            // `Unknown` means that an earlier attempt removed the replica, but its log was not closed in time.
            Ok(()) | Err(TreeError::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        let closed = async {
            while plan.is_some_and(|plan| !plan.is_closed()) {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        let in_time = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
        in_time.map_err(|_| ReconcileError::Closing { replica: format!("{topic}/{partition}") })
    }

    /// Returns named weak references to the objects that must be freed once the node has stopped, for leak checks.
    pub fn traces(&self) -> Vec<crate::tree::Trace> {
        let mut traces: Vec<crate::tree::Trace> =
            vec![("the registry of partitions", Arc::downgrade(&self.0) as _)];
        for (_, _, local) in self.0.registry.all() {
            let Some(started) = local.started() else { continue };
            // A pool thread holds the log's plan while it works on the log, so this also detects leaked threads.
            let plan = Arc::downgrade(&started.plan);
            traces.push(("the log's plan, or a thread of the pool", plan as _));
            let published = Arc::downgrade(started.handle.published());
            traces.push(("what the partition published, or a handle on it", published as _));
        }
        traces
    }
}

/// Deletes closed replicas and their entries in `replicas.json`. The files are deleted first, which makes room on a
/// full disk. Blocks on disk I/O.
fn delete(
    plans: &[ReplicaStartSpec],
    registry: &LocalReplicaRegistry,
    context: &SharedReplicaDeps,
    data_dir: &DataDir,
) -> Result<(), ReconcileError> {
    let with_files = case_conflicts::with_own_directory(plans, registry, context);
    let space = &context.space;
    change_in_parallel(&with_files, |plan| {
        space.using_ballast(Priority::Freeing, || plan.drop_files(context))
    })?;
    coverage_point!("replicas.dropped-before-recorded");
    let removed = plans.iter().map(|plan| plan.replica_id).collect();
    let change = ReplicasChange { removed, ..ReplicasChange::default() };
    space.using_ballast(Priority::Freeing, || data_dir.change_replicas(change.clone()))?;
    change_in_parallel(&with_files, |plan| {
        plan.remove_directory(context);
        Ok(())
    })
}

/// Returns whether a new replica could wrongly start empty, or on another topic's files because its own topic is one of
/// the `colliding` ones.
fn needs_file_check(plan: &ReplicaStartSpec, colliding: &BTreeSet<TopicName>) -> bool {
    plan.starts_from_uploaded_files()
        || plan.rebuilt_by.is_some()
        || plan.topic_partition.as_ref().is_some_and(|(topic, _)| colliding.contains(topic))
}

/// Applies `change` to the directories of several replicas in parallel. This is faster because most of the time goes
/// into fsyncs, and concurrent fsyncs are merged. Blocks on disk I/O.
fn change_in_parallel(
    plans: &[ReplicaStartSpec],
    change: impl Fn(&ReplicaStartSpec) -> io::Result<()> + Sync,
) -> Result<(), ReconcileError> {
    let change = |plan: &ReplicaStartSpec| {
        change(plan).map_err(|source| ReconcileError::Directory { replica: plan.name(), source })
    };
    let share = plans.len().div_ceil(CONCURRENT_DIRECTORY_CHANGES_MAX).max(1);
    std::thread::scope(|scope| {
        let parts = plans.chunks(share);
        let threads: Vec<_> =
            parts.map(|part| scope.spawn(move || part.iter().try_for_each(change))).collect();
        threads.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

/// Accessors for tests.
impl Partitions {
    /// Returns the supervision tree that replicas are started in.
    pub fn tree(&self) -> TreeHandle {
        self.0.parent.handle()
    }

    /// Returns whether a partition's log is open and no thread is working on it.
    pub fn is_at_rest(&self, topic: &str, partition: u32) -> bool {
        let local = self.0.registry.local(topic, partition);
        local.is_some_and(|local| local.started().is_some_and(|one| one.plan.is_at_rest()))
    }

    /// Returns the directory that holds a partition's files.
    pub fn directory(&self, topic: &str, partition: u32) -> Option<PathBuf> {
        let local = self.0.registry.local(topic, partition)?;
        Some(local.plan.directory(&self.0.context.settings))
    }
}
