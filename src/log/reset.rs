//! Resets the log to a snapshot: drops all entries, so that a leader can send those after the snapshot.
//!
//! A reset has four steps, and nothing is appended until all are complete:
//! 1. Write a checkpoint with the log's new start position.
//! 2. Remove the segments, and install the snapshot's producer table and list of cold files.
//! 3. Create the first new segment.
//! 4. Write a checkpoint that marks the reset as finished.
//!
//! Step 1 is the commit point. If the node crashes before that step, recovery finds the old log unchanged. If it
//! crashes after that step, recovery finishes the reset.

use super::checkpoint::{DurableLogPosition, LogRecoveryCheckpoint};
use super::commit_log::{Log, sync_failed, write_failed};
use super::control::{InjectedLogBug, is_injected};
use super::entry::ResetTo;
use super::error::LogError;
use super::producers;
use super::roll::{self, NewSegmentMetadata};
use super::segment::{Segment, SegmentFileKind};
use duramen_hooks::coverage_point;
use std::sync::Arc;

impl Log {
    /// Removes all entries, so that the log continues after a Raft snapshot. The next entry follows `start.index`, and
    /// the next record gets `start.offset`. The log keeps its id. Call [`producers::save_ahead`] first.
    ///
    /// Blocks until the reset is durable. A crash leaves either the old log or the new, empty one.
    ///
    /// Readers that hold dropped segments can still read them.
    ///
    /// # Errors
    /// - [`LogError::DiskFull`]: nothing was dropped. Other errors poison the log.
    pub fn reset(&mut self, start: ResetTo) -> Result<(), LogError> {
        self.check_alive()?;
        self.cancel_checkpoint()?;
        if let Some(write) = self.table_write.upgrade() {
            write.cancel();
        }
        self.record_truncation()?;
        let ResetTo { index, term, offset } = start;
        let since = self.clock.wall();
        let checkpoint = LogRecoveryCheckpoint {
            mark: DurableLogPosition {
                base: offset,
                position_bytes: 0,
                entries: 0,
                index,
                next: offset,
            },
            log_start: offset,
            first_index: index.next(),
            previous_term: term,
            segment_created_at: since,
            identity: self.identity(),
            clean: false,
            is_resetting: true,
            time_index: Vec::new(),
        };
        let obsolete = self.view.segments.load_full();
        if is_injected(InjectedLogBug::DropBeforeCheckpoint) {
            self.remove_segments(&obsolete)?;
        }
        let outcome = self.persist_before_removal(checkpoint, &obsolete);
        self.poison_unless_full(outcome)?;
        coverage_point!("log.reset-committed");
        self.finish_reset(start, &obsolete).map_err(|error| {
            // The reset is already committed, and only recovery can finish it. So even a full disk poisons the log.
            let is_full = error.is_disk_full();
            let error = self.poison(error);
            if is_full { LogError::Poisoned { cause: error.to_string() } } else { error }
        })
    }

    fn remove_segments(&self, obsolete: &[Arc<Segment>]) -> Result<(), LogError> {
        for segment in obsolete {
            Segment::remove_files(self.disk.as_ref(), &self.directory, segment.base)
                .map_err(|source| write_failed("removal", &segment.path, source))?;
        }
        Ok(())
    }

    fn finish_reset(&mut self, start: ResetTo, obsolete: &[Arc<Segment>]) -> Result<(), LogError> {
        self.remove_segments(obsolete)?;
        self.drop_spare()?;
        producers::install_snapshot_table(self.disk.as_ref(), &self.directory)?;
        coverage_point!("log.reset-segments-removed");
        super::cold::install_snapshot_list(self.disk.as_ref(), &self.directory)?;
        self.disk
            .sync_dir(&self.directory)
            .map_err(|source| sync_failed(&self.directory, source))?;
        let since = self.persisted.segment_created_at;
        let begin = NewSegmentMetadata {
            base: start.offset,
            first_index: start.index.next(),
            created_at: since,
        };
        let active = roll::create(self.disk.as_ref(), &self.directory, &self.options, begin, None)
            .map_err(|source| {
                let path = SegmentFileKind::Store.path(&self.directory, begin.base);
                self.io_error("creation", &path, source)
            })?;
        let checkpoint = LogRecoveryCheckpoint { is_resetting: false, ..self.persisted.clone() };
        checkpoint.write(self.disk.as_ref(), &self.directory)?;
        self.persisted = checkpoint;
        self.last_term = start.term;
        self.previous_term = start.term;
        self.view.forget_ends_after(start.index);
        self.view.segments.store(Arc::new(vec![active.segment.clone()]));
        self.view.set_start(start.offset);
        self.durable = active.mark();
        self.active = active;
        self.space.forget();
        Ok(())
    }
}
