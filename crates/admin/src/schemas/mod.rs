//! The schema registry: Confluent's HTTP API, served on both the HTTP and the gRPC port. Start with `serve`. Any node
//! forwards a request to the registry's leader, where a `RegistryRequestHandler` executes it against a snapshot of the
//! registry, on a thread that serves no connections.

mod config;
mod decode;
mod delete;
mod encode;
mod error;
mod import;
mod indexes;
mod lookup;
mod permission;
mod read;
mod register;
mod request;
mod restore;
mod work;

#[cfg(test)]
mod tests;

use duramen_api::schemas::{RegistryState, RegistryUnavailableError, SchemasApi};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{PeerCallError, PeerConnectionPool};
use duramen_cluster::peers::router::{Attempt, Route, at_leader};
use duramen_cluster::refusal::Refusal;
use duramen_cluster::view::ClusterView;
use duramen_net::authenticator::CallerAuthorizer;
use duramen_schemas::limits::STACK_BYTES;
use error::RegistryApiError;
use pb::schemas_client::SchemasClient;
use request::{RegistryOperation, RegistryRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use tonic::Code;
use work::{RegistryRequestHandler, RegistryResponseWithEdits};

/// The maximum time that a request waits for the registry to have a leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum number of threads for each class of request: parsing schemas, decoding records, and everything else.
const WORKERS_MAX: usize = 2;
/// The maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 48 << 20;

/// The client that sent a schema registry request, with its permissions and timeout.
pub(crate) struct RegistryCaller {
    pub auth: CallerAuthorizer,
    /// The time that the client waits for a response.
    pub timeout: Duration,
    /// Whether another node forwarded the request.
    pub is_forwarded: bool,
}

/// The schema registry of a node.
#[derive(Debug)]
pub struct SchemaRegistry {
    api: Arc<dyn SchemasApi>,
    view: ClusterView,
    links: PeerConnectionPool,
    parsers: Arc<Semaphore>,
    decoders: Arc<Semaphore>,
    readers: Arc<Semaphore>,
    /// Makes the requests that change the registry run one at a time. A request that is retried after a conflict then
    /// cannot conflict with yet another change.
    writer: Mutex<()>,
}

/// The reason why one attempt to serve a registry request failed.
enum SchemaRequestAttemptError {
    Store(RegistryUnavailableError),
    Refused(Refusal),
}

impl From<RegistryUnavailableError> for SchemaRequestAttemptError {
    fn from(error: RegistryUnavailableError) -> Self {
        Self::Store(error)
    }
}

/// Serves a schema registry request. `registry` is `None` on a mirror node, which has no registry.
pub(crate) async fn serve(
    registry: Option<&SchemaRegistry>,
    client: &RegistryCaller,
    raw_request: pb::SchemaRequest,
) -> Result<pb::SchemaResponse, Refusal> {
    let request = RegistryRequest::parse(&raw_request);
    permission::admit(&client.auth, request.as_ref().map(|request| &request.operation).ok())?;
    let (registry, request) = match (registry, request) {
        (Some(registry), Ok(request)) => (registry, Arc::new(request)),
        (None, _) => {
            return RegistryApiError::not_permitted("a mirror has no schemas: use its source")
                .into();
        }
        (_, Err(error)) => return error.into(),
    };
    let deadline = Instant::now() + client.timeout;
    let response_result =
        timeout_at(deadline, registry.serve_with_retries(client, &request, &raw_request, deadline));
    let mut response =
        response_result.await.unwrap_or_else(|_| Err(Refusal::registry_timeout()))?;
    // Only the node that the client is connected to writes the audit entry, because it knows the client's address.
    if !response.change.is_empty() && !client.auth.is_relayed() {
        client.auth.audit_client_change(std::mem::take(&mut response.change), "done".into());
    }
    Ok(response)
}

impl SchemaRegistry {
    /// Creates a registry that forwards requests to the leader over `links`.
    pub fn new(api: Arc<dyn SchemasApi>, view: ClusterView, links: PeerConnectionPool) -> Self {
        let [parsers, decoders, readers] = [(); 3].map(|()| Arc::new(Semaphore::new(WORKERS_MAX)));
        Self { api, view, links, parsers, decoders, readers, writer: Mutex::new(()) }
    }

    async fn serve_with_retries(
        &self,
        client: &RegistryCaller,
        request: &Arc<RegistryRequest>,
        raw_request: &pb::SchemaRequest,
        deadline: Instant,
    ) -> Result<pb::SchemaResponse, Refusal> {
        // Deletions must not be repeated, because a second attempt would fail or would delete another version.
        let is_repeatable = raw_request.method != "DELETE";
        let attempt = |route| async move {
            let served = match route {
                Route::Remote(leader) if !client.is_forwarded => {
                    self.forward(&leader.rpc_addr, client, raw_request.clone(), deadline).await
                }
                _ => self.serve_locally(client, request).await,
            };
            Attempt::Done(match served {
                Ok(response) => Ok(response),
                Err(SchemaRequestAttemptError::Refused(refusal)) => Err(refusal),
                Err(SchemaRequestAttemptError::Store(RegistryUnavailableError::NotNow(reason))) => {
                    RegistryApiError::not_permitted(reason).into()
                }
                Err(SchemaRequestAttemptError::Store(RegistryUnavailableError::Unknown))
                    if !is_repeatable =>
                {
                    Err(Refusal::registry_timeout())
                }
                Err(SchemaRequestAttemptError::Store(_)) => {
                    let message = "the schema registry has no leader with a majority: retry the \
                         request; `duramen cluster health` shows the reason";
                    return Attempt::Retry(Err(Refusal::unavailable(message)));
                }
            })
        };
        // The node that has forwarded a request repeats it itself.
        let wait_max = if client.is_forwarded { Duration::ZERO } else { LEADER_WAIT_MAX };
        at_leader(&self.view, || self.api.group(), wait_max, attempt).await
    }

    async fn serve_locally(
        &self,
        client: &RegistryCaller,
        request: &Arc<RegistryRequest>,
    ) -> Result<pb::SchemaResponse, SchemaRequestAttemptError> {
        let mut writing = None;
        loop {
            let read = tokio::time::timeout(LEADER_WAIT_MAX, self.api.read()).await;
            let snapshot = read.unwrap_or(Err(RegistryUnavailableError::NoLeader))?;
            let RegistryResponseWithEdits { body, edits, change } =
                match self.execute_on_snapshot(&snapshot, client, request).await {
                    Ok(outcome) => outcome,
                    Err(error) => {
                        return Result::from(error).map_err(SchemaRequestAttemptError::Refused);
                    }
                };
            if !edits.is_empty() && writing.is_none() {
                writing = Some(self.writer.lock().await);
            }
            if edits.is_empty() || self.api.write(snapshot, edits).await? {
                return Ok(pb::SchemaResponse { status: 200, body: body.into(), change });
            }
        }
    }

    async fn execute_on_snapshot(
        &self,
        snapshot: &Arc<RegistryState>,
        client: &RegistryCaller,
        request: &Arc<RegistryRequest>,
    ) -> Result<RegistryResponseWithEdits, RegistryApiError> {
        use RegistryOperation::{Check, Decode, Encode, Lookup, Register, Restore};
        let parses = request.query.is_serialized
            || request.query.check_indexes
            || matches!(
                request.operation,
                Register(_) | Lookup(_) | Check(..) | Decode | Encode | Restore
            );
        let workers = match request.operation {
            Decode | Encode => &self.decoders,
            _ if parses => &self.parsers,
            _ => &self.readers,
        };
        let permit = Arc::clone(workers).acquire_owned().await;
        let registry = Arc::clone(snapshot);
        let auth = client.auth.clone();
        let request = Arc::clone(request);
        let restores = self.api.restores();
        let (done, outcome) = oneshot::channel();
        let work = move || {
            let _permit = permit;
            let is_abandoned = &|| done.is_closed();
            let work = RegistryRequestHandler {
                registry: &registry,
                auth: &auth,
                request: &request,
                restores,
                is_abandoned,
            };
            let outcome = work.run();
            // Ignore a failed send, which only means that the client has stopped waiting for the response.
            let _ = done.send(outcome);
        };
        // Parse schemas on a dedicated thread, because the parsers need a larger stack than the runtime's threads have.
        if parses {
            let thread = std::thread::Builder::new().name("schemas".into()).stack_size(STACK_BYTES);
            thread.spawn(work).map_err(|error| {
                RegistryApiError::new(50001, format!("cannot start a thread: {error}"))
            })?;
        } else {
            tokio::task::spawn_blocking(work);
        }
        outcome.await.unwrap_or_else(|_| {
            Err(RegistryApiError::new(
                50001,
                "the request has failed: the node's log has the reason",
            ))
        })
    }

    async fn forward(
        &self,
        address: &str,
        client: &RegistryCaller,
        raw_request: pb::SchemaRequest,
        deadline: Instant,
    ) -> Result<pb::SchemaResponse, SchemaRequestAttemptError> {
        let time = deadline.saturating_duration_since(Instant::now());
        let response =
            self.links.call(address, time, client.auth.name(), raw_request, |to, request| async {
                SchemasClient::new(to)
                    .max_decoding_message_size(2 * RESPONSE_BYTES_MAX)
                    .send(request)
                    .await
            });
        response.await.map_err(|error| match error {
            PeerCallError::NoResponse { .. } => RegistryUnavailableError::Unknown.into(),
            error if error.code().is_none_or(|code| code == Code::Unavailable) => {
                RegistryUnavailableError::NoLeader.into()
            }
            error => SchemaRequestAttemptError::Refused(error.into()),
        })
    }
}
