//! Destroys nodes, and determines from the Raft events of all replicas which committed entries have no other copy.

use crate::cluster::{Cluster, machine_of, status};
use crate::{agreement, replica_state, story};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::INTERNAL;
use duramen_model::{GroupId, NodeId, ReplicaId, TopicId};
use duramen_sim::elapsed;
use std::ops::Range;
use std::time::Duration;

/// Without faults, an entry that a survivor has received is durable well within this time.
const SYNC_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Loss {
    pub at: Duration,
    /// One for each partition that has lost its majority, or that was moving and so may have.
    tails: Vec<LostTail>,
}

/// The end of a partition's log that no survivor has. It may be empty.
#[derive(Debug)]
pub struct LostTail {
    topic: String,
    partition: usize,
    service: Option<String>,
    /// Some survivor has all committed records below this offset.
    pub offset: i64,
    /// Some survivor has everything that was acknowledged before this time.
    pub since: Duration,
    /// Whether a survivor has uncommitted entries in place of the lost ones.
    pub has_diverged: bool,
}

impl Loss {
    /// Cuts the victims' power for good, and stores the result in [`Cluster::loss`].
    pub(super) async fn inflict<'a>(cluster: &'a Cluster, victims: &[usize]) -> &'a Self {
        victims.iter().for_each(|node| cluster.lose(*node));
        let at = elapsed();
        tokio::time::sleep(SYNC_TIME).await;
        let attempt = async || {
            for node in cluster.nodes() {
                let status = status(node).await?;
                if status.node == status.controller_leader {
                    return Ok(status);
                }
            }
            Err("no survivor leads".to_owned())
        };
        let status = cluster.retry("the controller lists the replicas", attempt).await;
        let mut tails = Vec::new();
        for topic in &status.topics {
            for placement in &topic.partitions {
                let mut survivors = placement.replicas.clone();
                survivors.retain(|replica| !victims.contains(&machine_of(&status, replica.node)));
                let is_moving = placement.replicas.iter().any(|replica| replica.state != "member");
                if is_moving || 2 * survivors.len() <= placement.replicas.len() {
                    let tail = LostTail::find(topic, placement.partition, &survivors, at);
                    story::say(format!("{tail:?} is missing from {survivors:?}"));
                    tails.push(tail);
                }
            }
        }
        cluster.loss.get_or_init(|| Self { at, tails })
    }

    pub fn tail_of(&self, (topic, partition): (&str, usize)) -> Option<&LostTail> {
        self.tails.iter().find(|tail| tail.topic == topic && tail.partition == partition)
    }

    /// Returns whether a survivor has uncommitted entries of this service in place of lost ones.
    pub fn has_diverged(&self, service: &str) -> bool {
        self.tails.iter().any(|tail| tail.has_diverged && tail.service.as_deref() == Some(service))
    }

    /// Returns whether a partition of a service may have lost the effect of a request. `request` lasts from when it was
    /// first sent to its acknowledgement.
    pub fn may_undo(&self, service: &str, partition: usize, request: &Range<Duration>) -> bool {
        self.tails.iter().any(|tail| {
            tail.service.as_deref() == Some(service)
                && tail.partition == partition
                && request.start <= self.at
                && request.end >= tail.since
        })
    }
}

impl LostTail {
    fn find(
        topic: &pb::TopicDescription,
        partition: u32,
        survivors: &[pb::ReplicaPlacement],
        lost_at: Duration,
    ) -> Self {
        let group = GroupId::partition_of(TopicId(topic.id), partition);
        let mut tail = Self {
            topic: topic.name.clone(),
            partition: partition as usize,
            service: topic.settings.as_ref().and_then(|it| it.values.get(INTERNAL)).cloned(),
            offset: 0,
            since: Duration::ZERO,
            has_diverged: false,
        };
        for replica in survivors {
            let id = ReplicaId::new(NodeId(replica.node), replica.incarnation);
            let Some(prefix) = agreement::committed_prefix(group, id) else { continue };
            tail.has_diverged |= prefix.has_diverged;
            // A joining replica may still lack its cold files, and a leaving one may be deleted.
            if replica.state == "member" {
                let end = replica_state::known_end(group, prefix.founder, prefix.index);
                tail.offset = tail.offset.max(end.0 as i64);
                tail.since = tail.since.max(prefix.next_commit_at.unwrap_or(lost_at).min(lost_at));
            }
        }
        tail
    }
}
