//! `duramen node`: lists a cluster's nodes, takes one out for maintenance, removes one, or replaces one that died.

use crate::cluster::nodes_table;
use crate::maintenance::NodeMaintenanceArgs;
use crate::support::admin::ClusterCommonArgs;
use crate::support::consent::UserConfirmation;
use crate::support::hook::UpgradeHookArgs;
use crate::{Failure, FailureClass};
use clap::{Args, Subcommand};
use duramen_client::wire::notes::replica_shortage;
use duramen_client::wire::pb::duramen::v1::{
    CancelLeaveRequest, ClusterStatus, ClusterStatusRequest, LeaveNodeRequest, ListTopicsRequest,
    NodeActionResponse, NodeStatus, RemoveNodeRequest, ReplaceNodeRequest,
};
use duramen_model::escape::one_line;
use duramen_model::{NodeId, NodeNames, NodeNotFound, find_node};
use std::time::Duration;

/// The interval at which the cluster is polled while waiting for nodes to leave.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// The number of polls for which a leaving node may appear as active, because the responding node lags.
const POLLS_WHILE_ACTIVE_MAX: u32 = 120;
const LEAVE_CONSEQUENCE: &str =
    "hands over its leaders and replicas and is removed from the cluster";

/// Arguments of `duramen node`.
#[derive(Debug, Args)]
pub struct NodeArgs {
    #[command(subcommand)]
    action: NodeCommand,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// List all nodes.
    List(NodeListArgs),
    /// Move a node's leaders away and wait until it may be stopped, or end its maintenance.
    ///
    /// A node in maintenance keeps its replicas, gets no new ones, and is not replaced automatically. The command fails
    /// if stopping the node would cost a majority. Nodes that are already in maintenance count as stopped.
    Maintenance(NodeMaintenanceArgs),
    /// Move leaders and replicas to other nodes, then remove the node.
    Leave(NodeLeaveArgs),
    /// Decommission all nodes except the named ones, and wait until they are removed.
    ///
    /// Intended for tools that scale a cluster down: it is safe to repeat, and does nothing if there are no other
    /// nodes.
    Keep(NodeKeepArgs),
    /// Reassign the replicas of a dead node to another node.
    Replace(NodeReplaceArgs),
    /// Remove a dead node at once, before its replicas are copied elsewhere.
    ///
    /// Deleted topics that have no majority without the node are purged.
    Remove(NodeRemoveArgs),
}

