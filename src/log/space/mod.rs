//! Tracks a file system's free space. All writers of a node share one account, so that together they leave the
//! configured reserve free. A log that is opened outside a node has its own.
//!
//! The reserve belongs to the writes that free space. Each [`Priority`] may use more of it than the one before.

mod ballast;
#[cfg(test)]
mod tests;

use super::commit_log::Log;
use super::disk::Disk;
use super::entry::{Appended, Entry};
use super::error::{LogError, is_full};
use super::roll::BLOCK_BYTES;
use ballast::BallastFile;
use parking_lot::Mutex;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of bytes that may be claimed before the free space is measured again.
const REFRESH_BYTES: u64 = 8 << 20;
/// The minimum free space beyond the reserve at which appends resume.
pub(crate) const RESUME_BYTES: u64 = 4 << 20;
/// The maximum margin that optional writes leave free beyond the reserve.
const OPTIONAL_MARGIN_BYTES: u64 = 16 << 20;
/// The maximum part of the reserve that [`Priority::Upkeep`] leaves free.
const UPKEEP_FLOOR_BYTES: u64 = 8 << 20;
/// The maximum part of the reserve and the ballast that only [`Priority::Freeing`] may use. It is enough for the
/// catalogue's snapshot and a new `replicas.json` of a node with the largest number of partitions.
const FREEING_BYTES: u64 = 4 << 20;

/// The priority of a write, which determines how much of the remaining space it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Priority {
    /// Writes that only save time later, such as preallocation and the journal. They stop well before the reserve.
    Optional,
    /// Clients' records. They stop at the reserve.
    #[default]
    Records,
    /// Small files that each partition gets once, such as its first checkpoint. Thousands of partitions would fill the
    /// reserve with them, so they use only its upper half.
    Upkeep,
    /// Writes without which a group cannot commit. Retention removes only what is committed.
    Commit,
    /// Writes that free space, or that cause it to be freed. They may use all remaining space.
    Freeing,
}

/// The free space of the file system that holds a directory.
#[derive(Debug)]
pub struct SpaceAccount {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    reserve_bytes: u64,
    ballast: Option<BallastFile>,
    /// The claims and the last measurement. The lock is never held during a disk call.
    ledger: Mutex<DiskSpaceLedger>,
}

#[derive(Debug, Default)]
struct DiskSpaceLedger {
    /// The sum of all claims so far. `settled_bytes` is the sum of those whose writes have completed.
    claimed_bytes: u64,
    settled_bytes: u64,
    measurement: Option<FreeSpaceMeasurement>,
    /// Whether the next claim must measure the free space again.
    is_stale: bool,
    /// Whether records were rejected, and too little space has been freed since for appends to resume.
    is_refusing: bool,
}

#[derive(Debug, Clone, Copy)]
struct FreeSpaceMeasurement {
    free_bytes: u64,
    /// The value of [`DiskSpaceLedger::settled_bytes`] before the measurement. `free_bytes` may not reflect any later
    /// write.
    settled_bytes: u64,
}

/// Space that is set aside for one write. Drop it after the write.
#[derive(Debug)]
#[must_use = "a claim counts only while it is held"]
pub struct SpaceClaim {
    account: Arc<SpaceAccount>,
    bytes: u64,
}

/// An amount of free space that a full replica waits for.
#[derive(Debug)]
pub(crate) struct FreeSpaceWaiter {
    account: Arc<SpaceAccount>,
    free_bytes: u64,
}

impl FreeSpaceWaiter {
    /// Returns `None` if the account does not show a shortage, because it then cannot detect the end of the shortage
    /// either.
    pub fn new(account: &Arc<SpaceAccount>, free_bytes: u64) -> Option<Self> {
        let wait = Self { account: Arc::clone(account), free_bytes };
        (!wait.is_over()).then_some(wait)
    }

    /// Whether the space was free at the last measurement. Does not block.
    pub fn is_over(&self) -> bool {
        let measurement = self.account.ledger.lock().measurement;
        measurement.is_none_or(|last| last.free_bytes >= self.free_bytes)
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.account.ledger.lock().settled_bytes += self.bytes;
    }
}

impl DiskSpaceLedger {
    /// The bytes that are still free if all claims are written.
    fn free_bytes(&self) -> Option<u64> {
        let FreeSpaceMeasurement { free_bytes, settled_bytes } = self.measurement?;
        Some(free_bytes.saturating_sub(self.claimed_bytes - settled_bytes))
    }

