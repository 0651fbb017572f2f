//! Merges the reports of a cluster's members into one health summary, with one line for each cause.

use super::settings::unequal_settings_notes;
use super::tolerance::{FailureTolerance, UnavailableReplicas, unwritable_partitions};
use super::zones::ZoneTolerance;
use crate::Failure;
use crate::support::members::{ClusterMemberEndpoint, ClusterMemberQueryResult};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::escape::one_line;
use duramen_model::released_texts::status::{NOT_THERE, THIS_NODE};
use duramen_observe::problem::Reason;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The health of a cluster, as it is printed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterHealthSummary {
    pub problems: Vec<String>,
    pub notes: Vec<String>,
    /// The cluster's failure tolerance, or `None` if no member has responded.
    pub tolerance: Option<FailureTolerance>,
    pub zones: ZoneTolerance,
}

/// Whether the node that sent `status` belongs to a cluster.
fn is_from_member(status: &pb::ClusterStatus) -> bool {
    status.nodes.iter().any(|node| node.id == status.node && node.state != "removed")
}

/// Returns the troubles of a status that are not those of its `node_problems`, each with its code.
fn coded_troubles(status: &pb::ClusterStatus) -> impl Iterator<Item = (&String, pb::TroubleCode)> {
    let count = status.troubles.len().saturating_sub(status.node_problems.len());
    status.troubles[..count].iter().enumerate().map(|(place, trouble)| {
        let code = status.trouble_codes.get(place).cloned();
        (trouble, code.unwrap_or_else(|| code_of_released_text(status, trouble)))
    })
}

/// Nodes of 0.5.0 send no codes.
fn code_of_released_text(status: &pb::ClusterStatus, trouble: &str) -> pb::TroubleCode {
    let mut members = status.nodes.iter().map(ClusterMemberEndpoint::from);
    match members.find(|member| trouble.starts_with(&format!("{member}{NOT_THERE}"))) {
        Some(lost) => pb::TroubleCode {
            reason: Reason::NodeLost.name().into(),
            node: lost.id,
            of_responder: false,
        },
        None => {
            pb::TroubleCode { of_responder: trouble.starts_with(THIS_NODE), ..Default::default() }
        }
    }
}

/// Returns whether the node that sent `status` cannot reach `member`.
fn cannot_reach(status: &pb::ClusterStatus, member: u32) -> bool {
    coded_troubles(status)
        .any(|(_, code)| code.node == member && code.reason == Reason::NodeLost.name())
}

/// Returns the nodes that were removed, or that the sender of `status` cannot reach. A removed node remains a voter in
/// each Raft group that lacks the majority to replace it.
fn lost_nodes(status: &pb::ClusterStatus) -> BTreeSet<u32> {
    let is_lost = |node: &&pb::NodeStatus| node.state == "removed" || cannot_reach(status, node.id);
    status.nodes.iter().filter(is_lost).map(|node| node.id).collect()
}

/// Returns the members whose own status should be fetched too: all other members that the sender of `status` can reach.
pub fn members_to_query(status: &pb::ClusterStatus) -> Vec<ClusterMemberEndpoint> {
    if !is_from_member(status) {
        return Vec::new();
    }
    let others = status.nodes.iter().filter(|it| it.id != status.node && it.state != "removed");
    others
        .map(ClusterMemberEndpoint::from)
        .filter(|member| !cannot_reach(status, member.id))
        .collect()
}

/// Collects the problems that the cluster's members report, without duplicates.
#[derive(Default)]
struct HealthProblemCollector {
    /// The cluster-wide problems, taken from the first node that reports any. The other nodes would repeat them with
    /// different wording.
    cluster_problems: Vec<String>,
    node_problems: Vec<String>,
    /// The pairs of node id and cause that are already in `node_problems`.
    reported_causes: BTreeSet<(u32, String)>,
    outages: UnavailableReplicas,
    /// The nodes whose disk is full or has stalled.
    failed_disks: BTreeSet<u32>,
    /// The members that report their own problems. Their reports are more recent than what other nodes know about them.
    self_reporting: BTreeSet<u32>,
}

