//! Handles Kafka's `CreateTopics` and `CreatePartitions` requests. Any node accepts them.

use super::configs::{ConfigEdit, TopicSettingsWithDefaults};
use super::topics::{
    Deadline, NAMED_TWICE, check_may_change, check_trial, deadline_of, topic_error_to_kafka,
    until_current,
};
use duramen_api::confirmed_catalogue::{CONFIRM_TIMEOUT, ConfirmedCatalogue};
use duramen_api::control::ControlError;
use duramen_cluster::peers::router::change_concurrently;
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession, code_and_text};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::{
    Catalogue, Command, RejectionKind, TopicSettings, check_replication,
};
use duramen_model::NodeId;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::{
    BrokerId, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, TopicName as KafkaTopicName,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use uuid::Uuid;

/// The value that a client sends as the partition count or replication factor to request the node's default.
const DEFAULT: i32 = -1;

/// The partitions and replicas that a client requests.
struct RequestedTopicLayout {
    partitions: u32,
    replicas: u32,
    /// The nodes of each partition, if the client assigns replicas explicitly.
    nodes: Option<Vec<Vec<NodeId>>>,
}

/// Describes a newly created topic. For a `validate_only` request, describes the topic that would have been created.
struct NewTopicSummary {
    partitions: u32,
    /// The replication factor, capped at the number of active nodes.
    replicas: usize,
    settings: TopicSettings,
}

fn wrong_assignment(message: impl Into<String>) -> KafkaError {
    (Code::InvalidReplicaAssignment, message.into())
}

fn nodes_of(brokers: &[BrokerId]) -> Result<Vec<NodeId>, KafkaError> {
    let node = |broker: &BrokerId| {
        let unknown = |_| wrong_assignment(format!("there is no node {}", broker.0));
        u32::try_from(broker.0).map(NodeId).map_err(unknown)
    };
    brokers.iter().map(node).collect()
}

impl RequestedTopicLayout {
    fn from_counts(
        request: &CreatableTopic,
        default_partitions: u32,
        default_replicas: u32,
    ) -> Result<Self, KafkaError> {
        let or_default = |count: i32, default: u32| match count {
            DEFAULT => Some(default),
            count => u32::try_from(count).ok().filter(|count| *count > 0),
        };
        let wrong = |code: Code, what: &str, count: i32| {
            (
                code,
                format!("{count} {what} are not possible: give 1 or more, or -1 for the default"),
            )
        };
        let factor = i32::from(request.replication_factor);
        let replicas = or_default(factor, default_replicas)
            .ok_or_else(|| wrong(Code::InvalidReplicationFactor, "replicas", factor))?;
        let partitions = or_default(request.num_partitions, default_partitions)
            .ok_or_else(|| wrong(Code::InvalidPartitions, "partitions", request.num_partitions))?;
        check_replication(replicas)
            .map_err(|error| (Code::InvalidReplicationFactor, error.message))?;
        Ok(Self { partitions, replicas, nodes: None })
    }

    fn from_assignments(
        request: &CreatableTopic,
        catalogue: &Catalogue,
    ) -> Result<Self, KafkaError> {
        if request.num_partitions != DEFAULT || i32::from(request.replication_factor) != DEFAULT {
            let message = "the request has both a replica assignment and counts: use -1 as the \
                 number of partitions and as the replication factor";
            return Err((Code::InvalidRequest, message.into()));
        }
        let mut lists: Vec<_> = request.assignments.iter().collect();
        lists.sort_unstable_by_key(|list| list.partition_index);
        if !lists.iter().zip(0..).all(|(list, number)| list.partition_index == number) {
            return Err(wrong_assignment(
                "number the partitions from 0, each once and without gaps",
            ));
        }
        let nodes = lists.iter().map(|list| nodes_of(&list.broker_ids));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let replicas = nodes.first().map_or(0, Vec::len);
        catalogue
            .check_named(&nodes, replicas, &[])
            .map_err(|error| wrong_assignment(error.message))?;
        Ok(Self { partitions: nodes.len() as u32, replicas: replicas as u32, nodes: Some(nodes) })
    }
}

/// Returns the client's explicit replica assignment, or `None` if the cluster has only one node. On a single node an
/// assignment makes no difference, and omitting it lets the command succeed even during an unfinished upgrade.
fn assignment_if_multi_node(
    nodes: Option<Vec<Vec<NodeId>>>,
    catalogue: &Catalogue,
) -> Option<Vec<Vec<NodeId>>> {
    let is_multi_node = catalogue.active_nodes().nth(1).is_some();
    if is_multi_node { nodes } else { None }
}

async fn until_current_within(
    session: &KafkaSession,
    deadline: Deadline,
) -> Result<(), KafkaError> {
    let late = |_| (Code::RequestTimedOut, "this node does not know all topics yet".to_owned());
    tokio::time::timeout(deadline.time_remaining(), until_current(session)).await.map_err(late)?
}

async fn create_one(
    session: &KafkaSession,
    request: &CreatableTopic,
    is_trial: bool,
    deadline: Deadline,
) -> Result<NewTopicSummary, KafkaError> {
    let name = check_may_change(session, Action::Create, &request.name)?;
    until_current_within(session, deadline).await?;
    let control = &*session.app.control;
    // The topic may just have been deleted through another node. Without a controller, it cannot have been.
    if control.catalogue_with_hidden().topics.contains_key(&name) {
        let time = deadline.time_remaining().min(CONFIRM_TIMEOUT) / 2;
        let _ = ConfirmedCatalogue::wait_within(control, time).await;
    }
    let catalogue = control.catalogue_with_hidden();
    let limits = &session.app.limits;
    let unused = catalogue.check_not_restoring(&name, RejectionKind::Exists);
    unused.map_err(|error| (Code::TopicAlreadyExists, error.message))?;
    if catalogue.topics.contains_key(&name) {
        return Err((Code::TopicAlreadyExists, format!("the topic {name} exists already")));
    }
    let RequestedTopicLayout { partitions, replicas, nodes } = if request.assignments.is_empty() {
        RequestedTopicLayout::from_counts(request, limits.partitions, limits.replication_factor)?
    } else {
        RequestedTopicLayout::from_assignments(request, &catalogue)?
    };
    let edits = request.configs.iter().map(|c| (&*c.name, ConfigEdit::Set(c.value.as_deref())));
    let none = TopicSettings::default();
    let settings =
        configs_with(session, &none, replicas as usize).create(&edits.collect::<Vec<_>>())?;
    catalogue.check_room(partitions).map_err(|error| (Code::InvalidPartitions, error.message))?;
    let created = NewTopicSummary {
        partitions,
        replicas: catalogue.active_nodes().count().min(replicas as usize),
        settings: none.changed(&settings, catalogue.protocol),
    };
    let command = match assignment_if_multi_node(nodes, &catalogue) {
        Some(nodes) => Command::CreateTopicOn { name, nodes, settings },
        None => Command::CreateTopic { name, partitions, replication_factor: replicas, settings },
    };
    drop(catalogue);
    place_partitions(session, command, is_trial, deadline).await.map(|()| created)
}

async fn add_topic_partitions(
    session: &KafkaSession,
    request: &CreatePartitionsTopic,
    is_trial: bool,
    deadline: Deadline,
) -> Result<(), KafkaError> {
    let name = check_may_change(session, Action::Alter, &request.name)?;
    until_current_within(session, deadline).await?;
    let catalogue = session.app.control.catalogue();
    let unknown = (Code::UnknownTopicOrPartition, format!("there is no topic {name}"));
    let topic = catalogue.topics.get(&name).ok_or(unknown)?;
    let has = topic.partitions.len() as u32;
    let Some(partitions) = u32::try_from(request.count).ok().filter(|count| *count > has) else {
        let message =
            format!("the topic has {has} partitions, and the count can only be increased");
        return Err((Code::InvalidPartitions, message));
    };
    // Some clients send an empty list when they assign no replicas.
    let lists = request.assignments.as_ref().filter(|lists| !lists.is_empty());
    let nodes = lists.map(|lists| lists.iter().map(|list| nodes_of(&list.broker_ids)).collect());
    let nodes: Option<Vec<_>> = nodes.transpose()?;
    if let Some(nodes) = &nodes {
        let checked = catalogue.check_named_more(topic, partitions, nodes, &[]);
        checked.map_err(|error| wrong_assignment(error.message))?;
    }
    let room = catalogue.check_room(partitions - has);
    room.map_err(|error| (Code::InvalidPartitions, error.message))?;
    let command = match assignment_if_multi_node(nodes, &catalogue) {
        Some(nodes) => Command::AddPartitionsOn { name, partitions, nodes },
        None => Command::AlterTopic {
            name,
            partitions: Some(partitions),
            replication_factor: None,
            settings: TopicSettings::default(),
        },
    };
    drop(catalogue);
    place_partitions(session, command, is_trial, deadline).await
}

/// Executes a command that adds partitions and has passed all of this node's local checks.
async fn place_partitions(
    session: &KafkaSession,
    command: Command,
    is_trial: bool,
    deadline: Deadline,
) -> Result<(), KafkaError> {
    let known = session.app.control.catalogue().check_protocol(&command);
    known
        .map_err(|rejection| (Code::PolicyViolation, format!("named replicas are {rejection}")))?;
    if is_trial {
        return check_trial(session, &command);
    }
    let names_nodes =
        matches!(command, Command::CreateTopicOn { .. } | Command::AddPartitionsOn { .. });
    session.change_within(command, deadline.time_remaining()).await.map_err(|error| match error {
        ControlError::Rejected(rejection)
            if names_nodes && rejection.kind == RejectionKind::Invalid =>
        {
            wrong_assignment(rejection.message)
        }
        error => topic_error_to_kafka(&error),
    })
}

fn configs_with<'s>(
    session: &'s KafkaSession,
    stored: &'s TopicSettings,
    replicas: usize,
) -> TopicSettingsWithDefaults<'s> {
    let protocol = session.app.control.catalogue().protocol;
    TopicSettingsWithDefaults { stored, replicas, defaults: &session.app.limits.defaults, protocol }
}

