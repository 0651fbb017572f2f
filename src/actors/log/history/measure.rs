//! The housekeeping step that prepares compaction. It closes the open segment if needed, and measures how much data is
//! waiting to be compacted.

use crate::log::open_log::OpenLogWithJobState;
use duramen_history::{
    CompactionBacklogQuery, LogHousekeepingOutcome, LogHousekeepingPlan, MeasuredCompactionBacklog,
};
use duramen_log::LogError;
use duramen_log::compact::{CompactionBacklogSizes, Verdict, Wait};
use duramen_model::Offset;

impl OpenLogWithJobState {
    /// Closes the active segment and measures the compaction backlog, as far as `plan` asks for these steps.
    ///
    /// # Errors
    /// Fails only if the log cannot continue.
    pub(crate) fn prepare_compaction(
        &mut self,
        plan: &LogHousekeepingPlan,
        done: &mut LogHousekeepingOutcome,
    ) -> Result<(), LogError> {
        if plan.closes_segment {
            let end = self.log.next_offset();
            match self.log.close_segment() {
                Ok(()) => done.closed_at = Some(end),
                Err(error) if error.is_disk_full() => {
                    done.failure = Some(self.cold.report_failure("compaction", &error));
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        // Do not purge aborted transactions again until the log has removed the segments that were last compacted,
        // because their transactions still count until then.
        let is_released = self.cold.store.view().end() <= self.log.view().start();
        let published = &self.plan.published;
        let is_needed = self.config.policy.is_compaction_enabled
            || is_released && published.wants_purge(&published.settled());
        let measure = if is_needed { plan.measure } else { None };
        match measure.map(|measure| self.measure(measure)) {
            None => {}
            Some(Ok(measured)) => done.measurement = Some(Box::new(measured)),
            Some(Err(error)) if self.log.is_poisoned() => return Err(error),
            Some(Err(error)) => done.failure = Some(self.cold.report_failure("compaction", &error)),
        }
        Ok(())
    }

    fn measure(
        &mut self,
        CompactionBacklogQuery { keep_tombstones_from, follower }: CompactionBacklogQuery,
    ) -> Result<MeasuredCompactionBacklog, LogError> {
        let config = &self.config;
        let bounds = self.plan.published.settled();
        let stable = bounds.stable;
        let committed = bounds.high_watermark;
        let log = self.log.view();
        let cold = self.cold.store.view();
        let now = self.plan.clock.wall();
        // Clamp the follower's index to this log, because a follower may persist an entry before its leader does.
        let follower =
            follower.map(|(node, last)| (node, log.load_end_of(last.min(log.last_index()))));
        // Do not compact records that the slowest follower lacks. If it is copying the cold files, leave those
        // unchanged.
        let needed = follower.map_or(committed, |(_, end)| end.unwrap_or(Offset(0)));
        let bound = stable.min(needed).max(log.start());
        let due = cold.list().oldest_due(config.rules.tombstone_retention, now);
        let measure = || {
            let backlog = CompactionBacklogSizes::measure(&log, &cold, &config.rules, bound, now)?;
            let may_expire = due.is_some_and(|due| due <= keep_tombstones_from);
            let tombstones_since = if may_expire { backlog.tombstones_since } else { None };
            Ok::<_, LogError>(CompactionBacklogSizes { tombstones_since, ..backlog })
        };
        let mut backlog = measure()?;
        let verdict = backlog.verdict(&config.rules, now);
        let is_open = matches!(verdict, Verdict::Wait(Wait::OpenSegment { .. }));
        if verdict == Verdict::CloseSegment || is_open && !config.policy.is_compaction_enabled {
            self.log.close_segment()?;
            backlog = measure()?;
        }
        let verdict = backlog.verdict(&config.rules, now);
        let log_end = log.next_offset();
        Ok(MeasuredCompactionBacklog { backlog, verdict, stable, committed, log_end, follower })
    }
}
