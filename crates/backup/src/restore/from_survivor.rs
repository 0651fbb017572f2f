//! Builds a new node's data directory from survivors: stopped nodes of a cluster that has lost its majority. The
//! catalogue and each partition come from the survivor with the most up-to-date log.

use super::catalogue::keeps_records;
use super::gap::first_new_offset;
use super::node::{ClusterMetadataToRestore, DataDirBuilder};
use super::offset_corrections::{CommittedOffsetCorrections, TopicEndOffsets};
use super::old_log::SurvivingReplicaLog;
use super::parallel::{WAITING_THREADS, in_parallel};
use super::survivor_dir::{SurvivingMetadata, SurvivorDirectory, unreadable};
use super::target::io_error_at;
use super::{LoweredPosition, OnProgress, RestoreError, Restored, RestoredAccess};
use crate::SettingsAccess;
use duramen_history::objects as tiering;
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_metadata::cluster::{Catalogue, ReplicaState, Topic};
use duramen_model::{Clock, GroupId, NodeId, Offset, SystemClock, Term, TopicName};
use duramen_runtime::security::{ACCESS_MARKER_FILE, FILES_MARKER_FILE};
use duramen_services::groups;
use duramen_store::{Store, StoreError};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::runtime::Handle;

/// The maximum number of partitions that are copied concurrently.
const CONCURRENT_COPIES_MAX: usize = 4;

/// The old cluster's object store for tiered topics, if any, and the Tokio runtime for requests to it. Another thread
/// must drive that runtime.
pub type Tier<'t> = Option<(&'t Store, &'t Handle)>;

/// A report of the data that can be recovered from a cluster's surviving nodes, and of what may be missing.
#[derive(Debug, Default, Serialize)]
pub struct Findings {
    /// The id of the survivor's cluster.
    pub cluster_id: String,
    /// The name of the survivor whose catalogue is used.
    pub node: String,
    /// The partitions whose records a recovery would keep.
    pub partitions: Vec<FoundPartition>,
    /// The committed offsets that a recovery would lower to the end of their partitions.
    pub lowered_positions: Vec<LoweredPosition>,
}

/// The state of one partition's best surviving replica.
#[derive(Debug, Serialize)]
pub struct FoundPartition {
    /// The topic name.
    pub topic: TopicName,
    /// The partition number.
    pub partition: u32,
    /// The service that keeps its state in the topic, if any.
    pub service: Option<String>,
    /// Whether a surviving node has a replica. If not, the recovered partition has only its tiered records, if any.
    pub is_here: bool,
    /// The name of the node whose replica is used.
    pub survivor: Option<String>,
    /// Whether the survivor's replica was still catching up.
    pub was_joining: bool,
    /// The other nodes that had a replica.
    pub other_nodes: Vec<String>,
    /// The first offset on the survivor.
    pub start: u64,
    /// The offset after the last record on the surviving node or in the object store, whichever is higher.
    pub end: u64,
    /// The offset that the first new record will get. It is above `end` if the lost offsets are skipped.
    pub next_offset: u64,
    /// The end offset of the records in the object store. `None` if the topic is not tiered or no store was given.
    pub tiered_end: Option<u64>,
    /// The number of transactions that are still open in the surviving node's log. Recovery drops their records.
    pub open_transactions: usize,
    /// The total size of the partition's files.
    pub bytes: u64,
    #[serde(skip)]
    group: GroupId,
}

impl FoundPartition {
    /// Returns whether new records may take the offsets of records that only other replicas had.
    pub fn may_reuse_offsets(&self) -> bool {
        !self.other_nodes.is_empty() && self.next_offset == self.end
    }
}

/// The data directories of one or more stopped nodes. No node can start on them while this value exists.
#[derive(Debug)]
pub struct Survivor<'s> {
    /// The data that was found in the directories.
    pub findings: Findings,
    directories: Vec<SurvivorDirectory>,
    tier: Tier<'s>,
    catalogue: Catalogue,
    highest_term: Mutex<Term>,
}

