//! Lets `Metadata` wait for the first leaders of new partitions. Kafka chooses the leaders when it creates a topic, so
//! its clients do not expect `LEADER_NOT_AVAILABLE` from a topic that another client has just created.

use super::session::KafkaSession;
use duramen_api::partition::{PartitionApi, PartitionState};
use duramen_api::topics::{LocalOrRemotePartition, TopicView, Topics};
use duramen_model::NodeId;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long `Metadata` requests wait for the first leaders of new partitions, counted from the first request that found
/// those partitions.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The period in which `Metadata` requests wait for the first leaders of new partitions. All connections share the
/// period, so that a partition which never gets a leader delays them only once.
#[derive(Debug, Default)]
pub struct FirstLeaderWaitPeriod(Mutex<Option<FirstElectionDeadline>>);

#[derive(Debug, Clone, Copy)]
struct FirstElectionDeadline {
    /// The incarnation number of the most recently created replica when the period began. A change means that replicas
    /// have been added since.
    last_incarnation: u32,
    end: Instant,
}

impl FirstLeaderWaitPeriod {
    /// Returns the time at which requests stop waiting for first leaders. The wait starts over if replicas have been
    /// added to the catalogue since it began.
    fn deadline(&self, last_incarnation: u32, now: Instant) -> Instant {
        let mut period = self.0.lock();
        period.take_if(|period| period.last_incarnation < last_incarnation);
        period.get_or_insert(FirstElectionDeadline { last_incarnation, end: now + WAIT_MAX }).end
    }
}

impl KafkaSession {
    /// Waits, for at most `WAIT_MAX`, until the new partitions in `views` have elected their first leaders, and
    /// refreshes the views of their topics.
    pub(super) async fn await_first_leaders(&self, views: Vec<&mut TopicView>) {
        let topics = &self.app.topics;
        let is_electing = |view: &TopicView| {
            let mut leaderless = view.partitions.iter().filter(|it| it.leader.is_none());
            leaderless.any(|it| topics.awaits_first_leader(&view.name, it.partition))
        };
        let lacks_leader = |view: &TopicView| view.partitions.iter().any(|it| it.leader.is_none());
        let incomplete: Vec<_> = views.into_iter().filter(|view| lacks_leader(view)).collect();
        if incomplete.iter().any(|view| is_electing(view)) && !topics.is_isolated() {
            let last_incarnation = self.app.control.catalogue().last_incarnation;
            let deadline = self.app.first_elections.deadline(last_incarnation, Instant::now());
            let me = self.app.control.node();
            for view in &incomplete {
                for partition in &view.partitions {
                    if partition.leader.is_none() && Instant::now() < deadline {
                        let elected =
                            until_first_leader(topics, me, &view.name, partition.partition);
                        let _ = timeout_at(deadline, elected).await;
                    }
                }
            }
        }
        for view in incomplete {
            if let Some(current) = topics.topic(&view.name).filter(|it| it.id == view.id) {
                *view = current;
            }
        }
    }
}

async fn until_first_leader(topics: &Topics, me: Option<NodeId>, topic: &str, partition: u32) {
    let is_elected = || {
        !topics.awaits_first_leader(topic, partition)
            && !is_becoming_leader(topics, me, topic, partition)
    };
    topics.wait_for_partition(topic, partition, &is_elected).await;
}

/// Returns whether this node is listed as a partition's leader, but its replica would still reject a write. A new leader
/// publishes its role and state just after it is listed.
pub(super) fn is_becoming_leader(
    topics: &Topics,
    me: Option<NodeId>,
    topic: &str,
    partition: u32,
) -> bool {
    let Ok(LocalOrRemotePartition::Here(here)) = topics.partition(topic, partition) else {
        return false;
    };
    topics.leader(topic, partition).is_some_and(|leader| Some(leader.node) == me)
        && (here.is_follower() || here.describe().state == PartitionState::Recovering)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_partition_that_gets_no_leader_delays_requests_only_once() {
        let elections = FirstLeaderWaitPeriod::default();
        let start = Instant::now();
        let later = start + 10 * WAIT_MAX;
        assert_eq!(elections.deadline(7, start), start + WAIT_MAX);
        assert_eq!(elections.deadline(7, later), start + WAIT_MAX);
        assert_eq!(elections.deadline(8, later), later + WAIT_MAX);
    }
}
