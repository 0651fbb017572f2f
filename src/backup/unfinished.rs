//! The notes of a backup on the files that it has uploaded. If it fails or is killed, the next one shares these files.
//!
//! Notes are numbered from 0 and never replaced, so they are read without a listing. They count only while the first
//! exists, which a deletion removes before it looks for leases, like a manifest.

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

/// So many notes are written right after their uploads. Later ones have this time between them.
const PROMPT_NOTES_MAX: u32 = 32;
const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// Partitions as the store has them: from an earlier backup, a failed one, or an earlier attempt.
pub(super) type Stored = BTreeMap<(TopicId, u32), Partition>;

/// The uploads since the note before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    pub cluster_id: String,
    pub is_full: bool,
    pub changes: Vec<Change>,
}

/// A partition has come further.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// How many of its files in earlier changes stay. Those of `partition` follow them.
    pub kept: usize,
    pub partition: Partition,
}

impl Note {
    pub fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("plain values with text keys");
        Self::sealed(&json).into()
    }

    /// Puts the line with the checksum first.
    pub fn sealed(json: &[u8]) -> Vec<u8> {
        [format!("duramen-unfinished 1 {:08x}\n", crc32c::crc32c(json)).as_bytes(), json].concat()
    }

    /// `None` if it is damaged, or of a later format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let json = &bytes[bytes.iter().position(|byte| *byte == b'\n')? + 1..];
        serde_json::from_slice(json).ok().filter(|_| Self::sealed(json) == bytes)
    }

    /// What these changes leave. Its names are safe as parts of paths.
    pub fn replay(changes: Vec<Change>) -> BTreeMap<(TopicId, u32), Partition> {
        let mut stored = Stored::new();
        changes.into_iter().for_each(|change| change.apply(&mut stored));
        stored.retain(|_, partition| partition.is_possible());
        stored
    }
}

impl Change {
    fn apply(self, stored: &mut Stored) {
        let Self { kept, mut partition } = self;
        let place = (partition.topic, partition.partition);
        let mut files = stored.remove(&place).map_or_else(Vec::new, |it| it.files);
        // Otherwise a change is missing, and the gap would pass for offsets without records.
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

/// The backups of which a listing shows notes, each with their numbers.
pub(super) async fn listed(store: &Store) -> Result<BTreeMap<String, Vec<u32>>, BackupError> {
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

/// Removes these notes of a backup, and before them its first.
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

/// What a backup that has no manifest has uploaded.
pub(super) struct Unfinished {
    pub name: String,
    pub notes: u32,
    pub partitions: Stored,
}

impl Unfinished {
    /// `None` unless the backup has notes that `fits` accepts.
    pub async fn read(
        store: &Store,
        name: &str,
        fits: impl Fn(&Note) -> bool,
    ) -> Result<Option<Self>, BackupError> {
        let (mut changes, mut notes) = (Vec::new(), 0);
        loop {
            let note = match store.get(&note_key(name, notes)).await {
                Err(error) if error.is_not_found() || error.is_denied() || error.is_archived() => {
                    None
                }
                read => Note::decode(&read?),
            };
            let Some(note) = note.filter(&fits) else { break };
            changes.extend(note.changes);
            notes += 1;
        }
        Ok((notes > 0).then(|| Self {
            name: name.into(),
            notes,
            partitions: Note::replay(changes),
        }))
    }
}

/// Writes the notes of a running backup.
pub(super) struct Notes {
    store: Store,
    name: String,
    /// The next note, and what all changes so far amount to.
    state: Mutex<(Note, Stored)>,
    /// How many are written, and when the last was. Held while one is written.
    written: tokio::sync::Mutex<(u32, Instant)>,
}

impl Notes {
    pub fn new(store: &Store, name: &str, cluster_id: &str, is_full: bool) -> Self {
        let note = Note { cluster_id: cluster_id.into(), is_full, changes: Vec::new() };
        Self {
            store: store.clone(),
            name: name.into(),
            state: Mutex::new((note, Stored::new())),
            written: tokio::sync::Mutex::new((0, Instant::now())),
        }
    }

    /// Adds to the next note.
    pub fn add(&self, change: Change) {
        let (note, stored) = &mut *self.state.lock();
        note.changes.push(change.clone());
        change.apply(stored);
    }

    pub fn stored(&self) -> Stored {
        self.state.lock().1.clone()
    }

    /// Writes the next note, if it has changes, and is due or the last.
    pub async fn write(&self, is_last: bool) -> Result<(), StoreError> {
        let mut written = self.written.lock().await;
        let (number, at) = *written;
        if !is_last && number >= PROMPT_NOTES_MAX && at.elapsed() < NOTE_INTERVAL {
            return Ok(());
        }
        let note = self.state.lock().0.clone();
        if note.changes.is_empty() {
            return Ok(());
        }
        // If this is cancelled, the changes stay for the next try.
        match self.store.put(&note_key(&self.name, number), note.encode()).await {
            // Keys that are limited to the prefixes of older versions still make backups.
            Err(error) if error.is_denied() => {}
            put => put?,
        }
        self.state.lock().0.changes.drain(..note.changes.len());
        *written = (number + 1, Instant::now());
        Ok(())
    }

    /// For a backup that has its manifest.
    pub async fn remove(&self) -> Result<(), StoreError> {
        match self.written.lock().await.0 {
            0 => Ok(()),
            count => remove(&self.store, &self.name, 0..count).await,
        }
    }
}
