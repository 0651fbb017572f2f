//! Checks that a partition still has the records of an earlier backup. A cluster that was restored from copies of its
//! disks has the same id, but may have different records at the same offsets.

use super::copy::ReplicaBatchReader;
use super::cut::PartitionBackupBounds;
use super::reuse::{files_to_compare, reusable};
use super::run::BackupDestination;
use super::{BackupError, Partition, StoredFile, load};
use bytes::Bytes;
use duramen_client::Admin;
use duramen_log::batch::{self, BatchLimits};
use duramen_log::cold::ColdFileReader;
use duramen_log::{ReadMode, ReadOutcome};
use duramen_model::{Offset, Payload};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

/// The approximate number of bytes of a stored file that are decoded at a time.
const READ_BYTES: usize = 1 << 20;

/// Returns the files of the earlier backup that can be reused, because the partition still has the same records.
/// Returns no files if the partition has diverged from that backup.
pub(super) async fn matching_files(
    to: BackupDestination<'_>,
    admin: &Admin,
    at: &PartitionBackupBounds,
    earlier: Option<Partition>,
) -> Result<Vec<StoredFile>, BackupError> {
    // A recovery may have removed any record, although the leader still remembers the earlier backup.
    let Some(earlier) = earlier.filter(|earlier| earlier.end >= at.reopened_at) else {
        return Ok(Vec::new());
    };
    let files = reusable(&earlier, &at.cut);
    let Some(last) = files.last() else { return Ok(files) };
    let batches = ReplicaBatchReader::new(to, admin.clone(), at, Offset(last.end.0 - 1), last.end)
        .next()
        .await?;
    let mut is_same = batches.and_then(|it| checksum_at(it, last.end)) == Some(last.last_crc);
    // Compare the newest files first. If the partition has diverged from the backup, their last records differ.
    for number in (0..files.len()).rev().take(files_to_compare(earlier.cut_id, &at.recorded_cuts)) {
        // Also compare the offset gap before the file. The backup has no records there, so the partition must not.
        let from = number.checked_sub(1).map_or(Offset(at.cut.start), |before| files[before].end);
        is_same =
            is_same && has_same_records(to, admin, at, &earlier, &files[number], from).await?;
    }
    if !is_same {
        to.progress.add_warning(format!(
            "{}/{} does not have the records of the earlier backup, and is copied again in full",
            at.topic, at.cut.partition
        ));
        return Ok(Vec::new());
    }
    Ok(files)
}

/// Returns a checksum of the record just before `end`. The checksum does not depend on how the record is stored.
pub(super) fn checksum_at(batches: Bytes, end: Offset) -> Option<u32> {
    let mut records = batch::records(batches, BatchLimits::STORED).map_while(Result::ok);
    let (_, record) = records.find(|(offset, _)| offset.next() == end)?;
    let time = record.timestamp.0.to_be_bytes();
    let key = record.key.unwrap_or_default().0;
    let value = record.value.unwrap_or_default().0;
    Some([&time[..], &key, &value].into_iter().fold(0, crc32c::crc32c_append))
}

/// Returns whether the partition has the same records as a stored file. A missing or damaged file counts as different.
async fn has_same_records(
    to: BackupDestination<'_>,
    admin: &Admin,
    at: &PartitionBackupBounds,
    earlier: &Partition,
    file: &StoredFile,
    from: Offset,
) -> Result<bool, BackupError> {
    let stored = match load(to.store, earlier, file).await {
        Err(error) if error.is_of_store() => return Err(error),
        loaded => loaded.ok(),
    };
    let Some(stored) = stored.and_then(|bytes| digest_of_file(file, bytes, from)) else {
        return Ok(false);
    };
    let mut reader = ReplicaBatchReader::new(to, admin.clone(), at, from, file.end);
    let mut digest = RecordRangeDigest { remaining: from..file.end, hasher: DefaultHasher::new() };
    while let Some(batches) = reader.next().await? {
        digest.add(batches);
    }
    Ok(digest.hasher.finish() == stored)
}

fn digest_of_file(file: &StoredFile, bytes: Bytes, from: Offset) -> Option<u64> {
    let mut digest = RecordRangeDigest { remaining: from..file.end, hasher: DefaultHasher::new() };
    read_file(file, bytes, from, &mut |batches| digest.add(batches))?;
    Some(digest.hasher.finish())
}

/// Passes the batches of a loaded file to `take`, starting at `from`. Returns `None` if the file cannot be read.
pub(super) fn read_file(
    file: &StoredFile,
    bytes: Bytes,
    from: Offset,
    take: &mut dyn FnMut(Bytes),
) -> Option<()> {
    let reader = ColdFileReader::of_bytes(&file.name, bytes).ok()?;
    let mut next = from.max(file.base);
    while next < file.end {
        match reader.read(next, file.end, READ_BYTES, ReadMode::Blocking).ok()? {
            Some(ReadOutcome::Chunk(chunk)) if chunk.next > next => {
                next = chunk.next;
                take(chunk.batches);
            }
            _ => return None,
        }
    }
    Some(())
}

/// A hash of the records in a range of offsets. It does not depend on how they are divided into batches.
struct RecordRangeDigest {
    remaining: Range<Offset>,
    hasher: DefaultHasher,
}

impl RecordRangeDigest {
    fn add(&mut self, batches: Bytes) {
        fn bytes(payload: Option<&Payload>) -> Option<&[u8]> {
            payload.map(|payload| &payload.0[..])
        }
        for (offset, record) in batch::records(batches, BatchLimits::STORED).map_while(Result::ok) {
            if self.remaining.contains(&offset) {
                self.remaining.start = offset.next();
                let key = bytes(record.key.as_ref());
                let value = bytes(record.value.as_ref());
                (offset.0, record.timestamp.0, key, value, record.headers.len())
                    .hash(&mut self.hasher);
                for header in &record.headers {
                    (&header.key, bytes(header.value.as_ref())).hash(&mut self.hasher);
                }
            }
        }
    }
}
