//! Removes entries from the end of the log after a Raft conflict, and whole segments from its beginning for retention.
//!
//! A segment is truncated in steps, each of which removes the frames of one earlier sync, newest first. If a crash
//! tears a step, no remaining frame records a torn frame as durable, so recovery does not report corruption.
//!
//! The checkpoint is updated before anything is removed. After a crash, recovery therefore does not report the removed
//! records as lost, and the log's start offset never moves backwards.

use super::active::ActiveSegment;
use super::background::SegmentRemoval;
use super::checkpoint::{DurableLogPosition, LogRecoveryCheckpoint};
use super::commit_log::{Log, sync_failed, write_failed};
use super::early_roll::is_surplus_segment;
use super::entry::Removed;
use super::error::LogError;
use super::frame::FrameHeader;
use super::index::IndexEntry;
use super::seek::{legacy_newest_timestamp, times_of};
use super::segment::{Segment, SegmentEndPosition, SegmentFileKind};
use super::space::Priority;
use super::time_index::TimeIndex;
use duramen_hooks::{coverage_point, knob};
use duramen_model::{Offset, RaftIndex, Timestamp};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const REMOVED_AT_ONCE_MAX: usize = 16;

/// Returns the maximum number of segments, or of cold files, that are deleted while appends wait.
pub(super) fn removed_at_once_max() -> usize {
    knob!("retention.removed-at-once", REMOVED_AT_ONCE_MAX, [1])
}

/// What one run of retention goes by, besides the log's limits.
#[derive(Debug, Clone, Copy)]
pub struct RetentionInputs {
    /// The time at which ages are measured. With `None`, nothing expires by its timestamp.
    pub now: Option<Timestamp>,
    /// The records below this offset have expired, whatever their timestamps say.
    pub expired_before: Offset,
    /// Whether the size limit removes a large segment even if much less than the limit remains.
    pub removes_oversized: bool,
}

impl Log {
    /// Removes all entries after `index` to resolve a Raft conflict. Those entries must be uncommitted. Blocks until
    /// the truncation is durable.
    ///
    /// # Errors
    /// - [`LogError::IndexOutOfRange`]: `index` lies before the first entry present.
    /// - [`LogError::DiskFull`]: nothing was removed. Others poison the log.
    pub fn truncate_after(&mut self, index: RaftIndex) -> Result<(), LogError> {
        self.check_alive()?;
        let first = self.first_index();
        let last = self.last_index();
        if index >= last {
            return Ok(());
        }
        if index.next() < first {
            return Err(LogError::IndexOutOfRange { index, first, last });
        }
        self.record_truncation()?;
        coverage_point!("log.truncation-begun");
        let outcome = self.cut_after(index);
        self.poison_unless_full(outcome)?;
        self.last_term = if index.next() == first {
            self.previous_term
        } else {
            let header = locate(&self.active.segment, index).map(|(_, header)| header);
            let header = self.poison_unless_full(header)?;
            header.term
        };
        Ok(())
    }

    /// Protects the entries after `index` from retention and other removals of old segments. The limit is a Raft index
    /// rather than an offset, because Raft's internal entries have no offsets.
    pub fn keep_after(&mut self, index: RaftIndex) {
        self.removable_index = index;
    }

    fn may_remove(&self, segment: &Segment, offset: Offset) -> bool {
        segment.extent().next <= offset && segment.last_index() <= self.removable_index
    }

    /// Removes the sealed segments whose records all lie below `offset`. Reads in progress can still use the removed
    /// segments. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::DiskFull`]: nothing was removed. Others poison the log.
    pub fn truncate_before(&mut self, offset: Offset) -> Result<Removed, LogError> {
        self.check_alive()?;
        let segments = self.view.segments.load_full();
        let sealed = &segments[..segments.len() - 1];
        let count = sealed.partition_point(|segment| self.may_remove(segment, offset));
        let outcome = self.drop_front(count);
        self.poison_unless_full(outcome)
    }

