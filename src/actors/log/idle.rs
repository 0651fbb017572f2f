//! The work of an idle log: deferred syncs, polling a full disk, preallocating blocks, and freeing memory.

use super::background::Work;
use super::jobs;
use super::open_log::OpenLogWithJobState;
use super::worker::LogWorkerFailure;
use crate::raft::SpaceReturned;
use duramen_model::Disposition;
use duramen_observe::Wait;
use slog::warn;
use std::sync::Arc;
use std::time::Duration;

/// The idle time after which a log preallocates blocks for later appends.
const PREPARE_AFTER: Duration = Duration::from_millis(200);
/// How long a log that has nothing more to preallocate must stay idle before it frees its memory buffers.
const FREE_BUFFERS_AFTER: Duration = Duration::from_secs(2);
/// The interval at which a full disk is checked for free space.
const SPACE_POLL: Duration = Duration::from_millis(250);
/// The interval between write attempts on a full disk whose file system does not report its free space.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The size that a log must have reached before it preallocates disk blocks while idle.
const PREPARE_FROM_BYTES: u64 = 64 << 10;
/// The maximum number of bytes that one preallocation step writes.
const PREPARE_BYTES: u64 = 1 << 20;

/// The next thing that a log does if it stays idle: preallocate disk blocks, or write its tail and free its buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IdleLogAction {
    Preallocate,
    FreeBuffers,
}

impl OpenLogWithJobState {
    /// Returns how long the log may wait for a job before `run_idle_work` is due, or `None` if it has no idle work.
    pub fn idle_timeout(&self) -> Option<Duration> {
        let sync_in = self.sync_due_in();
        match (self.awaiting_space, &self.in_use) {
            (Some(_), _) => Some(sync_in.unwrap_or(SPACE_POLL).min(SPACE_POLL)),
            _ if sync_in.is_some() => sync_in,
            (None, Some((IdleLogAction::Preallocate, _))) => Some(PREPARE_AFTER),
            (None, Some((IdleLogAction::FreeBuffers, _))) => Some(FREE_BUFFERS_AFTER),
            (None, None) => None,
        }
    }

    /// Does the work that is due once [`OpenLogWithJobState::idle_timeout`] has elapsed. This may block on the disk.
    pub fn run_idle_work(&mut self) -> Result<(), LogWorkerFailure> {
        if let Some((enough, _)) = self.awaiting_space {
            self.poll_free_space(enough);
        } else if self.dirty_since.is_none() {
            self.in_use = match self.in_use.take() {
                Some((IdleLogAction::Preallocate, guard)) => {
                    let has_more = self.prepare()?;
                    Some((
                        if has_more {
                            IdleLogAction::Preallocate
                        } else {
                            IdleLogAction::FreeBuffers
                        },
                        guard,
                    ))
                }
                Some((IdleLogAction::FreeBuffers, _)) => {
                    let fence = self.fence.clone();
                    let _fenced = fence.enter()?;
                    self.log.write_tail()?;
                    None
                }
                None => None,
            };
        }
        Ok(())
    }

    /// Marks the log as recently written, and chooses what it does when it next becomes idle.
    pub fn mark_used(&mut self) {
        // Preallocating blocks speeds up segment syncs. Skip it if the log uses the journal, because such a log seldom
        // syncs its segment.
        let step = if self.log.needs_journal() {
            IdleLogAction::FreeBuffers
        } else {
            IdleLogAction::Preallocate
        };
        let guard = self.in_use.take().map_or_else(|| self.plan.count_in_use(), |(_, guard)| guard);
        self.in_use = Some((step, guard));
    }

    /// Returns the time until written data must be synced, if the durability is `interval`.
    pub fn sync_due_in(&self) -> Option<Duration> {
        let since = self.dirty_since?;
        Some((since + self.plan.sync_interval).saturating_sub(self.plan.clock.monotonic()))
    }

    /// Preallocates blocks for later appends. Returns `true` if there are more to preallocate.
    fn prepare(&mut self) -> Result<bool, LogWorkerFailure> {
        if self.log.view().size_bytes() < PREPARE_FROM_BYTES {
            return Ok(false); // a barely used node should take little space
        }
        // On a saturated disk, a busy log can look idle between two appends. Its zeros would take bandwidth from the
        // appends of other logs.
        if self.plan.io_pool.rounds.has_pending_appends() {
            return Ok(false);
        }
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let _running = self.plan.begin_background_work(Work::Preparation);
        self.set_wait_reason(Wait::Prepare);
        match self.log.zero_ahead(PREPARE_BYTES) {
            Ok(more) => Ok(more),
            // Preallocation is optional: if the disk has no room for it, it is skipped.
            Err(error) if error.disposition() == Disposition::TellCaller => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Syncs the log to disk, as is done periodically when the durability level is `interval`.
    pub fn sync_periodically(&mut self) -> Result<(), LogWorkerFailure> {
        let recorder = Arc::clone(&self.worker.recorder);
        let _handled = jobs::record_internal_work("Sync", &recorder);
        let started_at = self.plan.clock.monotonic();
        self.sync_segment()?;
        let took = self.plan.clock.monotonic().saturating_sub(started_at);
        self.plan.metrics.flushes().duration.observe_for(took);
        Ok(())
    }

    /// Syncs the open segment to disk. Its entries have already been acknowledged, either because their durability
    /// level needs no sync or because the journal holds a durable copy.
    pub fn sync_segment(&mut self) -> Result<(), LogWorkerFailure> {
        self.dirty_since = None;
        let fence = self.fence.clone();
        let _fenced = fence.enter()?;
        let started_at = self.plan.clock.monotonic();
        let _running = self.plan.begin_background_work(Work::SegmentSync);
        self.set_wait_reason(Wait::Sync);
        self.log.release_copies().inspect_err(|_| self.plan.metrics.flush_failures.one())?;
        self.log_if_slow(started_at, 0);
        Ok(())
    }

    fn poll_free_space(&mut self, enough: u64) {
        let waited = self.awaiting_space.map(|(_, since)| self.plan.clock.monotonic() - since);
        match self.plan.disk.free_bytes(&self.plan.directory) {
            // The file system does not report its free space, so only a write can show whether there is room again.
            // Wait for `WRITE_RETRY_INTERVAL` before allowing one.
            Ok(u64::MAX) if waited.is_some_and(|waited| waited < WRITE_RETRY_INTERVAL) => {}
            Ok(free) if free >= enough => {
                self.awaiting_space = None;
                self.worker.reports.to_raft(SpaceReturned);
            }
            Ok(_) => {}
            Err(error) => warn!(self.plan.logger, "cannot read the free space"; "error" => %error),
        }
    }
}
