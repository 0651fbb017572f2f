//! Finds the topic of a benchmark case, and the leader of each of its partitions.

use super::BenchError;
use super::case::BenchCase;
use super::process::{BenchServer, READY_TIMEOUT, ServerAddressAndCredentials};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, ClientOptions};
use duramen_model::{Clock, SystemClock};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The topic and the nodes to which a load sends its records.
#[derive(Debug, Clone)]
pub struct BenchTopicLeaders {
    pub topic: String,
    pub nodes: Vec<ServerAddressAndCredentials>,
    /// The leader of each partition, as an index into `nodes`.
    pub leaders: Vec<usize>,
}

impl BenchTopicLeaders {
    /// Routes all partitions to one server.
    pub fn to(server: &ServerAddressAndCredentials, case: &BenchCase) -> Self {
        let leaders = vec![0; case.partitions as usize];
        Self { topic: case.topic(), nodes: vec![server.clone()], leaders }
    }

    /// Creates the case's topic if it is missing, and waits until each partition has a leader.
    pub async fn find(nodes: &[&BenchServer], case: &BenchCase) -> Result<Self, BenchError> {
        let mut route = Self::to(&nodes[0].access, case);
        if case.partitions == 1 {
            return Ok(route);
        }
        route.nodes = nodes.iter().map(|node| node.access.clone()).collect();
        if nodes[0].partitions(&route.topic).await.is_err() {
            route.create().await.map_err(|error| BenchError::Refused {
                message: format!("the topic {} cannot be created: {error}", route.topic),
            })?;
        }
        let clock = SystemClock::new();
        loop {
            if let Some(leaders) = route.leaders_now(nodes).await {
                return Ok(Self { leaders, ..route });
            }
            if clock.monotonic() > READY_TIMEOUT {
                let why = format!("not all partitions of {} are served", route.topic);
                return Err(BenchError::NotReady { what: "topic", reason: why });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn create(&self) -> Result<(), ClientError> {
        let ServerAddressAndCredentials { addr, tls, token } = self.nodes[0].clone();
        let options = ClientOptions { tls, token, ..ClientOptions::default() };
        let request = pb::CreateTopicRequest {
            name: self.topic.clone(),
            partitions: self.leaders.len() as u32,
            // A replication factor of 0 selects the node's default.
            replication_factor: if self.nodes.len() > 1 { self.nodes.len() as u32 } else { 0 },
            settings: None,
        };
        Client::connect(&addr, options).await?.admin().create_topic(request).await.map(drop)
    }

    async fn leaders_now(&self, nodes: &[&BenchServer]) -> Option<Vec<usize>> {
        let mut leaders = vec![None; self.leaders.len()];
        for (index, node) in nodes.iter().enumerate() {
            for partition in node.partitions(&self.topic).await.ok()? {
                // The node given by `--rpc-addr` may belong to a cluster, in which case it forwards to the leader.
                let forwards = nodes.len() == 1 && partition.leader.is_some();
                if partition.state == "serving" && (partition.role == "leader" || forwards) {
                    *leaders.get_mut(partition.id as usize)? = Some(index);
                }
            }
        }
        leaders.into_iter().collect()
    }
}
