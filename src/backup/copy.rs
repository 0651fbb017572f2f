//! Copies one partition up to its cut, from the replica that reported the cut. That one need not stay the leader.
//! Batches pass through as they are.

use super::cut::PartitionAt;
use super::error::{failed, interrupted};
use super::history::{checksum_at, shared};
use super::lease::now_ms;
use super::nodes::judged;
use super::reuse::FILE_BYTES;
use super::unfinished::{Change, Notes};
use super::{BackupError, Meter, Partition, StoredFile};
use crate::log::batch;
use crate::log::cold::ColdEncoder;
use crate::model::{Offset, Timestamp, TopicId};
use crate::wire::client::{Admin, Chunks, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use duramen_store::{Store, StoreError};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// How often in a row a read is tried while its replica restarts or its objects cannot be reached, and the pause.
const TRIES_MAX: u32 = 60;
const PAUSE: Duration = Duration::from_millis(500);
/// How long a node may take for the next batches.
const READ_MAX: Duration = Duration::from_secs(120);
/// Room for the batch that fills a file, and for its table.
const SLACK_BYTES: u64 = 2 << 20;

/// What all partitions of a backup share.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub store: &'a Store,
    pub name: &'a str,
    pub meter: &'a Meter,
    pub notes: &'a Arc<Notes>,
    pub is_full: bool,
}

pub(super) async fn copy(
    to: Destination<'_>,
    admin: Admin,
    at: &PartitionAt,
    earlier: Option<Partition>,
) -> Result<Partition, BackupError> {
    let cut = &at.cut;
    // A full backup has no record that was deleted before it began.
    let earlier = earlier.filter(|it| !to.is_full || it.start.0 == cut.start && cut.compacted == 0);
    let files = shared(to, &admin, at, earlier).await?;
    let from = files.last().map_or(Offset(cut.start), |last| last.end);
    let mut counted: u64 = files.iter().map(|file| file.bytes).sum::<u64>().min(cut.size_bytes);
    to.meter.advance(counted);
    let (topic, partition) = (TopicId(cut.topic_id), cut.partition);
    let [start, end, stable] = [cut.start, cut.end, cut.stable].map(Offset);
    let done = Partition { topic, partition, start, end, stable, cut_id: at.cut_id, files };
    let mut writer = Writer { to, done, open: None, upload: JoinSet::new(), spare: None, noted: 0 };
    let mut reader = Reader::new(admin, at, from, end);
    while let Some(batches) = reader.next().await? {
        let bytes = (batches.len() as u64).min(cut.size_bytes - counted);
        for one in batch::batches(&batches) {
            writer.push(one.map_err(failed)?.1).await?;
        }
        to.meter.advance(bytes);
        counted += bytes;
    }
    writer.close().await?;
    writer.until_uploaded().await?;
    to.meter.advance(cut.size_bytes - counted);
    Ok(writer.done)
}

pub(super) struct Reader {
    admin: Admin,
    /// Its `from` follows the reads.
    request: pb::ReadCutRequest,
    end: Offset,
    chunks: Option<Chunks>,
}

impl Reader {
    pub fn new(admin: Admin, at: &PartitionAt, from: Offset, end: Offset) -> Self {
        let cut = Some(pb::PartitionCut { end: end.0, ..at.cut.clone() });
        let request = pb::ReadCutRequest { topic: at.topic.clone(), cut, from: from.0 };
        Self { admin, request, end, chunks: None }
    }

    /// The next batches, which may be none at a hole; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        let mut tries = 0;
        while self.request.from < self.end.0 {
            tries += 1;
            let Ok(read) = timeout(READ_MAX, self.read()).await else {
                return Err(interrupted(format!("no records of {} come", self.request.topic)));
            };
            match read {
                Ok(batches) => return Ok(Some(batches)),
                Err(error) if error.code() == Some(Code::Unavailable) && tries < TRIES_MAX => {
                    self.chunks = None;
                    sleep(PAUSE).await;
                }
                Err(error) => return Err(judged(self.admin.address(), error)),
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

/// Fills one file while the one before is uploaded.
struct Writer<'a> {
    to: Destination<'a>,
    done: Partition,
    /// With its first offset and its last batch.
    open: Option<(ColdEncoder, Offset, Bytes)>,
    upload: JoinSet<Result<Bytes, StoreError>>,
    /// The memory of a file that is uploaded.
    spare: Option<Vec<u8>>,
    /// How many of the files the notes have, or get with the running upload.
    noted: usize,
}

impl Writer<'_> {
    async fn push(&mut self, one: Bytes) -> Result<(), BackupError> {
        let base = batch::verify_crc(&one).map_err(failed)?.base_offset;
        let stable = self.done.stable;
        // A file ends at the stable offset, so that the next backup can share it.
        let is_due = |(file, first, _): &(ColdEncoder, Offset, Bytes)| {
            file.bytes() >= FILE_BYTES || *first < stable && stable <= base
        };
        if self.open.as_ref().is_some_and(is_due) {
            self.close().await?;
        }
        let capacity = (FILE_BYTES + SLACK_BYTES) as usize;
        let (file, _, last) = self.open.get_or_insert_with(|| {
            let buffer = self.spare.take().unwrap_or_else(|| Vec::with_capacity(capacity));
            (ColdEncoder::in_buffer(base, buffer), base, Bytes::new())
        });
        file.push(&one).map_err(failed)?;
        *last = one;
        Ok(())
    }

    async fn close(&mut self) -> Result<(), BackupError> {
        let Some((file, _, last)) = self.open.take() else { return Ok(()) };
        let Some((file, bytes)) = file.finish(Offset(0), Timestamp(now_ms())) else {
            return Ok(());
        };
        let file = StoredFile {
            backup: self.to.name.into(),
            name: file.name(),
            base: file.base,
            end: file.end,
            records: file.records,
            bytes: file.bytes,
            crc: crc32c::crc32c(&bytes),
            last_crc: checksum_at(last, file.end).unwrap_or(0),
        };
        self.until_uploaded().await?;
        let (store, key) = (self.to.store.clone(), self.done.key(&file));
        let bytes = Bytes::from(bytes);
        // Nothing is stored of the records after this file.
        let stable = self.done.stable.min(file.end);
        self.done.files.push(file);
        let kept = std::mem::replace(&mut self.noted, self.done.files.len());
        let partition = Partition { stable, files: self.done.files[kept..].to_vec(), ..self.done };
        let notes = Arc::clone(self.to.notes);
        self.upload.spawn(async move {
            store.put(&key, bytes.clone()).await?;
            notes.add(Change { kept, partition });
            notes.write(false).await.map(|()| bytes)
        });
        Ok(())
    }

    async fn until_uploaded(&mut self) -> Result<(), BackupError> {
        if let Some(uploaded) = self.upload.join_next().await {
            let bytes = uploaded.map_err(failed)??;
            self.spare = bytes.try_into_mut().ok().map(Vec::from);
        }
        Ok(())
    }
}
