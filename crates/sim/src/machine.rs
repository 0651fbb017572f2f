//! The simulated machines, and the faults that a test can give them.

use crate::boundary::unobserved;
use crate::kernel::files::{DiskTrouble, PowerCut, ROOT};
use crate::kernel::{self, Kernel};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

/// A machine with threads, an address, a wall clock and a disk. A thread belongs to the machine of its creator.
///
/// All machines share the process's statics and heap. A killed thread keeps its locks for ever, so never touch what a
/// killed machine has used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Machine(u8);

impl Machine {
    /// The machine on which a test begins.
    pub const TEST: Self = Self(0);
    pub(crate) const COUNT: usize = 16;

    /// The machine with this number.
    ///
    /// # Panics
    /// Above 15.
    pub const fn new(number: usize) -> Self {
        assert!(number < Self::COUNT, "there are 16 machines");
        Self(number as u8)
    }

    /// Its number.
    pub const fn number(self) -> usize {
        self.0 as usize
    }

    /// The address at which others reach it. All other loopback addresses are private to each machine.
    pub const fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 1, self.0)
    }

    pub(crate) fn at(address: Ipv4Addr) -> Option<Self> {
        let [127, 0, 1, number] = address.octets() else { return None };
        (usize::from(number) < Self::COUNT).then_some(Self(number))
    }

    /// The directory that stands for its disk. It exists once the machine has had a thread.
    pub fn directory(self) -> PathBuf {
        Path::new(ROOT).join(self.directory_name())
    }

    pub(crate) fn directory_name(self) -> String {
        format!("m{}", self.0)
    }

    /// Switches it on, if it is off, and starts a thread on it.
    pub fn spawn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let home = change(|kernel| {
            kernel.machine(self).is_off = false;
            kernel.files.mount(self);
            kernel.threads.move_running_to(self)
        });
        let thread = std::thread::spawn(work);
        change(|kernel| kernel.threads.move_running_to(home));
        thread
    }

    /// As `kill -9`: its threads never run again, no destructor runs, and its descriptors are closed.
    pub fn kill(self) {
        change(|kernel| kernel.kill(self));
    }

    /// As [`Machine::kill`], but its peers hear nothing, and what was not synced may be lost.
    pub fn cut_power(self, cut: PowerCut) {
        change(|kernel| {
            kernel.machine(self).is_off = true;
            kernel.kill(self);
            kernel.files.cut_power(self, cut, &mut kernel.chance);
        });
    }

    /// Kills it, and gives it an empty disk.
    pub fn wipe(self) {
        change(|kernel| {
            kernel.kill(self);
            kernel.files.wipe(self);
        });
    }

    /// As `SIGSTOP`: its threads get no turn, but its sockets still accept connections and bytes.
    pub fn pause(self) {
        change(|kernel| kernel.machine(self).is_paused = true);
    }

    /// Pauses it inside its `count`-th next sync or before that rename, so that a test can end it at that step.
    pub fn pause_at_disk_step(self, count: u32) {
        change(|kernel| kernel.machine(self).disk_steps_until_pause = count);
    }

    /// Pauses it in the first sync or rename after its `count`-th next rename.
    pub fn pause_after_rename(self, count: u32) {
        change(|kernel| kernel.machine(self).renames_until_pause = count);
    }

    /// Whether it is paused.
    pub fn is_paused(self) -> bool {
        change(|kernel| kernel.machine(self).is_paused)
    }

    /// Ends a pause, also one that has not begun yet.
    pub fn resume(self) {
        change(|kernel| kernel.machine(self).resume());
    }

    /// Sets how far its wall clock is ahead of the true time.
    pub fn set_clock_offset(self, offset_ms: i64) {
        change(|kernel| kernel.machine(self).clock_offset_ns = offset_ms * 1_000_000);
    }

    /// Makes each of its syncs take up to this much longer.
    pub fn set_disk_delay(self, delay_max: Duration) {
        change(|kernel| kernel.machine(self).disk_delay_max = delay_max);
    }

    /// Lets all its syncs hang, or lets them go on.
    pub fn set_disk_stalled(self, is_stalled: bool) {
        change(|kernel| kernel.machine(self).is_disk_stalled = is_stalled);
    }

    /// Makes its disk full or failing, or ends that.
    pub fn set_disk_trouble(self, trouble: Option<DiskTrouble>) {
        change(|kernel| kernel.machine(self).disk_trouble = trouble);
    }

    /// Cuts or restores the link from it to `other`, in this direction only. TCP's bytes wait; datagrams are lost.
    pub fn set_cut(self, other: Self, is_cut: bool) {
        change(|kernel| kernel.machine(self).is_cut_from[other.number()] = is_cut);
    }

    /// Resets its connections with other machines, as a firewall does that has lost its state.
    pub fn reset_connections(self) {
        change(|kernel| kernel.reset_connections(self));
    }
}

pub(crate) fn change<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    unobserved(|| kernel::with(work))
}
