//! The connections of a restore, and which of their errors another round may avoid.

use super::ClusterTarget;
use crate::backup::BackupError;
use crate::backup::error::{failed, interrupted};
use crate::backup::nodes::{judged, silent};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, Restores};
use futures_util::future::join_all;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

/// How long a node may take for a call, and for the first one on its connection.
const CALL_MAX: Duration = Duration::from_secs(15);
const FIRST_CALL_MAX: Duration = Duration::from_secs(5);

/// A connection to a node.
#[derive(Clone)]
pub(super) struct Node {
    client: Client,
    /// After a call without an answer, the others of this round do not wait for theirs.
    is_silent: Cell<bool>,
}

/// The nodes of the cluster.
pub(super) struct Nodes<'t> {
    target: &'t ClusterTarget,
    /// The given ones, and those that they have named.
    addresses: Vec<String>,
    /// The node that has answered last.
    asked: Option<Node>,
    has_answered: bool,
}

/// For steps that the catalogue may reject for now: the next round looks at it again.
pub(super) fn again(error: BackupError) -> BackupError {
    match &error {
        BackupError::Node(no)
            if matches!(no.code(), Some(Code::FailedPrecondition | Code::NotFound)) =>
        {
            interrupted(no.to_string())
        }
        _ => error,
    }
}

impl Node {
    /// Also returns its first answer.
    async fn connect(
        address: &str,
        target: &ClusterTarget,
        topics: Vec<String>,
    ) -> Result<(Self, pb::RestoreState), BackupError> {
        let client = Client::connect(address, target.options.clone()).await;
        let node = Self { client: client?, is_silent: Cell::new(false) };
        let state = timeout(FIRST_CALL_MAX, node.describe(topics)).await;
        let state = state.map_err(|_| silent(address))??;
        Ok((node, state))
    }

    async fn describe(&self, topics: Vec<String>) -> Result<pb::RestoreState, BackupError> {
        self.call(async |mut it| it.describe_restore(pb::DescribeRestoreRequest { topics }).await)
            .await
    }

    pub async fn call<T>(
        &self,
        call: impl AsyncFnOnce(Restores) -> Result<T, ClientError>,
    ) -> Result<T, BackupError> {
        self.call_client(async |client| call(client.restores()).await).await
    }

    pub async fn call_client<T>(
        &self,
        call: impl AsyncFnOnce(Client) -> Result<T, ClientError>,
    ) -> Result<T, BackupError> {
        let address = self.client.address();
        if self.is_silent.get() {
            return Err(silent(address));
        }
        let Ok(answer) = timeout(CALL_MAX, Box::pin(call(self.client.clone()))).await else {
            self.is_silent.set(true);
            return Err(silent(address));
        };
        answer.map_err(|error| match &error {
            // Every step may be repeated.
            ClientError::Refused(no) if no.is_outcome_unknown() || no.retry_after.is_some() => {
                interrupted(format!("the node at {address} says: {}", no.message))
            }
            ClientError::Refused(no)
                if matches!(no.code, Code::FailedPrecondition | Code::NotFound) =>
            {
                error.into()
            }
            _ => judged(address, error),
        })
    }
}

impl<'t> Nodes<'t> {
    pub fn new(target: &'t ClusterTarget) -> Self {
        Self { target, addresses: target.addresses.clone(), asked: None, has_answered: false }
    }

    /// The node that has answered [`Nodes::describe`].
    pub fn asked(&self) -> Result<&Node, BackupError> {
        self.asked.as_ref().ok_or_else(|| interrupted("no node answers"))
    }

    /// Asks the node that has answered before, or else each in turn. If none was ever reached, nothing is repeated.
    pub async fn describe(&mut self, topics: Vec<String>) -> Result<pb::RestoreState, BackupError> {
        if let Some(node) = &self.asked
            && let Ok(Ok(state)) = timeout(FIRST_CALL_MAX, node.describe(topics.clone())).await
        {
            return Ok(state);
        }
        let mut failure = failed("no address of a node is given");
        self.asked = None;
        for _ in 0..self.addresses.len() {
            let address = self.addresses[0].clone();
            self.addresses.rotate_left(1);
            match Node::connect(&address, self.target, topics.clone()).await {
                Ok((node, state)) => {
                    let new = state.rpc_addrs.iter().filter(|it| !self.addresses.contains(it));
                    self.addresses.extend(new.cloned().collect::<Vec<_>>());
                    (self.asked, self.has_answered) = (Some(node), true);
                    return Ok(state);
                }
                Err(BackupError::Node(error @ ClientError::Unavailable { .. })) => {
                    failure =
                        if self.has_answered { judged(&address, error) } else { error.into() };
                }
                Err(error @ BackupError::Interrupted { .. }) => {
                    (failure, self.has_answered) = (error, true)
                }
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    /// The nodes that accept replicas and have a majority. If this machine reaches none of them at its advertised
    /// address, that is the one that has answered.
    pub async fn reachable(&self, state: &pb::RestoreState) -> Vec<Node> {
        let all =
            state.rpc_addrs.iter().map(|address| Node::connect(address, self.target, Vec::new()));
        let nodes: Vec<_> =
            join_all(all).await.into_iter().flatten().map(|(node, _)| node).collect();
        if nodes.is_empty() { self.asked.iter().cloned().collect() } else { nodes }
    }
}
