//! Saves the records that librdkafka sends with `acks=0` to a node that does not lead their partition.
//!
//! `Metadata` may have [named this node](super::librdkafka) during an election, and such a producer never resends
//! records. So the node does what the client would have done: it waits for a leader, and sends the records there. The
//! connection stays open, because closing it would lose the requests that have not been read yet.

use super::batch_rejection::BatchRejection;
use super::session::KafkaSession;
use bytes::Bytes;
use duramen_api::partition::{LeaderHint, PendingAck};
use duramen_cluster::peers::forward::RETRY_AFTER;
use duramen_cluster::route::{AppendPayload, RoutedAppendError};
use duramen_model::Term;
use std::collections::HashMap;
use std::hash::BuildHasher;

/// The maximum number of partitions that one connection tracks. It exceeds the number of partitions in a cluster.
const PARTITIONS_MAX: usize = 16_384;

/// The term in which a connection's records last reached the leader, by a hash of the topic's name and the partition.
#[derive(Debug, Default)]
pub struct DeliveryTerms(HashMap<u64, Term>);

impl DeliveryTerms {
    pub(super) fn insert(&mut self, topic: &str, partition: u32, term: Term) {
        if self.0.len() >= PARTITIONS_MAX {
            self.0.clear();
        }
        let key = self.key(topic, partition);
        self.0.insert(key, term);
    }

    fn get(&self, topic: &str, partition: u32) -> Option<Term> {
        self.0.get(&self.key(topic, partition)).copied()
    }

    fn key(&self, topic: &str, partition: u32) -> u64 {
        self.0.hasher().hash_one((topic, partition))
    }
}

impl KafkaSession {
    /// Forwards batches to their partition's leader. If there is none, returns `rejection`, with a retry delay if the
    /// batches should wait for one.
    pub(super) fn forward_misdirected(
        &mut self,
        topic: &str,
        partition: u32,
        batches: &Bytes,
        rejection: BatchRejection,
    ) -> Result<PendingAck, BatchRejection> {
        let leader = self.reachable_remote_leader(topic, partition);
        let (Some(router), Some(leader)) = (&self.app.router, leader) else {
            let retry_after = self.waits_for_leader(topic, partition).then_some(RETRY_AFTER);
            return Err(BatchRejection { retry_after, ..rejection });
        };
        let payload = AppendPayload::Batches(batches.clone());
        let client = Some(self.auth.name());
        match router.append_admitted(topic, None, partition, payload, client, None) {
            Ok(pending) => {
                self.delivery_terms.insert(topic, partition, leader.term);
                Ok(pending)
            }
            Err(RoutedAppendError::Produce(error)) => Err(error.into()),
            Err(_) => Err(rejection),
        }
    }

    fn reachable_remote_leader(&self, topic: &str, partition: u32) -> Option<LeaderHint> {
        let topics = &self.app.topics;
        let leader = topics.leader(topic, partition)?;
        let is_remote = self.app.control.node() != Some(leader.node);
        let is_reachable =
            topics.nodes().iter().any(|node| node.id == leader.node && node.is_there)
                && topics.leaderless_for(topic, partition).is_zero();
        (is_remote && is_reachable).then_some(leader)
    }

    /// A connection that reached the last leader was not misled about it. It is closed at once, as in Kafka, because
    /// waiting would hold up its other partitions, and this node may be cut off from the next leader.
    fn waits_for_leader(&self, topic: &str, partition: u32) -> bool {
        let topics = &self.app.topics;
        let last_term = topics.last_led_term(topic, partition);
        self.delivery_terms.get(topic, partition) != Some(last_term)
            && topics.leaderless_for(topic, partition) < self.app.limits.request_deadline
    }
}
