//! `duramen alerts`: lists the alerts of all nodes of a cluster.

use crate::support::members::{
    ClusterMemberEndpoint, ClusterMemberQueryResult, ClusterMembersClient,
};
use crate::support::observer::{NodeCommonArgs, await_response};
use crate::{Failure, NodeAddress, block_on};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{Alert, AlertsResponse};
use duramen_client::{Client, ClientOptions};
use duramen_model::escape::one_line;
use duramen_model::{NodeId, Timestamp};
use serde::Serialize;

/// Arguments of `duramen alerts`.
#[derive(Debug, Args)]
pub struct AlertsArgs {
    /// Also show the most recently resolved alerts.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    common: NodeCommonArgs,
}

/// The alerts of a cluster, as they are printed.
#[derive(Debug, Default, Serialize)]
struct ClusterAlerts {
    /// The alerts of the node that the command connected to. Scripts that read the JSON output expect only that node's
    /// alerts here, so the rest go into `other_nodes`.
    alerts: Vec<Alert>,
    /// The node that the command connected to, if it could be identified among the members.
    node: Option<NodeNameAndAddress>,
    other_nodes: Vec<NodeAlerts>,
    /// The cluster members whose alerts could not be fetched.
    unreachable: Vec<UnreachableNode>,
    /// The error that prevented listing the other members.
    members_error: Option<String>,
}

#[derive(Debug, Serialize)]
struct NodeNameAndAddress {
    id: u32,
    name: String,
    rpc_addr: String,
}

#[derive(Debug, Serialize)]
struct NodeAlerts {
    #[serde(flatten)]
    node: NodeNameAndAddress,
    alerts: Vec<Alert>,
}

#[derive(Debug, Serialize)]
struct UnreachableNode {
    #[serde(flatten)]
    node: NodeNameAndAddress,
    error: String,
}

/// Collects the alerts of all members and prints them.
pub fn run(
    AlertsArgs { all, common: NodeCommonArgs { output_format, node } }: AlertsArgs,
) -> Result<(), Failure> {
    let options = node.options()?;
    let mut cluster = block_on(node.at_first_usable(async |node| gather_at(node, &options).await))?;
    let of_others = cluster.other_nodes.iter_mut().map(|other| &mut other.alerts);
    for alerts in of_others.chain([&mut cluster.alerts]) {
        alerts.retain(|alert| all || alert.ended_ms.is_none());
    }
    output_format.print(&cluster, ClusterAlerts::as_text)
}

/// Collects the cluster's alerts through `node`. Fails only if that node's own alerts cannot be fetched.
async fn gather_at(node: &NodeAddress, options: &ClientOptions) -> Result<ClusterAlerts, Failure> {
    let entry = node.client_with(options).await?;
    let own = await_response(node, entry.observer().alerts()).await?;
    let mut cluster = ClusterAlerts { alerts: own.alerts, ..ClusterAlerts::default() };
    match await_response(node, ClusterMembersClient::list(entry, options.clone())).await {
        Ok(members) => {
            let replies =
                members.request_all(async |client: Client| client.observer().alerts().await).await;
            cluster.add(members.entry_node(), replies);
        }
        Err(failure) => {
            let cause = failure.cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            cluster.members_error = Some(format!("{}{cause}", failure.error));
        }
    }
    Ok(cluster)
}

impl ClusterAlerts {
    /// Adds the alerts that the cluster members have returned. `entry` is the id of the node that the command connected
    /// to. That node's reply is skipped, because its alerts are already in `self.alerts`.
    fn add(
        &mut self,
        entry: u32,
        replies: Vec<(ClusterMemberEndpoint, ClusterMemberQueryResult<AlertsResponse>)>,
    ) {
        for (ClusterMemberEndpoint { id, name, rpc_addr }, reply) in replies {
            let node = NodeNameAndAddress { id, name, rpc_addr };
            match reply {
                _ if entry == id => self.node = Some(node),
                Ok(AlertsResponse { alerts }) => {
                    self.other_nodes.push(NodeAlerts { node, alerts });
                }
                Err(error) => {
                    self.unreachable.push(UnreachableNode { node, error });
                }
            }
        }
    }

