//! The requests that describe and alter configs, and `DescribeCluster`.

use super::configs::{ConfigEdit, ConfigEdits, KafkaConfigEntry, TopicSettingsWithDefaults};
use super::group_settings::{alter_group, configs_of_group, configured_groups};
use super::operators::{alter_node, configs_of_node};
use super::topics::{check_may_change, until_current};
use duramen_cluster::peers::router::{change_concurrently, concurrently};
use duramen_frontends::kafka::admin::{
    Code, KafkaError, KafkaSession, code_and_text, control_error_code, denial_error_code,
};
use duramen_metadata::access::{ANYONE, Action, Denied};
use duramen_metadata::cluster::Command;
use duramen_model::TopicName;
use futures_util::StreamExt;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, BrokerId, DescribeClusterRequest,
    DescribeClusterResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ListConfigResourcesRequest,
    ListConfigResourcesResponse, alter_configs_response, incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Mutex;

/// Kafka's codes for the resource types that have settings.
const TOPIC: i8 = 2;
const NODE: i8 = 4;
const GROUP: i8 = 32;
/// Kafka's codes for the resource types that have no settings in duramen: broker loggers and client metrics.
const WITHOUT_SETTINGS: [i8; 2] = [8, 16];
/// Kafka's `ConfigSource` code for a value that is set on a consumer or share group.
const SOURCE_GROUP: i8 = 8;
/// The codes for a value that was set at run time, on one broker and on all brokers.
const SOURCE_NODE: i8 = 2;
const SOURCE_ALL_NODES: i8 = 3;
/// Kafka's codes for the operations of `IncrementalAlterConfigs`.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// The endpoint type with which a `DescribeCluster` request selects the brokers rather than the controllers.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Calls the given function with the settings of a topic.
fn with_configs<R>(
    session: &KafkaSession,
    topic: &str,
    read_configs: impl FnOnce(TopicSettingsWithDefaults<'_>) -> R,
) -> Result<R, KafkaError> {
    let catalogue = session.app.control.catalogue();
    let unknown = || (Code::UnknownTopicOrPartition, format!("there is no topic {topic:?}"));
    let stored = &catalogue.topics.get(topic).ok_or_else(unknown)?.settings;
    let partitions = session.app.topics.topic(topic).map(|topic| topic.partitions);
    let replicas = partitions.iter().flatten().next().map_or(1, |first| first.replicas.len());
    let defaults = &session.app.limits.defaults;
    let protocol = catalogue.protocol;
    Ok(read_configs(TopicSettingsWithDefaults { stored, replicas, defaults, protocol }))
}

/// Returns all settings of a topic.
pub fn configs_of(
    session: &KafkaSession,
    topic: &str,
) -> Result<Vec<KafkaConfigEntry>, KafkaError> {
    with_configs(session, topic, |configs| configs.describe())
}

async fn configs_of_resource(
    session: &KafkaSession,
    kind: i8,
    name: &str,
) -> Result<Vec<KafkaConfigEntry>, KafkaError> {
    let (object, denied) = match kind {
        GROUP => return configs_of_group(session, name).await,
        TOPIC => (name, Code::TopicAuthorizationFailed),
        _ => (ANYONE, Code::ClusterAuthorizationFailed),
    };
    let allowed = session.auth.check(Action::Describe, object);
    allowed.map_err(|error| match error {
        Denied::NotKnownYet { .. } => (denial_error_code(&error), error.to_string()),
        error => (denied, error.to_string()),
    })?;
    match kind {
        TOPIC => match TopicName::new(name) {
            Ok(_) => configs_of(session, name),
            Err(error) => Err((Code::InvalidTopicException, error.to_string())),
        },
        NODE => configs_of_node(session, name),
        _ => Err((Code::InvalidRequest, "only topics, groups and nodes have settings".into())),
    }
}

/// Returns the names of all config resources of the type `kind`.
async fn resources(session: &KafkaSession, kind: i8) -> Result<Vec<String>, Code> {
    match kind {
        TOPIC => {
            let topics = session.all_topics().map_err(|denied| match denied {
                Denied::NotKnownYet { .. } => denial_error_code(&denied),
                _ => Code::ClusterAuthorizationFailed,
            })?;
            Ok(topics.into_iter().map(|topic| topic.name).collect())
        }
        NODE => Ok(session.brokers().iter().map(|broker| broker.id.to_string()).collect()),
        GROUP => configured_groups(session).await,
        _ if WITHOUT_SETTINGS.contains(&kind) => Ok(Vec::new()),
        _ => Err(Code::UnsupportedVersion),
    }
}

/// Changes settings of a topic, a group or a node.
async fn alter(
    session: &KafkaSession,
    kind: i8,
    name: &str,
    edits: &ConfigEdits<'_>,
    is_whole: bool,
    is_trial: bool,
) -> Result<(), KafkaError> {
    if kind == GROUP {
        return alter_group(session, name, edits, is_whole, is_trial).await;
    }
    if kind == NODE {
        return alter_node(session, name, edits, is_whole, is_trial).await;
    }
    if kind != TOPIC {
        return Err((Code::InvalidRequest, "only topics, groups and nodes have settings".into()));
    }
    let topic: TopicName = check_may_change(session, Action::AlterConfigs, name)?;
    until_current(session).await?;
    let settings = with_configs(session, name, |configs| configs.alter(edits, is_whole))??;
    let catalogue = session.app.control.catalogue();
    if let Some(known) = catalogue.topics.get(&topic)
        && known.partitions.iter().any(|placement| placement.replicas.len() > 1)
        && !known.settings.is_table()
        && known.settings.changed(&settings, catalogue.protocol).is_table()
    {
        let message = "the replicas must first agree on their oldest record: set key_index with \
                       `duramen topic alter`";
        return Err((Code::PolicyViolation, message.into()));
    }
    let partitions = None;
    let replication_factor = None;
    let command = Command::AlterTopic { name: topic, partitions, replication_factor, settings };
    if is_trial {
        return super::topics::check_trial(session, &command);
    }
    let changed = session.change(command).await;
    changed.map_err(|error| (control_error_code(&error), error.to_string()))
}

/// Describes the settings of topics, groups and nodes.
pub async fn describe_configs(
    session: &mut KafkaSession,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let current = until_current(session).await;
    let session = &*session;
    let lookups = request.resources.iter();
    let lookups: Vec<_> = lookups
        .map(|it| configs_of_resource(session, it.resource_type, &it.resource_name))
        .collect();
    let all: Vec<_> = concurrently(lookups).collect().await;
    let results = request.resources.into_iter().zip(all).map(|(resource, found)| {
        let found = found.map_err(|refusal| match (refusal.0, &current) {
            // Do not report a topic as unknown while this node's catalogue may be stale. Management tools would
            // conclude that the topic was deleted.
            (Code::UnknownTopicOrPartition, Err((_, reason))) => {
                (Code::NotLeaderOrFollower, reason.clone())
            }
            _ => refusal,
        });
        let (code, message) = code_and_text(&found);
        let wanted = resource.configuration_keys.filter(|keys| !keys.is_empty());
        let is_wanted = |config: &KafkaConfigEntry| {
            wanted.as_ref().is_none_or(|keys| keys.iter().any(|key| **key == *config.name))
        };
        let configs = found.unwrap_or_default().into_iter().filter(is_wanted);
        let override_source = match resource.resource_type {
            GROUP => Some(SOURCE_GROUP),
            NODE if resource.resource_name.is_empty() => Some(SOURCE_ALL_NODES),
            NODE => Some(SOURCE_NODE),
            _ => None,
        };
        let configs = configs
            .map(|config| config_to_result(config, override_source, request.include_synonyms));
        DescribeConfigsResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(configs.collect())
    });
    DescribeConfigsResponse::default().with_results(results.collect())
}

fn config_to_result(
    config: KafkaConfigEntry,
    override_source: Option<i8>,
    with_synonyms: bool,
) -> DescribeConfigsResourceResult {
    let own_source = override_source.filter(|_| config.is_override);
    let mut synonyms = Vec::new();
    if with_synonyms {
        synonyms.extend(config.synonyms().map(|(name, value, source)| {
            DescribeConfigsSynonym::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(value.to_owned().into()))
                .with_source(own_source.unwrap_or(source))
        }));
    }
    DescribeConfigsResourceResult::default()
        .with_name(StrBytes::from_static_str(config.name))
        .with_config_source(own_source.unwrap_or(config.source()))
        .with_read_only(config.is_read_only)
        .with_config_type(config.kind as i8)
        .with_synonyms(synonyms)
        .with_value(Some(config.value.into()))
}

