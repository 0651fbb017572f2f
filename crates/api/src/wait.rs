//! Waits for a condition on the node's own state, without polling.

use tokio::sync::Notify;

/// A condition that a trait object can wait for.
pub type WaitCondition<'a> = &'a (dyn Fn() -> bool + Sync);

/// Resolves once `condition` holds. Whatever changes its inputs must afterwards call `notify_waiters` on `changes`.
///
/// If the inputs have several signals, select over one wait for each signal, all with the whole condition.
pub async fn until_notified(changes: &Notify, condition: impl Fn() -> bool) {
    loop {
        // Subscribe first, so that a change during the check is not missed.
        let changed = changes.notified();
        if condition() {
            return;
        }
        changed.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::cell::Cell;

    #[test]
    fn a_change_during_the_check_is_not_missed() {
        let changes = Notify::new();
        let has_changed = Cell::new(false);
        let waiting = until_notified(&changes, || {
            let observed = has_changed.replace(true);
            changes.notify_waiters();
            observed
        });
        assert!(waiting.now_or_never().is_some());
    }
}
