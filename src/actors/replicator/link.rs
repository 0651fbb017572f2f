//! The link to one peer. Its control connection is opened again after each loss, for as long as the actor lives. The
//! peer counts as reachable while that connection is open.

use super::connection::PeerConnection;
use super::outbox::Outbox;
use super::payload_loader::PayloadLoader;
use super::session::PeerSession;
use super::{Connected, ConnectionLost, PeersParts, ReplicatorActor};
use duramen_api::addresses::NodeLocation;
use duramen_client::ClientError;
use duramen_client::wire::dial::{NodeDialOptions, TimeoutBackoff};
use duramen_client::wire::peer::{KEEPALIVE_TIMEOUT, PeerRequestRejection};
use duramen_model::{Chance, Clock, DetailedReason, NodeId, with_causes};
use duramen_supervision::InstanceAddr;
use slog::Logger;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

pub(super) struct PeerLink {
    pub peer: NodeId,
    pub parts: Arc<PeersParts>,
    pub outbox: Arc<Outbox>,
    pub actor: InstanceAddr<ReplicatorActor>,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

/// The reason why the stream to the peer was closed.
#[derive(Debug)]
pub(super) enum DisconnectReason {
    /// The peer's address has changed, or the peer has left the cluster.
    Moved,
    /// The certificates of either node were replaced. The peer is alive, so this must not start an election.
    CertificatesReplaced,
    /// The peer rejects this node.
    Rejected(String),
    /// The peer reports that this node was removed from the cluster.
    Removed(String),
    /// The peer reports that a recovery has given this node up.
    GivenUp(String),
    /// The connection was lost, or could not be made.
    Broken(String),
}

impl From<ClientError> for DisconnectReason {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(refusal) => match PeerRequestRejection::of(&refusal) {
                PeerRequestRejection::NotFound
                    if refusal.has_reason(DetailedReason::NodeGivenUp) =>
                {
                    Self::GivenUp(refusal.message)
                }
                PeerRequestRejection::NotFound => Self::Removed(refusal.message),
                PeerRequestRejection::NotNow | PeerRequestRejection::Foreign => {
                    Self::Rejected(refusal.message)
                }
                _ => Self::Broken(refusal.message),
            },
            other => Self::Broken(with_causes(&other)),
        }
    }
}

/// The backoff between connection attempts, which doubles each time, with jitter.
struct ReconnectBackoff {
    attempts: u32,
    rng: Chance,
    timeouts: TimeoutBackoff,
}

impl ReconnectBackoff {
    fn next(&mut self, parts: &PeersParts) -> Duration {
        let backoff = parts.options.backoff;
        let doubled =
            backoff.min.saturating_mul(1u32.checked_shl(self.attempts).unwrap_or(u32::MAX));
        self.attempts = self.attempts.saturating_add(1).min(31);
        let share = backoff.jitter.clamp(0.0, 1.0) * self.rng.fraction();
        doubled.min(backoff.max).mul_f64(1.0 - share)
    }
}

impl PeerLink {
    /// Keeps a connection to the peer open, reconnecting after each loss. Runs until the future is dropped.
    pub async fn run(self) {
        let parts = Arc::clone(&self.parts);
        let mut loader = PayloadLoader::default();
        let seed = parts.seed ^ u64::from(self.peer.0) << 32;
        let mut waits = ReconnectBackoff {
            attempts: 0,
            rng: Chance::new(seed),
            timeouts: TimeoutBackoff::default(),
        };
        let mut changes = parts.addresses.changes();
        // Discard any messages that were queued in the outbox before this actor restarted.
        self.outbox.close();
        loop {
            let Some(place) = parts.addresses.of(self.peer) else {
                changes.next().await;
                continue;
            };
            self.outbox.open();
            let started_at = Instant::now();
            let disconnect = tokio::select! {
                biased;
                () = self.until_certificates_change() => DisconnectReason::CertificatesReplaced,
                disconnect = self.connect(&place, &mut loader, &mut waits) => disconnect,
            };
            self.outbox.close();
            let (reason, wait) = match disconnect {
                DisconnectReason::CertificatesReplaced => {
                    // Reconnect before followers miss their heartbeats, but do not spin if the peer ends every stream.
                    sleep_until(started_at + parts.options.backoff.min).await;
                    continue;
                }
                DisconnectReason::Moved => ("its address changed".to_owned(), Duration::ZERO),
                DisconnectReason::Rejected(reason) => (reason, parts.options.backoff.max),
                DisconnectReason::GivenUp(reason) => {
                    parts.addresses.mark_given_up();
                    (reason, parts.options.backoff.max)
                }
                DisconnectReason::Removed(reason) => {
                    parts.addresses.told_of_removal();
                    (reason, parts.options.backoff.max)
                }
                DisconnectReason::Broken(reason) => (reason, waits.next(&parts)),
            };
            self.outbox.lose_peer();
            self.actor.complete(ConnectionLost { address: place.rpc_addr.clone(), reason });
            let mut pause = pin!(sleep(wait));
            loop {
                tokio::select! {
                    () = &mut pause => break,
                    () = changes.next() => {
                        let now = parts.addresses.of(self.peer);
                        if !now.is_some_and(|now| now.is_same_place(&place)) {
                            waits.attempts = 0;
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Waits until this node has reloaded its TLS files. The link then reconnects, because the peer would abort the old
    /// connection when the old certificate expires or its CA is removed.
    async fn until_certificates_change(&self) {
        match &self.parts.tls {
            Some(tls) => tls.until_renewed().await,
            None => std::future::pending().await,
        }
    }

    /// Connects, and exchanges frames until the control connection closes.
    async fn connect(
        &self,
        place: &NodeLocation,
        loader: &mut PayloadLoader,
        waits: &mut ReconnectBackoff,
    ) -> DisconnectReason {
        let options = &self.parts.options;
        let mut dial = NodeDialOptions::new(options.connect_timeout, KEEPALIVE_TIMEOUT)
            .with_backoff(&waits.timeouts);
        // Failovers wait for this connection's timeout, and the peer's acknowledgements show its progress.
        dial.upload_max = Duration::ZERO;
        let mut control = match PeerConnection::open(self, place, dial, options.silence_max).await {
            Ok(control) => control,
            Err(reason) => return reason,
        };
        self.outbox.counters.connections.one();
        self.outbox.connected();
        self.actor.complete(Connected { address: place.rpc_addr.clone() });
        let reason = PeerSession::new(self, place, &mut control).run(loader).await;
        if control.has_accepted_frames() {
            waits.attempts = 0;
        }
        reason
    }
}