impl<'s> Survivor<'s> {
    /// Like [`Survivor::open_all`], for one node.
    ///
    /// # Errors
    /// As [`Survivor::open_all`].
    pub fn open(path: &Path, without: &[String], tier: Tier<'s>) -> Result<Self, RestoreError> {
        Self::open_all(&[path.to_owned()], without, tier)
    }

    /// Locks and inspects the data directories of stopped nodes. The replicas in `without` are treated as missing. Each
    /// is given as `TOPIC/NUMBER` for all nodes, or as `TOPIC/NUMBER@NODE`.
    ///
    /// # Errors
    /// [`RestoreError`]: a node is running, a directory cannot be read, or the nodes belong to different clusters.
    pub fn open_all(
        paths: &[PathBuf],
        without: &[String],
        tier: Tier<'s>,
    ) -> Result<Self, RestoreError> {
        let directories = paths.iter().map(|path| SurvivorDirectory::open(path));
        let mut directories = directories.collect::<Result<Vec<_>, _>>()?;
        let SurvivingMetadata { node, catalogue, last_entry: (term, _) } =
            newest_metadata(&directories)?;
        for directory in &mut directories {
            directory.add_retained_replicas(&catalogue);
        }
        let findings = Findings::default();
        let highest_term = term.into();
        let mut survivor = Self { findings, directories, tier, catalogue, highest_term };
        for replica in without {
            survivor.omit(replica)?;
        }
        if let Some((store, runtime)) = tier
            && survivor.catalogue.topics.values().any(|topic| topic.settings.is_tiered())
        {
            runtime.block_on(tiering::check_marker(store, &survivor.catalogue, "--store"))?;
        }
        survivor.findings = survivor.examine(node)?;
        let recoveries = survivor.catalogue.recoveries.clone();
        // These have no surviving replica, or only one from before a recovery in place.
        survivor.skip_offsets(OFFSET_MARGIN, |it| {
            !it.is_here || it.end < recoveries.reopened_at(it.group).0
        })?;
        Ok(survivor)
    }

    fn omit(&mut self, replica: &str) -> Result<(), RestoreError> {
        let unknown = |what, name: &str| RestoreError::Unknown { what, name: name.to_owned() };
        let (partition, node) = match replica.split_once('@') {
            Some((partition, name)) => {
                let mut nodes = self.directories.iter().map(|directory| directory.node);
                let node = nodes.find(|node| self.name_of(*node) == name);
                (partition, Some(node.ok_or_else(|| unknown("survivor", name))?))
            }
            None => (replica, None),
        };
        let group = self.catalogue.partitions().find_map(|(group, topic, ..)| {
            let (_, number) = group.partition()?;
            (format!("{topic}/{number}") == partition).then_some(group)
        });
        let group = group.ok_or_else(|| unknown("partition", partition))?;
        for directory in &mut self.directories {
            if node.is_none_or(|node| node == directory.node) {
                directory.omit(group);
            }
        }
        Ok(())
    }

    /// Returns whether any surviving node enforced access control, according to a marker file in its directory. Unlike
    /// the catalogue, that file also reflects access control that only the node's own settings enabled.
    fn settings_access(&self) -> Result<SettingsAccess, RestoreError> {
        let markers = [
            (ACCESS_MARKER_FILE, SettingsAccess::Enabled),
            (FILES_MARKER_FILE, SettingsAccess::Files),
        ];
        for (marker, access) in markers {
            for SurvivorDirectory { path, .. } in &self.directories {
                if path.join(marker).try_exists().map_err(io_error_at(path))? {
                    return Ok(access);
                }
            }
        }
        Ok(SettingsAccess::Off)
    }

    /// Returns the state of access control in the cluster that [`Survivor::recover`] creates.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn access(&self) -> Result<RestoredAccess, RestoreError> {
        Ok(RestoredAccess::of(&self.catalogue, Some(self.settings_access()?)))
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

