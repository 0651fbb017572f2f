//! Tracks a file system's free space. All writers of a node share one tracker, so that together they leave the
//! configured reserve free. A log that is opened outside a node has its own tracker.
//!
//! The reserve is kept so that a node with a full disk can still make the writes that free space. A write's
//! [`Priority`] determines how much of the reserve it may use.

mod ballast;
#[cfg(test)]
mod tests;

use super::commit_log::Log;
use super::disk::Disk;
use super::entry::{Appended, Entry};
use super::error::{LogError, is_full};
use super::roll::BLOCK_BYTES;
use ballast::BallastFile;
use duramen_hooks::injected::{InjectedBug, is_injected};
use parking_lot::Mutex;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of bytes that writes may claim before the file system is queried for its free space again.
const REFRESH_BYTES: u64 = 8 << 20;
/// After the disk was full, appends resume only when at least this many bytes are free in addition to the reserve.
pub const RESUME_BYTES: u64 = 4 << 20;
/// The maximum margin that optional writes leave free beyond the reserve.
const OPTIONAL_MARGIN_BYTES: u64 = 16 << 20;
/// Writes of [`Priority::Upkeep`] must leave this much space free, or half of the reserve if that is less.
const UPKEEP_FLOOR_BYTES: u64 = 8 << 20;
/// The space kept exclusively for [`Priority::Freeing`], unless a quarter of the reserve is less. It is enough to write
/// a catalogue snapshot and a new `replicas.json` on a node with the maximum number of partitions.
const FREEING_BYTES: u64 = 4 << 20;

/// The priority of a write, which determines how much of the remaining space it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Priority {
    /// Writes that only save time later, such as preallocation and the journal. They stop well before the reserve.
    Optional,
    /// Appends of clients' records, which must leave the whole reserve free.
    #[default]
    Records,
    /// Small files that each partition writes once, such as its first checkpoint. They may use only part of the
    /// reserve, because thousands of partitions could otherwise exhaust it.
    Upkeep,
    /// Writes that a Raft group needs in order to commit. They may use most of the reserve, because retention can free
    /// space only by removing committed records.
    Commit,
    /// Writes that free space, or that cause it to be freed. They may use all remaining space.
    Freeing,
}

/// Tracks the free space of a file system, and the part of it that writes in progress have claimed.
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
    /// The total size of all claims so far.
    claimed_bytes: u64,
    /// The total size of the claims whose writes have completed.
    completed_bytes: u64,
    measurement: Option<FreeSpaceMeasurement>,
    /// Whether the next claim must measure the free space again.
    is_stale: bool,
    /// Whether appends are being rejected for lack of space. It stays set until `RESUME_BYTES` beyond the reserve are
    /// free.
    is_refusing: bool,
}

#[derive(Debug, Clone, Copy)]
struct FreeSpaceMeasurement {
    free_bytes: u64,
    /// The value of [`DiskSpaceLedger::completed_bytes`] just before the measurement. Claims beyond this total must be
    /// subtracted from `free_bytes`, because the measurement may have missed their writes.
    completed_bytes: u64,
}

/// Disk space that is set aside for one write. Drop the claim once the write has finished.
#[derive(Debug)]
#[must_use = "a claim counts only while it is held"]
pub struct SpaceClaim {
    account: Arc<SpaceAccount>,
    bytes: u64,
}

/// The amount of free space that a replica waits for after it has found the disk full.
#[derive(Debug)]
pub struct FreeSpaceWaiter {
    account: Arc<SpaceAccount>,
    free_bytes: u64,
}

impl FreeSpaceWaiter {
    /// Creates a waiter for `free_bytes` of free space. Returns `None` if the account is unaware of any shortage,
    /// because the wait would then be over at once.
    pub fn new(account: &Arc<SpaceAccount>, free_bytes: u64) -> Option<Self> {
        let wait = Self { account: Arc::clone(account), free_bytes };
        (!wait.is_satisfied()).then_some(wait)
    }

    /// Returns whether the last measurement found the awaited amount of free space. Does not block.
    pub fn is_satisfied(&self) -> bool {
        let measurement = self.account.ledger.lock().measurement;
        measurement.is_none_or(|last| last.free_bytes >= self.free_bytes)
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.account.ledger.lock().completed_bytes += self.bytes;
    }
}

impl DiskSpaceLedger {
    /// Estimates the free space after all claimed writes have completed. Returns `None` before the first measurement.
    fn free_bytes(&self) -> Option<u64> {
        let FreeSpaceMeasurement { free_bytes, completed_bytes } = self.measurement?;
        Some(free_bytes.saturating_sub(self.claimed_bytes - completed_bytes))
    }

    fn is_fresh(&self) -> bool {
        let is_recent =
            |last: FreeSpaceMeasurement| self.claimed_bytes - last.completed_bytes < REFRESH_BYTES;
        !self.is_stale && self.measurement.is_some_and(is_recent)
    }
}

