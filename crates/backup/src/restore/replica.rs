//! Builds one replica of a restored node: its cold files, and a log that starts after them.

use super::RestoreError;
use super::old_log::SurvivingReplicaLog;
use super::target::io_error_at;
use bytes::Bytes;
use duramen_log::batch::{BatchBuilder, BatchLimits, ValidBatches};
use duramen_log::cold::{ColdFile, ColdFileEncoder, ColdFileReader, ColdFileStore, ColdList};
use duramen_log::disk::Disk;
use duramen_log::{Entry, EntryPayload, Log, LogError, LogOptions, ReadMode, ReadOutcome, ResetTo};
use duramen_model::{
    Clock, GroupId, Offset, RaftIndex, Record, ReplicaId, SystemClock, Term, Timestamp, TopicName,
};
use duramen_ops::data_dir::ReplicaRecord;
use duramen_runtime::replicas::files::ReplicaIdentityFile;
use duramen_runtime::replicas::uploads::write_vote;
use parking_lot::Mutex;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The number of bytes that are read at a time.
pub(super) const STEP_BYTES: usize = 1 << 20;
/// The target size of a new cold file. Each file is built in memory.
pub(crate) const FILE_BYTES: u64 = 16 << 20;
/// The target size of a Raft entry in the new log.
const ENTRY_BYTES: usize = 256 << 10;
/// The Raft index after which the new log starts. It is above 0 so that joining replicas are sent a snapshot, which is
/// how they get the cold files.
const SNAPSHOT_INDEX: RaftIndex = RaftIndex(1);

/// A callback that receives whole batches in offset order.
pub(crate) type BatchCallback<'t> = &'t mut dyn FnMut(&Bytes) -> Result<(), LogError>;

/// A callback that receives the number of bytes that are about to be copied. An error ends the copy.
pub(crate) type CopyCallback<'c> = &'c dyn Fn(u64) -> Result<(), LogError>;

/// Builds a restored replica's directory. Several threads may add cold files at once.
#[derive(Debug)]
pub(crate) struct RestoredReplicaBuilder {
    pub record: ReplicaRecord,
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    store: Arc<ColdFileStore>,
    list: Mutex<ColdList>,
    gap: OnceLock<SkippedOffsets>,
}

/// The offsets that a replica leaves unused after its restored records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SkippedOffsets {
    pub offsets: Range<Offset>,
    /// The offset after the last record. It precedes `offsets` if a transaction's marker or aborted records were last.
    pub records_end: Offset,
}

impl RestoredReplicaBuilder {
    /// Creates the replica's directory and writes its marker file. Records before `start` count as deleted.
    pub fn create(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        record: ReplicaRecord,
        start: Offset,
    ) -> Result<Self, RestoreError> {
        let mark = ReplicaIdentityFile::new(record.group, record.replica);
        mark.write(&*disk, &directory).map_err(io_error_at(&directory))?;
        let store = Arc::new(ColdFileStore::open(Arc::clone(&disk), &directory)?);
        let replica =
            Self { record, disk, directory, store, list: Mutex::default(), gap: OnceLock::new() };
        replica.extend_offsets(start..start);
        Ok(replica)
    }

    /// Like [`RestoredReplicaBuilder::create`], for a replica whose id the catalogue has not assigned yet.
    pub fn without_id(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        group: GroupId,
        topic: &TopicName,
        start: Offset,
    ) -> Result<Self, RestoreError> {
        let record = ReplicaRecord {
            group,
            topic: topic.clone(),
            partition: group.partition().map_or(0, |(_, number)| number),
            replica: ReplicaId::FIRST,
            founders: Vec::new(),
            settings: Default::default(),
        };
        Self::create(disk, directory, record, start)
    }

    /// Raises the start and end offsets to at least those of `offsets`.
    pub fn extend_offsets(&self, offsets: Range<Offset>) {
        let mut list = self.list.lock();
        list.start = list.start.max(offsets.start);
        list.end = list.end.max(offsets.end).max(list.start);
        list.compacted = list.start;
    }

    pub fn offsets(&self) -> Range<Offset> {
        let list = self.list.lock();
        list.start..list.end
    }

    pub fn size_bytes(&self) -> u64 {
        self.list.lock().size_bytes()
    }

