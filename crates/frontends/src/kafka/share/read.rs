//! Reads the batches that hold the records locked for a share fetch. The coordinator locks offset ranges without
//! reading the log, so some locked offsets may have no record.

use bytes::Bytes;
use duramen_api::groups::share::{AcquiredRecordRange, ShareOffsetRange};
use duramen_api::partition::{Isolation, Partition, PartitionApi, ReadError};
use duramen_model::Offset;
use duramen_model::batch::{self, BatchHeader};

/// The size of a partition's first read, in bytes. The size of later reads is estimated from the records read so far.
const READ_BYTES_MIN: usize = 32 << 10;
const READ_BYTES_MAX: usize = 1 << 20;
/// The maximum number of extra reads for finding the end of a gap, a range of offsets without records. If a gap extends
/// beyond the locked offsets, knowing its end lets the share group skip the whole gap in one step.
const HOLE_READS_MAX: u32 = 64;

/// The used and maximum size of a response, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct ResponseSizeBudget {
    pub used: usize,
    pub max: usize,
}

/// The result of reading the records that a share fetch has locked in one partition.
#[derive(Debug, Default)]
pub struct ShareFetchReadResult {
    /// The complete record batches that were read, each with its offset range.
    pub batches: Vec<(ShareOffsetRange, Bytes)>,
    pub holes: Vec<ShareOffsetRange>,
    /// The first locked offset that will not be sent, because it was not read or did not fit into the response.
    pub unsent_from: Option<u64>,
    pub error: Option<ReadError>,
    /// Whether the read stopped at records that are being loaded from the object store.
    pub is_loading: bool,
    /// The next offset to read. Every earlier offset is in `batches` or `holes`, or is not locked.
    next: u64,
}

impl ShareFetchReadResult {
    /// Reads the locked records that are on the disk or in the cache. The read does not wait for the object store,
    /// because the locks could expire in the meantime.
    pub async fn read(
        replica: &Partition,
        locked: &[AcquiredRecordRange],
        isolation: Isolation,
        room: &mut ResponseSizeBudget,
    ) -> Self {
        let mut found = Self::default();
        let mut hole_reads = 0;
        while found.unsent_from.is_none() {
            let wanted = found.first_unread_range(locked);
            let is_in_hole = found.batches.is_empty()
                && found.holes.last().is_some_and(|hole| hole.end == found.next);
            if wanted.is_none() && !(is_in_hole && hole_reads < HOLE_READS_MAX) {
                break;
            }
            hole_reads += u32::from(wanted.is_none());
            let from = wanted.as_ref().map_or(found.next, |wanted| wanted.start);
            let bytes = wanted.map_or(READ_BYTES_MAX, |wanted| found.bytes_for(&wanted));
            found.next = from;
            match replica.read_or_load(Offset(from), bytes, isolation).await {
                Ok(Some(chunk)) if chunk.next.0 > from => {
                    if found.add_batches(&chunk.batches, chunk.next.0, locked, room).is_none() {
                        hole_reads = HOLE_READS_MAX;
                        // Stop if the read made no progress, so that it is not repeated forever.
                        found.unsent_from =
                            found.unsent_from.or((found.next == from).then_some(from));
                    }
                }
                other => {
                    found.unsent_from = Some(from);
                    found.is_loading = matches!(other, Ok(None));
                    found.error = other.err();
                }
            }
        }
        if found.first_unread_range(locked).is_none() {
            found.unsent_from = None;
        }
        found
    }

    /// Returns the result of a fetch that reads none of the locked records.
    pub fn unread(locked: &[AcquiredRecordRange]) -> Self {
        Self { unsent_from: locked.first().map(|range| range.0.start), ..Self::default() }
    }

    /// Returns the first range of locked offsets that has not been read yet.
    fn first_unread_range(&self, locked: &[AcquiredRecordRange]) -> Option<ShareOffsetRange> {
        let first = locked.get(locked.partition_point(|range| range.0.end <= self.next))?;
        Some(first.0.start.max(self.next)..first.0.end)
    }

    fn bytes_for(&self, wanted: &ShareOffsetRange) -> usize {
        let each =
            self.batches.last().map(|(at, bytes)| bytes.len() as u64 / (at.end - at.start) + 1);
        let bytes = each.unwrap_or(0).saturating_mul(wanted.end - wanted.start);
        bytes.clamp(READ_BYTES_MIN as u64, READ_BYTES_MAX as u64) as usize
    }

    fn hole_until(&mut self, end: u64) {
        match self.holes.last_mut() {
            _ if end <= self.next => return,
            Some(last) if last.end == self.next => last.end = end,
            _ => self.holes.push(self.next..end),
        }
        self.next = end;
    }

    /// Adds the batches of one read, which ends at `end`. Returns `None` if reading must stop, because a batch is
    /// invalid, does not fit into the response, or lies beyond the locked offsets.
    fn add_batches(
        &mut self,
        read: &Bytes,
        end: u64,
        locked: &[AcquiredRecordRange],
        room: &mut ResponseSizeBudget,
    ) -> Option<()> {
        for batch in batch::batches(read) {
            let (header, bytes): (BatchHeader, _) = batch.ok()?;
            let offsets = header.base_offset.0..header.next_offset().0;
            if header.is_control() || header.record_count == 0 || offsets.end <= self.next {
                continue;
            }
            self.hole_until(offsets.start);
            let wanted = self.first_unread_range(locked)?;
            if wanted.start < offsets.end {
                // The first batch of a response may exceed the size limit, so that the consumer always makes progress.
                if room.used > 0 && room.used + bytes.len() > room.max {
                    self.unsent_from = Some(wanted.start);
                    return None;
                }
                room.used += bytes.len();
                self.batches.push((offsets.clone(), bytes));
            }
            self.next = offsets.end;
        }
        self.hole_until(end);
        Some(())
    }

    /// Returns the offsets of the last batch that are not locked yet, so that the fetch can acquire the whole batch.
    ///
    /// Returns `None` for a redelivery. Also returns `None` if the locked range began in the middle of a batch, because
    /// other members are then acquiring records too, and will already have locked the rest of the batch.
    pub fn rest_of_batch(&self, locked: &[AcquiredRecordRange]) -> Option<ShareOffsetRange> {
        let AcquiredRecordRange(last, count) = locked.last()?;
        let (batch, _) = self.batches.last()?;
        let is_aligned = self.batches.iter().any(|(offsets, _)| offsets.start == last.start);
        (*count == 1 && is_aligned && batch.contains(&last.end)).then_some(last.end..batch.end)
    }

    /// Returns the parts of the `locked` ranges that are covered by the batches that were read.
    pub fn within(&self, locked: &[AcquiredRecordRange]) -> Vec<AcquiredRecordRange> {
        let mut sent: Vec<AcquiredRecordRange> = Vec::new();
        for AcquiredRecordRange(offsets, count) in locked {
            let first = self.batches.partition_point(|(batch, _)| batch.end <= offsets.start);
            let batches = self.batches[first..].iter().map(|(batch, _)| batch);
            for batch in batches.take_while(|batch| batch.start < offsets.end) {
                let both = batch.start.max(offsets.start)..batch.end.min(offsets.end);
                match sent.last_mut() {
                    Some(last) if last.0.end == both.start && last.1 == *count => {
                        last.0.end = both.end
                    }
                    _ => sent.push(AcquiredRecordRange(both, *count)),
                }
            }
        }
        sent
    }
}
