//! Housekeeping of an open log, which saves the producer table, removes old records and writes a checkpoint.

use super::background::Work;
use super::jobs::{Report, RetentionDone};
use super::open_log::OpenLogWithJobState;
use super::worker::LogWorkerFailure;
use crate::actors::inspection::inspect_log;
use crate::history::{LogHousekeepingOutcome, LogHousekeepingPlan, RecordRemovalConstraints};
use crate::log::cold::ColdList;
use crate::log::producers::ProducerTable;
use crate::log::{LogError, Priority, Removed};
use duramen_metadata::{coverage_point, knob};
use duramen_model::{Disposition, Offset, RaftIndex, with_causes};
use duramen_observe::Wait;
use slog::{info, warn};

/// If a service needs none of the records in its log, and there are at least this many, housekeeping also removes the
/// open segment. Otherwise the node would read those records again at each startup.
const UNNEEDED_RECORDS_MIN: u64 = 1_000;

impl OpenLogWithJobState {
    pub fn run_retention(
        &mut self,
        producers: Option<(RaftIndex, ProducerTable)>,
        plan: &LogHousekeepingPlan,
    ) -> Result<(), LogWorkerFailure> {
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let _running = self.plan.begin_background_work(Work::Checkpoint);
        self.set_wait_reason(Wait::Tend);
        // Save the producer table first, because it cannot be rebuilt from records that retention has removed.
        let mut is_table_unsaved = false;
        if let Some((upto, table)) = producers {
            let saved = self.save_producers_if_room(upto, &table);
            let saved = self.unless_fatal(saved, "failed to save the producer table")?;
            is_table_unsaved = saved != Some(true);
        }
        if plan.discards_copies {
            let discarded = self.cold.store.discard_copies(&ColdList::default());
            self.unless_fatal(discarded, "copies of cold files stay on disk")?;
        }
        let mut done = LogHousekeepingOutcome::default();
        if let Some(removal) = plan.removal
            && !self.cold.is_held()
        {
            done.retention_target = self.remove_old(removal)?;
        } else {
            done.is_held_by_backup = true;
        }
        if self.log.needs_journal() {
            inspect_log(&self.log);
            // Sync entries that are durable only in the journal, because a checkpoint covers only synced segments.
            self.log.release_copies()?;
        }
        if self.log.space().has_room(Priority::Upkeep) {
            let written = self.log.checkpoint();
            self.unless_fatal(written, "no checkpoint written")?;
        }
        if !done.is_held_by_backup {
            self.prepare_compaction(plan, &mut done)?;
        }
        inspect_log(&self.log);
        let first_index = self.log.first_index();
        self.worker
            .reports
            .log
            .complete(Report::RetentionDone(RetentionDone { first_index, is_table_unsaved }, done));
        Ok(())
    }

    /// Removes old records. A tiered replica keeps expired records until the object store has them, so for such a
    /// replica this returns the offset up to which retention wants to remove records.
    fn remove_old(
        &mut self,
        mut removal: RecordRemovalConstraints,
    ) -> Result<Option<Offset>, LogError> {
        // When disk space is short, apply the retention limits even if they may be out of date. A node with a full disk
        // may be unable to learn newer settings until retention has made room.
        removal.applies_limits = removal.applies_limits || self.is_short_of_space();
        // Do not apply the limits if a newer configuration is waiting, because it may have raised them. Housekeeping
        // runs again once the log has adopted that configuration.
        removal.applies_limits = removal.applies_limits && self.plan.is_newest(&self.config);
        let published = &self.plan.published;
        let committed = published.removable();
        self.log.keep_after(published.committed_index());
        let needed_from = published.needed_from();
        let deleted = published.deleted_before();
        let mut wanted = self.trim_cold(deleted.max(needed_from).min(committed), removal)?;
        if deleted > self.log.view().start() {
            coverage_point!("retention.releasing-deleted-records");
            let released = self.log.release(deleted.min(committed));
            self.unless_fatal(released, "deleted records stay on disk")?;
        }
        let start = self.log.view().start();
        let end = self.log.view().next_offset();
        let records_min = knob!("retention.unneeded-records", UNNEEDED_RECORDS_MIN, [5, 50]);
        if needed_from.min(committed) == end && end.0 - start.0 >= records_min {
            let closed = self.log.close_segment();
            self.unless_fatal(closed, "records that no service needs stay on disk")?;
        }
        // Avoid `Log::retain` if there are cold files, because it would leave a gap between them and the segments.
        let has_cold = removal.is_compacting || !self.cold.store.view().is_empty();
        let retained = match needed_from.min(committed) {
            _ if has_cold => self.release_to_cold(committed),
            Offset(0) if removal.applies_limits => {
                self.retain_segments(committed, removal.uploaded_before, &mut wanted)
            }
            needed_from => self.log.release(needed_from),
        };
        let removed = self.unless_fatal(retained, "retention removed nothing")?;
        // Wake the readers, because the log start offset may have advanced.
        self.plan.published.readers().changed();
        // Removed segments are not reported if there are cold files, because readers still find the records there.
        let removed = if self.cold.store.view().is_empty() { removed } else { None };
        if let Some(unjudged) = removed.map(|removed| removed.unjudged).filter(|count| *count > 0) {
            warn!(self.plan.logger, "the age of segments cannot be read"; "segments" => unjudged);
        }
        if let Some(removed) = removed.filter(|removed| removed.segments > 0) {
            let metrics = &self.plan.metrics;
            metrics.retired_segments.add(u64::from(removed.segments));
            metrics.retired_bytes.add(removed.bytes);
            info!(self.plan.logger, "retention removed segments"; "segments" => removed.segments,
                "bytes" => removed.bytes, "log_start" => self.log.view().start().0);
        }
        Ok(wanted)
    }

    /// Returns whether the free disk space is at most twice the reserve. At the same threshold, a running backup stops
    /// suspending the removal of records.
    fn is_short_of_space(&self) -> bool {
        let free_bytes_min = self.plan.options.reserve_free_bytes.saturating_mul(2);
        self.plan.disk.free_bytes(&self.plan.directory).is_ok_and(|free| free <= free_bytes_min)
    }

    /// Removes the segments that exceed the retention limits. A tiered replica removes only records before `granted`,
    /// which the object store is known to have. It sets `wanted` to the offset at which the expired records end.
    fn retain_segments(
        &mut self,
        committed: Offset,
        granted: Option<Offset>,
        wanted: &mut Option<Offset>,
    ) -> Result<Removed, LogError> {
        let Some(granted) = granted else { return self.log.retain(committed) };
        if self.plan.excess().is_some_and(|excess| excess.closes_for_store) {
            self.log.roll_if_space_allows()?;
        }
        let removed = self.log.retain(committed.min(granted))?;
        *wanted = Some(self.log.expired_end(committed));
        Ok(removed)
    }

    /// Tolerates a non-fatal error of a housekeeping step, which the next housekeeping run retries. Such an error is
    /// logged with `message` and becomes `Ok(None)`. Fatal errors are returned.
    pub fn unless_fatal<T>(
        &self,
        outcome: Result<T, LogError>,
        message: &str,
    ) -> Result<Option<T>, LogError> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.disposition() == Disposition::TellCaller => {
                warn!(self.plan.logger, "{message}"; "error" => with_causes(&error));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
