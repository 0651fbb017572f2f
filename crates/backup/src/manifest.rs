//! The manifest of a backup: the catalogue, and each partition's offsets and files.

use super::kafka::TopicSelection;
use super::layout::{DATA, is_file_name, is_name};
use bytes::Bytes;
use duramen_metadata::cluster::{Catalogue, CatalogueRecord};
use duramen_model::{Offset, Timestamp, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::fmt;

const MAGIC: &str = "duramen-backup";
const VERSION: &str = "1";
/// The maximum offset. Offsets must fit Kafka's signed 64-bit integers.
const OFFSET_MAX: Offset = Offset(i64::MAX as u64);

/// The description of a complete backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The backup's name. Names sort chronologically.
    pub name: String,
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// The time at which the backup's end offsets were taken, in milliseconds since the Unix epoch.
    pub taken_ms: i64,
    /// The version of duramen that wrote the backup.
    pub version: String,
    /// The total size of the files that are not shared with an earlier backup.
    pub added_bytes: u64,
    /// The access control configured in the nodes' settings. It is `None` if the backup command or a node was too old
    /// to report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_access: Option<SettingsAccess>,
    /// The shortest `log.retention_age` of the nodes, which applies to topics without their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_age_ms: Option<u64>,
    /// The series within which this backup is pruned, or `None` for the unnamed series.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<String>,
    /// The topics that were selected for a copy of Kafka. It is `None` in other backups and in older copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selection: Option<TopicSelection>,
    /// One entry for each partition in the catalogue, sorted by topic id and partition.
    pub partitions: Vec<Partition>,
    /// An encoded snapshot of the cluster metadata, including the salted keys that verify users' passwords.
    #[serde(skip)]
    pub catalogue: Bytes,
}

/// The strictest access control that any node's own settings configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SettingsAccess {
    /// No node's settings enabled access control.
    Off,
    /// A node used policy files, which backups do not contain.
    Files,
    /// A node's settings forced access control on, regardless of the cluster-wide setting.
    Enabled,
}

/// The offsets and files of one partition in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The id of the partition's topic.
    pub topic: TopicId,
    /// The partition number.
    pub partition: u32,
    /// The first offset that may be read.
    pub start: Offset,
    /// The partition's end offset in this backup, which is the offset that the next record would get.
    pub end: Offset,
    /// The first offset of the oldest open transaction, or `end` if there is none. Later backups reuse only files below
    /// this offset.
    pub stable: Offset,
    /// The id that the nodes stored when this backup's end offsets were taken, or 0 in backups from older versions. A
    /// later backup looks for this id to check that a node's disk has not been rolled back.
    #[serde(default)]
    pub cut_id: u64,
    /// The files in ascending order, possibly with offset gaps between them. The first file may begin below `start`.
    pub files: Vec<StoredFile>,
}

/// One file of a backup. It holds committed batches in the cold file format, which compacted topics also use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    /// The name of the backup that wrote the file.
    pub backup: String,
    /// The name of the cold file.
    pub name: String,
    /// The first offset of the file's first batch.
    pub base: Offset,
    /// The offset after the file's last record.
    pub end: Offset,
    /// The number of records in the file.
    pub records: u64,
    /// The file's length in bytes.
    pub bytes: u64,
    /// The CRC-32C of the whole file.
    pub crc: u32,
    /// A checksum of the file's last record. A later backup uses it to check that the partition still has the same
    /// history.
    pub last_crc: u32,
}

/// A committed offset that is lowered to the end of its partition, so that the group does not skip new records.
#[derive(Debug, Serialize)]
pub struct LoweredPosition {
    /// The name of the consumer group.
    pub group: String,
    /// The name of the topic.
    pub topic: TopicName,
    /// The partition number.
    pub partition: u32,
    /// The original committed offset.
    pub from: i64,
    /// The new committed offset, which is the partition's end.
    pub to: u64,
}

/// The reason why a manifest cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unreadable {
    /// The manifest has a newer format version.
    Newer,
    /// The manifest is damaged. The description of the damage never quotes the manifest's content.
    Damaged(String),
}

impl StoredFile {
    /// Returns the newest timestamp of the file's records, which is part of its name.
    pub fn newest(&self) -> Option<Timestamp> {
        self.name.split('-').nth(2)?.parse().ok().map(Timestamp)
    }
}

impl Partition {
    /// Returns the object key of one of the partition's files.
    pub fn key(&self, file: &StoredFile) -> String {
        format!("{DATA}/{}/{}-{}-{}", file.backup, self.topic.0, self.partition, file.name)
    }

    pub(super) fn is_valid(&self) -> bool {
        let is_possible = |file: &StoredFile| {
            is_name(&file.backup)
                && is_file_name(&file.name, file.base.0, file.end.0)
                && file.base.max(self.start) < file.end
                && file.end <= self.end
                && (1..=file.end.0 - file.base.0).contains(&file.records)
        };
        self.start.max(self.stable) <= self.end
            && self.end <= OFFSET_MAX
            && self.files.iter().all(is_possible)
            && self.files.is_sorted_by(|one, next| one.end <= next.base)
    }
}

