//! The Kafka requests that test permissions. `probes.rs` explains probes.

use super::model::{Requirement, Resource};
use super::probes::{Decision, Probe, Request};
use super::{ABSENT, GROUP, OTHER_TOPIC, TOPIC};
use crate::kafka::{Client, Target, frame_of, group_id, response_in, subscription, topic_name};
use duramen::log::batch::BatchBuilder;
use duramen_model::{Record, Timestamp};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{self, StrBytes};
use uuid::Uuid;

/// A transactional id that no ACL matches, so that it belongs to its first user.
pub const OWNED_ID: &str = "owned-by-root";
const SHARE_GROUP: &str = "guarded-shares";
const TIMEOUT_MS: i32 = 6_000;
/// Kafka's code for topics, among the resources of both settings and ACLs.
const TOPIC_RESOURCE: i8 = 2;
/// Matches every value in a field of an ACL filter.
const MATCH_ANY: i8 = 1;

fn probe<Q: protocol::Request + 'static>(
    version: i16,
    request: Q,
    requirement: Requirement,
    decide: fn(Q::Response) -> Decision,
) -> Probe {
    let decode = Box::new(move |frame| decide(response_in::<Q>(version, frame)));
    Probe {
        name: format!("Kafka's {:?}", ApiKey::try_from(Q::KEY).unwrap()),
        requirement,
        request: Request::Kafka { frame: frame_of(version, &request), decode },
    }
}

pub fn decision(code: i16) -> Decision {
    match Code::try_from_code(code) {
        None => Some(true),
        Some(
            Code::TopicAuthorizationFailed
            | Code::GroupAuthorizationFailed
            | Code::ClusterAuthorizationFailed
            | Code::TransactionalIdAuthorizationFailed
            | Code::SaslAuthenticationFailed,
        ) => Some(false),
        Some(_) => None,
    }
}

/// Like [`decision`], for a request that fails with `expected` if it is permitted.
fn decision_expecting(expected: Code, code: i16) -> Decision {
    if code == expected.code() { Some(true) } else { decision(code) }
}

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

/// Returns the topic that a request names before the one under test. Its permissions must not matter.
fn companion_of(topic: &str) -> &'static str {
    if topic == TOPIC { OTHER_TOPIC } else { TOPIC }
}

pub fn produce(topic: &'static str) -> Probe {
    let mut record = Record::of_value("probe", Timestamp(1));
    record.key.clone_from(&record.value);
    let mut batch = BatchBuilder::new();
    batch.push(&record).unwrap();
    let partition = produce_request::PartitionProduceData::default()
        .with_records(batch.finish().map(|batch| batch.into_bytes()));
    let data = produce_request::TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(vec![partition]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_data(vec![data.clone().with_name(topic_name(companion_of(topic))), data]);
    probe(9, request, Requirement::topic("produce", topic), |it| {
        decision(it.responses[1].partition_responses[0].error_code)
    })
}

pub fn fetch(topic: &'static str) -> Probe {
    let partition = fetch_request::FetchPartition::default().with_partition_max_bytes(1);
    let wanted = fetch_request::FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_topics(vec![wanted.clone().with_topic(topic_name(companion_of(topic))), wanted]);
    probe(11, request, Requirement::topic("consume", topic), |it| {
        decision(it.responses.get(1)?.partitions[0].error_code)
    })
}

pub fn list_offsets(topic: &'static str) -> Probe {
    let partition = list_offsets_request::ListOffsetsPartition::default().with_timestamp(-1);
    let wanted = list_offsets_request::ListOffsetsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request =
        ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![wanted]);
    probe(5, request, Requirement::topic("consume", topic), |it| {
        decision(it.topics[0].partitions[0].error_code)
    })
}

pub fn describe_producers(topic: &'static str) -> Probe {
    let wanted = describe_producers_request::TopicRequest::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![wanted]);
    probe(0, request, Requirement::topic("consume", topic), |it| {
        decision(it.topics[0].partitions[0].error_code)
    })
}

pub fn metadata(topic: &'static str) -> Probe {
    let wanted =
        metadata_request::MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![wanted]))
        .with_allow_auto_topic_creation(false);
    probe(7, request, Requirement::visible(topic), |it| decision(it.topics.first()?.error_code))
}

