//! Builds a cold file of batches in memory, for destinations other than the node's disk.

use super::file::{ColdFile, ColdFileLayout, HEADER_BYTES, NUMBER_MAX};
use super::table::{self, ColdFileBlockMetadata};
use super::writer::BLOCK_BYTES;
use crate::LogError;
use crate::batch::{BatchHeader, Marker};
use duramen_hooks::knob;
use duramen_model::{Offset, Term, Timestamp};

/// Encodes stored batches, in the order of their offsets, into a cold file. The header at the start of the file and the
/// file's name both depend on all the content. The whole file therefore stays in memory until it is finished, and the
/// caller must bound its size.
#[derive(Debug)]
pub struct ColdFileEncoder {
    base: Offset,
    /// The offset after the last batch.
    next: Offset,
    records: u64,
    bytes: Vec<u8>,
    blocks: Vec<ColdFileBlockMetadata>,
    block_at: usize,
    block_newest: Timestamp,
}

impl ColdFileEncoder {
    /// The marker that [`ColdFileEncoder::push_end_marker`] writes.
    pub const END_MARKER: Marker = Marker { producer_id: 0, epoch: 0, number: 1, is_commit: true };

    /// Starts a file that covers the offsets from `base` on, with room for `capacity_bytes`.
    pub fn new(base: Offset, capacity_bytes: usize) -> Self {
        Self::in_buffer(base, Vec::with_capacity(capacity_bytes))
    }

    /// Like [`ColdFileEncoder::new`], but reuses the buffer of an earlier file, because allocating new pages costs more
    /// than filling them.
    pub fn in_buffer(base: Offset, mut bytes: Vec<u8>) -> Self {
        bytes.clear();
        bytes.resize(HEADER_BYTES, 0);
        let blocks = Vec::new();
        let block_at = HEADER_BYTES;
        let block_newest = Timestamp(i64::MIN);
        Self { base, next: base, records: 0, bytes, blocks, block_at, block_newest }
    }

    /// Returns the current size of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Returns the offset after the last batch, or the base offset if there is no batch yet.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// Adds whole batches, without verifying their checksums.
    ///
    /// # Errors
    /// [`LogError::Undecodable`] if a batch header is invalid. [`LogError::Corrupt`] if a batch is truncated, or begins
    /// before [`ColdFileEncoder::next`].
    pub fn push(&mut self, mut batches: &[u8]) -> Result<(), LogError> {
        let block_bytes_max = knob!("objects.block-bytes", BLOCK_BYTES, [128, 12 << 10]);
        while !batches.is_empty() {
            let header = BatchHeader::parse(batches)
                .map_err(|source| LogError::Undecodable { offset: self.next, source })?;
            let follows = header.base_offset >= self.next && header.next_offset().0 <= NUMBER_MAX;
            let split = if follows { batches.split_at_checked(header.length_bytes) } else { None };
            let Some((batch, rest)) = split else {
                let file = format!("the cold file from offset {}", self.base);
                let reason = format!("the batch after offset {} does not follow it", self.next);
                return Err(LogError::Corrupt { file, position_bytes: self.bytes(), reason });
            };
            self.bytes.extend_from_slice(batch);
            self.next = header.next_offset();
            batches = rest;
            self.records += u64::from(header.record_count);
            self.block_newest = self.block_newest.max(header.newest());
            if (self.bytes.len() - self.block_at) as u64 >= block_bytes_max {
                self.close_block();
            }
        }
        Ok(())
    }

    /// Closes a gap before `end` with a transaction marker that ends no transaction. A Kafka consumer advances its
    /// position only when it receives a batch, so it would otherwise never reach `end`.
    ///
    /// `term` must be at least the leader epoch of all earlier batches. Clients compare positions by epoch first, and
    /// do not commit one that seems to go back.
    pub fn push_end_marker(
        &mut self,
        end: Offset,
        term: Term,
        time: Timestamp,
    ) -> Result<(), LogError> {
        let marker = Self::END_MARKER.to_batch(time).expect("its fields are in range");
        self.push(marker.stamped(Offset(end.0 - 1), term.0 as u32).bytes())
    }

    /// Completes the file and returns its description and its bytes, or `None` if it holds no record. The file's offset
    /// range ends at `end` or after its last batch, whichever is later.
    pub fn finish(mut self, end: Offset, now: Timestamp) -> Option<(ColdFile, Vec<u8>)> {
        self.close_block();
        let newest = self.blocks.iter().map(|block| block.newest).max()?;
        let table = table::encode(&self.blocks);
        self.bytes.extend_from_slice(&table);
        let file = ColdFile {
            base: self.base,
            end: end.max(self.next),
            // Kafka's clients write -1 for "no timestamp". If no record has a timestamp, retention counts from `now`.
            newest: if newest < Timestamp(0) { now } else { newest },
            records: self.records,
            bytes: self.bytes(),
            layout: ColdFileLayout::Batches { blocks: self.blocks.len() as u32 },
            content_crc: crc32c::crc32c(&table),
        };
        self.bytes[..HEADER_BYTES].copy_from_slice(&file.encode());
        Some((file, self.bytes))
    }

    fn close_block(&mut self) {
        let block = &self.bytes[self.block_at..];
        if block.is_empty() {
            return;
        }
        self.blocks.push(ColdFileBlockMetadata {
            next: self.next,
            newest: self.block_newest,
            position_bytes: self.block_at as u64,
            bytes: u32::try_from(block.len()).expect("a batch is below 2 GiB"),
            crc: crc32c::crc32c(block),
        });
        self.block_at = self.bytes.len();
        self.block_newest = Timestamp(i64::MIN);
    }
}
