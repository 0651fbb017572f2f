//! Helpers for the RPCs about nodes and leaders: looking up a member, and determining the impact of losing it.

use super::AdminService;
use super::arguments::AdminCaller;
use crate::grpc::observe::check_text_length;
use duramen_api::control::ControlError;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::view::join_names;
use duramen_metadata::cluster::view::Room;
use duramen_metadata::cluster::{
    Catalogue, Command, NodeState, PROTOCOL, ReplicaState, lost_without,
};
use duramen_model::{GroupId, NodeId, NodeNotFound, ReplicaId};

impl AdminService {
    /// Looks up the node that a client has named, and returns its id and display name. If the client has sent an empty
    /// name, the node given in `empty` is used as the default.
    pub(super) async fn member(
        &self,
        name_or_id: String,
        empty: Option<NodeId>,
    ) -> Result<(NodeId, String), Refusal> {
        let name_or_id = check_text_length(name_or_id, "node")?;
        // Wait until this node has the complete catalogue. Otherwise it might not know a node named `n3` yet, and would
        // misread that name as node id 3.
        let catalogue = self.view.whole_catalogue().await?;
        let found = match (name_or_id.is_empty(), empty) {
            (true, Some(node)) => {
                catalogue.nodes.get(&node).map(|known| (node, known)).ok_or(NodeNotFound::Unknown)
            }
            (true, None) => return Err(Refusal::invalid("specify a node by its name or id")),
            (false, _) => catalogue.find_node(&name_or_id),
        };
        match found {
            Ok((id, node)) => Ok((id, id.named(&node.name))),
            Err(error @ NodeNotFound::Ambiguous { .. }) => Err(Refusal::invalid(error.to_string())),
            Err(error @ NodeNotFound::Unknown) => {
                let members = catalogue.nodes.iter().filter(|(_, n)| n.state != NodeState::Removed);
                let members: Vec<_> = members.map(|(id, n)| id.named(&n.name)).collect();
                Err(Refusal::not_found(format!("{error}; there are: {}", join_names(&members))))
            }
        }
    }

    /// Returns the names of the Raft groups that would lose their majority without `node`.
    pub(super) fn groups_losing_majority(&self, node: NodeId) -> Vec<String> {
        let catalogue = self.view.control.catalogue();
        let lost =
            lost_without(&catalogue, node, &self.view.snapshot(&catalogue).reachable_nodes());
        lost.into_iter().map(|group| catalogue.name_of(group)).collect()
    }

    /// Describes the partitions that cannot spare their replica on `node`, if there are any.
    pub(super) fn removal_risk(&self, node: NodeId) -> Option<String> {
        let catalogue = self.view.control.catalogue();
        let needing = self.view.snapshot(&catalogue).partitions_needing(&catalogue, node);
        let (_, risk) = *needing.first()?;
        let alike = needing.iter().filter(|(_, other)| *other == risk);
        let names: Vec<_> = alike.map(|(group, _)| catalogue.name_of(*group)).collect();
        Some(format!("without {}, {risk}: {}", catalogue.node_name(node), join_names(&names)))
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.view.alive(&self.view.control.catalogue()).contains(&node)
    }

    /// Checks that `to` may take over the replicas of `dead`.
    pub(super) fn check_replacement(&self, dead: NodeId, to: NodeId) -> Result<(), Refusal> {
        if to == dead {
            return Err(Refusal::invalid("a node cannot be its own replacement"));
        }
        let catalogue = self.view.control.catalogue();
        let checked = catalogue.overrides.check_accepts_replicas(&catalogue, to);
        checked.map_err(|rejection| ControlError::Rejected(rejection).into())
    }

    /// Adds a replica on `to` for each partition that has one on `from` and none on `to`. Partitions for which `to`
    /// lacks the memory are left to the controller.
    pub(super) async fn add_replicas(
        &self,
        caller: &AdminCaller,
        from: NodeId,
        to: NodeId,
    ) -> Result<usize, Refusal> {
        let catalogue = self.view.control.catalogue();
        let groups: Vec<_> = catalogue
            .partitions()
            .filter(|(.., placement)| placement.on(from).is_some() && placement.on(to).is_none())
            .map(|(group, _, topic, _)| (group, topic))
            .collect();
        let snapshot = self.view.snapshot(&catalogue);
        let mut added = 0;
        for (group, topic) in groups {
            if snapshot.memory_room(&self.view.control.catalogue(), topic, group, to)
                == Room::Lacking
            {
                continue;
            }
            added += 1;
            match self.change(caller, Command::AddReplica { group: group.raw(), node: to }).await {
                Ok(_) => {}
                // The controller repairs the same partitions, and may have chosen this node first.
                Err(refusal) if refusal.is_already_exists() => {}
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(added)
    }

    /// Returns the Raft group's replica on `node`, to which leadership is to be transferred.
    pub(super) fn successor(
        catalogue: &Catalogue,
        group: GroupId,
        node: NodeId,
    ) -> Result<ReplicaId, Refusal> {
        let placement = catalogue.placement(group);
        let replica = placement
            .and_then(|placement| placement.on(node))
            .filter(|replica| replica.state == ReplicaState::Member);
        replica.map(|replica| replica.id).ok_or_else(|| {
            let name = catalogue.name_of(group);
            let members = placement.into_iter().flat_map(|p| p.staying());
            let members: Vec<_> = members
                .filter(|replica| replica.state == ReplicaState::Member)
                .map(|replica| catalogue.node_name(replica.id.node()))
                .collect();
            Refusal::failed_precondition(format!(
                "{} is not a member of partition {name}: its members are {}",
                catalogue.node_name(node),
                join_names(&members)
            ))
        })
    }
}

/// Checks that all cluster members have been upgraded to the newest protocol version that any member or this binary
/// supports. The error lists the members that are behind.
pub(super) fn check_all_upgraded(catalogue: &Catalogue) -> Result<(), Refusal> {
    let members = || catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
    let newest = members().map(|(_, node)| node.protocol_max).fold(PROTOCOL, u32::max);
    let behind = members().filter(|(_, node)| node.protocol_max < newest).map(|(id, node)| {
        format!(
            "{} with version {} and protocol {}",
            id.named(&node.name),
            node.version,
            node.protocol_max
        )
    });
    let behind: Vec<_> = behind.collect();
    if behind.is_empty() {
        return Ok(());
    }
    let them = if behind.len() == 1 { "it" } else { "them" };
    Err(Refusal::failed_precondition(format!(
        "the upgrade to protocol {newest} is held back by {}: upgrade {them} first",
        behind.join(", ")
    )))
}