    /// Applies retention by removing the oldest sealed segments that exceed the size or age limit. Segments with a
    /// record at or above `committed` are kept. Also closes the active segment once it reaches its maximum age, so that
    /// it can expire. Blocks on disk I/O.
    ///
    /// A segment of more than a quarter of the size limit stays until the newer records alone reach that limit, unless
    /// the disk is nearly full or the limit is below 64 KiB.
    ///
    /// A segment whose timestamps cannot be read is removed once a later segment expires. Otherwise one bad sector
    /// could stop retention and let the disk fill up.
    ///
    /// # Errors
    /// As [`Log::truncate_before`].
    pub fn retain(&mut self, committed: Offset) -> Result<Removed, LogError> {
        let now = Some(self.clock.wall());
        self.retain_by(
            RetentionInputs {
                now,
                expired_before: Offset(0),
                removes_oversized: self.space.is_short(),
            },
            committed,
        )
    }

    /// Like [`Log::retain`], for a log in a cluster.
    pub fn retain_by(
        &mut self,
        inputs: RetentionInputs,
        committed: Offset,
    ) -> Result<Removed, LogError> {
        self.check_alive()?;
        if self.is_aged() {
            self.roll_if_space_allows()?;
        }
        let (count, unjudged) = self.count_to_drop(inputs, committed);
        let outcome = self.drop_front(count);
        let removed = self.poison_unless_full(outcome)?;
        Ok(Removed { unjudged, ..removed })
    }

    /// Returns the offset at which the log would start after [`Log::retain_by`], and the number of segments that would
    /// stay because they cannot be read. Blocks on disk I/O.
    pub fn expired_end(&self, inputs: RetentionInputs, committed: Offset) -> (Offset, u32) {
        let (count, unjudged) = self.count_to_drop(inputs, committed);
        (self.view.segments.load()[count].base, unjudged)
    }

    /// Removes whole segments whose records all lie below `offset`, since those records are no longer needed. If the
    /// active segment holds such records, closes it, so that it can be removed. Blocks.
    ///
    /// # Errors
    /// As [`Log::truncate_before`].
    pub fn release(&mut self, offset: Offset) -> Result<Removed, LogError> {
        self.check_alive()?;
        if self.active.segment.base < offset {
            self.try_roll(offset >= self.next_offset())?;
        }
        self.truncate_before(offset)
    }

    /// Closes the active segment if it holds records, so that compaction can read them. Blocks.
    ///
    /// # Errors
    /// After [`LogError::DiskFull`], the segment stays active. Other errors poison the log.
    pub fn close_segment(&mut self) -> Result<(), LogError> {
        self.check_alive()?;
        if self.active.segment.base == self.next_offset() {
            return Ok(());
        }
        let outcome = self.roll();
        self.poison_unless_full(outcome)
    }

    /// Closes the active segment if it holds records and the disk has room. Blocks on disk I/O.
    pub fn roll_if_space_allows(&mut self) -> Result<(), LogError> {
        self.try_roll(false)
    }

    /// Returns whether the oldest segment has exceeded the retention time. Blocks on disk I/O.
    pub fn has_expired_records(&self) -> bool {
        match &self.view.segments.load()[..] {
            [oldest, _, ..] => self.is_expired(oldest, self.clock.wall()) == Some(true),
            _ => self.is_active_expired(),
        }
    }

    /// Returns whether all records of the active segment are older than the retention time.
    ///
    /// Records without a timestamp (-1) count as expired here, so that their segment can be closed even on a full disk.
    /// Their retention time starts only once it is closed. [`Log::is_expired`] cannot be used instead, because it would
    /// start that time while the segment can still grow.
    fn is_active_expired(&self) -> bool {
        let newest = self.active.segment.time_index().and_then(|times| times.newest());
        newest.is_some_and(|newest| self.exceeds_retention_age(newest, self.clock.wall()))
    }

