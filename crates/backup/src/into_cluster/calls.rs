//! Manages a restore's connections to the nodes, and decides which errors the restore retries.

use super::ClusterRestoreOptions;
use crate::BackupError;
use crate::error::{failed, interrupted};
use crate::nodes::{classify_client_error, timeout_error};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, RestoreServiceClient};
use futures_util::future::join_all;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

/// The timeout for a call to a node.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for the first call on a connection.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to one node of the cluster into which topics are restored.
#[derive(Clone)]
pub(super) struct TargetNodeConnection {
    client: Client,
    /// Whether a call on this connection has timed out. If so, further calls on it fail immediately instead of each
    /// waiting for the timeout.
    has_timed_out: Cell<bool>,
}

/// A restore's connections to the nodes of the target cluster.
pub(super) struct TargetClusterConnections<'t> {
    target: &'t ClusterRestoreOptions,
    /// The addresses that the user gave, and those learned from the nodes.
    addresses: Vec<String>,
    /// The connection to the node that responded most recently.
    current: Option<TargetNodeConnection>,
    has_reached_node: bool,
}

/// Converts `FailedPrecondition` and `NotFound` errors into retriable ones, because the catalogue may reject a restore
/// step only temporarily. The restore reads the catalogue again before it retries.
pub(super) fn make_retriable(error: BackupError) -> BackupError {
    match &error {
        BackupError::Node(refusal)
            if matches!(refusal.code(), Some(Code::FailedPrecondition | Code::NotFound)) =>
        {
            interrupted(refusal.to_string())
        }
        _ => error,
    }
}

impl TargetNodeConnection {
    /// Connects to a node, and returns the connection with the restore state that the node reports.
    async fn connect(
        address: &str,
        target: &ClusterRestoreOptions,
        topics: Vec<String>,
    ) -> Result<(Self, pb::RestoreState), BackupError> {
        let client = Client::connect(address, target.options.clone()).await;
        let node = Self { client: client?, has_timed_out: Cell::new(false) };
        let state = timeout(FIRST_CALL_TIMEOUT, node.describe(topics)).await;
        let state = state.map_err(|_| timeout_error(address))??;
        Ok((node, state))
    }

    async fn describe(&self, topics: Vec<String>) -> Result<pb::RestoreState, BackupError> {
        self.call(async |mut it| it.describe_restore(pb::DescribeRestoreRequest { topics }).await)
            .await
    }

    pub async fn call<T>(
        &self,
        call: impl AsyncFnOnce(RestoreServiceClient) -> Result<T, ClientError>,
    ) -> Result<T, BackupError> {
        self.call_client(async |client| call(client.restores()).await).await
    }

    pub async fn call_client<T>(
        &self,
        call: impl AsyncFnOnce(Client) -> Result<T, ClientError>,
    ) -> Result<T, BackupError> {
        let address = self.client.address();
        if self.has_timed_out.get() {
            return Err(timeout_error(address));
        }
        let Ok(response) = timeout(CALL_TIMEOUT, Box::pin(call(self.client.clone()))).await else {
            self.has_timed_out.set(true);
            return Err(timeout_error(address));
        };
        response.map_err(|error| match &error {
            // Every step of a restore is safe to retry, even if its outcome is unknown.
            ClientError::Refused(refusal)
                if refusal.is_outcome_unknown() || refusal.retry_after.is_some() =>
            {
                interrupted(format!("the node at {address} says: {}", refusal.message))
            }
            ClientError::Refused(refusal)
                if matches!(refusal.code, Code::FailedPrecondition | Code::NotFound) =>
            {
                error.into()
            }
            _ => classify_client_error(address, error),
        })
    }
}

impl<'t> TargetClusterConnections<'t> {
    pub fn new(target: &'t ClusterRestoreOptions) -> Self {
        Self { target, addresses: target.addresses.clone(), current: None, has_reached_node: false }
    }

    /// Returns the node that responded to [`TargetClusterConnections::describe`].
    pub fn current_node(&self) -> Result<&TargetNodeConnection, BackupError> {
        self.current.as_ref().ok_or_else(|| interrupted("no node responds"))
    }

    /// Requests the restore state from the node that responded last, or else from each node in turn. If no node was
    /// ever reached, the error is not retriable.
    pub async fn describe(&mut self, topics: Vec<String>) -> Result<pb::RestoreState, BackupError> {
        if let Some(node) = &self.current
            && let Ok(Ok(state)) = timeout(FIRST_CALL_TIMEOUT, node.describe(topics.clone())).await
        {
            return Ok(state);
        }
        let mut failure = failed("no node address was given");
        self.current = None;
        for _ in 0..self.addresses.len() {
            let address = self.addresses[0].clone();
            self.addresses.rotate_left(1);
            match TargetNodeConnection::connect(&address, self.target, topics.clone()).await {
                Ok((node, state)) => {
                    let new = state.rpc_addrs.iter().filter(|it| !self.addresses.contains(it));
                    self.addresses.extend(new.cloned().collect::<Vec<_>>());
                    self.current = Some(node);
                    self.has_reached_node = true;
                    return Ok(state);
                }
                Err(BackupError::Node(error @ ClientError::Unavailable { .. })) => {
                    failure = if self.has_reached_node {
                        classify_client_error(&address, error)
                    } else {
                        error.into()
                    };
                }
                Err(error @ BackupError::Interrupted { .. }) => {
                    failure = error;
                    self.has_reached_node = true;
                }
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    /// Connects to the nodes that can host new replicas and are in contact with a majority. If this machine reaches
    /// none of them at its advertised address, falls back to the node that responded most recently.
    pub async fn reachable(&self, state: &pb::RestoreState) -> Vec<TargetNodeConnection> {
        let all = state
            .rpc_addrs
            .iter()
            .map(|address| TargetNodeConnection::connect(address, self.target, Vec::new()));
        let nodes: Vec<_> =
            join_all(all).await.into_iter().flatten().map(|(node, _)| node).collect();
        if nodes.is_empty() { self.current.iter().cloned().collect() } else { nodes }
    }
}