/// Lists the config resources: the topics, the nodes, and those groups that have settings. Version 0 of the request
/// lists only client metrics subscriptions, which duramen does not have.
pub async fn list_config_resources(
    session: &mut KafkaSession,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let mut response = ListConfigResourcesResponse::default();
    if let Err((code, _)) = session.may_describe_cluster() {
        return response.with_error_code(code.code());
    }
    let mut kinds = BTreeSet::from_iter(request.resource_types);
    if kinds.is_empty() && session.version > 0 {
        kinds = [TOPIC, NODE, GROUP].into();
    }
    for kind in kinds {
        let names = match resources(session, kind).await {
            Ok(names) => names.into_iter(),
            Err(code) => {
                return ListConfigResourcesResponse::default().with_error_code(code.code());
            }
        };
        let resource = ConfigResource::default().with_resource_type(kind);
        response
            .config_resources
            .extend(names.map(|name| resource.clone().with_resource_name(name.into())));
    }
    response
}

/// The change that a request asks for in one resource.
struct ResourceChange<'r> {
    kind: i8,
    name: &'r str,
    /// `None` if an operation is unknown, or has no value.
    edits: Option<Vec<(&'r str, ConfigEdit<'r>)>>,
}

/// Runs the changes of one request concurrently, and returns their outcomes in order. Like Kafka, rejects a resource that
/// the request names twice.
async fn alter_all(
    session: &KafkaSession,
    changes: Vec<ResourceChange<'_>>,
    is_whole: bool,
    is_trial: bool,
) -> Vec<Result<(), KafkaError>> {
    let mut counts = BTreeMap::<_, usize>::new();
    changes.iter().for_each(|it| *counts.entry((it.kind, it.name)).or_default() += 1);
    let counts = &counts;
    // All nodes share one throttle, so their changes keep the request's order.
    let node_turn = &Mutex::new(());
    let changes = changes.iter().map(|ResourceChange { kind, name, edits }| async move {
        let invalid = |reason: &str| Err((Code::InvalidRequest, reason.into()));
        let Some(edits) = edits else { return invalid("an operation is unknown, or has no value") };
        if counts.get(&(*kind, *name)) > Some(&1) {
            return invalid("the request names the resource more than once");
        }
        let _turn = if *kind == NODE { Some(node_turn.lock().await) } else { None };
        alter(session, *kind, name, edits, is_whole, is_trial).await
    });
    change_concurrently(changes.collect()).await
}

