//! One round of compaction by key. A round first builds a key map from as many uncompacted (dirty) records as fit into
//! memory. It then rewrites the cold files and those records, oldest first, and drops the superseded records.

use super::TopicCompactionRules;
use super::key_map::CompactionOffsetMap;
use super::run::RewrittenOffsetRange;
use super::source::{CompactionBatchScanner, CompactionStopReason, undecodable};
use crate::LogError;
use crate::batch::{BatchHeader, DecompressedBatch, RawRecord};
use crate::cold::{ColdFile, ColdFileStore, ColdList};
use bytes::Bytes;
use duramen_hooks::coverage_point;
use duramen_model::{Offset, Timestamp};
use std::ops::Range;

pub(super) struct KeyCompactionState {
    map: CompactionOffsetMap,
    /// The offsets of the records whose keys are in the key map.
    dirty: Range<Offset>,
    /// Tombstones below this offset are removed.
    expire_before: Offset,
    /// The end offset of the cold files after this round. The record or transaction marker just before it is always
    /// kept, so that consumers reach the end.
    end: Offset,
    /// The offset below which this compaction has already rewritten all batches.
    rewritten_until: Offset,
}

/// The outcome of compacting a batch.
#[derive(PartialEq, Eq)]
enum BatchCompactionOutcome {
    Copied,
    Dropped,
    /// The batch was replaced by a rebuilt batch in the caller's buffer.
    Rebuilt,
}

impl KeyCompactionState {
    /// Starts a compaction round by building its key map. Reads from the first uncompacted offset up to `until`, or
    /// until the map is full. The round keeps tombstones at or after `kept_from`, however old they are.
    pub fn begin(
        source: &mut CompactionBatchScanner<'_>,
        list: &ColdList,
        rules: &TopicCompactionRules,
        until: Offset,
        kept_from: Offset,
        now: Timestamp,
    ) -> Result<Self, CompactionStopReason> {
        let from = list.compacted;
        let is_aborted = source.is_aborted;
        let until = until.max(from);
        let mut map = CompactionOffsetMap::new(rules.map_bytes_max, until.0 - from.0, now.0 as u64);
        let upto = source.scan(from..until, &mut |header, batch| {
            if header.is_control() || is_aborted(header) {
                return Ok(true);
            }
            if !map.admit(header) {
                coverage_point!("compaction.key-map-full");
                return Ok(false);
            }
            let unpacked = DecompressedBatch::new(header, batch);
            let mapped = unpacked.and_then(|batch| map.insert(&batch));
            mapped.map(|()| true).map_err(undecodable(header.base_offset))
        })?;
        let expiring =
            list.expiring(rules.tombstone_retention, now).min(kept_from.max(list.expired_before));
        Ok(Self {
            map,
            dirty: from..upto,
            expire_before: expiring,
            end: upto.max(list.end),
            rewritten_until: list.start,
        })
    }

    /// Returns whether the round has no new records to compact.
    pub fn is_idle(&self) -> bool {
        self.dirty.is_empty()
    }

    /// Compacts the next range of offsets into a new cold file, and records the progress in `list`. Skips files that
    /// compaction would leave unchanged. Returns `None` when the round is complete.
    pub fn advance(
        &mut self,
        source: &mut CompactionBatchScanner<'_>,
        store: &ColdFileStore,
        list: &mut ColdList,
        rules: &TopicCompactionRules,
        now: Timestamp,
    ) -> Result<Option<RewrittenOffsetRange>, CompactionStopReason> {
        let tombstones_at = self.map.has_tombstones().then_some(now);
        let mut rebuilt = Vec::new();
        while let Some((files, range)) = self.next_merge_range(source, list, rules) {
            let mut unchanged = range.start;
            if let [only] = files
                && (only.base..only.end) == range
            {
                unchanged = source.scan(range.clone(), &mut |header, batch| {
                    Ok(self.compact_batch(header, batch, &mut rebuilt)?
                        == BatchCompactionOutcome::Copied)
                })?;
                if unchanged == range.end {
                    self.rewritten_until = range.end;
                    continue;
                }
            }
            let mut writer = store.writer(range.start, rules.writer_limits());
            let mut read_bytes = files.iter().map(|file| file.bytes).sum::<u64>();
            let mut read_records = 0;
            let end = source.scan(range.clone(), &mut |header, batch| {
                if header.next_offset() > list.end {
                    if read_records > 0 && writer.bytes() >= rules.file_bytes_max {
                        return Ok(false);
                    }
                    read_bytes += batch.len() as u64;
                }
                read_records += u64::from(header.record_count);
                let fate = if header.next_offset() <= unchanged {
                    BatchCompactionOutcome::Copied
                } else {
                    self.compact_batch(header, batch, &mut rebuilt)?
                };
                match fate {
                    BatchCompactionOutcome::Copied => writer.push_batch(header, batch)?,
                    BatchCompactionOutcome::Dropped => {}
                    BatchCompactionOutcome::Rebuilt => {
                        let parsed = BatchHeader::parse(&rebuilt);
                        let header = parsed.map_err(undecodable(header.base_offset))?;
                        writer.push_batch(&header, &rebuilt)?;
                    }
                }
                Ok(true)
            })?;
            if end == range.start {
                // The scan made no progress, so a reset of the log has removed records that are in the key map.
                return Err(
                    LogError::OffsetOutOfRange { offset: end, start: end, next: end }.into()
                );
            }
            let added = writer.finish(end, now)?;
            self.rewritten_until = end;
            list.compact_to(end.min(self.dirty.end), tombstones_at);
            return Ok(Some(RewrittenOffsetRange {
                offsets: range.start..end,
                added,
                read_bytes,
                read_records,
            }));
        }
        list.compact_to(self.dirty.end, tombstones_at);
        coverage_point!("compaction.tombstones-expired", self.expire_before > list.expired_before);
        list.expire_before(self.expire_before);
        Ok(None)
    }

