//! The planner's measures of bytes: how large each partition is, whether it fits on a node, and how much it burdens
//! that node.
//!
//! *Large* partitions are placed by bytes. The others hold little data even together, and are placed so that the nodes
//! have even numbers of replicas. No partition is moved for both reasons, so the two never undo each other's moves.

use crate::cluster::balance::Tolerance;
use crate::cluster::catalogue::{Catalogue, ReplicaState};
use crate::cluster::view::{ClusterSnapshot, NodeStatusReport, Room};
use duramen_model::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The size below which a partition is never large.
const LARGE_BYTES_MIN: u64 = 1 << 20;
/// The smallest partitions are not large either, as long as they together hold at most this share of all bytes.
const SMALL_SHARE_MAX: f64 = 0.02;
/// The share of a node's capacity beyond which it gets a replica only if the partition would otherwise lack one.
pub(super) const FILL_MAX: f64 = 0.9;
/// The share of a node's capacity beyond which it takes no small partition from an emptier node.
const FILL_BY_COUNT_MAX: f64 = 0.5;
/// The pressure that a node has from holding the average number of bytes, whatever its capacity. This makes nearly empty
/// disks get equal bytes, and hence equal traffic, while fuller disks get bytes in proportion to their capacity.
const AVERAGE_BYTES_PRESSURE: f64 = 0.02;
/// The factor by which the pressures of two nodes must differ for balancing to start.
const START_RATIO: f64 = 1.1;
/// The factor by which the pressures of two nodes must differ for balancing to continue.
const CONTINUE_RATIO: f64 = 1.05;
/// Balancing starts only if two nodes also differ by this many bytes, or by [`START_PRESSURE_GAP`].
const START_BYTES_GAP: f64 = (64 << 20) as f64;
const START_PRESSURE_GAP: f64 = 0.05;

/// The size of one replica of a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartitionSize {
    /// The reported size. If there is none, the partition is assumed to be of average size.
    pub bytes: u64,
    pub is_large: bool,
    /// Whether the size is only assumed, although the nodes report sizes. Balancing leaves such a partition alone.
    pub is_awaited: bool,
}

pub(super) struct PartitionSizes {
    reported: BTreeMap<GroupId, u64>,
    average_bytes: u64,
    /// The size from which a partition is large.
    large_from_bytes: u64,
    /// The bytes of each active node if all held the same.
    bytes_per_node: f64,
}

impl PartitionSizes {
    pub fn of(catalogue: &Catalogue, snapshot: &ClusterSnapshot) -> Self {
        let goals = catalogue.replica_goals();
        let mut reported = BTreeMap::new();
        let mut replicated_bytes = 0.0;
        for (group, _, topic, placement) in catalogue.partitions() {
            if let Some(bytes) = snapshot.partition_bytes(group, placement) {
                reported.insert(group, bytes);
                replicated_bytes += bytes as f64 * goals.of(topic) as f64;
            }
        }
        let mut ascending: Vec<u64> = reported.values().copied().collect();
        ascending.sort_unstable();
        let total_bytes: f64 = ascending.iter().map(|bytes| *bytes as f64).sum();
        let mut smaller_bytes = 0.0;
        let first_large = ascending.iter().copied().find(|bytes| {
            smaller_bytes += *bytes as f64;
            smaller_bytes > total_bytes * SMALL_SHARE_MAX
        });
        Self {
            reported,
            average_bytes: (total_bytes / ascending.len().max(1) as f64) as u64,
            large_from_bytes: first_large.unwrap_or(0).max(LARGE_BYTES_MIN),
            bytes_per_node: replicated_bytes / catalogue.active_nodes().count().max(1) as f64,
        }
    }

    pub fn get(&self, group: GroupId) -> PartitionSize {
        let reported = self.reported.get(&group).copied();
        PartitionSize {
            bytes: reported.unwrap_or(self.average_bytes),
            is_large: reported.is_some_and(|bytes| bytes >= self.large_from_bytes),
            is_awaited: reported.is_none(),
        }
    }
}

/// The bytes on one node, once the copies under way have ended.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DiskLoad {
    /// The node's capacity, or `None` until the node has reported it.
    capacity_bytes: Option<f64>,
    /// The size of all replicas, including those that are leaving but not deleted yet.
    used_bytes: f64,
    /// The size of the large replicas that stay.
    large_bytes: f64,
    pressure_per_byte: f64,
}

impl DiskLoad {
    fn fill_with(&self, bytes: u64) -> f64 {
        self.capacity_bytes.map_or(f64::INFINITY, |all| (self.used_bytes + bytes as f64) / all)
    }

    pub fn room_for(&self, bytes: u64) -> Room {
        let fill = self.fill_with(bytes);
        let is_negligible = bytes == 0 || self.capacity_bytes.is_none() && bytes < LARGE_BYTES_MIN;
        if fill <= FILL_MAX {
            Room::Ample
        } else if fill < 1.0 || is_negligible {
            Room::Tight
        } else {
            Room::Lacking
        }
    }

    fn is_nearly_full(&self) -> bool {
        self.capacity_bytes.is_some() && self.fill_with(0) > FILL_MAX
    }

