//! Names a partition's leader in the answer to a client that has asked another node (KIP-951). Without that, clients
//! wait for their next `Metadata`, some for seconds.
//!
//! During a hand-over the successor is not known yet, so the answer waits for it.

use super::brokers::{Broker, ClientRoute, broker_id};
use super::fields::Writer;
use super::metadata::epoch;
use duramen_api::leadership::ELECTION_WAIT_MAX;
use tokio::time::{Instant, timeout_at};

/// A partition's leader, as clients know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentLeader {
    id: i32,
    epoch: i32,
}

impl CurrentLeader {
    pub const UNKNOWN: Self = Self { id: -1, epoch: -1 };

    pub fn write(self, answer: &mut Writer) {
        answer.i32(self.id);
        answer.i32(self.epoch);
        answer.end();
    }

    /// Ends the struct of a partition, which has its leader under this tag.
    pub fn end(leader: Option<Self>, answer: &mut Writer, tag: u32) {
        match leader {
            Some(leader) => answer.end_with(tag, |field| leader.write(field)),
            None => answer.end(),
        }
    }
}

/// The leaders that one answer names.
#[derive(Debug, Default)]
pub struct Redirects {
    /// Until when the answer waits for elections, for all its partitions together.
    until: Option<Instant>,
    nodes: Vec<Broker>,
}

impl Redirects {
    /// For an answer that must not wait, because it has records whose permission is not checked again.
    pub fn without_wait() -> Self {
        Self { until: Some(Instant::now()), ..Self::default() }
    }

    /// The leader of a partition that the client has a permission for, if the client can reach it.
    pub async fn leader(
        &mut self,
        route: &ClientRoute,
        topic: &str,
        index: i32,
    ) -> Option<CurrentLeader> {
        let (topics, partition) = (&route.app.topics, u32::try_from(index).ok()?);
        let until = *self.until.get_or_insert_with(|| Instant::now() + ELECTION_WAIT_MAX);
        // A timeout leaves the leader unknown.
        let _ = timeout_at(until, topics.until_elected(topic, partition)).await;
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
    pub fn write(&self, answer: &mut Writer) {
        answer.list(Some(self.nodes.len()));
        for Broker { id, host, port, rack } in &self.nodes {
            answer.i32(*id);
            answer.text(Some(host));
            answer.i32(*port);
            answer.text(rack.as_deref());
            answer.end();
        }
    }

    /// Ends an answer that has that list as its first tagged field, if it has one.
    pub fn end(&self, answer: &mut Writer) {
        match self.nodes.is_empty() {
            true => answer.end(),
            false => answer.end_with(0, |field| self.write(field)),
        }
    }
}
