//! The manifest of a backup: the catalogue, and each partition's offsets and files.

use super::layout::{DATA, is_file_name, is_name};
use bytes::Bytes;
use duramen_metadata::cluster::{Catalogue, CatalogueRecord, Users};
use duramen_model::{Offset, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::fmt;

const MAGIC: &str = "duramen-backup";
const VERSION: &str = "1";
/// Offsets fit Kafka's signed numbers.
const OFFSET_MAX: Offset = Offset(i64::MAX as u64);

/// A complete backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Names sort by age.
    pub name: String,
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// The time of the cut, in milliseconds since 1970.
    pub taken_ms: i64,
    /// The version of the program that wrote it.
    pub version: String,
    /// The size of the files that no earlier backup had.
    pub added_bytes: u64,
    /// The access control that came from the nodes' settings; `None` if an older program or node has not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_access: Option<SettingsAccess>,
    /// Exactly those of the catalogue, by topic number and partition.
    pub partitions: Vec<Partition>,
    /// A snapshot of the controller's log. It has the salted keys of users.
    #[serde(skip)]
    pub catalogue: Bytes,
}

/// The strictest access control that a node had by its own settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SettingsAccess {
    /// None.
    Off,
    /// Policy files, which no backup has.
    Files,
    /// It enforced the cluster's policy, also while that was not in force.
    Enabled,
}

/// A partition at the cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The number of its topic.
    pub topic: TopicId,
    /// Its number.
    pub partition: u32,
    /// The first offset that may be read.
    pub start: Offset,
    /// The next offset to give out.
    pub end: Offset,
    /// Where the oldest open transaction began; else `end`. Later backups reuse only files below it.
    pub stable: Offset,
    /// The number by which the nodes have noted the cut; 0 in backups of older programs.
    #[serde(default)]
    pub cut_id: u64,
    /// Ascending, with holes between them. The first may begin below `start`.
    pub files: Vec<StoredFile>,
}

/// A cold file of committed batches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    /// The backup that wrote it.
    pub backup: String,
    /// Its name as a cold file.
    pub name: String,
    /// The first offset of its first batch.
    pub base: Offset,
    /// The offset after its last record.
    pub end: Offset,
    /// How many records it holds.
    pub records: u64,
    /// Its length.
    pub bytes: u64,
    /// CRC-32C of all its bytes.
    pub crc: u32,
    /// A checksum of its last record. By it a later backup knows that the partition still has the same history.
    pub last_crc: u32,
}

/// A group's position that is moved back to the end of its partition, so that the group skips no new record.
#[derive(Debug, Serialize)]
pub struct LoweredPosition {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: u32,
    /// The committed offset.
    pub from: i64,
    /// The partition's end.
    pub to: u64,
}

/// Why bytes are no manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unreadable {
    /// It has a later format.
    Newer,
    /// What is wrong, without quoting the content.
    Damaged(String),
}

impl Partition {
    /// Where one of its files is in the store.
    pub fn key(&self, file: &StoredFile) -> String {
        format!("{DATA}/{}/{}-{}-{}", file.backup, self.topic.0, self.partition, file.name)
    }

    pub(super) fn is_possible(&self) -> bool {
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
    /// All its files.
    pub fn files(&self) -> impl Iterator<Item = (&Partition, &StoredFile)> {
        self.partitions.iter().flat_map(|of| of.files.iter().map(move |file| (of, file)))
    }

    /// The size of all its files.
    pub fn bytes(&self) -> u64 {
        self.files().fold(0, |sum, (_, file)| sum.saturating_add(file.bytes))
    }

    /// The records in all its files.
    pub fn records(&self) -> u64 {
        self.files().fold(0, |sum, (_, file)| sum.saturating_add(file.records))
    }

    /// The same with only the partitions of one topic, for its figures; `None` if the backup lacks the topic.
    pub fn of_topic(&self, name: &TopicName) -> Option<Self> {
        let id = self.snapshot().ok()?.0.topics.get(name)?.id;
        let mut own = self.clone();
        own.partitions.retain(|partition| partition.topic == id);
        let added = own.files().filter(|(_, file)| file.backup == own.name);
        own.added_bytes = added.map(|(_, file)| file.bytes).sum();
        Some(own)
    }

    /// The catalogue and the users.
    ///
    /// # Errors
    /// Why they cannot be read; never for a manifest that was decoded.
    pub fn snapshot(&self) -> Result<(Catalogue, Users), String> {
        snapshot_in(&self.catalogue)
    }

    /// The bytes of its object.
    pub fn encode(&self) -> Bytes {
        let mut body = serde_json::to_vec(self).expect("plain values with text keys");
        body.push(b'\n');
        body.extend_from_slice(&self.catalogue);
        Self::sealed(&body).into()
    }

    /// Puts the first line, with length and checksum, before the other two.
    pub(crate) fn sealed(body: &[u8]) -> Vec<u8> {
        let (length, crc) = (body.len(), crc32c::crc32c(body));
        let head = format!("{MAGIC} {VERSION} {length} {crc:08x}");
        let line = format!("{head} {:08x}\n", crc32c::crc32c(head.as_bytes()));
        [line.as_bytes(), body].concat()
    }

    /// Reads what [`Manifest::encode`] wrote. The names in an accepted manifest are safe as parts of paths.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        let (json, catalogue) =
            split_line(body_of(bytes)?).ok_or(damaged("it has no catalogue"))?;
        let manifest: Self = serde_json::from_slice(json)
            .map_err(|error| damaged(format!("column {} cannot be read", error.column())))?;
        let manifest = Self { catalogue: Bytes::copy_from_slice(catalogue), ..manifest };
        let (catalogue, _) = manifest.snapshot().map_err(damaged)?;
        let mut wanted: Vec<_> = catalogue.partitions().filter_map(|it| it.0.partition()).collect();
        wanted.sort_unstable();
        let has_all = manifest.partitions.iter().map(|it| (it.topic, it.partition)).eq(wanted);
        if !has_all || catalogue.cluster_id != manifest.cluster_id {
            return Err(damaged("its partitions are not those of its catalogue"));
        }
        if !is_name(&manifest.name) || !manifest.partitions.iter().all(Partition::is_possible) {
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

pub fn snapshot_in(record: &[u8]) -> Result<(Catalogue, Users), String> {
    match CatalogueRecord::decode(record).map_err(|error| error.to_string())? {
        CatalogueRecord::Snapshot { catalogue, users, .. } => Ok((catalogue, users)),
        _ => Err("the catalogue is no snapshot".into()),
    }
}

fn damaged(reason: impl Into<String>) -> Unreadable {
    Unreadable::Damaged(reason.into())
}

fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

/// What follows the first line, if that vouches for it. The line has a checksum of its own, so that damage is not
/// taken for a newer version.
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
