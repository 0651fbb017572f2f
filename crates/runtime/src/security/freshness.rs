//! Tracks how long ago this node's catalogue was last confirmed to be current. Only the controller's leader can confirm
//! that, and only while a majority follows it. An open connection is not sufficient proof.

use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::ControlApi;
use duramen_hooks::coverage_point;
use duramen_metadata::cluster::Catalogue;
use duramen_model::Clock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How many times per `stale_after` period the node asks the controller to confirm that its catalogue is current. It
/// is more than two, so that one controller election does not make the catalogue count as stale.
const CONFIRMATIONS_PER_PERIOD: u32 = 3;
/// The delay before retrying a failed attempt to confirm that the catalogue is current.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The monotonic time from which the catalogue's age is counted, or `None` while staleness does not matter. It outlives
/// the monitor's task, so that a restart of that task does not count as a confirmation.
pub(crate) type LastConfirmation = watch::Sender<Option<Duration>>;

/// Checks whether the catalogue is still current.
pub(crate) struct CatalogueFreshnessMonitor<F> {
    /// How long the catalogue counts as current after the controller's leader has confirmed it.
    pub stale_after: Duration,
    /// Returns whether staleness matters for the given catalogue. While it does not, no confirmation is requested.
    pub must_be_current: F,
    pub last_confirmation: LastConfirmation,
    pub control: Arc<dyn ControlApi>,
    pub clock: Arc<dyn Clock>,
}

