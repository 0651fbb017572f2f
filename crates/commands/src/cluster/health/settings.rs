//! Finds the settings that should be the same on all nodes, but differ.

use duramen_client::wire::pb::duramen::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};

/// The names of the nodes that have each value of one setting.
type NodesByValue<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Returns one note for each setting that differs between the senders of `statuses`. A node that does not report a
/// setting is left out of the comparison.
pub(super) fn unequal_settings_notes(
    members: &[pb::NodeStatus],
    statuses: &[&pb::ClusterStatus],
) -> Vec<String> {
    let mut settings: BTreeMap<&str, NodesByValue<'_>> = BTreeMap::new();
    for status in statuses {
        let Some(node) = members.iter().find(|node| node.id == status.node) else { continue };
        for (key, value) in &status.shared_settings {
            let values = settings.entry(key.as_str()).or_default();
            values.entry(value.as_str()).or_default().insert(node.name.as_str());
        }
    }
    settings.retain(|_, values| values.len() > 1);
    settings.into_iter().map(|(key, values)| note(key, values)).collect()
}

fn note(key: &str, values: NodesByValue<'_>) -> String {
    let mut parts = Vec::new();
    for (value, nodes) in values {
        let value = if value.is_empty() { "empty" } else { value };
        parts.push(format!("{value} ({})", Vec::from_iter(nodes).join(", ")));
    }
    format!("{key} differs between nodes: {}; set the same value on all", parts.join(", "))
}
