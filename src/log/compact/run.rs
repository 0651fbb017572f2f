//! A compaction run, which proceeds in steps.

use super::by_key::KeyCompactionState;
use super::convert::convert;
use super::source::{CompactionBatchScanner, CompactionStopReason};
use super::{CompactionMode, TopicCompactionRules};
use crate::batch::BatchHeader;
use crate::cold::{Change, ColdFileStore, ColdList, FinishedColdFile, is_older};
use crate::{LocalRecordReader, LogError, LogView};
use duramen_model::{Offset, Timestamp};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// A compaction run, which moves one replica's records below a target offset into cold files. Any thread may execute
/// the run.
pub struct CompactionRun {
    log: Arc<LogView>,
    cold: Arc<ColdFileStore>,
    rules: TopicCompactionRules,
    until: Offset,
    /// The offset from which all tombstones are kept.
    keep_tombstones_from: Offset,
    /// The generation and list of cold files that the next step expects to find. If it finds others, the compaction run
    /// ends as superseded.
    expected: Option<(u64, ColdList)>,
    round: Option<KeyCompactionState>,
    rounds: u32,
    progress: CompactionRunProgress,
}

/// The result of one step of a compaction run.
#[derive(Debug)]
pub enum CompactionStepOutcome {
    /// The step produced a change to the list of cold files. The caller must apply it with [`ColdFileStore::switch`] before
    /// running the next step.
    Switch(Change),
    /// The run has reached its target offset.
    Finished,
    /// The caller cancelled the run.
    Cancelled,
    /// The compaction run is out of date and has stopped. Either other code changed the list of cold files or the log's
    /// start offset, or the caller did not apply the previous step's change.
    Superseded,
}

/// The progress of a compaction run, in bytes read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompactionRunProgress {
    /// The bytes read so far.
    pub done_bytes: u64,
    /// An estimate of the total bytes to read, never below `done_bytes`. It grows if the key map fills up and
    /// compaction needs another round.
    pub total_bytes: u64,
}

/// A compacted range of offsets, and the file that holds its remaining records.
pub(super) struct RewrittenOffsetRange {
    pub offsets: Range<Offset>,
    pub added: Option<FinishedColdFile>,
    pub read_bytes: u64,
    pub read_records: u64,
}

/// A new list of cold files, and the file that it adds.
type NextColdList = Option<(ColdList, Option<FinishedColdFile>)>;

impl CompactionRun {
    /// Creates a compaction run for the records below `until`, without touching the disk. Those records must be in
    /// sealed segments and below the last stable offset, which [`super::CompactionBacklogSizes::until`] guarantees.
    pub fn new(
        log: Arc<LogView>,
        cold: Arc<ColdFileStore>,
        rules: TopicCompactionRules,
        until: Offset,
    ) -> Self {
        let progress = CompactionRunProgress::default();
        let keep_tombstones_from = Offset(u64::MAX);
        Self {
            log,
            cold,
            rules,
            until,
            keep_tombstones_from,
            expected: None,
            round: None,
            rounds: 0,
            progress,
        }
    }

    /// Keeps the tombstones from `offset` on, however old they are, because another replica may still have the records
    /// that they delete.
    #[must_use]
    pub fn keeping_tombstones_from(self, offset: Offset) -> Self {
        Self { keep_tombstones_from: offset, ..self }
    }

    /// Executes the next step of the compaction run, which writes at most one cold file. Blocks on disk I/O. Any result
    /// other than [`CompactionStepOutcome::Switch`] ends the run, and leaves no temporary file behind.
    ///
    /// # Arguments
    /// - `is_aborted`: returns whether a batch belongs to an aborted transaction. It is never called for markers.
    /// - `should_continue`: called before each read. Returning false cancels the run.
    ///
    /// # Errors
    /// [`LogError::DiskFull`], and the errors of reads and writes. The replica is unchanged.
    pub fn step(
        &mut self,
        now: Timestamp,
        is_aborted: &dyn Fn(&BatchHeader) -> bool,
        should_continue: &mut dyn FnMut(CompactionRunProgress) -> bool,
    ) -> Result<CompactionStepOutcome, LogError> {
        let log = self.log.clone();
        let view = self.cold.view();
        let is_first = self.expected.is_none();
        if self
            .expected
            .as_ref()
            .is_some_and(|(generation, list)| *generation != view.generation || list != view.list())
        {
            return Ok(CompactionStepOutcome::Superseded);
        }
        let mut list = view.list().clone();
        let log_start = log.start();
        if list.end < log_start {
            if !list.files.is_empty() {
                let reason = format!("it ends at {}, but the log starts at {log_start}", list.end);
                let file = log.directory.join("cold").display().to_string();
                return Err(LogError::FileDamaged { file, reason });
            }
            if !is_first {
                return Ok(CompactionStepOutcome::Superseded);
            }
            list.remove_before(log_start);
        }
        let progress = self.progress;
        let records = LocalRecordReader { log: &log, cold: &view };
        let mut source = CompactionBatchScanner { records, is_aborted, should_continue, progress };
        let next = match self.rules.mode {
            CompactionMode::ByKey => self.next_by_key(&mut source, list, now),
            CompactionMode::Rows { .. } | CompactionMode::DropAborted => {
                self.next_converted(&mut source, list, now)
            }
        };
        self.progress = source.progress;
        match next {
            Ok(Some((mut list, added))) => {
                list.compacted_at = Some(now);
                self.expected = Some((view.generation + 1, list.clone()));
                Ok(CompactionStepOutcome::Switch(Change::new(&view, list, added)))
            }
            Ok(None) => Ok(CompactionStepOutcome::Finished),
            Err(CompactionStopReason::Cancelled) => Ok(CompactionStepOutcome::Cancelled),
            Err(CompactionStopReason::Failed(LogError::OffsetOutOfRange { .. })) => {
                Ok(CompactionStepOutcome::Superseded)
            }
            Err(_) if self.cold.view().generation != view.generation => {
                Ok(CompactionStepOutcome::Superseded)
            }
            Err(CompactionStopReason::Failed(error)) => Err(error),
        }
    }

