//! The state of a transaction coordinator that must survive a failover. See [`crate::replay_check`].

use super::TransactionCoordinatorState;
use crate::replay_check::assert_same_items;
use duramen_api::transactions::TransactionPhase;

pub(super) fn compare(
    leader: &TransactionCoordinatorState,
    successor: TransactionCoordinatorState,
) {
    assert_will_finish(leader);
    assert_will_finish(&successor);
    assert_same_items("transactional ids", leader.entries.keys(), successor.entries.keys());
    for (entry, (id, mut restored)) in leader.entries.values().zip(successor.entries) {
        // The completion of a transaction is stored after a delay.
        if !entry.phase.is_ending()
            && let Some(delivery) = restored.delivery(&id)
        {
            restored.finish(delivery.marker);
        }
        restored.timer_due = entry.timer_due;
        restored.open_since = entry.open_since;
        assert_eq!(*entry, restored, "a failover would change {id}");
    }
}

/// Asserts that every open transaction can time out, and that every decided one will get its markers.
fn assert_will_finish(coordinator: &TransactionCoordinatorState) {
    for (id, entry) in &coordinator.entries {
        if entry.phase == TransactionPhase::Open {
            assert!(entry.timer_due.is_some(), "{id} would never time out");
        } else if entry.phase.is_ending() {
            assert!(coordinator.unfinished.contains_key(id), "{id} would never get its markers");
        }
    }
}
