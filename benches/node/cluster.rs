//! Runs a cluster of node processes on this machine, all sharing one disk. The benchmark applies the same load to the
//! cluster and to a single node, so that the two can be compared.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_data_commands::bench::BenchError;
use duramen_data_commands::bench::process::{BenchServer, NodeOptions, READY_TIMEOUT, empty_home};
use duramen_model::{Clock, SystemClock};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

/// A cluster that was started for a benchmark. Dropping it kills the nodes' processes.
#[derive(Debug)]
pub struct BenchCluster {
    nodes: Vec<BenchServer>,
}

impl BenchCluster {
    /// Starts `count` nodes on empty directories below `parent`. Returns once every node has a replica of the
    /// benchmark's topic.
    pub async fn start(parent: &Path, count: u32, durability: &str) -> Result<Self, BenchError> {
        let seed = free_addr()?;
        let mut nodes = Vec::new();
        for number in 0..count {
            let mut options =
                NodeOptions { name: format!("n{}", number + 1), ..NodeOptions::default() };
            match number {
                0 => options.gossip_addr.clone_from(&seed),
                _ => options.arguments = vec!["--join".into(), seed.clone().into()],
            }
            nodes.push(BenchServer::start_with(empty_home(parent)?, durability, options).await?);
        }
        let cluster = Self { nodes };
        let clock = SystemClock::new();
        while !cluster.is_formed().await {
            if clock.monotonic() > READY_TIMEOUT {
                let why = format!(
                    "the topic still has fewer than {count} replicas after {READY_TIMEOUT:?}"
                );
                return Err(BenchError::NotReady { what: "cluster", reason: why });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(cluster)
    }

    async fn is_formed(&self) -> bool {
        for node in &self.nodes {
            // A node that has just joined does not know the topic yet, and returns an error.
            let seen = node.describe().await;
            if seen.is_ok_and(|seen| is_complete(&seen, self.nodes.len())) {
                return true;
            }
        }
        false
    }

    /// Returns the nodes with the leader first, because producers send to the leader.
    pub async fn leader_first(&self) -> Result<Vec<&BenchServer>, BenchError> {
        let clock = SystemClock::new();
        loop {
            for (place, node) in self.nodes.iter().enumerate() {
                if node.describe().await.is_ok_and(|seen| seen.role == "leader") {
                    let mut nodes: Vec<&BenchServer> = self.nodes.iter().collect();
                    nodes.swap(0, place);
                    return Ok(nodes);
                }
            }
            if clock.monotonic() > READY_TIMEOUT {
                let why = "the topic has no leader".into();
                return Err(BenchError::NotReady { what: "cluster", reason: why });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Returns whether a partition's description comes from its leader, and shows `count` replicas that are all active and
/// up to date.
fn is_complete(seen: &pb::Partition, count: usize) -> bool {
    let has_all = |replica: &pb::ReplicaProgress| {
        replica.role == "voter" && replica.active && replica.lag == 0
    };
    seen.role == "leader" && seen.replicas.len() == count && seen.replicas.iter().all(has_all)
}

/// Picks a free gossip address for the first node. The other nodes must know the address before that node listens on
/// it.
fn free_addr() -> Result<String, BenchError> {
    let found = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    Ok(found.map_err(BenchError::io("no port is free"))?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_complete_when_its_leader_sees_every_voter_with_all_entries() {
        let voter = |lag| pb::ReplicaProgress {
            role: "voter".into(),
            active: true,
            lag,
            ..Default::default()
        };
        let seen = |role: &str, replicas| pb::Partition {
            role: role.into(),
            replicas,
            ..Default::default()
        };
        assert!(is_complete(&seen("leader", vec![voter(0); 3]), 3));
        assert!(!is_complete(&seen("leader", vec![voter(0); 2]), 3), "one is missing");
        assert!(!is_complete(&seen("leader", vec![voter(0), voter(0), voter(7)]), 3), "one lags");
        assert!(!is_complete(&seen("follower", vec![voter(0); 3]), 3), "only a leader knows");
        let learner = pb::ReplicaProgress { role: "learner".into(), ..voter(0) };
        assert!(!is_complete(&seen("leader", vec![voter(0), voter(0), learner]), 3));
    }
}
