//! The controller's calls to other nodes: join requests, and catalogue changes that are forwarded to the leader.

use bytes::Bytes;
use duramen_actors::controller::PeerCalls;
use duramen_api::control::{
    Answered, Answering, ControlError, Joined, KnownMember, NodeJoinRequest,
};
use duramen_client::ClientError;
use duramen_client::wire::dial::{FallbackAddresses, NodeDialOptions, TimeoutBackoff};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{KEEPALIVE_TIMEOUT, PeerClient, PeerProof, PeerRequestRejection};
use duramen_guards::tls::ClientTls;
use duramen_metadata::cluster::{NodeReport, Rejection, RejectionKind};
use duramen_model::{NodeId, with_causes};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;

/// The timeout for connecting to another node. Each call then has the same timeout again.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before retrying an unreachable node.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The maximum number of concurrent calls on one connection. It stays below the peer's default `rpc.streams_max`.
const CALLS_PER_CONNECTION_MAX: usize = 50;

/// A connection to another node that several calls share, or the error with which connecting failed.
type SharedConnection = OnceCell<Result<PeerClient, ControlError>>;

/// Makes the controller's calls to other nodes.
///
/// Concurrent calls share a connection, because one request may create hundreds of topics and would time out if each
/// needed a TLS handshake. Calls are otherwise rare, so a connection is closed when its last call ends, rather than
/// being left to go stale.
#[derive(Debug, Clone)]
pub struct ControllerPeerClient {
    tls: Option<ClientTls>,
    proof: PeerProof,
    fallback: FallbackAddresses,
    backoff: TimeoutBackoff,
    newest: Arc<Mutex<(String, Weak<SharedConnection>)>>,
}

impl ControllerPeerClient {
    pub fn new(tls: Option<ClientTls>, proof: PeerProof, fallback: FallbackAddresses) -> Self {
        Self { tls, proof, fallback, backoff: TimeoutBackoff::default(), newest: Arc::default() }
    }

    /// Connects to `addr`. Other calls can share the connection as long as the returned `Arc` is held.
    async fn connect(
        &self,
        addr: &str,
    ) -> Result<(Arc<SharedConnection>, PeerClient), ControlError> {
        let connection = self.connection_with_room(addr);
        let connected = connection.get_or_init(|| async {
            let mut options =
                NodeDialOptions::new(CALL_TIMEOUT, KEEPALIVE_TIMEOUT).with_backoff(&self.backoff);
            options.fallback = self.fallback.clone();
            let client = PeerClient::connect_with(addr, self.tls.as_ref(), options).await;
            Ok(client.map_err(not_sent)?.proving(&self.proof))
        });
        let client = connected.await.clone()?;
        Ok((connection, client))
    }

    fn connection_with_room(&self, addr: &str) -> Arc<SharedConnection> {
        let mut newest = self.newest.lock();
        let has_room = newest.0 == addr && newest.1.strong_count() < CALLS_PER_CONNECTION_MAX;
        if has_room && let Some(connection) = newest.1.upgrade() {
            return connection;
        }
        let connection = Arc::default();
        *newest = (addr.to_owned(), Arc::downgrade(&connection));
        connection
    }
}

impl PeerCalls for ControllerPeerClient {
    fn change(
        &self,
        addr: String,
        cluster_id: String,
        from: NodeId,
        command: Bytes,
    ) -> Answering<Answered<Bytes>> {
        let calls = self.clone();
        Box::pin(async move {
            let (_shared, mut client) = calls.connect(&addr).await?;
            let request = pb::ChangeRequest { cluster_id, from: from.0, command };
            let response = client.change(request).await.map_err(change_denied)?;
            Ok(if response.ask_addr.is_empty() {
                Answered::Here(response.outcome)
            } else {
                Answered::AskAt(response.ask_addr)
            })
        })
    }

