//! Builds a new node's data directory from a survivor: a stopped node of a cluster that has lost its majority. The
//! survivor's files are never modified.

use super::catalogue::keeps_records;
use super::node::{ClusterMetadataToRestore, DataDirBuilder};
use super::offset_corrections::{CommittedOffsetCorrections, TopicEndOffsets};
use super::old_log::SurvivingReplicaLog;
use super::overlay::CopyOnWriteDisk;
use super::parallel::{WAITING_THREADS, in_parallel};
use super::replica::RestoredReplicaBuilder;
use super::target::{LOCK, io_error_at};
use super::{LoweredPosition, OnProgress, RestoreError, Restored, RestoredAccess};
use crate::backup::SettingsAccess;
use crate::log::LogError;
use crate::log::batch::{self, BatchLimits};
use crate::log::cold::ColdFileEncoder;
use crate::log::journal::{JournalFiles, LogKey};
use crate::replicas::files::{CONTROLLER, PARTITIONS, ReplicaIdentityFile};
use crate::security::ACCESS_MARKER_FILE;
use crate::tiering;
use duramen_metadata::cluster::{Catalogue, CatalogueLogReplayer, ReplicaState, Topic, Users};
use duramen_model::{GroupId, NodeId, Offset, ReplicaId, Term, TopicName};
use duramen_ops::data_dir;
use duramen_services::groups;
use duramen_store::{Store, StoreError};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use tokio::runtime::Handle;

/// The target size of a new cold file. Each file is built in memory.
const FILE_BYTES: u64 = 32 << 20;
/// The maximum number of partitions that are copied concurrently.
const CONCURRENT_COPIES_MAX: usize = 4;

/// The old cluster's object store for tiered topics, if any, and the Tokio runtime for requests to it. Another thread
/// must drive that runtime.
pub type Tier<'t> = Option<(&'t Store, &'t Handle)>;

/// A report of the data that can be recovered from a cluster's surviving node, and of what may be missing.
#[derive(Debug, Default, Serialize)]
pub struct Findings {
    /// The id of the survivor's cluster.
    pub cluster_id: String,
    /// The survivor's node name in that cluster.
    pub node: String,
    /// The partitions whose records a recovery would keep.
    pub partitions: Vec<FoundPartition>,
    /// The committed offsets that a recovery would lower to the end of their partitions.
    pub lowered_positions: Vec<LoweredPosition>,
}

/// The state of one partition in the surviving node's data directory.
#[derive(Debug, Serialize)]
pub struct FoundPartition {
    /// The topic name.
    pub topic: TopicName,
    /// The partition number.
    pub partition: u32,
    /// The service that keeps its state in the topic, if any.
    pub service: Option<String>,
    /// Whether the surviving node has a replica. If not, the recovered partition has only its tiered records, if any.
    pub is_here: bool,
    /// Whether the survivor's replica was still catching up.
    pub was_joining: bool,
    /// The other nodes that had a replica.
    pub other_nodes: Vec<String>,
    /// The first offset on the survivor.
    pub start: u64,
    /// The offset after the last record on the surviving node or in the object store, whichever is higher.
    pub end: u64,
    /// The end offset of the records in the object store. `None` if the topic is not tiered or no store was given.
    pub tiered_end: Option<u64>,
    /// The number of transactions that are still open in the surviving node's log. Recovery drops their records.
    pub open_transactions: usize,
    /// The total size of the partition's files.
    pub bytes: u64,
    #[serde(skip)]
    group: GroupId,
}

/// The data directory of a stopped node. No node can start on it while this value exists.
#[derive(Debug)]
pub struct Survivor<'s> {
    /// The data that was found in the directory.
    pub findings: Findings,
    path: PathBuf,
    tier: Tier<'s>,
    journal: JournalFiles,
    /// The replicas whose files are present.
    replicas: BTreeMap<GroupId, ReplicaId>,
    catalogue: Catalogue,
    users: Users,
    highest_term: Mutex<Term>,
    _lock: Option<File>,
}

