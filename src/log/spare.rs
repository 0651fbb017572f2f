//! A spare data file for the next segment, which is filled with zeros while the node is idle. Bulk appends to that
//! segment are faster, because they overwrite existing blocks instead of allocating new ones.

use super::disk::{Disk, DiskFile};
use super::zeros;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The name of the spare segment file in the log's directory. The file has this name until a new segment uses it.
pub(super) const NAME: &str = "spare.store";

/// A preallocated data file for the next segment. Its first `zeroed_bytes` bytes have been filled with zeros.
#[derive(Debug)]
pub(super) struct SpareSegmentFile {
    file: Arc<dyn DiskFile>,
    zeroed_bytes: u64,
    synced: bool,
}

impl SpareSegmentFile {
    pub fn create(disk: &dyn Disk, directory: &Path) -> io::Result<Self> {
        let file = disk.create_new(&directory.join(NAME))?;
        Ok(Self { file, zeroed_bytes: 0, synced: false })
    }

    /// Appends up to `step_bytes` of zeros, and syncs the file once it has reached `target_bytes`. Returns whether more
    /// calls are needed.
    pub fn extend(&mut self, step_bytes: u64, target_bytes: u64) -> io::Result<bool> {
        let step = step_bytes.min(target_bytes.saturating_sub(self.zeroed_bytes));
        if step > 0 {
            self.file.write_at(&zeros::parts(step), self.zeroed_bytes)?;
            self.zeroed_bytes += step;
            self.synced = false;
        } else if !self.synced {
            self.file.sync_data()?;
            self.synced = true;
        }
        Ok(!self.synced)
    }

    /// Whether the spare file is zeroed and synced, so that a new segment can use it.
    pub fn is_ready(&self) -> bool {
        self.synced && self.zeroed_bytes > 0
    }

    /// Renames the spare file to `store`, the path of a new segment's data file. The caller must sync the directory.
    pub fn become_store(
        self,
        disk: &dyn Disk,
        directory: &Path,
        store: &Path,
    ) -> io::Result<(Arc<dyn DiskFile>, u64)> {
        disk.rename(&directory.join(NAME), store)?;
        Ok((self.file, self.zeroed_bytes))
    }
}
