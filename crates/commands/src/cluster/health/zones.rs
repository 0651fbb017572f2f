//! Determines whether the controller and all partitions would keep their majorities without each zone.

use super::tolerance::UnavailableReplicas;
use duramen_client::wire::pb::duramen::v1 as pb;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The node label that names a node's zone.
const ZONE_LABEL: &str = "rack";

/// The effect of losing each zone. It is empty if no node has a zone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ZoneTolerance {
    losses: Vec<ZoneLoss>,
    unlabelled_nodes: Vec<String>,
}

/// The Raft groups that would have no majority without one zone.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ZoneLoss {
    zone: String,
    nodes: Vec<String>,
    stops_controller: bool,
    stopped_topics: Vec<String>,
}

impl ZoneTolerance {
    pub fn of(status: &pb::ClusterStatus, outages: &UnavailableReplicas) -> Self {
        let mut zones: BTreeMap<&str, Vec<&pb::NodeStatus>> = BTreeMap::new();
        let mut unlabelled_nodes = Vec::new();
        for node in status.nodes.iter().filter(|node| node.state != "removed") {
            match node.labels.get(ZONE_LABEL) {
                Some(zone) => zones.entry(zone).or_default().push(node),
                None => unlabelled_nodes.push(node.name.clone()),
            }
        }
        if zones.is_empty() {
            return Self::default();
        }
        let losses = zones.iter().map(|(zone, nodes)| ZoneLoss::of(zone, nodes, status, outages));
        Self { losses: losses.collect(), unlabelled_nodes }
    }

    /// Returns whether the cluster survives the loss of any one zone, or `None` if missing labels leave that unknown.
    pub fn survives_any_loss(&self) -> Option<bool> {
        if !self.losses.iter().all(ZoneLoss::is_survived) {
            return Some(false);
        }
        (!self.losses.is_empty() && self.unlabelled_nodes.is_empty()).then_some(true)
    }

    pub fn as_json(&self) -> Value {
        self.losses.iter().map(ZoneLoss::as_json).collect()
    }

    pub fn as_lines(&self) -> Vec<String> {
        if self.survives_any_loss() == Some(true) {
            let zones: Vec<&str> = self.losses.iter().map(|loss| loss.zone.as_str()).collect();
            return vec![format!("survives the loss of any one zone ({})", zones.join(", "))];
        }
        // Such a cluster is not meant to survive its zone, and a permanent warning would hide real ones.
        if let [only] = &self.losses[..]
            && self.unlabelled_nodes.is_empty()
        {
            return vec![format!("note: all nodes are in the zone {}", only.zone)];
        }
        let fatal = self.losses.iter().filter(|loss| !loss.is_survived());
        let mut lines: Vec<String> = fatal.map(ZoneLoss::warning).collect();
        if !self.unlabelled_nodes.is_empty() {
            lines.push(format!(
                "warning: the effect of losing a zone is not fully known, because some nodes have \
                 no zone ({}): restart them with `--label {ZONE_LABEL}=ZONE`",
                self.unlabelled_nodes.join(", ")
            ));
        }
        lines
    }
}

impl ZoneLoss {
    fn of(
        zone: &str,
        nodes: &[&pb::NodeStatus],
        status: &pb::ClusterStatus,
        outages: &UnavailableReplicas,
    ) -> Self {
        let mut outages = outages.clone();
        outages.nodes.extend(nodes.iter().map(|node| node.id));
        let is_stopped = |topic: &&pb::TopicDescription| {
            outages.spare_topic_voters(topic).is_some_and(|spare| spare < 0)
        };
        let stopped_topics = status.topics.iter().filter(is_stopped);
        Self {
            zone: zone.to_owned(),
            nodes: nodes.iter().map(|node| node.name.clone()).collect(),
            stops_controller: outages.spare_controller_voters(status) < 0,
            stopped_topics: stopped_topics.map(|topic| topic.name.clone()).collect(),
        }
    }

    fn is_survived(&self) -> bool {
        !self.stops_controller && self.stopped_topics.is_empty()
    }

    fn as_json(&self) -> Value {
        json!({
            "name": self.zone,
            "nodes": self.nodes,
            "survives_loss": self.is_survived(),
            "controller_at_risk": self.stops_controller,
            "topics_at_risk": self.stopped_topics,
        })
    }

    fn warning(&self) -> String {
        let controller = self.stops_controller.then(|| "the controller".to_owned());
        let topics = match &self.stopped_topics[..] {
            [] => None,
            [only] => Some(format!("the topic {only}")),
            many => Some(format!("{} topics", many.len())),
        };
        let stopped: Vec<String> = controller.into_iter().chain(topics).collect();
        format!(
            "warning: losing the zone {} would leave {} without a majority: `duramen cluster \
             health --json` has the details",
            self.zone,
            stopped.join(" and ")
        )
    }
}
