//! Removes committed offsets that have expired or that belong to deleted topics. The cleanup iterates over the groups
//! in steps of limited size.

use super::GroupCoordinatorState;
use super::step::GroupEventInputsAndEffects;
use duramen_hooks::{coverage_point, knob};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The interval between two cleanup rounds over all groups.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The time for which a new coordinator lets no offset expire, as in Kafka. The cluster may have been off for longer
/// than the retention period, and its consumers need time to return.
const EXPIRY_GRACE_PERIOD: Duration = Duration::from_secs(10 * 60);
/// The maximum number of consumer groups that one step of the offset cleanup examines.
const GROUPS_MAX: usize = 1_000;
/// The number of changed records after which a cleanup step stops visiting further groups.
const CHANGES_MAX: usize = 1_000;

/// The progress of the periodic cleanup that removes expired committed offsets, and those of deleted topics.
#[derive(Debug, Default)]
pub(super) struct OffsetCleanupProgress {
    /// The monotonic time at which the next round begins.
    pub due: Duration,
    /// The group at which the current round resumes, or `None` between rounds.
    next: Option<Bound<Arc<str>>>,
    /// The monotonic time before which no offset expires.
    expires_from: Duration,
}

impl OffsetCleanupProgress {
    pub fn from(due: Duration) -> Self {
        let grace = knob!("churn.group-grace", EXPIRY_GRACE_PERIOD, [Duration::from_secs(2)]);
        Self { due, next: None, expires_from: due + grace }
    }

    pub fn next_due(&self, has_groups: bool) -> Option<Duration> {
        if self.next.is_none() { has_groups.then_some(self.due) } else { Some(Duration::ZERO) }
    }
}

impl GroupCoordinatorState {
    /// Cleans up the committed offsets of the next batch of groups, if a scan over all groups is due or in progress.
    pub(super) fn clean(&mut self, step: &mut GroupEventInputsAndEffects) {
        if self.cleanup.next.is_none() && self.cleanup.due <= step.now.monotonic {
            let interval = knob!("churn.group-cleanup", CLEANUP_INTERVAL, [Duration::from_secs(2)]);
            self.cleanup.due = step.now.monotonic + interval;
            self.cleanup.next = Some(Bound::Unbounded);
        }
        for _ in 0..GROUPS_MAX {
            let room = CHANGES_MAX.saturating_sub(step.output.changes.len());
            let Some(from) = self.cleanup.next.take_if(|_| room > 0 && !step.is_full()) else {
                return;
            };
            let Some((id, group)) = self.groups.range_mut((from, Bound::Unbounded)).next() else {
                return;
            };
            let id = Arc::clone(id);
            let is_done = group.is_unreadable
                || group.reconcile(step) && {
                    if step.now.monotonic >= self.cleanup.expires_from {
                        group.expire(step);
                        coverage_point!("groups.expired", group.has_no_state());
                    }
                    group.store_topic_ids(room, step)
                };
            self.reschedule_group(&id);
            self.cleanup.next =
                Some(if is_done { Bound::Excluded(id) } else { Bound::Included(id) });
        }
    }
}