impl SpaceAccount {
    /// Creates the free space accounting for `directory`, without a ballast file. Performs no disk I/O.
    pub fn new(disk: Arc<dyn Disk>, directory: &Path, reserve_bytes: u64) -> Self {
        let directory = directory.to_owned();
        Self { disk, directory, reserve_bytes, ballast: None, ledger: Mutex::default() }
    }

    /// Configures a ballast file of `bytes`, which holds disk space for emergencies. This call only reads the size of
    /// any existing file. [`SpaceAccount::maintain`] creates or resizes it.
    #[must_use]
    pub fn with_ballast(self, bytes: u64) -> Self {
        if is_injected(InjectedBug::NoDiskReserve) {
            return self;
        }
        let ballast = BallastFile::open(Arc::clone(&self.disk), &self.directory, bytes);
        Self { ballast: Some(ballast), ..self }
    }

    /// Returns whether the disk was too full to append records when its free space was last measured. Does not block.
    pub fn is_full(&self) -> bool {
        let ledger = self.ledger.lock();
        let is_below = |last: FreeSpaceMeasurement| last.free_bytes < self.reserve_bytes.max(1);
        ledger.is_refusing || ledger.measurement.is_some_and(is_below)
    }

    /// Whether the disk is full or nearly so, as of the last measurement. Does not block.
    pub fn is_short(&self) -> bool {
        let floor_bytes = self.floor_bytes(Priority::Optional);
        self.ledger.lock().free_bytes().is_some_and(|free| free < floor_bytes)
    }

    /// Returns whether so little space was free at the last measurement that retention must not wait.
    /// Does not block.
    pub fn is_within_twice_the_reserve(&self) -> bool {
        self.ledger
            .lock()
            .free_bytes()
            .is_some_and(|free| free <= self.reserve_bytes.saturating_mul(2))
    }

    /// Measures the space that is left for records, without changing the account. Blocks on I/O.
    pub fn room_for_records(&self) -> io::Result<u64> {
        Ok(self.disk.free_bytes(&self.directory)?.saturating_sub(self.reserve_bytes))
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

    /// Runs `write`, and retries it with space from the ballast file if the disk is full. The ballast shrinks by one
    /// step per retry, as far as `priority` allows. `write` must be safe to repeat after a failure. Blocks on disk I/O.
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

    /// Measures the free space, and restores the ballast file to its configured size if there is room. Blocks on I/O.
    ///
    /// # Errors
    /// Fails if the free space cannot be measured or the ballast file cannot be written.
    pub fn maintain(self: &Arc<Self>) -> Result<(), LogError> {
        self.measure()?;
        let Some(ballast) = self.ballast.as_ref().filter(|ballast| !ballast.is_whole()) else {
            return Ok(());
        };
        let missing_bytes = ballast.missing_bytes();
        let claim = self.take(missing_bytes, self.floor_bytes(Priority::Optional), 0);
        if claim.is_ok() || missing_bytes == 0 { ballast.restore() } else { Ok(()) }
    }

    /// Makes the next claim measure the free space again. Call this after removing files, or after a disk-full error.
    pub fn forget(&self) {
        self.ledger.lock().is_stale = true;
    }

    /// Tells the account that files were removed. If the disk was full, this blocks to measure the free space at once,
    /// so that every [`FreeSpaceWaiter`] sees it. Otherwise it acts like [`SpaceAccount::forget`].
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
            _ if is_injected(InjectedBug::NoDiskReserve) => reserve,
            Priority::Upkeep => (reserve / 2).min(UPKEEP_FLOOR_BYTES),
            Priority::Commit => (reserve / 4).min(FREEING_BYTES),
            Priority::Freeing => 0,
        }
    }

    fn measure(&self) -> Result<(), LogError> {
        let completed_bytes = self.ledger.lock().completed_bytes;
        let free_bytes = self.disk.free_bytes(&self.directory).map_err(|source| {
            let file = self.directory.display().to_string();
            LogError::ReadFailed { file, position_bytes: 0, source }
        })?;
        let mut ledger = self.ledger.lock();
        // Do not overwrite a newer measurement that another thread has stored in the meantime.
        if ledger.measurement.is_none_or(|last| last.completed_bytes <= completed_bytes) {
            ledger.measurement = Some(FreeSpaceMeasurement { free_bytes, completed_bytes });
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
    /// Replaces the log's private disk space account with one that it shares with other writers.
    pub fn share_space(&mut self, account: Arc<SpaceAccount>) {
        self.space = account;
    }

    /// Returns the account from which the log claims disk space.
    pub fn space(&self) -> &Arc<SpaceAccount> {
        &self.space
    }

    /// Like [`Log::append`], but claims disk space with the given `priority` instead of `Priority::Records`.
    pub fn append_as(
        &mut self,
        priority: Priority,
        entries: &[Entry],
    ) -> Result<Appended, LogError> {
        self.with_priority(priority, |log| log.append(entries))
    }

    /// Runs `change` with its disk space claimed at `priority`. If the disk is full, `change` may be retried with space
    /// from the ballast file, so a failed attempt must have no effect.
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
