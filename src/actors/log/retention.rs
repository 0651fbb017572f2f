//! An open log's housekeeping: saves the table of producers, removes old records, writes a checkpoint.

use super::jobs::{Report, RetentionDone};
use super::open_log::OpenLog;
use super::worker::Stop;
use crate::log::LogError;
use crate::log::producers::ProducerTable;
use crate::model::{Disposition, Offset, RaftIndex, with_causes};
use crate::observe::Wait;
use slog::{info, warn};

/// When a service needs none of its records any more, a log of at least so many is removed as a whole. Otherwise its
/// open segment would be read again at each start.
const UNNEEDED_RECORDS_MIN: u64 = 1_000;

impl OpenLog {
    pub fn run_retention(
        &mut self,
        producers: Option<(RaftIndex, ProducerTable)>,
    ) -> Result<(), Stop> {
        let pass = self.pass.clone();
        let _fenced = pass.enter()?;
        self.waits(Wait::Tend);
        // Saved first: what producers sent cannot be learnt from records that retention has removed.
        if let Some((upto, table)) = producers {
            let saved = self.save_producers(upto, &table);
            self.unless_fatal(saved, "the table of producers was not saved")?;
        }
        let is_held = self.cold.is_held();
        if is_held {
            self.cold.wait_for_backup();
        } else {
            self.remove_old()?;
        }
        if self.log.needs_journal() {
            // A checkpoint covers only what is synced in the segment.
            self.log.release_copies()?;
        }
        let written = self.log.checkpoint();
        self.unless_fatal(written, "no checkpoint written")?;
        if !is_held {
            self.schedule_pass()?;
        }
        let first_index = self.log.first_index();
        self.worker.reports.log.complete(Report::RetentionDone(RetentionDone { first_index }));
        Ok(())
    }

    fn remove_old(&mut self) -> Result<(), LogError> {
        let published = &self.plan.published;
        let committed = published.removable();
        self.log.keep_after(published.committed_index());
        let (needed_from, deleted) = (published.needed_from(), published.deleted_before());
        self.forget_stale_copies()?;
        self.trim_cold(deleted.max(needed_from).min(committed))?;
        if deleted > self.log.view().start() {
            let released = self.log.release(deleted.min(committed));
            self.unless_fatal(released, "deleted records stay on disk")?;
        }
        let (start, end) = (self.log.view().start(), self.log.view().next_offset());
        if needed_from.min(committed) == end && end.0 - start.0 >= UNNEEDED_RECORDS_MIN {
            let closed = self.log.close_segment();
            self.unless_fatal(closed, "records that no service needs stay on disk")?;
        }
        let retained = match needed_from.min(committed) {
            _ if !self.cold.allows_retention() => self.release_to_cold(committed),
            Offset(0) => self.retain_segments(committed),
            needed_from => self.log.release(needed_from),
        };
        let removed = self.unless_fatal(retained, "retention removed nothing")?;
        // The log may start later now.
        self.plan.published.readers().changed();
        // Segments that cold files cover are not lost to readers.
        let removed = removed.filter(|_| self.cold.store.view().is_empty());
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
        Ok(())
    }

    /// A harmless failure of housekeeping is logged, and tried again next time.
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
