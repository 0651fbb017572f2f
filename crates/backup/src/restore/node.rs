//! The steps shared by restoring from a backup and recovering from a surviving node: creating the new node's catalogue
//! and replicas, and writing its data directory in the right order.

use super::catalogue::{NODE, build_new_catalogue, first_term};
use super::offset_corrections::{CommittedOffsetCorrections, TopicEndOffsets};
use super::parallel::{WAITING_THREADS, in_parallel};
use super::replica::{RestoredReplicaBuilder, new_log, write_log};
use super::target::{TargetDirectory, io_error_at};
use super::{
    LoweredPosition, OnProgress, RestoreError, Restored, RestoredAccess, RestoredPartition,
};
use crate::SettingsAccess;
use duramen_log::disk::{Disk, RealDisk};
use duramen_metadata::cluster::{Catalogue, CatalogueRecord, INTERNAL};
use duramen_model::{Clock, GroupId, Offset, Record, ReplicaId, SystemClock, Term, TopicName};
use duramen_ops::data_dir::{Cluster, DataDir, ReplicaRecord, Replicas, format_of};
use duramen_runtime::replicas::files::{CONTROLLER, PARTITIONS};
use duramen_runtime::security::certificates::save_crl;
use duramen_runtime::security::{ACCESS_MARKER_FILE, set_mark};
use duramen_services::groups;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The offset at which the restored controller log starts. It is not 0, because nodes expect a log that starts at 0 to
/// begin with the commands that bootstrap a cluster.
const CATALOGUE_START_OFFSET: Offset = Offset(1);

/// The information that a backup or a surviving node provides about the old cluster.
pub(super) struct ClusterMetadataToRestore<'o> {
    pub catalogue: &'o Catalogue,
    /// The topics to restore. An empty list selects all topics.
    pub selected_topics: &'o [TopicName],
    /// The highest Raft term found in the old data. It may exceed the terms in the catalogue.
    pub term: Term,
    /// The approximate total size of the records to restore.
    pub bytes: u64,
    /// The access control that the nodes' settings configured, if known.
    pub settings_access: Option<SettingsAccess>,
}

/// Builds a new node's data directory during a restore or a recovery.
pub(super) struct DataDirBuilder<'n> {
    origin: ClusterMetadataToRestore<'n>,
    pub catalogue: Catalogue,
    pub term: Term,
    replicas: BTreeMap<GroupId, RestoredReplicaBuilder>,
    done_bytes: AtomicU64,
    on_progress: OnProgress<'n>,
    data_dir: DataDir,
    target: TargetDirectory,
}

impl<'n> DataDirBuilder<'n> {
    /// Locks the target directory, and creates an empty replica of each partition. With `is_standby`, no free space is
    /// required for the records, because the directory already contains them.
    pub fn begin(
        path: &Path,
        is_standby: bool,
        origin: ClusterMetadataToRestore<'n>,
        on_progress: OnProgress<'n>,
    ) -> Result<Self, RestoreError> {
        let target =
            TargetDirectory::begin(path, if is_standby { 0 } else { origin.bytes }, is_standby)?;
        let data_dir = DataDir::open(&target.staging())?;
        let cluster_id = uuid::Uuid::new_v4().to_string();
        let term = first_term(origin.catalogue, origin.term);
        let node_uuid = data_dir.node_id();
        let mut catalogue = build_new_catalogue(
            origin.catalogue,
            origin.selected_topics,
            &cluster_id,
            node_uuid,
            term,
        )?;
        let access = RestoredAccess::of(origin.catalogue, origin.settings_access);
        let stored = Arc::make_mut(&mut catalogue.access);
        stored.is_on |= access == RestoredAccess::TurnedOn;
        stored.needs_policy = access == RestoredAccess::NeedsPolicy;
        let all: Vec<_> = catalogue.hosted_by(NODE).zip(catalogue.partitions()).collect();
        let replicas = Mutex::new(BTreeMap::new());
        in_parallel(WAITING_THREADS, all.len(), &|number| {
            let (hosted, (group, topic, _, placement)) = &all[number];
            let record = ReplicaRecord {
                group: *group,
                topic: (*topic).clone(),
                partition: hosted.partition,
                replica: hosted.replica.id,
                founders: placement.founders.clone(),
                settings: hosted
                    .settings
                    .for_replica(hosted.replication_factor, catalogue.protocol)
                    .0,
            };
            let directory = data_dir.path().join(PARTITIONS).join(topic.as_str());
            let directory = directory.join(hosted.partition.to_string());
            let replica = RestoredReplicaBuilder::create(
                Arc::new(RealDisk),
                directory,
                record,
                placement.start,
            )?;
            replicas.lock().insert(*group, replica);
            Ok(())
        })?;
        let replicas = replicas.into_inner();
        let done_bytes = AtomicU64::new(0);
        on_progress(0, origin.bytes);
        Ok(Self { origin, catalogue, term, replicas, done_bytes, on_progress, data_dir, target })
    }