    fn is_fresh(&self) -> bool {
        let is_recent =
            |last: FreeSpaceMeasurement| self.claimed_bytes - last.settled_bytes < REFRESH_BYTES;
        !self.is_stale && self.measurement.is_some_and(is_recent)
    }
}

impl SpaceAccount {
    /// An account without a ballast file. Does not touch the disk.
    pub fn new(disk: Arc<dyn Disk>, directory: &Path, reserve_bytes: u64) -> Self {
        let directory = directory.to_owned();
        Self { disk, directory, reserve_bytes, ballast: None, ledger: Mutex::default() }
    }

    /// Adds a ballast file of this size, which [`SpaceAccount::maintain`] creates. Reads the size of an existing one.
    #[must_use]
    pub fn with_ballast(self, bytes: u64) -> Self {
        let ballast = BallastFile::open(Arc::clone(&self.disk), &self.directory, bytes);
        Self { ballast: Some(ballast), ..self }
    }

    /// Returns whether there is no room for records, as of the last measurement. Does not block.
    pub fn is_full(&self) -> bool {
        let ledger = self.ledger.lock();
        let is_below = |last: FreeSpaceMeasurement| last.free_bytes < self.reserve_bytes;
        ledger.is_refusing || ledger.measurement.is_some_and(is_below)
    }

    /// Whether the disk is full or nearly so, as of the last measurement. Does not block.
    pub fn is_short(&self) -> bool {
        let floor_bytes = self.floor_bytes(Priority::Optional);
        self.ledger.lock().free_bytes().is_some_and(|free| free < floor_bytes)
    }

    /// Sets space aside for a write. Blocks if the free space has to be measured.
    ///
    /// # Errors
    /// [`LogError::DiskFull`]; [`LogError::ReadFailed`] if the file system does not respond.
    pub fn claim(self: &Arc<Self>, bytes: u64, priority: Priority) -> Result<SpaceClaim, LogError> {
        let floor_bytes = self.floor_bytes(priority);
        let ballast_bytes = match (priority, &self.ballast) {
            (Priority::Commit | Priority::Freeing, Some(ballast)) => ballast.bytes(),
            _ => 0,
        };
        let is_fresh = self.ledger.lock().is_fresh();
        if is_fresh && let Ok(claim) = self.take(bytes, floor_bytes, ballast_bytes) {
            return Ok(claim);
        }
        self.measure()?;
        let claim = self.take(bytes, floor_bytes, ballast_bytes);
        if claim.is_err() && priority == Priority::Records {
            self.ledger.lock().is_refusing = true;
        }
        claim
    }

    /// Like [`SpaceAccount::claim`], but for a large write that must leave `floor_bytes` free. Always measures the free
    /// space.
    ///
    /// # Errors
    /// As [`SpaceAccount::claim`].
    pub fn claim_above(
        self: &Arc<Self>,
        bytes: u64,
        floor_bytes: u64,
    ) -> Result<SpaceClaim, LogError> {
        self.measure()?;
        self.take(bytes, floor_bytes, 0)
    }

    /// Returns whether a small file of this priority may be written. Also returns true if the measurement fails, so
    /// that the write reports the error. Blocks.
    pub fn has_room(self: &Arc<Self>, priority: Priority) -> bool {
        !self.claim(BLOCK_BYTES, priority).is_err_and(|error| error.is_disk_full())
    }

