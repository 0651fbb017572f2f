//! `Metadata`: the nodes, and which of them leads each partition.

use super::brokers::broker_id;
use super::errors::{Code, OK};
use super::fields::FatalRequestError;
use super::groups::GroupClientConnection;
use super::librdkafka;
use super::session::KafkaSession;
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::confirm::is_confirmed;
use duramen_api::queue;
use duramen_api::topics::{PartitionLeaderAndReplicas, TopicView};
use duramen_cluster::view::CATALOGUE_BEHIND;
use duramen_metadata::access::{Action, Denied};
use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_model::{GroupId, NodeId, Term};
use duramen_net::authenticator::CallerAuthorizer;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// A topic, or an error code with the requested name and id.
type TopicLookupResult = Result<TopicView, (Code, Option<StrBytes>, Uuid)>;

/// Responds with all topics, or with those that the client names. A missing topic may be auto-created.
///
/// # Errors
/// Fails if the node does not know its cluster yet. Also fails if the client requests all topics before the node knows
/// them all, because the response has no way to mark a list as incomplete.
pub async fn handle_metadata(
    session: &mut KafkaSession,
    request: MetadataRequest,
) -> Result<MetadataResponse, FatalRequestError> {
    let informed = session.wait_for_metadata().await;
    let is_informed = informed.is_ok();
    let named = request.topics.filter(|topics| session.version > 0 || !topics.is_empty());
    let may_create = request.allow_auto_topic_creation && is_informed;
    let mut found: Vec<TopicLookupResult> = match named {
        None => {
            informed?;
            // Another node knows the topics that this one has missed.
            if session.is_left_behind() && session.own_condition().is_not_serving {
                return Err(FatalRequestError::Unavailable(CATALOGUE_BEHIND.into()));
            }
            let all = session.all_topics().map_err(|denied| FatalRequestError::denied(&denied))?;
            all.into_iter().map(Ok).collect()
        }
        Some(named) => {
            let is_informed = is_informed && session.may_deny(&named).await;
            session.find_all(named, may_create, is_informed).await
        }
    };
    session.await_first_leaders(found.iter_mut().flatten().collect()).await;
    let brokers = session.brokers_and_recent();
    if brokers.is_empty() {
        return Err(FatalRequestError::Unavailable(CATALOGUE_BEHIND.into()));
    }
    let listed: BTreeSet<i32> = brokers.iter().map(|broker| broker.id).collect();
    let mut there = listed.clone();
    for node in session.app.topics.nodes().iter().filter(|node| !node.is_there) {
        there.remove(&broker_id(node.id));
    }
    let catalogue = session.app.control.catalogue();
    let snapshot = session.app.topics.cluster_snapshot();
    let described = found.into_iter().map(|found| match found {
        Ok(mut topic) => {
            session.add_last_led_terms(&mut topic);
            let id = Uuid::from_bytes(session.app.id_of(topic.id));
            let is_internal = session.app.is_internal(&topic.name);
            describe(topic, &listed, &there, &snapshot, &catalogue)
                .with_topic_id(id)
                .with_is_internal(is_internal)
        }
        Err((code, name, id)) => MetadataResponseTopic::default()
            .with_error_code(code.code())
            // If the topic's name is unknown, send null, because the Java client would take an empty string for the
            // name. Versions before 12 do not allow null, so they get the empty string.
            .with_name(name.or_else(|| (session.version < 12).then(StrBytes::new)).map(TopicName))
            .with_topic_id(id),
    });
    let mut described: Vec<_> = described.collect();
    if request.include_topic_authorized_operations {
        described.iter_mut().for_each(|topic| session.add_operations(topic));
    }
    if described.iter().any(lacks_leader) {
        session.close_if_isolated();
    }
    // Substitute missing leaders only for librdkafka's consumers. They are recognised by not allowing automatic topic
    // creation, which librdkafka's producers allow by default.
    if session.is_librdkafka && !session.has_produced && !request.allow_auto_topic_creation {
        librdkafka::substitute_missing_leaders(&mut described, &listed, &session.app.topics);
    }
    let brokers = brokers.into_iter().map(|broker| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(broker.id))
            .with_host(broker.host.into())
            .with_port(broker.port)
            .with_rack(broker.rack.map(StrBytes::from))
    });
    let cluster_id = catalogue.cluster_id.clone();
    let mut response = MetadataResponse::default();
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = session.cluster_operations();
    }
    Ok(response
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(cluster_id.into()))
        // Report this node as the controller, because any node accepts changes to topics.
        .with_controller_id(BrokerId(session.own_id()))
        .with_topics(described))
}

