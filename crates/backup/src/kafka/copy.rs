//! Copies one partition of an Apache Kafka cluster into the files of a backup.

use super::brokers::SourceKafkaClient;
use super::catalogue::TopicToBackUp;
use super::reader::{FetchOutcome, FetchSizeMode, PartitionReader};
use super::source_snapshot::SourceOffsetBounds;
use super::{KafkaError, KafkaFault};
use crate::history::checksum_at;
use crate::reuse::reusable;
use crate::run::BackupDestination;
use crate::writer::PartitionFileWriter;
use crate::{BackupError, Partition, ProgressReporter, StoredFile};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::Offset;
use std::cell::Cell;
use std::ops::Range;
use tokio::time::Instant;

/// The maximum number of attempts to copy a partition.
const ATTEMPTS_MAX: usize = 5;
/// The maximum number of times that the range to copy from a compacted partition is extended to include newer records.
const EXTENSIONS_MAX: usize = 8;

/// The progress of a backup from Kafka. Kafka does not report how many bytes are left, so they are estimated from the
/// remaining offsets.
pub(super) struct KafkaBackupProgress<'m> {
    reporter: &'m ProgressReporter,
    offsets_left: Cell<u64>,
    /// The number of offsets and bytes read so far.
    read: Cell<(u64, u64)>,
}

impl<'m> KafkaBackupProgress<'m> {
    pub fn new(progress: &'m ProgressReporter, offsets: u64) -> Self {
        Self { reporter: progress, offsets_left: Cell::new(offsets), read: Cell::default() }
    }

    fn skip(&self, offsets: u64) {
        self.offsets_left.update(|left| left.saturating_sub(offsets));
    }

    fn advance(&self, offsets: u64, bytes: u64) {
        self.skip(offsets);
        self.read.update(|read| (read.0 + offsets, read.1 + bytes));
        let (offsets, bytes) = self.read.get();
        let left =
            u128::from(self.offsets_left.get()) * u128::from(bytes) / u128::from(offsets.max(1));
        self.reporter.set(bytes, bytes.saturating_add(left as u64));
    }
}

pub(super) struct KafkaPartitionCopier<'c> {
    destination: BackupDestination<'c>,
    topic: &'c TopicToBackUp<'c>,
    partition: usize,
    progress: &'c KafkaBackupProgress<'c>,
    reader: PartitionReader<'c>,
}

impl<'c> KafkaPartitionCopier<'c> {
    pub fn new(
        to: BackupDestination<'c>,
        brokers: &'c SourceKafkaClient<'c>,
        topic: &'c TopicToBackUp<'c>,
        number: usize,
        progress: &'c KafkaBackupProgress<'c>,
    ) -> Self {
        Self {
            destination: to,
            topic,
            partition: number,
            progress,
            reader: PartitionReader::new(brokers, topic, number),
        }
    }

