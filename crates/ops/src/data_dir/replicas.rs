//! `replicas.json`, the list of the replicas assigned to the node, which lets the node detect lost files on startup.
//!
//! The file begins with the whole list. From format 3 on, changes are appended as one JSON object per line, so that
//! adding a replica takes constant time. A line is synced before its line break is written. A last line without a line
//! break therefore never took effect, and any other unreadable line is corruption.

use super::{Cluster, DataDir, DataDirError, open_existing, write_atomically};
use duramen_model::{GroupId, ReplicaId, TopicName};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::path::Path;

const REPLICAS: &str = "replicas.json";
/// The maximum number of bytes read from `replicas.json`. It is enough for the thousands of replicas that a node holds.
const REPLICAS_BYTES_MAX: u64 = 16 << 20;
/// The file is compacted (rewritten as a single list) once the appended changes are larger than both the initial list
/// and this size.
const CHANGES_BYTES_MIN: u64 = 64 << 10;

/// The entry in `replicas.json` for one replica assigned to the node. It is written after the replica's directory has
/// been marked as belonging to that replica, but before any data is written to that directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRecord {
    /// The replica's Raft group.
    #[serde(serialize_with = "group_to_number", deserialize_with = "group_from_number")]
    pub group: GroupId,
    pub topic: TopicName,
    pub partition: u32,
    /// The replica's id.
    pub replica: ReplicaId,
    /// The initial voters of the Raft group. The replica starts from this configuration if it has not voted yet.
    #[serde(default)]
    pub founders: Vec<ReplicaId>,
    /// The topic's settings that override the node's own settings.
    pub settings: BTreeMap<String, String>,
}

/// All replicas assigned to the node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Replicas {
    /// The highest replica incarnation (a cluster-wide counter of replica assignments) that the node had seen when it
    /// wrote the list. A replica at or below this value that is not listed has been removed from this node, and must
    /// not be recreated from outdated cluster metadata.
    pub seen_incarnation: u32,
    #[serde(serialize_with = "add_checksums", deserialize_with = "verify_checksums")]
    pub replicas: Vec<ReplicaRecord>,
}

/// A change to the node's list of [`Replicas`]. Applying it twice has the same effect as applying it once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicasChange {
    /// The value to which [`Replicas::seen_incarnation`] is raised.
    pub seen_incarnation: u32,
    /// The replicas that are new or whose settings have changed.
    #[serde(serialize_with = "add_checksums", deserialize_with = "verify_checksums")]
    pub put: Vec<ReplicaRecord>,
    pub removed: Vec<ReplicaId>,
}

/// The state of `replicas.json` as cached by a [`DataDir`].
#[derive(Debug)]
pub(super) struct CachedReplicaListFile {
    /// The position at which the next change is appended. It is `None` if the file may end in an incomplete line, in
    /// which case the next change rewrites the whole file.
    end: Option<ReplicaListFileSize>,
    /// The list of replicas as it is stored on disk, or `None` if the file could not be read.
    content: Option<ReplicasById>,
}

#[derive(Debug, Clone, Copy)]
struct ReplicaListFileSize {
    bytes: u64,
    /// The file size beyond which the whole file is rewritten instead of appended to.
    bytes_max: u64,
}

/// The content of [`Replicas`], indexed by replica id.
#[derive(Debug, Clone)]
struct ReplicasById {
    seen_incarnation: u32,
    replicas: BTreeMap<ReplicaId, ReplicaRecord>,
}

impl ReplicasById {
    fn from_list(Replicas { seen_incarnation, replicas }: Replicas) -> Self {
        let mut index = Self { seen_incarnation, replicas: BTreeMap::new() };
        index.apply(ReplicasChange { put: replicas, ..ReplicasChange::default() });
        index
    }

    fn apply(&mut self, change: ReplicasChange) {
        self.seen_incarnation = self.seen_incarnation.max(change.seen_incarnation);
        for replica in change.removed {
            self.replicas.remove(&replica);
        }
        for record in change.put {
            self.replicas.insert(record.replica, record);
        }
    }

    fn into_list(self) -> Replicas {
        let replicas = self.replicas.into_values().collect();
        Replicas { seen_incarnation: self.seen_incarnation, replicas }
    }
}

