//! The second half of a housekeeping run, which removes old records. It follows a checkpoint, because the producer
//! table cannot be rebuilt from records that have been removed.

use super::background::Work;
use super::jobs::{Report, RetentionDone};
use super::open_log::OpenLogWithJobState;
use super::worker::LogWorkerFailure;
use crate::inspection::inspect_log;
use duramen_history::{LogHousekeepingOutcome, LogHousekeepingPlan, RecordRemovalConstraints};
use duramen_hooks::{coverage_point, knob};
use duramen_log::cold::ColdList;
use duramen_log::{LogError, Priority, Removed, RetentionInputs};
use duramen_model::{Disposition, Offset, with_causes};
use duramen_observe::Wait;
use slog::{info, warn};
use std::sync::Arc;

/// If a service needs none of the records in its log, and there are at least this many, housekeeping also removes the
/// open segment. Otherwise the node would read those records again at each startup.
const UNNEEDED_RECORDS_MIN: u64 = 1_000;

impl OpenLogWithJobState {
    pub fn run_retention(&mut self, plan: &LogHousekeepingPlan) -> Result<(), LogWorkerFailure> {
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let _running = self.plan.begin_background_work(Work::Checkpoint);
        self.set_wait_reason(Wait::Tend);
        let is_table_unsaved = self.finish_checkpoint()?;
        if plan.discards_copies {
            let discarded = self.cold.store.discard_copies(&ColdList::default());
            self.unless_fatal(discarded, "copies of cold files stay on disk")?;
        }
        let mut done = LogHousekeepingOutcome::default();
        if let Some(removal) = plan.removal
            && !self.cold.is_held()
        {
            self.log.defer_removals();
            let target = self.remove_old(removal);
            self.begin_deferred_removals();
            done.retention_target = target?;
            done.closing_times.clone_from(&self.closing_times);
        } else {
            done.is_held_by_backup = true;
        }
        if self.log.space().has_room(Priority::Upkeep) {
            // Retention may have rebuilt time indexes.
            let repaired = self.log.repair_indexes();
            self.unless_fatal(repaired, "indexes were not repaired")?;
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

    /// Deletes the remaining files of a large removal beside the log's jobs.
    fn begin_deferred_removals(&mut self) {
        let segments = self.log.take_deferred_removal();
        if segments.is_none() && !self.cold.store.has_deferred_removals() {
            return;
        }
        let cold = Arc::clone(&self.cold.store);
        self.run_in_background(Work::Checkpoint, move |worker| {
            let is_wanted = || !worker.reports.is_actor_stopped();
            cold.run_deferred_removals(is_wanted)?;
            segments.map_or(Ok(()), |segments| segments.run(is_wanted))
        });
    }

    /// Removes old records. Retention keeps them until the object store has them, or until their removal is approved.
    /// Returns the offset up to which it wants to remove more.
    fn remove_old(
        &mut self,
        removal: RecordRemovalConstraints,
    ) -> Result<Option<Offset>, LogError> {
        let (inputs, granted) = self.retention_inputs(removal);
        let published = &self.plan.published;
        let committed = published.removable();
        self.log.keep_after(self.removable_index());
        let needed_from = published.needed_from();
        let deleted = published.deleted_before();
        let mut wanted = None;
        if !removal.keeps_list && !self.cold.store.view().is_empty() {
            self.delete_cold(deleted.max(needed_from).min(committed))?;
            if !removal.is_compacting {
                wanted = Some(self.retain_cold(inputs, granted)?);
            }
        }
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
            Offset(0) => self.retain_segments(inputs, committed, granted, &mut wanted),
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
        let start = self.cold.store.view().start_with(self.log.view().start());
        Ok(wanted.filter(|wanted| *wanted > start || self.config.tier.is_some()))
    }

    /// Returns what retention goes by, and the offset below which it may remove records now.
    fn retention_inputs(&mut self, removal: RecordRemovalConstraints) -> (RetentionInputs, Offset) {
        let is_short = self.log.space().is_within_twice_the_reserve();
        let now = removal.has_cluster_time.then(|| self.plan.clock.wall());
        let inputs = RetentionInputs {
            now,
            expired_before: now.map_or(Offset(0), |now| self.update_closing_times(now)),
            // A full disk takes no newer records, for which a large segment would otherwise wait.
            removes_oversized: is_short || self.config.tier.is_some(),
        };
        let approval = removal.approval.filter(|approval| approval.is_confirmed);
        let granted = removal.uploaded_before.or(approval.map(|approval| approval.before));
        // A newer configuration may have raised the limits. Housekeeping runs again once the log has adopted it.
        (inputs, granted.filter(|_| self.plan.is_newest(&self.config)).unwrap_or_default())
    }

    /// Removes the segments that exceed the retention limits and end at or before `granted`. Sets `wanted` to the offset
    /// at which the expired records end.
    fn retain_segments(
        &mut self,
        inputs: RetentionInputs,
        committed: Offset,
        granted: Offset,
        wanted: &mut Option<Offset>,
    ) -> Result<Removed, LogError> {
        if self.plan.excess().is_some_and(|excess| excess.closes_for_store) {
            self.log.roll_if_space_allows()?;
        }
        // A segment without records ends where the log starts, and needs no approval.
        let granted = granted.max(self.log.view().start());
        let removed = self.log.retain_by(inputs, committed.min(granted))?;
        let (expired_end, unjudged) = self.log.expired_end(inputs, committed);
        *wanted = Some(expired_end);
        Ok(Removed { unjudged, ..removed })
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
            // Restart the log now, because its next write would quarantine it for a temporary shortage.
            Err(error) if error.is_out_of_files() && self.log.is_poisoned() => Err(error),
            Err(error) if error.disposition() == Disposition::TellCaller => {
                warn!(self.plan.logger, "{message}"; "error" => with_causes(&error));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
