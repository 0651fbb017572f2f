//! Includes a partition's current leader in the response to a client that sent its request to the wrong node (KIP-951).
//! Clients would otherwise wait for their next `Metadata` refresh, which takes seconds in some of them.
//!
//! During a leadership transfer the successor is not known yet, so the response waits for it.

use super::brokers::{Broker, BrokerAddressResolver, broker_id};
use super::fields::KafkaFieldWriter;
use super::metadata::epoch;
use duramen_api::leadership::ELECTION_WAIT_MAX;
use tokio::time::{Instant, timeout_at};

/// A partition's leader in Kafka's terms: a broker id and a leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentLeader {
    id: i32,
    epoch: i32,
}

impl CurrentLeader {
    pub const UNKNOWN: Self = Self { id: -1, epoch: -1 };

    pub fn write(self, writer: &mut KafkaFieldWriter) {
        writer.i32(self.id);
        writer.i32(self.epoch);
        writer.end_struct();
    }

    /// Ends a partition's struct in a response. If `leader` is given, it is written as the tagged field `tag`.
    pub fn end(leader: Option<Self>, writer: &mut KafkaFieldWriter, tag: u32) {
        match leader {
            Some(leader) => writer.end_struct_with_tag(tag, |field| leader.write(field)),
            None => writer.end_struct(),
        }
    }
}

/// Collects the leaders to which one response redirects the client, so that the response can include their addresses.
#[derive(Debug, Default)]
pub struct LeaderRedirects {
    /// The time until which the response may wait for leader elections. All its partitions share this deadline.
    until: Option<Instant>,
    nodes: Vec<Broker>,
}

impl LeaderRedirects {
    /// Creates an instance that never waits for an election. Use it for a response that contains records, because the
    /// client could lose its permission to read them during the wait, and the permission is not checked again.
    pub fn without_wait() -> Self {
        Self { until: Some(Instant::now()), ..Self::default() }
    }

    /// Returns a partition's leader, if the client can reach that node. The caller must already have checked that the
    /// client may access the partition.
    pub async fn leader(
        &mut self,
        route: &BrokerAddressResolver,
        topic: &str,
        index: i32,
    ) -> Option<CurrentLeader> {
        let topics = &route.app.topics;
        let partition = u32::try_from(index).ok()?;
        let until = *self.until.get_or_insert_with(|| Instant::now() + ELECTION_WAIT_MAX);
        // A timeout can be ignored, because the response then simply names no leader.
        let _ = timeout_at(until, topics.wait_for_election(topic, partition)).await;
        let leader = topics.leader(topic, partition)?;
        let id = broker_id(leader.node);
        if self.nodes.iter().all(|known| known.id != id) {
            let mut nodes = topics.nodes();
            nodes.retain(|node| node.id == leader.node);
            self.nodes.push(route.brokers(nodes).pop()?);
        }
        Some(CurrentLeader { id, epoch: epoch(leader.term) })
    }

    /// Writes the list of the leaders' addresses.
    pub fn write(&self, writer: &mut KafkaFieldWriter) {
        writer.array_len(Some(self.nodes.len()));
        for Broker { id, host, port, rack } in &self.nodes {
            writer.i32(*id);
            writer.text(Some(host));
            writer.i32(*port);
            writer.text(rack.as_deref());
            writer.end_struct();
        }
    }

    /// Writes the tagged fields that end a response. They contain the leaders' addresses, if any were collected.
    pub fn end(&self, writer: &mut KafkaFieldWriter) {
        if self.nodes.is_empty() {
            writer.end_struct()
        } else {
            writer.end_struct_with_tag(0, |field| self.write(field))
        }
    }
}
