//! Lets consumers with `client.rack` fetch from a replica in their rack. The leader redirects such a consumer to a
//! follower that is reachable and caught up. The follower serves committed records, and sends the consumer back to the
//! leader if it cannot confirm that it has all committed records.

use super::brokers::{RACK_LABEL, broker_id};
use super::errors::{Code, read_error_code};
use super::metadata::epoch;
use super::session::KafkaSession;
use duramen_api::partition::{Partition, PartitionApi, ReplicaProgress};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The maximum number of Raft entries by which a preferred read replica may lag behind the leader. Some lag must be
/// allowed, because under load there are always entries in flight.
const LAG_MAX: u64 = 32;
/// How often a leader looks for a follower in a consumer's rack, and how often that follower confirms that it is up to
/// date.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a follower may take to confirm that it is up to date before it serves a consumer.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// After redirecting a consumer to a follower in its rack, the leader does not redirect it again for this long. If the
/// consumer comes back in that time, the leader serves it.
const RETURN_PAUSE: Duration = Duration::from_secs(30);
/// The maximum number of partitions tracked per connection. When it is exceeded, all are forgotten.
const TRACKED_PARTITIONS_MAX: usize = 16_384;

/// A topic id, a partition, and whether this node is a follower.
type RackCheckKey = (u32, u32, bool);

/// The times at which a connection next checks whether a replica in the consumer's rack can serve each partition.
#[derive(Debug, Default)]
pub struct SameRackReplicaCheckTimes {
    due: HashMap<RackCheckKey, Instant>,
    /// The time until which this node refuses the connection's fetches from follower replicas. It is set when a
    /// follower fails to confirm that it is up to date, because each further confirmation could take as long as the
    /// failed one.
    behind_until: Option<Instant>,
}

impl SameRackReplicaCheckTimes {
    fn is_due(&self, key: RackCheckKey) -> bool {
        self.due.get(&key).is_none_or(|due| *due <= Instant::now())
    }

    fn postpone(&mut self, key: RackCheckKey, time: Duration) {
        if self.due.len() >= TRACKED_PARTITIONS_MAX {
            self.due.clear();
        }
        self.due.insert(key, Instant::now() + time);
    }
}

fn keeps_up(progress: &ReplicaProgress) -> bool {
    progress.is_active && !progress.is_learner && progress.lag <= LAG_MAX
}

impl KafkaSession {
    /// Returns this node's rack.
    pub fn own_rack(&self) -> Option<String> {
        let control = &self.app.control;
        control.catalogue().nodes.get(&control.node()?)?.labels.get(RACK_LABEL).cloned()
    }

    /// Returns the leader's broker id if a consumer knows that leader, so that an error would tell it nothing new.
    ///
    /// A follower serves such a consumer from another rack too, as in Kafka. When librdkafka's read replica becomes the
    /// leader, a race can leave it fetching from the former leader, and no error makes it move.
    pub(super) fn known_leader(
        &self,
        topic: &str,
        partition: i32,
        known_epoch: i32,
    ) -> Option<i32> {
        let leader = self.app.topics.leader(topic, partition as u32)?;
        (epoch(leader.term) == known_epoch).then(|| broker_id(leader.node))
    }

    /// Checks that a follower is not behind, so that it may serve a consumer.
    pub(super) async fn check_follower(
        &mut self,
        replica: &Partition,
        topic: &str,
        partition: i32,
    ) -> Result<(), Code> {
        let number = partition as u32;
        replica.readable().map_err(|error| read_error_code(&error))?;
        let key = (self.app.topics.topic_id(topic, number), number, true);
        if self.racks.is_due(key) {
            if self.racks.behind_until.is_some_and(|until| Instant::now() < until) {
                return Err(Code::NotLeaderOrFollower);
            }
            if !matches!(timeout(CONFIRM_MAX, replica.read_index()).await, Ok(Ok(_))) {
                self.racks.behind_until = Some(Instant::now() + CHECK_INTERVAL);
                return Err(Code::NotLeaderOrFollower);
            }
            self.racks.postpone(key, CHECK_INTERVAL);
        }
        Ok(())
    }

    /// Returns the preferred read replica for a consumer in another rack, if there is one.
    pub(super) fn preferred_read_replica(
        &mut self,
        topic: &str,
        partition: i32,
        known_epoch: i32,
        rack: &str,
    ) -> Option<i32> {
        let number = partition as u32;
        let key = (self.app.topics.topic_id(topic, number), number, false);
        if !self.racks.is_due(key) {
            return None;
        }
        let leader = self.leader_to_read(topic, partition, known_epoch).ok()?;
        let brokers = self.brokers();
        let replicas = leader.describe().replicas;
        let able = replicas.iter().filter(|progress| {
            let condition = self.app.topics.condition_of(progress.replica.node());
            keeps_up(progress) && condition.serves_kafka_clients() && condition.has_writable_disk()
        });
        let nearer = able.map(|progress| broker_id(progress.replica.node())).find(|id| {
            brokers.iter().any(|broker| broker.id == *id && broker.rack.as_deref() == Some(rack))
        });
        self.racks.postpone(key, nearer.map_or(CHECK_INTERVAL, |_| RETURN_PAUSE));
        nearer
    }
}
