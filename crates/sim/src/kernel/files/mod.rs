//! Simulated files. Real files in the working directory act as the page cache, and are never really synced. Each change
//! below a machine's directory is also recorded on its [`SimulatedDisk`], which tracks what survives a power cut.
//!
//! Writes through a memory mapping cannot be observed, so `msync` is not supported.

mod content;
mod disk;
pub(crate) mod metadata;
pub(crate) mod space;

use super::call::SyscallDeadline;
use super::rng::KernelRng;
use super::{Kernel, error, fatal, threads, with};
use crate::{Machine, boundary};
use content::UnsyncedFileEdit;
use disk::{DirectoryEntryKey, Inode, SimulatedDisk};
use std::collections::BTreeMap;
use std::path::{Component, Path};
use std::time::Duration;

/// The name of the working directory inside a simulation. Its real name differs from run to run.
pub(crate) const ROOT: &str = "/simulation";
const CACHE_MISS_ONE_IN: u32 = 10;
/// The interval at which a blocked sync or read checks whether its stalled disk has recovered.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The effect of a power cut on unsynced changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerCutDataLoss {
    /// All unsynced changes are lost.
    Lost,
    /// Each sector, length change and name change randomly survives or is lost.
    Torn,
}

/// A fault that is injected into a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimulatedDiskFault {
    /// No file can be created or grow.
    Full,
    /// Writes and syncs randomly fail with `EIO`. The changes that a failed sync should have covered stay unsynced.
    Failing {
        /// One in this many writes and syncs fails. With 1, all fail.
        one_in: u32,
    },
}

/// A path, relative to the descriptor of a directory or to `AT_FDCWD`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirRelativePath<'a> {
    pub(crate) directory: i32,
    pub(crate) path: &'a Path,
}

