//! The free space of a disk whose size is limited. Only the contents of files use space, in whole blocks.

use super::SimulatedDiskFault;
use crate::Machine;
use crate::kernel::{Kernel, with};
use std::ops::Range;

pub(super) const BLOCK_BYTES: u64 = 4096;

impl Kernel {
    pub(crate) fn set_free_space(&mut self, machine: Machine, bytes: Option<u64>) {
        let used = self.used_blocks(machine);
        self.machine(machine).disk_blocks = bytes.map(|bytes| used + bytes / BLOCK_BYTES);
    }

    fn used_blocks(&self, machine: Machine) -> u64 {
        let Some(disk) = self.files.disks.get(&machine) else { return 0 };
        disk.file_lengths().map(|length| (length as u64).div_ceil(BLOCK_BYTES)).sum()
    }

    fn has_full_disk_fault(&mut self) -> bool {
        self.machine(self.threads.machine()).disk_fault == Some(SimulatedDiskFault::Full)
    }
}

/// Returns the total and the unused blocks of the running thread's disk, if a test has set its reported size.
pub(super) fn reported_blocks() -> Option<(u64, u64)> {
    with(|kernel| {
        let machine = kernel.threads.machine();
        let total = kernel.machine(machine).reported_disk_bytes? / BLOCK_BYTES;
        Some((total, total.saturating_sub(kernel.used_blocks(machine))))
    })
}

/// Returns the free blocks on the running thread's machine, or `None` if its disk has no limit.
pub(super) fn free_blocks() -> Option<u64> {
    with(|kernel| {
        if kernel.has_full_disk_fault() {
            return Some(0);
        }
        let machine = kernel.threads.machine();
        let blocks = kernel.machine(machine).disk_blocks?;
        let used = kernel.used_blocks(machine);
        // Holes, and files that a power cut brings back, are never rejected. They must not leave a debt that would
        // swallow the space that is freed next.
        let blocks = blocks.max(used);
        kernel.machine(machine).disk_blocks = Some(blocks);
        Some(blocks - used)
    })
}

/// Returns whether the running thread's disk lacks the space for a call. `growth` returns the range of bytes by which
/// the call would extend its file.
pub(crate) fn lacks_room(growth: impl FnOnce() -> Range<i64>) -> bool {
    let is_limited = with(|kernel| kernel.machine(kernel.threads.machine()).disk_blocks.is_some());
    if with(Kernel::has_full_disk_fault) {
        return !growth().is_empty();
    }
    if !is_limited {
        return false;
    }
    let Range { start, end } = growth();
    let blocks = |bytes: i64| (bytes as u64).div_ceil(BLOCK_BYTES);
    let needed = blocks(end).saturating_sub(blocks(start));
    needed > 0 && free_blocks().is_some_and(|free| free < needed)
}
