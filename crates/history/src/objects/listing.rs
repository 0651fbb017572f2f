//! The list of a partition's objects in the object store. There is no manifest, because the objects' names carry all
//! the metadata.

use super::object::{TieredObject, conflict_name, parse_conflict, parse_start, start_name};
use duramen_log::cold::is_older;
use duramen_log::is_surplus;
use duramen_model::{Offset, Timestamp};
use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

/// The retention limits of a partition, which apply to the object store and the local disk together.
#[derive(Debug, Clone, Copy, Default)]
pub struct TieredRetentionLimits {
    /// The maximum age of a record, measured from its timestamp.
    pub age_max: Option<Duration>,
    /// The maximum total size.
    pub bytes_max: Option<u64>,
}

/// A listing of one partition's objects in the object store. Their offset ranges may overlap, because two leaders may
/// have uploaded the same records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionObjectListing {
    all: Vec<TieredObject>,
    /// The partition's start offsets that are recorded in the object store, in ascending order. The last one applies.
    starts: Vec<Offset>,
    /// The objects that readers need, sorted by offset. This omits objects that lie entirely below the start offset or
    /// within another object, so both the base offsets and the end offsets ascend.
    needed: Vec<TieredObject>,
    /// The offset ranges that the objects in `needed` cover. Adjacent and overlapping ranges are merged.
    covered: Vec<Range<Offset>>,
    bytes: u64,
    conflict: Option<Offset>,
}

impl PartitionObjectListing {
    /// Builds a listing from the names and lengths of the objects. Unknown names are ignored.
    pub fn new(entries: &mut dyn Iterator<Item = (&str, u64)>) -> Self {
        let mut all = Vec::new();
        let mut starts = Vec::new();
        let mut conflict = None;
        for (name, bytes) in entries {
            all.extend(TieredObject::parse(name, bytes));
            starts.extend(parse_start(name));
            conflict = conflict.or(parse_conflict(name));
        }
        // From the conflict offset on, the object store holds different records than the nodes. Cap the start offsets
        // at that point, because a higher one would hide the nodes' own records.
        starts.iter_mut().for_each(|start| *start = conflict.unwrap_or(*start).min(*start));
        Self { conflict, ..Self::of(all, starts) }
    }

    fn of(mut all: Vec<TieredObject>, mut starts: Vec<Offset>) -> Self {
        all.sort_unstable_by_key(|object| (object.base, Reverse(object.end)));
        starts.sort_unstable();
        let mut listing = Self { starts, ..Self::default() };
        let mut reached = listing.start();
        for object in &all {
            if object.end <= reached {
                continue;
            }
            match listing.covered.last_mut().filter(|run| object.base <= run.end) {
                Some(run) => run.end = object.end,
                None => listing.covered.push(object.base..object.end),
            }
            reached = object.end;
            listing.bytes = listing.bytes.saturating_add(object.bytes);
            listing.needed.push(*object);
        }
        Self { all, ..listing }
    }

    /// Returns this listing with an uploaded object added.
    #[must_use]
    pub fn with(&self, object: TieredObject) -> Self {
        Self::of([&self.all[..], &[object]].concat(), self.starts.clone())
    }

    /// Completes this partial listing, which starts at `from`, by adding the objects of `earlier` that start below
    /// `from`.
    #[must_use]
    pub fn merged_with_earlier(self, earlier: &Self, from: Offset) -> Self {
        let older = earlier.all.iter().filter(|object| object.base < from);
        let all = older.copied().chain(self.all).collect();
        Self { conflict: self.conflict, ..Self::of(all, self.starts) }
    }

    /// Returns the name of an object that has disappeared since the `earlier` listing even though it is still needed.
    pub fn find_missing_object(&self, earlier: &Self) -> Option<String> {
        if self.conflict.is_none()
            && let Some(end) = earlier.conflict
        {
            return Some(conflict_name(end));
        } else if self.start() < earlier.start() {
            return Some(start_name(earlier.start()));
        }
        let is_lacking =
            |it: &&TieredObject| self.contiguous_end(it.base.max(self.start())) < it.end;
        earlier.needed.iter().find(is_lacking).map(TieredObject::name)
    }