/// A change that a successful system call made to the real files.
pub(crate) enum FileSystemChange<'a> {
    Opened { descriptor: i32, name: DirRelativePath<'a>, flags: i32 },
    Duplicated { descriptor: i32, copy: i32 },
    Closed { descriptor: i32 },
    Wrote { descriptor: i32, at: usize, bytes: Vec<u8> },
    Resized { descriptor: i32, length: usize },
    MadeDirectory(DirRelativePath<'a>),
    Removed(DirRelativePath<'a>),
    Renamed { from: DirRelativePath<'a>, to: DirRelativePath<'a> },
    Linked { from: DirRelativePath<'a>, to: DirRelativePath<'a> },
}

#[derive(Debug, Clone, Copy)]
struct OpenFile {
    /// The machine that owns the descriptor. The descriptor is closed when that machine is killed.
    owner: Machine,
    /// The simulated machine that owns the file, and the file's inode. `None` if the file is not on a simulated disk.
    location: Option<(Machine, Inode)>,
}

#[derive(Default)]
pub(crate) struct SimulatedFileSystem {
    disks: BTreeMap<Machine, SimulatedDisk>,
    open: BTreeMap<i32, OpenFile>,
}

impl SimulatedFileSystem {
    /// Gives the machine an empty disk, unless it has one.
    pub(crate) fn mount(&mut self, machine: Machine) {
        self.disks.entry(machine).or_insert_with(|| {
            expect_io_success(std::fs::create_dir(machine.directory_name()));
            SimulatedDisk::new()
        });
    }

    pub(crate) fn wipe(&mut self, machine: Machine) {
        self.unmount(machine);
        self.mount(machine);
    }

    /// Simulates a power cut by replacing the machine's real files with the state that survives on its disk.
    pub(crate) fn cut_power(
        &mut self,
        machine: Machine,
        cut: PowerCutDataLoss,
        rng: &mut KernelRng,
    ) {
        let Some(mut old) = self.unmount(machine) else { return };
        old.cut_power(cut, rng);
        let mut new = SimulatedDisk::new();
        expect_io_success(old.restore(
            SimulatedDisk::ROOT_INODE,
            machine.directory_name().as_ref(),
            (&mut new, SimulatedDisk::ROOT_INODE),
        ));
        self.disks.insert(machine, new);
    }

    fn unmount(&mut self, machine: Machine) -> Option<SimulatedDisk> {
        let disk = self.disks.remove(&machine)?;
        expect_io_success(std::fs::remove_dir_all(machine.directory_name()));
        for file in self.open.values_mut() {
            file.location.take_if(|(on, _)| *on == machine);
        }
        Some(disk)
    }

    pub(super) fn close_all(&mut self, machine: Machine) {
        for (descriptor, _) in self.open.extract_if(.., |_, file| file.owner == machine) {
            boundary::close(descriptor);
        }
    }

    /// Resolves a path to its machine and inode, if it is on a machine's disk.
    fn locate(&self, name: DirRelativePath<'_>) -> Option<(Machine, Inode)> {
        let mut parts = name.path.components().filter(|part| *part != Component::CurDir);
        let (machine, top) = match name.directory {
            libc::AT_FDCWD => {
                let first = parts.next()?.as_os_str();
                (
                    *self.disks.keys().find(|it| first == it.directory_name().as_str())?,
                    SimulatedDisk::ROOT_INODE,
                )
            }
            descriptor => self.open.get(&descriptor)?.location?,
        };
        let step = |inode, part| match part {
            Component::Normal(name) => self.disks[&machine].find(&(inode, name.to_owned())),
            _ => fatal(&format!("the path {} is not simulated", name.path.display())),
        };
        Some((machine, parts.try_fold(top, step)?))
    }

    /// Resolves a path to its directory entry, if the parent directory is on a machine's disk.
    fn entry(&self, name: DirRelativePath<'_>) -> Option<(Machine, DirectoryEntryKey)> {
        let (machine, parent) =
            self.locate(DirRelativePath { path: name.path.parent()?, ..name })?;
        Some((machine, (parent, name.path.file_name()?.to_owned())))
    }

    fn create(
        &mut self,
        name: DirRelativePath<'_>,
        is_directory: bool,
    ) -> Option<(Machine, Inode)> {
        let (machine, entry) = self.entry(name)?;
        Some((machine, self.disks.get_mut(&machine)?.create(entry, is_directory)))
    }

    fn change_name(
        &mut self,
        from: DirRelativePath<'_>,
        is_removed: bool,
        to: Option<DirRelativePath<'_>>,
    ) {
        let source = self.locate(from);
        let added = to.and_then(|to| self.entry(to));
        if to.is_some() && source.map(|it| it.0) != added.as_ref().map(|it| it.0) {
            fatal(&format!("moving {} to another disk is not simulated", from.path.display()));
        }
        let removed = if is_removed { self.entry(from) } else { None };
        if let Some((machine, inode)) = source
            && let Some(disk) = self.disks.get_mut(&machine)
        {
            disk.change_name(inode, removed.map(|it| it.1), added.map(|it| it.1));
        }
    }

    fn on_disk(&mut self, descriptor: i32, work: impl FnOnce(&mut SimulatedDisk, Inode)) {
        if let Some((machine, inode)) = self.open.get(&descriptor).and_then(|file| file.location)
            && let Some(disk) = self.disks.get_mut(&machine)
        {
            work(disk, inode);
        }
    }

    fn edit(&mut self, descriptor: i32, edit: UnsyncedFileEdit) {
        self.on_disk(descriptor, |disk, inode| disk.edit(inode, edit));
    }
}

impl Kernel {
    pub(crate) fn record(&mut self, change: FileSystemChange<'_>) {
        let files = &mut self.files;
        let owner = self.threads.machine();
        match change {
            FileSystemChange::Opened { descriptor, name, flags } => {
                let location = match flags & libc::O_TMPFILE {
                    libc::O_TMPFILE => None,
                    _ => files.locate(name).or_else(|| files.create(name, false)),
                };
                files.open.insert(descriptor, OpenFile { owner, location });
                if flags & libc::O_TRUNC != 0 {
                    files.edit(descriptor, UnsyncedFileEdit::Resize(0));
                }
            }
            FileSystemChange::Duplicated { descriptor, copy } => {
                let location = files.open.get(&descriptor).and_then(|file| file.location);
                files.open.insert(copy, OpenFile { owner, location });
            }
            FileSystemChange::Closed { descriptor } => drop(files.open.remove(&descriptor)),
            FileSystemChange::Wrote { bytes, .. } if bytes.is_empty() => {}
            FileSystemChange::Wrote { descriptor, at, bytes } => {
                self.trace.record_bytes(&bytes);
                files.edit(descriptor, UnsyncedFileEdit::Write { at, bytes });
            }
            FileSystemChange::Resized { descriptor, length } => {
                files.edit(descriptor, UnsyncedFileEdit::Resize(length))
            }
            FileSystemChange::MadeDirectory(name) => drop(files.create(name, true)),
            FileSystemChange::Removed(name) => files.change_name(name, true, None),
            FileSystemChange::Renamed { from, to } => {
                files.change_name(from, true, Some(to));
                let machine = self.machine(owner);
                if machine.renames_until_pause == 1 {
                    machine.disk_steps_until_pause = 1;
                }
                machine.renames_until_pause = machine.renames_until_pause.saturating_sub(1);
            }
            FileSystemChange::Linked { from, to } => files.change_name(from, false, Some(to)),
        }
    }

    /// Counts a sync or rename towards a pause that `Machine::pause_at_disk_step` has planned. Returns whether the
    /// running thread's machine is now paused.
    fn count_disk_step(&mut self) -> bool {
        let machine = self.machine(self.threads.machine());
        machine.is_paused |= machine.disk_steps_until_pause == 1;
        machine.disk_steps_until_pause = machine.disk_steps_until_pause.saturating_sub(1);
        machine.is_paused
    }
}

/// Simulates `fsync` or `fdatasync`. Time passes both before and after the changes become durable, so that a power cut
/// can happen at either point.
pub(crate) fn sync(descriptor: i32) -> i64 {
    let (before, after) = with(|kernel| {
        kernel.count_disk_step();
        let max = kernel.timing.sync_max + kernel.machine(kernel.threads.machine()).disk_delay_max;
        (kernel.rng.up_to(max * 3 / 4), kernel.rng.up_to(max / 4))
    });
    threads::sleep(SyscallDeadline::After(before));
    while with(|kernel| kernel.machine(kernel.threads.machine()).is_disk_stalled) {
        threads::sleep(SyscallDeadline::After(STALL_POLL_INTERVAL));
    }
    if is_failing() {
        return error(libc::EIO);
    }
    with(|kernel| kernel.files.on_disk(descriptor, SimulatedDisk::sync));
    threads::sleep(SyscallDeadline::After(after));
    0
}

/// Whether the running thread's next write or sync fails.
pub(crate) fn is_failing() -> bool {
    with(|kernel| match kernel.machine(kernel.threads.machine()).disk_fault {
        Some(SimulatedDiskFault::Failing { one_in }) => kernel.rng.one_in(one_in),
        Some(SimulatedDiskFault::Full) | None => false,
    })
}

pub(crate) fn before_rename() {
    if with(Kernel::count_disk_step) {
        threads::yield_thread();
    }
}

/// Randomly decides whether a non-blocking read misses the page cache.
pub(crate) fn is_cache_miss() -> bool {
    with(|kernel| {
        kernel.machine(kernel.threads.machine()).are_reads_stalled
            || kernel.rng.one_in(CACHE_MISS_ONE_IN)
    })
}

/// Blocks the running thread for as long as its machine's reads are stalled.
pub(crate) fn before_read() {
    let must_wait = |kernel: &mut Kernel| {
        let machine = kernel.machine(kernel.threads.machine());
        machine.has_blocked_read |= machine.are_reads_stalled;
        machine.are_reads_stalled
    };
    while with(must_wait) {
        threads::sleep(SyscallDeadline::After(STALL_POLL_INTERVAL));
    }
}

fn expect_io_success(outcome: std::io::Result<()>) {
    outcome.unwrap_or_else(|error| fatal(&format!("cannot change a machine's files: {error}")));
}