    /// Writes a cold file whose bytes were already verified. The file is written directly under its final name, which
    /// is safe because no node uses the directory yet.
    pub fn put(&self, file: &ColdFile, bytes: &[u8]) -> Result<(), RestoreError> {
        let path = self.path_of(file);
        let handle = self.disk.create_new(&path).map_err(io_error_at(&path))?;
        handle
            .write_at(&[bytes], 0)
            .and_then(|()| handle.sync_data())
            .map_err(io_error_at(&path))?;
        self.add_to_list(file);
        Ok(())
    }

    /// Adds a file to the replica's list of cold files. The file must already be synced, and have its final name.
    pub fn add_to_list(&self, file: &ColdFile) {
        let mut list = self.list.lock();
        let place = list.files.partition_point(|other| other.base < file.base);
        list.files.insert(place, *file);
    }

    /// Returns the path of a cold file in this replica.
    pub fn path_of(&self, file: &ColdFile) -> PathBuf {
        self.directory.join(file.name())
    }

    /// Writes the encoder's content as a cold file that ends with its last batch.
    fn add(&self, encoder: ColdFileEncoder) -> Result<(), RestoreError> {
        let end = encoder.next();
        let encoded = encoder.finish(end, SystemClock::new().wall());
        encoded.map_or(Ok(()), |(file, bytes)| self.put(&file, &bytes))
    }

    /// Copies the committed records of a survivor.
    pub fn copy_records(
        &self,
        log: &SurvivingReplicaLog,
        on_copy: CopyCallback<'_>,
    ) -> Result<(), RestoreError> {
        self.extend_offsets(log.offsets.clone());
        let mut from = log.offsets.start;
        if !log.skips_damage {
            for file in log.cold_files() {
                on_copy(file.bytes)?;
                self.copy_file(&log.cold, &file)?;
            }
            from = log.after_cold();
        }
        let mut open = None::<ColdFileEncoder>;
        while let Some(batches) = log.next_batches(&mut from).map_err(|it| self.unreadable(it))? {
            on_copy(batches.iter().map(|(_, batch)| batch.len() as u64).sum())?;
            for (header, batch) in batches {
                let encoder =
                    open.get_or_insert_with(|| ColdFileEncoder::new(header.base_offset, 0));
                encoder.push(&batch).map_err(|source| self.unreadable(source))?;
            }
            if let Some(full) = open.take_if(|encoder| encoder.bytes() >= FILE_BYTES) {
                self.add(full)?;
            }
        }
        open.map_or(Ok(()), |encoder| self.add(encoder))
    }

    /// Leaves the offsets before `end` unused. The gap ends with a marker that is dated `now`, so consumers' offsets in
    /// the gap stay in range for a whole retention period.
    pub fn skip_to(&self, end: Offset, term: Term, now: Timestamp) -> Result<(), RestoreError> {
        let offsets = self.offsets().end..end;
        if offsets.is_empty() {
            return Ok(());
        }
        let records_end = self.list.lock().files.last().map_or(offsets.start, |file| file.end);
        self.gap.get_or_init(|| SkippedOffsets { offsets, records_end });
        self.extend_offsets(Offset(0)..end);
        let mut encoder = ColdFileEncoder::new(Offset(end.0 - 1), 0);
        encoder.push_end_marker(end, term, now)?;
        self.add(encoder)
    }

    /// Returns what [`RestoredReplicaBuilder::skip_to`] has skipped.
    pub fn gap(&self) -> Option<&SkippedOffsets> {
        self.gap.get()
    }

    /// Copies a cold file from another replica, and verifies all of it.
    fn copy_file(&self, from: &ColdFileStore, file: &ColdFile) -> Result<(), RestoreError> {
        let mut incoming = self.store.receive(file)?;
        while !incoming.is_complete() {
            let read = from.read_raw(&file.name(), incoming.position_bytes(), STEP_BYTES);
            incoming.write(&read.map_err(|source| self.unreadable(source))?, 0)?;
        }
        incoming.finish().map_err(|error| match error {
            LogError::Corrupt { position_bytes, reason, .. } => {
                self.unreadable(LogError::Corrupt { file: file.name(), position_bytes, reason })
            }
            other => other.into(),
        })?;
        self.list.lock().files.push(*file);
        Ok(())
    }

    /// Records that the offsets from `floor` to the replica's start are in the object store, so that a missing object
    /// counts as damage.
    pub fn expect_tiered_records(&self, floor: Offset) -> Result<(), LogError> {
        duramen_history::objects::save_floor(&*self.disk, &self.directory, floor)
    }

