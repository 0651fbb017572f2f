//! The zones and disk sizes of a cluster's machines.

use crate::agreement::FIRST_STANDALONE_MACHINE;
use crate::plan::pick;
use duramen::testing::Chance;

/// The node label that names a node's zone.
pub const ZONE_LABEL: &str = "rack";
/// The number of machines that can be members of the cluster. They are numbered from 1.
const MACHINES: usize = FIRST_STANDALONE_MACHINE - 1;
const ZONES: [char; 3] = ['a', 'b', 'c'];
const DISK_SIZES_MIB: [u64; 3] = [512, 2048, 16_384];

/// By default, each machine has a zone of its own, and all disks are equal.
#[derive(Debug, Clone, Copy, Default)]
pub struct Layout {
    zones: Option<[char; MACHINES]>,
    disks_mib: Option<[u64; MACHINES]>,
}

impl Layout {
    /// Draws unequal disks in three zones, or sometimes in two. Each zone gets one of the first `nodes` machines. With
    /// `is_even`, the zones' shares of those machines differ by at most one.
    pub fn draw(chance: &mut Chance, nodes: usize, is_even: bool) -> Self {
        let names = &ZONES[..pick(chance, &[2, 3, 3, 3, 3, 3])];
        let mut zones = std::array::from_fn(|index| {
            if is_even || index < names.len() {
                names[index % names.len()]
            } else {
                pick(chance, names)
            }
        });
        // Nodes join in any order, so the first replicas may share a zone.
        for index in 1..nodes.min(MACHINES) {
            zones.swap(index, chance.below(index as u64 + 1) as usize);
        }
        let disks_mib = std::array::from_fn(|_| pick(chance, &DISK_SIZES_MIB));
        Self { zones: Some(zones), disks_mib: Some(disks_mib) }
    }

    /// Assigns the machines to three zones in turn.
    pub fn in_three_zones() -> Self {
        Self {
            zones: Some(std::array::from_fn(|index| ZONES[index % ZONES.len()])),
            disks_mib: None,
        }
    }

    pub fn has_shared_zones(&self) -> bool {
        self.zones.is_some()
    }

    pub fn zone_of(&self, machine: usize) -> String {
        match self.zones.and_then(|zones| zones.get(machine - 1).copied()) {
            Some(zone) => format!("zone-{zone}"),
            None => format!("rack-{machine}"),
        }
    }

    pub fn disk_bytes_of(&self, machine: usize) -> Option<u64> {
        Some(self.disks_mib?.get(machine - 1)? << 20)
    }
}