pub fn administration(topic: &'static str) -> Vec<Probe> {
    let needs = |action| Requirement::topic(action, topic);
    let mut probes = Vec::new();

    let new = create_topics_request::CreatableTopic::default()
        .with_name(topic_name(topic))
        .with_num_partitions(1)
        .with_replication_factor(-1);
    let request = CreateTopicsRequest::default().with_topics(vec![new]).with_validate_only(true);
    probes.push(probe(5, request, needs("create"), |it| {
        decision_expecting(Code::TopicAlreadyExists, it.topics[0].error_code)
    }));

    let request = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(ABSENT)]);
    probes.push(probe(4, request, Requirement::topic("delete", ABSENT), |it| {
        decision_expecting(Code::UnknownTopicOrPartition, it.responses[0].error_code)
    }));

    let beyond_end =
        delete_records_request::DeleteRecordsPartition::default().with_offset(i64::MAX);
    let wanted = delete_records_request::DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![beyond_end]);
    let request = DeleteRecordsRequest::default().with_topics(vec![wanted]);
    probes.push(probe(1, request, needs("delete"), |it| {
        decision_expecting(Code::OffsetOutOfRange, it.topics[0].partitions[0].error_code)
    }));

    let larger = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(2)
        .with_assignments(None);
    let request =
        CreatePartitionsRequest::default().with_topics(vec![larger]).with_validate_only(true);
    probes.push(probe(1, request, needs("alter"), |it| decision(it.results[0].error_code)));

    let resource = describe_configs_request::DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    probes.push(probe(2, request, needs("describe"), |it| decision(it.results[0].error_code)));

    let resource = incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic));
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(true);
    probes.push(probe(0, request, needs(super::model::ALTER_CONFIGS), |it| {
        decision(it.responses[0].error_code)
    }));

    let filter = delete_acls_request::DeleteAclsFilter::default()
        .with_resource_type_filter(TOPIC_RESOURCE)
        .with_resource_name_filter(Some(text(ABSENT)))
        .with_principal_filter(Some(text("User:nobody")))
        .with_host_filter(None)
        .with_operation(MATCH_ANY)
        .with_permission_type(MATCH_ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    probes.push(probe(1, request, Requirement::cluster("admin"), |it| {
        decision(it.filter_results[0].error_code)
    }));

    let request = DescribeUserScramCredentialsRequest::default();
    probes.push(probe(0, request, Requirement::cluster("admin"), |it| decision(it.error_code)));
    probes
}

pub fn commit(topic: &'static str) -> Probe {
    let offsets = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![Default::default()]);
    let request =
        OffsetCommitRequest::default().with_group_id(group_id(GROUP)).with_topics(vec![offsets]);
    let requirement =
        Requirement::group("consume", GROUP).and(Requirement::topic("consume", topic));
    probe(8, request, requirement, |it| decision(it.topics[0].partitions[0].error_code))
}

pub fn groups(topic: &'static str, subject: &str) -> Vec<Probe> {
    let needs = |action, group: &str| {
        Requirement::group(action, group).and(Requirement::topic("consume", topic))
    };
    let mut probes = vec![commit(topic)];

    let request = OffsetFetchRequest::default().with_group_id(group_id(GROUP)).with_topics(None);
    probes.push(probe(7, request, needs("describe", GROUP), |it| {
        Some(decision(it.error_code)? && !it.topics.is_empty())
    }));

    let request = DescribeGroupsRequest::default().with_groups(vec![group_id(GROUP)]);
    probes.push(probe(4, request, Requirement::group("describe", GROUP), |it| {
        decision(it.groups[0].error_code)
    }));

    let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id(ABSENT)]);
    let requirement =
        Requirement::group("delete", ABSENT).and(Requirement::topic("consume", topic).or_less());
    probes.push(probe(1, request, requirement, |it| {
        decision_expecting(Code::GroupIdNotFound, it.results[0].error_code)
    }));

    let group = "guarded-classic";
    let assignor = join_group_request::JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(subscription(topic));
    let request = JoinGroupRequest::default()
        .with_group_id(group_id(group))
        .with_session_timeout_ms(TIMEOUT_MS)
        .with_rebalance_timeout_ms(TIMEOUT_MS)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![assignor]);
    probes.push(probe(5, request, needs("consume", group), |it| {
        decision_expecting(Code::MemberIdRequired, it.error_code)
    }));

    let group = "guarded-consumers";
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(text(subject))
        .with_rebalance_timeout_ms(TIMEOUT_MS)
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]))
        .with_topic_partitions(Some(Vec::new()));
    probes.push(probe(1, request, needs("consume", group), |it| decision(it.error_code)));

    let group = SHARE_GROUP;
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(text(subject))
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]));
    probes.push(probe(1, request, needs("consume", group), |it| decision(it.error_code)));
    probes
}

pub fn group_administration(topic: &'static str) -> Vec<Probe> {
    let needs = |action, group: &str| {
        Requirement::group(action, group).and(Requirement::topic("consume", topic))
    };
    let mut probes = Vec::new();

    // Each node lists only its own groups, so an absence proves nothing.
    probes.push(probe(
        4,
        ListGroupsRequest::default(),
        Requirement::group("describe", GROUP),
        |it| it.groups.iter().any(|listed| listed.group_id == group_id(GROUP)).then_some(true),
    ));

    let wanted = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(group_id(GROUP))
        .with_topics(Some(vec![wanted]));
    probes.push(probe(7, request, needs("describe", GROUP), |it| {
        Some(decision(it.error_code)? && decision(it.topics.first()?.partitions[0].error_code)?)
    }));

    // The group has no offset in the other topic.
    let other = companion_of(topic);
    let wanted = offset_delete_request::OffsetDeleteRequestTopic::default()
        .with_name(topic_name(other))
        .with_partitions(vec![Default::default()]);
    let request =
        OffsetDeleteRequest::default().with_group_id(group_id(GROUP)).with_topics(vec![wanted]);
    let requirement = Requirement::group("delete", GROUP).and(Requirement::topic("consume", other));
    probes.push(probe(0, request, requirement, |it| {
        Some(decision(it.error_code)? && decision(it.topics.first()?.partitions[0].error_code)?)
    }));

    let group = "guarded-idle-shares";
    let wanted = alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic_name(topic))
        .with_partitions(vec![Default::default()]);
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(group_id(group))
        .with_topics(vec![wanted]);
    probes.push(probe(0, request, needs("consume", group), |it| {
        Some(decision(it.error_code)? && decision(it.responses.first()?.partitions[0].error_code)?)
    }));

    let wanted = delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic_name(topic));
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(group_id(group))
        .with_topics(vec![wanted]);
    probes.push(probe(0, request, needs("delete", group).or_more(), |it| {
        Some(decision(it.error_code)? && decision(it.responses.first()?.error_code)?)
    }));
    probes
}

