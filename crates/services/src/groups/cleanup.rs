//! Removes positions that nobody needs any more: those that have expired, and those of deleted topics. It goes through
//! the groups in steps of limited size.

use super::Groups;
use super::turn::GroupStep;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// Time between two rounds through all groups.
const EVERY: Duration = Duration::from_secs(10 * 60);
/// A step goes through so many groups …
const GROUPS_MAX: usize = 1_000;
/// … unless it has so many changes before.
const CHANGES_MAX: usize = 1_000;

/// What is left to do.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// When the next round begins (monotonic).
    pub due: Duration,
    /// Where the round in progress goes on.
    next: Option<Bound<Arc<str>>>,
}

impl Cleanup {
    pub fn from(due: Duration) -> Self {
        Self { due, next: None }
    }

    pub fn next_due(&self, has_groups: bool) -> Option<Duration> {
        if self.next.is_none() { has_groups.then_some(self.due) } else { Some(Duration::ZERO) }
    }
}

impl Groups {
    /// Does a step of what is due.
    pub(super) fn clean(&mut self, turn: &mut GroupStep) {
        if self.cleanup.next.is_none() && self.cleanup.due <= turn.now.monotonic {
            self.cleanup =
                Cleanup { due: turn.now.monotonic + EVERY, next: Some(Bound::Unbounded) };
        }
        for _ in 0..GROUPS_MAX {
            let room = CHANGES_MAX.saturating_sub(turn.step.changes.len());
            let Some(from) = self.cleanup.next.take_if(|_| room > 0) else { return };
            let Some((id, group)) = self.groups.range_mut((from, Bound::Unbounded)).next() else {
                return;
            };
            let id = Arc::clone(id);
            let is_done = group.is_unreadable || {
                group.reconcile(turn);
                group.expire(turn);
                group.store_numbers(room, turn)
            };
            self.plan(&id);
            self.cleanup.next =
                Some(if is_done { Bound::Excluded(id) } else { Bound::Included(id) });
        }
    }
}
