//! Locks the data directory of one stopped node, and reads its catalogue and its logs without changing any file.

use super::RestoreError;
use super::old_log::SurvivingReplicaLog;
use super::overlay::CopyOnWriteDisk;
use super::target::{LOCK, io_error_at};
use duramen_log::LogError;
use duramen_log::batch::{self, BatchLimits};
use duramen_log::journal::{JournalFiles, LogKey};
use duramen_metadata::cluster::{Catalogue, CatalogueLogReplayer};
use duramen_model::{GroupId, NodeId, Offset, RaftIndex, ReplicaId, Term};
use duramen_ops::data_dir;
use duramen_runtime::replicas::files::{CONTROLLER, PARTITIONS, ReplicaIdentityFile};
use duramen_runtime::replicas::retained;
use rustix::fs::{FlockOperation, flock};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

/// The data directory of a stopped node. No node can start on it while this value exists.
#[derive(Debug)]
pub(super) struct SurvivorDirectory {
    pub path: PathBuf,
    pub cluster_id: String,
    pub node: NodeId,
    journal: JournalFiles,
    /// The ids and directories of the node's replicas. Their files may be missing.
    replicas: BTreeMap<GroupId, Vec<(ReplicaId, PathBuf)>>,
    _lock: Option<File>,
}

/// The cluster's metadata, as one node last knew it.
pub(super) struct SurvivingMetadata {
    pub node: NodeId,
    pub catalogue: Catalogue,
    /// The term and index of the last entry in the controller's log.
    pub last_entry: (Term, RaftIndex),
}

impl SurvivorDirectory {
    pub fn open(path: &Path) -> Result<Self, RestoreError> {
        let cluster = data_dir::inspect(path)?;
        let cluster = cluster.ok_or_else(|| RestoreError::NoMember { path: path.to_owned() })?;
        let _lock = lock_against_start(path)?;
        let journal = JournalFiles::read(&CopyOnWriteDisk::default(), path);
        let journal = journal.map_err(|source| unreadable("the journal", source))?;
        let mut replicas = BTreeMap::new();
        for known in data_dir::read_cluster_and_replicas(path)?.1.replicas {
            let name = format!("{}/{}", known.topic, known.partition);
            replicas.insert(known.group, vec![(known.replica, path.join(PARTITIONS).join(name))]);
        }
        let data_dir::Cluster { cluster_id, node } = cluster;
        Ok(Self { path: path.to_owned(), cluster_id, node, journal, replicas, _lock })
    }

    /// Replays the controller's log.
    pub fn metadata(&self) -> Result<SurvivingMetadata, RestoreError> {
        let key = LogKey::new(GroupId::CONTROLLER, ReplicaId::new(self.node, 1));
        let failed = |source| unreadable("the catalogue", source);
        let invalid =
            |reason: &dyn ToString| RestoreError::Catalogue { reason: reason.to_string() };
        let directory = self.path.join(CONTROLLER);
        let log =
            SurvivingReplicaLog::open(&directory, &self.journal, key, Offset(0)).map_err(failed)?;
        let mut from = log.offsets.start;
        let mut replay = CatalogueLogReplayer::from(log.offsets.start);
        while let Some(batches) = log.next_batches(&mut from).map_err(failed)? {
            for read in batches
                .into_iter()
                .flat_map(|(_, batch)| batch::records(batch, BatchLimits::STORED))
            {
                let (offset, record) = read.map_err(|error| invalid(&error))?;
                let folded = replay.apply_record(offset, &record.value.unwrap_or_default());
                folded.map_err(|error| invalid(&error))?;
            }
        }
        let catalogue = replay.catalogue().filter(|catalogue| catalogue.is_founded()).cloned();
        let catalogue = catalogue.ok_or_else(|| invalid(&"this node has not received it yet"))?;
        let none = Catalogue::default();
        Ok(SurvivingMetadata {
            node: self.node,
            catalogue: catalogue.without_hidden((&none, &none)).unwrap_or(catalogue),
            last_entry: log.last_entry(),
        })
    }

    /// Adds the replicas that an unfinished recovery in place has set aside. They may hold the only copy of a partition.
    pub fn add_retained_replicas(&mut self, catalogue: &Catalogue) {
        for (group, recovery) in catalogue.recoveries.unfinished() {
            for replica in recovery.survivors.keys().filter(|id| id.node() == self.node) {
                let directory = retained::directory(&self.path, *replica);
                self.replicas.entry(group).or_default().push((*replica, directory));
            }
        }
    }

    /// Treats the node's replica of a partition as missing.
    pub fn omit(&mut self, group: GroupId) {
        self.replicas.remove(&group);
    }

    /// Opens the node's logs of the partition `name`. Records before offset `deleted` are ignored.
    pub fn logs(
        &self,
        group: GroupId,
        name: &str,
        deleted: Offset,
    ) -> Result<Vec<SurvivingReplicaLog>, RestoreError> {
        let mut logs = Vec::new();
        for (replica, directory) in self.replicas.get(&group).into_iter().flatten() {
            let identity = ReplicaIdentityFile::read(&CopyOnWriteDisk::default(), directory)
                .map_err(io_error_at(directory))?;
            if identity == Some(ReplicaIdentityFile::new(group, *replica)) {
                let key = LogKey::new(group, *replica);
                let log = SurvivingReplicaLog::open(directory, &self.journal, key, deleted);
                logs.push(log.map_err(|source| unreadable(name, source))?);
            }
        }
        Ok(logs)
    }
}

/// Locks the data directory so that no node can start on it. The lock is shared, and needs no write access. Returns
/// `None` if the lock file cannot be opened, for example in a copy of the directory that lacks it.
#[allow(clippy::disallowed_methods, reason = "the lock of a data directory")]
fn lock_against_start(path: &Path) -> Result<Option<File>, RestoreError> {
    let Ok(lock) = File::open(path.join(LOCK)) else { return Ok(None) };
    match flock(&lock, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(lock)),
        Err(_) => Err(RestoreError::InUse { path: path.to_owned() }),
    }
}

pub(super) fn unreadable(partition: &str, source: LogError) -> RestoreError {
    RestoreError::Unreadable { partition: partition.to_owned(), source }
}
