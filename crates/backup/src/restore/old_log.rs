//! Reads one log of a surviving node after running crash recovery on it in memory. All entries count as committed.

use super::overlay::CopyOnWriteDisk;
use super::replica::{BatchCallback, STEP_BYTES};
use bytes::Bytes;
use duramen_log::batch::{BatchHeader, OpenTransaction, producer_batches};
use duramen_log::cold::{ColdFile, ColdFileReader, ColdFileStore};
use duramen_log::disk::FileCachingDisk;
use duramen_log::journal::{JournalFiles, LogKey};
use duramen_log::producers::{self, PartitionTransactionsSnapshot, ProducerTable};
use duramen_log::{Local, LocallyReadBatches, Log, LogError, LogOptions, LogView};
use duramen_model::{Offset, RaftIndex, SystemClock, Term};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of Raft entries that are read from the surviving log at a time.
const ENTRIES_MAX: u64 = 4096;
/// The sizes of the reads with which salvaging approaches damaged records.
const SALVAGE_READ_BYTES: [usize; 3] = [STEP_BYTES, 32 << 10, 1];

#[derive(Debug)]
pub(crate) struct SurvivingReplicaLog {
    pub cold: ColdFileStore,
    /// The offset range of the records that are not deleted.
    pub offsets: Range<Offset>,
    pub last_term: Term,
    pub last_index: RaftIndex,
    /// The producers whose open transactions are known to have committed.
    pub committed_producers: BTreeSet<i64>,
    /// Whether reads skip damaged records instead of failing.
    pub skips_damage: bool,
    directory: PathBuf,
    view: Arc<LogView>,
    producers: ProducerTable,
    transactions: PartitionTransactionsSnapshot,
    /// The producers and offsets of the transactions whose abort marker may be in a damaged entry.
    in_doubt: Vec<(i64, Range<Offset>)>,
    /// The offsets of the entries that `producers` lacks. They may become readable, if the failure was temporary.
    unreplayed: Vec<Range<Offset>>,
}

impl SurvivingReplicaLog {
    /// Opens the log, and runs crash recovery without changing its files. Records before offset `deleted` are ignored.
    pub fn open(
        directory: &Path,
        journal: &JournalFiles,
        key: LogKey,
        deleted: Offset,
    ) -> Result<Self, LogError> {
        let disk = Arc::new(FileCachingDisk::minimal(Arc::new(CopyOnWriteDisk::default())));
        let clock = Arc::new(SystemClock::new());
        let options = LogOptions::for_stored_log();
        let (mut log, _) = Log::open(disk.clone(), clock, directory, options, &mut |_, _| {})?;
        journal.replay_into(&mut log, key)?;
        let view = log.view();
        let last = log.last_index();
        let (mut upto, mut table) =
            producers::load_matching(&*disk, directory, log.first_index(), last)?;
        let mut in_doubt = Vec::new();
        let mut unreplayed = Vec::new();
        while upto < last {
            // A read fails only if its first entry is unreadable.
            let read = view.entries(upto.next(), ENTRIES_MAX, STEP_BYTES as u64);
            let Some(entries) = unless_damaged(read)? else {
                let PartitionTransactionsSnapshot { open, applied, .. } = table.transaction_view();
                for transaction in open.iter() {
                    let records = (transaction.producer_id, transaction.first_offset..applied);
                    if !in_doubt.contains(&records) {
                        in_doubt.push(records);
                    }
                }
                let first = view.load_end_of(upto).unwrap_or_default();
                upto = upto.next();
                unreplayed.push(first..view.load_end_of(upto).unwrap_or(view.next_offset()));
                continue;
            };
            for entry in entries {
                upto = entry.index;
                if !entry.is_data {
                    continue;
                }
                for batch in producer_batches(&entry.payload) {
                    table.apply_batch(&batch, entry.base.plus(batch.facts.relative_offset));
                }
            }
        }
        let cold = ColdFileStore::open(disk, directory)?;
        let start = cold.view().start_with(view.start()).max(deleted);
        let offsets = start..view.next_offset().max(cold.view().end()).max(start);
        Ok(Self {
            cold,
            offsets,
            last_term: log.last_term(),
            last_index: last,
            committed_producers: BTreeSet::new(),
            skips_damage: false,
            directory: directory.to_owned(),
            view,
            transactions: table.transaction_view(),
            producers: table,
            in_doubt,
            unreplayed,
        })
    }

    /// Returns the position by which Raft decides which of two logs is more up to date.
    pub fn last_entry(&self) -> (Term, RaftIndex) {
        (self.last_term, self.last_index)
    }

    /// Returns the transactions that have records in this log, but no commit or abort marker.
    pub fn open_transactions(&self) -> &[OpenTransaction] {
        &self.transactions.open
    }

    /// Returns the transaction number in a producer's last marker, or 0 if it has none.
    pub fn last_marker(&self, producer_id: i64) -> u32 {
        self.producers.transaction_state(producer_id).last_marker
    }

    /// Ignores the records before `start`.
    pub fn skip_before(&mut self, start: Offset) {
        self.offsets = self.offsets.start.max(start)..self.offsets.end.max(start);
    }

