//! Builds and parses the names of a partition's objects in the object store.

use duramen_log::cold::ColdFile;
use duramen_model::{GroupId, Offset, Timestamp};

const START: &str = "start-";
const CONFLICT: &str = "conflict-";

/// A cold file in the object store, as described by its name and size in a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TieredObject {
    /// The first offset that the object covers. The object need not hold a record at this offset.
    pub base: Offset,
    /// The offset after the last offset that the object covers.
    pub end: Offset,
    /// The newest record timestamp in the object.
    pub newest: Timestamp,
    /// The size in bytes.
    pub bytes: u64,
    crc: u32,
}

impl TieredObject {
    /// Parses an object's name. Returns `None` if it is not the name of a cold file.
    pub fn parse(name: &str, bytes: u64) -> Option<Self> {
        let mut parts = name.strip_suffix(".cold")?.split('-');
        let base = offset(parts.next()?)?;
        let end = offset(parts.next()?)?;
        let newest = Timestamp(parts.next()?.parse().ok()?);
        let crc = u32::from_str_radix(parts.next()?, 16).ok()?;
        Some(Self { base, end, newest, bytes, crc }).filter(|it| base < end && it.name() == name)
    }

    /// Returns the description of the object that stores this cold file. Returns `None` if the file's newest timestamp
    /// is negative, which is never the case in a file that duramen wrote.
    pub fn of(file: &ColdFile) -> Option<Self> {
        Self::parse(&file.name(), file.bytes)
    }

    /// Returns the object's name below the partition's prefix.
    pub fn name(&self) -> String {
        format!("{:020}-{:020}-{}-{:08x}.cold", self.base.0, self.end.0, self.newest.0, self.crc)
    }
}

/// Returns the key prefix of a partition's objects, without a trailing slash.
pub fn partition_prefix(cluster_id: &str, group: GroupId) -> String {
    let (topic, partition) = group.partition().map_or((0, 0), |(topic, number)| (topic.0, number));
    format!("{cluster_id}/{topic}/{partition}")
}

/// Returns the name of the empty marker object that records a partition's start offset. The marker shows that the
/// records before `start` were removed deliberately, and not lost.
pub fn start_name(start: Offset) -> String {
    format!("{START}{:020}", start.0)
}

pub(super) fn parse_start(name: &str) -> Option<Offset> {
    offset(name.strip_prefix(START)?).filter(|start| start_name(*start) == name)
}

/// Returns the name of the empty object that records a conflict. A conflict means that the partition ended at `end` on
/// the nodes, but the object store already had records beyond that offset.
pub fn conflict_name(end: Offset) -> String {
    format!("{CONFLICT}{:020}", end.0)
}

pub(super) fn parse_conflict(name: &str) -> Option<Offset> {
    offset(name.strip_prefix(CONFLICT)?).filter(|end| conflict_name(*end) == name)
}

/// Parses an offset, which must fit Kafka's signed 64-bit integers.
fn offset(digits: &str) -> Option<Offset> {
    u64::try_from(digits.parse::<i64>().ok()?).ok().map(Offset)
}