impl Replicas {
    /// Parses `replicas.json`, including its appended changes. Returns `None` if the content is damaged.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<Self>();
        let list = values.next()?.ok()?;
        let rest = &text[values.byte_offset()..];
        if rest.trim_ascii().is_empty() {
            return Some(list);
        }
        let mut index = ReplicasById::from_list(list);
        let lines = rest.strip_prefix(b"\n")?.split_inclusive(|byte| *byte == b'\n');
        for line in lines.filter(|line| line.ends_with(b"\n")) {
            index.apply(serde_json::from_slice(line).ok()?);
        }
        Some(index.into_list())
    }
}

impl CachedReplicaListFile {
    /// Loads `replicas.json` from a data directory that this process has locked. Errors are ignored here, because
    /// [`DataDir::replicas`] reports them later.
    pub(super) fn open(path: &Path, cluster: Option<&Cluster>) -> Self {
        // An appended change is committed by its trailing line break, which the previous process may not have synced
        // before it was killed. Sync the file now, because this process will act on that change.
        if let Ok(Some(file)) = open_existing(&path.join(REPLICAS)) {
            let _ = duramen_model::sync_data(&file);
        }
        Self {
            end: None,
            content: read_assigned_replicas(path, cluster).ok().map(ReplicasById::from_list),
        }
    }
}

/// A record as it is stored. Without the checksum, a replica with a damaged id would look like one that has left the
/// node, and its files would be deleted. Releases before 0.5.0 ignore the checksum, and omit it when they write.
#[derive(Serialize, Deserialize)]
struct StoredRecord<R> {
    #[serde(flatten)]
    record: R,
    crc: Option<u32>,
}

fn identity_checksum(record: &ReplicaRecord) -> u32 {
    let numbers = [record.group.raw(), record.replica.raw(), u64::from(record.partition)];
    let crc = crc32c::crc32c(numbers.map(u64::to_be_bytes).as_flattened());
    crc32c::crc32c_append(crc, record.topic.as_str().as_bytes())
}

fn add_checksums<S: Serializer>(records: &[ReplicaRecord], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(
        records.iter().map(|record| StoredRecord { record, crc: Some(identity_checksum(record)) }),
    )
}

fn verify_checksums<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<ReplicaRecord>, D::Error> {
    let stored = Vec::<StoredRecord<ReplicaRecord>>::deserialize(from)?;
    if stored.iter().any(|it| it.crc.is_some_and(|crc| crc != identity_checksum(&it.record))) {
        return Err(serde::de::Error::custom("a replica does not match its checksum"));
    }
    Ok(stored.into_iter().map(|it| it.record).collect())
}

fn group_to_number<S: Serializer>(group: &GroupId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(group.raw())
}

fn group_from_number<'de, D: Deserializer<'de>>(from: D) -> Result<GroupId, D::Error> {
    let group = GroupId::from_raw(u64::deserialize(from)?);
    group.ok_or_else(|| serde::de::Error::custom("invalid Raft group id"))
}

/// Reads the list of assigned replicas from the data directory at `path`.
pub(super) fn read_assigned_replicas(
    path: &Path,
    cluster: Option<&Cluster>,
) -> Result<Replicas, DataDirError> {
    let file = path.join(REPLICAS);
    let opened = open_existing(&file).map_err(|source| DataDirError::at(file.clone(), source))?;
    let Some(opened) = opened else {
        return match cluster {
            None => Ok(Replicas::default()),
            Some(cluster) => Err(cluster.wiped(path, REPLICAS)),
        };
    };
    let mut text = Vec::new();
    let read = opened.take(REPLICAS_BYTES_MAX).read_to_end(&mut text);
    read.map_err(|source| DataDirError::at(file.clone(), source))?;
    Replicas::parse(&text)
        .ok_or(DataDirError::Damaged { file, holds: "the list of the node's replicas" })
}

impl DataDir {
    /// Reads the replicas assigned to the node from `replicas.json`. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the file is unreadable or damaged, or if it is missing although the node belongs to a cluster.
    pub fn replicas(&self) -> Result<Replicas, DataDirError> {
        read_assigned_replicas(self.path(), self.cluster())
    }

    /// Atomically replaces the list of replicas assigned to the node. Blocks until the new list is durable.
    ///
    /// # Errors
    /// Fails if `replicas.json` cannot be written.
    pub fn set_replicas(&self, replicas: &Replicas) -> Result<(), DataDirError> {
        self.write_replicas(&mut self.replica_file.lock(), replicas.clone())
    }

