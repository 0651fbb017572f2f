//! Waits between the attempts of a request that needs the leader of a service's partition.

use crate::replicas::topics::NodeTopicService;
use duramen_api::leadership::Leadership;
use duramen_guards::Backoff;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{GroupId, ReplicaId, Term};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The backoff for retrying a request while the leader stays the same. Polling is needed because there is no
/// notification when a leader has loaded its state or becomes reachable again.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(2), Duration::from_millis(100));

/// Delays the retry of a request, but wakes it as soon as its topic exists or its partition has a new leader.
pub(crate) struct LeaderChangeWaiter<'t> {
    leadership: &'t Leadership,
    catalogues: watch::Receiver<Arc<Catalogue>>,
    /// The leader for which the request was last woken.
    last_leader: Option<(Term, ReplicaId)>,
    backoff: Backoff,
}

impl<'t> LeaderChangeWaiter<'t> {
    pub fn new(topics: &'t NodeTopicService) -> Self {
        Self::watching(&topics.groups.view.leadership, topics.control().watch())
    }

    fn watching(leadership: &'t Leadership, catalogues: watch::Receiver<Arc<Catalogue>>) -> Self {
        Self { leadership, catalogues, last_leader: None, backoff: BACKOFF }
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
        let mut changes = self.leadership.changes();
        loop {
            let known = self.leadership.of(group);
            let leader = known.and_then(|known| Some((known.term, known.leader?)));
            if leader.is_some() && leader != self.last_leader {
                self.last_leader = leader;
                return;
            }
            // The channel stays open, because `self.leadership` holds the sender.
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

    #[test]
    fn only_a_new_leader_of_the_partition_wakes_the_request() {
        let leadership = Leadership::default();
        let (_catalogue, catalogues) = watch::channel(Arc::default());
        let group = GroupId::partition_of(TopicId(7), 0);
        let mut wait = LeaderChangeWaiter::watching(&leadership, catalogues);
        leadership.learn(group, Term(1), Some(ReplicaId::FIRST));
        assert_eq!(wait.until_changed(Some(group)).now_or_never(), Some(()));

        let mut changed = pin!(wait.until_changed(Some(group)));
        assert_eq!(changed.as_mut().now_or_never(), None);
        leadership.learn(GroupId::CONTROLLER, Term(2), Some(ReplicaId::FIRST));
        leadership.learn(group, Term(2), None);
        assert_eq!(changed.as_mut().now_or_never(), None);
        leadership.learn(group, Term(2), Some(ReplicaId::FIRST));
        assert_eq!(changed.now_or_never(), Some(()));
    }

    #[test]
    fn a_new_catalogue_wakes_a_request_that_has_no_topic_yet() {
        let leadership = Leadership::default();
        let (catalogue, catalogues) = watch::channel(Arc::default());
        let mut wait = LeaderChangeWaiter::watching(&leadership, catalogues);
        assert_eq!(wait.until_changed(None).now_or_never(), None);
        catalogue.send_replace(Arc::default());
        assert_eq!(wait.until_changed(None).now_or_never(), Some(()));
    }
}