    pub async fn copy(
        mut self,
        ends: SourceOffsetBounds,
        earlier: Option<&Partition>,
    ) -> Result<Partition, BackupError> {
        let mut offsets = ends.start..ends.stable;
        let mut files = self.matching_files(&offsets, earlier).await?;
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(offsets.clone(), std::mem::take(&mut files)).await? {
                Ok(partition) => return Ok(partition),
                Err(start) => offsets = start..offsets.end.max(start),
            }
            self.destination.progress.add_warning(format!(
                "Kafka has removed records of {} meanwhile, so it starts over",
                self.reader.name()
            ));
        }
        Err(KafkaFault::Changed
            .with_reason(format!(
                "Kafka removes records of {} faster than they are copied",
                self.reader.name()
            ))
            .into())
    }

    /// Returns the files of an earlier backup that can be reused, because they still match the partition's beginning.
    async fn matching_files(
        &mut self,
        offsets: &Range<Offset>,
        earlier: Option<&Partition>,
    ) -> Result<Vec<StoredFile>, KafkaError> {
        let is_same = |it: &&Partition| {
            it.cut_id == self.topic.identity
                && self.topic.delete_retention.is_none()
                && (!self.destination.is_full || it.start == offsets.start)
        };
        let now = pb::PartitionCut {
            start: offsets.start.0,
            stable: offsets.end.0,
            ..Default::default()
        };
        let files = earlier.filter(is_same).map(|it| reusable(it, &now)).unwrap_or_default();
        let Some(last) = files.last() else { return Ok(files) };
        // Check that Kafka still has the last record that was backed up. Its offset may have been reused after an
        // unclean leader election, or after the topic was recreated on an old broker that has no topic ids.
        let FetchOutcome::Batches(found, _) =
            self.reader.read(Offset(last.end.0 - 1)..last.end, FetchSizeMode::OneBatch).await?
        else {
            return Ok(Vec::new());
        };
        if found.batches.into_iter().find_map(|it| checksum_at(it, last.end)) != Some(last.last_crc)
        {
            self.destination.progress.add_warning(format!(
                "{} does not have the records of the earlier backup, and is copied again in full",
                self.reader.name()
            ));
            return Ok(Vec::new());
        }
        self.progress.skip(last.end.0 - offsets.start.0);
        Ok(files)
    }

    /// Makes one attempt to copy the partition. If Kafka removes records meanwhile, the inner error is the offset from
    /// which the partition must be copied again.
    async fn attempt(
        &mut self,
        Range { start, mut end }: Range<Offset>,
        files: Vec<StoredFile>,
    ) -> Result<Result<Partition, Offset>, BackupError> {
        let mut next = files.last().map_or(start, |last| last.end);
        let started_at = Instant::now();
        let topic = self.topic.id;
        let partition = self.partition as u32;
        let cut_id = self.topic.identity;
        let mut writer = PartitionFileWriter::new(
            self.destination,
            Partition { topic, partition, start, end, stable: end, cut_id, files },
        );
        let mut records = 0;
        let mut extensions = self.topic.delete_retention.map_or(0, |_| EXTENSIONS_MAX);
        while next < end {
            let (found, stable) = match self.reader.read(next..end, FetchSizeMode::Bulk).await? {
                FetchOutcome::Batches(found, stable) => (found, stable),
                FetchOutcome::Removed(start) => return Ok(Err(start)),
            };
            self.progress.advance(
                found.next.0 - next.0,
                found.batches.iter().map(|it| it.len() as u64).sum(),
            );
            next = found.next;
            end = end.max(found.next);
            records += found.records;
            // Extend the range to the current last stable offset. Kafka's log cleaner may have removed a record because
            // its key has a newer one beyond `end`, and that key would otherwise be missing from the backup.
            if next == end && stable > end && extensions > 0 {
                end = stable;
                extensions -= 1;
            }
            writer.extend_to(end);
            for batch in found.batches {
                writer.push(batch).await?;
            }
        }
        // If the copy took longer than tombstones are retained, the log cleaner may have removed an unread tombstone
        // for a key that was already copied. Count the records again to detect that.
        if self.topic.delete_retention.is_some_and(|kept| started_at.elapsed() >= kept) {
            match self.count(start..end).await? {
                Ok(left) if left == records => {}
                other => return Ok(Err(other.err().unwrap_or(start))),
            }
        }
        Ok(Ok(writer.finish().await?))
    }

    /// Counts the records in the range. If retention has removed some of them, the inner error is the new start offset.
    async fn count(
        &mut self,
        mut offsets: Range<Offset>,
    ) -> Result<Result<u64, Offset>, KafkaError> {
        let mut records = 0;
        while !offsets.is_empty() {
            match self.reader.read(offsets.clone(), FetchSizeMode::Bulk).await? {
                FetchOutcome::Batches(found, _) => {
                    offsets.start = found.next;
                    records += found.records;
                }
                FetchOutcome::Removed(start) => return Ok(Err(start)),
            }
        }
        Ok(Ok(records))
    }
}
