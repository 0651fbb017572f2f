//! `AlterPartitionReassignments` starts and cancels moves, and `ListPartitionReassignments` shows all moves.

use super::{cluster_error_to_kafka, confirm_catalogue};
use crate::users;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::ControlError;
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession, broker_id, code_and_text};
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::overrides::{PendingMove, PlacementChange};
use duramen_metadata::cluster::{Placement, RejectionKind};
use duramen_model::{GroupId, NodeId};
use futures_util::future::join_all;
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};

/// The maximum number of a topic's partitions whose changes are proposed at once.
const CONCURRENT_CHANGES_MAX: usize = 64;

fn ongoing(
    partition: u32,
    placement: &Placement,
    pending: &PendingMove,
) -> OngoingPartitionReassignment {
    let broker = |node: NodeId| BrokerId(broker_id(node));
    let present = placement.replicas.iter().map(|replica| replica.id.node());
    let future = pending.adding.iter().copied().filter(|node| placement.on(*node).is_none());
    OngoingPartitionReassignment::default()
        .with_partition_index(partition as i32)
        .with_replicas(present.chain(future).map(broker).collect())
        .with_adding_replicas(pending.adding.iter().copied().map(broker).collect())
        .with_removing_replicas(pending.removing.iter().copied().map(broker).collect())
}

/// Lists the reassignments of all partitions, or of those that the client names.
pub async fn list_reassignments(
    session: &mut KafkaSession,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    // Tools take a partition that is not listed for finished, so the list must not be stale.
    let allowed = match session.may_describe_cluster() {
        Ok(()) => confirm_catalogue(session).await,
        Err(denied) => Err(denied),
    };
    let (code, message) = code_and_text(&allowed);
    let response = ListPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message);
    let Ok(catalogue) = allowed else { return response };
    let overrides = &catalogue.overrides;
    let topics = catalogue.topics.iter().filter_map(|(name, topic)| {
        let is_requested = |moving: &OngoingPartitionReassignment| {
            request.topics.as_ref().is_none_or(|topics| {
                let mut named = topics.iter().filter(|named| &**named.name == name.as_str());
                named.any(|named| named.partition_indexes.contains(&moving.partition_index))
            })
        };
        let moves = (0..).zip(&topic.partitions).filter_map(|(number, placement)| {
            let group = GroupId::partition_of(topic.id, number);
            Some(ongoing(number, placement, &overrides.pending_move(&catalogue, group, placement)?))
        });
        let moves: Vec<_> = moves.filter(is_requested).collect();
        (!moves.is_empty()).then(|| {
            let topic = OngoingTopicReassignment::default().with_partitions(moves);
            topic.with_name(TopicName(name.to_string().into()))
        })
    });
    response.with_topics(topics.collect())
}

/// Starts or cancels the move of each named partition.
pub async fn alter_reassignments(
    session: &mut KafkaSession,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let session = &*session;
    let allowed = match session.may_administer() {
        Ok(()) => confirm_catalogue(session).await,
        Err(denied) => Err(denied),
    };
    let may_resize = request.allow_replication_factor_change;
    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut response = ReassignableTopicResponse::default().with_name(topic.name.clone());
        for partitions in topic.partitions.chunks(CONCURRENT_CHANGES_MAX) {
            let mut changes = Vec::new();
            for partition in partitions {
                let change = allowed.clone().and_then(|catalogue| {
                    requested_change(&catalogue, &topic.name, partition, may_resize)
                });
                changes.push(reassign(session, partition.partition_index, change));
            }
            response.partitions.extend(join_all(changes).await);
        }
        topics.push(response);
    }
    // Kafka's clients retry only if the whole request has the error.
    let (code, message) = code_and_text(&allowed);
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_resize)
        .with_error_code(code)
        .with_error_message(message)
        .with_responses(topics)
}

fn requested_change(
    catalogue: &ConfirmedCatalogue,
    topic: &str,
    partition: &ReassignablePartition,
    may_resize: bool,
) -> Result<PlacementChange, KafkaError> {
    let found = catalogue.topics.get(topic).zip(u32::try_from(partition.partition_index).ok());
    let Some((topic, number)) =
        found.filter(|(it, number)| (*number as usize) < it.partitions.len())
    else {
        return Err((Code::UnknownTopicOrPartition, "there is no such partition".into()));
    };
    let group = GroupId::partition_of(topic.id, number);
    let Some(brokers) = &partition.replicas else {
        return Ok(PlacementChange::CancelMove { group: group.raw() });
    };
    // No node has the id 0.
    let target: Vec<_> =
        brokers.iter().map(|id| NodeId(u32::try_from(id.0).unwrap_or(0))).collect();
    let checked = catalogue.check_named(std::slice::from_ref(&target), target.len(), &[]);
    checked.map_err(|rejection| (Code::InvalidReplicaAssignment, rejection.message))?;
    if !may_resize {
        let replicas = catalogue.replica_goals().of_partition(group, topic, &catalogue.overrides);
        if target.len() != replicas {
            let message = format!(
                "the partition has {replicas} replicas, and the request forbids another number"
            );
            return Err((Code::InvalidReplicationFactor, message));
        }
    }
    Ok(PlacementChange::Move { group: group.raw(), target })
}

async fn reassign(
    session: &KafkaSession,
    partition: i32,
    change: Result<PlacementChange, KafkaError>,
) -> ReassignablePartitionResponse {
    let outcome = match change.map(OptionChange::Placement) {
        Ok(change) => {
            let time = session.app.limits.request_deadline;
            let changed =
                users::change_option(&*session.app.control, &session.auth, change, time).await;
            changed.map_err(|error| reassignment_error(&error))
        }
        Err(error) => Err(error),
    };
    let (code, message) = code_and_text(&outcome);
    ReassignablePartitionResponse::default()
        .with_partition_index(partition)
        .with_error_code(code)
        .with_error_message(message)
}

fn reassignment_error(error: &ControlError) -> KafkaError {
    let (general_code, message) = cluster_error_to_kafka(error);
    let ControlError::Rejected(rejection) = error else { return (general_code, message) };
    let code = match rejection.kind {
        RejectionKind::NotFound => Code::NoReassignmentInProgress,
        RejectionKind::Invalid => Code::InvalidReplicaAssignment,
        _ => general_code,
    };
    (code, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::overrides::PlacementOverrides;
    use duramen_metadata::cluster::{Catalogue, Replica, ReplicaState};
    use duramen_model::ReplicaId;

    #[test]
    fn a_partition_moves_while_a_replica_joins_or_leaves() {
        use ReplicaState::{Joining, Leaving, Member};
        let of = |states: &[ReplicaState]| {
            let replicas = (1..).zip(states).map(|(node, state)| Replica {
                id: ReplicaId::new(NodeId(node), 1),
                state: *state,
            });
            let placement = Placement { replicas: replicas.collect(), ..Placement::default() };
            let pending = PlacementOverrides::default().pending_move(
                &Catalogue::default(),
                GroupId::LOG,
                &placement,
            );
            pending.map(|pending| ongoing(4, &placement, &pending))
        };
        assert_eq!(of(&[Member, Member]), None);
        let moving = of(&[Member, Leaving, Joining]).unwrap();
        assert_eq!(moving.replicas, [1, 2, 3].map(BrokerId));
        assert_eq!(moving.removing_replicas, [BrokerId(2)]);
        assert_eq!(moving.adding_replicas, [BrokerId(3)]);
    }
}
