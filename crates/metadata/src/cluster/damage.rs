//! The node label that lists a node's damaged replicas, so that the planner moves leadership to other replicas.
//!
//! The label needs no new protocol version, because an older controller leader simply
//! ignores it.

use super::catalogue::Catalogue;
use duramen_model::{GroupId, ReplicaId};

/// The key of the label that lists a node's damaged replicas. The value identifies each partition replica by its
/// incarnation, and the controller's replica by the word `controller`.
pub const DAMAGED_LABEL: &str = "duramen.damaged";
/// The maximum number of damaged replicas that the node label lists. If there are more, its value is [`ALL`].
const LISTED_MAX: usize = 20;
pub(super) const ALL: &str = "*";

/// Returns the label value that lists the damaged `replicas`, each given as a Raft group id and an incarnation. Returns
/// `None` if the list is empty.
pub fn damaged_label(replicas: &[(GroupId, u32)]) -> Option<String> {
    match replicas.len() {
        0 => None,
        1..=LISTED_MAX => {
            let words =
                replicas.iter().map(|(group, incarnation)| replica_token(*group, *incarnation));
            Some(words.collect::<Vec<_>>().join(","))
        }
        _ => Some(ALL.into()),
    }
}

/// Returns the word that identifies a replica in the label. For a partition's replica this is the incarnation, which is
/// unique across all partitions. The controller's replicas all have the first incarnation, so they need a fixed word.
fn replica_token(group: GroupId, incarnation: u32) -> String {
    if group == GroupId::CONTROLLER { "controller".into() } else { incarnation.to_string() }
}

impl Catalogue {
    /// Returns whether the replica's node reports the replica as damaged.
    pub fn is_damaged(&self, group: GroupId, replica: ReplicaId) -> bool {
        let label = self.nodes.get(&replica.node()).and_then(|node| node.labels.get(DAMAGED_LABEL));
        label.is_some_and(|label| lists(label, group, replica))
    }
}

/// Returns whether a value of the label covers the replica.
pub(super) fn lists(label: &str, group: GroupId, replica: ReplicaId) -> bool {
    let own = replica_token(group, replica.incarnation());
    label == ALL || label.split(',').any(|listed| listed == own)
}