    /// Whether a record with this timestamp is older than retention allows.
    fn exceeds_retention_age(&self, timestamp: Timestamp, now: Timestamp) -> bool {
        let age_ms = i128::from(now.0) - i128::from(timestamp.0);
        self.options.retention_age_max.is_some_and(|age_max| age_ms > age_max.as_millis() as i128)
    }

    /// Closes the active segment if it holds records and the disk has room. Pass `is_unneeded` if all its records are
    /// about to be removed, which allows the roll to use the disk reserve.
    fn try_roll(&mut self, is_unneeded: bool) -> Result<(), LogError> {
        self.check_alive()?;
        if self.active.segment.base == self.next_offset() {
            return Ok(());
        }
        let bytes = self.active.segment.extent().bytes;
        let is_beyond = self.options.retention_bytes_max.is_some_and(|max| bytes > max);
        // The roll may use the disk reserve if it allows the old segment to be removed, because that frees space.
        let frees = is_unneeded || is_beyond || self.is_active_expired();
        if self.space.is_short() {
            // Space is short, so delete the preallocated spare file. Otherwise the new segment would take it over, and
            // its blocks would stay in use.
            let dropped = self.drop_spare();
            self.poison_unless_full(dropped)?;
        }
        let priority = if frees { Priority::Freeing } else { Priority::Records };
        let rolled = self.with_priority(priority, Self::roll);
        match rolled {
            // A full disk is not an error here, because the segments that are removed next make room for a retry.
            Err(error) if error.is_disk_full() => Ok(()),
            outcome => self.poison_unless_full(outcome),
        }
    }

    /// Returns how many segments retention would remove from the start of the log, and how many old segments must be
    /// kept because they cannot be read.
    fn count_to_drop(&self, inputs: RetentionInputs, committed: Offset) -> (usize, u32) {
        let segments = self.view.segments.load_full();
        let mut size = self.view.size_bytes();
        // For each segment at the start that may go, whether that is certain.
        let mut candidates = Vec::new();
        for segment in &segments[..segments.len() - 1] {
            let extent = segment.extent();
            if !self.may_remove(segment, committed) {
                break;
            }
            let too_large = self.options.retention_bytes_max.is_some_and(|max| {
                if inputs.removes_oversized {
                    size > max
                } else {
                    is_surplus_segment(extent.bytes, size, max)
                }
            });
            let is_overdue =
                segment.base < inputs.expired_before && extent.next <= inputs.expired_before;
            let is_removable = if too_large || is_overdue {
                Some(true)
            } else {
                inputs.now.map_or(Some(false), |now| self.is_expired(segment, now))
            };
            if is_removable == Some(false) {
                break;
            }
            candidates.push((segment, is_removable.is_some()));
            size -= extent.bytes;
        }
        // The last segment to remove must be readable, because the log has to remember its last entry's term.
        let last = candidates.iter().rposition(|(segment, is_certain)| {
            *is_certain && locate(segment, segment.last_index()).is_ok()
        });
        let count = last.map_or(0, |position| position + 1);
        (count, (candidates.len() - count) as u32)
    }

    /// Returns whether all of a segment's records are older than the retention time, or `None` if their timestamps
    /// cannot be read.
    fn is_expired(&self, segment: &Segment, now: Timestamp) -> Option<bool> {
        if self.options.retention_age_max.is_none() {
            return Some(false);
        }
        let is_old = |newest| self.exceeds_retention_age(newest, now);
        let earliest = legacy_newest_timestamp(self.disk.as_ref(), segment, &self.directory);
        if earliest.is_some_and(|newest| !is_old(newest)) {
            return Some(false);
        }
        let times = times_of(self.disk.as_ref(), segment, &self.directory).ok()?;
        let Some(newest) = times.newest() else { return Some(false) };
        if newest < Timestamp(0) {
            // No record has a timestamp (Kafka's clients write -1 for that), so count the segment's age from now.
            let extent = segment.extent();
            times.note(now, (extent.next.0 - segment.base.0) as u32, extent.bytes);
            segment.has_unsaved_time_index.store(true, Ordering::Relaxed);
            return Some(false);
        }
        Some(is_old(newest))
    }

