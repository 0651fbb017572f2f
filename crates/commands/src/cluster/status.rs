//! `duramen cluster`: its subcommands, and the state of a cluster, once or whenever it changes.

use super::topic::{as_table as topics_table, compact_note};
use super::{About, Class, Failure, Names, align, block_on, failed, stdout};
use crate::shape::json_line;
use clap::{Args, Subcommand};
use duramen_client::wire::notes::add_notes;
use duramen_client::wire::pb::duramen::v1::{
    ClusterStatus, ClusterStatusRequest, FinishUpgradeRequest, ListTopicsRequest,
    ListTopicsResponse, NodeStatus,
};
use duramen_model::escape::one_line;
use duramen_model::{NodeId, PROTOCOL};
use futures_util::future::join_all;
use serde_json::json;
use std::fmt::Write;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

/// How often a watched cluster is asked.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long a command waits for each further member.
const MEMBER_ANSWER_MAX: Duration = Duration::from_secs(2);
/// With this many voters, the controller survives the loss of one.
const VOTERS_ENOUGH: usize = 3;

/// Arguments of `duramen cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: Act,
}

#[derive(Debug, Subcommand)]
enum Act {
    /// Write certificates and settings for the nodes of a new cluster, with TLS and access control.
    ///
    /// Each node gets a directory to copy to its machine, and the administrator one with the CA.
    /// No machine is contacted, and nothing is overwritten.
    Init(super::init::Init),
    /// Show the nodes, topics and problems of a cluster, as one node sees them.
    Status(Status),
    /// Check whether the cluster is healthy; exit code 75 if not.
    Health(Health),
    /// Finish an upgrade: use the new version's protocol, once all nodes run that version.
    ///
    /// Until then, each node can go back to its previous version. One day after the last node was
    /// upgraded, this happens automatically.
    FinishUpgrade(Status),
}

#[derive(Debug, Args)]
struct Status {
    #[command(flatten)]
    about: About,
}

#[derive(Debug, Args)]
struct Health {
    /// Keep running and print every change; Ctrl-C ends it.
    #[arg(long)]
    watch: bool,
    /// Wait until the cluster is healthy.
    #[arg(long)]
    exit_when_healthy: bool,
    /// The cluster is healthy only with at least this many nodes.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    nodes: Option<u16>,
    #[command(flatten)]
    about: About,
}

/// Runs the subcommand.
pub fn run(args: ClusterArgs) -> Result<(), Failure> {
    match args.action {
        Act::Init(init) => super::init::run(&init),
        Act::Status(Status { about }) => about.shape.print(&block_on(status_of(&about))?, as_text),
        Act::Health(health) => block_on(health.run()),
        Act::FinishUpgrade(Status { about }) => {
            let request = FinishUpgradeRequest {};
            let done = about.ask(async |admin| admin.finish_upgrade(request).await)?;
            if done.protocol < PROTOCOL {
                block_on(check_none_is_newer(&about))?;
            }
            about.shape.print(&done, |done| {
                format!("the cluster now uses protocol {}\n", done.protocol)
            })?;
            if about.shape.is_json() {
                return Ok(());
            }
            let listed = about.ask(async |admin| admin.list_topics(ListTopicsRequest {}).await)?;
            stdout::write_text(&listed.topics.iter().filter_map(compact_note).collect::<String>())
        }
    }
}

/// The status from any node.
async fn status_of(about: &About) -> Result<ClusterStatus, Failure> {
    let request = ClusterStatusRequest {};
    let mut status = about.asked(async |admin| admin.cluster_status(request).await).await?;
    add_notes(&mut status);
    Ok(status)
}

/// An older node calls the upgrade finished although it holds it back itself. A newer member names such nodes.
async fn check_none_is_newer(about: &About) -> Result<(), Failure> {
    // The first answer stands if the members cannot be listed.
    let Ok(status) = status_of(about).await else { return Ok(()) };
    let objection = async |node: &NodeStatus| {
        let mut admin = about.cluster.connect_to(&node.rpc_addr).await.ok()?.admin();
        let there = admin.cluster_status(ClusterStatusRequest {}).await.ok()?;
        if there.cluster_id != status.cluster_id {
            return None;
        }
        let error = admin.finish_upgrade(FinishUpgradeRequest {}).await.err()?;
        (error.code() == Some(Code::FailedPrecondition)).then_some(error)
    };
    let members = status.nodes.iter().filter(|node| node.state != "removed");
    let answers = join_all(members.map(|node| timeout(MEMBER_ANSWER_MAX, objection(node)))).await;
    answers.into_iter().find_map(|answer| answer.ok()?).map_or(Ok(()), |error| Err(failed(error)))
}

/// Why a cluster does not have `wanted` nodes yet.
fn lack_of_nodes(status: &ClusterStatus, wanted: usize) -> Option<String> {
    let active = || status.nodes.iter().filter(|node| node.state == "active");
    let (nodes, voters) = (active().count(), active().filter(|it| it.controller_voter).count());
    if nodes < wanted {
        return Some(format!(
            "the cluster has {nodes} of the {wanted} nodes that --nodes asks for"
        ));
    }
    (wanted > 1 && voters < wanted.min(VOTERS_ENOUGH))
        .then(|| format!("only {voters} of {nodes} nodes vote in the controller's group yet"))
}

