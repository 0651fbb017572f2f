//! Progress notes, in which a backup records the files that it has uploaded. If it fails or is killed, the next backup
//! reuses these files.
//!
//! Notes are numbered from 0 and never overwritten, so they can be read without a listing. They are valid only while
//! note 0 exists. Garbage collection removes that note before it checks the leases of running backups, so a new backup
//! that still finds the note knows that its lease will be seen.

use super::layout::{DELETIONS_MAX, UNFINISHED, is_name};
use super::{BackupError, Partition};
use bytes::Bytes;
use duramen_model::TopicId;
use duramen_store::{Store, StoreError};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The number of progress notes that a backup writes without delay, each directly after uploading a file. Further notes
/// are written at most once per `NOTE_INTERVAL`.
const PROMPT_NOTES_MAX: u32 = 32;
const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// The partitions that the store already has, from an earlier backup, a failed backup, or an earlier attempt.
pub(super) type StoredPartitions = BTreeMap<(TopicId, u32), Partition>;

/// A progress note, which lists the uploads since the previous note.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadCheckpoint {
    pub cluster_id: String,
    pub is_full: bool,
    pub changes: Vec<NewlyUploadedPartitionFiles>,
}

/// The files of one partition that a backup has uploaded since it last recorded its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewlyUploadedPartitionFiles {
    /// The number of previously recorded files of this partition to keep. The files in `partition` are appended to
    /// them.
    pub kept: usize,
    pub partition: Partition,
}

impl UploadCheckpoint {
    pub fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("plain values with text keys");
        Self::with_header(&json).into()
    }

    /// Encodes a progress note by prepending a header line, with the format version and a checksum, to its JSON.
    pub fn with_header(json: &[u8]) -> Vec<u8> {
        [format!("duramen-unfinished 1 {:08x}\n", crc32c::crc32c(json)).as_bytes(), json].concat()
    }

    /// Decodes a progress note, or returns `None` if it is damaged or has a newer format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let json = &bytes[bytes.iter().position(|byte| *byte == b'\n')? + 1..];
        if Self::with_header(json) == bytes { serde_json::from_slice(json).ok() } else { None }
    }

    /// Returns the partitions that result from applying these changes. The names in the result are safe to use as path
    /// components.
    pub fn replay(
        changes: Vec<NewlyUploadedPartitionFiles>,
    ) -> BTreeMap<(TopicId, u32), Partition> {
        let mut stored = StoredPartitions::new();
        changes.into_iter().for_each(|change| change.apply(&mut stored));
        stored.retain(|_, partition| partition.is_valid());
        stored
    }
}

impl NewlyUploadedPartitionFiles {
    fn apply(self, stored: &mut StoredPartitions) {
        let Self { kept, mut partition } = self;
        let place = (partition.topic, partition.partition);
        let mut files = stored.remove(&place).map_or_else(Vec::new, |it| it.files);
        // A change either replaces all files or appends to them. Otherwise an earlier change is missing, and applying
        // this one would leave a gap that looks like offsets without records.
        if kept == 0 || kept == files.len() {
            files.truncate(kept);
            files.append(&mut partition.files);
            stored.insert(place, Partition { files, ..partition });
        }
    }
}

pub(super) fn note_key(backup: &str, number: u32) -> String {
    format!("{UNFINISHED}/{backup}/{number}")
}

/// Lists the backups that have progress notes, each with the sequence numbers of its notes.
pub(super) async fn list_notes(store: &Store) -> Result<BTreeMap<String, Vec<u32>>, BackupError> {
    let mut found = BTreeMap::<String, Vec<u32>>::new();
    for object in store.list(UNFINISHED).await? {
        let mut parts = object.key.split('/').skip(1);
        if let (Some(name), Some(Ok(number))) = (parts.next(), parts.next().map(str::parse))
            && is_name(name)
            && note_key(name, number) == object.key
        {
            found.entry(name.into()).or_default().push(number);
        }
    }
    Ok(found)
}

