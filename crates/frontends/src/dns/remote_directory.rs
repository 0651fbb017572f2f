//! Looks up registered services for a node that has no replica of the registrations.
//!
//! The node fetches all registrations at once and reuses them briefly. Queries are not authenticated, so their number
//! and their names must not determine the load on the leader.

use duramen_api::directory::DIRECTORY_TOPIC;
use duramen_api::topics::Topics;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{ON_OWN_BEHALF, PeerConnectionPool};
use pb::admin_client::AdminClient;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The time for which the outcome of a call is reused, even if the call failed.
const REUSE_FOR: Duration = Duration::from_secs(1);
/// The timeout of a call. It is shorter than the five seconds for which resolvers usually wait.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

type AddressesByService = BTreeMap<String, Vec<SocketAddr>>;

#[derive(Debug)]
pub struct RemoteDirectory {
    topics: Topics,
    links: PeerConnectionPool,
    /// The time and outcome of the last call. The lock is held during a call, so that concurrent queries share it.
    last_call: Mutex<Option<(Instant, Option<AddressesByService>)>>,
}

impl RemoteDirectory {
    pub fn new(topics: Topics, links: PeerConnectionPool) -> Self {
        Self { topics, links, last_call: Mutex::default() }
    }

    /// Returns the addresses of a service, or `None` if the leader of the registrations does not respond.
    pub async fn find(&self, service: &str) -> Option<Vec<SocketAddr>> {
        let mut last_call = self.last_call.lock().await;
        if last_call.as_ref().is_none_or(|(at, _)| at.elapsed() >= REUSE_FOR) {
            let services = self.fetch().await;
            *last_call = Some((Instant::now(), services));
        }
        let (_, services) = last_call.as_ref()?;
        Some(services.as_ref()?.get(service).cloned().unwrap_or_default())
    }

    async fn fetch(&self) -> Option<AddressesByService> {
        let leader = self.topics.leader(DIRECTORY_TOPIC, 0)?;
        let response = self.links.call_idempotent(
            &leader.rpc_addr,
            CALL_TIMEOUT,
            ON_OWN_BEHALF,
            pb::ListServicesRequest::default(),
            |to, request| async { AdminClient::new(to).list_services(request).await },
        );
        let mut services = AddressesByService::new();
        for registration in response.await.ok()?.services {
            services.entry(registration.name).or_default().push(registration.address.parse().ok()?);
        }
        Some(services)
    }
}
