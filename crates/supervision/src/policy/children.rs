//! The children of one supervisor. A supervisor with many independent children keeps running totals of their states,
//! such as how many are active. Checking every child at every event would take quadratic time.

use super::SupervisorStateAffectingChildren;
use super::child::{ChildLifecycleState, SupervisedChildState};
use super::decision::{ChildId, ChildrenWithChangedState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct ChildTable {
    /// The state of each child. Boxing saves memory, because a B-tree node reserves room for eleven values, and most
    /// supervisors have only two or three children.
    records: BTreeMap<ChildId, Box<SupervisedChildState>>,
    totals: Option<Box<ChildStateCounts>>,
}

#[derive(Debug, Default)]
struct ChildStateCounts {
    /// The flags with which each child is currently counted in `active`, `up` and `pending_start`.
    contributions: BTreeMap<ChildId, ChildStateFlags>,
    /// Children whose entry in `contributions` may be outdated.
    dirty: Vec<ChildId>,
    /// The children whose visible state may have changed since the last [`ChildTable::take_changed`].
    changed: BTreeSet<ChildId>,
    /// The supervisor state that was passed to the last call of `take_changed`.
    view_inputs: Option<SupervisorStateAffectingChildren>,
    /// The children that are waiting to start, ordered by start time.
    due: BTreeSet<(Duration, ChildId)>,
    active: usize,
    up: usize,
    pending_start: usize,
}

/// The way in which one child is counted in `ChildStateCounts`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ChildStateFlags {
    /// Whether an instance of the child is running, or may still be running.
    is_active: bool,
    /// Whether the child is starting, running, or waiting for its restart backoff to expire.
    is_up: bool,
    /// Whether this child has yet to start, and so keeps the supervisor from reporting that it is up.
    is_pending_start: bool,
    due: Option<Duration>,
}

impl ChildStateFlags {
    fn of(record: &SupervisedChildState) -> Self {
        let is_idle = record.state == ChildLifecycleState::Idle && record.quarantine.is_none();
        Self {
            is_active: record.state.is_active(),
            is_up: matches!(
                record.state,
                ChildLifecycleState::Starting
                    | ChildLifecycleState::Live
                    | ChildLifecycleState::BackingOff { .. }
            ),
            is_pending_start: is_idle
                || record.state == ChildLifecycleState::Starting && record.is_first_start,
            due: match record.state {
                ChildLifecycleState::BackingOff { until } if record.quarantine.is_none() => {
                    Some(until)
                }
                _ => is_idle.then_some(Duration::ZERO),
            },
        }
    }
}

impl ChildTable {
    /// Creates an empty set. `are_concurrent` means that the children are independent, and start and stop concurrently.
    pub fn new(are_concurrent: bool) -> Self {
        Self { records: BTreeMap::new(), totals: are_concurrent.then(Box::default) }
    }

    fn touch(&mut self, child: ChildId) {
        if let Some(totals) = &mut self.totals {
            totals.dirty.push(child);
        }
    }

    fn touch_all(&mut self) {
        if let Some(totals) = &mut self.totals {
            totals.dirty.extend(self.records.keys());
        }
    }

    pub fn get(&self, child: ChildId) -> Option<&SupervisedChildState> {
        self.records.get(&child).map(|record| &**record)
    }

    pub fn get_mut(&mut self, child: ChildId) -> Option<&mut SupervisedChildState> {
        self.touch(child);
        self.records.get_mut(&child).map(|record| &mut **record)
    }

    pub fn insert(&mut self, child: ChildId, record: SupervisedChildState) {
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

    pub fn all(&self) -> impl Iterator<Item = &SupervisedChildState> {
        self.records.values().map(|record| &**record)
    }

    /// Iterates mutably over the children from `first` on.
    pub fn all_mut(
        &mut self,
        first: ChildId,
    ) -> impl DoubleEndedIterator<Item = (ChildId, &mut SupervisedChildState)> {
        self.touch_all();
        self.records.range_mut(first..).map(|(child, record)| (*child, &mut **record))
    }

    /// Returns the children whose visible state may have changed since the last call. Returns all children if changes
    /// are not tracked, or if the supervisor state in `view_inputs` has changed.
    pub fn take_changed(
        &mut self,
        view_inputs: SupervisorStateAffectingChildren,
    ) -> ChildrenWithChangedState {
        let Some(totals) = self.updated_totals() else { return ChildrenWithChangedState::All };
        let changed = std::mem::take(&mut totals.changed);
        let is_same = totals.view_inputs.replace(view_inputs) == Some(view_inputs);
        if is_same {
            ChildrenWithChangedState::Only(changed)
        } else {
            ChildrenWithChangedState::All
        }
    }

    /// Returns two flags: whether any child has yet to be told to stop, and whether any child may still be running.
    /// Returns `None` if this supervisor does not keep totals.
    pub fn are_up_and_active(&mut self) -> Option<(bool, bool)> {
        self.updated_totals().map(|totals| (totals.up > 0, totals.active > 0))
    }

    /// Returns whether the supervisor's startup is still waiting for a child, or `None` if it does not keep totals.
    pub fn any_pending_start(&mut self) -> Option<bool> {
        self.updated_totals().map(|totals| totals.pending_start > 0)
    }

    /// Returns a child whose start is due.
    pub fn due(&mut self, now: Duration) -> Option<ChildId> {
        let (until, child) = *self.updated_totals()?.due.first()?;
        (until <= now).then_some(child)
    }

    /// Updates and returns the counts of children in each state. Returns `None` if this table keeps no such counts.
    fn updated_totals(&mut self) -> Option<&mut ChildStateCounts> {
        let totals = self.totals.as_mut()?;
        for child in std::mem::take(&mut totals.dirty) {
            let now = self.records.get(&child).map(|record| ChildStateFlags::of(record));
            let before = match now {
                Some(now) => totals.contributions.insert(child, now),
                None => totals.contributions.remove(&child),
            };
            if let Some(before) = before {
                totals.active -= usize::from(before.is_active);
                totals.up -= usize::from(before.is_up);
                totals.pending_start -= usize::from(before.is_pending_start);
                before.due.map(|due| totals.due.remove(&(due, child)));
            }
            if let Some(now) = now {
                totals.active += usize::from(now.is_active);
                totals.up += usize::from(now.is_up);
                totals.pending_start += usize::from(now.is_pending_start);
                now.due.map(|due| totals.due.insert((due, child)));
            }
            totals.changed.insert(child);
        }
        Some(totals)
    }
}