    /// Returns this listing with a higher start offset.
    #[must_use]
    pub fn starting_at(&self, start: Offset) -> Self {
        Self::of(self.all.clone(), [&self.starts[..], &[start]].concat())
    }

    /// Returns this listing without the deleted objects.
    #[must_use]
    pub fn without(&self, names: &[String]) -> Self {
        let mut all = self.all.clone();
        let mut starts = self.starts.clone();
        all.retain(|object| object.end > self.start() || !names.contains(&object.name()));
        starts.retain(|start| !names.contains(&start_name(*start)));
        Self::of(all, starts)
    }

    /// Returns the partition's start offset in the object store. Earlier records were deleted on purpose, not lost.
    pub fn start(&self) -> Offset {
        self.starts.last().copied().unwrap_or_default()
    }

    /// Returns the end offset of the newest object, or the start offset if no object is left.
    pub fn end(&self) -> Offset {
        self.needed.last().map_or(self.start(), |newest| newest.end)
    }

    /// Returns the offset from which the object store's records differ from those on the nodes, if they do. While there
    /// is such a conflict, the partition's objects must not be changed.
    pub fn conflict(&self) -> Option<Offset> {
        self.conflict
    }

    /// Returns the objects in offset order, except those entirely below the start offset or within another object.
    pub fn objects(&self) -> &[TieredObject] {
        &self.needed
    }

    /// Returns the total size of the objects that `objects` returns.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the object that covers an offset, if any.
    pub fn object_containing(&self, offset: Offset) -> Option<TieredObject> {
        let at = self.needed.partition_point(|object| object.end <= offset);
        self.needed.get(at).copied().filter(|object| object.base <= offset)
    }

    /// Returns the end of the contiguous range that the objects cover from `from` on, or `from` if no object covers it.
    pub fn contiguous_end(&self, from: Offset) -> Offset {
        let at = self.covered.partition_point(|run| run.end <= from);
        self.covered.get(at).filter(|run| run.start <= from).map_or(from, |run| run.end)
    }

    /// Returns the first range within `offsets` that no object covers.
    pub fn gap(&self, offsets: Range<Offset>) -> Option<Range<Offset>> {
        let from = self.contiguous_end(offsets.start);
        let next = self.covered.iter().map(|run| run.start).find(|start| *start > from);
        (from < offsets.end).then(|| from..next.unwrap_or(offsets.end).min(offsets.end))
    }

    /// Returns the offset to which the partition's start must advance to meet the retention limits. `local_bytes` is
    /// the size of the records that are not uploaded yet.
    pub fn retention_start(
        &self,
        limits: TieredRetentionLimits,
        local_bytes: u64,
        now: Timestamp,
    ) -> Offset {
        let mut size = self.bytes.saturating_add(local_bytes);
        let mut start = self.start();
        for object in &self.needed {
            let is_too_old = limits.age_max.is_some_and(|age| is_older(object.newest, age, now));
            let is_surplus =
                limits.bytes_max.is_some_and(|max| is_surplus(object.bytes, size, max));
            if !is_too_old && !is_surplus {
                break;
            }
            size = size.saturating_sub(object.bytes);
            start = object.end;
        }
        start
    }

    /// Returns the names of up to `count` objects that the start offset has made obsolete.
    pub fn obsolete_names(&self, count: usize) -> Vec<String> {
        let below = self.all.iter().take_while(|object| object.base < self.start());
        let objects = below.filter(|object| object.end <= self.start()).map(TieredObject::name);
        let starts = self.starts.iter().filter(|start| **start < self.start());
        objects.chain(starts.copied().map(start_name)).take(count).collect()
    }
}
