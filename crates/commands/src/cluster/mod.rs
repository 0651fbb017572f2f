//! `duramen cluster`: the subcommands that set up, inspect, upgrade and recover a cluster.
//!
//! Start at `run`. This file implements `status`; the others have their own modules.

mod deletion_grace;
mod finish_upgrade;
mod health;
mod init;
mod recover;

pub use health::health_as_json;

use crate::support::admin::ClusterCommonArgs;
use crate::support::names::NodeNamesById;
use crate::support::table::{align, dash};
use crate::topic::as_table as topics_table;
use crate::{Failure, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{
    ClusterStatus, ClusterStatusRequest, ListTopicsResponse, NodeStatus,
};
use health::{ClusterHealthArgs, ClusterHealthSummary};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The number of removed nodes that a table shows, besides those that still have replicas.
const REMOVED_SHOWN_MAX: usize = 5;

/// Arguments of `duramen cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Write certificates and settings for the nodes of a new cluster, with TLS and access control.
    ///
    /// Creates one directory per node, to copy to that node's machine, and one for the administrator, which holds the
    /// CA. No machine is contacted, and nothing is overwritten.
    Init(init::ClusterInitArgs),
    /// Show the nodes, topics and problems of a cluster, as one node sees them.
    Status(ClusterStatusArgs),
    /// Check whether the cluster is healthy; exit code 75 if not.
    ///
    /// Queries all members, and also prints how many more node failures the cluster can tolerate.
    Health(ClusterHealthArgs),
    /// Show or set the time for which a deleted topic can be undeleted.
    ///
    /// A change applies to the topics that are deleted afterwards.
    DeletionGrace(deletion_grace::DeletionGraceArgs),
    /// Finish an upgrade: switch to the new version's protocol, once all nodes run that version.
    ///
    /// Until then, each node can be rolled back to its previous version. If the new version's rules would lock clients
    /// out, the command changes nothing, and prints the commands that prepare for them.
    FinishUpgrade(finish_upgrade::FinishUpgradeArgs),
    /// Give up lost nodes, and bring back the partitions that have no majority without them.
    ///
    /// Each partition continues from its best surviving replica, so the latest acknowledged records may be lost. The
    /// plan is printed first. The controller must still have a majority; otherwise use `duramen recover`.
    Recover(recover::ClusterRecoverArgs),
}

#[derive(Debug, Args)]
struct ClusterStatusArgs {
    #[command(flatten)]
    common: ClusterCommonArgs,
}

/// Runs the subcommand.
pub fn run(args: ClusterArgs) -> Result<(), Failure> {
    match args.action {
        ClusterCommand::Init(init) => init::run(&init),
        ClusterCommand::Status(ClusterStatusArgs { common }) => {
            common.output_format.print(&block_on(status_of(&common))?, as_text)
        }
        ClusterCommand::Health(health) => block_on(health.run()),
        ClusterCommand::Recover(recover) => block_on(recover.run()),
        ClusterCommand::DeletionGrace(grace) => deletion_grace::run(&grace),
        ClusterCommand::FinishUpgrade(finish) => finish_upgrade::run(finish),
    }
}

/// Fetches the cluster status from any node.
async fn status_of(common: &ClusterCommonArgs) -> Result<ClusterStatus, Failure> {
    let request = ClusterStatusRequest {};
    common.request_admin(async |admin| admin.cluster_status(request).await).await
}

pub(crate) fn as_text(status: &ClusterStatus) -> String {
    let names = NodeNamesById::in_status(status);
    let mut text = format!(
        "cluster {}, as {} sees it; controller {} in term {}; protocol {}\n\n{}",
        status.cluster_id,
        if status.node == 0 { "this node".into() } else { names.full(status.node) },
        names.full(status.controller_leader),
        status.controller_term,
        status.protocol,
        nodes_table(&status.nodes)
    );
    if !status.topics.is_empty() {
        let topics = ListTopicsResponse { topics: status.topics.clone() };
        write!(text, "\n{}", topics_table(&topics)).expect("writing to a String cannot fail");
    }
    if status.protocol_available > status.protocol {
        write!(
            text,
            "\nall nodes support protocol {}: `duramen cluster finish-upgrade` switches to it; \
             after that, no node can go back to its previous version\n",
            status.protocol_available
        )
        .expect("writing to a String cannot fail");
    }
    let summary = ClusterHealthSummary {
        problems: status.troubles.clone(),
        notes: status.notes.clone(),
        ..ClusterHealthSummary::default()
    };
    write!(text, "\n{}", summary.as_text()).expect("writing to a String cannot fail");
    text
}

fn controller_role(node: &NodeStatus) -> String {
    if node.controller_voter {
        "voter".into()
    } else if node.state == "removed" {
        dash()
    } else {
        "learner".into()
    }
}

pub(crate) fn nodes_table(nodes: &[NodeStatus]) -> String {
    let heads = [
        "NAME",
        "NUMBER",
        "STATE",
        "PRESENCE",
        "RPC",
        "GOSSIP",
        "VERSION",
        "REPLICAS",
        "LEADERS",
        "CONTROLLER",
        "LABELS",
        "PROGRESS",
    ];
    let mut rows = vec![heads.map(String::from).to_vec()];
    // The cluster does not record when it removed a node, so the nodes that joined first are left out.
    let gone = nodes.iter().filter(|node| node.state == "removed" && node.replicas == 0);
    let left_out: BTreeSet<u32> = gone.rev().skip(REMOVED_SHOWN_MAX).map(|node| node.id).collect();
    for node in nodes.iter().filter(|node| !left_out.contains(&node.id)) {
        // Nodes tell each other their Kafka addresses in labels, which only the JSON shows.
        let own =
            node.labels.iter().filter(|(key, _)| !["kafka", "kafka_advertised"].contains(&&***key));
        let mut labels: Vec<_> = own.map(|(key, value)| format!("{key}={value}")).collect();
        labels.sort_unstable();
        rows.push(vec![
            node.name.clone(),
            node.id.to_string(),
            if node.maintenance {
                format!("{},maintenance", node.state)
            } else {
                node.state.clone()
            },
            node.presence.clone(),
            node.rpc_addr.clone(),
            node.gossip_addr.clone(),
            node.version.clone(),
            node.replicas.to_string(),
            node.leaders.to_string(),
            controller_role(node),
            labels.join(" "),
            node.progress.clone(),
        ]);
    }
    let note = match left_out.len() {
        0 => String::new(),
        1 => "1 more removed node is not shown; --json lists all\n".to_owned(),
        count => format!("{count} more removed nodes are not shown; --json lists all\n"),
    };
    align(&rows) + note.as_str()
}
