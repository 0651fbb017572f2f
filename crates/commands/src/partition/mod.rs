//! `duramen partition`: moves the replicas of a running cluster, finds damaged ones, and replaces them.

mod check;
mod moves;
mod repair;

use crate::support::admin::{ClusterCommonArgs, admin_failure, with_admin_timeout};
use crate::support::names::NodeNamesById;
use crate::support::table::{align, dash};
use crate::{Failure, FailureClass};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{CheckReplicasRequest, ReplicaCheck, ReplicaChecks};
use duramen_client::{Admin, ClientError, ClusterClient};
use duramen_model::format_size;
use tonic::Code;

/// The maximum number of replicas that the output lists in full. If there are more, replicas without known damage are
/// omitted.
const ROWS_MAX: usize = 30;

#[derive(Debug, Args)]
pub struct PartitionArgs {
    #[command(subcommand)]
    command: PartitionCommand,
}

#[derive(Debug, Subcommand)]
enum PartitionCommand {
    /// Read the replicas' files now and verify all checksums; exit code 74 if a replica is damaged.
    Check(check::PartitionCheckArgs),
    /// Rebuild damaged replicas from the other replicas, and wait for the repair to finish.
    Repair(repair::PartitionRepairArgs),
    /// Start moving a partition to the given nodes, and pin it there until it is released.
    Move(moves::PartitionMoveArgs),
    /// List the moving and pinned partitions, with the copied bytes and the remaining time.
    Moves(ClusterCommonArgs),
    /// Cancel a partition's move, and return it to its original nodes.
    Cancel(moves::SinglePartitionArgs),
    /// Remove a partition's pin, so that the cluster places it again.
    Release(moves::SinglePartitionArgs),
}

pub fn run(args: PartitionArgs) -> Result<(), Failure> {
    match args.command {
        PartitionCommand::Check(args) => check::run(&args),
        PartitionCommand::Repair(args) => repair::run(&args),
        PartitionCommand::Move(args) => moves::start(args),
        PartitionCommand::Moves(common) => moves::list(&common),
        PartitionCommand::Cancel(args) => moves::cancel(&args),
        PartitionCommand::Release(args) => moves::release(&args),
    }
}

/// Parses `TOPIC` or `TOPIC/N`.
fn place(text: &str) -> Result<(String, Option<u32>), String> {
    let wrong = || "expected TOPIC or TOPIC/N, such as orders/0".to_owned();
    match text.split_once('/') {
        None if text.is_empty() => Err(wrong()),
        None => Ok((text.into(), None)),
        Some((topic, number)) => Ok((topic.into(), Some(number.parse().map_err(|_| wrong())?))),
    }
}

/// A client that queries the integrity checks of the replicas that the user selected.
struct ReplicaIntegrityClient {
    cluster: ClusterClient,
    request: CheckReplicasRequest,
}

impl ReplicaIntegrityClient {
    async fn connect(
        common: &ClusterCommonArgs,
        place: Option<&(String, Option<u32>)>,
        node: Option<&String>,
    ) -> Result<Self, Failure> {
        common.cluster.read_password()?;
        let cluster = with_admin_timeout(common.cluster.connect(None)).await?;
        let (topic, partition) = place.cloned().unwrap_or_default();
        let node = node.cloned().unwrap_or_default();
        let request = CheckReplicasRequest { topic, partition, node, start: false, tiered: false };
        Ok(Self { cluster, request })
    }

    async fn admin(&self) -> Result<Admin, Failure> {
        self.cluster.admin().await.map_err(admin_failure)
    }

    /// Fetches the status of each replica's integrity check. If `start` is true, the nodes first start a new check.
    async fn fetch_checks(&self, start: bool) -> Result<ReplicaChecks, Failure> {
        let request = CheckReplicasRequest { start, ..self.request.clone() };
        with_admin_timeout(async {
            self.admin().await?.check_replicas(request).await.map_err(to_failure)
        })
        .await
    }
}

fn to_failure(error: ClientError) -> Failure {
    match error.code() {
        // The node's error message already includes advice.
        Some(Code::FailedPrecondition) => Failure { advice: None, ..admin_failure(error) },
        _ => admin_failure(error),
    }
}

/// Returns whether a retry may succeed.
pub(crate) fn is_retriable(failure: &Failure) -> bool {
    matches!(failure.class, FailureClass::Temporary | FailureClass::Unavailable)
}

fn replica_label(replica: &ReplicaCheck, names: &NodeNamesById) -> String {
    format!("{} on {}", replica.name, names.full(replica.node))
}

/// Formats a row for each replica, and a line for each damaged file.
fn as_text(all: &ReplicaChecks, names: &NodeNamesById) -> String {
    let mut rows = vec![["PARTITION", "NODE", "SIZE", "FILES"].map(String::from).to_vec()];
    let mut lines = String::new();
    for replica in &all.replicas {
        let reason = if replica.error.is_empty() { &replica.check_error } else { &replica.error };
        let files = match &*replica.check {
            _ if !replica.damage.is_empty() => "damaged",
            _ if !reason.is_empty() => "unknown",
            "running" => "being checked",
            "done" => "intact",
            _ => "no damage known",
        };
        if all.replicas.len() <= ROWS_MAX || matches!(files, "damaged" | "unknown") {
            let size =
                if replica.error.is_empty() { format_size(replica.size_bytes) } else { dash() };
            rows.push(vec![replica.name.clone(), names.short(replica.node), size, files.into()]);
        }
        for damage in &replica.damage {
            lines += &match &*damage.file {
                "" => format!("{}: {}\n", replica_label(replica, names), damage.reason),
                file => format!(
                    "{}: {file} cannot be read at offset {} (the file ends at {}): {}\n",
                    replica_label(replica, names),
                    damage.offset,
                    damage.end_offset,
                    damage.reason
                ),
            };
        }
    }
    let hidden = all.replicas.len() + 1 - rows.len();
    if hidden > 0 {
        lines += &format!("{hidden} replicas have no known damage\n");
    }
    match (rows.len(), lines.is_empty()) {
        (1, _) => lines,
        (_, true) => align(&rows),
        (_, false) => format!("{}\n{lines}", align(&rows)),
    }
}
