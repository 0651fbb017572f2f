//! Local retention of a tiered replica: it removes only what the store is known to have.

use crate::actors::log::open_log::OpenLog;
use crate::actors::log::plan::LogPlan;
use crate::log::cold::{Change, ColdView};
use crate::log::tier::{floor, save_floor};
use crate::log::{LogError, Removed};
use crate::model::{Offset, with_causes};
use slog::warn;

impl OpenLog {
    /// As `Log::retain`.
    pub(in crate::actors::log) fn retain_segments(
        &mut self,
        committed: Offset,
    ) -> Result<Removed, LogError> {
        let Some(tier) = self.plan.published.tier() else { return self.log.retain(committed) };
        if self.plan.excess().is_some_and(|excess| excess.closes_for_store) {
            self.log.roll_if_room()?;
        }
        let removed = self.log.retain(committed.min(tier.granted()))?;
        tier.want(self.log.expired_end(committed));
        Ok(removed)
    }

    /// Shortens a change by which retention would remove cold files.
    pub(super) fn bound_by_store(&self, view: &ColdView, change: Option<Change>) -> Option<Change> {
        let Some(tier) = self.plan.published.tier() else { return change };
        let wanted = change.map_or(view.start(), |change| change.list().start);
        tier.want(wanted);
        view.remove_before(wanted.min(tier.granted()))
    }
}

/// Gives a tiered replica its floor, which is `local_start` at its first start as such. A failure does not stop the
/// replica: tiering may be what frees its full disk.
pub(super) fn load_floor(plan: &LogPlan, local_start: Offset) {
    let Some(tier) = plan.published.tier() else { return };
    let (disk, directory) = (&*plan.disk, &plan.directory);
    let outcome = floor(disk, directory).and_then(|saved| {
        tier.set_floor(saved.unwrap_or(local_start));
        saved.map_or_else(|| save_floor(disk, directory, local_start), |_| Ok(()))
    });
    if let Err(error) = outcome {
        warn!(plan.logger, "where tiering began is not on disk"; "error" => with_causes(&error));
    }
}
