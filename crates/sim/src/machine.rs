//! The simulated machines, and the faults that a test can inject into them.

use crate::boundary::unobserved;
use crate::kernel::files::{PowerCutDataLoss, ROOT, SimulatedDiskFault};
use crate::kernel::net::LimitedLink;
use crate::kernel::{self, Kernel};
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

/// A simulated machine with its own threads, IP address, wall clock and disk. A new thread belongs to the same machine
/// as the thread that spawned it.
///
/// All machines share the process's statics and heap. A killed thread never releases its locks, so a test must not
/// touch any object that a killed machine has used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Machine(u8);

impl Machine {
    /// The machine on which a test begins.
    pub const TEST: Self = Self(0);
    pub(crate) const COUNT: usize = 16;

    /// Returns the machine with this number.
    ///
    /// # Panics
    /// Panics if `number` is above 15.
    pub const fn new(number: usize) -> Self {
        assert!(number < Self::COUNT, "there are 16 machines");
        Self(number as u8)
    }

    /// Returns the machine on which the calling thread runs.
    pub fn current() -> Self {
        with_kernel_mut(|kernel| kernel.threads.machine())
    }

    /// Returns the machine's number.
    pub const fn number(self) -> usize {
        self.0 as usize
    }

    /// Returns the address at which other machines reach this one. All other loopback addresses are private to each
    /// machine.
    pub const fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 1, self.0)
    }

    pub(crate) fn at(address: Ipv4Addr) -> Option<Self> {
        let [127, 0, 1, number] = address.octets() else { return None };
        (usize::from(number) < Self::COUNT).then_some(Self(number))
    }

    /// Returns the directory that represents the machine's disk. It is created when the machine's first thread starts.
    pub fn directory(self) -> PathBuf {
        Path::new(ROOT).join(self.directory_name())
    }

    pub(crate) fn directory_name(self) -> String {
        format!("m{}", self.0)
    }

    /// Powers the machine on, if it is off, and starts a thread on it.
    pub fn spawn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let home = with_kernel_mut(|kernel| {
            kernel.machine(self).is_off = false;
            kernel.files.mount(self);
            kernel.threads.move_running_to(self)
        });
        let thread = std::thread::spawn(work);
        with_kernel_mut(|kernel| kernel.threads.move_running_to(home));
        thread
    }

    /// Kills the machine like `kill -9`: its threads never run again, no destructor runs, and its descriptors are
    /// closed.
    pub fn kill(self) {
        with_kernel_mut(|kernel| kernel.kill(self));
    }

    /// Simulates a power cut. This is like [`Machine::kill`], but the machine's TCP peers are not notified, and file
    /// changes that were not synced may be lost.
    pub fn cut_power(self, cut: PowerCutDataLoss) {
        with_kernel_mut(|kernel| {
            kernel.machine(self).is_off = true;
            kernel.kill(self);
            kernel.files.cut_power(self, cut, &mut kernel.rng);
        });
    }

    /// Kills the machine, and gives it an empty disk.
    pub fn wipe(self) {
        with_kernel_mut(|kernel| {
            kernel.kill(self);
            kernel.files.wipe(self);
        });
    }

    /// Pauses the machine like `SIGSTOP`: its threads are not scheduled, but its sockets still accept connections and
    /// bytes.
    pub fn pause(self) {
        with_kernel_mut(|kernel| kernel.machine(self).is_paused = true);
    }

    /// Pauses the machine at its `count`-th disk step from now, so that a test can crash it there. A disk step is a
    /// file sync or a rename. The machine pauses during a sync, or just before a rename.
    pub fn pause_at_disk_step(self, count: u32) {
        with_kernel_mut(|kernel| kernel.machine(self).disk_steps_until_pause = count);
    }

    /// Schedules a pause: the machine performs `count` more file renames, and then pauses at its next sync or rename.
    pub fn pause_after_rename(self, count: u32) {
        with_kernel_mut(|kernel| kernel.machine(self).renames_until_pause = count);
    }

    /// Returns whether the machine is paused.
    pub fn is_paused(self) -> bool {
        with_kernel_mut(|kernel| kernel.machine(self).is_paused)
    }

    /// Resumes a paused machine, and cancels any planned pause.
    pub fn resume(self) {
        with_kernel_mut(|kernel| kernel.machine(self).resume());
    }

    /// Sets how far the machine's wall clock is ahead of the true time.
    pub fn set_clock_offset(self, offset_ms: i64) {
        with_kernel_mut(|kernel| kernel.machine(self).clock_offset_ns = offset_ms * 1_000_000);
    }

    /// Adds a random delay of up to `delay_max` to each of the machine's disk syncs.
    pub fn set_disk_delay(self, delay_max: Duration) {
        with_kernel_mut(|kernel| kernel.machine(self).disk_delay_max = delay_max);
    }

    /// Makes all of the machine's disk syncs hang if `is_stalled` is true, and lets them continue otherwise.
    pub fn set_disk_stalled(self, is_stalled: bool) {
        with_kernel_mut(|kernel| kernel.machine(self).is_disk_stalled = is_stalled);
    }

    /// Makes the machine's positional file reads miss the page cache and hang if `is_stalled` is true, and lets them
    /// continue otherwise. Writes and syncs keep working.
    pub fn set_reads_stalled(self, is_stalled: bool) {
        with_kernel_mut(|kernel| {
            let machine = kernel.machine(self);
            machine.are_reads_stalled = is_stalled;
            machine.has_blocked_read = false;
        });
    }

    /// Returns whether a read has blocked since the last call of [`Machine::set_reads_stalled`].
    pub fn has_blocked_read(self) -> bool {
        with_kernel_mut(|kernel| kernel.machine(self).has_blocked_read)
    }

    /// Makes the machine report a disk of this size that holds only its files. Writes are limited only by
    /// [`Machine::set_free_space`].
    pub fn set_reported_disk_size(self, bytes: u64) {
        with_kernel_mut(|kernel| kernel.machine(self).reported_disk_bytes = Some(bytes));
    }

    /// Makes the machine's disk full or failing. `None` clears the fault.
    pub fn set_disk_fault(self, fault: Option<SimulatedDiskFault>) {
        with_kernel_mut(|kernel| kernel.machine(self).disk_fault = fault);
    }

    /// Limits the size of the machine's disk so that `bytes` are free now. Files then use up that space as they grow,
    /// and return it when they shrink or are removed. `None` lifts the limit.
    pub fn set_free_space(self, bytes: Option<u64>) {
        with_kernel_mut(|kernel| kernel.set_free_space(self, bytes));
    }

    /// Adds `delay` to the latency of each packet that this machine sends to `other` from now on.
    pub fn set_link_delay(self, other: Self, delay: Duration) {
        with_kernel_mut(|kernel| kernel.machine(self).link_delays[other.number()] = delay);
    }

    /// Limits the bandwidth of the link from this machine to `other`, in this direction only. All connections and
    /// datagrams share it. `None` lifts the limit.
    pub fn set_bandwidth(self, other: Self, bits_per_second: Option<NonZeroU64>) {
        let link = bits_per_second.map(LimitedLink::new);
        with_kernel_mut(|kernel| kernel.machine(self).limited_links[other.number()] = link);
    }

    /// Drops TCP packets of more than `bytes` from this machine to `other`, and tells the sender nothing. Each such
    /// packet blocks its connection. `None` lifts the limit.
    pub fn set_path_mtu(self, other: Self, bytes: Option<usize>) {
        with_kernel_mut(|kernel| kernel.machine(self).path_mtus[other.number()] = bytes);
    }

    /// Cuts or restores the link from this machine to `other`, in this direction only. While it is cut, TCP data is
    /// delayed and datagrams are lost.
    pub fn set_cut(self, other: Self, is_cut: bool) {
        with_kernel_mut(|kernel| kernel.machine(self).is_cut_from[other.number()] = is_cut);
    }

    /// Resets the machine's connections with other machines, like a firewall that has lost its state.
    pub fn reset_connections(self) {
        with_kernel_mut(|kernel| kernel.reset_connections(self));
    }
}

pub(crate) fn with_kernel_mut<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    unobserved(|| kernel::with(work))
}