    pub fn size_bytes(&self) -> u64 {
        self.cold.view().size_bytes() + self.view.size_bytes()
    }

    /// Returns the cold files that overlap [`SurvivingReplicaLog::offsets`].
    pub fn cold_files(&self) -> Vec<ColdFile> {
        let mut files = self.cold.view().list().files.clone();
        files.retain(|file| file.end > self.offsets.start);
        files
    }

    /// Reads everything that a copy of this log would read, and returns the first error.
    pub fn verify(&self) -> Result<(), LogError> {
        for file in self.cold_files() {
            let path = self.directory.join(file.name());
            ColdFileReader::open(&CopyOnWriteDisk::default(), &path, Some(&file))?.verify()?;
        }
        let mut from = self.after_cold();
        while self.next_batches(&mut from)?.is_some() {}
        Ok(())
    }

    /// Passes all committed batches to `take`.
    pub fn read_all(&self, take: BatchCallback<'_>) -> Result<(), LogError> {
        let mut from = self.offsets.start;
        while let Some(batches) = self.next_batches(&mut from)? {
            batches.iter().try_for_each(|(_, batch)| take(batch))?;
        }
        Ok(())
    }

    fn read(&self, from: Offset, bytes: usize) -> Result<Option<LocallyReadBatches>, LogError> {
        if from >= self.offsets.end {
            return Ok(None);
        }
        Local { log: Arc::clone(&self.view), cold: self.cold.view() }.reader().read(from, bytes)
    }

    /// Reads the first intact batches at or after `from`.
    fn salvage(&self, from: Offset) -> Result<Option<LocallyReadBatches>, LogError> {
        for bytes in SALVAGE_READ_BYTES {
            if let Some(batches) = unless_damaged(self.read(from, bytes))? {
                return Ok(batches);
            }
        }
        let is_readable = |offset| unless_damaged(self.read(offset, 1)).map(|read| read.is_some());
        // An exponential search finds the end of the damage, which may be one frame or a whole file.
        let mut damaged = from;
        let mut intact = from.next();
        while !is_readable(intact)? {
            damaged = intact;
            intact = intact.plus(intact.0 - from.0);
        }
        while damaged.next() < intact {
            let middle = Offset(damaged.0.midpoint(intact.0));
            if is_readable(middle)? {
                intact = middle;
            } else {
                damaged = middle;
            }
        }
        self.read(intact, 1)
    }

    /// Returns `false` if damage hides the outcome of the batch's transaction. Fails instead unless damage is skipped.
    fn has_outcome(&self, header: &BatchHeader) -> Result<bool, LogError> {
        let holds_batch = |(producer_id, offsets): &(i64, Range<Offset>)| {
            *producer_id == header.producer_id && offsets.contains(&header.base_offset)
        };
        let is_in_doubt = header.is_transactional()
            && (self.in_doubt.iter().any(holds_batch)
                || self.unreplayed.iter().any(|entry| entry.contains(&header.base_offset)));
        if is_in_doubt && !self.skips_damage {
            let file = self.directory.display().to_string();
            let offset = header.base_offset;
            let reason = format!("the outcome of the transaction at offset {offset} is unreadable");
            return Err(LogError::FileDamaged { file, reason });
        }
        Ok(!is_in_doubt)
    }

    /// Returns the first offset that is read from the segments instead of cold files.
    pub fn after_cold(&self) -> Offset {
        self.offsets.start.max(self.cold.view().end())
    }

    /// Reads the next batches at offset `from`, and advances `from` past them. Transaction markers and the batches of
    /// aborted or open transactions are omitted. Returns `None` at the end of the log.
    pub fn next_batches(
        &self,
        from: &mut Offset,
    ) -> Result<Option<Vec<(BatchHeader, Bytes)>>, LogError> {
        let read =
            if self.skips_damage { self.salvage(*from) } else { self.read(*from, STEP_BYTES) };
        let Some(batches) = read? else { return Ok(None) };
        let PartitionTransactionsSnapshot { open, aborted, .. } = &self.transactions;
        let aborted = aborted.within(batches.offsets.clone());
        let mut kept = Vec::new();
        for read in batches.each() {
            let (header, batch) = read?;
            let own = open.binary_search_by_key(&header.producer_id, |open| open.producer_id);
            let is_open = header.is_transactional()
                && own.is_ok_and(|own| open[own].first_offset <= header.base_offset)
                && !self.committed_producers.contains(&header.producer_id);
            if !is_open
                && !header.is_control()
                && !aborted.holds(&header)
                && self.has_outcome(&header)?
            {
                kept.push((header, batch));
            }
        }
        *from = batches.offsets.end;
        Ok(Some(kept))
    }
}

/// Turns a failure to read a survivor's files into `None`, unless a retry may succeed.
pub(crate) fn unless_damaged<T>(read: Result<T, LogError>) -> Result<Option<T>, LogError> {
    match read {
        Err(error) if error.is_out_of_files() => Err(error),
        read => Ok(read.ok()),
    }
}
