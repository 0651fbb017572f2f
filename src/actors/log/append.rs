//! Executes an append for the raft actor. It saves the Raft hard state, resets the log if a snapshot is installed, and
//! writes the entries, in that order. It then makes the writes durable and reports the result.

use super::background::Work;
use super::flush_metrics::FlushMeasurement;
use super::jobs::{Report, WRITE_JOB};
use super::open_log::OpenLogWithJobState;
use super::plan::CounterIncrementGuard;
use super::pool::PoolThreadHandle;
use super::worker::LogWorkerFailure;
use super::{Append, RunRetention, SnapshotToInstall, bytes_of};
use crate::inspection::inspect_log;
use crate::partition::facts::SLOW_FLUSH;
use crate::raft::{AppendRejection, AppendResult, FlushOutcome, Persisted};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::{coverage_point, knob};
use duramen_log::compact::CompactionMode;
use duramen_log::{Appended, Entry, LogError, Synced, Written, loss_marker, producers};
use duramen_model::{Disposition, Durability, RaftIndex, with_causes};
use duramen_observe::{Mail, Wait};
use duramen_raft::HardState;
use slog::{info, warn};
use std::time::Duration;

/// The minimum interval between log messages about slow flushes.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The size from which an append counts as bulk data, whose write may block even without a sync.
const LARGE_APPEND_BYTES: u64 = 256 << 10;
/// A log that has grown by this much runs its housekeeping without waiting for the periodic reminder. Housekeeping writes
/// a checkpoint, which limits how much recovery must read after a crash under a bulk load.
const HOUSEKEEPING_AFTER_BYTES: u64 = 128 << 20;

/// An append whose result has not been reported to the raft actor yet.
pub(super) struct PendingAppend {
    number: u64,
    measurement: FlushMeasurement,
    /// A guard that includes this append in the node's count of pending appends that could use the journal. That count
    /// decides whether the journal is worth using.
    pending_guard: Option<CounterIncrementGuard>,
}

/// An append whose entries are in the log, but are not durable until the journal's next group commit (sync round).
pub(super) struct AppendAwaitingJournalSync(PendingAppend, Appended);

impl OpenLogWithJobState {
    /// Executes an append, and reports the result to the raft actor. If `pending_guard` is set, the append may use the
    /// journal. It then waits in `self.staged` for the journal's next sync round, and `finish_staged` reports it.
    pub(super) fn append(
        &mut self,
        job: Append,
        queued_at: Duration,
        pending_guard: Option<CounterIncrementGuard>,
        slot: &mut PoolThreadHandle<'_>,
    ) -> Result<(), LogWorkerFailure> {
        let Append { number, hard_state, install, entries, traces } = job;
        let durability = self.durability_of(&entries);
        let bytes = bytes_of(&entries);
        let is_small = hard_state.is_none() && install.is_none() && bytes < LARGE_APPEND_BYTES;
        let wants_journal = is_small
            && durability == Durability::Fsync
            && pending_guard.is_some()
            && self.plan.io_pool.rounds.takes(bytes)
            && self.plan.io_pool.rounds.is_worthwhile();
        if !is_small || durability == Durability::Fsync && !wants_journal {
            slot.may_block();
        }
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let measurement =
            FlushMeasurement::begin(self.plan.clock.monotonic(), &entries, traces, queued_at);
        let append = PendingAppend { number, measurement, pending_guard };
        let reset_to = install.as_ref().map(|install| install.start.index);
        let appended =
            match self.write(hard_state.as_deref(), install, &entries, wants_journal, slot) {
                Ok(Some(appended)) => appended,
                Ok(None) => {
                    let nothing =
                        AppendResult { durability: self.config.durability, entries: Vec::new() };
                    return self.report(append, Ok(nothing));
                }
                // The log has already been reset for a snapshot, so treat the error as fatal. Merely rejecting the append
                // would make the raft actor assume that the old log is intact.
                Err(error) if reset_to == Some(self.log.last_index()) => return Err(error.into()),
                Err(error) => return self.report(append, Err(error)),
            };
        self.remove_loss_marker(slot);
        let is_staged = wants_journal && self.log.stage(&entries);
        self.note_append(&append, &appended, is_staged);
        if durability < Durability::Fsync {
            let receipt = ConfirmedAppendDurability::weaker(self.log.written(), durability);
            return self.finish(append, appended, Ok(receipt));
        }
        if is_injected(InjectedBug::FollowerNotSynced) && self.plan.published.leads().is_none() {
            return self.finish(append, appended, Ok(ConfirmedAppendDurability { durability }));
        }
        self.set_wait_reason(Wait::Sync);
        if is_staged {
            self.staged = Some(AppendAwaitingJournalSync(append, appended));
            return Ok(());
        }
        slot.may_block();
        let receipt = self.log.sync().map(ConfirmedAppendDurability::from);
        let appended_bytes = appended.bytes;
        self.finish(append, appended, receipt)?;
        if !is_small && !self.expects_reads() {
            self.log.drop_behind(appended_bytes);
        }
        Ok(())
    }

