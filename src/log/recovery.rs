//! The repair phase of log recovery. Before the log is used, it durably makes the repairs that the read-only inspection
//! in `recovery_plan.rs` has planned. If a crash interrupts a repair, the next recovery plans that repair again.

use super::active::ActiveSegment;
use super::checkpoint::LogRecoveryCheckpoint;
use super::commit_log::{RecoveredLogState, sync_failed, write_failed};
use super::control::{InjectedLogBug, is_injected};
use super::disk::{Disk, DiskFile};
use super::entry::Recovered;
use super::error::{LogError, is_full};
use super::index::{IndexEntry, SegmentIndex};
use super::options::LogOptions;
use super::producers;
use super::recovery_plan::{LogDirectoryInspector, LogRecoveryPlan, SegmentRecoveryFindings};
use super::roll::{self, BLOCK_BYTES, NewSegmentMetadata};
use super::segment::{Segment, SegmentFileKind, StoreFile};
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{self, InjectedBug};
use duramen_model::{Clock, Offset, RaftIndex, Term};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Inspects a log's directory and makes any necessary repairs, so that the log can be appended to.
pub(super) fn recover(
    disk: &dyn Disk,
    clock: &dyn Clock,
    directory: &Path,
    options: &LogOptions,
    progress: &mut dyn FnMut(u64, u64),
    before_cut: &dyn Fn() -> Result<(), LogError>,
) -> Result<(RecoveredLogState, Recovered), LogError> {
    disk.create_dir_all(directory).map_err(|source| write_failed("creation", directory, source))?;
    let surveyor = LogDirectoryInspector {
        disk,
        directory,
        segment_bytes: options.segment_bytes_max,
        now: clock.wall(),
        progress,
        scanned_bytes: 0,
        identity: None,
    };
    let survey = surveyor.survey()?;
    let recovery = LogRecoveryRunner { disk, directory, options };
    recovery.remove(&survey.leftovers)?;
    if survey.segments.is_empty() {
        return recovery.begin(clock, survey);
    }
    if survey.torn {
        before_cut()?;
    }
    recovery.restore(clock, survey)
}

struct LogRecoveryRunner<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    options: &'a LogOptions,
}