    /// Builds a new node's data directory at `path` from all data that was found on the survivors.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub fn recover(&self, path: &Path, progress: OnProgress<'_>) -> Result<Restored, RestoreError> {
        for old in &self.directories {
            Self::check_apart(&old.path, path)?;
        }
        let found = &self.findings.partitions;
        let term = *self.highest_term.lock();
        let bytes = found.iter().map(|it| it.bytes).sum();
        let settings_access = Some(self.settings_access()?);
        let origin = ClusterMetadataToRestore {
            catalogue: &self.catalogue,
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

    fn examine(&self, catalogue_node: NodeId) -> Result<Findings, RestoreError> {
        let kept = self.catalogue.partitions();
        let kept: Vec<_> =
            kept.filter(|(_, name, topic, _)| keeps_records(name, topic, &[])).collect();
        let found = Mutex::new(BTreeMap::new());
        in_parallel(WAITING_THREADS, kept.len(), &|number| {
            let (group, name, topic, _) = kept[number];
            let examined = self.examine_one(group, name, topic)?;
            found.lock().insert(number, examined);
            Ok(())
        })?;
        let partitions: Vec<_> = found.into_inner().into_values().collect();
        let lowered_positions = self.offsets_beyond_end(&partitions)?;
        let cluster_id = self.catalogue.cluster_id.clone();
        let node = self.name_of(catalogue_node);
        Ok(Findings { cluster_id, node, partitions, lowered_positions })
    }

    /// Makes the selected partitions continue `gap` offsets above every offset that is known of them.
    ///
    /// # Errors
    /// [`RestoreError`]: the committed offsets cannot be read.
    pub fn skip_offsets(
        &mut self,
        gap: u64,
        is_selected: impl Fn(&FoundPartition) -> bool,
    ) -> Result<(), RestoreError> {
        let Findings { partitions, lowered_positions, .. } = &mut self.findings;
        if !partitions.iter().any(&is_selected) {
            return Ok(());
        }
        for found in partitions.iter_mut().filter(|found| is_selected(found)) {
            let committed = lowered_positions
                .iter()
                .filter(|it| it.partition == found.partition && it.topic == found.topic)
                .map(|it| Offset(it.from.cast_unsigned()))
                .max();
            let end = Offset(found.end).max(self.catalogue.recoveries.reopened_at(found.group));
            found.next_offset = first_new_offset(end, committed.unwrap_or_default(), gap).0;
        }
        self.findings.lowered_positions = self.offsets_beyond_end(&self.findings.partitions)?;
        Ok(())
    }

    /// Makes the users' partitions that continue after a gap continue at `floor` or above.
    ///
    /// # Errors
    /// [`RestoreError`]: the committed offsets cannot be read.
    pub fn raise_gaps(&mut self, floor: u64) -> Result<(), RestoreError> {
        let of_users = self.findings.partitions.iter_mut().filter(|it| it.service.is_none());
        for found in of_users.filter(|it| it.next_offset > it.end) {
            found.next_offset = found.next_offset.max(floor);
        }
        self.findings.lowered_positions = self.offsets_beyond_end(&self.findings.partitions)?;
        Ok(())
    }

    /// Returns the committed offsets that lie beyond the offset of their partition's first new record.
    fn offsets_beyond_end(
        &self,
        partitions: &[FoundPartition],
    ) -> Result<Vec<LoweredPosition>, RestoreError> {
        let mut ends = TopicEndOffsets::new();
        for found in partitions {
            let id = self.catalogue.topics[&found.topic].id;
            let (_, of_topic) = ends.entry(found.topic.clone()).or_insert((id, Vec::new()));
            of_topic.push(Offset(found.next_offset)..Offset(found.next_offset));
        }
        let mut beyond_end = Vec::new();
        for found in partitions.iter().filter(|it| it.service.as_deref() == Some(groups::SERVICE)) {
            let Some((_, log)) = self.best_log(found.group, &found.topic, found.partition)? else {
                continue;
            };
            let mut corrections = CommittedOffsetCorrections::default();
            let read = log.read_all(&mut |batches| corrections.scan_batches(batches, &ends));
            read.map_err(|source| unreadable(&self.catalogue.name_of(found.group), source))?;
            beyond_end.extend(corrections.finish().1);
        }
        Ok(beyond_end)
    }

    fn examine_one(
        &self,
        group: GroupId,
        name: &TopicName,
        topic: &Topic,
    ) -> Result<FoundPartition, RestoreError> {
        let partition = group.partition().map_or(0, |(_, number)| number);
        let placement = &topic.partitions[partition as usize];
        let (source, log) = self.best_log(group, name, partition)?.unzip();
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
        let nodes = placement.replicas.iter().map(|replica| replica.id.node());
        let others = nodes.filter(|node| *node != source.unwrap_or(self.directories[0].node));
        let own = source.and_then(|node| placement.on(node));
        let end = offsets.end.max(tiered_end.unwrap_or_default()).0;
        Ok(FoundPartition {
            topic: name.clone(),
            partition,
            service: topic.internal().map(str::to_owned),
            is_here: log.is_some(),
            survivor: source.map(|node| self.name_of(node)),
            was_joining: own.is_some_and(|own| own.state == ReplicaState::Joining),
            other_nodes: others.map(|node| self.name_of(node)).collect(),
            start: offsets.start.0,
            end,
            next_offset: end,
            tiered_end: tiered_end.map(|end| end.0),
            open_transactions: log.as_ref().map_or(0, |log| log.open_transactions().len()),
            bytes: log.as_ref().map_or(0, SurvivingReplicaLog::size_bytes),
            group,
        })
    }

    fn name_of(&self, node: NodeId) -> String {
        self.catalogue.nodes.get(&node).map_or_else(|| node.to_string(), |it| it.name.clone())
    }

    /// Opens the most up-to-date log of a partition, and returns it with its node. Logs are not kept open between uses,
    /// because thousands of them would exceed the limit on open files.
    fn best_log(
        &self,
        group: GroupId,
        topic: &TopicName,
        partition: u32,
    ) -> Result<Option<(NodeId, SurvivingReplicaLog)>, RestoreError> {
        let name = format!("{topic}/{partition}");
        let deleted = self.catalogue.topics[topic].partitions[partition as usize].start;
        let mut best = None::<(NodeId, SurvivingReplicaLog)>;
        for directory in &self.directories {
            for log in directory.logs(group, &name, deleted)? {
                if best.as_ref().is_none_or(|(_, best)| log.last_entry() > best.last_entry()) {
                    let mut highest = self.highest_term.lock();
                    *highest = log.last_term.max(*highest);
                    best = Some((directory.node, log));
                }
            }
        }
        Ok(best)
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
            replica.expect_tiered_records(Offset(0))?;
        }
        match self.best_log(found.group, &found.topic, found.partition)? {
            Some((_, log)) if log.offsets.end >= tiered_end => {
                replica.copy_records(&log, &|bytes| {
                    node.advance(bytes);
                    Ok(())
                })?;
            }
            _ => replica.extend_offsets(tiered_end..tiered_end),
        }
        replica.skip_to(Offset(found.next_offset), node.term, SystemClock::new().wall())
    }
}

/// Returns the most up-to-date metadata that can be read. A node without it can still contribute its partitions.
fn newest_metadata(directories: &[SurvivorDirectory]) -> Result<SurvivingMetadata, RestoreError> {
    let all = directories.iter().rev().map(SurvivorDirectory::metadata);
    let newest = all.max_by_key(|read| read.as_ref().ok().map(|metadata| metadata.last_entry));
    let none_given = || RestoreError::Catalogue { reason: "no survivor was given".into() };
    let newest = newest.ok_or_else(none_given)??;
    let cluster_id = &newest.catalogue.cluster_id;
    if let Some(foreign) = directories.iter().find(|it| it.cluster_id != *cluster_id) {
        let path = foreign.path.display();
        let reason =
            format!("it describes cluster {cluster_id}, and {path} belongs to another one");
        return Err(RestoreError::Catalogue { reason });
    }
    Ok(newest)
}