/// The health of a cluster, as it is printed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Verdict {
    is_healthy: bool,
    troubles: Vec<String>,
    notes: Vec<String>,
}

impl Verdict {
    fn of(asked: Result<ClusterStatus, Failure>) -> Self {
        match asked {
            Ok(ClusterStatus { healthy, troubles, notes, .. }) => {
                Self { is_healthy: healthy, troubles, notes }
            }
            Err(failure) => {
                let cause = failure.cause.map(|cause| format!(": {cause}")).unwrap_or_default();
                Self {
                    is_healthy: false,
                    troubles: vec![format!("{}{cause}", failure.error)],
                    notes: Vec::new(),
                }
            }
        }
    }

    fn print(&self, is_json: bool) -> Result<(), Failure> {
        if is_json {
            let object =
                json!({"healthy": self.is_healthy, "troubles": self.troubles, "notes": self.notes});
            return stdout::write(json_line(&object).as_bytes());
        }
        stdout::write_text(&self.as_text())
    }

    fn as_text(&self) -> String {
        let verdict = if self.is_healthy { "healthy" } else { "not healthy" };
        let troubles = self.troubles.iter().map(|trouble| format!("  {}\n", one_line(trouble)));
        let notes = self.notes.iter().map(|note| format!("  note: {}\n", one_line(note)));
        format!("{verdict}\n{}", troubles.chain(notes).collect::<String>())
    }
}

impl Health {
    /// The status from any node. If that finds nothing wrong, the other members are asked: each knows only the
    /// state of its own replicas.
    async fn status(&self) -> Result<ClusterStatus, Failure> {
        let mut status = status_of(&self.about).await?;
        if let Some(lack) = self.nodes.and_then(|nodes| lack_of_nodes(&status, nodes.into())) {
            status.healthy = false;
            status.troubles.push(lack);
        }
        if !status.healthy {
            return Ok(status);
        }
        let others =
            status.nodes.iter().filter(|node| node.id != status.node && node.state != "removed");
        let asking = others
            .map(|node| timeout(MEMBER_ANSWER_MAX, self.troubles_at(node, &status.cluster_id)));
        // The cluster reaches all members, or it would not be healthy. This machine need not.
        let answers = join_all(asking).await.into_iter().filter_map(|answer| answer.ok()?);
        status.troubles = answers.flatten().collect();
        status.healthy = status.troubles.is_empty();
        Ok(status)
    }

    async fn troubles_at(&self, node: &NodeStatus, cluster_id: &str) -> Option<Vec<String>> {
        let client = self.about.cluster.connect_to(&node.rpc_addr).await.ok()?;
        let mut status = client.admin().cluster_status(ClusterStatusRequest {}).await.ok()?;
        add_notes(&mut status);
        let name = NodeId(node.id).named_at(&node.name, &node.rpc_addr);
        let reported = |trouble| format!("{name} reports: {trouble}");
        (status.cluster_id == cluster_id).then(|| status.troubles.iter().map(reported).collect())
    }

    async fn run(&self) -> Result<(), Failure> {
        let is_json = self.about.shape.is_json();
        let mut last_shown = None;
        loop {
            let asked = self.status().await;
            if !self.watch && !self.exit_when_healthy {
                let verdict = Verdict::of(Ok(asked?));
                verdict.print(is_json)?;
                return if verdict.is_healthy { Ok(()) } else { Err(unwell()) };
            }
            let verdict = Verdict::of(asked);
            if last_shown.as_ref() != Some(&verdict) {
                verdict.print(is_json)?;
            }
            if verdict.is_healthy && self.exit_when_healthy {
                return Ok(());
            }
            last_shown = Some(verdict);
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }
}

fn unwell() -> Failure {
    Failure::new(Class::Temporary, "the cluster is not healthy").advice(
        "`duramen cluster status` shows details; `duramen cluster health --exit-when-healthy` \
         waits until it is",
    )
}

pub(super) fn as_text(status: &ClusterStatus) -> String {
    let names = Names::in_status(status);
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
        write!(text, "\n{}", topics_table(&topics)).expect("a string accepts any text");
    }
    if status.protocol_available > status.protocol {
        write!(
            text,
            "\nall nodes support protocol {}: `duramen cluster finish-upgrade` switches to it; \
             after that, no node can go back to its previous version\n",
            status.protocol_available
        )
        .expect("a string accepts any text");
    }
    let (troubles, notes) = (status.troubles.clone(), status.notes.clone());
    let verdict = Verdict { is_healthy: status.healthy, troubles, notes };
    write!(text, "\n{}", verdict.as_text()).expect("a string accepts any text");
    text
}

pub(super) fn nodes_table(nodes: &[NodeStatus]) -> String {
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
    for node in nodes {
        let mut labels: Vec<_> =
            node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        labels.sort_unstable();
        rows.push(vec![
            node.name.clone(),
            node.id.to_string(),
            node.state.clone(),
            node.presence.clone(),
            node.rpc_addr.clone(),
            node.gossip_addr.clone(),
            node.version.clone(),
            node.replicas.to_string(),
            node.leaders.to_string(),
            if node.controller_voter { "voter" } else { "learner" }.into(),
            labels.join(" "),
            node.progress.clone(),
        ]);
    }
    align(&rows)
}