impl LogRecoveryRunner<'_> {
    fn remove(&self, leftovers: &[std::path::PathBuf]) -> Result<(), LogError> {
        for path in leftovers {
            self.disk.remove(path).map_err(|source| write_failed("removal", path, source))?;
        }
        if leftovers.is_empty() {
            return Ok(());
        }
        coverage_point!("recovery.leftovers-removed");
        self.disk.sync_dir(self.directory).map_err(|source| sync_failed(self.directory, source))
    }

    /// Creates the first segment of a new log, or of one whose reset was interrupted by a crash.
    fn begin(
        &self,
        clock: &dyn Clock,
        survey: LogRecoveryPlan,
    ) -> Result<(RecoveredLogState, Recovered), LogError> {
        let anew = survey.checkpoint.as_ref().filter(|found| found.is_resetting);
        let (base, first_index, previous_term) = match anew {
            Some(found) => (found.log_start, found.first_index, found.previous_term),
            None => (Offset(0), RaftIndex(1), Term(0)),
        };
        if anew.is_some() {
            coverage_point!("recovery.reset-finished");
            producers::install_snapshot_table(self.disk, self.directory)?;
            super::cold::install_snapshot_list(self.disk, self.directory)?;
        }
        let start = NewSegmentMetadata { base, first_index, created_at: clock.wall() };
        let active = roll::create(self.disk, self.directory, self.options, start, None)
            .map_err(|source| self.io_error("creation", self.directory, source))?;
        let mut persisted = survey.checkpoint.unwrap_or_default();
        if persisted.is_resetting {
            persisted.is_resetting = false;
            persisted.write(self.disk, self.directory)?;
        }
        let recovered = Recovered {
            clean: survey.clean,
            first_index,
            last_index: active.segment.last_index(),
            previous_term,
            next_offset: base,
            log_start: base,
            terms: Vec::new(),
            cut_bytes: 0,
            rewritten_bytes: 0,
            scanned_bytes: 0,
            rebuilt_indexes: 0,
        };
        let segments = vec![active.segment.clone()];
        let identity = self.identity(clock, survey.identity);
        Ok((RecoveredLogState { segments, active, persisted, previous_term, identity }, recovered))
    }

    fn restore(
        &self,
        clock: &dyn Clock,
        survey: LogRecoveryPlan,
    ) -> Result<(RecoveredLogState, Recovered), LogError> {
        let first_index = survey.segments[0].first_index;
        let last = survey.segments.last().expect("checked by the caller");
        let mut recovered = Recovered {
            clean: survey.clean,
            first_index,
            last_index: last.last_index(),
            previous_term: survey.previous_term,
            next_offset: last.extent.next,
            log_start: survey.log_start,
            terms: Vec::new(),
            cut_bytes: 0,
            rewritten_bytes: 0,
            scanned_bytes: survey.scanned_bytes,
            rebuilt_indexes: 0,
        };
        // The process that created the first segment may have been killed before it synced the directory. Sync it now,
        // unless a frame or a checkpoint proves that the process got past that point.
        if survey.checkpoint.is_none() && last.extent.entries == 0 {
            self.disk
                .sync_dir(self.directory)
                .map_err(|source| sync_failed(self.directory, source))?;
        }
        if survey.torn {
            recovered.cut_bytes = self.truncate_torn_tail(last)?;
            coverage_point!("recovery.torn-tail-cut");
        }
        if let Some((from, to)) = survey.unsynced
            && !injected::is_injected(InjectedBug::RecoveredTailNotSynced)
        {
            recovered.rewritten_bytes = self.rewrite(last, from, to)?;
        }
        coverage_point!("recovery.unsynced-tail-found", survey.unsynced.is_some());
        let zeroed_bytes = if survey.torn { last.extent.bytes } else { last.store_bytes };
        let active_base = last.base;
        let mut segments = Vec::with_capacity(survey.segments.len());
        for inspection in survey.segments {
            for (index, term) in &inspection.terms {
                if recovered.terms.last().is_none_or(|(_, last)| last != term) {
                    recovered.terms.push((*index, *term));
                }
            }
            let is_active = inspection.base == active_base;
            segments.push(Arc::new(self.open_segment(inspection, is_active, &mut recovered)?));
        }
        let known = survey.checkpoint.as_ref().filter(|known| known.mark.base == active_base);
        let since = known.map_or_else(|| clock.wall(), |known| known.segment_created_at);
        let segment = segments.last().expect("at least the active one").clone();
        let mut active = ActiveSegment::new(segment, zeroed_bytes, since);
        // The previous writer may have crashed in the middle of a truncation.
        active.has_unsynced_truncation = !is_injected(InjectedLogBug::IgnoreRemains);
        let persisted = survey.checkpoint.unwrap_or_else(|| LogRecoveryCheckpoint {
            log_start: recovered.log_start,
            ..LogRecoveryCheckpoint::default()
        });
        let previous_term = survey.previous_term;
        let identity = self.identity(clock, survey.identity);
        Ok((RecoveredLogState { segments, active, persisted, previous_term, identity }, recovered))
    }

    /// Returns the `known` log id, or derives a new one from the time and the path. A checksum suffices, because
    /// collisions between logs need only be unlikely.
    fn identity(&self, clock: &dyn Clock, known: Option<u32>) -> u32 {
        known.unwrap_or_else(|| {
            let since = crc32c::crc32c(&clock.wall().0.to_be_bytes());
            crc32c::crc32c_append(since, self.directory.as_os_str().as_encoded_bytes())
        })
    }

    /// Truncates an incomplete write at the end of a segment, so that none of it is left behind the frames appended
    /// later. Returns the number of bytes removed.
    fn truncate_torn_tail(&self, inspection: &SegmentRecoveryFindings) -> Result<u64, LogError> {
        let (path, file) = &inspection.open_store(self.disk)?;
        file.set_len(inspection.extent.bytes)
            .map_err(|source| write_failed("cut", path, source))?;
        file.sync_data().map_err(|source| sync_failed(path, source))?;
        Ok(inspection.store_bytes - inspection.extent.bytes)
    }

    /// Rewrites the bytes that may not have been synced. After a failed sync, the page cache may mark pages as clean
    /// that never reached the disk.
    fn rewrite(
        &self,
        inspection: &SegmentRecoveryFindings,
        from: u64,
        to: u64,
    ) -> Result<u64, LogError> {
        let store = inspection.open_store(self.disk)?;
        let (path, file) = &store;
        let mut position = from;
        let mut is_room_left = true;
        while position < to && is_room_left {
            let bytes = read(&store, position, to)?;
            match file.write_at(&[&bytes], position) {
                Ok(()) => position += bytes.len() as u64,
                // An overwrite runs out of space only on a copy-on-write file system.
                Err(error) if is_full(&error) => is_room_left = false,
                Err(error) => return Err(write_failed("write", path, error)),
            }
        }
        file.sync_data().map_err(|source| sync_failed(path, source))?;
        if !is_room_left && !is_on_disk(&store, position, to)? {
            return Err(self.io_error("write", path, io::ErrorKind::StorageFull.into()));
        }
        Ok(position - from)
    }

    /// Opens a segment from the results of its inspection, and rebuilds its index if necessary.
    fn open_segment(
        &self,
        inspection: SegmentRecoveryFindings,
        is_active: bool,
        recovered: &mut Recovered,
    ) -> Result<Segment, LogError> {
        let path = SegmentFileKind::Index.path(self.directory, inspection.base);
        let failed = |source| self.io_error("repair", &path, source);
        let exists = self.disk.exists(&path).map_err(failed)?;
        let file = if exists { self.disk.open(&path) } else { self.disk.create_new(&path) };
        let file = file.map_err(failed)?;
        let mut is_behind = false;
        if let Some(entries) = &inspection.rebuilt_index {
            match self.fill_index(&file, entries, is_active) {
                Ok(changed) => recovered.rebuilt_indexes += u32::from(changed || !exists),
                // The log must open for reading even on a full disk, so leave the index for the next checkpoint.
                Err(error) if is_full(&error) => is_behind = true,
                Err(error) => return Err(failed(error)),
            }
        }
        let store = inspection.open_store(self.disk)?;
        let bytes = inspection.extent.bytes;
        if !is_active && inspection.rebuilt_index.is_some() {
            // A crash interrupted the sealing of this segment, so trim the preallocated zeros after its last entry.
            roll::ignore_disk_full(store.1.set_len(bytes))
                .map_err(|source| write_failed("trim", &store.0, source))?;
        }
        let index = SegmentIndex::open(path.clone(), file).map_err(failed)?;
        let SegmentRecoveryFindings { base, first_index, extent, time_index: times, .. } =
            inspection;
        let segment = Segment::new(self.disk, base, first_index, store, index, times, extent);
        segment.is_index_suspect.store(is_behind, Ordering::Relaxed);
        if !is_active {
            segment.allow_closing();
        }
        Ok(segment)
    }

    /// Makes the index file hold `entries`, and returns whether it had to be changed. The file of a sealed segment is
    /// truncated to the entries.
    fn fill_index(
        &self,
        file: &Arc<dyn DiskFile>,
        entries: &[IndexEntry],
        is_active: bool,
    ) -> io::Result<bool> {
        let wanted: Vec<u8> = entries.iter().flat_map(|entry| entry.encode()).collect();
        let mut on_disk = vec![0; wanted.len().min(file.len()? as usize)];
        file.read_at(&mut on_disk, 0)?;
        let is_changed = on_disk != wanted;
        if is_changed {
            file.write_at(&[&wanted], 0)?;
        }
        if !is_active {
            file.set_len(wanted.len() as u64)?;
            file.sync_data()?;
            self.disk.sync_dir(self.directory)?;
        }
        Ok(is_changed)
    }

    fn io_error(&self, action: &'static str, path: &Path, source: io::Error) -> LogError {
        if !is_full(&source) {
            return write_failed(action, path, source);
        }
        let free_bytes = self.disk.free_bytes(self.directory).unwrap_or(0);
        LogError::DiskFull { needed_bytes: BLOCK_BYTES, free_bytes, reserve_bytes: 0 }
    }
}

/// Reads up to 1 MiB of a segment's data file, starting at `position_bytes` and ending no later than `to`.
fn read(store: &StoreFile, position_bytes: u64, to: u64) -> Result<Vec<u8>, LogError> {
    let (path, file) = store;
    let mut bytes = vec![0; (to - position_bytes).min(1 << 20) as usize];
    file.read_at(&mut bytes, position_bytes).map_err(|source| LogError::ReadFailed {
        file: path.display().to_string(),
        position_bytes,
        source,
    })?;
    Ok(bytes)
}

/// Returns whether the bytes `from..to` of a segment's data file are the same on the device as in the page cache.
fn is_on_disk(store: &StoreFile, from: u64, to: u64) -> Result<bool, LogError> {
    let checksum = || {
        let mut sum = 0;
        let mut position = from;
        while position < to {
            let bytes = read(store, position, to)?;
            sum = crc32c::crc32c_append(sum, &bytes);
            position += bytes.len() as u64;
        }
        Ok(sum)
    };
    let (path, file) = store;
    let shown = checksum()?;
    file.drop_cache().map_err(|source| sync_failed(path, source))?;
    Ok(checksum()? == shown)
}
