//! Finds the offset at which the last N records of a partition begin.
//!
//! Offsets may lack a record, so the records are counted, in growing windows that move towards the log's start. Each
//! request does a limited amount of that work, and tells the client how to continue.

use duramen_api::partition::{
    Chunk, Partition, PartitionApi, ReadError, WIDE_GAP_OFFSETS, gap_start,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::Offset;
use duramen_model::batch::{self, BatchError, DecompressedBatch};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// The number of offsets in the first window. That window is always counted, so that each request makes progress.
const FIRST_WINDOW_OFFSETS: u64 = 16;
/// The maximum number of bytes that one request reads and decompresses.
const BYTES_MAX: usize = 64 << 20;
/// The size of each read. A read counts as at least this many bytes.
const READ_BYTES: usize = 256 << 10;
/// The time after which a request stops counting. Reads from an object store would otherwise exceed clients' timeouts.
const TIME_MAX: Duration = Duration::from_secs(1);

/// Returns the offset from which to read the last `count` records in the range `log`, or `log.start` if there are
/// fewer. If a remaining count is returned too, the offset is an upper bound.
///
/// # Errors
/// Fails if the newest records in `log` cannot be read.
pub async fn count_back(
    partition: &Partition,
    log: Range<Offset>,
    count: u64,
) -> Result<(Offset, Option<pb::RemainingCount>), ReadError> {
    let back = |from: Offset, count: u64| Offset(from.0.saturating_sub(count)).max(log.start);
    if count == 0 || !partition.may_have_holes() {
        return Ok((back(log.end, count), None));
    }
    let deadline = Instant::now() + TIME_MAX;
    let mut counter = RecordCounter { bytes: 0, deadline, runs: Vec::new() };
    let mut end = log.end;
    let mut missing = count;
    let mut step = count.min(FIRST_WINDOW_OFFSETS);
    while back(end, missing) > log.start {
        let from = back(end, step);
        let is_first = end == log.end;
        match counter.scan(partition, from..end, is_first).await {
            Ok(true) => {}
            // Retention has removed the records in the meantime.
            Err(ReadError::OutOfRange { start, .. }) if is_first => return Ok((start, None)),
            Err(error) if is_first => return Err(error),
            Ok(false) | Err(_) => {
                let remaining = pb::RemainingCount { before_end: missing, count_before: end.0 };
                return Ok((back(end, missing), Some(remaining)));
            }
        }
        if counter.runs.is_empty() && step >= WIDE_GAP_OFFSETS {
            end = Box::pin(gap_start(partition, log.start..from)).await;
            if end < from {
                step = FIRST_WINDOW_OFFSETS;
                continue;
            }
        }
        for run in counter.runs.drain(..).rev() {
            if run.end - run.start >= missing {
                return Ok((Offset(run.end - missing), None));
            }
            missing -= run.end - run.start;
        }
        end = from;
        step = step.saturating_mul(2);
    }
    Ok((log.start, None))
}

/// Collects the offsets that hold a record, within the limits of one request.
struct RecordCounter {
    bytes: usize,
    deadline: Instant,
    /// The ranges of offsets in the current window that hold records, in ascending order.
    runs: Vec<Range<u64>>,
}

impl RecordCounter {
    /// Reads a window. Returns `false` if a limit was reached before its end.
    async fn scan(
        &mut self,
        partition: &Partition,
        mut window: Range<Offset>,
        ignores_limits: bool,
    ) -> Result<bool, ReadError> {
        while window.start < window.end {
            let is_late = Instant::now() >= self.deadline;
            if !ignores_limits && (is_late || self.bytes >= BYTES_MAX) {
                return Ok(false);
            }
            let chunk = partition.read_batches(window.start, READ_BYTES).await?;
            // The remaining offsets are not readable on this replica, so a fetch would not return them either.
            if chunk.next <= window.start {
                break;
            }
            self.add_chunk(&chunk, &window)
                .map_err(|error| ReadError::Corrupt { message: error.to_string() })?;
            window.start = chunk.next;
            // Reads from the page cache never wait, so yield to the other tasks on this thread.
            tokio::task::yield_now().await;
        }
        Ok(true)
    }

    fn add_chunk(&mut self, chunk: &Chunk, window: &Range<Offset>) -> Result<(), BatchError> {
        self.bytes += chunk.batches.len().max(READ_BYTES);
        for parsed in batch::batches(&chunk.batches) {
            let (header, bytes) = parsed?;
            if header.base_offset >= window.end {
                break;
            }
            if header.base_offset.plus(header.record_count.into()) == header.next_offset() {
                self.add_run(header.base_offset..header.next_offset(), window);
                continue;
            }
            DecompressedBatch::new(&header, &bytes)?.each(&mut |record| {
                self.bytes += size_of::<Range<u64>>() + record.value.map_or(0, <[u8]>::len);
                self.add_run(record.offset..record.offset.plus(1), window);
            })?;
        }
        Ok(())
    }

    fn add_run(&mut self, offsets: Range<Offset>, window: &Range<Offset>) {
        let start = offsets.start.max(window.start).0;
        let end = offsets.end.min(window.end).0;
        if start >= end {
            return;
        }
        match self.runs.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => self.runs.push(start..end),
        }
    }
}
