//! A check for the simulation: a replica that took over now would have the same state as the leader.
//!
//! It finds changes that are not stored, and fields that are not restored, without waiting for a failover at just the
//! right moment. Each service defines what must be equal in [`ServiceStateMachine::assert_restored_by`]. Without the
//! feature `injected-bugs`, which only tests enable, the check never runs.

use crate::state_machine::{KeyValueUpdate, MonotonicAndWallTime, ServiceStateMachine};
use duramen_hooks::injected::IS_OWN_TEST_BUILD;
use duramen_model::Offset;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

/// The average number of records that are replayed per round. A longer log is checked less often.
const RECORDS_PER_ROUND: usize = 20;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Enables the check for the whole process. Must be called before the first node starts.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

fn is_enabled() -> bool {
    IS_OWN_TEST_BUILD && IS_ENABLED.load(Ordering::Relaxed)
}

/// A copy of a replica's log. It stays empty unless the check is enabled.
#[derive(Default)]
pub(crate) struct ReplayCheck {
    log: VecDeque<(Offset, KeyValueUpdate)>,
    unchecked_rounds: usize,
}

impl ReplayCheck {
    pub fn track_record(&mut self, offset: Offset, change: &KeyValueUpdate) {
        if is_enabled() {
            self.log.push_back((offset, change.clone()));
        }
    }

    /// Compares `leader`, all of whose changes must be stored, with a service that replays the log from `start`.
    pub fn after_round<S: ServiceStateMachine>(
        &mut self,
        leader: &S,
        create: impl Fn() -> S,
        start: Offset,
        now: MonotonicAndWallTime,
    ) {
        if !is_enabled() {
            return;
        }
        let obsolete = self.log.partition_point(|(offset, _)| *offset < start);
        self.log.drain(..obsolete);
        self.unchecked_rounds += 1;
        if self.unchecked_rounds * RECORDS_PER_ROUND < self.log.len() {
            return;
        }
        self.unchecked_rounds = 0;
        let mut successor = create();
        for (_, change) in &self.log {
            successor.apply(&change.key, change.value.as_deref());
        }
        successor.become_leader(now);
        leader.assert_restored_by(successor);
    }
}

/// Asserts that a leader and its successor have equal values in the listed fields.
macro_rules! assert_restored {
    ($leader:expr, $successor:expr, [$($field:ident),+ $(,)?]) => {
        $(assert_eq!(
            $leader.$field,
            $successor.$field,
            concat!("a failover would change `", stringify!($field), "`")
        );)+
    };
}
pub(crate) use assert_restored;

/// Asserts that a leader and its successor have the same `what`.
#[track_caller]
pub(crate) fn assert_same_items<T: PartialEq + std::fmt::Debug>(
    what: &str,
    leader: impl Iterator<Item = T>,
    successor: impl Iterator<Item = T>,
) {
    assert_eq!(
        Vec::from_iter(leader),
        Vec::from_iter(successor),
        "a failover would change the {what}"
    );
}
