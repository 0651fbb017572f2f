//! Checks a tiered partition's objects in the store, during the load and at the end. This notices a wrong upload or
//! deletion while the replicas still have the records on their disks or in their caches.

use super::features::now_ms;
use super::{Partition, Pipelines};
use crate::faults::Impairment;
use crate::replica_state::real_path;
use crate::story;
use duramen::log::cold::ColdFileReader;
use duramen::log::{ReadMode, ReadOutcome};
use duramen_history::objects::TieredObject;
use duramen_model::Offset;
use duramen_sim::{Machine, elapsed, unobserved};
use std::time::Duration;
use tokio::time::sleep;

pub const CHECKED: &str = "tiered objects checked";

const KEPT: &str = "no needed object is deleted";
const DESCRIBED: &str = "an object's name describes its records";
const LISTING_INTERVAL: Duration = Duration::from_millis(400);

/// The offsets that a partition has in the store, according to the names of its objects.
#[derive(Debug, Default)]
struct StoredOffsets {
    start: Offset,
    /// The objects that end after `start`, sorted by their first offset.
    objects: Vec<TieredObject>,
}

impl StoredOffsets {
    /// Returns the first offset, from `from` on, that is neither below the start nor in an object.
    fn first_missing(&self, from: Offset) -> Offset {
        let mut covered = from.max(self.start);
        for object in &self.objects {
            if object.base <= covered {
                covered = covered.max(object.end);
            }
        }
        covered
    }

    /// Returns whether the store has all offsets from `from` to the end of `object`, except those below the start.
    fn covers(&self, from: Offset, object: &TieredObject) -> bool {
        self.first_missing(from) >= object.end
    }

    fn has_overlap(&self) -> bool {
        self.objects.windows(2).any(|pair| pair[1].base < pair[0].end)
    }
}

impl Pipelines {
    /// Checks each new object, and that records leave the store only below its start offset. Never returns.
    pub(super) async fn watch_objects(&self, partition: &Partition) {
        let prefix = self.prefix_of(partition);
        let mut earlier = StoredOffsets::default();
        loop {
            sleep(LISTING_INTERVAL).await;
            // While the store is slow, overlapping objects can come and go between two listings.
            partition.model.borrow_mut().may_have_overlaps |= self.cluster.shape.nodes > 1
                && self
                    .cluster
                    .history
                    .affected_any(Impairment::StoresAway, Duration::ZERO..=elapsed());
            let Ok(stored) = self.list_objects(&prefix).await else { continue };
            partition.model.borrow_mut().may_have_overlaps |= stored.has_overlap();
            let is_kept = earlier.objects.iter().all(|object| stored.covers(object.base, object));
            if !is_kept || stored.start < earlier.start {
                story::broken(KEPT, format!("{prefix} has {stored:?} after {earlier:?}"));
            }
            self.observe_start(partition, Machine::TEST.number(), stored.start.0 as i64);
            for object in stored.objects.iter().filter(|object| !earlier.objects.contains(object)) {
                self.check_content(partition, object).await;
            }
            earlier = stored;
        }
    }

    /// Compares an object with the model, unless it cannot be downloaded.
    async fn check_content(&self, partition: &Partition, object: &TieredObject) {
        let key = format!("{}/{}", self.prefix_of(partition), object.name());
        let Ok(bytes) = self.cluster.tier.0.get(&key).await else { return };
        let reader = ColdFileReader::of_bytes(&key, bytes).expect("an object is a cold file");
        reader.verify().expect("an object is intact");
        let mut next = object.base;
        while next < object.end {
            match reader.read(next, object.end, object.bytes as usize, ReadMode::Blocking) {
                Ok(Some(ReadOutcome::Chunk(chunk))) if chunk.records > 0 => {
                    partition.observe_batches(
                        Machine::TEST.number(),
                        next.0 as i64,
                        &chunk.batches,
                    );
                    next = chunk.next;
                }
                other => return story::broken(DESCRIBED, format!("{key} has {other:?} at {next}")),
            }
        }
        let model = partition.model.borrow();
        let newest = (object.base.0..object.end.0)
            .filter_map(|offset| model.timestamp_at(offset as i64))
            .max();
        if newest != Some(object.newest.0) {
            story::broken(DESCRIBED, format!("the newest timestamp in {key} is {newest:?}"));
        }
        story::count(CHECKED, 1);
    }

    /// Waits until the leader has applied retention and all deletions to the store, and has uploaded the segments that
    /// are closed on all `nodes`. Then checks that the objects have no gap.
    pub(super) async fn check_objects(&self, partition: &Partition, nodes: &[usize]) {
        let prefix = self.prefix_of(partition);
        let clock_ms = now_ms();
        let deleted = Offset(partition.model.borrow().deletion_requested as u64);
        let attempt = async || {
            let stored = self.list_objects(&prefix).await?;
            // The oldest object may stay even if it is partly expired, or takes the partition over its limit.
            let after_oldest = stored.objects.first().map_or(stored.start, |oldest| oldest.end);
            let is_removal_due = (stored.start.0 as i64) < partition.deleted_by(elapsed())
                || partition.model.borrow().is_retention_due(after_oldest.0 as i64, clock_ms);
            let active_bases = nodes.iter().map(|node| segment_bases(partition, *node).pop());
            let closed_end = active_bases.min().flatten().unwrap_or_default();
            if is_removal_due && !self.has_backups() || stored.first_missing(deleted) < closed_end {
                Err(format!("{prefix} has {stored:?}, and segments are closed up to {closed_end}"))
            } else {
                Ok(stored)
            }
        };
        let stored = self.cluster.retry("objects are uploaded and deleted", attempt).await;
        self.observe_start(partition, Machine::TEST.number(), stored.start.0 as i64);
        if !stored.objects.iter().all(|object| stored.covers(deleted, object)) {
            story::broken(KEPT, format!("{prefix} has {stored:?}"));
        }
    }

    fn prefix_of(&self, partition: &Partition) -> String {
        format!("{}/{}", self.store_prefix.borrow(), partition.index)
    }

    async fn list_objects(&self, prefix: &str) -> Result<StoredOffsets, String> {
        let objects = self.cluster.tier.0.list(prefix).await.map_err(|error| error.to_string())?;
        let mut stored = StoredOffsets::default();
        for object in &objects {
            let name = object.key.rsplit('/').next().unwrap();
            if let Some(start) = name.strip_prefix("start-") {
                stored.start = stored.start.max(Offset(start.parse().unwrap()));
            } else if let Some(object) = TieredObject::parse(name, object.bytes) {
                stored.objects.push(object);
            } else {
                story::broken("the store agrees with the nodes", format!("{prefix} has {name}"));
            }
        }
        stored.objects.retain(|object| object.end > stored.start);
        stored.objects.sort_by_key(|object| object.base);
        Ok(stored)
    }
}

/// Returns the first offsets of the segments on a node's disk, in ascending order.
pub(super) fn segment_bases(partition: &Partition, node: usize) -> Vec<Offset> {
    let directory = Machine::new(node)
        .directory()
        .join(format!("data/partitions/{}/{}", partition.topic, partition.index));
    let base_of = |file: std::fs::DirEntry| {
        file.file_name().to_str()?.strip_suffix(".store")?.parse().ok().map(Offset)
    };
    let mut bases: Vec<_> = unobserved(|| {
        std::fs::read_dir(real_path(&directory))
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(base_of)
            .collect()
    });
    bases.sort();
    bases
}