fn lacks_leader(topic: &MetadataResponseTopic) -> bool {
    let mut codes = topic.partitions.iter().map(|partition| partition.error_code);
    let missing = Code::LeaderNotAvailable.code();
    topic.error_code == missing || codes.any(|code| code == missing)
}

impl KafkaSession {
    /// Returns the topics that the client may see. The work queue's namespaces are omitted, because a subscription
    /// pattern would match them and its consumer would receive the queue's internal records.
    pub fn all_topics(&self) -> Result<Vec<TopicView>, Denied> {
        let mut all = self.app.topics.cluster().topics;
        let catalogue = self.app.control.catalogue();
        all.retain(|topic| {
            let known = catalogue.topics.get(topic.name.as_str());
            known.is_none_or(|known| known.internal() != Some(queue::SERVICE))
        });
        self.auth
            .filter_permitted(&CallerAuthorizer::TOPIC_ACTIONS, all, |topic| topic.name.as_str())
    }

    /// Returns whether this node cannot store changes of the catalogue, and the cluster has other nodes. Those nodes may
    /// then make progress without this one.
    pub(super) fn is_left_behind(&self) -> bool {
        !self.own_condition().is_running(GroupId::CONTROLLER) && self.app.topics.nodes().len() > 1
    }

    fn own_condition(&self) -> Arc<NodeSelfReportedHealth> {
        self.app.control.node().map(|me| self.app.topics.condition_of(me)).unwrap_or_default()
    }

    /// Returns whether the client may be told that those of the named topics which this node lacks do not exist. As on
    /// the other ports, the controller must first confirm that this node's catalogue is up to date.
    async fn may_deny(&self, named: &[MetadataRequestTopic]) -> bool {
        let topics = &self.app.topics;
        let is_missing = |topic: &MetadataRequestTopic| match topic
            .name
            .as_ref()
            .filter(|name| !name.is_empty())
        {
            Some(name) => topics.may_be_stale_for(name, 0),
            None => self.app.name(topic.topic_id.into_bytes()).is_none(),
        };
        if !named.iter().any(is_missing) || topics.nodes().len() <= 1 {
            return true;
        }
        !self.is_left_behind()
            && !topics.is_isolated()
            && is_confirmed(topics.confirm_catalogue()).await
    }

    /// Gives each partition without a leader the term of its last leader. If a response has no leader epoch, clients
    /// forget the one that they know, and then believe any node with outdated metadata.
    fn add_last_led_terms(&self, topic: &mut TopicView) {
        for partition in topic.partitions.iter_mut().filter(|it| it.leader.is_none()) {
            partition.term = self.app.topics.last_led_term(&topic.name, partition.partition);
        }
    }

    fn add_operations(&self, topic: &mut MetadataResponseTopic) {
        let is_denied = topic.error_code == Code::TopicAuthorizationFailed.code();
        if let Some(name) = topic.name.as_ref().filter(|name| !name.is_empty() && !is_denied) {
            topic.topic_authorized_operations = self.topic_operations(name);
        }
    }