/// Builds the result for a new topic. Its layout and settings are included only if the client may describe it.
fn describe_new(
    session: &KafkaSession,
    name: &str,
    new: &NewTopicSummary,
    is_trial: bool,
) -> CreatableTopicResult {
    let catalogue = session.app.control.catalogue();
    let topic = if is_trial { None } else { catalogue.topics.get(name) };
    let id = topic.map_or(Uuid::nil(), |topic| Uuid::from_bytes(session.app.id_of(topic.id.0)));
    let response = CreatableTopicResult::default().with_topic_id(id);
    if session.auth.permits(&[Action::Describe], name) != Ok(true) {
        return response.with_topic_config_error_code(Code::TopicAuthorizationFailed.code());
    }
    let configs = configs_with(session, &new.settings, new.replicas).describe().into_iter();
    let configs = configs.map(|config| {
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(config.name))
            .with_config_source(config.source())
            .with_read_only(config.is_read_only)
            .with_value(Some(config.value.into()))
    });
    response
        .with_num_partitions(new.partitions as i32)
        .with_replication_factor(new.replicas as i16)
        .with_configs(Some(configs.collect()))
}

/// Waits briefly for new partitions to elect leaders, leaving time for the response to reach the client.
async fn until_all_usable(
    session: &KafkaSession,
    topics: Vec<&KafkaTopicName>,
    deadline: Deadline,
) {
    let usable = async {
        for topic in topics {
            if !session.until_usable(topic).await {
                break;
            }
        }
    };
    let _ = tokio::time::timeout(deadline.time_remaining() / 2, usable).await;
}