impl<'s> Survivor<'s> {
    /// Locks and inspects a stopped node's data directory. The partitions in `without`, each given as `TOPIC/NUMBER`,
    /// are treated as missing.
    ///
    /// # Errors
    /// [`RestoreError`]: a node is running on the directory, or the directory cannot be read.
    pub fn open(path: &Path, without: &[String], tier: Tier<'s>) -> Result<Self, RestoreError> {
        let cluster = data_dir::inspect(path)?;
        let node = cluster.ok_or_else(|| RestoreError::NoMember { path: path.to_owned() })?.node;
        let _lock = lock_against_start(path)?;
        let journal = JournalFiles::read(&CopyOnWriteDisk::default(), path);
        let journal = journal.map_err(|source| unreadable("the journal", source))?;
        let (catalogue, users, term) = read_catalogue(path, &journal, node)?;
        let is_known = |name: &&String| {
            let (topic, number) = name.rsplit_once('/').unwrap_or_default();
            let mut topics = catalogue.topics.iter().filter(|(own, _)| own.as_str() == topic);
            topics.any(|(_, topic)| (0..topic.partitions.len()).any(|n| n.to_string() == number))
        };
        if let Some(name) = without.iter().find(|name| !is_known(name)) {
            return Err(RestoreError::Unknown { what: "partition", name: name.clone() });
        }
        let mut replicas = BTreeMap::new();
        for known in data_dir::read_cluster_and_replicas(path)?.1.replicas {
            let name = format!("{}/{}", known.topic, known.partition);
            if without.contains(&name) {
                continue;
            }
            let directory = path.join(PARTITIONS).join(name);
            let mark = ReplicaIdentityFile::read(&CopyOnWriteDisk::default(), &directory)
                .map_err(io_error_at(&directory))?;
            if mark == Some(ReplicaIdentityFile::new(known.group, known.replica)) {
                replicas.insert(known.group, known.replica);
            }
        }
        let findings = Findings::default();
        let path = path.to_owned();
        let highest_term = term.into();
        let mut survivor =
            Self { findings, path, tier, journal, replicas, catalogue, users, highest_term, _lock };
        survivor.check_store()?;
        survivor.findings = survivor.examine(node)?;
        Ok(survivor)
    }

    /// Returns whether the surviving node enforced access control, according to a marker file in its directory. Unlike
    /// the catalogue, that file also reflects access control that only the node's own settings enabled.
    fn settings_access(&self) -> Result<SettingsAccess, RestoreError> {
        let is_marked =
            self.path.join(ACCESS_MARKER_FILE).try_exists().map_err(io_error_at(&self.path))?;
        Ok(if is_marked { SettingsAccess::Enabled } else { SettingsAccess::Off })
    }

