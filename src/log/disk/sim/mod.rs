//! An in-memory disk that fails on demand. It can lose or tear unsynced data, flip bits, fill up and stall. It is used
//! to test and benchmark everything that is built on [`Disk`]. The same seed always gives the same crash.
//!
//! The simulation is harsher than most real disks, and never more forgiving. In a torn crash, each unsynced sector and
//! each unsynced directory entry survives or is lost independently. A failed write is half done. A failed sync discards
//! the data and lets the next sync succeed, as ext4 does.

mod fault;
mod hold;
mod image;
mod world;

pub use fault::{DiskCall, Errno, Fault, ReadDamage};
pub use hold::SyncHold;

use super::{Disk, DiskFile, Map};
use fault::DamagedFileRange;
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use world::{FileId, SimFileSystem};

/// The unit that the simulated device writes atomically.
pub const SECTOR_BYTES: u64 = 512;

/// The effect of a crash on unsynced changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashMode {
    /// All unsynced changes survive, as when only the process dies.
    Clean,
    /// No unsynced change survives.
    Lost,
    /// The seed decides separately whether each unsynced sector, file length and directory entry survives.
    Torn,
}

impl CrashMode {
    /// All crash modes, for tests that try each of them.
    pub const ALL: [Self; 3] = [Self::Clean, Self::Lost, Self::Torn];
}

/// A recorded mutating call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The kind of call.
    pub call: DiskCall,
    /// The file or directory.
    pub file: PathBuf,
    /// The affected byte range. It is empty for directory operations, such as a rename.
    pub range: Range<u64>,
}

/// A callback that each `sync_data` calls with the file's path before the sync takes effect. No lock is held meanwhile.
pub type SyncHook = Arc<dyn Fn(&Path) + Send + Sync>;

/// A simulated disk. All clones share the same state.
#[derive(Clone, Default)]
pub struct SimDisk {
    shared: Arc<SimDiskInner>,
}

struct SimDiskInner {
    file_system: Mutex<SimFileSystem>,
    sync_hook: Mutex<Option<SyncHook>>,
    read_hook: Mutex<Option<SyncHook>>,
}

impl Default for SimDiskInner {
    fn default() -> Self {
        Self::of(SimFileSystem::of_capacity(u64::MAX))
    }
}

impl SimDiskInner {
    fn of(file_system: SimFileSystem) -> Self {
        Self {
            file_system: Mutex::new(file_system),
            sync_hook: Mutex::new(None),
            read_hook: Mutex::new(None),
        }
    }