    /// Looks up each of the named topics, skipping duplicates.
    async fn find_all(
        &self,
        named: Vec<MetadataRequestTopic>,
        may_create: bool,
        is_informed: bool,
    ) -> Vec<TopicLookupResult> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        for topic in named {
            let name = topic.name.map(|name| name.0);
            let id = topic.topic_id;
            // Java's consumer sends an empty name when it looks up a topic by id.
            let name = name.filter(|name| !name.is_empty() || id.is_nil());
            if !seen.insert((name.clone(), id)) {
                continue;
            }
            let view = self.find(name.as_ref(), id, may_create).await;
            let view = view.map_err(|code| match code {
                Code::UnknownTopicOrPartition | Code::UnknownTopicId if !is_informed => {
                    Code::LeaderNotAvailable
                }
                code => code,
            });
            found.push(view.map_err(|code| (code, name, id)));
        }
        found
    }

    async fn find(
        &self,
        name: Option<&StrBytes>,
        id: Uuid,
        may_create: bool,
    ) -> Result<TopicView, Code> {
        let topics = &self.app.topics;
        let sees = |name: &str| match self.auth.may_see_topic(name) {
            Err(Denied::NotKnownYet { .. }) => Err(Code::LeaderNotAvailable),
            sees => Ok(sees == Ok(true)),
        };
        let Some(name) = name else {
            let name = self.app.name(id.into_bytes()).ok_or(Code::UnknownTopicId)?;
            if !sees(&name)? {
                return Err(Code::UnknownTopicId);
            }
            return topics.topic(&name).ok_or(Code::UnknownTopicId);
        };
        // `sees` does not audit, so `check` is called as well to record the denial in the audit log.
        if !sees(name)? && self.auth.check(Action::Describe, name).is_err() {
            return Err(Code::TopicAuthorizationFailed);
        }
        match topics.topic(name) {
            Some(topic) => Ok(topic),
            None if duramen_model::TopicName::new(name).is_err() => {
                Err(Code::InvalidTopicException)
            }
            None if may_create => self.auto_create_topic(name).await,
            None => Err(Code::UnknownTopicOrPartition),
        }
    }
}

/// Describes a topic. `listed` has the brokers of the response, and `there` those of them that this node reaches.
fn describe(
    topic: TopicView,
    listed: &BTreeSet<i32>,
    there: &BTreeSet<i32>,
    snapshot: &ClusterSnapshot,
    catalogue: &Catalogue,
) -> MetadataResponseTopic {
    let known = catalogue.topics.get(topic.name.as_str());
    let partitions = topic.partitions.iter().map(|partition| {
        let in_sync = known.and_then(|known| {
            let group = GroupId::partition_of(known.id, partition.partition);
            let placement = known.partitions.get(partition.partition as usize)?;
            Some(snapshot.in_sync_nodes(group, placement, partition.leader))
        });
        let is_in_sync = |node: NodeId| {
            snapshot.node(node).condition.serves_kafka_clients()
                && listed.contains(&broker_id(node))
                && in_sync.as_ref().is_some_and(|nodes| nodes.contains(&node))
        };
        describe_one(partition, there, &is_in_sync)
    });
    let partitions = partitions.collect();
    MetadataResponseTopic::default()
        .with_error_code(OK)
        .with_name(Some(TopicName(topic.name.into())))
        .with_partitions(partitions)
}

/// Describes a partition. A leader that the client cannot reach is reported as no leader.
fn describe_one(
    partition: &PartitionLeaderAndReplicas,
    there: &BTreeSet<i32>,
    is_in_sync: &dyn Fn(NodeId) -> bool,
) -> MetadataResponsePartition {
    let leader = partition.leader.map(broker_id).filter(|leader| there.contains(leader));
    let code = leader.map_or(Code::LeaderNotAvailable.code(), |_| OK);
    let is_reachable = |node: NodeId| there.contains(&broker_id(node));
    let replicas = |is_listed: &dyn Fn(NodeId) -> bool| {
        let nodes = partition.replicas.iter().copied().filter(|node| is_listed(*node));
        nodes.map(|node| BrokerId(broker_id(node))).collect::<Vec<_>>()
    };
    // As in Kafka, the leader is always in sync.
    let in_sync = replicas(&|node| leader == Some(broker_id(node)) || is_in_sync(node));
    MetadataResponsePartition::default()
        .with_error_code(code)
        .with_partition_index(partition.partition as i32)
        .with_leader_id(BrokerId(leader.unwrap_or(-1)))
        .with_leader_epoch(epoch(partition.term))
        .with_replica_nodes(replicas(&|_| true))
        .with_isr_nodes(in_sync)
        .with_offline_replicas(replicas(&|node| !is_reachable(node) && !is_in_sync(node)))
}

/// Converts a Raft term to a Kafka leader epoch. Stored batches carry the same value.
pub fn epoch(term: Term) -> i32 {
    (term.0 & i32::MAX as u64) as i32
}