impl HealthProblemCollector {
    /// Adds a node's status. `prefix` is prepended to messages whose meaning depends on which node reported them.
    fn add(&mut self, status: &pb::ClusterStatus, prefix: &str) {
        for problem in &status.node_problems {
            let is_second_hand =
                problem.node != status.node && self.self_reporting.contains(&problem.node);
            // Lag is the only problem that a node cannot detect in itself.
            if is_second_hand && problem.cause != Reason::Behind.name() {
                continue;
            }
            if problem.all_replicas {
                self.outages.nodes.insert(problem.node);
                self.failed_disks.insert(problem.node);
            }
            let replicas = problem.replicas.iter().map(|name| (problem.node, name.clone()));
            self.outages.replicas.extend(replicas);
            if self.reported_causes.insert((problem.node, problem.cause.clone())) {
                self.node_problems.push(problem.sentence.clone());
            }
        }
        self.outages.nodes.extend(lost_nodes(status));
        let is_first = self.cluster_problems.is_empty();
        for (trouble, code) in coded_troubles(status) {
            if code.of_responder {
                self.outages.nodes.insert(status.node);
                self.node_problems.push(format!("{prefix}{trouble}"));
            } else if is_first {
                self.cluster_problems.push(format!("{prefix}{trouble}"));
            }
        }
    }
}

impl ClusterHealthSummary {
    /// Builds the summary from the status of one node and the replies of the [`members_to_query`].
    pub fn of_cluster(
        first: &pb::ClusterStatus,
        replies: &[(ClusterMemberEndpoint, ClusterMemberQueryResult<pb::ClusterStatus>)],
    ) -> Self {
        let responses = replies.iter().filter_map(|(_, reply)| reply.as_ref().ok());
        let statuses: Vec<_> = std::iter::once(first).chain(responses).collect();
        let self_reporting = statuses.iter().map(|status| status.node).collect();
        let mut reports =
            HealthProblemCollector { self_reporting, ..HealthProblemCollector::default() };
        let mut notes = first.notes.clone();
        notes.extend(unequal_settings_notes(&first.nodes, &statuses));
        reports.add(first, "");
        for (member, reply) in replies {
            match reply {
                Ok(status) => reports.add(status, &format!("{member} reports: ")),
                Err(reason) => {
                    reports.outages.nodes.insert(member.id);
                    reports.node_problems.push(format!("{member} returned no status: {reason}"));
                }
            }
        }
        let tolerance =
            is_from_member(first).then(|| FailureTolerance::of(first, &reports.outages));
        let zones = if is_from_member(first) {
            ZoneTolerance::of(first, &reports.outages)
        } else {
            ZoneTolerance::default()
        };
        let unwritable = unwritable_partitions(first, &lost_nodes(first), &reports.failed_disks);
        let problems = [reports.cluster_problems, reports.node_problems, unwritable].concat();
        Self { problems, notes, tolerance, zones }
    }

    /// Builds the summary for the case that no node returned a status.
    pub fn of_failure(failure: Failure) -> Self {
        let cause = failure.cause.map(|cause| format!(": {cause}")).unwrap_or_default();
        Self { problems: vec![format!("{}{cause}", failure.error)], ..Self::default() }
    }

    pub fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }

    pub fn as_json(&self) -> Value {
        let tolerance = self.tolerance.as_ref();
        json!({
            "healthy": self.is_healthy(),
            "troubles": self.problems,
            "notes": self.notes,
            "failure_tolerance": tolerance.map(|tolerance| tolerance.nodes),
            "limiting_topic": tolerance.and_then(|tolerance| tolerance.topic.as_ref()),
            "survives_zone_loss": self.zones.survives_any_loss(),
            "zones": self.zones.as_json(),
        })
    }

    pub fn as_text(&self) -> String {
        let verdict = if self.is_healthy() { "healthy" } else { "not healthy" };
        let details = (self.problems.iter().cloned())
            .chain(self.tolerance.as_ref().map(FailureTolerance::to_string))
            .chain(self.zones.as_lines())
            .chain(self.notes.iter().map(|note| format!("note: {note}")));
        let details: String = details.map(|line| format!("  {}\n", one_line(&line))).collect();
        format!("{verdict}\n{details}")
    }
}