/// Serves `IncrementalAlterConfigs`, which changes only the settings that the request names.
pub async fn incremental_alter_configs(
    session: &mut KafkaSession,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let changes = request.resources.iter().map(|resource| {
        let edits = resource.configs.iter().map(|config| {
            let edit = match (config.config_operation, config.value.as_deref()) {
                (SET, value @ Some(_)) => ConfigEdit::Set(value),
                (DELETE, _) => ConfigEdit::Set(None),
                (APPEND, Some(items)) => ConfigEdit::Append(items),
                (SUBTRACT, Some(items)) => ConfigEdit::Subtract(items),
                _ => return None,
            };
            Some((&*config.name, edit))
        });
        ResourceChange {
            kind: resource.resource_type,
            name: &resource.resource_name,
            edits: edits.collect(),
        }
    });
    let outcomes = alter_all(session, changes.collect(), false, request.validate_only).await;
    let responses = request.resources.iter().zip(outcomes).map(|(resource, altered)| {
        let (code, message) = code_and_text(&altered);
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

/// Replaces all settings of a topic.
pub async fn alter_configs(
    session: &mut KafkaSession,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let changes = request.resources.iter().map(|resource| {
        let edits =
            resource.configs.iter().map(|c| (&*c.name, ConfigEdit::Set(c.value.as_deref())));
        ResourceChange {
            kind: resource.resource_type,
            name: &resource.resource_name,
            edits: Some(edits.collect()),
        }
    });
    let outcomes = alter_all(session, changes.collect(), true, request.validate_only).await;
    let responses = request.resources.iter().zip(outcomes).map(|(resource, altered)| {
        let (code, message) = code_and_text(&altered);
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

/// Describes the cluster's nodes.
pub async fn describe_cluster(
    session: &mut KafkaSession,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let mut response = DescribeClusterResponse::default();
    if request.endpoint_type != BROKERS {
        let message = "there are no dedicated controller nodes: request broker endpoints";
        let code = match request.endpoint_type {
            CONTROLLERS => Code::MismatchedEndpointType,
            _ => Code::UnsupportedEndpointType,
        };
        return response.with_error_code(code.code()).with_error_message(Some(message.into()));
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = session.cluster_operations();
    }
    let brokers = session.brokers().into_iter().map(|broker| {
        DescribeClusterBroker::default()
            .with_broker_id(BrokerId(broker.id))
            .with_host(broker.host.into())
            .with_port(broker.port)
            .with_rack(broker.rack.map(StrBytes::from))
    });
    response
        .with_brokers(brokers.collect())
        .with_cluster_id(session.app.control.catalogue().cluster_id.clone().into())
        .with_controller_id(BrokerId(session.own_id()))
}