    /// Builds the error for a failure to read this partition from the surviving node's data directory.
    pub fn unreadable(&self, source: LogError) -> RestoreError {
        let partition = format!("{}/{}", self.record.topic, self.record.partition);
        RestoreError::Unreadable { partition, source }
    }

    /// Passes the batches of all cold files added so far to `take`.
    pub fn read(&self, take: BatchCallback<'_>) -> Result<(), LogError> {
        let list = self.list.lock().clone();
        list.files.iter().try_for_each(|file| self.read_file(file, take))
    }

    /// Completes the replica by saving its list of cold files and writing its log. The log starts after the cold files
    /// and contains `records`. Every cold file must end after the replica's start offset.
    pub fn finish(&self, term: Term, records: &[Record]) -> Result<(), RestoreError> {
        let Range { start, end } = self.offsets();
        if start < end {
            self.fill_last_offset(end, term)?;
        }
        let list = Some(self.list.lock().clone()).filter(|list| !list.is_empty());
        // Open the log before saving the list of cold files, because opening a log removes a list written by
        // `save_ahead`.
        let log = new_log(&self.disk, &self.directory)?;
        self.store.save_ahead(&list.unwrap_or_default())?;
        write_log(log, &*self.disk, &self.directory, self.record.replica, term, end, records)?;
        // Reloading removes the old version of a cold file that `fill_last_offset` has rewritten.
        Ok(self.store.reload()?)
    }

    /// Fills a gap at the end of the partition with a marker.
    fn fill_last_offset(&self, end: Offset, term: Term) -> Result<(), RestoreError> {
        let last_offset = Offset(end.0 - 1);
        let last_file = self.list.lock().files.last().copied().filter(|file| file.end == end);
        let mut encoder = ColdFileEncoder::new(last_file.map_or(last_offset, |file| file.base), 0);
        if let Some(file) = last_file {
            if self.open(&file)?.read(last_offset, end, 0, ReadMode::Blocking)?.is_some() {
                return Ok(());
            }
            self.read_file(&file, &mut |batches| encoder.push(batches))?;
            self.list.lock().files.pop();
        }
        // Use the timestamp of the preceding records, so that the marker neither delays retention nor matches a search
        // by time.
        let before = last_file.or_else(|| self.list.lock().files.last().copied());
        let time = before.map_or_else(|| SystemClock::new().wall(), |file| file.newest);
        encoder.push_end_marker(end, term, time)?;
        self.add(encoder)
    }

    fn open(&self, file: &ColdFile) -> Result<ColdFileReader, LogError> {
        ColdFileReader::open(&*self.disk, &self.path_of(file), Some(file))
    }

    fn read_file(&self, file: &ColdFile, take: BatchCallback<'_>) -> Result<(), LogError> {
        let reader = self.open(file)?;
        let mut from = file.base;
        while let Some(ReadOutcome::Chunk(chunk)) =
            reader.read(from, file.end, STEP_BYTES, ReadMode::Blocking)?
        {
            take(&chunk.batches)?;
            from = chunk.next;
        }
        Ok(())
    }
}

pub(super) fn new_log(disk: &Arc<dyn Disk>, directory: &Path) -> Result<Log, LogError> {
    let disk = Arc::clone(disk);
    let clock = Arc::new(SystemClock::new());
    Ok(Log::open(disk, clock, directory, LogOptions::default(), &mut |_, _| {})?.0)
}

/// Writes the log and the hard state of a Raft group's only voter. The log starts at `offset` and contains `records`.
pub(super) fn write_log(
    mut log: Log,
    disk: &dyn Disk,
    directory: &Path,
    me: ReplicaId,
    term: Term,
    offset: Offset,
    records: &[Record],
) -> Result<(), LogError> {
    log.reset(ResetTo { index: SNAPSHOT_INDEX, term, offset })?;
    let mut builder = BatchBuilder::new().with_limits(BatchLimits::STORED);
    for (number, record) in (1..).zip(records) {
        builder.push(record).map_err(|source| LogError::Undecodable { offset, source })?;
        if builder.estimated_bytes() >= ENTRY_BYTES || number == records.len() {
            let batches: Vec<ValidBatches> = builder.finish().into_iter().collect();
            let index = log.last_index().next();
            log.append(&[Entry { term, index, payload: EntryPayload::Data(batches) }])?;
        }
    }
    let commit = log.last_index();
    log.close()?;
    write_vote(disk, directory, me, term, commit)
}
