//! The faults that can be injected into a simulated disk.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A kind of file system operation. The simulated disk counts the calls of each kind, and can make them fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum DiskCall {
    /// `create_dir_all`.
    CreateDir,
    /// `open`.
    Open,
    /// `create_new`.
    Create,
    /// `rename`. The call is attributed to the old path.
    Rename,
    /// `remove`.
    Remove,
    /// `sync_dir`. The call is attributed to the directory's path.
    SyncDir,
    /// `read_at` and `read_cached_at`.
    Read,
    /// `write_at`.
    Write,
    /// `sync_data`.
    Sync,
    /// `set_len`.
    SetLen,
    /// `allocate`.
    Allocate,
    /// `map`.
    Map,
    /// A write to a memory mapping, which cannot be made to fail.
    MapStore,
    /// `Map::sync`.
    MapSync,
}

impl DiskCall {
    /// Returns whether the call modifies the disk, and can therefore affect which data survives a crash.
    pub(super) const fn is_mutation(self) -> bool {
        !matches!(self, Self::Open | Self::Read | Self::Map)
    }
}

/// The error that a failing call returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Errno {
    /// `EIO`: the device failed.
    Io,
    /// `ENOSPC`: the file system is full.
    NoSpace,
    /// `EROFS`: the file system went read-only, as ext4 does after an error.
    ReadOnly,
}

impl From<Errno> for io::Error {
    fn from(errno: Errno) -> Self {
        match errno {
            Errno::Io => rustix::io::Errno::IO.into(),
            Errno::NoSpace => rustix::io::Errno::NOSPC.into(),
            Errno::ReadOnly => rustix::io::Errno::ROFS.into(),
        }
    }
}

/// An injected fault that makes selected calls to the simulated disk fail. Calls are counted from the moment at which
/// the fault is injected.
#[derive(Debug, Clone)]
pub struct Fault {
    call: DiskCall,
    errno: Errno,
    /// Which of the matching calls fail, by their ordinal number. The first matching call has the number 1.
    calls: Range<u64>,
    file: Option<PathBuf>,
    seen: u64,
}

impl Fault {
    /// Creates a fault that fails every call of the given kind with `EIO`. Use `during` and `on` to restrict it.
    pub fn every(call: DiskCall) -> Self {
        Self { call, errno: Errno::Io, calls: 1..u64::MAX, file: None, seen: 0 }
    }

    /// Fails the `n`-th call from now, counted from 1.
    pub fn nth(call: DiskCall, n: u64) -> Self {
        Self::every(call).during(n..n + 1)
    }

    /// Restricts the fault to the calls in this range, counted from 1.
    #[must_use]
    pub fn during(self, calls: Range<u64>) -> Self {
        Self { calls, ..self }
    }

    /// Fails with `errno` instead of `EIO`.
    #[must_use]
    pub fn with(self, errno: Errno) -> Self {
        Self { errno, ..self }
    }

    /// Restricts the fault to files and directories whose path ends with `file` (whole components).
    #[must_use]
    pub fn on(self, file: impl Into<PathBuf>) -> Self {
        Self { file: Some(file.into()), ..self }
    }

    /// Counts the call if it matches this fault, and returns the error to inject if the call should fail.
    pub(super) fn error_for_call(&mut self, call: DiskCall, path: &Path) -> Option<Errno> {
        let matches = self.file.as_ref().is_none_or(|file| path.ends_with(file));
        if call != self.call || !matches {
            return None;
        }
        self.seen += 1;
        self.calls.contains(&self.seen).then_some(self.errno)
    }
}

/// The effect of reading a damaged range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadDamage {
    /// The read fails.
    Fail(Errno),
    /// The read succeeds; each byte of the range has this bit inverted.
    FlipBit(u8),
}

/// A damaged range of a file.
#[derive(Debug, Clone)]
pub(super) struct DamagedFileRange {
    pub(super) file: PathBuf,
    pub(super) range: Range<u64>,
    pub(super) damage: ReadDamage,
}

impl DamagedFileRange {
    /// Simulates this damage for a read that began at file position `at`, if the read overlaps the damaged range.
    pub(super) fn apply_damage(
        &self,
        path: &Path,
        at: u64,
        buffer: &mut [u8],
    ) -> Result<(), Errno> {
        let end = at + buffer.len() as u64;
        let from = self.range.start.max(at);
        let to = self.range.end.min(end);
        if !path.ends_with(&self.file) || from >= to {
            return Ok(());
        }
        match self.damage {
            ReadDamage::Fail(errno) => Err(errno),
            ReadDamage::FlipBit(bit) => {
                for byte in &mut buffer[(from - at) as usize..(to - at) as usize] {
                    *byte ^= 1 << bit;
                }
                Ok(())
            }
        }
    }
}
