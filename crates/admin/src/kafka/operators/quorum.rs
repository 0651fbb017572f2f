//! `DescribeQuorum`: the controller's Raft group, which Kafka's tools know as the partition `__cluster_metadata-0`.

use super::confirm_catalogue;
use duramen_api::partition::PartitionStatus;
use duramen_api::topics::NodeEndpoint;
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession, broker_id, epoch, split};
use duramen_model::{Clock, ReplicaId, SystemClock};
use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{BrokerId, DescribeQuorumRequest, DescribeQuorumResponse};

const TOPIC: &str = "__cluster_metadata";
/// The first version of `DescribeQuorum` with error messages and node addresses.
const NODES_SINCE: i16 = 2;
const UNKNOWN: i64 = -1;

async fn quorum(
    session: &mut KafkaSession,
    request: &DescribeQuorumRequest,
) -> Result<PartitionData, KafkaError> {
    session.may_describe_cluster()?;
    let is_it = matches!(&request.topics[..], [topic] if &**topic.topic_name == TOPIC
        && matches!(&topic.partitions[..], [partition] if partition.partition_index == 0));
    if !is_it {
        return Err((
            Code::UnknownTopicOrPartition,
            format!("the request must name {TOPIC}, partition 0"),
        ));
    }
    confirm_catalogue(session).await?;
    let control = &session.app.control;
    let Some(status @ PartitionStatus { leader: Some(leader), .. }) = &control.status() else {
        return Err((Code::NotLeaderOrFollower, "the controller is electing a leader".into()));
    };
    if Some(leader.node()) != control.node() {
        // Only the leader can serve this request, because only it knows the followers' progress. Close the connection,
        // so that the client retries on a new connection to another node.
        session.close_after_response = true;
        let message = format!(
            "send the request to {}, which leads the controller",
            control.catalogue().node_name(leader.node())
        );
        return Err((Code::NotLeaderOrFollower, message));
    }
    let end = status.high_watermark.0 as i64;
    let now = SystemClock::new().wall();
    let state = |replica: &ReplicaId| {
        // A follower's end offset is only an estimate. Its lag is counted in Raft entries rather than records, but most
        // entries hold exactly one record.
        let progress = status.replicas.iter().find(|known| known.replica == *replica);
        let behind = progress.map_or(UNKNOWN, |known| (end - known.lag as i64).max(0));
        // Only the leader gets timestamps, because the Raft status does not say when a follower last caught up.
        let seen = if replica == leader { now.0 } else { UNKNOWN };
        ReplicaState::default()
            .with_last_fetch_timestamp(seen)
            .with_last_caught_up_timestamp(seen)
            .with_replica_id(BrokerId(broker_id(replica.node())))
            .with_log_end_offset(if replica == leader { end } else { behind })
    };
    // Always report the leader as a voter. A new voter can be elected shortly before the catalogue lists it as one.
    let mut members = control.catalogue().controller.clone();
    if !members.voters.contains(leader) {
        members.voters.push(*leader);
        members.learners.retain(|learner| learner != leader);
    }
    Ok(PartitionData::default()
        .with_leader_id(BrokerId(broker_id(leader.node())))
        .with_leader_epoch(epoch(status.term))
        .with_high_watermark(end)
        .with_current_voters(members.voters.iter().map(state).collect())
        .with_observers(members.learners.iter().map(state).collect()))
}

fn to_quorum_node(node: &NodeEndpoint) -> Node {
    let listener = split(&node.rpc_addr).map(|(host, port)| {
        Listener::default().with_name("GRPC".into()).with_host(host.into()).with_port(port as u16)
    });
    let described = Node::default().with_node_id(BrokerId(broker_id(node.id)));
    described.with_listeners(listener.into_iter().collect())
}

/// Describes the leader, the voters and the learners of the controller's Raft group.
pub async fn describe_quorum(
    session: &mut KafkaSession,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let mut response = DescribeQuorumResponse::default();
    let has_nodes = session.version >= NODES_SINCE;
    match quorum(session, &request).await {
        Ok(partition) => {
            let topic = TopicData::default().with_partitions(vec![partition]);
            response.topics.push(topic.with_topic_name(request.topics[0].topic_name.clone()));
            if has_nodes {
                response.nodes = session.app.topics.nodes().iter().map(to_quorum_node).collect();
            }
        }
        Err((code, message)) => {
            response.error_code = code.code();
            if has_nodes {
                response.error_message = Some(message.into());
            }
        }
    }
    response
}
