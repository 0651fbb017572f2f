//! The label by which a node names its damaged replicas, so that others lead their groups.
//!
//! Only the planner reads it. So it needs no protocol: an older leader of the controller ignores it.

use super::catalogue::Catalogue;
use duramen_model::{GroupId, ReplicaId};

/// Its value lists incarnations, and `controller`.
pub const DAMAGED_LABEL: &str = "duramen.damaged";
/// So many fit into the value of a label. With more, the value is [`ALL`].
const LISTED_MAX: usize = 20;
const ALL: &str = "*";

/// The value for these groups and incarnations; `None` if there are none.
pub fn damaged_label(replicas: &[(GroupId, u32)]) -> Option<String> {
    match replicas.len() {
        0 => None,
        1..=LISTED_MAX => {
            let words = replicas.iter().map(|(group, incarnation)| word(*group, *incarnation));
            Some(words.collect::<Vec<_>>().join(","))
        }
        _ => Some(ALL.into()),
    }
}

/// Incarnations are unique over all partitions, but the controller's replicas all have the first.
fn word(group: GroupId, incarnation: u32) -> String {
    if group == GroupId::CONTROLLER { "controller".into() } else { incarnation.to_string() }
}

impl Catalogue {
    /// Whether the replica's node says that it is damaged.
    pub fn is_damaged(&self, group: GroupId, replica: ReplicaId) -> bool {
        let label = self.nodes.get(&replica.node()).and_then(|node| node.labels.get(DAMAGED_LABEL));
        label.is_some_and(|label| {
            let own = word(group, replica.incarnation());
            label == ALL || label.split(',').any(|listed| listed == own)
        })
    }
}
