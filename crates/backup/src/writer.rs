//! Encodes the batches of one partition as cold files, and uploads them to the backup's object store.

use super::error::failed;
use super::history::checksum_at;
use super::lease::now_ms;
use super::reuse::file_bytes;
use super::run::BackupDestination;
use super::unfinished::NewlyUploadedPartitionFiles;
use super::{BackupError, Partition, ReadBack, StoredFile};
use bytes::Bytes;
use duramen_log::batch;
use duramen_log::cold::ColdFileEncoder;
use duramen_model::{Offset, Timestamp};
use std::sync::Arc;
use tokio::task::JoinSet;

/// The buffer capacity beyond `FILE_BYTES`. It leaves room for the batch that crosses that size, and for the cold
/// file's block table.
const SLACK_BYTES: u64 = 2 << 20;

/// Writes a partition's cold files, filling one while the previous one is uploaded.
pub(super) struct PartitionFileWriter<'a> {
    destination: BackupDestination<'a>,
    partition: Partition,
    /// The file that is being filled, with its first offset and its last batch.
    open: Option<(ColdFileEncoder, Offset, Bytes)>,
    upload: JoinSet<Result<Bytes, BackupError>>,
    /// The buffer of a file that has been uploaded, kept for reuse.
    spare_buffer: Option<Vec<u8>>,
    /// The number of files that are recorded in progress notes, or will be once the current upload completes.
    files_in_notes: usize,
}

impl<'a> PartitionFileWriter<'a> {
    /// Creates a writer that adds files after those listed in `done`, which have already been uploaded.
    pub fn new(to: BackupDestination<'a>, done: Partition) -> Self {
        Self {
            destination: to,
            partition: done,
            open: None,
            upload: JoinSet::new(),
            spare_buffer: None,
            files_in_notes: 0,
        }
    }

    /// Sets both the end offset and the last stable offset to `end`. The partition must have no open transactions.
    pub fn extend_to(&mut self, end: Offset) {
        self.partition.end = end;
        self.partition.stable = end;
    }

    /// Waits until all files are uploaded, and returns the partition's entry for the backup manifest.
    pub async fn finish(mut self) -> Result<Partition, BackupError> {
        self.close().await?;
        self.until_uploaded().await?;
        Ok(self.partition)
    }

    /// Appends the next batch.
    pub async fn push(&mut self, batch_bytes: Bytes) -> Result<(), BackupError> {
        let base = batch::verify_crc(&batch_bytes).map_err(failed)?.base_offset;
        let stable = self.partition.stable;
        // Start a new file at the last stable offset, because the next backup can reuse only files below that offset.
        let is_due = |(file, first, _): &(ColdFileEncoder, Offset, Bytes)| {
            file.bytes() >= file_bytes() || *first < stable && stable <= base
        };
        if self.open.as_ref().is_some_and(is_due) {
            self.close().await?;
        }
        let capacity = (file_bytes() + SLACK_BYTES) as usize;
        let (file, _, last) = self.open.get_or_insert_with(|| {
            let buffer = self.spare_buffer.take().unwrap_or_else(|| Vec::with_capacity(capacity));
            (ColdFileEncoder::in_buffer(base, buffer), base, Bytes::new())
        });
        file.push(&batch_bytes).map_err(failed)?;
        *last = batch_bytes;
        Ok(())
    }

    async fn close(&mut self) -> Result<(), BackupError> {
        let Some((file, _, last)) = self.open.take() else { return Ok(()) };
        let Some((file, bytes)) = file.finish(Offset(0), Timestamp(now_ms())) else {
            return Ok(());
        };
        let file = StoredFile {
            backup: self.destination.name.into(),
            name: file.name(),
            base: file.base,
            end: file.end,
            records: file.records,
            bytes: file.bytes,
            crc: crc32c::crc32c(&bytes),
            last_crc: checksum_at(last, file.end).unwrap_or(0),
        };
        self.until_uploaded().await?;
        let store = self.destination.store.clone();
        let key = self.partition.key(&file);
        let bytes = Bytes::from(bytes);
        // Cap the stable offset in the progress note at this file's end, because later records are not uploaded yet.
        let stable = self.partition.stable.min(file.end);
        self.partition.files.push(file);
        let kept = std::mem::replace(&mut self.files_in_notes, self.partition.files.len());
        let partition =
            Partition { stable, files: self.partition.files[kept..].to_vec(), ..self.partition };
        let notes = Arc::clone(self.destination.notes);
        let is_verified = self.destination.options.read_back == ReadBack::All;
        self.upload.spawn(async move {
            store.put(&key, bytes.clone()).await?;
            if is_verified && store.get(&key).await? != bytes {
                let reason = "it differs from the uploaded bytes".into();
                return Err(BackupError::Damaged { object: store.name(&key), reason });
            }
            notes.add(NewlyUploadedPartitionFiles { kept, partition });
            notes.write(false).await?;
            Ok(bytes)
        });
        Ok(())
    }

    async fn until_uploaded(&mut self) -> Result<(), BackupError> {
        if let Some(uploaded) = self.upload.join_next().await {
            let bytes = uploaded.map_err(failed)??;
            self.spare_buffer = bytes.try_into_mut().ok().map(Vec::from);
        }
        Ok(())
    }
}