    fn next_converted(
        &self,
        source: &mut CompactionBatchScanner<'_>,
        list: ColdList,
        now: Timestamp,
    ) -> Result<NextColdList, CompactionStopReason> {
        let range = list.end..self.until;
        if range.is_empty() {
            return Ok(None);
        }
        source.progress.total_bytes =
            source.progress.done_bytes + source.records.log_bytes(range.clone());
        let writer = self.cold.writer(range.start, self.rules.writer_limits());
        let rewritten = convert(source, writer, &self.rules, range, now)?;
        Ok((!rewritten.offsets.is_empty()).then(|| rewritten.apply(list)))
    }

    fn next_by_key(
        &mut self,
        source: &mut CompactionBatchScanner<'_>,
        mut list: ColdList,
        now: Timestamp,
    ) -> Result<NextColdList, CompactionStopReason> {
        if let Some(age) = self.rules.retention_age_max
            && self.expected.is_none()
        {
            // Advance the start offset only to the end of the last expired batch, not across an offset gap that follows
            // it. A consumer positioned in that gap has missed nothing, so its offset must stay in range.
            let mut start = list.start;
            source.scan(list.start..self.until, &mut |header, _| {
                let is_old = header.newest() >= Timestamp(0) && is_older(header.newest(), age, now);
                start = if is_old { header.next_offset() } else { start };
                Ok(is_old)
            })?;
            if start > list.start {
                list.remove_before(start);
                return Ok(Some((list, None)));
            }
        }
        loop {
            let mut round = match self.round.take() {
                Some(round) => round,
                None if self.rounds > 0 && list.compacted >= self.until => return Ok(None),
                None => {
                    let to_read =
                        list.size_bytes() + 2 * source.records.log_bytes(list.end..self.until);
                    source.progress.total_bytes = source.progress.done_bytes + to_read;
                    let round = KeyCompactionState::begin(
                        source,
                        &list,
                        &self.rules,
                        self.until,
                        self.keep_tombstones_from,
                        now,
                    )?;
                    if round.is_idle() {
                        self.until = list.compacted;
                    }
                    self.rounds += 1;
                    round
                }
            };
            let before = list.clone();
            if let Some(rewritten) =
                round.advance(source, &self.cold, &mut list, &self.rules, now)?
            {
                self.round = Some(round);
                return Ok(Some(rewritten.apply(list)));
            }
            if list != before {
                return Ok(Some((list, None)));
            }
        }
    }
}

impl RewrittenOffsetRange {
    /// Updates `list` so that the new file replaces the cold files that held the rewritten offsets.
    fn apply(self, mut list: ColdList) -> (ColdList, Option<FinishedColdFile>) {
        let file = self.added.as_ref().map(|added| added.file);
        let first = list.files.partition_point(|old| old.end <= self.offsets.start);
        let last = list.files.partition_point(|old| old.base < self.offsets.end);
        list.files.splice(first..last, file);
        list.end = list.end.max(self.offsets.end);
        let (bytes, records) = file.map_or((0, 0), |file| (file.bytes, file.records));
        let bytes = self.read_bytes.saturating_sub(bytes);
        let records = self.read_records - records;
        list.reclaimed_bytes = list.reclaimed_bytes.saturating_add(bytes);
        list.removed_records = list.removed_records.saturating_add(records);
        (list, self.added)
    }
}

impl fmt::Debug for CompactionRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "CompactionRun({:?} until {}, round {})",
            self.rules.mode, self.until, self.rounds
        )
    }
}