#[derive(Debug, Args)]
struct NodeListArgs {
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct NodeLeaveArgs {
    /// The node's name, number or UUID [default: the node at --addr].
    node: Option<String>,
    /// Keep a node that is leaving. This works until it has handed over its last replica.
    #[arg(long, conflicts_with = "require_replicas")]
    cancel: bool,
    /// Fail if too few nodes would remain for a topic's replication factor. This is the default.
    #[arg(long)]
    require_replicas: bool,
    /// Go on even if topics would lose replicas.
    #[arg(long, conflicts_with = "require_replicas")]
    force: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct NodeKeepArgs {
    /// The names of all nodes to keep.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    hook: UpgradeHookArgs,
    /// Fail if too few nodes would remain for a topic's replication factor. This is the default.
    #[arg(long)]
    require_replicas: bool,
    /// Go on even if topics would lose replicas.
    #[arg(long, conflicts_with = "require_replicas")]
    force: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct NodeReplaceArgs {
    /// The dead node's name, number or UUID.
    dead: String,
    /// The node that takes over the replicas [default: chosen by the cluster].
    #[arg(long = "by", value_name = "NODE")]
    replacement: Option<String>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

#[derive(Debug, Args)]
struct NodeRemoveArgs {
    /// The dead node's name, number or UUID.
    node: String,
    /// Remove the node even if a partition loses the majority of its replicas. Records stored only on the lost replicas
    /// are lost too.
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Runs the subcommand.
pub fn run(args: NodeArgs) -> Result<(), Failure> {
    let (common, consent, done) = match args.action {
        NodeCommand::List(NodeListArgs { common }) => {
            let request = ClusterStatusRequest {};
            let status =
                common.request_blocking(async |admin| admin.cluster_status(request).await)?;
            return common.output_format.print(&status.nodes, |nodes| nodes_table(nodes));
        }
        NodeCommand::Keep(keep) => return keep.run(),
        NodeCommand::Maintenance(maintenance) => return maintenance.run(),
        NodeCommand::Leave(NodeLeaveArgs { node, cancel, force, yes, mut common, .. }) => {
            if node.is_none() {
                // Use only the first address. Otherwise another node could receive the request and leave instead.
                common.cluster.keep_first();
            }
            let node = node.unwrap_or_default();
            if cancel {
                let request = CancelLeaveRequest { node };
                let done = common.request_blocking(async |admin| {
                    admin.placement().cancel_leave(request).await
                })?;
                return common.output_format.print(&done, as_text);
            }
            let agreed = confirm_node_action(&common, node, yes, LEAVE_CONSEQUENCE)?;
            let request = LeaveNodeRequest { node: agreed.node, force };
            let done = common.request_blocking(async |admin| admin.leave_node(request).await)?;
            (common, agreed.consent, done)
        }
        NodeCommand::Replace(NodeReplaceArgs { dead, replacement, yes, common }) => {
            let agreed = confirm_node_action(
                &common,
                dead,
                yes,
                "is treated as dead, and other nodes get its replicas",
            )?;
            let replacement = replacement.unwrap_or_default();
            let request = ReplaceNodeRequest { dead: agreed.node, replacement };
            let done = common.request_blocking(async |admin| admin.replace_node(request).await)?;
            (common, agreed.consent, done)
        }
        NodeCommand::Remove(NodeRemoveArgs { node, force, yes, common }) => {
            let what = if force {
                "is removed at once; with --force, acknowledged records may be lost"
            } else {
                "is removed at once"
            };
            let agreed = confirm_node_action(&common, node, yes, what)?;
            let request = RemoveNodeRequest { node: agreed.node, force };
            let done = common.request_blocking(async |admin| admin.remove_node(request).await)?;
            (common, agreed.consent, done)
        }
    };
    consent.print_note(&done.message);
    print_warnings(&done.warnings);
    common.output_format.print(&done, as_text)
}

impl NodeKeepArgs {
    fn run(&self) -> Result<(), Failure> {
        let Self { names, hook, force, yes, common, .. } = self;
        if hook.is_skipped() {
            return Ok(());
        }
        // List the topics first, to make sure that the node has the cluster's metadata. The status request alone would
        // succeed even on a node that knows only some of the members so far.
        let mut status = common.request_blocking(async |admin| {
            admin.list_topics(ListTopicsRequest::default()).await?;
            admin.cluster_status(ClusterStatusRequest {}).await
        })?;
        let surplus = nodes_to_remove(&status, names)?;
        let leaving: Vec<u32> = surplus.iter().map(|node| node.id).collect();
        if !leaving.is_empty() {
            if !force {
                check_enough_nodes_remain(&status, &leaving)?;
            }
            print_warnings(replica_shortage(&status, &leaving).as_slice());
        }
        for node in surplus.iter().filter(|node| node.state == "active") {
            let consent = UserConfirmation::obtain(
                &confirmation_prompt(node, LEAVE_CONSEQUENCE),
                &node.name,
                *yes,
            )?;
            let request = LeaveNodeRequest { node: node.uuid.clone(), force: *force };
            let done = common.request_blocking(async |admin| admin.leave_node(request).await)?;
            consent.print_note(&done.message);
        }
        for NodeStatus { id, name, .. } in &surplus {
            eprintln!("waiting until {} has left", one_line(&NodeId(*id).named(name)));
            status = wait_for_removal(common, *id)?;
        }
        common.output_format.print(&status.nodes, |nodes| nodes_table(nodes))
    }
}

/// Polls until a leaving node is removed, and returns the cluster's status then.
fn wait_for_removal(common: &ClusterCommonArgs, id: u32) -> Result<ClusterStatus, Failure> {
    let mut polls_while_active = 0;
    while polls_while_active < POLLS_WHILE_ACTIVE_MAX {
        std::thread::sleep(WATCH_INTERVAL);
        let status = common
            .request_blocking(async |admin| admin.cluster_status(ClusterStatusRequest {}).await)?;
        match status.nodes.iter().find(|node| node.id == id).map(|node| node.state.as_str()) {
            Some("removed") => return Ok(status),
            Some("active") => polls_while_active += 1,
            _ => polls_while_active = 0,
        }
    }
    Err(Failure::new(FailureClass::Temporary, "the node is not leaving")
        .cause("its leave was cancelled, or the responding node is far behind")
        .advice("repeat the command to make it leave"))
}

/// Returns the members to remove, which are those not listed in `names`.
///
/// If there are members to remove, the function fails unless every name belongs to a node that can take over their
/// replicas. This prevents a mistyped name from removing the node that the user meant to keep.
fn nodes_to_remove(status: &ClusterStatus, names: &[String]) -> Result<Vec<NodeStatus>, Failure> {
    let members = status.nodes.iter().filter(|node| node.state != "removed").cloned();
    let (kept, surplus): (Vec<_>, Vec<_>) = members.partition(|node| names.contains(&node.name));
    let is_fit = |node: &NodeStatus| node.state == "active" && node.presence == "alive";
    let unfit =
        names.iter().find(|name| !kept.iter().any(|node| node.name == **name && is_fit(node)));
    if !surplus.is_empty()
        && let Some(name) = unfit
    {
        let error = format!("no node was removed: {name:?} is not an active node that is alive");
        return Err(Failure::new(FailureClass::BadInput, error)
            .advice("`duramen node list` shows the name and state of each node"));
    }
    Ok(surplus)
}

fn check_enough_nodes_remain(status: &ClusterStatus, leaving: &[u32]) -> Result<(), Failure> {
    let Some(shortage) = replica_shortage(status, leaving) else { return Ok(()) };
    Err(Failure::new(FailureClass::BadInput, "no node was removed").cause(shortage).advice(
        "first start another node with --join, or run `duramen topic alter NAME \
         --replication-factor N`; --force accepts fewer replicas",
    ))
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {}", one_line(warning));
    }
}

fn as_text(done: &NodeActionResponse) -> String {
    format!("{}\n", done.message)
}

/// The user's confirmation, and the node that it applies to.
struct NodeOperationConfirmation {
    consent: UserConfirmation,
    /// Identifies the node in the request. This is the UUID if it is known, because two nodes may have the same name.
    /// Otherwise it is the name that the user typed.
    node: String,
}

/// Asks for confirmation at a terminal. An empty `node` means the node that the command is connected to.
fn confirm_node_action(
    common: &ClusterCommonArgs,
    node: String,
    is_sure: bool,
    what: &str,
) -> Result<NodeOperationConfirmation, Failure> {
    if let Some(consent) = UserConfirmation::without_asking(is_sure) {
        return Ok(NodeOperationConfirmation { consent, node });
    }
    let status =
        common.request_blocking(async |admin| admin.cluster_status(ClusterStatusRequest {}).await);
    let status = match status {
        // The user may not read the cluster status, so the prompt can only show the node's name as it was typed.
        Err(Failure { class: FailureClass::Permission, .. }) if !node.is_empty() => {
            let consent = UserConfirmation::ask(&format!("node {node} {what}"), &node)?;
            return Ok(NodeOperationConfirmation { consent, node });
        }
        status => status?,
    };
    let meant = find(&status, &node)?;
    print_warnings(replica_shortage(&status, &[meant.id]).as_slice());
    let consent = UserConfirmation::ask(&confirmation_prompt(meant, what), &meant.name)?;
    Ok(NodeOperationConfirmation { consent, node: meant.uuid.clone() })
}

fn find<'s>(status: &'s ClusterStatus, name_or_id: &str) -> Result<&'s NodeStatus, Failure> {
    let names = status.nodes.iter().map(|node| NodeNames {
        id: NodeId(node.id),
        name: &node.name,
        uuid: &node.uuid,
        is_member: node.state != "removed",
    });
    let found =
        if name_or_id.is_empty() { Ok(NodeId(status.node)) } else { find_node(names, name_or_id) };
    let found = found.and_then(|id| {
        let node = status.nodes.iter().find(|node| node.id == id.0);
        node.ok_or(NodeNotFound::Unknown)
    });
    found.map_err(|error| {
        Failure::new(FailureClass::BadInput, error.to_string())
            .advice("`duramen node list` shows the id, name and address of each node")
    })
}

/// Returns the confirmation prompt. It shows the node's name, id and address, and whether the node is alive, so that
/// the user notices if they have selected the wrong node.
fn confirmation_prompt(node: &NodeStatus, what: &str) -> String {
    let NodeStatus { id, name, rpc_addr, .. } = node;
    let liveness = match node.presence.as_str() {
        _ if node.state == "removed" => "was already removed",
        "alive" => "is ALIVE",
        "suspect" => "has not responded recently",
        "unknown" => "has not been seen",
        _ => "is dead",
    };
    format!(
        "{} {liveness}.\nIt {what}. It can only come back as a new node, with an empty data directory.",
        NodeId(*id).named_at(name, rpc_addr)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u32, name: &str, presence: &str) -> NodeStatus {
        NodeStatus {
            id,
            name: name.into(),
            uuid: format!("uuid-{id}"),
            rpc_addr: format!("10.0.0.{id}:8400"),
            state: "active".into(),
            presence: presence.into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_question_names_the_node_that_goes_its_address_and_whether_it_lives() {
        let nodes = vec![node(1, "n1", "alive"), node(2, "n3", "alive"), node(3, "n2", "dead")];
        let status = ClusterStatus { node: 1, nodes, ..Default::default() };
        let meant = find(&status, "n3").unwrap();
        assert_eq!(meant.uuid, "uuid-2", "a name goes before a number");
        let prompt = confirmation_prompt(meant, "is removed at once");
        assert!(prompt.starts_with("n3 (node 2, 10.0.0.2:8400) is ALIVE.\n"), "{prompt}");
        assert!(
            confirmation_prompt(find(&status, "3").unwrap(), "goes")
                .contains("n2 (node 3, 10.0.0.3:8400) is dead")
        );
        assert_eq!(find(&status, "").unwrap().id, 1, "the node that answers");
        assert_eq!(find(&status, "n4").unwrap_err().class, FailureClass::BadInput);
    }
}
