//! Resolves topics by name or id, and auto-creates topics on first use.

use super::errors::{Code, control_error_code, denial_error_code};
use super::fields::{FatalRequestError, KafkaFieldReader, KafkaFieldWriter};
use super::first_elections::is_becoming_leader;
use super::session::{KafkaLimits, KafkaSession, SharedKafkaFrontendState};
use crate::kafka::topic_uuid::topic_uuid;
use arc_swap::ArcSwap;
use duramen_api::control::ControlError;
use duramen_api::partition::PartitionApi;
use duramen_api::topics::{LocalOrRemotePartition, TopicView};
use duramen_cluster::view::{self as cluster, wait_briefly};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::{Catalogue, Command, RejectionKind, TopicSettings};
use duramen_model::TopicName;
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The UUID that identifies a topic in the Kafka protocol.
pub type TopicUuid = [u8; 16];

/// A topic as identified in a request.
#[derive(Debug, Clone)]
pub enum RequestTopicRef {
    /// A topic identified by its name.
    Named(StrBytes),
    /// A topic identified by its id, along with its name if the topic exists.
    Identified(TopicUuid, Option<Arc<str>>),
}

impl RequestTopicRef {
    /// Reads a topic's name or id from a request.
    pub fn read(
        request: &mut KafkaFieldReader,
        has_id: bool,
        session: &KafkaSession,
    ) -> Result<Self, FatalRequestError> {
        if !has_id {
            return Ok(Self::Named(request.text()?.unwrap_or_default()));
        }
        let id = request.array()?;
        Ok(Self::Identified(id, session.app.name(id)))
    }

    /// Writes the topic's name or id to the response, whichever the request used.
    pub fn write(&self, writer: &mut KafkaFieldWriter) {
        match self {
            Self::Named(name) => writer.text(Some(name)),
            Self::Identified(id, _) => writer.bytes(id),
        }
    }

    /// Returns the topic's name.
    ///
    /// # Errors
    /// Fails if the request gave an id that belongs to no existing topic.
    pub fn name(&self) -> Result<&str, Code> {
        match self {
            Self::Named(name) => Ok(name),
            Self::Identified(_, name) => name.as_deref().ok_or(Code::UnknownTopicId),
        }
    }
}

/// A cache of topic names and numeric ids by UUID. It is only rebuilt when a lookup misses.
pub type TopicIdCache = ArcSwap<TopicIdTable>;

#[derive(Debug, Default)]
pub struct TopicIdTable {
    topics: BTreeMap<TopicUuid, (Arc<str>, u32)>,
    /// The catalogue from which this table was built. The table has an entry for every topic in that catalogue.
    source_catalogue: Weak<Catalogue>,
}

impl SharedKafkaFrontendState {
    /// Returns the UUID of the topic with this numeric id.
    pub fn id_of(&self, number: u32) -> TopicUuid {
        topic_uuid(&self.control.catalogue().cluster_id, number)
    }

    /// Returns whether this is an internal topic, which holds the state of a service.
    pub fn is_internal(&self, topic: &str) -> bool {
        let catalogue = self.control.catalogue();
        catalogue.topics.get(topic).is_some_and(|topic| topic.internal().is_some())
    }

    /// Returns the name of the topic with this UUID.
    pub fn name(&self, id: TopicUuid) -> Option<Arc<str>> {
        self.name_and_id(id).map(|(name, _)| name)
    }

    /// Returns the name and the numeric id of the topic with this UUID.
    pub fn name_and_id(&self, id: TopicUuid) -> Option<(Arc<str>, u32)> {
        let catalogue = self.control.catalogue();
        let table = self.topic_ids.load();
        // A cached entry must be validated, because another topic may have taken the name since.
        let is_still = |(name, number): &(Arc<str>, u32)| {
            let listed = catalogue.topics.get(&**name).map(|topic| topic.id.0);
            listed.unwrap_or_else(|| self.topics.topic_id(name, 0)) == *number
        };
        let known = table.topics.get(&id).cloned();
        let is_current = table.source_catalogue.as_ptr() == Arc::as_ptr(&catalogue);
        if is_current || known.as_ref().is_some_and(is_still) {
            return known;
        }
        let topics = self.topics.cluster().topics.into_iter();
        let topics = topics.map(|topic| (self.id_of(topic.id), (topic.name.into(), topic.id)));
        let table =
            TopicIdTable { topics: topics.collect(), source_catalogue: Arc::downgrade(&catalogue) };
        let found = table.topics.get(&id).cloned();
        self.topic_ids.store(Arc::new(table));
        found
    }
}

impl KafkaSession {
    /// Auto-creates a topic if that is enabled, and waits until it can be used.
    pub async fn auto_create_topic(&self, name: &str) -> Result<TopicView, Code> {
        let unknown = Code::UnknownTopicOrPartition;
        let topic = TopicName::new(name).map_err(|_| Code::InvalidTopicException)?;
        if !self.app.limits.creates_topics {
            return Err(unknown);
        }
        self.auth.check(Action::Create, name).map_err(|denied| denial_error_code(&denied))?;
        let KafkaLimits { partitions, replication_factor, .. } = self.app.limits;
        // Reject the topic early if it is being restored, or if the cluster has no room for its partitions. This keeps
        // a command that is bound to fail out of the controller's log.
        let catalogue = self.app.control.catalogue_with_hidden();
        catalogue.check_not_restoring(&topic, RejectionKind::Exists).map_err(|_| unknown)?;
        catalogue
            .check_room(partitions)
            .map_err(|rejection| control_error_code(&rejection.into()))?;
        let settings = TopicSettings::default();
        let create = Command::CreateTopic { name: topic, partitions, replication_factor, settings };
        self.change(create).await.or_else(|error| match error {
            ControlError::Rejected(rejection) if rejection.kind == RejectionKind::Exists => Ok(()),
            error => Err(control_error_code(&error)),
        })?;
        self.until_usable(name).await;
        self.app.topics.topic(name).ok_or(Code::LeaderNotAvailable)
    }

    /// Waits briefly until all partitions of a new topic have a leader, and returns whether they do. A timeout is
    /// harmless, because clients retry while a partition has no leader.
    pub async fn until_usable(&self, name: &str) -> bool {
        let topics = &self.app.topics;
        let me = self.app.control.node();
        let has_leader = |partition: u32| match topics.partition(name, partition) {
            Ok(LocalOrRemotePartition::Here(here)) => {
                topics.leader(name, partition).is_some()
                    && here.readable().is_ok()
                    && !is_becoming_leader(topics, me, name, partition)
            }
            Ok(LocalOrRemotePartition::Elsewhere(there)) => there.leader.is_some(),
            Err(_) => false,
        };
        let partitions = topics.topic(name).map_or(0, |topic| topic.partitions.len() as u32);
        let elected = async {
            for partition in 0..partitions {
                topics.wait_for_partition(name, partition, &|| has_leader(partition)).await;
            }
        };
        wait_briefly(elected).await
    }

    /// Changes the catalogue on the client's behalf, and records that in the audit log.
    pub async fn change(&self, command: Command) -> Result<(), ControlError> {
        self.change_within(command, self.app.limits.request_deadline).await
    }

    /// Changes the catalogue like `change`, but with a timeout from the client's request instead of the port's default.
    pub async fn change_within(
        &self,
        command: Command,
        time: Duration,
    ) -> Result<(), ControlError> {
        let late = || {
            let message =
                "the deadline passed before the change was made; it may still be applied".into();
            ControlError::Unknown { message }
        };
        cluster::change(&*self.app.control, &self.auth, command, time, late).await.map(drop)
    }
}