    /// Returns the state of access control in the cluster that [`Survivor::recover`] creates.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn access(&self) -> Result<RestoredAccess, RestoreError> {
        Ok(RestoredAccess::of(&self.catalogue, &self.users, Some(self.settings_access()?)))
    }

    /// Checks that the given object store belongs to the old cluster. A wrong store would appear empty, and recovery
    /// would silently omit all tiered records.
    fn check_store(&self) -> Result<(), RestoreError> {
        let is_needed = self.catalogue.topics.values().any(|topic| topic.settings.is_tiered());
        if !is_needed {
            return Ok(());
        }
        let marked = self.tier.zip(self.catalogue.store_marker());
        let Some(((store, runtime), id)) = marked else { return Ok(()) };
        let marker = tiering::ObjectStoreIdentityMarker::new(&self.catalogue.cluster_id, id);
        if runtime.block_on(marker.is_in(store))? {
            Ok(())
        } else {
            Err(StoreError::invalid("--store", marker.missing_marker_message(store)).into())
        }
    }

    /// Checks that the new directory is not inside the old one.
    ///
    /// # Errors
    /// [`RestoreError::InsideSurvivor`].
    pub fn check_apart(old: &Path, new: &Path) -> Result<(), RestoreError> {
        let absolute = std::path::absolute(new).map_err(io_error_at(new))?;
        let existing = absolute.ancestors().find_map(|above| above.canonicalize().ok());
        match (old.canonicalize(), existing) {
            (Ok(old), Some(existing)) if existing.starts_with(&old) => {
                Err(RestoreError::InsideSurvivor { path: new.to_owned() })
            }
            _ => Ok(()),
        }
    }

    /// Builds a new node's data directory at `path` from all data that was found on the survivor.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub fn recover(&self, path: &Path, progress: OnProgress<'_>) -> Result<Restored, RestoreError> {
        Self::check_apart(&self.path, path)?;
        let Self { catalogue, users, .. } = self;
        let found = &self.findings.partitions;
        let term = *self.highest_term.lock();
        let bytes = found.iter().map(|it| it.bytes).sum();
        let settings_access = Some(self.settings_access()?);
        let origin = ClusterMetadataToRestore {
            catalogue,
            users,
            selected_topics: &[],
            term,
            bytes,
            settings_access,
        };
        let node = DataDirBuilder::begin(path, false, origin, progress)?;
        in_parallel(CONCURRENT_COPIES_MAX, found.len(), &|number| {
            self.copy(&found[number], &node)
        })?;
        node.finish()
    }

    fn examine(&self, me: NodeId) -> Result<Findings, RestoreError> {
        let kept = self.catalogue.partitions();
        let kept: Vec<_> =
            kept.filter(|(_, name, topic, _)| keeps_records(name, topic, &[])).collect();
        let found = Mutex::new(BTreeMap::new());
        in_parallel(WAITING_THREADS, kept.len(), &|number| {
            let (group, name, topic, _) = kept[number];
            let examined = self.examine_one(me, group, name, topic)?;
            found.lock().insert(number, examined);
            Ok(())
        })?;
        let partitions: Vec<_> = found.into_inner().into_values().collect();
        let mut ends = TopicEndOffsets::new();
        for (examined, (_, name, topic, _)) in partitions.iter().zip(kept) {
            ends.entry(name.clone()).or_insert((topic.id, Vec::new())).1.push(Offset(examined.end));
        }
        let mut lowered_positions = Vec::new();
        for examined in
            partitions.iter().filter(|it| it.service.as_deref() == Some(groups::SERVICE))
        {
            let Some(log) = self.log(examined.group, &examined.topic, examined.partition)? else {
                continue;
            };
            let mut corrections = CommittedOffsetCorrections::default();
            let read = log.read_all(&mut |batches| corrections.scan_batches(batches, &ends));
            read.map_err(|source| unreadable(&self.catalogue.name_of(examined.group), source))?;
            lowered_positions.extend(corrections.finish().1);
        }
        let cluster_id = self.catalogue.cluster_id.clone();
        let node = self.name_of(me);
        Ok(Findings { cluster_id, node, partitions, lowered_positions })
    }

    fn examine_one(
        &self,
        me: NodeId,
        group: GroupId,
        name: &TopicName,
        topic: &Topic,
    ) -> Result<FoundPartition, RestoreError> {
        let partition = group.partition().map_or(0, |(_, number)| number);
        let placement = &topic.partitions[partition as usize];
        let log = self.log(group, name, partition)?;
        let offsets =
            log.as_ref().map_or(placement.start..placement.start, |it| it.offsets.clone());
        let tiered_end = match self.tier {
            _ if !topic.settings.is_tiered() => None,
            Some((store, runtime)) => {
                let end = tiering::stored_end(store, &self.catalogue.cluster_id, group);
                Some(runtime.block_on(end)?.max(placement.start))
            }
            None if log.is_some() && offsets.start == placement.start => None,
            None => return Err(RestoreError::NoStore { topic: name.to_string() }),
        };
        let others = placement.replicas.iter().map(|replica| replica.id.node());
        Ok(FoundPartition {
            topic: name.clone(),
            partition,
            service: topic.internal().map(str::to_owned),
            is_here: log.is_some(),
            was_joining: placement.on(me).is_some_and(|own| own.state == ReplicaState::Joining),
            other_nodes: others.filter(|node| *node != me).map(|node| self.name_of(node)).collect(),
            start: offsets.start.0,
            end: offsets.end.max(tiered_end.unwrap_or_default()).0,
            tiered_end: tiered_end.map(|end| end.0),
            open_transactions: log.as_ref().map_or(0, SurvivingReplicaLog::open_transactions),
            bytes: log.as_ref().map_or(0, SurvivingReplicaLog::size_bytes),
            group,
        })
    }

    fn name_of(&self, node: NodeId) -> String {
        self.catalogue.nodes.get(&node).map_or_else(|| node.to_string(), |it| it.name.clone())
    }

    /// Opens a replica's log. Logs are not kept open between uses, because thousands of them would exceed the limit on
    /// open files.
    fn log(
        &self,
        group: GroupId,
        topic: &TopicName,
        partition: u32,
    ) -> Result<Option<SurvivingReplicaLog>, RestoreError> {
        let Some(replica) = self.replicas.get(&group) else { return Ok(None) };
        let name = format!("{topic}/{partition}");
        let deleted = self.catalogue.topics[topic].partitions[partition as usize].start;
        let directory = self.path.join(PARTITIONS).join(&name);
        let key = LogKey::new(group, *replica);
        let log = SurvivingReplicaLog::open(&directory, &self.journal, key, deleted);
        let log = log.map_err(|source| unreadable(&name, source))?;
        let mut highest = self.highest_term.lock();
        *highest = log.last_term.max(*highest);
        Ok(Some(log))
    }

    fn copy(&self, found: &FoundPartition, node: &DataDirBuilder<'_>) -> Result<(), RestoreError> {
        let replica = node.replica(found.group);
        let mut tiered_end = Offset(0);
        if found.tiered_end.is_some()
            && let Some((store, runtime)) = self.tier
        {
            let old = &self.catalogue.cluster_id;
            let new = &node.catalogue.cluster_id;
            tiered_end = runtime.block_on(tiering::copy_partition(store, old, new, found.group))?;
            let start =
                self.catalogue.topics[&found.topic].partitions[found.partition as usize].start;
            if Some(tiered_end.max(start).0) < found.tiered_end {
                let objects = store.name(&tiering::partition_prefix(old, found.group));
                return Err(StoreError::unlisted(objects).into());
            }
            replica.expect_tiered_records()?;
        }
        match self.log(found.group, &found.topic, found.partition)? {
            Some(log) if log.offsets.end >= tiered_end => copy_records(&log, replica, node),
            _ => {
                replica.extend_offsets(tiered_end..tiered_end);
                Ok(())
            }
        }
    }
}

