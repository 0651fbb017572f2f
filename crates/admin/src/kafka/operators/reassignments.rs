//! `ListPartitionReassignments` shows the replicas that the controller is moving. `AlterPartitionReassignments` is
//! always rejected, because the controller would undo any replica placement that it did not choose itself.

use duramen_frontends::kafka::admin::{Code, KafkaSession, broker_id, code_and_text};
use duramen_metadata::cluster::{Placement, ReplicaState};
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

const REASSIGNMENT_UNSUPPORTED: &str = "duramen places replicas by itself. `duramen node leave NODE` moves them off a \
    node, `duramen topic alter TOPIC --replication-factor N` changes their number, and `duramen topic \
    transfer TOPIC/PARTITION` chooses a leader";

/// Returns a partition's ongoing reassignment, if a replica is joining or leaving.
fn ongoing(partition: i32, placement: &Placement) -> Option<OngoingPartitionReassignment> {
    let nodes = |state: Option<ReplicaState>| {
        let replicas = placement.replicas.iter();
        let replicas = replicas.filter(|replica| state.is_none_or(|state| replica.state == state));
        replicas.map(|replica| BrokerId(broker_id(replica.id.node()))).collect()
    };
    let is_moving = placement.replicas.iter().any(|one| one.state != ReplicaState::Member);
    is_moving.then(|| {
        OngoingPartitionReassignment::default()
            .with_partition_index(partition)
            .with_replicas(nodes(None))
            .with_adding_replicas(nodes(Some(ReplicaState::Joining)))
            .with_removing_replicas(nodes(Some(ReplicaState::Leaving)))
    })
}

/// Lists the reassignments of all partitions, or of those that the client names.
pub async fn list_reassignments(
    session: &mut KafkaSession,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let allowed = session.may_describe_cluster();
    let (code, message) = code_and_text(&allowed);
    let response = ListPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message);
    if allowed.is_err() {
        return response;
    }
    let catalogue = session.app.control.catalogue();
    let topics = catalogue.topics.iter().filter_map(|(name, topic)| {
        let is_requested = |moving: &OngoingPartitionReassignment| {
            request.topics.as_ref().is_none_or(|topics| {
                let mut named = topics.iter().filter(|named| &**named.name == name.as_str());
                named.any(|named| named.partition_indexes.contains(&moving.partition_index))
            })
        };
        let moves = (0..).zip(&topic.partitions).filter_map(|(at, placed)| ongoing(at, placed));
        let moves: Vec<_> = moves.filter(is_requested).collect();
        (!moves.is_empty()).then(|| {
            let topic = OngoingTopicReassignment::default().with_partitions(moves);
            topic.with_name(TopicName(name.to_string().into()))
        })
    });
    response.with_topics(topics.collect())
}

/// Rejects every requested reassignment.
pub async fn alter_reassignments(
    session: &mut KafkaSession,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let refusal = session
        .may_administer()
        .and(Err::<(), _>((Code::PolicyViolation, REASSIGNMENT_UNSUPPORTED.into())));
    let (code, message) = code_and_text(&refusal);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
                .with_error_message(message.clone())
        });
        let response = ReassignableTopicResponse::default().with_partitions(partitions.collect());
        response.with_name(topic.name)
    });
    AlterPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_responses(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::Replica;
    use duramen_model::{NodeId, ReplicaId};

    #[test]
    fn a_partition_moves_while_a_replica_joins_or_leaves() {
        use ReplicaState::{Joining, Leaving, Member};
        let of = |states: &[ReplicaState]| {
            let replicas = (1..).zip(states).map(|(node, state)| Replica {
                id: ReplicaId::new(NodeId(node), 1),
                state: *state,
            });
            ongoing(4, &Placement { replicas: replicas.collect(), ..Placement::default() })
        };
        assert_eq!(of(&[Member, Member]), None);
        let moving = of(&[Member, Leaving, Joining]).unwrap();
        assert_eq!(moving.replicas, [1, 2, 3].map(BrokerId));
        assert_eq!(moving.removing_replicas, [BrokerId(2)]);
        assert_eq!(moving.adding_replicas, [BrokerId(3)]);
    }
}