    /// Formats the alerts as text. Active alerts of severity `page` come first, followed by the other active alerts,
    /// the resolved alerts, and finally the nodes whose alerts could not be fetched.
    fn as_text(&self) -> String {
        let own = self.alerts.iter().map(|alert| (alert, self.node.as_ref()));
        let of_others = self
            .other_nodes
            .iter()
            .flat_map(|other| other.alerts.iter().map(move |alert| (alert, Some(&other.node))));
        let mut alerts: Vec<_> = own.chain(of_others).collect();
        alerts.sort_by_key(|(alert, _)| {
            (alert.ended_ms.map(std::cmp::Reverse), alert.severity != "page")
        });
        let mut missing = String::new();
        for UnreachableNode { node, error } in &self.unreachable {
            let line = format!("the alerts of {} are not known: {error}", node.full());
            missing += &format!("{}\n", one_line(&line));
        }
        if let Some(error) = &self.members_error {
            missing += &format!("the alerts of other nodes are not known: {}\n", one_line(error));
        }
        // Several nodes may raise an alert about the same thing, such as a lost node.
        let mut distinct = Vec::<(&Alert, Vec<String>)>::new();
        for (alert, node) in alerts {
            let is_same = |other: &Alert| {
                (&other.kind, &other.subject, other.ended_ms)
                    == (&alert.kind, &alert.subject, alert.ended_ms)
                    && shared_part(other) == shared_part(alert)
            };
            let name = node.map(NodeNameAndAddress::full);
            match distinct.iter_mut().find(|(other, _)| is_same(other)) {
                Some((_, nodes)) => nodes.extend(name),
                None => distinct.push((alert, Vec::from_iter(name))),
            }
        }
        let mut paragraphs: Vec<_> =
            distinct.into_iter().map(|(alert, nodes)| paragraph(alert, &nodes)).collect();
        match (paragraphs.is_empty(), missing.is_empty()) {
            (true, true) => return "no alerts\n".into(),
            (true, false) => return format!("no alerts on the nodes that responded\n{missing}"),
            (false, true) => {}
            (false, false) => paragraphs.push(missing),
        }
        paragraphs.join("\n")
    }
}

/// Returns a text that is the same at all nodes that raise an alert about the same thing.
fn shared_part(alert: &Alert) -> &str {
    match alert.kind.as_str() {
        "node_lost" => "",
        "open_transaction" if !alert.partition.is_empty() => &alert.partition,
        _ => &alert.sentence,
    }
}

impl NodeNameAndAddress {
    fn full(&self) -> String {
        NodeId(self.id).named_at(&self.name, &self.rpc_addr)
    }
}

fn paragraph(alert: &Alert, raised_by: &[String]) -> String {
    let time = |ms| Timestamp(ms).rfc3339();
    let mut text = format!("{}: {}\n", one_line(&alert.kind), one_line(&alert.sentence));
    for (label, value) in [
        ("raised by", &raised_by.join(", ")),
        ("severity", &alert.severity),
        ("since", &time(alert.since_ms)),
        ("ended", &alert.ended_ms.map(time).unwrap_or_default()),
        ("reaction", &alert.reaction),
        ("try", &alert.advice),
        ("runbook", &alert.runbook),
    ] {
        if !value.is_empty() {
            text += &format!("  {label:<9} {}\n", one_line(value));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(kind: &str, severity: &str) -> Alert {
        Alert { kind: kind.into(), severity: severity.into(), ..Alert::default() }
    }

    /// Builds the alerts of a three-node cluster. Node 1, to which the command is connected, has a warning. Node 2 has
    /// an alert of severity `page`, and node 3 is down.
    fn cluster() -> ClusterAlerts {
        let member =
            |id| ClusterMemberEndpoint { id, name: format!("m{id}"), rpc_addr: format!("h:{id}") };
        let response = |alerts| Ok(AlertsResponse { alerts });
        let own = vec![alert("node_lost", "warning")];
        let mut cluster = ClusterAlerts { alerts: own.clone(), ..ClusterAlerts::default() };
        let replies = vec![
            (member(1), response(own)),
            (member(2), response(vec![alert("disk_full", "page")])),
            (member(3), Err("refused".into())),
        ];
        cluster.add(1, replies);
        cluster
    }

    #[test]
    fn text_begins_with_the_page_of_another_node_and_ends_with_the_missing_node() {
        let text = cluster().as_text();
        assert!(text.starts_with("disk_full: \n  raised by m2 (node 2, h:2)\n"), "{text}");
        assert_eq!(text.matches("node_lost").count(), 1, "{text}");
        assert!(text.ends_with("of m3 (node 3, h:3) are not known: refused\n"), "{text}");
    }

    #[test]
    fn an_alert_of_several_nodes_is_shown_once() {
        let mut cluster = cluster();
        cluster.other_nodes[0].alerts = cluster.alerts.clone();
        let text = cluster.as_text();
        assert_eq!(text.matches("node_lost").count(), 1, "{text}");
        assert!(text.contains("raised by m1 (node 1, h:1), m2 (node 2, h:2)\n"), "{text}");
    }

    #[test]
    fn alerts_about_open_transactions_are_merged_only_if_they_cover_the_same_partition() {
        let sentences = [
            "a/0: for 61s",
            "a/0: for 62s",
            "b/0: for 9m",
            "a/0: for 63s; 2 partitions are affected",
        ];
        let open = |sentence: &str| Alert {
            sentence: sentence.into(),
            partition: if sentence == sentences[3] { "" } else { &sentence[..3] }.into(),
            ..alert("open_transaction", "warning")
        };
        let text = ClusterAlerts { alerts: sentences.map(open).into(), ..ClusterAlerts::default() }
            .as_text();
        assert_eq!(
            sentences.map(|sentence| text.contains(sentence)),
            [true, false, true, true],
            "{text}"
        );
    }

    #[test]
    fn the_json_field_alerts_has_only_those_of_the_node_that_was_asked() {
        let json = serde_json::to_value(cluster()).unwrap();
        assert_eq!(json["alerts"], serde_json::json!([alert("node_lost", "warning")]));
        assert_eq!(json["other_nodes"][0]["alerts"][0]["kind"], "disk_full");
        assert_eq!(json["unreachable"][0]["name"], "m3");
    }
}