    /// Atomically applies a change to the list of replicas assigned to the node. Blocks until the change is durable.
    ///
    /// # Errors
    /// Fails if `replicas.json` cannot be written. The change may then be either present or absent after a restart.
    pub fn change_replicas(&self, change: ReplicasChange) -> Result<(), DataDirError> {
        let mut file = self.replica_file.lock();
        let line = serde_json::to_vec(&change).expect("the value serializes to JSON");
        // After a failed append, the whole file is rewritten, because a second sync of the same file would not prove
        // that the data is durable.
        if let Some(ReplicaListFileSize { bytes, bytes_max }) = file.end.take()
            && let grown = bytes + line.len() as u64 + 1
            && grown <= bytes_max
            && append(&self.path().join(REPLICAS), bytes, &line).is_ok()
            && let Some(known) = &mut file.content
        {
            known.apply(change);
            file.end = Some(ReplicaListFileSize { bytes: grown, bytes_max });
            return Ok(());
        }
        let before = file.content.clone();
        let mut next = before.map_or_else(|| self.replicas().map(ReplicasById::from_list), Ok)?;
        next.apply(change);
        self.write_replicas(&mut file, next.into_list())
    }

    /// Rewrites `replicas.json` with its current content, or creates it with an empty list if it is missing.
    pub(super) fn rewrite_replicas(&self) -> Result<(), DataDirError> {
        let mut file = self.replica_file.lock();
        self.write_replicas(&mut file, self.replicas()?)
    }

    fn write_replicas(
        &self,
        file: &mut CachedReplicaListFile,
        list: Replicas,
    ) -> Result<(), DataDirError> {
        let mut text = serde_json::to_vec_pretty(&list).expect("the value serializes to JSON");
        text.push(b'\n');
        file.end = None;
        write_atomically(self.path(), REPLICAS, &text)
            .map_err(|source| DataDirError::at(self.path().join(REPLICAS), source))?;
        let bytes = text.len() as u64;
        let bytes_max = (bytes + bytes.max(CHANGES_BYTES_MIN)).min(REPLICAS_BYTES_MAX);
        *file = CachedReplicaListFile {
            end: Some(ReplicaListFileSize { bytes, bytes_max }),
            content: Some(ReplicasById::from_list(list)),
        };
        Ok(())
    }
}

/// Appends a line, after checking that the file is `bytes` long.
#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
fn append(path: &Path, bytes: u64, line: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    if file.metadata()?.len() != bytes {
        return Err(io::Error::other("another program has changed the file"));
    }
    for part in [line, b"\n"] {
        file.write_all(part)?;
        duramen_model::sync_data(&file)?;
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "looks at the real file")]
mod tests {
    use super::*;
    use duramen_model::{NodeId, TopicId};
    use proptest::prelude::*;
    use std::fs;

    fn id(number: u32) -> ReplicaId {
        ReplicaId::new(NodeId(1), number)
    }

    fn record(number: u32) -> ReplicaRecord {
        ReplicaRecord {
            group: GroupId::partition_of(TopicId(number), 0),
            topic: TopicName::new(&format!("topic-{number}")).unwrap(),
            partition: 0,
            replica: id(number),
            founders: vec![id(number)],
            settings: [("note".to_owned(), "two\nlines".to_owned())].into(),
        }
    }

    fn list(count: u32) -> Replicas {
        Replicas { seen_incarnation: count, replicas: (1..=count).map(record).collect() }
    }

    fn adding(number: u32) -> ReplicasChange {
        ReplicasChange { seen_incarnation: number, put: vec![record(number)], removed: Vec::new() }
    }

    fn directory(replicas: u32) -> (tempfile::TempDir, DataDir) {
        let base = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(base.path()).unwrap();
        data_dir.set_replicas(&list(replicas)).unwrap();
        (base, data_dir)
    }

    fn content(data_dir: &DataDir) -> Vec<u8> {
        fs::read(data_dir.path().join(REPLICAS)).unwrap()
    }

    #[test]
    fn a_new_replica_takes_the_same_bytes_beside_2000_others_as_beside_20() {
        let written = [20, 2000].map(|count| {
            let (_base, data_dir) = directory(count);
            let before = content(&data_dir);
            data_dir.change_replicas(adding(5000)).unwrap();
            content(&data_dir).strip_prefix(&before[..]).expect("it is appended").len()
        });
        assert_eq!(written[0], written[1]);
    }

