//! Closes a TLS connection when the client's certificate expires, or is no longer accepted after the node's TLS files
//! have changed. When the node's own certificate or its CAs change, clients are asked to reconnect within a grace
//! period.

use super::drain::{GracefulShutdownSignal, GracefulShutdownTrigger};
use super::handshake::PortTlsConfig;
use duramen_guards::tls::Generation;
use duramen_hooks::coverage_point;
use duramen_model::{Caller, Timestamp};
use rustls::pki_types::CertificateDer;
use slog::{Logger, info, warn};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

/// A client's certificate chain, which is empty if it presented none, and the TLS configuration that accepted it.
pub(super) struct ClientCertificateChain {
    pub chain: Vec<CertificateDer<'static>>,
    pub not_after: Timestamp,
    pub generation: Arc<Generation>,
}

/// Watches one TLS connection for certificates that expire or are replaced.
pub(super) struct ConnectionCertificateWatcher {
    pub tls_config: Arc<PortTlsConfig>,
    pub client_chain: ClientCertificateChain,
    pub peer: SocketAddr,
    pub caller: Caller,
    /// The switch that shuts this connection down gracefully, so that the client reconnects.
    pub reconnect_switch: GracefulShutdownTrigger,
    pub logger: Logger,
}

impl ConnectionCertificateWatcher {
    /// Closes the connection once its certificates no longer allow it to stay open. Returns early if the connection
    /// ends by itself, which drops the sender of `ended`.
    pub async fn run(
        mut self,
        connection: AbortHandle,
        ended: oneshot::Receiver<()>,
        drain: GracefulShutdownSignal,
    ) {
        let closed = tokio::select! {
            _ = ended => return,
            closed = self.wait_for_close_reason(drain) => closed,
        };
        connection.abort();
        coverage_point!("certificates.connection-closed");
        let Self { peer, caller, logger, .. } = self;
        match closed {
            TlsCloseReason::CertificateRejected(reason) => {
                warn!(logger, "a client was disconnected";
                "peer" => %peer, "caller" => %caller, "reason" => reason)
            }
            TlsCloseReason::Replaced => {
                info!(logger, "a connection made with earlier certificates is closed";
                "peer" => %peer, "caller" => %caller)
            }
        }
    }

    async fn wait_for_close_reason(&mut self, drain: GracefulShutdownSignal) -> TlsCloseReason {
        let wall = self.tls_config.clock.wall();
        let left = u64::try_from(self.client_chain.not_after.0.saturating_sub(wall.0)).unwrap_or(0);
        let mut expired = pin!(sleep(Duration::from_millis(left)));
        let mut drained = pin!(drain.begun());
        let mut is_drained = false;
        let mut changes = self.tls_config.tls.watch();
        let mut deadline: Option<Instant> = None;
        loop {
            let now = Arc::clone(&changes.borrow_and_update());
            if !Arc::ptr_eq(&now, &self.client_chain.generation) {
                if let Err(reason) =
                    now.lets_in(&self.client_chain.chain, self.tls_config.clock.wall())
                {
                    return TlsCloseReason::CertificateRejected(reason);
                }
                if deadline.is_none() && !now.serves_as(&self.client_chain.generation) {
                    self.reconnect_switch.begin();
                    deadline = Some(Instant::now() + self.tls_config.rotation_grace);
                }
                self.client_chain.generation = now;
            }
            let replaced = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return TlsCloseReason::Replaced;
                },
                () = &mut expired => {
                    return TlsCloseReason::CertificateRejected("its certificate has expired".into());
                }
                () = replaced => return TlsCloseReason::Replaced,
                () = &mut drained, if !is_drained => {
                    is_drained = true;
                    self.reconnect_switch.begin();
                }
            }
        }
    }
}

enum TlsCloseReason {
    CertificateRejected(String),
    Replaced,
}