    /// Removes the first `count` segments.
    fn drop_front(&mut self, count: usize) -> Result<Removed, LogError> {
        let segments = self.view.segments.load_full();
        let (gone, rest) = segments.split_at(count);
        let mut removed = Removed {
            segments: count as u32,
            bytes: 0,
            log_start: rest[0].base.max(self.log_start()),
            first_index: rest[0].first_index,
            previous_term: self.previous_term,
            unjudged: 0,
        };
        let Some(newest_gone) = gone.last() else { return Ok(removed) };
        removed.previous_term = locate(newest_gone, newest_gone.last_index())?.1.term;
        self.cancel_checkpoint()?;
        let mut checkpoint = self.persisted.clone();
        checkpoint.log_start = rest[0].base;
        checkpoint.first_index = rest[0].first_index;
        checkpoint.previous_term = removed.previous_term;
        checkpoint.identity = self.identity();
        checkpoint.clean = false;
        if checkpoint.mark.base < rest[0].base {
            let base = rest[0].base;
            let first = rest[0].first_index;
            let index = RaftIndex(first.0 - 1);
            checkpoint.mark =
                DurableLogPosition { base, position_bytes: 0, entries: 0, index, next: base };
            checkpoint.segment_created_at = self.active.created_at;
            checkpoint.time_index.clear();
        }
        self.persist_before_removal(checkpoint, gone)?;
        coverage_point!("retention.start-saved");
        self.previous_term = removed.previous_term;
        self.view.set_start(removed.log_start);
        self.view.segments.store(Arc::new(rest.to_vec()));
        removed.bytes = gone.iter().map(|segment| segment.extent().bytes).sum();
        let mut now = gone.to_vec();
        if let Some(deferred) = &mut self.deferred_removals {
            let count = removed_at_once_max();
            deferred.extend(now.drain(count.min(now.len())..));
        }
        self.removal_of(now).run(|| true)?;
        Ok(removed)
    }

    /// From now on, a removal of many segments leaves most of their files to [`Log::take_deferred_removal`].
    pub fn defer_removals(&mut self) {
        self.deferred_removals.get_or_insert_default();
    }

    /// Ends [`Log::defer_removals`], and returns the work that is left.
    pub fn take_deferred_removal(&mut self) -> Option<SegmentRemoval> {
        let segments = self.deferred_removals.take().filter(|segments| !segments.is_empty())?;
        Some(self.removal_of(segments))
    }

    fn removal_of(&self, segments: Vec<Arc<Segment>>) -> SegmentRemoval {
        let disk = Arc::clone(&self.disk);
        let space = Arc::clone(&self.space);
        SegmentRemoval { disk, space, directory: self.directory.clone(), segments }
    }

    /// Writes the checkpoint that must precede the removal of the segments in `obsolete`.
    ///
    /// Removal must work even on a completely full disk. If the write finds no space, this frees preallocated space and
    /// the rebuildable time indexes of `obsolete`, and then retries, shrinking the ballast file if necessary.
    pub(super) fn persist_before_removal(
        &mut self,
        checkpoint: LogRecoveryCheckpoint,
        obsolete: &[Arc<Segment>],
    ) -> Result<(), LogError> {
        let mut outcome = checkpoint.write(self.disk.as_ref(), &self.directory);
        if outcome.as_ref().is_err_and(LogError::is_disk_full) {
            self.trim_store()?;
            self.drop_spare()?;
            for segment in obsolete {
                self.remove_time_file(segment)?;
            }
            let write = || checkpoint.write(self.disk.as_ref(), &self.directory);
            outcome = self.space.using_ballast(Priority::Freeing, write);
        }
        outcome?;
        self.persisted = checkpoint;
        Ok(())
    }