impl Manifest {
    /// Returns all files of the backup, each with its partition.
    pub fn files(&self) -> impl Iterator<Item = (&Partition, &StoredFile)> {
        self.partitions.iter().flat_map(|of| of.files.iter().map(move |file| (of, file)))
    }

    /// Returns the total size of the backup's files.
    pub fn bytes(&self) -> u64 {
        self.files().fold(0, |sum, (_, file)| sum.saturating_add(file.bytes))
    }

    /// Returns the total number of records in the backup's files.
    pub fn records(&self) -> u64 {
        self.files().fold(0, |sum, (_, file)| sum.saturating_add(file.records))
    }

    /// Returns a copy of this manifest with only the named topic's partitions, which is used to compute statistics for
    /// that topic. Returns `None` if the backup lacks the topic.
    pub fn of_topic(&self, name: &TopicName) -> Option<Self> {
        let id = self.snapshot().ok()?.topics.get(name)?.id;
        let mut own = self.clone();
        own.partitions.retain(|partition| partition.topic == id);
        let added = own.files().filter(|(_, file)| file.backup == own.name);
        own.added_bytes = added.map(|(_, file)| file.bytes).sum();
        Some(own)
    }

    /// Decodes the catalogue.
    ///
    /// # Errors
    /// The snapshot cannot be decoded. This never happens for a manifest returned by `decode`.
    pub fn snapshot(&self) -> Result<Catalogue, String> {
        snapshot_in(&self.catalogue)
    }

    /// Encodes the manifest for storage in the object store.
    pub fn encode(&self) -> Bytes {
        let mut body = serde_json::to_vec(self).expect("plain values with text keys");
        body.push(b'\n');
        body.extend_from_slice(&self.catalogue);
        Self::with_header(&body).into()
    }

    /// Prepends the header line, which holds the length and the checksum of `body`.
    pub fn with_header(body: &[u8]) -> Vec<u8> {
        let length = body.len();
        let crc = crc32c::crc32c(body);
        let head = format!("{MAGIC} {VERSION} {length} {crc:08x}");
        let line = format!("{head} {:08x}\n", crc32c::crc32c(head.as_bytes()));
        [line.as_bytes(), body].concat()
    }

    /// Decodes the output of [`Manifest::encode`]. The names in an accepted manifest are safe to use as path
    /// components.
    ///
    /// # Errors
    /// Returns [`Unreadable`] if the manifest is damaged or has a newer format version.
    pub fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        let (json, catalogue) =
            split_line(body_of(bytes)?).ok_or(damaged("it has no catalogue"))?;
        let manifest: Self = serde_json::from_slice(json)
            .map_err(|error| damaged(format!("column {} cannot be read", error.column())))?;
        let manifest = Self { catalogue: Bytes::copy_from_slice(catalogue), ..manifest };
        let catalogue = manifest.snapshot().map_err(damaged)?;
        let mut wanted: Vec<_> = catalogue.partitions().filter_map(|it| it.0.partition()).collect();
        wanted.sort_unstable();
        let has_all = manifest.partitions.iter().map(|it| (it.topic, it.partition)).eq(wanted);
        if !has_all || catalogue.cluster_id != manifest.cluster_id {
            return Err(damaged("its partitions are not those of its catalogue"));
        }
        if !is_name(&manifest.name) || !manifest.partitions.iter().all(Partition::is_valid) {
            return Err(damaged("it has impossible names or offsets"));
        }
        Ok(manifest)
    }
}

impl fmt::Debug for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Manifest({}, {} partitions)", self.name, self.partitions.len())
    }
}

pub fn snapshot_in(record: &[u8]) -> Result<Catalogue, String> {
    match CatalogueRecord::decode(record).map_err(|error| error.to_string())? {
        CatalogueRecord::Snapshot { catalogue, .. } => Ok(catalogue),
        _ => Err("the catalogue is not a snapshot".into()),
    }
}

fn damaged(reason: impl Into<String>) -> Unreadable {
    Unreadable::Damaged(reason.into())
}

fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

/// Verifies the header line and returns the body that follows it. The header has its own checksum, so that damage is
/// not mistaken for a newer version.
fn body_of(bytes: &[u8]) -> Result<&[u8], Unreadable> {
    let foreign = || damaged("its first line is not that of a manifest");
    let (line, body) = split_line(bytes).ok_or_else(foreign)?;
    let parts = std::str::from_utf8(line).ok().and_then(|line| line.rsplit_once(' '));
    let is_sum = |text: &str, of: &[u8]| text == format!("{:08x}", crc32c::crc32c(of));
    let (head, _) = parts.filter(|(head, crc)| is_sum(crc, head.as_bytes())).ok_or_else(foreign)?;
    match head.splitn(5, ' ').collect::<Vec<_>>()[..] {
        [MAGIC, VERSION, length, _] if length != body.len().to_string() => {
            Err(damaged("its length does not match"))
        }
        [MAGIC, VERSION, _, crc] if is_sum(crc, body) => Ok(body),
        [MAGIC, VERSION, ..] => Err(damaged("its checksum does not match")),
        [MAGIC, _, ..] => Err(Unreadable::Newer),
        _ => Err(foreign()),
    }
}
