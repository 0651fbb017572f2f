//! Checks that this node may serve a consumer: it must lead the partition in the epoch that the consumer knows.

use super::errors::{Code, denial_error_code, read_error_code, topic_error_code};
use super::metadata::epoch;
use super::session::KafkaSession;
use duramen_api::confirm::{ConfirmLeadershipError, confirm_leadership};
use duramen_api::partition::{Partition, PartitionApi};
use duramen_api::topics::LocalOrRemotePartition;
use duramen_cluster::peers::router::concurrently;
use duramen_metadata::access::Action;
use duramen_model::{Offset, Term};
use futures_util::StreamExt;
use std::cmp::Ordering;
use std::time::Duration;

/// The value that a client sends if it does not know the partition's leader epoch.
pub const NO_EPOCH: i32 = -1;

/// A replica whose majority has confirmed during this request that it leads.
pub(super) struct ConfirmedLeader {
    pub replica: Partition,
    /// The end of everything that was committed by then.
    pub end: Offset,
    /// The term in which it led then. A partition's only replica has none while it is out of service.
    pub term: Option<Term>,
}

impl KafkaSession {
    /// Returns the local leader replica of a partition, after checking the client's permission and leader epoch.
    pub(super) fn leader_to_read(
        &mut self,
        topic: &str,
        partition: i32,
        known_epoch: i32,
    ) -> Result<Partition, Code> {
        let here = self.local_replica(topic, partition)?;
        check_leads(&here, known_epoch).map(|()| here)
    }

    /// Like [`KafkaSession::leader_to_read`] for many partitions, each given by its topic, number and known epoch. Also
    /// confirms all leaders with their majorities, at the same time.
    ///
    /// A new leader does not immediately know what its predecessor acknowledged, and an old leader does not immediately
    /// know that it was replaced.
    pub(super) async fn confirmed_leaders(
        &mut self,
        partitions: Vec<(&str, i32, i32)>,
    ) -> Vec<Result<ConfirmedLeader, Code>> {
        let time = self.app.limits.request_deadline;
        let lookup = |(topic, partition, epoch)| self.leader_to_read(topic, partition, epoch);
        let leaders: Vec<_> = partitions.into_iter().map(lookup).collect();
        let confirm = |leader: Result<Partition, Code>| async move {
            let replica = leader?;
            let end = confirmed_end(&replica, time).await.map_err(|reason| match reason {
                ConfirmLeadershipError::NotLeader => Code::NotLeaderOrFollower,
                ConfirmLeadershipError::NotYet => Code::OffsetNotAvailable,
            })?;
            Ok(ConfirmedLeader { term: replica.leads(), replica, end })
        };
        concurrently(leaders.into_iter().map(confirm)).collect().await
    }

    /// Returns this node's replica of a partition, after checking that the client may read it.
    pub(super) fn local_replica(&mut self, topic: &str, partition: i32) -> Result<Partition, Code> {
        self.permissions
            .check(Action::Consume, topic)
            .map_err(|denied| denial_error_code(&denied))?;
        let partition = u32::try_from(partition).map_err(|_| Code::UnknownTopicOrPartition)?;
        match self
            .app
            .topics
            .partition(topic, partition)
            .map_err(|error| topic_error_code(&error))?
        {
            LocalOrRemotePartition::Here(here) => Ok(here),
            LocalOrRemotePartition::Elsewhere(_) => Err(Code::NotLeaderOrFollower),
        }
    }
}

/// Checks that a replica can be read, and leads in the epoch that the client knows.
pub fn check_leads(replica: &Partition, known_epoch: i32) -> Result<(), Code> {
    if replica.is_follower() {
        return Err(Code::NotLeaderOrFollower);
    }
    replica.readable().map_err(|error| read_error_code(&error))?;
    // Skip the epoch check if the client sent no epoch. Also skip it if the replica has no term because its actors are
    // down, since the committed records of such a replica stay readable.
    let Some(term) = (known_epoch > NO_EPOCH).then(|| replica.leads()).flatten() else {
        return Ok(());
    };
    match known_epoch.cmp(&epoch(term)) {
        Ordering::Less => Err(Code::FencedLeaderEpoch),
        Ordering::Equal => Ok(()),
        Ordering::Greater => Err(Code::UnknownLeaderEpoch),
    }
}

/// Returns a partition's end offset once a majority has confirmed that this replica leads. Waits at most `time`.
pub async fn confirmed_end(
    replica: &Partition,
    time: Duration,
) -> Result<Offset, ConfirmLeadershipError> {
    let Some(term) = replica.leads() else {
        // The replica is not an active leader, but try to get a read index anyway. A partition's only replica provides
        // one even while it is out of service, because no other leader can exist.
        let end = tokio::time::timeout(time, replica.read_index()).await.ok().and_then(Result::ok);
        if replica.is_follower() {
            return Err(ConfirmLeadershipError::NotLeader);
        }
        return end.ok_or(ConfirmLeadershipError::NotLeader);
    };
    let end = tokio::time::timeout(time, confirm_leadership(replica, term)).await;
    end.unwrap_or(Err(ConfirmLeadershipError::NotYet))
}
