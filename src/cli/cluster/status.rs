//! `duramen cluster`: the state of a cluster, once or whenever it changes.

use super::topic::{as_table as topics_table, compact_note};
use super::{About, Class, Failure, align, block_on, node_name, stdout};
use crate::cli::shape::json_line;
use clap::{Args, Subcommand};
use duramen::model::escape::one_line;
use duramen::wire::pb::duramen::v1::{
    ClusterStatus, ClusterStatusRequest, FinishUpgradeRequest, ListTopicsRequest,
    ListTopicsResponse, NodeStatus,
};
use futures_util::future::join_all;
use serde_json::json;
use std::fmt::Write;
use std::time::Duration;
use tokio::time::timeout;

/// How often a watched cluster is asked.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long `health` waits for each further member.
const MEMBER_ANSWER_MAX: Duration = Duration::from_secs(2);

/// Arguments of `duramen cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: Act,
}

#[derive(Debug, Subcommand)]
enum Act {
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
    #[command(flatten)]
    about: About,
}

/// Runs the subcommand.
pub fn run(args: ClusterArgs) -> Result<(), Failure> {
    match args.action {
        Act::Status(Status { about }) => {
            let request = ClusterStatusRequest {};
            let status = about.ask(async |admin| admin.cluster_status(request).await)?;
            about.shape.print(&status, as_text)
        }
        Act::Health(health) => block_on(health.run()),
        Act::FinishUpgrade(Status { about }) => {
            let request = FinishUpgradeRequest {};
            let done = about.ask(async |admin| admin.finish_upgrade(request).await)?;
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

/// The health of a cluster, as it is printed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Verdict {
    is_healthy: bool,
    troubles: Vec<String>,
}

impl Verdict {
    fn of(asked: Result<ClusterStatus, Failure>) -> Self {
        match asked {
            Ok(status) => Self { is_healthy: status.healthy, troubles: status.troubles },
            Err(failure) => {
                let cause = failure.cause.map(|cause| format!(": {cause}")).unwrap_or_default();
                Self { is_healthy: false, troubles: vec![format!("{}{cause}", failure.error)] }
            }
        }
    }

    fn print(&self, is_json: bool) -> Result<(), Failure> {
        if is_json {
            let object = json!({"healthy": self.is_healthy, "troubles": self.troubles});
            return stdout::write(json_line(&object).as_bytes());
        }
        stdout::write_text(&self.as_text())
    }

    fn as_text(&self) -> String {
        if self.is_healthy {
            return "healthy\n".into();
        }
        let troubles = self.troubles.iter().map(|trouble| format!("  {}\n", one_line(trouble)));
        format!("not healthy\n{}", troubles.collect::<String>())
    }
}

impl Health {
    /// The status from any node. If that finds nothing wrong, the other members are asked: each knows only the
    /// state of its own replicas.
    async fn status(&self) -> Result<ClusterStatus, Failure> {
        let request = ClusterStatusRequest {};
        let mut status =
            self.about.asked(async |admin| admin.cluster_status(request).await).await?;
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
        let status = client.admin().cluster_status(ClusterStatusRequest {}).await.ok()?;
        let reported = |trouble| format!("{} ({}) reports: {trouble}", node.name, node.rpc_addr);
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
    let mut text = format!(
        "cluster {}, as node {} sees it; controller {} in term {}; protocol {}\n\n{}",
        status.cluster_id,
        node_name(status.node),
        node_name(status.controller_leader),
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
    let troubles = status.troubles.clone();
    let verdict = Verdict { is_healthy: status.healthy, troubles };
    write!(text, "\n{}", verdict.as_text()).expect("a string accepts any text");
    text
}

pub(super) fn nodes_table(nodes: &[NodeStatus]) -> String {
    let heads = [
        "NODE",
        "NAME",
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
            node_name(node.id),
            node.name.clone(),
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
