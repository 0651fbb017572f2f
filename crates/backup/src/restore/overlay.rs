//! A disk that reads real files and keeps all changes in memory. It lets the normal recovery code run on the log of a
//! surviving node without modifying the files, which may even be on a read-only file system.

use duramen_log::disk::{Disk, DiskFile, Map, RealDisk};
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

const PAGE_BYTES: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct CopyOnWriteDisk {
    names: Mutex<BTreeMap<PathBuf, CopyOnWriteFileState>>,
}

#[derive(Debug)]
enum CopyOnWriteFileState {
    Removed,
    Present { changes: Arc<Mutex<OverlayFileChanges>>, real: Option<(PathBuf, Weak<File>)> },
}

/// The differences between an overlay file and the real file.
#[derive(Debug, Default)]
struct OverlayFileChanges {
    len_bytes: u64,
    /// The number of leading bytes of the real file that are still visible. Truncating the overlay file reduces it.
    real_bytes: u64,
    /// The modified pages, by page number. Bytes beyond the end of the file are zero.
    pages: BTreeMap<u64, Vec<u8>>,
}

/// An open file of the overlay disk, or a memory map of such a file. The real file stays open only as long as an
/// `CopyOnWriteFileHandle` refers to it.
#[derive(Debug, Clone)]
struct CopyOnWriteFileHandle {
    real: Option<Arc<File>>,
    changes: Arc<Mutex<OverlayFileChanges>>,
    mapped_bytes: usize,
}

impl CopyOnWriteDisk {
    /// Registers a real file, unless its path is already known to the overlay.
    fn register_real_file(
        names: &mut BTreeMap<PathBuf, CopyOnWriteFileState>,
        path: &Path,
    ) -> io::Result<()> {
        if let Entry::Vacant(vacant) = names.entry(path.to_owned()) {
            let len_bytes = path.metadata()?.len();
            let changes =
                OverlayFileChanges { len_bytes, real_bytes: len_bytes, pages: BTreeMap::new() };
            let real = Some((path.to_owned(), Weak::new()));
            vacant.insert(CopyOnWriteFileState::Present {
                changes: Arc::new(Mutex::new(changes)),
                real,
            });
        }
        Ok(())
    }

    fn take(&self, path: &Path) -> io::Result<CopyOnWriteFileState> {
        let mut names = self.names.lock();
        Self::register_real_file(&mut names, path)?;
        let old = names.insert(path.to_owned(), CopyOnWriteFileState::Removed);
        old.filter(|old| !matches!(old, CopyOnWriteFileState::Removed))
            .ok_or(io::ErrorKind::NotFound.into())
    }
}

impl Disk for CopyOnWriteDisk {
    fn create_dir_all(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut listed: BTreeSet<String> = RealDisk.list(directory)?.into_iter().collect();
        for (path, name) in self.names.lock().iter() {
            if path.parent() != Some(directory) {
                continue;
            }
            let Some(own) = path.file_name() else { continue };
            match name {
                CopyOnWriteFileState::Removed => listed.remove(&*own.to_string_lossy()),
                CopyOnWriteFileState::Present { .. } => {
                    listed.insert(own.to_string_lossy().into_owned())
                }
            };
        }
        Ok(listed.into_iter().collect())
    }

    #[allow(clippy::disallowed_methods, reason = "a disk, which opens files for reading only")]
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut names = self.names.lock();
        Self::register_real_file(&mut names, path)?;
        let Some(CopyOnWriteFileState::Present { changes, real }) = names.get_mut(path) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let mut opened = None;
        if let Some((path, shared)) = real {
            let file = shared.upgrade().map_or_else(|| File::open(path).map(Arc::new), Ok)?;
            *shared = Arc::downgrade(&file);
            opened = Some(file);
        }
        Ok(Arc::new(CopyOnWriteFileHandle {
            real: opened,
            changes: Arc::clone(changes),
            mapped_bytes: 0,
        }))
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if self.exists(path)? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let empty = CopyOnWriteFileState::Present { changes: Arc::default(), real: None };
        self.names.lock().insert(path.to_owned(), empty);
        self.open(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let names = self.names.lock();
        names.get(path).map_or_else(
            || path.try_exists(),
            |it| Ok(!matches!(it, CopyOnWriteFileState::Removed)),
        )
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let moved = self.take(from)?;
        self.names.lock().insert(to.to_owned(), moved);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.take(path).map(drop)
    }