    /// Returns whether a small partition may move here from `source` only to even out the numbers of replicas.
    pub fn accepts_small(&self, bytes: u64, source: &Self) -> bool {
        self.fill_with(bytes) <= FILL_BY_COUNT_MAX.max(source.fill_with(0))
    }

    /// Returns the node's pressure, which is roughly its fill, when half of a new replica has arrived.
    ///
    /// Moves compare the two nodes at that halfway point, which is the same for the move back. So at most one of the
    /// two directions is an improvement.
    pub fn pressure_adding(&self, size: PartitionSize) -> u64 {
        self.pressure_with(size, 0.5)
    }

    /// Returns the node's pressure when half of one of its replicas has left.
    pub fn pressure_removing(&self, size: PartitionSize) -> u64 {
        self.pressure_with(size, -0.5)
    }

    /// Returns a pressure in [`PRESSURE_UNIT`]s. It is 0 for a small partition, so that other measures decide.
    fn pressure_with(&self, size: PartitionSize, share: f64) -> u64 {
        if !size.is_large {
            return 0;
        }
        let bytes = self.large_bytes + share * size.bytes as f64;
        (bytes * self.pressure_per_byte / PRESSURE_UNIT) as u64
    }

    /// Returns how much moving a large replica to `target` evens out the two nodes, if the move is worth making.
    pub fn gain_of_move(
        &self,
        size: PartitionSize,
        target: &Self,
        tolerance: Tolerance,
    ) -> Option<u128> {
        let here = self.pressure_removing(size);
        let there = target.pressure_adding(size);
        let gap = here.checked_sub(there)?;
        let ratio = here as f64 / there as f64;
        let gap_min = START_PRESSURE_GAP.min(START_BYTES_GAP * self.pressure_per_byte);
        let is_worthwhile = match tolerance {
            Tolerance::Margin => ratio > START_RATIO && gap as f64 * PRESSURE_UNIT > gap_min,
            Tolerance::Even => ratio > CONTINUE_RATIO,
        };
        is_worthwhile.then(|| u128::from(gap) * u128::from(size.bytes))
    }
}

/// The resolution of pressures, which are integers so that they can be sorted.
const PRESSURE_UNIT: f64 = 1e-9;

pub(super) struct DiskLoads(BTreeMap<NodeId, DiskLoad>);

impl DiskLoads {
    pub fn of(catalogue: &Catalogue, snapshot: &ClusterSnapshot, sizes: &PartitionSizes) -> Self {
        let of_average = AVERAGE_BYTES_PRESSURE / sizes.bytes_per_node.max(1.0);
        let empty = snapshot.members().map(|(id, view)| {
            let capacity_bytes = view.capacity_bytes().map(|bytes| bytes.max(1) as f64);
            let pressure_per_byte = capacity_bytes.map_or(0.0, f64::recip) + of_average;
            (id, DiskLoad { capacity_bytes, pressure_per_byte, ..DiskLoad::default() })
        });
        let mut loads: BTreeMap<_, _> = empty.collect();
        for (group, .., placement) in catalogue.partitions() {
            let size = sizes.get(group);
            for replica in &placement.replicas {
                let Some(load) = loads.get_mut(&replica.id.node()) else { continue };
                // A capacity already excludes the files of replicas whose size was not reported.
                if !size.is_awaited || replica.state == ReplicaState::Joining {
                    load.used_bytes += size.bytes as f64;
                }
                if size.is_large && replica.state != ReplicaState::Leaving {
                    load.large_bytes += size.bytes as f64;
                }
            }
        }
        Self(loads)
    }

    pub fn get(&self, node: NodeId) -> DiskLoad {
        self.0.get(&node).copied().unwrap_or_default()
    }
}

/// Returns the active nodes that are fuller than [`FILL_MAX`], once the copies under way have ended.
pub(super) fn nearly_full_nodes(
    catalogue: &Catalogue,
    snapshot: &ClusterSnapshot,
) -> BTreeSet<NodeId> {
    // This runs for each new topic, so it looks up and sorts the partitions' sizes only if some node may qualify.
    let mut replicas = catalogue.partitions().flat_map(|(.., placement)| &placement.replicas);
    let has_copies = replicas.any(|replica| replica.state == ReplicaState::Joining);
    let mut reports = snapshot.members().filter_map(|(_, view)| view.status.as_deref());
    if !has_copies && !reports.any(reports_nearly_full) {
        return BTreeSet::new();
    }
    let disks = DiskLoads::of(catalogue, snapshot, &PartitionSizes::of(catalogue, snapshot));
    let active = catalogue.active_nodes().map(|(id, _)| id);
    active.filter(|id| disks.get(*id).is_nearly_full()).collect()
}

fn reports_nearly_full(report: &NodeStatusReport) -> bool {
    let sizes = report.replicas.values().filter_map(|replica| replica.bytes);
    let used_bytes: f64 = sizes.map(|bytes| bytes as f64).sum();
    report.capacity_bytes.is_some_and(|capacity| used_bytes > FILL_MAX * capacity as f64)
}