    fn file_system(&self) -> MutexGuard<'_, SimFileSystem> {
        // Ignore lock poisoning. It only means that a test assertion failed, and the test's clean-up should still run.
        self.file_system.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn read_hook(&self) -> MutexGuard<'_, Option<SyncHook>> {
        self.read_hook.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn sync_hook(&self) -> MutexGuard<'_, Option<SyncHook>> {
        self.sync_hook.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl SimDisk {
    /// An empty disk of unlimited size.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the size of the simulated disk. It may be called again to grow or shrink the disk.
    pub fn set_capacity(&self, capacity_bytes: u64) {
        self.shared.file_system().capacity_bytes = capacity_bytes;
    }

    /// Returns the space used by files that have not been unlinked, in bytes, rounded up to pages of 4 KiB.
    pub fn used_bytes(&self) -> u64 {
        self.shared.file_system().used_bytes()
    }

    /// Injects a fault, in addition to any that are already active.
    pub fn fail(&self, fault: Fault) {
        self.shared.file_system().faults.push(fault);
    }

    /// Removes all injected faults and all damaged ranges from the simulated disk.
    pub fn heal(&self) {
        let mut file_system = self.shared.file_system();
        file_system.faults.clear();
        file_system.damaged_ranges.clear();
    }

    /// Damages reads that touch `range` of the files whose path ends in `file`.
    pub fn damage_reads(&self, file: impl Into<PathBuf>, range: Range<u64>, damage: ReadDamage) {
        self.shared.file_system().damaged_ranges.push(DamagedFileRange {
            file: file.into(),
            range,
            damage,
        });
    }

    /// Inverts one bit of a file on the simulated device, so the corruption also survives a crash.
    ///
    /// # Panics
    /// When there is no such file or byte.
    pub fn flip_bit(&self, path: impl AsRef<Path>, byte: u64, bit: u8) {
        self.shared.file_system().flip(path.as_ref(), byte, bit);
    }

    /// Simulates a cold page cache. While `cold` is true, `read_cached_at` always reports a cache miss.
    pub fn set_cold(&self, cold: bool) {
        self.shared.file_system().is_cache_cold = cold;
    }

    /// Makes the disk copy-on-write, so that overwriting a page needs a free page. If the disk is full, a write to a
    /// memory mapping panics, which simulates SIGBUS.
    pub fn set_copy_on_write(&self) {
        self.shared.file_system().copy_on_write = true;
    }

    /// Returns the number of calls of a kind, including failed ones.
    pub fn calls(&self, call: DiskCall) -> u64 {
        self.shared.file_system().calls.get(&call).copied().unwrap_or(0)
    }

    /// Returns the number of calls of a kind on files whose path, at the time of the call, ended in `file`.
    pub fn calls_on(&self, call: DiskCall, file: impl AsRef<Path>) -> u64 {
        let file_system = self.shared.file_system();
        let on_file = file_system.calls_by_file.iter();
        on_file
            .filter(|((of, path), _)| *of == call && path.ends_with(file.as_ref()))
            .map(|(_, count)| count)
            .sum()
    }

    /// Returns the number of open file handles and mappings.
    pub fn handles(&self) -> usize {
        self.shared.file_system().handles()
    }

    /// Returns the number of mutating calls so far, which is the number of distinct crash points.
    pub fn mutations(&self) -> u64 {
        self.shared.file_system().mutations
    }

    /// Starts recording the mutating calls for [`SimDisk::operations`].
    pub fn record_operations(&self) {
        self.shared.file_system().operations.get_or_insert_default();
    }

    /// The mutating calls since [`SimDisk::record_operations`].
    pub fn operations(&self) -> Vec<Operation> {
        self.shared.file_system().operations.clone().unwrap_or_default()
    }

    /// Plans a crash: after this many mutating calls, counted since the disk was
    /// created, the next one fails, and so does every later call.
    pub fn stop_after(&self, mutation: u64) {
        self.shared.file_system().stop_after = Some(mutation);
    }

    /// Crashes the simulated machine: all its handles fail from now on. The returned disk holds the data that survived,
    /// with no planned faults and counters at zero. Damaged ranges stay.
    #[must_use]
    pub fn crash(&self, seed: u64, mode: CrashMode) -> Self {
        let after = self.after_crash(seed, mode);
        self.shared.file_system().crashed = true;
        after
    }

    /// Returns the disk that [`SimDisk::crash`] would return, but keeps this machine running.
    #[must_use]
    pub fn after_crash(&self, seed: u64, mode: CrashMode) -> Self {
        let file_system = self.shared.file_system().state_after_crash(seed, mode);
        Self { shared: Arc::new(SimDiskInner::of(file_system)) }
    }

    /// Sets a hook that runs before each file sync, so that a test can delay the sync or inspect the disk.
    pub fn set_sync_hook(&self, hook: Option<SyncHook>) {
        *self.shared.sync_hook() = hook;
    }

    /// Blocks every file sync until the returned guard is released or dropped. This replaces any sync hook.
    pub fn hold_syncs(&self) -> SyncHold {
        let hold = SyncHold::new();
        self.set_sync_hook(Some(hold.hook()));
        hold
    }

    /// Like [`SimDisk::hold_syncs`], but for reads.
    pub fn hold_reads(&self) -> SyncHold {
        let hold = SyncHold::new();
        *self.shared.read_hook() = Some(hold.hook());
        hold
    }

    fn file(&self, file_system: &mut SimFileSystem, id: FileId) -> Arc<dyn DiskFile> {
        Arc::new(SimFile::new(self.shared.clone(), file_system, id))
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file_system = self.shared.file_system();
        let files = file_system.names.len();
        let mutations = file_system.mutations;
        write!(f, "SimDisk({files} files, {mutations} mutations, crashed: {})", file_system.crashed)
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

impl Disk for SimDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut file_system = self.shared.file_system();
        if !file_system.is_dir(path) || file_system.crashed {
            file_system.begin(DiskCall::CreateDir, path, 0..0)?;
            file_system.add_dir(path);
        }
        Ok(())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let file_system = self.shared.file_system();
        check_not_crashed(&file_system)?;
        if !file_system.is_dir(directory) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let within = file_system.names.keys().filter(|path| parent(path) == directory);
        let mut names: Vec<String> = within
            .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
            .collect();
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut file_system = self.shared.file_system();
        file_system.begin(DiskCall::Open, path, 0..0)?;
        let id = *file_system.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.file(&mut file_system, id))
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut file_system = self.shared.file_system();
        file_system.begin(DiskCall::Create, path, 0..0)?;
        if file_system.names.contains_key(path) || file_system.is_dir(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if !file_system.is_dir(parent(path)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let id = file_system.create(path)?;
        Ok(self.file(&mut file_system, id))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let file_system = self.shared.file_system();
        check_not_crashed(&file_system)?;
        Ok(file_system.names.contains_key(path) || file_system.is_dir(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut file_system = self.shared.file_system();
        file_system.begin(DiskCall::Rename, from, 0..0)?;
        file_system.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut file_system = self.shared.file_system();
        file_system.begin(DiskCall::Remove, path, 0..0)?;
        file_system.remove(path)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        let mut file_system = self.shared.file_system();
        file_system.begin(DiskCall::SyncDir, directory, 0..0)?;
        if !file_system.is_dir(directory) {
            return Err(io::ErrorKind::NotFound.into());
        }
        file_system.sync_dir(directory);
        Ok(())
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        let file_system = self.shared.file_system();
        check_not_crashed(&file_system)?;
        Ok(file_system.capacity_bytes.saturating_sub(file_system.used_bytes()))
    }
}

fn check_not_crashed(file_system: &SimFileSystem) -> io::Result<()> {
    if file_system.crashed { Err(world::SimDiskCallError::Crashed.into()) } else { Ok(()) }
}

/// An open file on the simulated disk. As on Unix, it stays usable after the file is unlinked.
struct SimFile {
    shared: Arc<SimDiskInner>,
    id: FileId,
}

impl SimFile {
    fn new(shared: Arc<SimDiskInner>, file_system: &mut SimFileSystem, id: FileId) -> Self {
        file_system.node(id).handles += 1;
        Self { shared, id }
    }

    fn path(&self) -> PathBuf {
        self.shared.file_system().node(self.id).path.clone()
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut file_system = self.shared.file_system();
        file_system.node(self.id).handles -= 1;
        file_system.remove_if_unreferenced(self.id);
    }
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimFile({})", self.path().display())
    }
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        let mut file_system = self.shared.file_system();
        check_not_crashed(&file_system)?;
        Ok(file_system.node(self.id).cached.len())
    }

    fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        let path = self.shared.file_system().node(self.id).path.clone();
        let hook = self.shared.read_hook().clone();
        if let Some(hook) = hook {
            hook(&path);
        }
        let mut file_system = self.shared.file_system();
        // Like `pread`, reject positions that no file can have.
        let end = position_bytes.checked_add(buffer.len() as u64);
        let end = end.ok_or(io::ErrorKind::InvalidInput)?;
        file_system.begin(DiskCall::Read, &path, position_bytes..end)?;
        let node = file_system.node(self.id);
        if end > node.cached.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        node.cached.read(position_bytes, buffer);
        for place in &file_system.damaged_ranges {
            place.apply_damage(&path, position_bytes, buffer)?;
        }
        Ok(())
    }

    fn read_cached_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<bool> {
        if self.shared.file_system().is_cache_cold {
            return Ok(false);
        }
        match self.read_at(buffer, position_bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    fn write_at(&self, parts: &[&[u8]], position_bytes: u64) -> io::Result<()> {
        Ok(self.shared.file_system().write(self.id, parts, position_bytes)?)
    }

    fn sync_data(&self) -> io::Result<()> {
        let hook = self.shared.sync_hook().clone(); // called without the lock
        if let Some(hook) = hook {
            hook(&self.path());
        }
        Ok(self.shared.file_system().sync(self.id, DiskCall::Sync)?)
    }

    fn drop_cache(&self) -> io::Result<()> {
        let mut file_system = self.shared.file_system();
        check_not_crashed(&file_system)?;
        file_system.node(self.id).drop_cache();
        Ok(())
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        Ok(self.shared.file_system().set_len(self.id, len_bytes)?)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        Ok(self.shared.file_system().allocate(self.id, range.end)?)
    }

    fn map(&self, len_bytes: usize) -> io::Result<Box<dyn Map>> {
        let mut file_system = self.shared.file_system();
        let path = file_system.node(self.id).path.clone();
        file_system.begin(DiskCall::Map, &path, 0..len_bytes as u64)?;
        if file_system.node(self.id).cached.len() < len_bytes as u64 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "map is longer than the file"));
        }
        let file = SimFile::new(self.shared.clone(), &mut file_system, self.id);
        Ok(Box::new(SimMemoryMap { file, len_bytes }))
    }
}

/// A simulated memory mapping. As with a real one, writes appear in the page cache immediately.
#[derive(Debug)]
struct SimMemoryMap {
    file: SimFile,
    len_bytes: usize,
}

impl SimMemoryMap {
    fn check(&self, at: usize, count: usize) {
        let end = at.checked_add(count).expect("a range within memory");
        assert!(end <= self.len_bytes, "[{at}, {end}) is outside the map of {}", self.len_bytes);
    }
}

impl Map for SimMemoryMap {
    fn len(&self) -> usize {
        self.len_bytes
    }

    fn load(&self, at: usize, target: &mut [u8]) {
        self.check(at, target.len());
        self.file.shared.file_system().node(self.file.id).cached.read(at as u64, target);
    }

    fn store(&self, at: usize, source: &[u8]) {
        self.check(at, source.len());
        self.file.shared.file_system().store(self.file.id, at as u64, source);
    }

    fn sync(&self) -> io::Result<()> {
        Ok(self.file.shared.file_system().sync(self.file.id, DiskCall::MapSync)?)
    }
}

#[cfg(test)]
mod tests;