impl<F: Fn(&Catalogue) -> bool> CatalogueFreshnessMonitor<F> {
    /// Keeps `staleness` set to whether the catalogue may be stale, until the controller stops. The catalogue may be stale
    /// once `stale_after` has passed since the last successful confirmation was requested.
    pub async fn watch(self, staleness: watch::Sender<bool>) {
        let mut catalogues = self.control.watch();
        loop {
            if !(self.must_be_current)(&catalogues.borrow_and_update()) {
                self.last_confirmation.send_if_modified(|at| at.take().is_some());
                self.publish(&staleness);
                if catalogues.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let requested_at = self.clock.monotonic();
            if self.last_confirmation.borrow().is_none() {
                self.last_confirmation.send_replace(Some(requested_at));
            }
            let confirm_timeout = self.publish(&staleness);
            let mut pause = RETRY_DELAY;
            if ConfirmedCatalogue::wait_within(&*self.control, confirm_timeout).await.is_ok() {
                self.last_confirmation.send_replace(Some(requested_at));
                // Count from the request, so that a slow confirmation leaves time for the next.
                let took = self.clock.monotonic().saturating_sub(requested_at);
                pause = (self.stale_after / CONFIRMATIONS_PER_PERIOD).saturating_sub(took);
            }
            let wait_max = self.publish(&staleness);
            tokio::time::sleep(pause.min(wait_max)).await;
        }
    }

    /// Publishes whether the catalogue may be stale. Returns how long the caller may wait before it must call again,
    /// so that no wait outlasts the moment at which the catalogue becomes stale.
    fn publish(&self, staleness: &watch::Sender<bool>) -> Duration {
        let confirmed_at = *self.last_confirmation.borrow();
        let age = confirmed_at.map(|at| self.clock.monotonic().saturating_sub(at));
        let is_stale = age.is_some_and(|age| age >= self.stale_after);
        coverage_point!("access.policy-became-stale", is_stale && !*staleness.borrow());
        staleness.send_if_modified(|staleness| std::mem::replace(staleness, is_stale) != is_stale);
        if is_stale { self.stale_after } else { self.stale_after - age.unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use duramen_api::control::{Answered, Answering, ControlError, Joined, NodeJoinRequest};
    use duramen_api::image::ImageChannel;
    use duramen_metadata::cluster::{Command, OnBehalf, Outcome};
    use duramen_model::{ManualClock, NodeId, Timestamp};
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    const STALE_AFTER: Duration = Duration::from_millis(30);
    const PATIENCE: Duration = Duration::from_secs(60);

    /// A mock controller that may or may not respond. Each response takes a third of `STALE_AFTER`.
    #[derive(Debug)]
    struct MockControllerLeader {
        images: ImageChannel,
        clock: Arc<ManualClock>,
        is_there: AtomicBool,
        asked: AtomicU64,
    }

    impl ControlApi for MockControllerLeader {
        fn images(&self) -> &ImageChannel {
            &self.images
        }

        fn leader(&self) -> Option<NodeId> {
            None
        }

        fn confirm(&self) -> Answering<()> {
            self.asked.fetch_add(1, Ordering::AcqRel);
            self.clock.advance(STALE_AFTER / CONFIRMATIONS_PER_PERIOD);
            let message = "nobody leads".into();
            let response = if self.is_there.load(Ordering::Acquire) {
                Ok(())
            } else {
                Err(ControlError::Unavailable { message, retry_after: RETRY_DELAY })
            };
            Box::pin(std::future::ready(response))
        }

        fn change_for(&self, _: Option<OnBehalf>, _: Command) -> Answering<Outcome> {
            unreachable!("nothing is changed")
        }

        fn change_here(&self, _: Bytes) -> Answering<Answered<Bytes>> {
            unreachable!("nothing is changed")
        }

        fn join_here(&self, _: NodeJoinRequest) -> Answering<Answered<Joined>> {
            unreachable!("nobody joins")
        }
    }

    impl MockControllerLeader {
        fn switch(&self, is_on: bool) {
            let mut catalogue = Catalogue::default();
            Arc::make_mut(&mut catalogue.access).is_on = is_on;
            self.images.update(|image| image.set_catalogue(Arc::new(catalogue)));
        }

        async fn until_asked(&self, more: u64) {
            let goal = self.asked.load(Ordering::Acquire) + more;
            while self.asked.load(Ordering::Acquire) < goal {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }

    #[test]
    fn the_catalogue_is_stale_only_while_access_control_is_on_and_the_leader_does_not_answer() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let leader = Arc::new(MockControllerLeader {
            images: ImageChannel::default(),
            clock: Arc::new(ManualClock::at(Timestamp(0))),
            is_there: AtomicBool::new(true),
            asked: AtomicU64::new(0),
        });
        let freshness = CatalogueFreshnessMonitor {
            stale_after: STALE_AFTER,
            must_be_current: |catalogue: &Catalogue| catalogue.access.is_on,
            last_confirmation: LastConfirmation::default(),
            control: Arc::clone(&leader) as Arc<dyn ControlApi>,
            clock: Arc::clone(&leader.clock) as Arc<dyn Clock>,
        };
        let (sender, mut staleness) = watch::channel(false);
        let story = async {
            // No confirmation is requested while access control is off, however long that lasts.
            leader.clock.advance(100 * STALE_AFTER);
            tokio::task::yield_now().await;
            assert_eq!(leader.asked.load(Ordering::Acquire), 0);
            leader.switch(true);
            leader.until_asked(50).await;
            assert!(!staleness.has_changed().unwrap(), "all is well, and was never said not to be");
            leader.is_there.store(false, Ordering::Release);
            staleness.wait_for(|staleness| *staleness).await.unwrap();
            leader.is_there.store(true, Ordering::Release);
            staleness.wait_for(|staleness| !*staleness).await.unwrap();
            leader.is_there.store(false, Ordering::Release);
            staleness.wait_for(|staleness| *staleness).await.unwrap();
            leader.switch(false);
            staleness.wait_for(|staleness| !*staleness).await.unwrap();
        };
        runtime.block_on(async {
            tokio::select! {
                () = freshness.watch(sender) => panic!("it ended"),
                ended = tokio::time::timeout(PATIENCE, story) => ended.expect("in time"),
            }
        });
    }
}