    /// Executes a [plain](Append::is_plain) append without any I/O, and leaves it in `self.staged`. Gives the append
    /// back if it needs [`OpenLogWithJobState::append`].
    pub(super) fn try_append_in_memory(
        &mut self,
        job: Append,
        queued_at: Duration,
        pending_guard: CounterIncrementGuard,
    ) -> Result<Option<Append>, LogWorkerFailure> {
        if !self.plan.io_pool.rounds.takes(bytes_of(&job.entries)) {
            return Ok(Some(job));
        }
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let Some(appended) = self.log.try_append_to_tail(&job.entries) else {
            return Ok(Some(job));
        };
        let appended = appended?;
        let Append { number, entries, traces, .. } = job;
        // The flush includes any wait for the previous round, as it does for an append that is staged at once.
        let measurement = FlushMeasurement::begin(queued_at, &entries, traces, queued_at);
        let append = PendingAppend { number, measurement, pending_guard: Some(pending_guard) };
        // If the journal declines the entries, another thread syncs the segment once the round has ended.
        let is_staged = self.log.stage(&entries);
        coverage_point!("journal.round-append");
        coverage_point!("journal.round-append-declined", !is_staged);
        self.note_append(&append, &appended, is_staged);
        self.set_wait_reason(Wait::Sync);
        self.staged = Some(AppendAwaitingJournalSync(append, appended));
        Ok(None)
    }

    /// Returns whether the next plain append needs neither the log actor nor a record in its message history.
    fn may_skip_actor(&mut self, watch_epoch: u64) -> bool {
        let is_ordinary = self.config.durability == Durability::Fsync
            && !self.has_loss_marker
            && self.plan.is_newest(&self.config)
            && !is_injected(InjectedBug::FollowerNotSynced);
        is_ordinary && !self.is_watched(watch_epoch)
    }

    /// Returns whether a tap, the message log or an injected fault names this log's appends.
    fn is_watched(&mut self, epoch: u64) -> bool {
        if self.unwatched_in != Some(epoch)
            && !self.worker.recorder.is_watched(WRITE_JOB)
            && !self.worker.env.recorder().is_watched(Append::NAME)
        {
            self.unwatched_in = Some(epoch);
        }
        self.unwatched_in != Some(epoch)
    }

    /// Counts an append, and decides whether the next one may join its shard's round.
    fn note_append(&mut self, append: &PendingAppend, appended: &Appended, is_staged: bool) {
        self.plan.published.set_shares_syncs(is_staged);
        let watch_epoch = self.worker.recorder.watch_epoch();
        if is_staged && self.may_skip_actor(watch_epoch) {
            let bytes_max = self.plan.io_pool.rounds.in_memory_bytes_max();
            self.plan.published.allow_rounds(bytes_max, watch_epoch);
        } else {
            self.plan.published.leave_rounds();
        }
        self.plan.metrics.appended_bytes.add(appended.bytes);
        self.plan.io_pool.appended_bytes.add(appended.bytes);
        if append.measurement.has_records() {
            self.mark_used();
        }
        self.bytes_since_housekeeping += appended.bytes;
        let enough_bytes = knob!("log.housekeeping-bytes", HOUSEKEEPING_AFTER_BYTES, [256 << 10]);
        if self.bytes_since_housekeeping >= enough_bytes {
            self.bytes_since_housekeeping = 0;
            self.worker.reports.log.complete(RunRetention);
        }
    }

    /// Removes the loss marker after an append at the level `fsync`. A leader sends only entries beyond those that it
    /// counts as acknowledged, so a log that accepts them lacks none of those.
    fn remove_loss_marker(&mut self, slot: &mut PoolThreadHandle<'_>) {
        if self.has_loss_marker && self.config.durability == Durability::Fsync {
            slot.may_block();
            loss_marker::remove(&*self.plan.disk, &self.plan.directory);
            self.has_loss_marker = false;
        }
    }

    /// Returns whether consumers, peers or compaction are likely to read this replica's new records.
    fn expects_reads(&self) -> bool {
        let published = &self.plan.published;
        let is_compacted = self.config.rules.mode != CompactionMode::DropAborted;
        published.leads().is_some() || published.readers().count() > 0 || is_compacted
    }

    /// Completes the append that was waiting for a journal sync round, and reports its result to the raft actor. This
    /// blocks on the disk only if that round has failed.
    pub fn finish_staged(&mut self) -> Result<(), LogWorkerFailure> {
        let Some(AppendAwaitingJournalSync(append, appended)) = self.staged.take() else {
            return Ok(());
        };
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let receipt = self.log.sync_staged().map(ConfirmedAppendDurability::from);
        self.finish(append, appended, receipt)
    }

    pub fn staged_bytes(&self) -> u64 {
        self.staged.as_ref().map_or(0, |AppendAwaitingJournalSync(_, appended)| appended.bytes)
    }