    /// Runs `write`. While it fails for lack of space, gives up a part of the ballast and runs it again, as far as
    /// `priority` allows. So a failed attempt must leave nothing that the next one cannot replace. Blocks.
    ///
    /// # Errors
    /// Returns the error of the last attempt.
    pub fn using_ballast<T, E: Error + 'static>(
        &self,
        priority: Priority,
        mut write: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        let (ballast, kept_bytes) = match (&self.ballast, priority) {
            (Some(ballast), Priority::Commit) => (ballast, self.floor_bytes(priority)),
            (Some(ballast), Priority::Freeing) => (ballast, 0),
            _ => return write(),
        };
        loop {
            let before_bytes = ballast.bytes();
            match write() {
                Err(error)
                    if is_out_of_space(&error) && ballast.shrink(before_bytes, kept_bytes) =>
                {
                    self.forget();
                }
                outcome => return outcome,
            }
        }
    }

    /// Measures the free space, and brings the ballast file to its size if there is room to spare. Blocks.
    ///
    /// # Errors
    /// The file system does not respond, or the file cannot be written.
    pub fn maintain(self: &Arc<Self>) -> Result<(), LogError> {
        self.measure()?;
        let Some(ballast) = self.ballast.as_ref().filter(|ballast| !ballast.is_whole()) else {
            return Ok(());
        };
        let missing_bytes = ballast.missing_bytes();
        let claim = self.take(missing_bytes, self.floor_bytes(Priority::Optional), 0);
        if claim.is_ok() || missing_bytes == 0 { ballast.restore() } else { Ok(()) }
    }

    /// Makes the next claim measure the free space, because files were removed or a write found no room.
    pub fn forget(&self) {
        self.ledger.lock().is_stale = true;
    }

    /// As [`SpaceAccount::forget`], after files were removed. A full disk is measured at once, so that every
    /// [`FreeSpaceWaiter`] learns of the room. Blocks.
    pub(super) fn note_removal(&self) {
        if !self.is_full() || self.measure().is_err() {
            self.forget();
        }
    }

    /// The bytes that a write of this priority must leave free.
    pub(super) fn floor_bytes(&self, priority: Priority) -> u64 {
        let reserve = self.reserve_bytes;
        match priority {
            Priority::Optional => reserve.saturating_add(reserve.min(OPTIONAL_MARGIN_BYTES)),
            Priority::Records => reserve,
            Priority::Upkeep => (reserve / 2).min(UPKEEP_FLOOR_BYTES),
            Priority::Commit => (reserve / 4).min(FREEING_BYTES),
            Priority::Freeing => 0,
        }
    }

    fn measure(&self) -> Result<(), LogError> {
        let settled_bytes = self.ledger.lock().settled_bytes;
        let free_bytes = self.disk.free_bytes(&self.directory).map_err(|source| {
            let file = self.directory.display().to_string();
            LogError::ReadFailed { file, position_bytes: 0, source }
        })?;
        let mut ledger = self.ledger.lock();
        // Another thread may have measured later and finished earlier.
        if ledger.measurement.is_none_or(|last| last.settled_bytes <= settled_bytes) {
            ledger.measurement = Some(FreeSpaceMeasurement { free_bytes, settled_bytes });
        }
        ledger.is_stale = false;
        ledger.is_refusing &= free_bytes < self.reserve_bytes.saturating_add(RESUME_BYTES);
        Ok(())
    }

    fn take(
        self: &Arc<Self>,
        needed_bytes: u64,
        floor_bytes: u64,
        ballast_bytes: u64,
    ) -> Result<SpaceClaim, LogError> {
        let mut ledger = self.ledger.lock();
        let free_bytes = ledger.free_bytes().unwrap_or(0);
        if free_bytes.saturating_add(ballast_bytes).saturating_sub(floor_bytes) < needed_bytes {
            return Err(LogError::DiskFull {
                needed_bytes,
                free_bytes,
                reserve_bytes: floor_bytes,
            });
        }
        // One block is added to each claim, because even the smallest write may allocate a new block.
        let bytes = needed_bytes + BLOCK_BYTES;
        ledger.claimed_bytes += bytes;
        Ok(SpaceClaim { account: Arc::clone(self), bytes })
    }
}

/// Whether the error, or one of its causes, is a full disk.
fn is_out_of_space(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref::<LogError>().is_some_and(LogError::is_disk_full)
        || error.downcast_ref::<io::Error>().is_some_and(is_full)
        || error.source().is_some_and(is_out_of_space)
}

impl Log {
    /// Replaces the log's own account with one that it shares with other writers.
    pub(crate) fn share_space(&mut self, account: Arc<SpaceAccount>) {
        self.space = account;
    }

    pub(crate) fn space(&self) -> &Arc<SpaceAccount> {
        &self.space
    }

    /// As [`Log::append`], with another priority than that of records.
    pub(crate) fn append_as(
        &mut self,
        priority: Priority,
        entries: &[Entry],
    ) -> Result<Appended, LogError> {
        self.with_priority(priority, |log| log.append(entries))
    }

    /// Runs `change` with the space that `priority` may use. `change` must have no effect if it fails on a full disk.
    pub(super) fn with_priority<T>(
        &mut self,
        priority: Priority,
        mut change: impl FnMut(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let before = std::mem::replace(&mut self.priority, priority);
        let space = Arc::clone(&self.space);
        let outcome = space.using_ballast(priority, || change(self));
        self.priority = before;
        outcome
    }
}
