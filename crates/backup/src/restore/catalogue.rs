//! Builds the catalogue of the new cluster that is restored from a backup. This module does no I/O.

use super::RestoreError;
use duramen_api::schemas;
use duramen_metadata::cluster::{
    Catalogue, Command, GroupMembers, Node, NodeState, PROTOCOL, Placement, Replica, ReplicaState,
    Topic,
};
use duramen_model::{FIRST_TOPIC, NodeId, Offset, ReplicaId, Term, TopicName};
use duramen_ops::build_info;
use duramen_services::groups;
use duramen_services::transactions;
use std::collections::BTreeMap;

/// The id of the single node with which a restored cluster starts.
pub(super) const NODE: NodeId = NodeId(1);

/// Returns whether a topic's records are restored. An empty `chosen` selects all topics.
pub(super) fn keeps_records(name: &TopicName, topic: &Topic, chosen: &[TopicName]) -> bool {
    match topic.internal() {
        Some(transactions::SERVICE) => false,
        Some(groups::SERVICE | schemas::SERVICE) => true,
        _ => chosen.is_empty() || chosen.contains(name),
    }
}

/// Returns the initial term of all restored Raft groups, which is higher than any known term of the old cluster. `seen`
/// is the highest term that was found outside the old catalogue.
pub(super) fn first_term(old: &Catalogue, seen: Term) -> Term {
    let seen = seen.max(old.controller.term);
    old.partitions().map(|(.., placement)| placement.term).fold(seen, Term::max).after_restore()
}

/// Builds the catalogue of a new single-node cluster. It keeps the old ACLs and topics, including the topics' ids,
/// settings and replication factors. If `chosen` is not empty, only those topics and the built-in ones are kept.
pub(super) fn build_new_catalogue(
    old: &Catalogue,
    chosen: &[TopicName],
    cluster_id: &str,
    node_uuid: &str,
    term: Term,
) -> Result<Catalogue, RestoreError> {
    let mut new = old.clone();
    new.cluster_id = cluster_id.to_owned();
    new.forget_old_cluster();
    new.nodes = BTreeMap::from([(NODE, unstarted_node(node_uuid))]);
    let voters = vec![ReplicaId::new(NODE, 1)];
    new.controller = GroupMembers { term, voters, learners: Vec::new() };
    new.topics.retain(|name, topic| {
        keeps_records(name, topic, chosen)
            || name.as_str() == FIRST_TOPIC
            || topic.internal() == Some(transactions::SERVICE)
    });
    new.last_incarnation = 0;
    new.topics.update_all(|name, topic| {
        let has_records = keeps_records(name, topic, chosen);
        for placement in &mut topic.partitions {
            new.last_incarnation += 1;
            let id = ReplicaId::new(NODE, new.last_incarnation);
            let replicas = vec![Replica { id, state: ReplicaState::Member }];
            let start = if has_records { placement.start } else { Offset(0) };
            *placement = Placement { replicas, founders: vec![id], term, start };
        }
    });
    // Stricter rules wait for `finish-upgrade`, so that a disaster does not also lock applications out.
    let protocol = old.protocol.clamp(duramen_model::PREVIOUS_PROTOCOL, PROTOCOL);
    let raised = new.apply(&Command::RaiseProtocol { protocol });
    let fault = match raised {
        _ if old.protocol > PROTOCOL => {
            Some(format!("it has protocol {}: use that cluster's newer binary", old.protocol))
        }
        Ok(_) => new.fault(),
        Err(rejection) => Some(rejection.to_string()),
    };
    fault.map_or(Ok(new), |reason| Err(RestoreError::Catalogue { reason }))
}

/// Returns a placeholder catalogue entry for the new node. The node fills in its name and addresses when it starts.
fn unstarted_node(uuid: &str) -> Node {
    Node {
        uuid: uuid.to_owned(),
        name: "restored".into(),
        rpc_addr: String::new(),
        gossip_addr: String::new(),
        version: build_info::VERSION.into(),
        protocol_max: PROTOCOL,
        labels: BTreeMap::new(),
        state: NodeState::Active,
    }
}