    fn remove_time_file(&self, segment: &Segment) -> Result<(), LogError> {
        let path = SegmentFileKind::Time.path(&self.directory, segment.base);
        let failed = |source| write_failed("removal", &path, source);
        if self.disk.exists(&path).map_err(failed)? {
            self.disk.remove(&path).map_err(failed)?;
        }
        Ok(())
    }

    /// Durably removes all entries after `index`, which must not be beyond the log's last entry.
    pub(super) fn cut_after(&mut self, index: RaftIndex) -> Result<(), LogError> {
        self.cancel_checkpoint()?;
        self.write_tail()?;
        let segments = self.view.segments.load_full();
        let next = index.next();
        let behind = segments.partition_point(|segment| segment.first_index <= next);
        let mut position = behind - 1;
        if segments[position].first_index == next && position > 0 {
            position -= 1; // the whole segment is removed, so the previous segment becomes active
        }
        let kept = &segments[position];
        let extent = self.extent_up_to(kept, index)?;
        let mark = DurableLogPosition {
            base: kept.base,
            position_bytes: extent.bytes,
            entries: extent.entries,
            index,
            next: extent.next,
        };
        let times = times_of(self.disk.as_ref(), kept, &self.directory)?;
        let times = times.encode(extent.next.0 - kept.base.0);
        let since = if kept.base == self.active.segment.base {
            self.active.created_at
        } else {
            self.clock.wall()
        };
        // Move the checkpoint back if it points into the removed part of the log. The second condition covers a
        // checkpoint at the very beginning of a removed segment, whose Raft index is still valid.
        if self.persisted.mark.index > index || self.persisted.mark.base > kept.base {
            let mut checkpoint = self.persisted.clone();
            checkpoint.mark = mark;
            checkpoint.clean = false;
            checkpoint.segment_created_at = since;
            checkpoint.time_index = times.clone();
            self.persist_before_removal(checkpoint, &segments[position + 1..])?;
            coverage_point!("log.checkpoint-moved-back");
        }
        let segment = self.reopen_truncated(kept, extent, &times)?;
        let mut list = segments[..position].to_vec();
        list.push(segment.clone());
        self.view.forget_ends_after(index);
        self.view.segments.store(Arc::new(list));
        // The kept segment will receive new records, so remove its time index file, or a crash during its next sealing
        // could leave that stale file in use. If the segment was sealed, the loop below makes this removal durable.
        self.remove_time_file(kept)?;
        // Segments are removed newest first, and each removal is synced before the next, so that no crash leaves a gap.
        for later in segments[position + 1..].iter().rev() {
            Segment::remove_files(self.disk.as_ref(), &self.directory, later.base)
                .map_err(|source| write_failed("removal", &later.path, source))?;
            self.disk
                .sync_dir(&self.directory)
                .map_err(|source| sync_failed(&self.directory, source))?;
        }
        let active = ActiveSegment::new(segment.clone(), extent.bytes, since);
        let store =
            segment.open_store().map_err(|source| write_failed("cut", &kept.path, source))?;
        for end_bytes in truncation_steps(kept, extent)? {
            store
                .set_len(end_bytes)
                .map_err(|source| write_failed("cut", &segment.path, source))?;
            self.health.sync_store(store.as_ref(), &segment.path)?;
        }
        self.active = active;
        self.durable = mark;
        coverage_point!("log.truncated");
        Ok(())
    }

    /// Returns the extent that `segment` will have once the entries after `index` are removed.
    fn extent_up_to(
        &self,
        segment: &Segment,
        index: RaftIndex,
    ) -> Result<SegmentEndPosition, LogError> {
        let entries = index.0 + 1 - segment.first_index.0;
        let extent = segment.extent();
        if entries == extent.entries {
            return Ok(extent);
        }
        let (bytes, header) = locate(segment, index.next())?;
        Ok(SegmentEndPosition { entries, bytes, next: header.base })
    }