fn copy_records(
    log: &SurvivingReplicaLog,
    replica: &RestoredReplicaBuilder,
    node: &DataDirBuilder<'_>,
) -> Result<(), RestoreError> {
    replica.extend_offsets(log.offsets.clone());
    for file in log.cold_files() {
        replica.copy(&log.cold, &file)?;
        node.advance(file.bytes);
    }
    let mut from = log.after_cold();
    let mut open = None::<ColdFileEncoder>;
    while let Some(batches) = log.next_batches(&mut from).map_err(|it| replica.unreadable(it))? {
        let mut bytes = 0;
        for (header, batch) in batches {
            let encoder = open.get_or_insert_with(|| ColdFileEncoder::new(header.base_offset, 0));
            encoder.push(&batch).map_err(|source| replica.unreadable(source))?;
            bytes += batch.len() as u64;
        }
        if let Some(full) = open.take_if(|encoder| encoder.bytes() >= FILE_BYTES) {
            replica.add(full)?;
        }
        node.advance(bytes);
    }
    open.map_or(Ok(()), |encoder| replica.add(encoder))
}

/// Replays the controller's log, and returns the resulting catalogue, the users and the log's last term.
fn read_catalogue(
    path: &Path,
    journal: &JournalFiles,
    node: NodeId,
) -> Result<(Catalogue, Users, Term), RestoreError> {
    let key = LogKey::new(GroupId::CONTROLLER, ReplicaId::new(node, 1));
    let failed = |source| unreadable("the catalogue", source);
    let invalid = |reason: &dyn ToString| RestoreError::Catalogue { reason: reason.to_string() };
    let log = SurvivingReplicaLog::open(&path.join(CONTROLLER), journal, key, Offset(0))
        .map_err(failed)?;
    let mut from = log.offsets.start;
    let mut replay = CatalogueLogReplayer::from(log.offsets.start);
    while let Some(batches) = log.next_batches(&mut from).map_err(failed)? {
        for read in
            batches.into_iter().flat_map(|(_, batch)| batch::records(batch, BatchLimits::STORED))
        {
            let (offset, record) = read.map_err(|error| invalid(&error))?;
            let folded = replay.apply_record(offset, &record.value.unwrap_or_default());
            folded.map_err(|error| invalid(&error))?;
        }
    }
    let catalogue = replay.catalogue().filter(|catalogue| catalogue.is_founded()).cloned();
    let catalogue = catalogue.ok_or_else(|| invalid(&"this node has not received it yet"))?;
    Ok((catalogue.without_restoring().unwrap_or(catalogue), replay.users().clone(), log.last_term))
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

fn unreadable(partition: &str, source: LogError) -> RestoreError {
    RestoreError::Unreadable { partition: partition.to_owned(), source }
}
