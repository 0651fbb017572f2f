//! The compaction step for modes that keep all committed records: one segment becomes one cold file. These files are
//! never merged, so that retention removes them as it would have removed the segments.

use super::run::RewrittenOffsetRange;
use super::source::{CompactionBatchScanner, CompactionStopReason, undecodable};
use super::{CompactionMode, TopicCompactionRules};
use crate::LogError;
use crate::batch::{BatchHeader, DecompressedBatch};
use crate::cold::ColdFileWriter;
use bytes::Bytes;
use duramen_model::{Offset, Timestamp};
use std::ops::Range;

/// Converts the beginning of `range` into a cold file, at most up to the end of its first segment.
pub(super) fn convert(
    source: &mut CompactionBatchScanner<'_>,
    mut writer: ColdFileWriter,
    rules: &TopicCompactionRules,
    range: Range<Offset>,
    now: Timestamp,
) -> Result<RewrittenOffsetRange, CompactionStopReason> {
    let is_aborted = source.is_aborted;
    let mut read_bytes = 0;
    let mut read_records = 0;
    let end = source.records.segment_end(range.start).min(range.end);
    let end = source.scan(range.start..end, &mut |header, batch| {
        if read_bytes > 0 && writer.bytes() >= rules.file_bytes_max {
            return Ok(false);
        }
        let is_row = match rules.mode {
            CompactionMode::Rows { record_bytes } => {
                push_rows(&mut writer, header, batch, record_bytes)?
            }
            CompactionMode::ByKey | CompactionMode::DropAborted => false,
        };
        if !is_row && writer.has_rows() {
            return Ok(false);
        }
        let stays = if header.is_control() {
            header.next_offset() == range.end
        } else {
            !is_aborted(header)
        };
        if !is_row && stays {
            writer.push_batch(header, batch)?;
        }
        read_bytes += batch.len() as u64;
        read_records += u64::from(header.record_count);
        Ok(true)
    })?;
    let added = writer.finish(end, now)?;
    Ok(RewrittenOffsetRange { offsets: range.start..end, added, read_bytes, read_records })
}

/// Writes the records of a batch to a cold file as fixed-length rows. Returns `false`, and writes nothing, if the row
/// format cannot represent the batch without losing information.
fn push_rows(
    writer: &mut ColdFileWriter,
    header: &BatchHeader,
    batch: &Bytes,
    record_bytes: u32,
) -> Result<bool, LogError> {
    if header.is_transactional() || header.is_control() {
        return Ok(false);
    }
    let undecodable = undecodable(header.base_offset);
    let unpacked = DecompressedBatch::new(header, batch).map_err(undecodable)?;
    let has_append_time = unpacked.has_append_time();
    let mut fits = writer.takes_row(header.base_offset, has_append_time);
    let checked = unpacked.each(&mut |record| {
        let has_length = record.value.is_some_and(|value| value.len() == record_bytes as usize);
        fits &= has_length && record.key.is_none() && !record.has_headers;
    });
    checked.map_err(undecodable)?;
    if fits {
        let pushed = unpacked.each(&mut |record| {
            writer.push_row(record.timestamp, record.value.unwrap_or_default(), has_append_time);
        });
        pushed.map_err(undecodable)?;
        writer.write_if_due()?;
    }
    Ok(fits)
}