    fn sync_dir(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

impl CopyOnWriteFileHandle {
    /// Fills `buffer` from `position`. Bytes beyond the end of the file read as zeros.
    fn fill(
        &self,
        changes: &OverlayFileChanges,
        buffer: &mut [u8],
        position: u64,
    ) -> io::Result<()> {
        let end = position + buffer.len() as u64;
        let (real, rest) =
            buffer.split_at_mut((changes.real_bytes.clamp(position, end) - position) as usize);
        self.real.as_ref().map_or(Ok(()), |file| file.read_exact_at(real, position))?;
        rest.fill(0);
        for (number, page) in changes.pages.range(position / PAGE_BYTES..end.div_ceil(PAGE_BYTES)) {
            let begin = number * PAGE_BYTES;
            let from = begin.max(position);
            let to = (begin + PAGE_BYTES).min(end);
            let part = &page[(from - begin) as usize..(to - begin) as usize];
            buffer[(from - position) as usize..][..part.len()].copy_from_slice(part);
        }
        Ok(())
    }
}

impl DiskFile for CopyOnWriteFileHandle {
    fn len(&self) -> io::Result<u64> {
        Ok(self.changes.lock().len_bytes)
    }

    fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        let changes = self.changes.lock();
        if position_bytes.saturating_add(buffer.len() as u64) > changes.len_bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.fill(&changes, buffer, position_bytes)
    }

    fn read_cached_at(&self, _buffer: &mut [u8], _position_bytes: u64) -> io::Result<bool> {
        Ok(false)
    }

    fn write_at(&self, parts: &[&[u8]], mut position_bytes: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        for mut rest in parts.iter().copied() {
            while !rest.is_empty() {
                let number = position_bytes / PAGE_BYTES;
                let within = position_bytes % PAGE_BYTES;
                let (part, after) = rest.split_at(rest.len().min((PAGE_BYTES - within) as usize));
                let mut page = vec![0; PAGE_BYTES as usize];
                self.fill(&changes, &mut page, number * PAGE_BYTES)?;
                let target = &mut page[within as usize..][..part.len()];
                // Recovery rewrites unsynced frames unchanged. Skipping such writes saves memory.
                if target != part {
                    target.copy_from_slice(part);
                    changes.pages.insert(number, page);
                }
                rest = after;
                position_bytes += part.len() as u64;
                changes.len_bytes = changes.len_bytes.max(position_bytes);
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        changes.len_bytes = len_bytes;
        changes.real_bytes = changes.real_bytes.min(len_bytes);
        changes.pages.retain(|number, _| number * PAGE_BYTES < len_bytes);
        if let Some(page) = changes.pages.get_mut(&(len_bytes / PAGE_BYTES)) {
            page[(len_bytes % PAGE_BYTES) as usize..].fill(0);
        }
        Ok(())
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let mut changes = self.changes.lock();
        changes.len_bytes = changes.len_bytes.max(range.end);
        Ok(())
    }

    fn map(&self, len_bytes: usize) -> io::Result<Box<dyn Map>> {
        Ok(Box::new(Self { mapped_bytes: len_bytes, ..self.clone() }))
    }
}

/// I/O errors can be ignored here, because only index files are memory-mapped. An index is just a hint, and the log
/// falls back to scanning its frames.
impl Map for CopyOnWriteFileHandle {
    fn len(&self) -> usize {
        self.mapped_bytes
    }

    fn load(&self, at: usize, target: &mut [u8]) {
        if self.read_at(target, at as u64).is_err() {
            target.fill(0);
        }
    }

    fn store(&self, at: usize, source: &[u8]) {
        let _ = self.write_at(&[source], at as u64);
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the test compares with real files")]
mod tests {
    use super::*;
    use duramen_model::Chance;

    #[test]
    fn a_file_shows_its_changes_and_the_real_one_has_none() {
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("old");
        let new = directory.path().join("new");
        let original: Vec<u8> = (0..40_000).map(|at| (at % 251) as u8).collect();
        std::fs::write(&old, &original).unwrap();
        for seed in 0..20 {
            let disk = CopyOnWriteDisk::default();
            let mut chance = Chance::new(seed);
            let mut model = original.clone();
            disk.rename(&old, &new).unwrap();
            assert_eq!(disk.list(directory.path()).unwrap(), ["new"]);
            for _ in 0..10 {
                let file = disk.open(&new).unwrap();
                let at = chance.below(50_000) as usize;
                if chance.below(3) == 0 {
                    file.set_len(at as u64).unwrap();
                    model.resize(at, 0);
                } else {
                    let part = vec![chance.below(2) as u8; 1 + chance.below(20_000) as usize];
                    file.write_at(&[&part], at as u64).unwrap();
                    model.resize(model.len().max(at + part.len()), 0);
                    model[at..][..part.len()].copy_from_slice(&part);
                }
                let from = chance.below(model.len() as u64 + 1) as usize;
                let mut read = vec![9; file.len().unwrap() as usize - from];
                file.read_at(&mut read, from as u64).unwrap();
                assert!(read == model[from..], "seed {seed}");
            }
        }
        assert_eq!(std::fs::read(&old).unwrap(), original);
        assert!(!new.exists());
    }
}
