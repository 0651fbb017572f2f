//! The plain data types that go into the log and come back out of it.

use super::batch::ValidBatches;
use bytes::Bytes;
use duramen_model::{Offset, RaftIndex, Term};
use std::fmt;

/// One Raft entry that will be written to disk.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The term of the leader that proposed the entry. The log also writes it into each batch as the leader epoch.
    pub term: Term,
    /// The entry's position in the Raft log. Entries are contiguous.
    pub index: RaftIndex,
    /// The entry's content.
    pub payload: EntryPayload,
}

/// The content of a Raft entry.
#[derive(Clone)]
pub enum EntryPayload {
    /// Record batches; each record takes one offset.
    Data(Vec<ValidBatches>),
    /// Raft's own data, such as a new leader's no-op or a membership change. It has no records and uses no offsets.
    Internal(Bytes),
}

impl EntryPayload {
    /// Returns whether the payload holds records, and not something of Raft's own.
    pub fn is_data(&self) -> bool {
        matches!(self, Self::Data(_))
    }

    /// The size of the content, without framing.
    pub fn len_bytes(&self) -> u64 {
        match self {
            Self::Data(groups) => groups.iter().map(|group| group.len_bytes() as u64).sum(),
            Self::Internal(bytes) => bytes.len() as u64,
        }
    }

    /// Returns the number of records in the payload.
    pub fn records(&self) -> u64 {
        match self {
            Self::Data(groups) => groups.iter().map(|group| u64::from(group.record_count())).sum(),
            Self::Internal(_) => 0,
        }
    }
}

/// Shows only lengths, so that user data never reaches a message or a crash report.
impl fmt::Debug for EntryPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Data(groups) => write!(f, "Data({} groups)", groups.len()),
            Self::Internal(bytes) => write!(f, "Internal({}B)", bytes.len()),
        }
    }
}

/// The offsets that were assigned to one entry's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Placed {
    /// The entry's Raft index.
    pub index: RaftIndex,
    /// The offset of the entry's first record, or of the next record if it holds none.
    pub base: Offset,
    /// The number of records in the entry.
    pub records: u32,
}

/// The result of an append. The entries have been written, but are not necessarily durable yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// The offsets assigned to each entry, in the order in which the entries were appended.
    pub placed: Vec<Placed>,
    /// The number of bytes written to the segments' data files, including frame headers.
    pub bytes: u64,
}

/// Proof that all entries up to a Raft index are on stable storage.
///
/// Acknowledging a record at the durability level `fsync` requires this value. It cannot be copied, and is created only
/// after a successful [`super::Log::sync`] or a successful sync of the node's journal.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "a sync that is not reported acknowledges nothing"]
pub struct Synced {
    upto: RaftIndex,
    next_offset: Offset,
}

impl Synced {
    pub(super) fn new(upto: RaftIndex, next_offset: Offset) -> Self {
        Self { upto, next_offset }
    }

    /// The last durable entry.
    pub fn upto(&self) -> RaftIndex {
        self.upto
    }

    /// The offset after the last durable record.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }
}

/// Proof that all entries up to a Raft index were handed to the operating system. They survive a process crash, but not
/// a power cut, which suffices for the durability levels below `fsync`.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "a write that is not reported acknowledges nothing"]
pub struct Written {
    upto: RaftIndex,
    next_offset: Offset,
}

impl Written {
    pub(super) fn new(upto: RaftIndex, next_offset: Offset) -> Self {
        Self { upto, next_offset }
    }

    /// The last entry written.
    pub fn upto(&self) -> RaftIndex {
        self.upto
    }

    /// The offset after the last record written.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }
}

/// The state that [`super::Log::open`] found, and the repairs that it made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// True when the log had been closed properly, and for a new log.
    pub clean: bool,
    /// The index of the log's first entry, or `last_index` plus one if the log is empty.
    pub first_index: RaftIndex,
    /// The last entry present; 0 in a new log.
    pub last_index: RaftIndex,
    /// The term of the entry before `first_index`; 0 when there never was one.
    pub previous_term: Term,
    /// The offset that the next record gets.
    pub next_offset: Offset,
    /// The offset of the first record that may be read.
    pub log_start: Offset,
    /// The first index of each term, for all entries present, in ascending order.
    pub terms: Vec<(RaftIndex, Term)>,
    /// The number of bytes of an incomplete final write that recovery truncated. They held no acknowledged record.
    pub cut_bytes: u64,
    /// The number of bytes that recovery wrote again, because they may not have been synced.
    pub rewritten_bytes: u64,
    /// The number of bytes that recovery read and verified.
    pub scanned_bytes: u64,
    /// The number of index files that were rebuilt from their segments' data files.
    pub rebuilt_indexes: u32,
}

/// The position at which a log continues after it has been reset to a Raft snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResetTo {
    /// The last entry that the snapshot covers; the next one appended follows it.
    pub index: RaftIndex,
    /// The term of the last entry that the snapshot covers.
    pub term: Term,
    /// The offset of the next record, which also becomes the log's start offset.
    pub offset: Offset,
}

/// The result of retention, or of a truncation from the front.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removed {
    /// The number of segments that were removed.
    pub segments: u32,
    /// The total size of the removed segments' files.
    pub bytes: u64,
    /// The log's start offset after the removal.
    pub log_start: Offset,
    /// The index of the log's first Raft entry after the removal.
    pub first_index: RaftIndex,
    /// The term of the entry before `first_index`; 0 when there never was one.
    pub previous_term: Term,
    /// The number of old segments that were kept because retention could not read them.
    pub unjudged: u32,
}

/// Whether a read may block on disk I/O.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// The read uses only cached data, and returns [`ReadOutcome::NeedsBlocking`] instead of waiting for the device.
    /// Use this mode on threads that must not block.
    Cached,
    /// The read may block on disk I/O. Use this mode on the blocking thread pool.
    Blocking,
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Whole batches.
    Chunk(Chunk),
    /// There is nothing to read yet, because the offset is at the end of the log or at the read's upper bound.
    AtEnd,
    /// The read would block. Retry with [`ReadMode::Blocking`] on a thread that may wait.
    NeedsBlocking,
}

/// Whole record batches, one after another, checked against their checksums.
#[derive(Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The batches. The first may begin before the requested offset: batches are not split.
    pub batches: Bytes,
    /// The offset of the first record.
    pub base: Offset,
    /// The offset to read next.
    pub next: Offset,
    /// The number of records in the batches.
    pub records: u64,
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk([{}, {}), {}B)", self.base, self.next, self.batches.len())
    }
}

/// A Raft entry that was read from the log.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredEntry {
    /// The entry's term.
    pub term: Term,
    /// The entry's position in the Raft log.
    pub index: RaftIndex,
    /// The offset of the entry's first record.
    pub base: Offset,
    /// The number of records in the entry.
    pub records: u32,
    /// True for record batches, false for internal bytes of the raft module.
    pub is_data: bool,
    /// The record batches if `is_data` is true, and Raft's own data otherwise.
    pub payload: Bytes,
}

impl fmt::Debug for StoredEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredEntry({}/{}, {}B)", self.index, self.term, self.payload.len())
    }
}
