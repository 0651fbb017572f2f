//! Copies one partition up to the end offset chosen for the backup (its cut), from the replica that reported that
//! offset. That replica does not have to remain the leader. Batches are copied unchanged.

use super::cut::PartitionBackupBounds;
use super::error::{failed, interrupted};
use super::history::matching_files;
use super::nodes::classify_client_error;
use super::run::BackupDestination;
use super::writer::PartitionFileWriter;
use super::{BackupError, Partition};
use bytes::Bytes;
use duramen_api::pacing::ByteRateLimiter;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Chunks, ClientError};
use duramen_log::batch;
use duramen_model::{Offset, TopicId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// The maximum number of attempts at one read. Reads fail while the replica restarts or cannot reach its object store.
const TRIES_MAX: u32 = 60;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The timeout for receiving the next batches from a node.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn copy(
    to: BackupDestination<'_>,
    admin: Admin,
    at: &PartitionBackupBounds,
    earlier: Option<Partition>,
) -> Result<Partition, BackupError> {
    let cut = &at.cut;
    // A full backup must not contain records that were deleted before it began. It therefore reuses no earlier
    // files if the start offset has moved, or if the partition was compacted.
    let earlier = earlier.filter(|it| !to.is_full || it.start.0 == cut.start && cut.compacted == 0);
    let files = matching_files(to, &admin, at, earlier).await?;
    let from = files.last().map_or(Offset(cut.start), |last| last.end);
    let mut counted: u64 = files.iter().map(|file| file.bytes).sum::<u64>().min(cut.size_bytes);
    to.progress.advance(counted);
    let topic = TopicId(cut.topic_id);
    let partition = cut.partition;
    let [start, end, stable] = [cut.start, cut.end, cut.stable].map(Offset);
    let done = Partition { topic, partition, start, end, stable, cut_id: at.cut_id, files };
    let mut writer = PartitionFileWriter::new(to, done);
    let mut reader = ReplicaBatchReader::new(to, admin, at, from, end);
    while let Some(batches) = reader.next().await? {
        let bytes = (batches.len() as u64).min(cut.size_bytes - counted);
        for one in batch::batches(&batches) {
            writer.push(one.map_err(failed)?.1).await?;
        }
        to.progress.advance(bytes);
        counted += bytes;
    }
    let done = writer.finish().await?;
    to.progress.advance(cut.size_bytes - counted);
    Ok(done)
}

pub(super) struct ReplicaBatchReader {
    admin: Admin,
    /// The read request. Its `from` field advances with each read.
    request: pb::ReadCutRequest,
    end: Offset,
    chunks: Option<Chunks>,
    limiter: Arc<ByteRateLimiter>,
}

impl ReplicaBatchReader {
    pub fn new(
        to: BackupDestination<'_>,
        admin: Admin,
        at: &PartitionBackupBounds,
        from: Offset,
        end: Offset,
    ) -> Self {
        let cut = Some(pb::PartitionCut { end: end.0, ..at.cut.clone() });
        let request = pb::ReadCutRequest { topic: at.topic.clone(), cut, from: from.0 };
        Self { admin, request, end, chunks: None, limiter: Arc::clone(&to.options.limiter) }
    }

    /// Returns the next batches, or `None` at the end of the range. The result may be empty at a gap in the offsets.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        let mut tries = 0;
        while self.request.from < self.end.0 {
            tries += 1;
            let Ok(read) = timeout(READ_TIMEOUT, self.read()).await else {
                return Err(interrupted(format!(
                    "timed out waiting for records of {}",
                    self.request.topic
                )));
            };
            match read {
                Ok(batches) => {
                    self.limiter.acquire(batches.len() as u64).await;
                    return Ok(Some(batches));
                }
                Err(error) if error.code() == Some(Code::Unavailable) && tries < TRIES_MAX => {
                    self.chunks = None;
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(classify_client_error(self.admin.address(), error)),
            }
        }
        Ok(None)
    }

    async fn read(&mut self) -> Result<Bytes, ClientError> {
        let chunks = match &mut self.chunks {
            Some(chunks) => chunks,
            none => none.insert(self.admin.read_cut(self.request.clone()).await?),
        };
        let early = || ClientError::Protocol { what: "a read ended before its cut".into() };
        let chunk = chunks.next().await?.ok_or_else(early)?;
        self.request.from = chunk.next.0;
        Ok(chunk.batches)
    }
}