    /// Chooses the input of the next cold file: the adjacent cold files to merge, and the range of offsets to rewrite.
    /// The range also includes records from the log if they fit within the file size limit.
    fn next_merge_range<'l>(
        &self,
        source: &CompactionBatchScanner<'_>,
        list: &'l ColdList,
        rules: &TopicCompactionRules,
    ) -> Option<(&'l [ColdFile], Range<Offset>)> {
        let rest =
            &list.files[list.files.partition_point(|file| file.end <= self.rewritten_until)..];
        let mut count = 0;
        let mut bytes = 0;
        for file in rest.iter().take_while(|file| file.base < self.dirty.end) {
            if count > 0 && bytes + file.bytes > rules.file_bytes_max {
                break;
            }
            count += 1;
            bytes += file.bytes;
        }
        let files = &rest[..count];
        let new = list.end..self.dirty.end;
        let (Some(first), Some(last)) = (files.first(), files.last()) else {
            return (!new.is_empty()).then_some((files, new));
        };
        let is_joined = count == rest.len()
            && !new.is_empty()
            && bytes + source.records.log_bytes(new.clone()) <= rules.file_bytes_max;
        Some((files, first.base.max(list.start)..if is_joined { new.end } else { last.end }))
    }

    fn compact_batch(
        &self,
        header: &BatchHeader,
        batch: &Bytes,
        rebuilt: &mut Vec<u8>,
    ) -> Result<BatchCompactionOutcome, LogError> {
        let next = header.next_offset();
        let fate_of = |staying| match staying {
            0 => BatchCompactionOutcome::Dropped,
            _ if staying == header.record_count => BatchCompactionOutcome::Copied,
            _ => BatchCompactionOutcome::Rebuilt,
        };
        if next > self.dirty.end {
            return Ok(BatchCompactionOutcome::Copied);
        }
        if header.is_control() {
            return Ok(if next == self.end {
                BatchCompactionOutcome::Copied
            } else {
                BatchCompactionOutcome::Dropped
            });
        }
        // The records of aborted transactions were not inserted into the key map, so none of them is kept.
        let is_dirty = next > self.dirty.start;
        if is_dirty {
            let fate = fate_of(self.map.count_kept(header.base_offset..next));
            if fate != BatchCompactionOutcome::Rebuilt {
                return Ok(fate);
            }
        }
        let mut keeps = |record: &RawRecord<'_>| {
            // The batch may begin before `self.done`, where the range being rewritten starts. Drop those earlier
            // records, because the rebuilt batch could otherwise lie entirely before the range.
            record.offset >= self.rewritten_until
                && if is_dirty { self.map.is_kept(record.offset) } else { self.keeps_clean(record) }
        };
        let staying =
            DecompressedBatch::new(header, batch).and_then(|all| all.rebuild(&mut keeps, rebuilt));
        staying.map(fate_of).map_err(undecodable(header.base_offset))
    }

    /// Returns whether to keep a record that was already compacted in an earlier round. It is dropped if a newer record
    /// has its key, or if it is an expired tombstone and not the last record.
    fn keeps_clean(&self, record: &RawRecord<'_>) -> bool {
        let Some(key) = record.key else { return true };
        let has_expired = record.value.is_none() && record.offset < self.expire_before;
        let is_last = record.offset.plus(1) == self.end;
        (is_last || !has_expired) && !self.map.contains(key)
    }
}
