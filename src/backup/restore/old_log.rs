//! Reads one log of a surviving node after running crash recovery on it in memory. All entries count as committed.

use super::overlay::CopyOnWriteDisk;
use super::replica::{BatchCallback, STEP_BYTES};
use crate::log::batch::{BatchHeader, producer_batches};
use crate::log::cold::{ColdFile, ColdFileStore};
use crate::log::disk::FileCachingDisk;
use crate::log::journal::{JournalFiles, LogKey};
use crate::log::producers::{self, PartitionTransactionsSnapshot};
use crate::log::{Local, Log, LogError, LogOptions, LogView};
use bytes::Bytes;
use duramen_model::{Offset, SystemClock, Term};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The size of the largest log frame that a node can write under any settings.
const FRAME_BYTES_MAX: u64 = 1 << 30;
/// The maximum number of Raft entries that are read from the surviving log at a time.
const ENTRIES_MAX: u64 = 4096;

#[derive(Debug)]
pub(super) struct SurvivingReplicaLog {
    pub cold: ColdFileStore,
    /// The offset range of the records that are not deleted.
    pub offsets: Range<Offset>,
    pub last_term: Term,
    view: Arc<LogView>,
    transactions: PartitionTransactionsSnapshot,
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
        let options = LogOptions {
            segment_bytes_max: FRAME_BYTES_MAX,
            frame_bytes_max: FRAME_BYTES_MAX,
            zero_ahead_bytes: 0,
            ..LogOptions::default()
        };
        let (mut log, _) = Log::open(disk.clone(), clock, directory, options, &mut |_, _| {})?;
        journal.replay_into(&mut log, key)?;
        let view = log.view();
        let last = log.last_index();
        let (mut upto, mut table) =
            producers::load_matching(&*disk, directory, log.first_index(), last)?;
        while upto < last {
            for entry in view.entries(upto.next(), ENTRIES_MAX, STEP_BYTES as u64)? {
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
        let last_term = log.last_term();
        let transactions = table.transaction_view();
        Ok(Self { cold, offsets, last_term, view, transactions })
    }

    /// Returns the number of transactions that have records in this log, but no commit or abort marker.
    pub fn open_transactions(&self) -> usize {
        self.transactions.open.len()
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

    /// Passes all records to `take`, starting with those in cold files.
    pub fn read_all(&self, take: BatchCallback<'_>) -> Result<(), LogError> {
        let mut from = self.offsets.start;
        let end = self.cold.view().end();
        while from < end
            && let Some(batches) = self.local().reader().read(from, STEP_BYTES)?
        {
            take(&batches.bytes)?;
            from = batches.offsets.end;
        }
        let mut from = self.after_cold();
        while let Some(batches) = self.next_batches(&mut from)? {
            batches.iter().try_for_each(|(_, batch)| take(batch))?;
        }
        Ok(())
    }

    fn local(&self) -> Local {
        Local { log: Arc::clone(&self.view), cold: self.cold.view() }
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
        if *from >= self.view.next_offset() {
            return Ok(None);
        }
        let Some(batches) = self.local().reader().read(*from, STEP_BYTES)? else { return Ok(None) };
        let PartitionTransactionsSnapshot { open, aborted, .. } = &self.transactions;
        let aborted = aborted.within(batches.offsets.clone());
        let mut kept = Vec::new();
        for read in batches.each() {
            let (header, batch) = read?;
            let own = open.binary_search_by_key(&header.producer_id, |open| open.producer_id);
            let is_open = header.is_transactional()
                && own.is_ok_and(|own| open[own].first_offset <= header.base_offset);
            if !is_open && !header.is_control() && !aborted.holds(&header) {
                kept.push((header, batch));
            }
        }
        *from = batches.offsets.end;
        Ok(Some(kept))
    }
}