pub fn share_fetch(topic: &'static str, topic_id: Uuid, subject: &str) -> Probe {
    let wanted = share_fetch_request::FetchTopic::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![Default::default()]);
    let request = ShareFetchRequest::default()
        .with_group_id(Some(group_id(SHARE_GROUP)))
        .with_member_id(Some(text(subject)))
        .with_batch_size(1)
        .with_max_records(1)
        .with_topics(vec![wanted]);
    let requirement =
        Requirement::group("consume", SHARE_GROUP).and(Requirement::topic("consume", topic));
    probe(1, request, requirement, |it| {
        decision(it.responses.first().map_or(it.error_code, |topic| topic.partitions[0].error_code))
    })
}

/// Looks up the id by which Kafka's clients know a topic.
pub async fn topic_id(client: &mut Client, topic: &'static str) -> Uuid {
    let wanted =
        metadata_request::MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    let request = MetadataRequest::default().with_topics(Some(vec![wanted]));
    let target = Target::Partition(topic, 0);
    let response = client.ask(&target, (12, request), |it| it.topics[0].error_code).await;
    response.unwrap().topics[0].topic_id
}

pub fn init_producer(id: &str, requirement: Requirement) -> Probe {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(id))))
        .with_transaction_timeout_ms(TIMEOUT_MS);
    probe(4, request, requirement, |it| decision(it.error_code))
}

/// The requests within a transaction have an unknown producer id, which is noticed only after the permissions.
pub fn transactions(topic: &'static str, subject: &str) -> Vec<Probe> {
    const UNKNOWN_PRODUCER: Code = Code::InvalidProducerIdMapping;
    let name = format!("guarded-{subject}");
    let id = TransactionalId(text(&name));
    let writes = Requirement::topic("produce", topic);
    let reads = Requirement::topic("consume", topic);
    let uses_id = Requirement::Permission("produce", Resource::Transaction(name.clone()))
        .and(writes.clone().or_less());
    let on_foreign_id =
        |action| Requirement::Permission(action, Resource::Transaction(OWNED_ID.into()));
    let uses_foreign_id = on_foreign_id("produce").and(writes.clone().or_less());
    let uses_group = uses_id.clone().and(Requirement::group("consume", GROUP));
    let mut probes = vec![
        init_producer(&name, uses_id.clone()),
        init_producer(OWNED_ID, uses_foreign_id.clone()),
    ];

    let partitions = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![0]);
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_topics(vec![partitions]);
    probes.push(probe(3, request, uses_id.clone().and(writes), |it| {
        let partition = &it.results_by_topic_v3_and_below[0].results_by_partition[0];
        decision_expecting(UNKNOWN_PRODUCER, partition.partition_error_code)
    }));

    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id.clone())
        .with_group_id(group_id(GROUP));
    probes.push(probe(3, request, uses_group.clone().and(reads.clone().or_less()), |it| {
        decision_expecting(UNKNOWN_PRODUCER, it.error_code)
    }));

    let offsets = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![Default::default()]);
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(id.clone())
        .with_group_id(group_id(GROUP))
        .with_topics(vec![offsets]);
    probes.push(probe(3, request, uses_group.and(reads), |it| {
        decision_expecting(UNKNOWN_PRODUCER, it.topics[0].partitions[0].error_code)
    }));

    let foreign_id = TransactionalId(text(OWNED_ID));
    let request =
        DescribeTransactionsRequest::default().with_transactional_ids(vec![foreign_id.clone()]);
    probes.push(probe(0, request, on_foreign_id("describe"), |it| {
        decision(it.transaction_states[0].error_code)
    }));

    let request = EndTxnRequest::default().with_transactional_id(foreign_id);
    probes.push(probe(5, request, uses_foreign_id, |it| {
        decision_expecting(UNKNOWN_PRODUCER, it.error_code)
    }));

    let request = EndTxnRequest::default().with_transactional_id(id);
    probes
        .push(probe(5, request, uses_id, |it| decision_expecting(UNKNOWN_PRODUCER, it.error_code)));
    probes
}