/// Deduplicates a request's entries by topic name, because clients expect one result for each name. Returns the first
/// entry for each topic, with a flag that is true if the request names that topic only once.
fn distinct<E>(entries: &[E], name: fn(&E) -> &KafkaTopicName) -> Vec<(&E, bool)> {
    let mut counts = BTreeMap::<&KafkaTopicName, usize>::new();
    entries.iter().for_each(|entry| *counts.entry(name(entry)).or_default() += 1);
    entries.iter().filter_map(|entry| Some((entry, counts.remove(name(entry))? == 1))).collect()
}

/// Creates topics concurrently.
pub async fn create_topics(
    session: &mut KafkaSession,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let session = &*session;
    let is_trial = request.validate_only;
    let deadline = deadline_of(session, request.timeout_ms);
    let topics = distinct(&request.topics, |topic| &topic.name);
    let mut creations = Vec::with_capacity(topics.len());
    for (topic, is_only) in topics.iter().copied() {
        creations.push(async move {
            if is_only {
                create_one(session, topic, is_trial, deadline).await
            } else {
                Err((Code::InvalidRequest, NAMED_TWICE.into()))
            }
        });
    }
    let outcomes = change_concurrently(creations).await;
    let mut responses = Vec::with_capacity(topics.len());
    let mut changed_topics = Vec::new();
    for ((topic, _), outcome) in topics.into_iter().zip(outcomes) {
        let (code, message) = code_and_text(&outcome);
        let response = match &outcome {
            Ok(created) => describe_new(session, &topic.name, created, is_trial),
            Err(_) => CreatableTopicResult::default(),
        };
        changed_topics.extend((outcome.is_ok() && !is_trial).then_some(&topic.name));
        let response = response.with_name(topic.name.clone()).with_error_code(code);
        responses.push(response.with_error_message(message));
    }
    until_all_usable(session, changed_topics, deadline).await;
    CreateTopicsResponse::default().with_topics(responses)
}

/// Adds partitions to several topics concurrently.
pub async fn create_partitions(
    session: &mut KafkaSession,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let session = &*session;
    let is_trial = request.validate_only;
    let deadline = deadline_of(session, request.timeout_ms);
    let topics = distinct(&request.topics, |topic| &topic.name);
    let mut changes = Vec::with_capacity(topics.len());
    for (topic, is_only) in topics.iter().copied() {
        changes.push(async move {
            if is_only {
                add_topic_partitions(session, topic, is_trial, deadline).await
            } else {
                Err((Code::InvalidRequest, NAMED_TWICE.into()))
            }
        });
    }
    let outcomes = change_concurrently(changes).await;
    let mut results = Vec::with_capacity(topics.len());
    let mut changed_topics = Vec::new();
    for ((topic, _), outcome) in topics.into_iter().zip(outcomes) {
        let (code, message) = code_and_text(&outcome);
        changed_topics.extend((outcome.is_ok() && !is_trial).then_some(&topic.name));
        let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        results.push(result.with_error_code(code).with_error_message(message));
    }
    until_all_usable(session, changed_topics, deadline).await;
    CreatePartitionsResponse::default().with_results(results)
}
