//! Lets concurrent requests share one confirmation that this node's catalogue is up to date. Every read by key needs
//! such a confirmation, and each one costs a round trip to a majority of the controller's Raft group.

use duramen_api::control::{Answering, ControlError};
use futures_util::FutureExt;
use futures_util::future::{Shared, WeakShared};
use parking_lot::Mutex;
use std::sync::Arc;

type ConfirmationRound = Shared<Answering<()>>;

/// Batches requests to confirm that the catalogue is current. One confirmation, called a round, runs at a time. A new
/// caller waits for the next round, because the running one may miss a change that was committed just before the call.
///
/// A round is a shared future that its callers drive, so it is cancelled when its last caller stops waiting.
#[derive(Clone, Default)]
pub(super) struct CatalogueFreshnessChecker(Arc<Mutex<CatalogueFreshnessChecks>>);

#[derive(Default)]
struct CatalogueFreshnessChecks {
    running: Option<WeakShared<Answering<()>>>,
    /// The queued confirmation that new callers share. It begins when the `running` one has completed.
    next: Option<WeakShared<Answering<()>>>,
}

impl CatalogueFreshnessChecker {
    /// Returns a future for a confirmation that begins after this call. If another caller has already queued the next
    /// confirmation, that one is shared, and `confirm` is dropped without being run.
    pub fn join(
        &self,
        confirm: impl Future<Output = Result<(), ControlError>> + Send + 'static,
    ) -> ConfirmationRound {
        let mut rounds = self.0.lock();
        if let Some(next) = rounds.next.as_ref().and_then(WeakShared::upgrade) {
            return next;
        }
        let running = rounds.running.as_ref().and_then(WeakShared::upgrade);
        let confirmations = self.clone();
        let round: Answering<()> = Box::pin(async move {
            if let Some(running) = running {
                // The result of the earlier round only matters to its own callers.
                let _ = running.await;
            }
            confirmations.begin_next();
            confirm.await
        });
        let round = round.shared();
        rounds.next = round.downgrade();
        round
    }

    fn begin_next(&self) {
        let mut rounds = self.0.lock();
        rounds.running = rounds.next.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    /// A test stand-in for the controller. It keeps each catalogue confirmation pending until the test completes it.
    #[derive(Clone, Default)]
    struct FakeController(Arc<Mutex<Vec<oneshot::Sender<()>>>>);

    impl FakeController {
        fn call(&self, confirmations: &CatalogueFreshnessChecker) -> ConfirmationRound {
            let begun = Arc::clone(&self.0);
            confirmations.join(async move {
                let (complete, completed) = oneshot::channel();
                begun.lock().push(complete);
                completed.await.map_err(|_| ControlError::Unknown { message: "failed".into() })
            })
        }

        fn take_only_round(&self) -> oneshot::Sender<()> {
            let mut begun = self.0.lock();
            assert_eq!(begun.len(), 1);
            begun.remove(0)
        }
    }

    fn poll(round: &ConfirmationRound) -> Option<Result<(), ControlError>> {
        round.clone().now_or_never()
    }

    #[test]
    fn callers_share_the_next_round_and_never_the_running_one() {
        let confirmations = CatalogueFreshnessChecker::default();
        let controller = FakeController::default();
        let early = controller.call(&confirmations);
        assert_eq!(poll(&early), None);
        let late: Vec<_> = (0..10).map(|_| controller.call(&confirmations)).collect();
        assert!(late.iter().all(|round| poll(round).is_none()));

        controller.take_only_round().send(()).unwrap();
        assert_eq!(poll(&early), Some(Ok(())));
        assert!(late.iter().all(|round| poll(round).is_none()));

        controller.take_only_round().send(()).unwrap();
        assert!(late.iter().all(|round| poll(round) == Some(Ok(()))));
    }

    #[test]
    fn a_round_that_fails_or_is_abandoned_does_not_affect_the_next() {
        let confirmations = CatalogueFreshnessChecker::default();
        let controller = FakeController::default();
        drop(controller.call(&confirmations));
        let first = controller.call(&confirmations);
        assert_eq!(poll(&first), None);
        let second = controller.call(&confirmations);
        drop(first);

        drop(controller.take_only_round());
        assert_eq!(poll(&second), None);
        controller.take_only_round().send(()).unwrap();
        assert_eq!(poll(&second), Some(Ok(())));
    }
}
