//! Hosts the schema registry on this node. Its internal topic is created at the first write to the registry.

use super::hosts::{CreateServiceTopicError, PerPartitionServiceActors, ServiceActorPlacement};
use crate::replicas::topics::NodeTopicService;
use crate::tree::task;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::ControlError;
use duramen_api::schemas::{
    RegistryEdit, RegistryState, RegistryUnavailableError, SERVICE, SchemasApi, SchemasFuture,
};
use duramen_model::{GroupId, TERM_STEP, TopicId, TopicName};
use duramen_services::host::ServiceHandle;
use duramen_services::schemas::{SchemaStoreRequest, SchemaStoreResponse, SchemaStoreService};
use duramen_supervision::Supervisor;
use std::fmt;
use std::sync::Arc;

/// The names to try for the registry's internal topic. The second is a fallback in case a user's topic has the first.
/// `_schemas` is not used, so that an external schema registry can still store its data in this cluster.
const NAMES: [&str; 2] = ["__duramen_schemas", "__duramen_schema_registry"];
const PARTITION: u32 = 0;
/// The replication factor of the registry's topic. The highest allowed value is used, so that `duramen recover` finds
/// the schemas on any surviving node.
const REPLICATION_FACTOR: u32 = 7;

/// A handle to this node's schema registry. Cheap to clone.
#[derive(Clone)]
pub struct SchemaRegistryHandle {
    topics: NodeTopicService,
    hosts: Arc<PerPartitionServiceActors<SchemaStoreService>>,
}

impl fmt::Debug for SchemaRegistryHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SchemaRegistryHandle")
    }
}

impl SchemaRegistryHandle {
    /// Starts the task that runs the schema registry, as a child of `root`.
    pub fn spawn(
        root: &Supervisor,
        place: ServiceActorPlacement,
        topics: NodeTopicService,
    ) -> Self {
        let hosts = PerPartitionServiceActors::new(SERVICE, topics.clone(), |_, _| {
            SchemaStoreService::default()
        });
        let of_task = Arc::clone(&hosts);
        task::spawn(root, "schemas", move || Arc::clone(&of_task).run(place.clone()));
        Self { topics, hosts }
    }

    fn topic(&self) -> Option<TopicId> {
        let catalogue = self.topics.control().catalogue();
        self.hosts.topics_in(&catalogue).next().map(|(_, topic)| topic.id)
    }

    fn host(
        &self,
        topic: TopicId,
    ) -> Result<ServiceHandle<SchemaStoreService>, RegistryUnavailableError> {
        self.hosts.get(topic, PARTITION).ok_or(RegistryUnavailableError::NoLeader)
    }

    async fn snapshot(self) -> Result<Arc<RegistryState>, RegistryUnavailableError> {
        if self.topic().is_none() {
            // Bring the catalogue up to date, because the registry's topic may exist without this node knowing yet.
            ConfirmedCatalogue::wait(self.topics.control())
                .await
                .map_err(|_| RegistryUnavailableError::NoLeader)?;
        }
        let Some(topic) = self.topic() else { return Ok(Arc::default()) };
        let read = self.host(topic)?.call(SchemaStoreRequest::Read).await;
        read.map_err(|_| RegistryUnavailableError::NoLeader)
    }

    async fn store(
        self,
        seen: Arc<RegistryState>,
        edits: Vec<RegistryEdit>,
    ) -> Result<bool, RegistryUnavailableError> {
        let Some(topic) = self.topic() else { return self.create().await.map(|()| false) };
        match self.host(topic)?.request(SchemaStoreRequest::Write(seen, edits)).await? {
            SchemaStoreResponse::OutOfMemory => Err(RegistryUnavailableError::NotNow(
                "a replica of the registry has no memory for more schemas: delete some with \
                 `duramen schema delete SUBJECT --permanent`, or give the nodes more memory \
                 (node.memory_bytes)"
                    .into(),
            )),
            response => Ok(matches!(response, SchemaStoreResponse::Written)),
        }
    }

    async fn create(&self) -> Result<(), RegistryUnavailableError> {
        let catalogue = self.topics.control().catalogue();
        let not_now = |reason: &CreateServiceTopicError| {
            RegistryUnavailableError::NotNow(format!("schemas cannot be stored yet: {reason}"))
        };
        // No topic is known until the cluster is bootstrapped, so the request must be retried.
        if !catalogue.is_founded() {
            return Err(RegistryUnavailableError::NoLeader);
        }
        let is_free = |name: &TopicName| {
            catalogue.topics.get(name).is_none_or(|topic| topic.internal() == Some(SERVICE))
        };
        let name = NAMES.iter().filter_map(|name| TopicName::new(name).ok()).find(is_free);
        let taken = || {
            RegistryUnavailableError::NotNow(format!(
                "the registry needs a topic: delete {}",
                NAMES.join(" or ")
            ))
        };
        match self.hosts.create_topic(name.ok_or_else(taken)?, 1, REPLICATION_FACTOR, None).await {
            Ok(_) => Ok(()),
            Err(error @ CreateServiceTopicError::Refused(ControlError::Rejected(_))) => {
                Err(not_now(&error))
            }
            Err(_) => Err(RegistryUnavailableError::NoLeader),
        }
    }
}

impl SchemasApi for SchemaRegistryHandle {
    fn read(&self) -> SchemasFuture<Arc<RegistryState>> {
        Box::pin(self.clone().snapshot())
    }

    fn write(&self, seen: Arc<RegistryState>, edits: Vec<RegistryEdit>) -> SchemasFuture<bool> {
        Box::pin(self.clone().store(seen, edits))
    }

    fn group(&self) -> Option<GroupId> {
        self.topic().map(|topic| GroupId::partition_of(topic, PARTITION))
    }

    fn restores(&self) -> u64 {
        // A restore raises the controller's term, and a recovery in place raises the registry's term above that.
        let controller_term = self.topics.control().catalogue().controller.term.0;
        let own_term = self.group().map_or(0, |group| self.topics.groups.view.leader(group).term.0);
        controller_term.max(own_term) / TERM_STEP
    }
}
