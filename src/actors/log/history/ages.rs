//! The housekeeping step that keeps a replica's [`ClosingTimes`] up to date.

use crate::log::open_log::OpenLogWithJobState;
use crate::raft::ReadIndex;
use duramen_history::ClosingTimes;
use duramen_log::Local;
use duramen_model::{Offset, Timestamp, with_causes};
use slog::warn;
use std::sync::Arc;
use tokio::sync::oneshot::{self, error::TryRecvError};

impl OpenLogWithJobState {
    /// Notes the files that have been closed since the last call. Returns the offset below which the local records have
    /// expired by their closing times. Blocks.
    pub(crate) fn update_closing_times(&mut self, now: Timestamp) -> Offset {
        let age_max = self.config.options.retention_age_max;
        if self.closing_times.is_none() {
            self.closing_times = self.load_closing_times().map(Arc::new);
        }
        let (Some(known), Some(_)) = (&self.closing_times, age_max) else { return Offset(0) };
        let local = Local { log: self.log.view(), cold: self.cold.store.view() };
        let mut files = local.closed_files();
        let mut start = local.start();
        if let Some(tier) = self.plan.published.history().state().tier() {
            files.extend(tier.objects().iter().map(|object| (object.end, object.newest)));
            start = tier.start().unwrap_or_default();
        }
        // Uncommitted records may be replaced by newer ones.
        let committed = self.plan.published.high_watermark();
        files.retain(|(end, _)| *end <= committed);

        let mut times = ClosingTimes::clone(known);
        times.note(&files, start, now);
        let expired_before = times.expired_before(local.start(), age_max, now);
        if times != **known {
            self.save_closing_times(&times);
            self.closing_times = Some(Arc::new(times));
        }
        expired_before
    }

    /// Returns `None` until the replica knows which of its records were stored before the upgrade to protocol 17.
    fn load_closing_times(&mut self) -> Option<ClosingTimes> {
        let is_upgraded = self.cold.node().is_upgraded_topic(self.config.topic?)?;
        match ClosingTimes::read(&*self.plan.disk, &self.plan.directory) {
            Ok(Some(saved)) => return Some(saved),
            Ok(None) => {}
            Err(error) => {
                warn!(self.plan.logger, "closing times start afresh"; "error" => with_causes(&error));
            }
        }
        if !is_upgraded {
            return Some(ClosingTimes::default());
        }
        let times = ClosingTimes::new(self.poll_confirmed_end()?);
        self.save_closing_times(&times);
        Some(times)
    }

    /// Requests the partition's end offset from its leader, and returns it in a later call. This replica's own end would
    /// not do, because it may lack some of the old records.
    fn poll_confirmed_end(&mut self) -> Option<Offset> {
        match self.confirmed_end.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Ok(Ok(end))) => return Some(end),
            Some(Err(TryRecvError::Empty)) => {}
            None | Some(Ok(Err(_)) | Err(TryRecvError::Closed)) => {
                let (answer, response) = oneshot::channel();
                self.worker.reports.to_raft(ReadIndex { answer });
                self.confirmed_end = Some(response);
            }
        }
        None
    }

    /// A failure only makes records stay longer after a restart, and must not keep retention from freeing a full disk.
    fn save_closing_times(&self, times: &ClosingTimes) {
        if let Err(error) = times.save(&*self.plan.disk, &self.plan.directory) {
            warn!(self.plan.logger, "closing times are not saved"; "error" => with_causes(&error));
        }
    }
}
