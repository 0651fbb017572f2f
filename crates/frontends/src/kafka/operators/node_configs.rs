//! This node's settings under the names that Kafka's brokers have for them.

use crate::kafka::admin::Refusal;
use crate::kafka::configs::{Config, TopicConfigs};
use crate::kafka::errors::Code;
use crate::kafka::session::Session;
use duramen_state::api::topics::TopicsApi;
use duramen_state::cluster::TopicSettings;

/// Settings of a broker, each with the setting of topics whose default it is.
const TOPIC_DEFAULTS: [(&str, &str); 12] = [
    ("compression.type", "compression.type"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("log.roll.ms", "segment.ms"),
    ("log.segment.bytes", "segment.bytes"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
];

impl<T: TopicsApi> Session<T> {
    /// The settings of the node with this number, which only that node knows; without a number, of this one.
    pub(in crate::kafka) fn configs_of_node(&self, name: &str) -> Result<Vec<Config>, Refusal> {
        let (id, limits) = (self.own_id(), &self.app.limits);
        if let Some(other) = name.parse::<i32>().ok().filter(|asked| *asked != id) {
            let message = format!("this is node {id}: ask node {other} for its own settings");
            return Err((Code::InvalidRequest, message));
        }
        let catalogue = self.app.control.catalogue();
        let nodes = catalogue.active_nodes().count();
        let of_new_topic = TopicConfigs {
            stored: &TopicSettings::default(),
            replicas: nodes.min(limits.replication_factor as usize),
            defaults: &limits.defaults,
            protocol: catalogue.protocol,
        }
        .describe();
        let defaults = TOPIC_DEFAULTS.into_iter().filter_map(|(name, of_topics)| {
            Some((name, of_new_topic.iter().find(|one| one.name == of_topics)?.value.clone()))
        });
        let rack = self.own_rack().map(|rack| ("broker.rack", rack));
        let own = [
            ("auto.create.topics.enable", limits.creates_topics.to_string()),
            ("auto.leader.rebalance.enable", true.to_string()),
            ("broker.id", id.to_string()),
            ("default.replication.factor", limits.replication_factor.to_string()),
            ("delete.topic.enable", true.to_string()),
            ("log.dirs", limits.data_dir.clone()),
            ("max.connections", limits.connections_max.to_string()),
            ("node.id", id.to_string()),
            ("num.partitions", limits.partitions.to_string()),
            ("socket.request.max.bytes", limits.request_bytes_max.to_string()),
            ("unclean.leader.election.enable", false.to_string()),
        ];
        let all = own.into_iter().chain(rack).chain(defaults);
        Ok(all.map(|(name, value)| Config { name, value, is_own: false, is_fixed: true }).collect())
    }
}
