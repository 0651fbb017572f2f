//! Discovers the nodes of a cluster, and places a *retention hold* on each reachable node. The hold stops the node from
//! removing records while the backup copies them.

use super::error::{failed, interrupted};
use super::manifest::snapshot_in;
use super::{BackupError, BackupRunOptions};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Client, ClientError, ClientOptions, RetentionHoldStream};
use duramen_metadata::cluster::NodeState;
use duramen_model::with_causes;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// The time that a backup waits for a node to suspend retention. If it expires, the backup continues without that node.
const HOLD_START_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for one backup step (a `HoldRequest`) on a node.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval between keep-alive checks of a retention hold. A node releases a hold after one minute without a
/// request.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The options of a backup, including how to connect to the cluster.
#[derive(Debug, Clone)]
pub struct ClusterBackupOptions {
    /// The addresses of some of the cluster's nodes. The others are discovered through them.
    pub addresses: Vec<String>,
    /// The client options for all connections.
    pub options: ClientOptions,
    /// Whether to make a full backup, which reads all records and shares no file with an earlier backup.
    pub is_full: bool,
    /// The options that do not depend on the source.
    pub run: BackupRunOptions,
}

/// A guard that stops one node from removing records. Dropping it lets the node resume retention.
pub(super) struct RetentionPauseGuard {
    pub admin: Admin,
    hold: RetentionHoldStream,
    /// The reason for which the node has asked to be left out of the backup, if it has.
    skip_reason: Option<String>,
}

/// The guards that suspend retention on all reachable nodes of a cluster during a backup.
pub(super) struct ClusterRetentionHold {
    pub cluster_id: String,
    pub nodes: Vec<RetentionPauseGuard>,
    /// One error message for each node on which retention could not be suspended.
    pub skipped_node_reasons: Vec<String>,
    /// Whether the nodes delay acknowledgements during the cut.
    pub delays_acks: bool,
}

pub(super) fn hold_request(step: pb::HoldStep) -> pb::HoldRequest {
    pb::HoldRequest { step: step.into(), cuts_schemas_last: true, ..Default::default() }
}

/// Classifies a client error as either retriable or requiring an operator's action.
pub(super) fn classify_client_error(address: &str, error: ClientError) -> BackupError {
    match &error {
        ClientError::Refused(refusal) => match refusal.code {
            // Even `Internal` is retriable, because a node whose disk has failed hands over its partitions or stops.
            Code::Unavailable
            | Code::NotFound
            | Code::OutOfRange
            | Code::Cancelled
            | Code::Internal => {
                interrupted(format!("the node at {address} says: {}", refusal.message))
            }
            Code::FailedPrecondition => {
                failed(format!("the node at {address} says: {}", refusal.message))
            }
            _ => error.into(),
        },
        ClientError::Unavailable { .. } | ClientError::Lost { .. }
            if error.turned_away().is_none() =>
        {
            interrupted(with_causes(&error))
        }
        _ => error.into(),
    }
}

pub(super) fn timeout_error(address: &str) -> BackupError {
    interrupted(format!("the node at {address} does not respond"))
}

impl RetentionPauseGuard {
    /// Suspends retention on a node. Returns the guard for that hold, and the node's cluster id.
    async fn of(client: Client) -> Result<(Self, String), BackupError> {
        let mut admin = client.admin();
        let address = client.address();
        let hold =
            timeout(HOLD_START_TIMEOUT, admin.hold()).await.map_err(|_| timeout_error(address))?;
        let hold = hold.map_err(|error| classify_client_error(address, error))?;
        let mut node = Self { admin, hold, skip_reason: None };
        let pb::HoldResponse { cluster_id, again, .. } =
            node.step(hold_request(pb::HoldStep::Check)).await?;
        node.skip_reason =
            (!again.is_empty()).then(|| format!("the node at {address} says: {again}"));
        Ok((node, cluster_id))
    }

    /// Sends one request of the backup protocol to the node. After an error, the retention hold is lost.
    pub async fn step(&mut self, step: pb::HoldRequest) -> Result<pb::HoldResponse, BackupError> {
        let response = timeout(STEP_TIMEOUT, self.hold.step(step)).await;
        let address = self.admin.address();
        response
            .map_err(|_| timeout_error(address))?
            .map_err(|error| classify_client_error(address, error))
    }

    /// Renews the retention hold periodically. Returns only when the hold is lost, with the cause.
    pub async fn keep_alive(&mut self) -> BackupError {
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(ended) = self.step(hold_request(pb::HoldStep::Check)).await {
                return ended;
            }
        }
    }
}

impl ClusterRetentionHold {
    /// Suspends retention on all reachable nodes. It starts with the first of the given addresses that responds, and
    /// finds the other nodes in that node's catalogue.
    pub async fn hold(source: &ClusterBackupOptions) -> Result<Self, BackupError> {
        let mut failure = failed("no node address was given");
        for address in &source.addresses {
            let held = match Client::connect(address, source.options.clone()).await {
                Ok(client) => Self::hold_starting_from(client, source).await,
                Err(error) => {
                    failure = error.into();
                    continue;
                }
            };
            match held {
                Err(error @ BackupError::Interrupted { .. }) => failure = error,
                held => return held,
            }
        }
        Err(failure)
    }

    async fn hold_starting_from(
        client: Client,
        source: &ClusterBackupOptions,
    ) -> Result<Self, BackupError> {
        let (mut first, cluster_id) = RetentionPauseGuard::of(client).await?;
        let response = first.step(hold_request(pb::HoldStep::Catalogue)).await?;
        if !response.again.is_empty() {
            return Err(interrupted(response.again));
        }
        let catalogue = snapshot_in(&response.catalogue).map_err(failed)?;
        let others = catalogue.nodes.iter();
        let others =
            others.filter(|(id, it)| id.0 != response.node && it.state != NodeState::Removed);
        let holding = others.map(|(_, node)| async {
            let client = Client::connect(&node.rpc_addr, source.options.clone()).await;
            RetentionPauseGuard::of(
                client.map_err(|error| classify_client_error(&node.rpc_addr, error))?,
            )
            .await
        });
        let mut cluster = Self {
            cluster_id,
            nodes: vec![first],
            skipped_node_reasons: Vec::new(),
            delays_acks: !source.run.accepts_any_order,
        };
        for held in join_all(holding).await {
            match held {
                Ok((node, of)) if of == cluster.cluster_id => cluster.nodes.push(node),
                Ok((node, _)) => {
                    let address = node.admin.address();
                    cluster
                        .skipped_node_reasons
                        .push(format!("the node at {address} belongs to another cluster"));
                }
                Err(BackupError::Interrupted { reason }) => {
                    cluster.skipped_node_reasons.push(reason)
                }
                Err(error) => return Err(error),
            }
        }
        if cluster.nodes.iter().any(|node| node.skip_reason.is_none()) {
            let skipped = cluster.nodes.extract_if(.., |node| node.skip_reason.is_some());
            cluster.skipped_node_reasons.extend(skipped.filter_map(|node| node.skip_reason));
        }
        Ok(cluster)
    }

    /// Sends a request to all nodes concurrently, and returns their responses in the order of `nodes`.
    pub async fn step(
        &mut self,
        step: &pb::HoldRequest,
    ) -> Result<Vec<pb::HoldResponse>, BackupError> {
        join_all(self.nodes.iter_mut().map(|node| node.step(step.clone())))
            .await
            .into_iter()
            .collect()
    }
}
