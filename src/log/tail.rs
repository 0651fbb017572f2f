//! The *tail* of the active segment: its newest frames, which are in memory and not in its data file yet.
//!
//! An append that the journal makes durable need not reach the segment at once. Collecting such appends saves a system
//! call for each of them, and another for each consumer that reads them.

use super::disk::DiskFile;
use super::segment::SegmentEndPosition;
use duramen_hooks::knob;
use duramen_model::memory::{MemoryCharge, MemoryPool};
use parking_lot::RwLock;
use std::{fmt, io};

/// The size of one tail. Larger writes save no more time.
const TAIL_BYTES_MAX: usize = 256 << 10;
/// The size of all tails of a node.
const ALL_TAILS_BYTES_MAX: usize = 32 << 20;
/// All tails together may take this fraction of the pool for entries, so that appends in flight keep most of it.
const POOL_DIVISOR: usize = 8;
/// A tail grows by blocks of this size, so that growing copies nothing.
const BLOCK_BYTES: usize = 8 << 10;

/// The memory that the tails of a node's logs share.
#[derive(Debug)]
pub(crate) struct TailMemory {
    entries: MemoryPool,
    /// Counts the part of `entries` that tails hold.
    tails: MemoryPool,
}

impl TailMemory {
    pub fn within(entries: &MemoryPool) -> Self {
        let bytes_max = (entries.bytes_max() / POOL_DIVISOR).min(ALL_TAILS_BYTES_MAX);
        let bytes_max = knob!("log.all-tails-bytes", bytes_max, [2 * BLOCK_BYTES]);
        Self { entries: entries.clone(), tails: MemoryPool::new(bytes_max) }
    }
}

/// Only the log's writer changes the tail. It never holds the write lock during disk I/O, so readers never wait for that.
#[derive(Default)]
pub(super) struct SegmentTail(RwLock<Option<Box<UnwrittenFrames>>>);

struct UnwrittenFrames {
    /// The end of the frames in the data file, at which these begin.
    start: SegmentEndPosition,
    /// All blocks but the last are full.
    blocks: Vec<Vec<u8>>,
    len_bytes: usize,
    charges: [MemoryCharge; 2],
}

impl fmt::Debug for SegmentTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SegmentTail(from {:?})", self.start())
    }
}

impl SegmentTail {
    /// Returns the end of the frames in the data file, or `None` if it has all of them.
    pub fn start(&self) -> Option<SegmentEndPosition> {
        self.0.read().as_ref().map(|frames| frames.start)
    }

    /// Returns whether `bytes` more fit into this tail, and into the memory for all tails.
    pub fn has_room(&self, bytes: usize, memory: &TailMemory) -> bool {
        let len_bytes = self.0.read().as_ref().map_or(0, |frames| frames.len_bytes);
        let growth_bytes = capacity_for(len_bytes + bytes) - capacity_for(len_bytes);
        len_bytes + bytes <= knob!("log.tail-bytes", TAIL_BYTES_MAX, [1 << 10, 20 << 10])
            && growth_bytes <= memory.tails.free_bytes()
    }

    /// Adds encoded frames. `end` is the end of the segment without them.
    pub fn push<'p>(
        &self,
        end: SegmentEndPosition,
        parts: impl Iterator<Item = &'p [u8]>,
        memory: &TailMemory,
    ) {
        let mut frames = self.0.write();
        let frames = frames.get_or_insert_with(|| {
            let charges = [&memory.entries, &memory.tails].map(|pool| pool.charge(0));
            Box::new(UnwrittenFrames { start: end, blocks: Vec::new(), len_bytes: 0, charges })
        });
        assert_eq!(frames.start.bytes + frames.len_bytes as u64, end.bytes, "frames have no gaps");
        parts.for_each(|part| frames.extend(part));
        let capacity = capacity_for(frames.len_bytes);
        frames.charges.iter_mut().for_each(|charge| charge.resize(capacity));
    }

    /// Writes the frames to the data file, and then frees them. If that fails, they stay readable here. Blocks.
    pub fn write_to(&self, store: &dyn DiskFile) -> io::Result<()> {
        match &*self.0.read() {
            Some(frames) => {
                let parts: Vec<_> = frames.blocks.iter().map(Vec::as_slice).collect();
                store.write_at(&parts, frames.start.bytes)?;
            }
            None => return Ok(()),
        }
        let written = self.0.write().take();
        drop(written);
        Ok(())
    }

    /// Fills the part of `buffer` that lies in the tail, for a read of the segment at `position_bytes`. Returns the part
    /// before it, which the data file has.
    pub fn read<'b>(&self, buffer: &'b mut [u8], position_bytes: u64) -> &'b mut [u8] {
        let Some(frames) = &*self.0.read() else { return buffer };
        let written_bytes = frames.start.bytes.saturating_sub(position_bytes);
        let (written, unwritten) =
            buffer.split_at_mut(written_bytes.min(buffer.len() as u64) as usize);
        frames.copy(position_bytes.saturating_sub(frames.start.bytes) as usize, unwritten);
        written
    }
}

impl UnwrittenFrames {
    fn extend(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let used_bytes = self.len_bytes % BLOCK_BYTES;
            if used_bytes == 0 {
                self.blocks.push(Vec::with_capacity(BLOCK_BYTES));
            }
            let (fitting, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - used_bytes));
            self.blocks[self.len_bytes / BLOCK_BYTES].extend_from_slice(fitting);
            self.len_bytes += fitting.len();
            bytes = rest;
        }
    }

    /// Copies the bytes from `at` on. Beyond the last frame there are zeros, as in the preallocated part of a file.
    fn copy(&self, mut at: usize, mut target: &mut [u8]) {
        while !target.is_empty() && at < self.len_bytes {
            let source = &self.blocks[at / BLOCK_BYTES][at % BLOCK_BYTES..];
            let (filled, rest) = target.split_at_mut(source.len().min(target.len()));
            filled.copy_from_slice(&source[..filled.len()]);
            at += filled.len();
            target = rest;
        }
        target.fill(0);
    }
}

fn capacity_for(len_bytes: usize) -> usize {
    len_bytes.next_multiple_of(BLOCK_BYTES)
}
