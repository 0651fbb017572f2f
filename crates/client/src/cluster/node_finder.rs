//! Searches the caller's list of addresses for a node that can serve requests.
//!
//! The nodes are probed with read-only requests before the caller's own request is sent. A request that changes
//! something therefore goes to only one node, and failing over from an unhealthy node never sends it twice.

use super::{ClientError, ClusterClient};
use crate::wire::pb::duramen::v1 as pb;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;

/// The time that a node has to respond to a probe before the next node is probed as well.
const HEAD_START: Duration = Duration::from_millis(500);
/// The timeout of a probe, including the time to connect.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's ability to serve requests, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NodeHealthRank {
    Healthy,
    Unhealthy,
    WithoutMajority,
    UnhealthyWithoutMajority,
    /// The node rejects the client's credentials. The caller sees this rejection only if no other node ranks higher.
    RejectsCredentials,
    /// The node was removed from its cluster, or has not joined one yet.
    NotAMember,
    Unresponsive,
}

impl NodeHealthRank {
    fn of(response: &Result<pb::MetadataResponse, ClientError>) -> Self {
        let metadata = match response.as_ref().map_err(ClientError::code) {
            Ok(metadata) => metadata,
            Err(Some(Code::Unauthenticated | Code::PermissionDenied)) => {
                return Self::RejectsCredentials;
            }
            Err(Some(_)) => return Self::NotAMember,
            Err(None) => return Self::Unresponsive,
        };
        match metadata.fitness.unwrap_or_default() {
            pb::NodeFitness { removed: true, .. } => Self::NotAMember,
            pb::NodeFitness { has_majority: true, sick: false, .. } => Self::Healthy,
            pb::NodeFitness { has_majority: true, .. } => Self::Unhealthy,
            pb::NodeFitness { sick: false, .. } => Self::WithoutMajority,
            pb::NodeFitness { .. } => Self::UnhealthyWithoutMajority,
        }
    }
}

impl ClusterClient {
    /// Probes the seed addresses, starting at index `turn`, and prefers the best node from then on. Returns its
    /// address, or `None` if no node responds or `chooses_node` is false.
    pub(super) async fn choose_node(&self, turn: usize) -> Option<String> {
        if !self.0.chooses_node {
            return None;
        }
        let mut addresses = self.0.seeds.clone();
        let first = turn % addresses.len();
        addresses.rotate_left(first);
        let mut probes = JoinSet::new();
        let mut started = 0;
        let mut ranks = BTreeSet::new();
        while ranks.first().is_none_or(|(rank, _)| *rank != NodeHealthRank::Healthy) {
            if let Some(address) = addresses.get(started) {
                let probe = self.clone().probe(address.clone());
                let index = started;
                probes.spawn(async move { (probe.await, index) });
                started += 1;
            }
            let wait_max = if started < addresses.len() { HEAD_START } else { PROBE_TIMEOUT };
            match timeout(wait_max, probes.join_next()).await {
                Ok(Some(finished)) => ranks.extend(finished.ok()),
                Ok(None) => break,
                Err(_) => {}
            }
        }
        probes.shutdown().await;
        let best = ranks
            .first()
            .filter(|(rank, _)| *rank != NodeHealthRank::Unresponsive)
            .map(|(_, index)| *index);
        // Drop the connections to the nodes that were not chosen. Even a hung node may have accepted a connection, and
        // later requests would then prefer that node because it is already connected.
        for (index, address) in addresses.iter().enumerate().take(started) {
            if Some(index) != best {
                self.drop_connection(address);
            }
        }
        let chosen = best.map(|index| addresses.swap_remove(index));
        self.0.preferred.lock().clone_from(&chosen);
        chosen
    }

    async fn probe(self, address: String) -> NodeHealthRank {
        let probed = async { self.node(&address).await?.probe().await };
        timeout(PROBE_TIMEOUT, probed)
            .await
            .map_or(NodeHealthRank::Unresponsive, |response| NodeHealthRank::of(&response))
    }
}
