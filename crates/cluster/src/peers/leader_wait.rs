//! Waits between the attempts of a request that needs the leader of a service's partition.

use duramen_api::image::ImageReceiver;
use duramen_api::live::LiveCluster;
use duramen_guards::Backoff;
use duramen_model::{GroupId, ReplicaId, Term};
use std::time::Duration;
use tokio::time::timeout;

/// The backoff for retrying a request while the leader stays the same. Polling is needed because there is no
/// notification when a leader has loaded its state or becomes reachable again.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(2), Duration::from_millis(100));

/// Delays the retry of a request, but wakes it as soon as its topic exists or its partition has a new leader.
pub(super) struct LeaderChangeWaiter<'t> {
    live: &'t LiveCluster,
    catalogues: ImageReceiver,
    /// The leader for which the request was last woken.
    last_leader: Option<(Term, ReplicaId)>,
    backoff: Backoff,
}

impl<'t> LeaderChangeWaiter<'t> {
    pub fn new(live: &'t LiveCluster, catalogues: ImageReceiver) -> Self {
        Self { live, catalogues, last_leader: None, backoff: BACKOFF }
    }

    /// Waits until a retry may succeed. `group` is the Raft group of the service's partition, or `None` if the
    /// service's topic is not in the catalogue yet.
    pub async fn next_attempt(&mut self, group: Option<GroupId>) {
        let pause = self.backoff.next_pause();
        if timeout(pause, self.until_changed(group)).await.is_ok() {
            self.backoff.reset();
        }
    }

    async fn until_changed(&mut self, group: Option<GroupId>) {
        let Some(group) = group else {
            if self.catalogues.changed().await.is_err() {
                // The node is stopping.
                std::future::pending::<()>().await;
            }
            return;
        };
        let mut changes = self.live.leaders.changes();
        loop {
            let known = self.live.leaders.of(group);
            let leader = known.and_then(|known| Some((known.term, known.leader?)));
            if leader.is_some() && leader != self.last_leader {
                self.last_leader = leader;
                return;
            }
            // The channel stays open, because `self.live` holds the sender.
            let _ = changes.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::TopicId;
    use futures_util::FutureExt;
    use std::pin::pin;
    use std::sync::Arc;
    use tokio::sync::watch;

    #[test]
    fn only_a_new_leader_of_the_partition_wakes_the_request() {
        let live = LiveCluster::default();
        let (_catalogue, catalogues) = watch::channel(Arc::default());
        let group = GroupId::partition_of(TopicId(7), 0);
        let mut wait = LeaderChangeWaiter::new(&live, catalogues);
        live.leaders.learn(group, Term(1), Some(ReplicaId::FIRST));
        assert_eq!(wait.until_changed(Some(group)).now_or_never(), Some(()));

        let mut changed = pin!(wait.until_changed(Some(group)));
        assert_eq!(changed.as_mut().now_or_never(), None);
        live.leaders.learn(GroupId::CONTROLLER, Term(2), Some(ReplicaId::FIRST));
        live.leaders.learn(group, Term(2), None);
        assert_eq!(changed.as_mut().now_or_never(), None);
        live.leaders.learn(group, Term(2), Some(ReplicaId::FIRST));
        assert_eq!(changed.now_or_never(), Some(()));
    }

    #[test]
    fn a_new_catalogue_wakes_a_request_that_has_no_topic_yet() {
        let live = LiveCluster::default();
        let (catalogue, catalogues) = watch::channel(Arc::default());
        let mut wait = LeaderChangeWaiter::new(&live, catalogues);
        assert_eq!(wait.until_changed(None).now_or_never(), None);
        catalogue.send_replace(Arc::default());
        assert_eq!(wait.until_changed(None).now_or_never(), Some(()));
    }
}