    /// Returns the builder of the new replica for the partition whose Raft group is `group`.
    pub fn replica(&self, group: GroupId) -> &RestoredReplicaBuilder {
        &self.replicas[&group]
    }

    /// Adds `bytes` to the number of bytes copied so far, and reports the progress.
    pub fn advance(&self, bytes: u64) {
        let done_bytes = self.done_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        (self.on_progress)(done_bytes, self.origin.bytes.max(done_bytes));
    }

    /// Writes the logs and the node's own files, and makes the directory ready for a node to start on.
    pub fn finish(self) -> Result<Restored, RestoreError> {
        let lowered_positions = self.finish_replicas()?;
        self.write_controller()?;
        let cluster_id = self.catalogue.cluster_id.clone();
        let replicas = self.replicas.values().map(|replica| replica.record.clone()).collect();
        let seen_incarnation = self.catalogue.last_incarnation;
        let directory = self.data_dir.path();
        let is_on = self.catalogue.access.is_on || self.catalogue.access.needs_policy;
        set_mark(directory, ACCESS_MARKER_FILE, is_on).map_err(io_error_at(directory))?;
        // The node must reject revoked certificates from its start, and not only once it has loaded the catalogue.
        let revocations = self.catalogue.revocations.pem();
        save_crl(directory, &revocations).map_err(io_error_at(directory))?;
        self.data_dir.raise_format(format_of(self.catalogue.protocol))?;
        self.data_dir.set_replicas(&Replicas { seen_incarnation, replicas })?;
        self.data_dir.set_cluster(&Cluster { cluster_id: cluster_id.clone(), node: NODE })?;
        let partitions = self.replicas.values().map(|replica| RestoredPartition {
            topic: replica.record.topic.clone(),
            partition: replica.record.partition,
            start: replica.offsets().start.0,
            end: replica.offsets().end.0,
        });
        let old_topics = self.origin.catalogue.topics.keys();
        let omitted = old_topics.filter(|name| !self.catalogue.topics.contains_key(*name));
        let restored = Restored {
            cluster_id,
            old_cluster_id: self.origin.catalogue.cluster_id.clone(),
            bytes: self.replicas.values().map(RestoredReplicaBuilder::size_bytes).sum(),
            partitions: partitions.collect(),
            omitted_topics: omitted.cloned().collect(),
            lowered_positions,
        };
        drop(self.data_dir);
        self.target.publish(&|| (self.on_progress)(restored.bytes, restored.bytes))?;
        Ok(restored)
    }

    fn finish_replicas(&self) -> Result<Vec<LoweredPosition>, RestoreError> {
        let mut ends = TopicEndOffsets::new();
        for (group, name, topic, _) in self.catalogue.partitions() {
            let known = ends.entry(name.clone()).or_insert((topic.id, Vec::new()));
            let replica = self.replica(group);
            let end = replica.offsets().end;
            known.1.push(replica.gap().map_or(end, |gap| gap.records_end)..end);
        }
        let all: Vec<_> = self.replicas.values().collect();
        let lowered = Mutex::new(Vec::new());
        in_parallel(WAITING_THREADS, all.len(), &|number| {
            let replica = all[number];
            let mut corrections = CommittedOffsetCorrections::default();
            let service = replica.record.settings.get(INTERNAL);
            if service.is_some_and(|service| service == groups::SERVICE) {
                replica.read(&mut |batches| corrections.scan_batches(batches, &ends))?;
            }
            let (records, positions) = corrections.finish();
            lowered.lock().extend(positions);
            replica.finish(self.term, &records)
        })?;
        self.advance(0);
        Ok(lowered.into_inner())
    }

    fn write_controller(&self) -> Result<(), RestoreError> {
        let mut catalogue = self.catalogue.clone();
        let inherited = &mut Arc::make_mut(&mut catalogue.recoveries).inherited_gaps;
        for (group, replica) in &self.replicas {
            let gaps = self.origin.catalogue.recoveries.gaps(*group);
            let own = replica.gap().map(|gap| gap.offsets.clone());
            for gap in gaps.into_iter().filter(|gap| gap.end <= replica.offsets().end).chain(own) {
                inherited.entry(group.raw()).or_default().push(gap);
            }
        }
        let snapshot = CatalogueRecord::Snapshot { catalogue, at: CATALOGUE_START_OFFSET };
        let record = Record::of_value(snapshot.encode(), SystemClock::new().wall());
        let directory = self.data_dir.path().join(CONTROLLER);
        let me = ReplicaId::new(NODE, 1);
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let log = new_log(&disk, &directory)?;
        Ok(write_log(log, &*disk, &directory, me, self.term, CATALOGUE_START_OFFSET, &[record])?)
    }
}
