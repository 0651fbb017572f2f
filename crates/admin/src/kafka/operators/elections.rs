//! `ElectLeaders`: moves leadership to the preferred replicas. The response reports success only once a preferred
//! replica has become the leader.
//!
//! A leader on this node hands over immediately. Leaders on other nodes hand over by themselves, two election timeouts
//! after the preferred replica has caught up, and the response waits for that.

use super::confirm_catalogue;
use duramen_frontends::kafka::admin::{Code, KafkaSession, OK};
use duramen_metadata::cluster::Catalogue;
use duramen_model::{GroupId, ReplicaId};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Kafka's codes for the election types.
const PREFERRED: i8 = 0;
const UNCLEAN_TYPE: i8 = 1;
/// The maximum time to wait for new leaders. `kafka-leader-election` gives up on a request after 15 s.
const WAIT_MAX: Duration = Duration::from_secs(7);
/// The first version of `ElectLeaders` whose response has a top-level error code.
const ERROR_SINCE: i16 = 1;

type ElectionFailure = (Code, &'static str);

const UNKNOWN: ElectionFailure = (Code::UnknownTopicOrPartition, "there is no such partition");
const NOT_NEEDED: ElectionFailure =
    (Code::ElectionNotNeeded, "the partition does not need an election");
const UNCLEAN: ElectionFailure = (
    Code::EligibleLeadersNotAvailable,
    "only a majority of the replicas elects a leader: see `duramen cluster status`",
);
const UNAVAILABLE: ElectionFailure = (
    Code::PreferredLeaderNotAvailable,
    "the preferred replica is down, unhealthy or behind; it will lead once it is healthy and has \
     caught up",
);

fn all_partitions(catalogue: &Catalogue) -> Vec<TopicPartitions> {
    let topics = catalogue.topics.iter().map(|(name, topic)| {
        TopicPartitions::default()
            .with_topic(TopicName(name.to_string().into()))
            .with_partitions((0..topic.partitions.len() as i32).collect())
    });
    topics.collect()
}

fn preferred(catalogue: &Catalogue, topic: &str, partition: i32) -> Option<ReplicaId> {
    let placement =
        catalogue.topics.get(topic)?.partitions.get(usize::try_from(partition).ok()?)?;
    placement.staying().next().map(|replica| replica.id)
}

fn result(partition: i32, failure: Option<ElectionFailure>) -> PartitionResult {
    PartitionResult::default()
        .with_partition_id(partition)
        .with_error_code(failure.map_or(OK, |(code, _)| code.code()))
        .with_error_message(failure.map(|(_, message)| StrBytes::from_static_str(message)))
}

/// Moves leadership to the preferred replica of each requested partition. A request without a partition list applies to
/// all partitions that need an election.
pub async fn elect_leaders(
    session: &mut KafkaSession,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let allowed = match session.may_administer() {
        Ok(()) if ![PREFERRED, UNCLEAN_TYPE].contains(&request.election_type) => Err((
            Code::InvalidRequest,
            "the election type must be preferred (0) or unclean (1)".into(),
        )),
        Ok(()) => confirm_catalogue(session).await,
        Err(denied) => Err(denied),
    };
    let catalogue = match allowed {
        Ok(catalogue) => catalogue,
        Err((code, message)) => {
            return rejection_response(request, code, message.into(), session.version);
        }
    };
    let topics = &session.app.topics;
    let leader = |topic: &str, partition: i32| Some(topics.leader(topic, partition as u32)?.node);
    let nodes = topics.nodes();
    let is_reachable =
        |replica: ReplicaId| nodes.iter().any(|n| n.id == replica.node() && n.is_there);
    let is_worse_leader = |topic: &str, partition: i32, to: ReplicaId| {
        let of_leader = leader(topic, partition).map(|node| topics.condition_of(node));
        catalogue.topics.get(topic).is_some_and(|known| {
            let group = GroupId::partition_of(known.id, partition as u32);
            let of_leader = of_leader.unwrap_or_default();
            topics.condition_of(to.node()).why_not_successor_of(&of_leader, group).is_some()
        })
    };
    let are_all = request.topic_partitions.is_none();
    let mut results = Vec::new();
    let mut awaited = Vec::new();
    for named in request.topic_partitions.unwrap_or_else(|| all_partitions(&catalogue)) {
        let topic = &**named.topic;
        let mut of_topic = Vec::new();
        for partition in named.partitions {
            let failure = match preferred(&catalogue, topic, partition) {
                None => UNKNOWN,
                Some(_) if request.election_type != PREFERRED => {
                    leader(topic, partition).map_or(UNCLEAN, |_| NOT_NEEDED)
                }
                Some(to) if leader(topic, partition) == Some(to.node()) => NOT_NEEDED,
                Some(to) => {
                    if is_reachable(to) && !is_worse_leader(topic, partition, to) {
                        topics.hand_over(topic, partition as u32, to);
                        awaited.push((results.len(), of_topic.len(), to.node()));
                    }
                    UNAVAILABLE
                }
            };
            if !are_all || failure != NOT_NEEDED {
                of_topic.push(result(partition, Some(failure)));
            }
        }
        let result = ReplicaElectionResult::default().with_partition_result(of_topic);
        results.push(result.with_topic(named.topic));
    }
    let time = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let until = Instant::now() + time.min(WAIT_MAX).min(session.app.limits.request_deadline);
    for (topic, at, node) in awaited {
        let of = &mut results[topic];
        let partition = of.partition_result[at].partition_id;
        let leads = || leader(&of.topic, partition) == Some(node);
        if Instant::now() < until {
            let _ = timeout_at(until, topics.wait_until(&leads)).await;
        }
        if leads() {
            of.partition_result[at] = result(partition, None);
        }
    }
    results.retain(|of| !of.partition_result.is_empty());
    let all = || results.iter().flat_map(|of| &of.partition_result);
    let elected = all().filter(|partition| partition.error_code == OK).count();
    let what = format!("elect the leaders of {} partitions", all().count());
    session.auth.audit_admin_action(what, format!("{elected} have a new leader"));
    ElectLeadersResponse::default().with_replica_election_results(results)
}

fn rejection_response(
    request: ElectLeadersRequest,
    code: Code,
    message: StrBytes,
    version: i16,
) -> ElectLeadersResponse {
    let failed = |partition| {
        result(partition, None)
            .with_error_code(code.code())
            .with_error_message(Some(message.clone()))
    };
    let results = request.topic_partitions.into_iter().flatten().map(|named| {
        ReplicaElectionResult::default()
            .with_topic(named.topic)
            .with_partition_result(named.partitions.into_iter().map(failed).collect())
    });
    ElectLeadersResponse::default()
        .with_error_code(if version >= ERROR_SINCE { code.code() } else { OK })
        .with_replica_election_results(results.collect())
}
