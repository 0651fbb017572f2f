//! The children of one supervisor. A supervisor with many independent children keeps running totals of their states,
//! such as how many are active. Checking every child at every event would take quadratic time.

use super::ChildViewInputs;
use super::child::{ChildPhase, ChildRecord};
use super::decision::{ChangedChildren, ChildId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Children {
    /// The state of each child. Boxing saves memory, because a B-tree node reserves room for eleven values, and most
    /// supervisors have only two or three children.
    records: BTreeMap<ChildId, Box<ChildRecord>>,
    sums: Option<Box<ChildTotals>>,
}

#[derive(Debug, Default)]
struct ChildTotals {
    /// Each child's contribution to the totals.
    known: BTreeMap<ChildId, ChildContribution>,
    /// Children whose entry in `known` may be outdated.
    touched: Vec<ChildId>,
    /// The children whose visible state may have changed since the last [`Children::take_changed`].
    changed: BTreeSet<ChildId>,
    /// The supervisor state that was passed to the last call of `take_changed`.
    setting: Option<ChildViewInputs>,
    /// The children that are waiting to start, ordered by start time.
    due: BTreeSet<(Duration, ChildId)>,
    active: usize,
    up: usize,
    unsettled: usize,
}

/// The way in which one child is counted in `ChildTotals`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ChildContribution {
    /// Whether an instance is or may be running.
    is_active: bool,
    /// Whether stopping the child would change its state.
    is_up: bool,
    /// Whether this child has yet to start, and so keeps the supervisor from reporting that it is up.
    is_unsettled: bool,
    due: Option<Duration>,
}

impl ChildContribution {
    fn of(record: &ChildRecord) -> Self {
        let is_idle = record.state == ChildPhase::Idle && record.quarantine.is_none();
        Self {
            is_active: record.state.is_active(),
            is_up: matches!(
                record.state,
                ChildPhase::Starting | ChildPhase::Live | ChildPhase::Waiting { .. }
            ),
            is_unsettled: is_idle || record.state == ChildPhase::Starting && record.fresh,
            due: match record.state {
                ChildPhase::Waiting { until } if record.quarantine.is_none() => Some(until),
                _ => is_idle.then_some(Duration::ZERO),
            },
        }
    }
}

impl Children {
    /// Creates an empty set. `are_many` means that the children are independent, and start and stop concurrently.
    pub fn new(are_many: bool) -> Self {
        Self { records: BTreeMap::new(), sums: are_many.then(Box::default) }
    }

    fn touch(&mut self, child: ChildId) {
        if let Some(sums) = &mut self.sums {
            sums.touched.push(child);
        }
    }

    fn touch_all(&mut self) {
        if let Some(sums) = &mut self.sums {
            sums.touched.extend(self.records.keys());
        }
    }

    pub fn get(&self, child: ChildId) -> Option<&ChildRecord> {
        self.records.get(&child).map(|record| &**record)
    }

    pub fn get_mut(&mut self, child: ChildId) -> Option<&mut ChildRecord> {
        self.touch(child);
        self.records.get_mut(&child).map(|record| &mut **record)
    }

    pub fn insert(&mut self, child: ChildId, record: ChildRecord) {
        self.touch(child);
        self.records.insert(child, Box::new(record));
    }

    pub fn remove(&mut self, child: ChildId) -> bool {
        self.touch(child);
        self.records.remove(&child).is_some()
    }

    pub fn ids(&self) -> impl Iterator<Item = ChildId> {
        self.records.keys().copied()
    }

    pub fn all(&self) -> impl Iterator<Item = &ChildRecord> {
        self.records.values().map(|record| &**record)
    }

    /// Iterates mutably over the children from `first` on.
    pub fn all_mut(
        &mut self,
        first: ChildId,
    ) -> impl DoubleEndedIterator<Item = (ChildId, &mut ChildRecord)> {
        self.touch_all();
        self.records.range_mut(first..).map(|(child, record)| (*child, &mut **record))
    }

    /// Returns the children whose visible state may have changed since the last call. Returns all children if changes
    /// are not tracked, or if the supervisor state in `setting` has changed.
    pub fn take_changed(&mut self, setting: ChildViewInputs) -> ChangedChildren {
        let Some(sums) = self.sums() else { return ChangedChildren::All };
        let changed = std::mem::take(&mut sums.changed);
        let is_same = sums.setting.replace(setting) == Some(setting);
        if is_same { ChangedChildren::These(changed) } else { ChangedChildren::All }
    }

    /// Returns two flags: whether any child has yet to be told to stop, and whether any child may still be running.
    /// Returns `None` if this supervisor does not keep totals.
    pub fn are_up_and_active(&mut self) -> Option<(bool, bool)> {
        self.sums().map(|sums| (sums.up > 0, sums.active > 0))
    }

    /// Returns whether the supervisor's startup is still waiting for a child, or `None` if it does not keep totals.
    pub fn are_unsettled(&mut self) -> Option<bool> {
        self.sums().map(|sums| sums.unsettled > 0)
    }

    /// Returns a child whose start is due.
    pub fn due(&mut self, now: Duration) -> Option<ChildId> {
        let (until, child) = *self.sums()?.due.first()?;
        (until <= now).then_some(child)
    }

    /// Brings the totals up to date and returns them, or `None` if totals are not tracked.
    fn sums(&mut self) -> Option<&mut ChildTotals> {
        let sums = self.sums.as_mut()?;
        for child in std::mem::take(&mut sums.touched) {
            let now = self.records.get(&child).map(|record| ChildContribution::of(record));
            let before = match now {
                Some(now) => sums.known.insert(child, now),
                None => sums.known.remove(&child),
            };
            if let Some(before) = before {
                sums.active -= usize::from(before.is_active);
                sums.up -= usize::from(before.is_up);
                sums.unsettled -= usize::from(before.is_unsettled);
                before.due.map(|due| sums.due.remove(&(due, child)));
            }
            if let Some(now) = now {
                sums.active += usize::from(now.is_active);
                sums.up += usize::from(now.is_up);
                sums.unsettled += usize::from(now.is_unsettled);
                now.due.map(|due| sums.due.insert((due, child)));
            }
            sums.changed.insert(child);
        }
        Some(sums)
    }
}
