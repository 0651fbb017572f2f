//! The state behind a simulated disk: what programs see, and what a crash would leave.
//!
//! Invariant: a crash leaves the durable state and a subset of the pending changes
//! (dirty sectors, new lengths, name changes). Only syncs make pending changes durable.

use super::fault::{DamagedFileRange, DiskCall, Errno, Fault};
use super::image::{PAGE_BYTES, SparseFileImage};
use super::{CrashMode, Operation, SECTOR_BYTES};
use duramen_model::Chance;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

pub(super) type FileId = u64;

/// The reason why an operation on the simulated disk failed.
#[derive(Debug, Clone, Copy)]
pub(super) enum SimDiskCallError {
    /// The simulated machine has crashed or was stopped.
    Crashed,
    /// The operation failed because of an injected fault, or because the disk is full.
    Fault(Errno),
}

impl From<SimDiskCallError> for io::Error {
    fn from(denied: SimDiskCallError) -> Self {
        match denied {
            SimDiskCallError::Crashed => Self::other("crashed: the simulated machine is down"),
            SimDiskCallError::Fault(errno) => errno.into(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct SimInode {
    pub(super) path: PathBuf,
    /// The content that programs read, as in the page cache.
    pub(super) cached: SparseFileImage,
    /// The file content that has been synced, and is therefore certain to survive a crash.
    durable: SparseFileImage,
    /// The sectors written since the last sync. A failed sync clears this set without making the sectors durable.
    dirty: BTreeSet<u64>,
    /// The number of disk pages that are allocated to the file, counted from its start.
    allocated_pages: u64,
    pub(super) handles: usize,
}

impl SimInode {
    fn charged_bytes(&self) -> u64 {
        (self.allocated_pages + self.cached.pages_from(self.allocated_pages)) * PAGE_BYTES
    }

    fn mark_dirty(&mut self, at: u64, count: usize) {
        if count > 0 {
            let last = (at + count as u64 - 1) / SECTOR_BYTES;
            self.dirty.extend(at / SECTOR_BYTES..=last);
        }
    }

    fn write(&mut self, at: u64, bytes: &[u8]) {
        self.cached.write(at, bytes);
        self.mark_dirty(at, bytes.len());
    }

    fn set_len(&mut self, len: u64) {
        if len < self.cached.len() {
            // The truncated part must read as zeros if the file grows again.
            let cut: Vec<u64> =
                self.cached.sectors_from(len).chain(self.durable.sectors_from(len)).collect();
            self.dirty.extend(cut);
            self.allocated_pages = self.allocated_pages.min(len.div_ceil(PAGE_BYTES));
        }
        self.cached.set_len(len);
    }

    fn sync(&mut self) {
        self.durable.set_len(self.cached.len());
        for sector in std::mem::take(&mut self.dirty) {
            self.durable.copy_sector(&self.cached, sector);
        }
    }

    pub(super) fn drop_cache(&mut self) {
        let mut image = self.durable.clone();
        image.set_len(self.cached.len());
        self.dirty.iter().for_each(|sector| image.copy_sector(&self.cached, *sector));
        self.cached = image;
    }

    /// Returns the content that a crash leaves of this file.
    fn content_after_crash(&self, random: &mut Chance, mode: CrashMode) -> SparseFileImage {
        let mut image = self.durable.clone();
        if mode == CrashMode::Lost {
            return image;
        }
        let torn = mode == CrashMode::Torn;
        let new_len_survives = !torn || random.coin();
        let len = if new_len_survives { self.cached.len() } else { self.durable.len() };
        image.set_len(self.cached.len().max(self.durable.len()));
        for sector in &self.dirty {
            if !torn || random.coin() {
                image.copy_sector(&self.cached, *sector);
            }
        }
        image.set_len(len);
        image
    }
}

/// A file creation, rename or removal that `sync_dir` has not made durable yet.
#[derive(Debug, Clone)]
enum UnsyncedDirectoryChange {
    Create { path: PathBuf, id: FileId },
    Rename { from: PathBuf, to: PathBuf, id: FileId },
    Remove { path: PathBuf, id: FileId },
}

impl UnsyncedDirectoryChange {
    fn is_in(&self, directory: &Path) -> bool {
        let within = |path: &Path| path.parent() == Some(directory);
        match self {
            Self::Create { path, .. } | Self::Remove { path, .. } => within(path),
            Self::Rename { from, to, .. } => within(from) || within(to),
        }
    }

    fn apply(self, names: &mut BTreeMap<PathBuf, FileId>) {
        match self {
            Self::Create { path, id } => {
                names.insert(path, id);
            }
            Self::Rename { from, to, id } => {
                if names.get(&from) == Some(&id) {
                    names.remove(&from);
                }
                names.insert(to, id);
            }
            Self::Remove { path, id } => {
                if names.get(&path) == Some(&id) {
                    names.remove(&path);
                }
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct SimFileSystem {
    inodes: HashMap<FileId, SimInode>,
    next_id: FileId,
    pub(super) names: BTreeMap<PathBuf, FileId>,
    durable_names: BTreeMap<PathBuf, FileId>,
    pending_names: Vec<UnsyncedDirectoryChange>,
    /// The directories. They are durable as soon as they exist, as `create_dir_all` guarantees.
    directories: BTreeSet<PathBuf>,
    pub(super) capacity_bytes: u64,
    pub(super) faults: Vec<Fault>,
    pub(super) damaged_ranges: Vec<DamagedFileRange>,
    pub(super) calls: HashMap<DiskCall, u64>,
    pub(super) calls_by_file: HashMap<(DiskCall, PathBuf), u64>,
    pub(super) mutations: u64,
    pub(super) stop_after: Option<u64>,
    pub(super) crashed: bool,
    pub(super) operations: Option<Vec<Operation>>,
    pub(super) is_cache_cold: bool,
    /// Whether each write takes new pages, even where pages were already allocated.
    pub(super) copy_on_write: bool,
}

impl SimFileSystem {
    pub(super) fn of_capacity(capacity_bytes: u64) -> Self {
        Self { capacity_bytes, ..Self::default() }
    }

    #[cfg(test)]
    pub(super) fn node_count(&self) -> usize {
        self.inodes.len()
    }

    /// Records a disk call, and returns an error if a simulated crash or an injected fault makes it fail.
    pub(super) fn begin(
        &mut self,
        call: DiskCall,
        path: &Path,
        range: Range<u64>,
    ) -> Result<(), SimDiskCallError> {
        if self.crashed {
            return Err(SimDiskCallError::Crashed);
        }
        if call.is_mutation() {
            if self.stop_after.is_some_and(|last| self.mutations >= last) {
                self.crashed = true;
                return Err(SimDiskCallError::Crashed);
            }
            self.mutations += 1;
        }
        *self.calls.entry(call).or_default() += 1;
        *self.calls_by_file.entry((call, path.to_owned())).or_default() += 1;
        if call.is_mutation()
            && let Some(operations) = &mut self.operations
        {
            operations.push(Operation { call, file: path.to_owned(), range });
        }
        // Show the call to every injected fault, even if an earlier fault already fails it, so that each fault's call
        // count stays correct.
        let injected_error =
            self.faults.iter_mut().filter_map(|fault| fault.error_for_call(call, path)).last();
        injected_error.map_or(Ok(()), |errno| Err(SimDiskCallError::Fault(errno)))
    }

    pub(super) fn node(&mut self, id: FileId) -> &mut SimInode {
        self.inodes.get_mut(&id).expect("a node lives as long as a handle or a name")
    }

    pub(super) fn is_dir(&self, path: &Path) -> bool {
        path.as_os_str().is_empty() || path == Path::new("/") || self.directories.contains(path)
    }

    pub(super) fn add_dir(&mut self, path: &Path) {
        self.directories.extend(path.ancestors().map(Path::to_owned));
    }

    pub(super) fn handles(&self) -> usize {
        self.inodes.values().map(|node| node.handles).sum()
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.names.values().map(|id| self.inodes[id].charged_bytes()).sum()
    }

    fn reserve(&self, more_pages: u64) -> Result<(), SimDiskCallError> {
        let needed = more_pages * PAGE_BYTES;
        if more_pages > 0 && self.used_bytes() + needed > self.capacity_bytes {
            return Err(SimDiskCallError::Fault(Errno::NoSpace));
        }
        Ok(())
    }

    pub(super) fn create(&mut self, path: &Path) -> Result<FileId, SimDiskCallError> {
        if self.used_bytes() >= self.capacity_bytes {
            return Err(SimDiskCallError::Fault(Errno::NoSpace));
        }
        let id = self.next_id;
        self.next_id += 1;
        self.inodes.insert(id, SimInode { path: path.to_owned(), ..SimInode::default() });
        self.names.insert(path.to_owned(), id);
        self.pending_names.push(UnsyncedDirectoryChange::Create { path: path.to_owned(), id });
        Ok(id)
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if !self.is_dir(to.parent().unwrap_or(Path::new(""))) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let id = self.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        let replaced = self.names.insert(to.to_owned(), id);
        self.node(id).path = to.to_owned();
        let from = from.to_owned();
        let to = to.to_owned();
        self.pending_names.push(UnsyncedDirectoryChange::Rename { from, to, id });
        if let Some(replaced) = replaced.filter(|replaced| *replaced != id) {
            self.remove_if_unreferenced(replaced);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let id = self.names.remove(path).ok_or(io::ErrorKind::NotFound)?;
        self.pending_names.push(UnsyncedDirectoryChange::Remove { path: path.to_owned(), id });
        self.remove_if_unreferenced(id);
        Ok(())
    }

    pub(super) fn sync_dir(&mut self, directory: &Path) {
        for change in std::mem::take(&mut self.pending_names) {
            if change.is_in(directory) {
                change.apply(&mut self.durable_names);
            } else {
                self.pending_names.push(change);
            }
        }
        let all: Vec<FileId> = self.inodes.keys().copied().collect();
        for id in all {
            self.remove_if_unreferenced(id);
        }
    }

    /// Removes a file that no handle or name refers to, and that no crash could bring back.
    pub(super) fn remove_if_unreferenced(&mut self, id: FileId) {
        let named = |names: &BTreeMap<PathBuf, FileId>| names.values().any(|named| *named == id);
        let unused = self.inodes.get(&id).is_some_and(|node| node.handles == 0);
        let pending = self.pending_names.iter().any(|change| match change {
            UnsyncedDirectoryChange::Create { id: of, .. }
            | UnsyncedDirectoryChange::Rename { id: of, .. } => *of == id,
            UnsyncedDirectoryChange::Remove { .. } => false,
        });
        if unused && !pending && !named(&self.names) && !named(&self.durable_names) {
            self.inodes.remove(&id);
        }
    }

    pub(super) fn write(
        &mut self,
        id: FileId,
        parts: &[&[u8]],
        at: u64,
    ) -> Result<(), SimDiskCallError> {
        let bytes = parts.concat();
        let end = at + bytes.len() as u64;
        let path = self.node(id).path.clone();
        let begun = self.begin(DiskCall::Write, &path, at..end);
        if let Err(denied) = begun {
            // A failed write still writes half of its bytes, because a real device can also fail part-way.
            if matches!(denied, SimDiskCallError::Fault(Errno::Io | Errno::NoSpace)) {
                self.node(id).write(at, &bytes[..bytes.len() / 2]);
            }
            return Err(denied);
        }
        self.reserve_for_write(id, at, end)?;
        self.node(id).write(at, &bytes);
        Ok(())
    }

    fn reserve_for_write(&self, id: FileId, at: u64, end: u64) -> Result<(), SimDiskCallError> {
        let node = &self.inodes[&id];
        let is_allocated = |page| page < node.allocated_pages || node.cached.has_page(page);
        let pages = at / PAGE_BYTES..end.div_ceil(PAGE_BYTES);
        let new_pages = pages.filter(|page| self.copy_on_write || !is_allocated(*page)).count();
        self.reserve(new_pages as u64)
    }

    pub(super) fn store(&mut self, id: FileId, at: u64, bytes: &[u8]) {
        let path = self.node(id).path.clone();
        let range = at..at + bytes.len() as u64;
        if self.begin(DiskCall::MapStore, &path, range.clone()).is_ok() {
            let room = self.reserve_for_write(id, range.start, range.end);
            assert!(room.is_ok(), "SIGBUS: a store through a map met a full disk");
            self.node(id).write(at, bytes);
        }
    }

    /// Syncs a file's content, on behalf of a file handle or a mapping. Like the kernel, a failed sync marks the dirty
    /// pages as clean. Reads then still see the data and a second sync succeeds, but the data is not durable.
    pub(super) fn sync(&mut self, id: FileId, call: DiskCall) -> Result<(), SimDiskCallError> {
        let path = self.node(id).path.clone();
        let len = self.node(id).cached.len();
        let begun = self.begin(call, &path, 0..len);
        match begun {
            Ok(()) => self.node(id).sync(),
            Err(SimDiskCallError::Fault(_)) => self.node(id).dirty.clear(),
            Err(SimDiskCallError::Crashed) => {}
        }
        begun
    }

    pub(super) fn set_len(&mut self, id: FileId, len: u64) -> Result<(), SimDiskCallError> {
        let path = self.node(id).path.clone();
        self.begin(DiskCall::SetLen, &path, 0..len)?;
        self.node(id).set_len(len);
        Ok(())
    }

    pub(super) fn allocate(&mut self, id: FileId, len: u64) -> Result<(), SimDiskCallError> {
        let path = self.node(id).path.clone();
        self.begin(DiskCall::Allocate, &path, 0..len)?;
        let pages = len.div_ceil(PAGE_BYTES);
        let node = &self.inodes[&id];
        if pages > node.allocated_pages {
            let present =
                node.cached.pages_from(node.allocated_pages) - node.cached.pages_from(pages);
            self.reserve(pages - node.allocated_pages - present)?;
            self.node(id).allocated_pages = pages;
        }
        let node = self.node(id);
        if node.cached.len() < len {
            node.set_len(len);
        }
        Ok(())
    }

    /// Corrupts a file by inverting one bit, both in its durable content and in the simulated page cache.
    pub(super) fn flip(&mut self, path: &Path, at: u64, bit: u8) {
        let id = *self.names.get(path).expect("the file to damage exists");
        let node = self.node(id);
        assert!(at < node.cached.len(), "byte {at} is past the end of {}", path.display());
        node.cached.flip(at, bit);
        if at < node.durable.len() {
            node.durable.flip(at, bit);
        }
    }

    /// The state after a crash at this moment. Counters, faults and handles are reset; damaged ranges stay.
    pub(super) fn state_after_crash(&self, seed: u64, mode: CrashMode) -> Self {
        let mut random = Chance::new(seed);
        let mut names = self.durable_names.clone();
        for change in &self.pending_names {
            let survives = match mode {
                CrashMode::Clean => true,
                CrashMode::Lost => false,
                CrashMode::Torn => random.coin(),
            };
            if survives {
                change.clone().apply(&mut names);
            }
        }
        let mut nodes = HashMap::new();
        for (path, id) in &names {
            let old = &self.inodes[id];
            let image = old.content_after_crash(&mut random, mode);
            let allocated_pages = old.allocated_pages.min(image.len().div_ceil(PAGE_BYTES));
            let path = path.clone();
            let seen = image.clone();
            let durable = image;
            nodes.insert(
                *id,
                SimInode { path, cached: seen, durable, allocated_pages, ..SimInode::default() },
            );
        }
        Self {
            inodes: nodes,
            next_id: self.next_id,
            durable_names: names.clone(),
            names,
            directories: self.directories.clone(),
            capacity_bytes: self.capacity_bytes,
            damaged_ranges: self.damaged_ranges.clone(),
            copy_on_write: self.copy_on_write,
            ..Self::default()
        }
    }
}