    /// Returns a new, writable `Segment` that shares the files of `segment` but ends at `extent`.
    fn reopen_truncated(
        &self,
        segment: &Segment,
        extent: SegmentEndPosition,
        times: &[u8],
    ) -> Result<Arc<Segment>, LogError> {
        let index = segment
            .open_index()
            .and_then(|index| index.reopened())
            .map_err(|source| write_failed("look-up", &segment.index.path, source))?;
        let segment_bytes = self.options.segment_bytes_max;
        let times = TimeIndex::decode(times, segment_bytes, extent.bytes);
        let times = times.expect("encoded by this program");
        let file = segment
            .open_store()
            .map_err(|source| write_failed("look-up", &segment.path, source))?;
        let store = (segment.path.clone(), file);
        let base = segment.base;
        let first = segment.first_index;
        Ok(Arc::new(Segment::new(
            self.disk.as_ref(),
            base,
            first,
            store,
            index,
            Some(times),
            extent,
        )))
    }

    /// Rebuilds each segment index in which a reader has found an entry that points to the wrong position.
    pub(super) fn rebuild_suspect_indexes(&mut self) -> Result<(), LogError> {
        for segment in self.view.segments.load_full().iter() {
            if !segment.is_index_suspect.swap(false, Ordering::Relaxed) {
                continue;
            }
            let mut entries = Vec::new();
            let walked = segment.walk(|_, position_bytes, header| {
                let relative = (header.base.0 - segment.base.0) as u32;
                entries.push(IndexEntry { relative_offset: relative, position_bytes });
                false
            });
            if walked.is_err() {
                continue; // readers of that place get an error; the rest of the log is intact
            }
            let path = &segment.index.path;
            // Another program may have deleted the file while it was closed.
            let recreate = |_| self.disk.create_new(path).and_then(|_| segment.open_index());
            let Ok(index) = segment.open_index().or_else(recreate) else { continue };
            let count = entries.len() as u64;
            index.write(0, entries.into_iter()).map_err(|source| {
                segment.is_index_suspect.store(true, Ordering::Relaxed);
                self.io_error("repair", path, source)
            })?;
            let is_active = segment.base == self.active.segment.base;
            let synced = if is_active { index.sync() } else { index.seal(count) };
            synced.map_err(|source| sync_failed(path, source))?;
        }
        Ok(())
    }
}

/// Returns the decreasing file lengths through which a segment can be safely truncated to `extent`.
///
/// A crash during a step may damage any of the frames that the step removes. If one of them recorded another as synced,
/// recovery could report that damage as corruption, so such frames are removed in separate steps.
fn truncation_steps(segment: &Segment, extent: SegmentEndPosition) -> Result<Vec<u64>, LogError> {
    let mut steps = Vec::new();
    let mut claimed = RaftIndex(0);
    let mut end_bytes = 0;
    for number in (extent.entries..segment.extent().entries).rev() {
        // Unreadable frames are skipped, because recovery cannot learn from them which entries were synced.
        let index = segment.first_index.plus(number);
        let (position, header) = match locate(segment, index) {
            Ok(found) => found,
            Err(error) if error.is_out_of_files() => return Err(error),
            Err(_) => continue,
        };
        if claimed >= index {
            steps.push(end_bytes);
            claimed = RaftIndex(0);
        }
        claimed = claimed.max(header.durable);
        end_bytes = position;
    }
    steps.push(extent.bytes);
    Ok(steps)
}

/// Returns the position and header of an entry's frame. Scans the frame headers if the segment index is wrong.
fn locate(segment: &Segment, index: RaftIndex) -> Result<(u64, FrameHeader), LogError> {
    let position = segment.position_hint(index)?;
    match segment.header_at(position) {
        Ok(header) if header.index == index => Ok((position, header)),
        _ => {
            segment.is_index_suspect.store(true, Ordering::Relaxed);
            let found = segment.walk(|_, _, header| header.index == index)?;
            let (_, position, header) = found.expect("the walk covers what is published");
            Ok((position, header))
        }
    }
}