    fn join(&self, addr: String, request: NodeJoinRequest) -> Answering<Answered<Joined>> {
        let calls = self.clone();
        Box::pin(async move {
            let (_shared, mut client) = calls.connect(&addr).await?;
            let NodeJoinRequest { node, cluster_id } = request;
            let NodeReport { uuid, name, rpc_addr, gossip_addr, version, .. } = node;
            let response = client.join(pb::JoinRequest {
                uuid,
                name,
                rpc_addr,
                gossip_addr,
                version,
                protocol_min: node.protocol_min,
                protocol_max: node.protocol_max,
                labels: node.labels.into_iter().collect(),
                cluster_id,
            });
            let response = response.await.map_err(denied)?;
            if !response.ask_addr.is_empty() {
                return Ok(Answered::AskAt(response.ask_addr));
            }
            if response.node == 0 || response.cluster_id.is_empty() {
                let message = format!("{addr} accepted this node without assigning it an id");
                return Err(ControlError::Unknown { message });
            }
            let members = response.members.into_iter().map(|member| {
                let pb::Member { node, uuid, rpc_addr, name } = member;
                KnownMember { node: NodeId(node), uuid, rpc_addr, name }
            });
            Ok(Answered::Here(Joined {
                cluster_id: response.cluster_id,
                node: NodeId(response.node),
                members: members.collect(),
            }))
        })
    }
}

/// Converts an error from before the request was sent. The result is retriable, because the request had no effect.
fn not_sent(error: ClientError) -> ControlError {
    ControlError::Unavailable { message: with_causes(&error), retry_after: RETRY_AFTER }
}

/// Converts the failure of a forwarded change. The command's own rejection arrives in a response, so `NOT_FOUND` means
/// that this node was removed. The client must not get that code, or it would conclude that its topic is gone.
fn change_denied(error: ClientError) -> ControlError {
    match denied(error) {
        ControlError::Rejected(Rejection { kind: RejectionKind::NotFound, message, .. }) => {
            ControlError::Unavailable { message, retry_after: RETRY_AFTER }
        }
        other => other,
    }
}

fn denied(error: ClientError) -> ControlError {
    let refusal = match &error {
        ClientError::Refused(refusal) => refusal,
        _ if error.is_definite() => return not_sent(error),
        _ => return ControlError::Unknown { message: with_causes(&error) },
    };
    let message = refusal.message.clone();
    let rejected = |kind| {
        let detailed_reason = refusal.detailed_reason;
        ControlError::Rejected(Rejection { kind, message: message.clone(), detailed_reason })
    };
    match PeerRequestRejection::of(refusal) {
        PeerRequestRejection::Exists => rejected(RejectionKind::Exists),
        PeerRequestRejection::NotFound => rejected(RejectionKind::NotFound),
        PeerRequestRejection::NotNow => rejected(RejectionKind::NotNow),
        PeerRequestRejection::Foreign => rejected(RejectionKind::Foreign),
        PeerRequestRejection::Invalid => ControlError::Invalid { message },
        PeerRequestRejection::Unavailable => {
            ControlError::Unavailable { message, retry_after: RETRY_AFTER }
        }
        PeerRequestRejection::Unknown => ControlError::Unknown { message },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_call_that_may_have_been_sent_has_an_unknown_outcome() {
        let unsent = ClientError::Unavailable { address: "a:1".into(), source: "refused".into() };
        assert!(matches!(denied(unsent), ControlError::Unavailable { .. }));
        let lost = ClientError::Lost { address: "a:1".into(), source: "reset".into() };
        assert!(matches!(denied(lost), ControlError::Unknown { .. }));
    }

    #[test]
    fn calls_that_are_open_together_share_connections_which_end_with_them() {
        let calls =
            ControllerPeerClient::new(None, PeerProof::default(), FallbackAddresses::default());
        let mut open: Vec<_> = (0..120).map(|_| calls.connection_with_room("a:1")).collect();
        open.push(calls.connection_with_room("b:1"));
        let shared = open.chunk_by(Arc::ptr_eq).map(<[_]>::len);
        assert_eq!(shared.collect::<Vec<_>>(), [50, 50, 20, 1]);
        drop(open);
        assert_eq!(calls.newest.lock().1.strong_count(), 0);
    }
}