    /// Writes the hard state, installs the snapshot and appends the entries. Returns `None` if there are no entries.
    fn write(
        &mut self,
        hard_state: Option<&HardState>,
        install: Option<Box<SnapshotToInstall>>,
        entries: &[Entry],
        wants_journal: bool,
        slot: &mut PoolThreadHandle<'_>,
    ) -> Result<Option<Appended>, LogError> {
        self.set_wait_reason(Wait::Write);
        if let Some(state) = hard_state {
            self.write_hard_state(state.clone())?;
            coverage_point!("membership.change-saved", !state.pending.is_empty());
        }
        if let Some(SnapshotToInstall { start, producers, cold, is_copying }) =
            install.map(|install| *install)
        {
            let disk = self.plan.disk.as_ref();
            producers::save_ahead(disk, &self.plan.directory, start.index, &producers)?;
            self.reset_with_cold(start, &cold, is_copying)?;
            self.publish_installed(&producers, start.offset);
            self.plan.published.commit(start.offset);
            inspect_log(&self.log);
        }
        let Some(first) = entries.first() else { return Ok(None) };
        if first.index <= self.log.last_index() {
            info!(self.plan.logger, "replacing uncommitted entries";
                "first" => first.index.0, "last" => self.log.last_index().0);
            self.log.truncate_after(RaftIndex(first.index.0 - 1))?;
            inspect_log(&self.log);
        }
        let rolls = self.log.count_fitting_entries(entries) < entries.len();
        if rolls {
            // A roll takes several syncs, and the partitions of an evenly loaded topic all roll at about the same time.
            slot.may_block();
        }
        let _running = rolls.then(|| self.plan.begin_background_work(Work::NewSegment));
        let appended = self.append_entries(entries, wants_journal);
        if rolls || appended.is_err() {
            inspect_log(&self.log);
        }
        if rolls && self.config.tier.is_some() {
            self.worker.reports.log.complete(Report::SegmentClosed);
        }
        appended.map(Some)
    }

    fn finish(
        &mut self,
        append: PendingAppend,
        appended: Appended,
        receipt: Result<ConfirmedAppendDurability, LogError>,
    ) -> Result<(), LogWorkerFailure> {
        let outcome = receipt.map(|ConfirmedAppendDurability { durability }| {
            if durability == Durability::Interval {
                self.dirty_since.get_or_insert_with(|| self.plan.clock.monotonic());
            }
            self.plan.published.count_flush();
            self.log_if_slow(append.measurement.started_at, appended.bytes);
            AppendResult { durability, entries: appended.placed }
        });
        self.report(append, outcome)
    }

    /// Reports the outcome of an append to the raft actor. The caller must have entered the log's write fence.
    fn report(
        &self,
        PendingAppend { number, measurement, pending_guard }: PendingAppend,
        outcome: Result<AppendResult, LogError>,
    ) -> Result<(), LogWorkerFailure> {
        // Stop counting this append as pending before reporting it. Otherwise it could overlap with this log's next
        // append, and the node would wrongly conclude that several logs are busy.
        drop(pending_guard);
        measurement.end(&self.plan, self.config.durability, &outcome);
        let outcome = match outcome {
            Ok(kept) => Ok(kept),
            // None of the entries was stored. The raft actor decides how to respond to its clients.
            Err(error) if error.disposition() == Disposition::TellCaller => {
                Err(to_append_rejection(&error))
            }
            Err(error) => return Err(error.into()),
        };
        self.worker.reports.to_raft(Persisted(FlushOutcome { number, outcome }));
        Ok(())
    }

    /// Logs a message if the flush that began at `started_at` was slow. At most one message is logged per second.
    pub fn log_if_slow(&mut self, started_at: Duration, bytes: u64) {
        let now = self.plan.clock.monotonic();
        let took = now.saturating_sub(started_at);
        if took >= SLOW_FLUSH && self.last_slow_logged.take(now, LOG_INTERVAL) {
            warn!(self.plan.logger, "slow flush"; "elapsed_us" => took.as_micros() as u64,
                "bytes" => bytes);
        }
    }
}

fn to_append_rejection(error: &LogError) -> AppendRejection {
    let needed_bytes = match error {
        LogError::DiskFull { needed_bytes, .. } => Some(*needed_bytes),
        _ => None,
    };
    AppendRejection { reason: with_causes(error), needed_bytes }
}

/// Proof of the durability level that the log has reached for an append. An [`AppendResult`] with entries can be built
/// only from a receipt, so that it cannot claim more durability than the log has confirmed.
struct ConfirmedAppendDurability {
    durability: Durability,
}

impl From<Synced> for ConfirmedAppendDurability {
    fn from(_: Synced) -> Self {
        Self { durability: Durability::Fsync }
    }
}

impl ConfirmedAppendDurability {
    fn weaker(_: Written, durability: Durability) -> Self {
        assert!(durability < Durability::Fsync, "fsync durability requires a synced log");
        Self { durability }
    }
}
