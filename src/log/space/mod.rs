//! Keeps count of the free space, so that the file system is asked only every few MiB.

use super::commit_log::Log;
use super::disk::Disk;
use super::entry::{Appended, Entry};
use super::error::LogError;
use std::path::Path;

/// How much may be written before the file system is asked again.
const REFRESH_BYTES: u64 = 8 << 20;

/// Bytes that are known to fit.
#[derive(Debug, Default)]
pub(super) struct Space {
    budget_bytes: u64,
}

impl Space {
    /// Takes `needed_bytes` from the budget, or says that the disk is full.
    ///
    /// # Errors
    /// [`LogError::DiskFull`], [`LogError::ReadFailed`] when the file system does not answer.
    pub fn admit(
        &mut self,
        disk: &dyn Disk,
        directory: &Path,
        needed_bytes: u64,
        reserve_bytes: u64,
    ) -> Result<(), LogError> {
        if self.budget_bytes >= needed_bytes {
            self.budget_bytes -= needed_bytes;
            return Ok(());
        }
        let free_bytes = disk.free_bytes(directory).map_err(|source| LogError::ReadFailed {
            file: directory.display().to_string(),
            position_bytes: 0,
            source,
        })?;
        let usable = free_bytes.saturating_sub(reserve_bytes);
        if usable < needed_bytes {
            self.budget_bytes = 0;
            return Err(LogError::DiskFull { needed_bytes, free_bytes, reserve_bytes });
        }
        self.budget_bytes = (usable - needed_bytes).min(REFRESH_BYTES);
        Ok(())
    }

    /// Asks the file system again before the next write.
    pub fn forget(&mut self) {
        self.budget_bytes = 0;
    }
}

impl Log {
    /// As [`Log::append`], but may use the space that the reserve keeps free.
    pub(crate) fn append_into_reserve(&mut self, entries: &[Entry]) -> Result<Appended, LogError> {
        let reserve_bytes = std::mem::take(&mut self.options.reserve_free_bytes);
        let appended = self.append(entries);
        self.options.reserve_free_bytes = reserve_bytes;
        self.space.forget();
        appended
    }
}
