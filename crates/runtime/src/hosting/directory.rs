//! Hosts the directory of user-registered services on this node. The registrations are stored in an internal topic, of
//! which most nodes have a replica.

use super::hosts::{CreateServiceTopicError, PerPartitionServiceActors, ServiceActorPlacement};
use crate::replicas::topics::NodeTopicService;
use crate::tree::task;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::directory::{
    DIRECTORY_TOPIC, DirectoryApi, DirectoryResult, RegisteredServiceAddress,
    ServiceDirectoryError, ServiceDiscoveryRequest,
};
use duramen_api::partition::PartitionState;
use duramen_api::topics::TopicsApi;
use duramen_cluster::peers::router::{Attempt, Route, at_leader};
use duramen_model::{Clock, GroupId, TopicId, TopicName};
use duramen_services::directory::{ServiceDirectoryState, ServiceRegistrationTable};
use duramen_supervision::Supervisor;
use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The service name by which the catalogue identifies the directory's internal topic.
const SERVICE: &str = "directory";
const PARTITION: u32 = 0;
/// The replication factor of the directory's topic. The highest allowed value is used, because a node with a replica
/// can serve lookups without contacting another node.
const REPLICATION_FACTOR: u32 = 7;
/// The timeout for a request, including the creation of the topic at the first registration.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to this node's service directory. Cheap to clone.
#[derive(Clone)]
pub struct ServiceDirectoryHandle {
    topics: NodeTopicService,
    hosts: Arc<PerPartitionServiceActors<ServiceDirectoryState>>,
    registrations: ServiceRegistrationTable,
    clock: Arc<dyn Clock>,
}

impl fmt::Debug for ServiceDirectoryHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServiceDirectoryHandle")
    }
}

impl ServiceDirectoryHandle {
    pub fn new(topics: NodeTopicService, clock: Arc<dyn Clock>) -> Self {
        let known = ServiceRegistrationTable::default();
        let of_host = known.clone();
        let create = move |_, _| ServiceDirectoryState::new(of_host.clone());
        let hosts = PerPartitionServiceActors::new(SERVICE, topics.clone(), create);
        Self { topics, hosts, registrations: known, clock }
    }

    /// Starts the task that runs the service directory, as a child of `root`.
    pub fn spawn(&self, root: &Supervisor, place: ServiceActorPlacement) {
        let hosts = Arc::clone(&self.hosts);
        task::spawn(root, "directory", move || Arc::clone(&hosts).run(place.clone()));
    }

    /// Returns the id of the internal topic that stores the registrations, if it exists.
    fn topic(&self) -> Option<TopicId> {
        let catalogue = self.topics.control().catalogue();
        let topic = catalogue.topics.get(DIRECTORY_TOPIC)?;
        (topic.internal() == Some(SERVICE)).then_some(topic.id)
    }

    async fn create(&self) -> Result<(), ServiceDirectoryError> {
        let name = TopicName::new(DIRECTORY_TOPIC)
            .map_err(|error| ServiceDirectoryError::NotNow(error.to_string()))?;
        let created = self.hosts.create_topic(name, 1, REPLICATION_FACTOR, None).await;
        created.map(drop).map_err(|error| {
            ServiceDirectoryError::NotNow(match error {
                CreateServiceTopicError::NameTaken => format!(
                    "the topic {DIRECTORY_TOPIC} is not internal: delete it, as registrations need its name"
                ),
                CreateServiceTopicError::Refused(error) => error.to_string(),
            })
        })
    }

    /// Waits until a leader is known, and passes the request to the local replica. Fails with the leader's address if
    /// another node leads.
    async fn send_to_leader(&self, request: ServiceDiscoveryRequest) -> DirectoryResult {
        if self.topic().is_none() {
            if matches!(request, ServiceDiscoveryRequest::Register { .. }) {
                self.create().await?;
            } else {
                // If the topic does not exist, nothing was ever registered. This node's catalogue may be stale, though,
                // so bring it up to date and look for the topic again.
                ConfirmedCatalogue::wait_within(self.topics.control(), REQUEST_TIMEOUT)
                    .await
                    .map_err(|_| ServiceDirectoryError::Busy)?;
                if self.topic().is_none() {
                    return Ok(Vec::new());
                }
            }
        }
        let group = || self.topic().map(|topic| GroupId::partition_of(topic, PARTITION));
        let request = &request;
        let attempt = |route| async move {
            if let Route::Remote(leader) = route {
                let name = self.topics.name_of(leader.node);
                return Attempt::Done(Err(ServiceDirectoryError::Elsewhere(leader, name)));
            }
            if let Some(host) = self.topic().and_then(|topic| self.hosts.get(topic, PARTITION))
                && let Ok(response) = host.request(request.clone()).await
            {
                return Attempt::Done(response);
            }
            Attempt::Retry(Err(ServiceDirectoryError::Busy))
        };
        at_leader(&self.topics.groups.view, group, REQUEST_TIMEOUT, attempt).await
    }
}

impl DirectoryApi for ServiceDirectoryHandle {
    fn send_request(
        &self,
        request: ServiceDiscoveryRequest,
    ) -> Pin<Box<dyn Future<Output = DirectoryResult> + Send>> {
        let directory = self.clone();
        Box::pin(async move {
            let pending = directory.send_to_leader(request);
            let result = tokio::time::timeout(REQUEST_TIMEOUT, pending).await;
            result.unwrap_or(Err(ServiceDirectoryError::Busy))
        })
    }

    fn find(&self, service: &str) -> Option<Vec<SocketAddr>> {
        // The first registration creates the internal topic, so there are no registrations if it does not exist.
        let Some(topic) = self.topic() else { return Some(Vec::new()) };
        self.hosts.get(topic, PARTITION)?;
        // A replica that is out of service misses all changes, so its copy is used only while no other node leads.
        let replica = self.topics.partitions.get(DIRECTORY_TOPIC, PARTITION);
        if replica.is_some_and(|it| it.state().0 != PartitionState::Serving)
            && self.topics.is_led_elsewhere(DIRECTORY_TOPIC, PARTITION)
        {
            return None;
        }
        Some(self.registrations.find(service, self.clock.wall()))
    }

    fn list(&self) -> Vec<RegisteredServiceAddress> {
        self.registrations.list(None, self.clock.wall())
    }
}
