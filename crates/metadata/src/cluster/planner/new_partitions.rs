//! Keeps new partitions off unsuitable nodes. The catalogue places them by a rule that must never change, so the
//! proposer steers it with the list of nodes to avoid that is stored beside the command.

use super::space::nearly_full_nodes;
use crate::cluster::catalogue::Catalogue;
use crate::cluster::command::Command;
use crate::cluster::placement::rack;
use crate::cluster::view::ClusterSnapshot;
use duramen_model::NodeId;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Returns the nodes that should get no replica of the partitions that `command` creates. The list includes `unusable`.
///
/// A node that is down or stalled is always avoided. One that is in maintenance, or may be able to vote but cannot
/// store records, is avoided if enough others remain. A nearly full one is avoided if enough zones remain too.
pub fn nodes_to_avoid(
    catalogue: &Catalogue,
    snapshot: &ClusterSnapshot,
    command: &Command,
    unusable: &[NodeId],
) -> Vec<NodeId> {
    let active: BTreeSet<_> = catalogue.active_nodes().map(|(id, _)| id).collect();
    let mut usable = active.clone();
    usable.retain(|id| {
        let node = snapshot.node(*id);
        !node.is_down() && !node.condition.is_disk_stalled && !unusable.contains(id)
    });
    let factor = replication_factor(catalogue, command);
    for node in active.iter().filter(|id| snapshot.node(**id).is_in_maintenance()) {
        if factor.is_none_or(|factor| factor < usable.len()) {
            usable.remove(node);
        }
    }
    if let Some(factor) = factor.filter(|it| *it < usable.len()) {
        let mut unable: Vec<_> =
            usable.iter().copied().filter(|id| !snapshot.node(*id).can_store()).collect();
        unable.sort_by_key(|id| Reverse(snapshot.node(*id).reachability));
        for node in unable.iter().take(usable.len() - factor) {
            usable.remove(node);
        }
        let nearly_full = nearly_full_nodes(catalogue, snapshot);
        for node in &nearly_full {
            let others = usable.iter().copied().filter(|other| other != node).collect();
            // If all comparable nodes are nearly full, they share the new partitions.
            let zone = |id: &NodeId| rack(catalogue.nodes.get(id));
            let roomy = &usable - &nearly_full;
            let has_substitute = roomy.iter().any(|other| zone(other) == zone(node))
                || zone_shares(catalogue, &roomy, factor)
                    == zone_shares(catalogue, &usable, factor);
            if has_substitute
                && zone_shares(catalogue, &others, factor)
                    == zone_shares(catalogue, &usable, factor)
            {
                usable = others;
            }
        }
    }
    active.difference(&usable).copied().collect()
}

/// Returns the replication factor of the partitions for which the catalogue chooses nodes when it applies `command`.
fn replication_factor(catalogue: &Catalogue, command: &Command) -> Option<usize> {
    let factor = match command {
        Command::CreateTopic { replication_factor, .. }
        | Command::AlterTopic {
            partitions: Some(_),
            replication_factor: Some(replication_factor),
            ..
        } => *replication_factor,
        Command::AlterTopic { name, partitions: Some(_), .. }
        | Command::ResizeNamespace { name, .. } => catalogue.topics.get(name)?.replication_factor,
        _ => return None,
    };
    Some(factor as usize)
}

/// Describes the best spread of `factor` replicas over `nodes`: for each replica, the number of earlier ones in its zone.
fn zone_shares(catalogue: &Catalogue, nodes: &BTreeSet<NodeId>, factor: usize) -> Vec<usize> {
    let zones: Vec<_> = nodes.iter().map(|id| rack(catalogue.nodes.get(id))).collect();
    let earlier_mates =
        |at: usize| zones[..at].iter().filter(|it| it.is_some() && **it == zones[at]).count();
    let mut shares: Vec<_> = (0..zones.len()).map(earlier_mates).collect();
    shares.sort_unstable();
    shares.truncate(factor);
    shares
}