/// Removes the given progress notes of a backup. Note 0 is always removed first.
pub(super) async fn remove(
    store: &Store,
    backup: &str,
    numbers: impl Iterator<Item = u32>,
) -> Result<(), StoreError> {
    store.delete(&note_key(backup, 0)).await?;
    let delete = |number| async move { store.delete(&note_key(backup, number)).await };
    let deleting = stream::iter(numbers.filter(|number| *number > 0)).map(delete);
    deleting.buffer_unordered(DELETIONS_MAX).try_collect().await
}

/// The files uploaded by a backup that has not finished, and therefore has no manifest.
pub(super) struct UnfinishedBackup {
    pub name: String,
    pub notes: u32,
    pub partitions: StoredPartitions,
}

impl UnfinishedBackup {
    /// Reads the uploaded files from a backup's progress notes. Returns `None` if it has no notes that `fits` accepts.
    pub async fn read(
        store: &Store,
        name: &str,
        fits: impl Fn(&UploadCheckpoint) -> bool,
    ) -> Result<Option<Self>, BackupError> {
        let mut changes = Vec::new();
        let mut notes = 0;
        loop {
            let note = match store.get(&note_key(name, notes)).await {
                // S3 denies the read of a missing object to a caller who may not list the bucket. Without a note, its
                // files are uploaded again, so nothing is lost.
                Err(error) if error.is_not_found() || error.is_denied() || error.is_archived() => {
                    None
                }
                read => UploadCheckpoint::decode(&read?),
            };
            let Some(note) = note.filter(&fits) else { break };
            changes.extend(note.changes);
            notes += 1;
        }
        Ok((notes > 0).then(|| Self {
            name: name.into(),
            notes,
            partitions: UploadCheckpoint::replay(changes),
        }))
    }
}

/// Writes the progress notes of a running backup.
pub(super) struct UploadCheckpointWriter {
    store: Store,
    name: String,
    next_note: Mutex<UploadCheckpoint>,
    /// The number of notes written, and the time of the last write. Locked while a note is written.
    written: tokio::sync::Mutex<(u32, Instant)>,
}

impl UploadCheckpointWriter {
    pub fn new(store: &Store, name: &str, cluster_id: &str, is_full: bool) -> Self {
        let note = UploadCheckpoint { cluster_id: cluster_id.into(), is_full, changes: Vec::new() };
        Self {
            store: store.clone(),
            name: name.into(),
            next_note: Mutex::new(note),
            written: tokio::sync::Mutex::new((0, Instant::now())),
        }
    }

    /// Records a partition's newly uploaded files, to be written with the next progress note.
    pub fn add(&self, change: NewlyUploadedPartitionFiles) {
        self.next_note.lock().changes.push(change);
    }

    /// Writes the pending changes, if any, as the next progress note. Writes are rate-limited unless `is_last` is set.
    pub async fn write(&self, is_last: bool) -> Result<(), StoreError> {
        let mut written = self.written.lock().await;
        let (number, at) = *written;
        if !is_last && number >= PROMPT_NOTES_MAX && at.elapsed() < NOTE_INTERVAL {
            return Ok(());
        }
        let note = self.next_note.lock().clone();
        if note.changes.is_empty() {
            return Ok(());
        }
        // If this upload is cancelled, the changes are kept for the next attempt.
        self.store.put(&note_key(&self.name, number), note.encode()).await?;
        self.next_note.lock().changes.drain(..note.changes.len());
        *written = (number + 1, Instant::now());
        Ok(())
    }

    /// Removes the progress notes. Called once the backup's manifest is stored.
    pub async fn remove(&self) -> Result<(), StoreError> {
        match self.written.lock().await.0 {
            0 => Ok(()),
            count => remove(&self.store, &self.name, 0..count).await,
        }
    }
}
