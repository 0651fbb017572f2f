//! The offsets of aborted transactions, as an immutable value that is cheap to copy and to extend.

use crate::batch::BatchHeader;
use duramen_hooks::{coverage_point, knob};
use duramen_model::Offset;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// The number of aborted ranges per block. Blocks are shared between clones, so adding a range copies only the last
/// block and the pointers to the others.
const BLOCK_RANGES: usize = 256;

/// The offsets of an aborted transaction, from its first record to its abort marker. The range may also contain
/// batches of other producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AbortedTransactionRange {
    pub producer_id: i64,
    pub first: Offset,
    pub marker: Offset,
}

#[derive(Clone)]
struct AbortedTransactionBlock {
    /// The lowest offset at which any transaction in this block begins.
    first: Offset,
    /// The offset ranges of the block's aborted transactions. The list is never empty.
    ranges: Arc<Vec<AbortedTransactionRange>>,
}

/// A partition's aborted transactions, in the order of their markers.
#[derive(Clone, Default)]
pub struct Aborted {
    blocks: Option<Arc<Vec<AbortedTransactionBlock>>>,
    len: usize,
}

/// The aborted transactions that overlap a range of offsets; see [`Aborted::within`].
#[derive(Debug, Default)]
pub struct AbortedWithin {
    /// The offset ranges of the aborted transactions, sorted by producer id and first offset.
    ranges: Vec<AbortedTransactionRange>,
}

impl Aborted {
    /// Returns the number of aborted transactions.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no aborted transactions.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the aborted transactions that may have records at these offsets.
    pub fn within(&self, offsets: Range<Offset>) -> AbortedWithin {
        let mut ranges = Vec::new();
        for block in self.blocks_from(offsets.start).iter().filter(|b| b.first < offsets.end) {
            let touches = |range: &&AbortedTransactionRange| {
                range.first < offsets.end && range.marker > offsets.start
            };
            ranges.extend(block.ranges.iter().filter(touches));
        }
        ranges.sort_unstable_by_key(|range: &AbortedTransactionRange| {
            (range.producer_id, range.first)
        });
        AbortedWithin { ranges }
    }

    /// Returns the number of aborted transactions whose marker lies below `offset`.
    pub fn count_before(&self, offset: Offset) -> usize {
        let later = self.blocks_from(offset).iter();
        let later = later.map(|b| b.ranges.len() - b.ranges.partition_point(|r| r.marker < offset));
        self.len - later.sum::<usize>()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &AbortedTransactionRange> {
        self.blocks_from(Offset(0)).iter().flat_map(|block| block.ranges.iter())
    }

    /// Adds an aborted transaction. Its abort marker must have a higher offset than all those added before.
    pub(super) fn push(&mut self, range: AbortedTransactionRange) {
        let blocks = Arc::make_mut(self.blocks.get_or_insert_default());
        let ranges_max = knob!("producers.aborted-block-ranges", BLOCK_RANGES, [1, 3]);
        match blocks.last_mut().filter(|last| last.ranges.len() < ranges_max) {
            Some(last) => {
                last.first = last.first.min(range.first);
                Arc::make_mut(&mut last.ranges).push(range);
            }
            None => blocks.push(AbortedTransactionBlock {
                first: range.first,
                ranges: Arc::new(vec![range]),
            }),
        }
        self.len += 1;
    }

    /// Drops the transactions whose marker lies below `offset`. Returns whether there were any.
    pub(super) fn drop_before(&mut self, offset: Offset) -> bool {
        if self.iter().next().is_none_or(|oldest| oldest.marker >= offset) {
            return false;
        }
        let mut blocks = self.blocks_from(offset).to_vec();
        if let Some(oldest) = blocks.first_mut() {
            Arc::make_mut(&mut oldest.ranges).retain(|range| range.marker >= offset);
        }
        self.len = blocks.iter().map(|block| block.ranges.len()).sum();
        self.blocks = Some(Arc::new(blocks));
        coverage_point!("producers.aborted-ranges-dropped");
        true
    }

    /// Returns the blocks that contain a transaction whose abort marker is at or after `offset`.
    fn blocks_from(&self, offset: Offset) -> &[AbortedTransactionBlock] {
        let blocks = self.blocks.as_deref().map_or(&[][..], Vec::as_slice);
        let is_before = |block: &AbortedTransactionBlock| {
            block.ranges.last().is_none_or(|last| last.marker < offset)
        };
        &blocks[blocks.partition_point(is_before)..]
    }
}

impl PartialEq for Aborted {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Aborted {}

impl fmt::Debug for Aborted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Aborted({} ranges)", self.len)
    }
}

impl AbortedWithin {
    /// Returns whether `batch` holds records of an aborted transaction. Always false for a transaction marker.
    pub fn holds(&self, batch: &BatchHeader) -> bool {
        if !batch.is_transactional() || batch.is_control() {
            return false;
        }
        let id = batch.producer_id;
        let offset = batch.base_offset;
        let after =
            self.ranges.partition_point(|range| (range.producer_id, range.first) <= (id, offset));
        self.ranges[..after]
            .last()
            .is_some_and(|range| range.producer_id == id && offset < range.marker)
    }
}
