//! Reports this node's settings under the names of the equivalent Kafka broker configs.

use super::throttles::throttle_entries;
use crate::kafka::configs::ConfigValueType::{self, Boolean, Int, List, Text};
use crate::kafka::configs::{KafkaConfigEntry, TopicSettingsWithDefaults};
use duramen_api::groups::{
    MEMBERS_MAX, POSITION_TEXT_BYTES_MAX, POSITIONS_RETENTION, SESSION_TIMEOUT_MAX,
    SESSION_TIMEOUT_MIN,
};
use duramen_api::transactions::{IDLE_MAX, TIMEOUT_MAX};
use duramen_frontends::kafka::admin::{Code, KafkaError, KafkaSession, PARTITIONS_MAX, mechanisms};
use duramen_metadata::cluster::TopicSettings;
use std::time::Duration;

/// The name, type and value of a setting.
type BrokerConfigEntry = (&'static str, ConfigValueType, String);

/// Returns this node's settings. `name` must be empty or this node's id, because a node knows only its own settings.
pub fn configs_of_node(
    session: &KafkaSession,
    name: &str,
) -> Result<Vec<KafkaConfigEntry>, KafkaError> {
    check_is_own_node(session, name)?;
    let limits = &session.app.limits;
    let catalogue = session.app.control.catalogue();
    let nodes = catalogue.active_nodes().count();
    let of_new_topic = TopicSettingsWithDefaults {
        stored: &TopicSettings::default(),
        replicas: nodes.min(limits.replication_factor as usize),
        defaults: &limits.defaults,
        protocol: catalogue.protocol,
    }
    .describe();
    let defaults = of_new_topic.into_iter().filter_map(|of_topics| {
        let (name, value) = of_topics.broker_default?;
        Some((name, of_topics.kind, value))
    });
    let all = node_entries(session).into_iter().chain(coordinator_entries(session)).chain(defaults);
    let fixed = all.map(|(name, kind, value)| KafkaConfigEntry::of_node(name, kind, value));
    Ok(fixed.chain(throttle_entries(session)).collect())
}

/// Checks that a config resource names this node, or the default of all nodes.
pub(super) fn check_is_own_node(session: &KafkaSession, name: &str) -> Result<(), KafkaError> {
    let id = session.own_id();
    if name.is_empty() || name.parse::<i32>() == Ok(id) {
        return Ok(());
    }
    let message =
        format!("this is node {id}: request each node's settings from that node, by its id");
    Err((Code::InvalidRequest, message))
}

fn node_entries(session: &KafkaSession) -> Vec<BrokerConfigEntry> {
    let id = session.own_id();
    let limits = &session.app.limits;
    let scheme = if limits.has_tls { "SSL" } else { "PLAINTEXT" };
    let mut all = vec![
        ("advertised.listeners", List, format!("{scheme}://{}", session.route.own_address())),
        ("auto.create.topics.enable", Boolean, limits.creates_topics.to_string()),
        ("auto.leader.rebalance.enable", Boolean, true.to_string()),
        ("broker.id", Int, id.to_string()),
        ("default.replication.factor", Int, limits.replication_factor.to_string()),
        ("delete.topic.enable", Boolean, true.to_string()),
        ("listeners", List, format!("{scheme}://{}", session.route.local)),
        ("log.cleaner.enable", Boolean, true.to_string()),
        ("log.dirs", List, limits.data_dir.clone()),
        ("max.connections", Int, limits.connections_max.to_string()),
        ("max.request.partition.size.limit", Int, PARTITIONS_MAX.to_string()),
        ("node.id", Int, id.to_string()),
        ("num.partitions", Int, limits.partitions.to_string()),
        ("process.roles", List, "broker,controller".into()),
        ("remote.log.storage.system.enable", Boolean, limits.defaults.has_store.to_string()),
        ("sasl.enabled.mechanisms", List, mechanisms().join(",")),
        ("socket.request.max.bytes", Int, limits.request_bytes_max.to_string()),
    ];
    all.extend(session.own_rack().map(|rack| ("broker.rack", Text, rack)));
    all
}

fn coordinator_entries(session: &KafkaSession) -> Vec<BrokerConfigEntry> {
    let limits = &session.app.limits;
    let ms = |name: &'static str, time: Duration| (name, Int, time.as_millis().to_string());
    vec![
        ("group.consumer.max.size", Int, MEMBERS_MAX.to_string()),
        ms("group.consumer.session.timeout.ms", limits.group_session_timeout),
        ("group.coordinator.rebalance.protocols", List, "classic,consumer".into()),
        ms("group.initial.rebalance.delay.ms", limits.group_initial_rebalance_delay),
        ms("group.max.session.timeout.ms", SESSION_TIMEOUT_MAX),
        ("group.max.size", Int, MEMBERS_MAX.to_string()),
        ms("group.min.session.timeout.ms", SESSION_TIMEOUT_MIN),
        ("offset.metadata.max.bytes", Int, POSITION_TEXT_BYTES_MAX.to_string()),
        ("offsets.retention.minutes", Int, (POSITIONS_RETENTION.as_secs() / 60).to_string()),
        ms("transaction.max.timeout.ms", TIMEOUT_MAX),
        ms("transactional.id.expiration.ms", IDLE_MAX),
    ]
}
