//! The encoding of a round, which is one group commit of the journal: a header, and copies of log entries. Does no I/O.

use super::LogKey;
use crate::batch::{self, BatchLimits};
use crate::{Entry, EntryPayload};
use bytes::{Buf, BufMut, Bytes};
use crc32c::crc32c;
use duramen_model::{RaftIndex, Term};

/// The alignment of each round (group commit) in a journal file. It ensures that writing a round never touches a disk
/// sector of the previous round.
pub(super) const ALIGN_BYTES: u64 = 512;
pub(super) const HEADER_BYTES: usize = 28;
/// The size of the header that precedes each log entry's payload in the journal.
pub(super) const COPY_HEADER_BYTES: usize = 45;

const DATA: u8 = 1;
const INTERNAL: u8 = 2;

/// The header of a journal round, after its checksum, salt and position have been verified.
#[derive(Debug, Clone, Copy)]
pub(super) struct JournalWriteHeader {
    pub body_bytes: usize,
    body_crc: u32,
}

impl JournalWriteHeader {
    pub fn encode(salt: u64, position_bytes: u64, body: &[u8]) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut rest = &mut bytes[..];
        rest.put_u64(salt);
        rest.put_u64(position_bytes);
        rest.put_u32(body.len() as u32);
        rest.put_u32(crc32c(body));
        let crc = crc32c(&bytes[..HEADER_BYTES - 4]);
        bytes[HEADER_BYTES - 4..].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    /// Parses the round header at the start of `bytes`. Returns `None` unless it is intact and has the given salt and
    /// position, which rules out headers left over from before the file was reused.
    pub fn parse(bytes: &[u8], salt: u64, position_bytes: u64) -> Option<Self> {
        let mut rest = bytes.get(..HEADER_BYTES)?;
        if (rest.get_u64(), rest.get_u64()) != (salt, position_bytes) {
            return None;
        }
        let header = Self { body_bytes: rest.get_u32() as usize, body_crc: rest.get_u32() };
        (rest.get_u32() == crc32c(&bytes[..HEADER_BYTES - 4])).then_some(header)
    }

    pub fn matches_body(&self, body: &[u8]) -> bool {
        body.len() == self.body_bytes && crc32c(body) == self.body_crc
    }
}

/// Returns the size on disk of a journal round with a body of `body_bytes`, including its header and padding.
pub(super) fn round_bytes(body_bytes: usize) -> u64 {
    ((HEADER_BYTES + body_bytes) as u64).next_multiple_of(ALIGN_BYTES)
}

/// Appends a copy of `entry` to the body of a journal round. No offsets are recorded, because replay reassigns them.
pub(super) fn push_copy(body: &mut Vec<u8>, key: LogKey, truncations: u64, entry: &Entry) {
    for field in [key.group, key.replica, truncations, entry.term.0, entry.index.0] {
        body.put_u64(field);
    }
    body.put_u32(entry.payload.len_bytes() as u32);
    match &entry.payload {
        EntryPayload::Data(groups) => {
            body.put_u8(DATA);
            groups.iter().for_each(|group| body.put_slice(group.bytes()));
        }
        EntryPayload::Internal(bytes) => {
            body.put_u8(INTERNAL);
            body.put_slice(bytes);
        }
    }
}

/// A log entry as it is stored in the journal.
#[derive(Debug, Clone, Copy)]
pub(super) struct JournaledLogEntry<'a> {
    pub key: LogKey,
    /// The number of truncations and resets of the log before the entry was appended.
    pub truncations: u64,
    pub index: RaftIndex,
    term: Term,
    is_data: bool,
    payload: &'a [u8],
}

impl<'a> JournaledLogEntry<'a> {
    /// Parses the journal entry at the start of `bytes`. Returns `None` if it is incomplete or invalid.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (mut header, rest) = bytes.split_at_checked(COPY_HEADER_BYTES)?;
        let key = LogKey { group: header.get_u64(), replica: header.get_u64() };
        let truncations = header.get_u64();
        let term = header.get_u64();
        let index = header.get_u64();
        let payload = rest.get(..header.get_u32() as usize)?;
        let kind = header.get_u8();
        // Reject a term or an index above `i64::MAX`, because a log frame cannot store it.
        (term.max(index) <= i64::MAX as u64).then_some(())?;
        let term = Term(term);
        let index = RaftIndex(index);
        let is_data = kind == DATA;
        (is_data || kind == INTERNAL).then_some(Self {
            key,
            truncations,
            index,
            term,
            is_data,
            payload,
        })
    }

    pub fn len_bytes(&self) -> usize {
        COPY_HEADER_BYTES + self.payload.len()
    }

    /// Rebuilds the entry. Returns `None` if the payload does not consist of whole batches.
    pub fn entry(&self) -> Option<Entry> {
        // Apply no size limits. They may have been lowered since the entry was acknowledged, and must not reject it.
        let most = i32::MAX as usize;
        let unlimited = BatchLimits {
            batch_bytes_max: most,
            record_bytes_max: most,
            decompressed_bytes_max: most,
        };
        let bytes = Bytes::copy_from_slice(self.payload);
        let payload = if self.is_data {
            EntryPayload::Data(vec![batch::receive(bytes, &unlimited).ok()?])
        } else {
            EntryPayload::Internal(bytes)
        };
        Some(Entry { term: self.term, index: self.index, payload })
    }
}

/// Calls `visit` with the position and content of each entry in the body of a journal round. Returns false if an entry
/// is incomplete or invalid.
pub(super) fn each_copy(body: &[u8], mut visit: impl FnMut(usize, JournaledLogEntry<'_>)) -> bool {
    let mut at = 0;
    while at < body.len() {
        let Some(copy) = JournaledLogEntry::parse(&body[at..]) else { return false };
        visit(at, copy);
        at += copy.len_bytes();
    }
    true
}