    #[test]
    fn a_crash_at_any_byte_of_a_change_leaves_the_list_before_it() {
        let (base, data_dir) = directory(1);
        data_dir.change_replicas(adding(2)).unwrap();
        let before = content(&data_dir).len();
        data_dir.change_replicas(adding(3)).unwrap();
        let whole = content(&data_dir);
        assert_eq!(Replicas::parse(&whole), Some(list(3)));
        for end in before..whole.len() {
            assert_eq!(Replicas::parse(&whole[..end]), Some(list(2)), "cut at {end}");
            let mut zeroed = whole[..end].to_vec();
            zeroed.resize(whole.len(), 0);
            assert_eq!(Replicas::parse(&zeroed), Some(list(2)), "zeros from {end} on");
        }
        drop(data_dir);
        fs::write(base.path().join(REPLICAS), &whole[..before + 9]).unwrap();
        let data_dir = DataDir::open(base.path()).unwrap();
        assert_eq!(data_dir.replicas().unwrap(), list(2));
        data_dir.change_replicas(adding(3)).unwrap();
        assert_eq!(data_dir.replicas().unwrap(), list(3), "the torn line is gone");
    }

    #[test]
    fn damage_in_the_last_change_is_not_taken_for_a_crash() {
        let (_base, data_dir) = directory(1);
        data_dir.change_replicas(adding(2)).unwrap();
        let whole = content(&data_dir);
        for at in 0..whole.len() - 1 {
            let mut damaged = whole.clone();
            damaged[at] = 0;
            assert_eq!(Replicas::parse(&damaged), None, "byte {at}");
        }
    }

    #[test]
    fn a_changed_id_or_name_is_damage_unless_an_older_release_wrote_the_record() {
        let (_base, data_dir) = directory(1);
        data_dir.change_replicas(adding(2)).unwrap();
        let text = String::from_utf8(content(&data_dir)).unwrap();
        for number in [1, 2] {
            for damaged in [
                text.replace(&id(number).raw().to_string(), &id(3).raw().to_string()),
                text.replace(&format!("topic-{number}"), "topic-3"),
            ] {
                assert_eq!(Replicas::parse(damaged.as_bytes()), None, "{damaged}");
            }
        }
        assert_eq!(Replicas::parse(text.replace("crc", "unknown").as_bytes()), Some(list(2)));
    }

    #[test]
    fn changes_do_not_grow_the_file_for_ever_and_a_lost_file_is_written_again() {
        let (base, data_dir) = directory(200);
        for _ in 0..10 {
            let all = ReplicasChange { put: list(200).replicas, ..ReplicasChange::default() };
            data_dir.change_replicas(all).unwrap();
            assert!(content(&data_dir).len() as u64 <= 2 * CHANGES_BYTES_MIN);
        }
        fs::remove_file(base.path().join(REPLICAS)).unwrap();
        let removal = ReplicasChange { removed: vec![id(200)], ..ReplicasChange::default() };
        data_dir.change_replicas(removal).unwrap();
        assert_eq!(data_dir.replicas().unwrap(), Replicas { seen_incarnation: 200, ..list(199) });
    }

    proptest! {
        #[test]
        fn the_last_change_of_each_replica_counts(
            steps in prop::collection::vec((1..8_u32, any::<bool>()), 0..20),
        ) {
            let mut text = serde_json::to_vec_pretty(&list(0)).unwrap();
            text.push(b'\n');
            for (number, is_put) in &steps {
                let removal =
                    ReplicasChange { put: Vec::new(), removed: vec![id(*number)], ..adding(*number) };
                serde_json::to_writer(&mut text, &if *is_put { adding(*number) } else { removal })
                    .unwrap();
                text.push(b'\n');
            }
            let last: BTreeMap<u32, bool> = steps.into_iter().collect();
            let expected = Replicas {
                seen_incarnation: last.keys().copied().max().unwrap_or(0),
                replicas: last.iter().filter(|(_, put)| **put).map(|(n, _)| record(*n)).collect(),
            };
            prop_assert_eq!(Replicas::parse(&text), Some(expected));
        }
    }
}
