//! Node names, which commands print instead of, or next to, the node ids in responses.

use crate::Failure;
use crate::support::shape::OutputFormatArgs;
use crate::support::table::dash;
use duramen_client::ClusterClient;
use duramen_client::wire::pb::duramen::v1::ClusterStatus;
use duramen_model::NodeId;
use duramen_model::escape::one_line;
use serde::Serialize;
use std::collections::BTreeMap;

/// Node names by id. In responses, the id 0 means no node.
#[derive(Debug, Clone, Default, Serialize)]
pub struct NodeNamesById(BTreeMap<u32, String>);

/// A response for JSON output, extended with a map from node ids to node names.
#[derive(Serialize)]
struct ResponseWithNodeNames<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    node_names: &'a NodeNamesById,
}

impl NodeNamesById {
    /// Returns the node names that the client fetched while connecting. They are available without any permission.
    pub fn of(cluster: &ClusterClient) -> Self {
        Self(cluster.node_names())
    }

    /// Returns the names in a cluster status, including those of removed nodes.
    pub fn in_status(status: &ClusterStatus) -> Self {
        Self(status.nodes.iter().map(|node| (node.id, node.name.clone())).collect())
    }

    /// Returns the ids of the nodes whose names are known.
    pub fn node_ids(&self) -> impl Iterator<Item = u32> {
        self.0.keys().copied()
    }

    /// Returns a node's name, if it is known.
    pub fn get(&self, node: u32) -> Option<&str> {
        self.0.get(&node).map(String::as_str).filter(|name| !name.is_empty())
    }

    /// Formats a node for use in a sentence, such as `n3 (node 2)`.
    pub fn full(&self, node: u32) -> String {
        let name = one_line(self.get(node).unwrap_or_default());
        if node == 0 { dash() } else { NodeId(node).named(&name) }
    }

    /// Formats a node for use in a table, such as `n3`.
    pub fn short(&self, node: u32) -> String {
        self.get(node).map_or_else(|| self.full(node), Into::into)
    }

    /// Parses the node id from a label such as `n2`.
    pub fn parse_node_id(label: &str) -> Option<u32> {
        label.strip_prefix('n')?.parse().ok()
    }

    /// Like [`OutputFormatArgs::print`], but adds the field `node_names` to the JSON object.
    pub fn print<T: Serialize>(
        &self,
        output_format: OutputFormatArgs,
        answer: &T,
        as_text: impl FnOnce(&T, &Self) -> String,
    ) -> Result<(), Failure> {
        output_format
            .print(&ResponseWithNodeNames { answer, node_names: self }, |_| as_text(answer, self))
    }
}

#[cfg(test)]
impl NodeNamesById {
    /// Returns example names in which node 1 is `n1`, node 2 is `n3`, and no other node is known.
    pub fn example() -> Self {
        Self([(1, "n1".into()), (2, "n3".into())].into())
    }
}
