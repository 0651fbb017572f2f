//! A read-only file whose reads bypass the page cache.

use crate::LogError;
use crate::disk::{Disk, DiskFile, Map};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct PageCacheBypassingFile(Arc<dyn DiskFile>);

impl PageCacheBypassingFile {
    /// Opens a separate handle, because direct reads change the handle's flags.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, LogError> {
        disk.open(path).map(Self).map_err(|source| {
            let file = path.display().to_string();
            match source.kind() {
                io::ErrorKind::NotFound => LogError::FileMissing { file },
                _ => LogError::ReadFailed { file, position_bytes: 0, source },
            }
        })
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

impl DiskFile for PageCacheBypassingFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, buffer: &mut [u8], position_bytes: u64) -> io::Result<()> {
        self.0.read_direct_at(buffer, position_bytes)
    }

    fn read_cached_at(&self, _: &mut [u8], _: u64) -> io::Result<bool> {
        Ok(false)
    }

    fn write_at(&self, _: &[&[u8]], _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.0.drop_cache()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only()
    }

    fn allocate(&self, _: Range<u64>) -> io::Result<()> {
        read_only()
    }

    fn map(&self, _: usize) -> io::Result<Box<dyn Map>> {
        read_only()
    }
}
