//! The checkpoint file, which periodically records the position up to which the log is durable.
//!
//! Recovery uses this position to shorten its scan, and to tell corruption (before the position) from a torn write
//! (after it). The file also stores the log's start offset, so that a crash cannot move that offset backwards.

use super::disk::Disk;
use super::error::LogError;
use super::stable;
use duramen_model::{Offset, RaftIndex, Term, Timestamp};
use std::path::{Path, PathBuf};

const MAGIC: [u8; 4] = *b"DRcp";
const VERSION: u32 = 1;
const FIXED_BYTES: usize = 96;
/// A flag that marks the time index as built from the records' timestamps. Older releases built it from batch headers.
/// The flag shares a 64-bit field with the log's 32-bit identity, whose upper half older releases write as 0 and
/// ignore.
const RECORD_TIMESTAMPS_FLAG: u64 = 1 << 32;

/// A position between two frames, up to which the log is synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct DurableLogPosition {
    /// The base offset of the segment that contains this position.
    pub base: Offset,
    /// The position in the segment at which the next frame begins.
    pub position_bytes: u64,
    /// The number of Raft entries in the segment before `position_bytes`.
    pub entries: u64,
    /// The index of the last Raft entry before `position_bytes`.
    pub index: RaftIndex,
    /// The offset of the next record.
    pub next: Offset,
}

/// The checkpoint file's content.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct LogRecoveryCheckpoint {
    pub mark: DurableLogPosition,
    /// The first offset that may be read.
    pub log_start: Offset,
    /// The index of the first Raft entry that is still in the log.
    pub first_index: RaftIndex,
    /// The term of the entry before `first_index`.
    pub previous_term: Term,
    /// The creation time of the segment that contains the durable position, `mark`.
    pub segment_created_at: Timestamp,
    /// The id that was chosen when the log was created, and that every frame header repeats.
    pub identity: u32,
    /// True if the log was closed cleanly, with nothing after the durable position.
    pub clean: bool,
    /// Whether a reset of the log is in progress, in which case all segments on disk are obsolete.
    pub is_resetting: bool,
    /// The encoded time index of the segment that contains `mark`, covering the records before `mark`. It is empty if
    /// the stored index cannot be trusted.
    pub time_index: Vec<u8>,
}

impl LogRecoveryCheckpoint {
    pub fn path(directory: &Path) -> PathBuf {
        directory.join("checkpoint")
    }

    /// Returns whether recovery should keep the segment with base offset `base`.
    ///
    /// A segment below `log_start` is not kept: retention removed it, and it reappeared after a crash. If a reset of
    /// the log was interrupted, no segment is kept, not even one that the reset created.
    pub fn keeps(&self, base: Offset) -> bool {
        base >= self.log_start && !self.is_resetting
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FIXED_BYTES + self.time_index.len());
        let fields = [
            self.mark.base.0,
            self.mark.position_bytes,
            self.mark.entries,
            self.mark.index.0,
            self.mark.next.0,
            self.log_start.0,
            self.first_index.0,
            self.previous_term.0,
            self.segment_created_at.0 as u64,
            u64::from(self.identity) | RECORD_TIMESTAMPS_FLAG,
            u64::from(self.clean) | u64::from(self.is_resetting) << 1,
            self.time_index.len() as u64,
        ];
        for field in fields {
            bytes.extend_from_slice(&field.to_be_bytes());
        }
        bytes.extend_from_slice(&self.time_index);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fixed, times) = bytes.split_at_checked(FIXED_BYTES)?;
        let field = |number: usize| {
            u64::from_be_bytes(fixed[number * 8..][..8].try_into().expect("8 of 96 bytes"))
        };
        let checkpoint = Self {
            mark: DurableLogPosition {
                base: Offset(field(0)),
                position_bytes: field(1),
                entries: field(2),
                index: RaftIndex(field(3)),
                next: Offset(field(4)),
            },
            log_start: Offset(field(5)),
            first_index: RaftIndex(field(6)),
            previous_term: Term(field(7)),
            segment_created_at: Timestamp(field(8) as i64),
            identity: field(9) as u32,
            clean: field(10) == 1,
            is_resetting: field(10) == 2,
            time_index: if field(9) & RECORD_TIMESTAMPS_FLAG == 0 {
                Vec::new()
            } else {
                times.to_vec()
            },
        };
        // Reject values so large that adding two of them could overflow. A valid checksum does not rule them out,
        // because a bug could have written them.
        let are_possible =
            [0, 1, 2, 3, 4, 5, 6, 7].map(field).iter().all(|n| *n <= i64::MAX as u64)
                && checkpoint.first_index > RaftIndex(0);
        let fits = field(10) <= 2 && field(11) == times.len() as u64;
        (fits && are_possible).then_some(checkpoint)
    }

    /// Atomically replaces the checkpoint file. This method blocks on disk I/O.
    pub fn write(&self, disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
        stable::write(disk, &Self::path(directory), MAGIC, VERSION, &self.encode())
    }

    /// Reads the checkpoint file. Returns `None` if the file does not exist.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Self>, LogError> {
        let path = Self::path(directory);
        stable::read_optional(disk, &path, MAGIC, VERSION, |_, content| {
            Self::decode(content).ok_or_else(|| "its fields are inconsistent".into())
        })
    }
}
