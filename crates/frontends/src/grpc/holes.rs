//! Handles holes, which are offsets without a record. Holes matter to clients that expect consecutive offsets, and to
//! fetches that count records back from the end of a partition.

use crate::refusal::Refusal;
use duramen_api::partition::{Chunk, Partition, PartitionApi};
use duramen_model::{Offset, batch};
use std::ops::Range;

/// The maximum number of records that a fetch of "the last N records" reads in order to find its start offset.
const COUNTED_RECORDS_MAX: u64 = 10_000;
/// The maximum number of bytes that a fetch reads to count records back from the end of a partition.
const COUNTED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of reads that a fetch makes to count records back from the end of a partition.
const COUNTING_READS_MAX: usize = 256;
/// The size of each read when a fetch counts records back from the end of a partition, in bytes.
const COUNTING_READ_BYTES: usize = 256 << 10;

/// Truncates a chunk that was read at `from` to the batches before its first hole (an offset without a record).
///
/// # Errors
/// Fails if the hole is at `from`, or in the batch that contains `from`.
pub fn before_hole(chunk: Chunk, from: Offset) -> Result<Chunk, Refusal> {
    let is_dense = chunk.base <= from && chunk.base.plus(chunk.records) == chunk.next;
    if is_dense || chunk.next <= from {
        return Ok(chunk);
    }
    let mut base = from;
    let mut next = from;
    let mut bytes = 0..0;
    for (header, _) in batch::batches(&chunk.batches).flatten() {
        let end = bytes.end + header.length_bytes;
        if header.next_offset() <= from {
            bytes = end..end;
            continue;
        }
        let is_dense = header.base_offset.plus(header.record_count.into()) == header.next_offset();
        if header.base_offset > next || !is_dense {
            break;
        }
        base = base.min(header.base_offset);
        next = header.next_offset();
        bytes.end = end;
    }
    if next == from {
        return Err(Refusal::hole(from));
    }
    Ok(Chunk { batches: chunk.batches.slice(bytes), base, next, records: next.0 - base.0 })
}

/// Returns the offset from which to read the last `count` records in the range `log`, or `log.start` if there are
/// fewer.
///
/// Some offsets may have no record, so this function reads the log backwards to count the records. If the scan exceeds
/// its limits or a read fails, it assumes that every remaining offset holds a record.
pub async fn before_end(partition: &Partition, log: Range<Offset>, count: u64) -> Offset {
    let back = |from: Offset, count: u64| Offset(from.0.saturating_sub(count)).max(log.start);
    let mut end = log.end;
    let mut missing = count;
    let mut step = count;
    let mut budget = BackwardScanBudget { bytes: COUNTED_BYTES_MAX, reads: COUNTING_READS_MAX };
    while (1..=COUNTED_RECORDS_MAX).contains(&missing) && end > log.start {
        let from = back(end, step);
        let Some(found) = offsets_in(partition, from..end, &mut budget).await else { break };
        if let Some(first) = found.len().checked_sub(missing as usize) {
            return found[first];
        }
        end = from;
        missing -= found.len() as u64;
        step = step.saturating_mul(2);
    }
    back(end, missing)
}

/// The bytes and reads that a fetch may still use to count records back from the end of a partition.
struct BackwardScanBudget {
    bytes: usize,
    reads: usize,
}

/// Returns the offsets in a range that hold a record, or `None` if a read fails or the budget runs out.
async fn offsets_in(
    partition: &Partition,
    range: Range<Offset>,
    budget: &mut BackwardScanBudget,
) -> Option<Vec<Offset>> {
    let mut offsets = Vec::new();
    let mut next = range.start;
    while next < range.end {
        budget.reads = budget.reads.checked_sub(1)?;
        let records_max = (range.end.0 - next.0).min(COUNTED_RECORDS_MAX) as usize;
        let page = partition.read_page(next, records_max, COUNTING_READ_BYTES).await.ok()?;
        let bytes: usize = page.records.iter().map(|(_, record)| record.len_bytes()).sum();
        budget.bytes = budget.bytes.checked_sub(bytes)?;
        offsets.extend(page.records.iter().map(|(offset, _)| *offset).filter(|at| *at < range.end));
        next = Some(page.next).filter(|after| *after > next)?;
        // Reads from the page cache never wait, so yield to the other tasks on this thread.
        tokio::task::yield_now().await;
    }
    Some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::batch::BatchBuilder;
    use duramen_model::{Record, Timestamp};

    /// Builds a chunk with a batch of two records at each of `bases`.
    fn chunk(bases: &[u64], next: u64) -> Chunk {
        let batch = |base: &u64| {
            let mut builder = BatchBuilder::new();
            (0..2).for_each(|_| builder.push(&Record::of_value("v", Timestamp(1))).unwrap());
            builder.finish().unwrap().stamped(Offset(*base), 1).into_bytes()
        };
        Chunk {
            batches: bases.iter().flat_map(batch).collect(),
            base: Offset(bases.first().copied().unwrap_or(next)),
            next: Offset(next),
            records: 2 * bases.len() as u64,
        }
    }

    #[test]
    fn a_client_that_expects_no_holes_gets_all_before_the_first_one_and_then_an_error() {
        let cut = |bases, next, from| before_hole(chunk(bases, next), Offset(from));
        assert_eq!(cut(&[4, 6], 8, 5), Ok(chunk(&[4, 6], 8)));
        assert_eq!(cut(&[4, 6, 9], 11, 5), Ok(chunk(&[4, 6], 8)));
        assert_eq!(cut(&[4, 6], 9, 4), Ok(chunk(&[4, 6], 8)));
        assert_eq!(cut(&[1, 4, 6], 8, 5), Ok(chunk(&[4, 6], 8)), "an earlier hole does not count");
        assert_eq!(cut(&[], 9, 9), Ok(chunk(&[], 9)), "the end is no hole");
        for bases in [&[9][..], &[], &[6, 9]] {
            assert_eq!(cut(bases, 11, 8), Err(Refusal::hole(Offset(8))));
        }
    }
}
