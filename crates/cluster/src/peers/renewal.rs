//! Moves the streams between nodes to new connections when certificates are replaced. Otherwise they would be aborted
//! after `tls.rotation_grace`, which looks like a crash: followers would hold elections, and forwarded writes fail.
//!
//! A node whose own certificates have changed reconnects its outgoing streams, and ends its incoming ones in a way that
//! makes the other node reconnect.

use duramen_guards::tls::ClientTls;
use duramen_net::drain::GracefulShutdownSignal;
use rustls::ClientConfig;
use std::sync::Arc;
use tonic::{Code, Extensions, Status};

/// A request extension of calls from other nodes over TLS. It signals that the call's connection is about to be closed.
#[derive(Debug, Clone)]
pub struct ReconnectSignal(pub GracefulShutdownSignal);

impl ReconnectSignal {
    pub fn of(extensions: &Extensions) -> Option<GracefulShutdownSignal> {
        extensions.get::<Self>().map(|signal| signal.0.clone())
    }
}

/// Ends a stream of forwarded appends after the response to each request that was read from it. No other end of such a
/// stream may use this code, because the other node sends the remaining requests again.
pub(crate) const RECONNECT_CODE: Code = Code::Aborted;

pub fn reconnect_status() -> Status {
    Status::new(RECONNECT_CODE, "the node's certificates were replaced; connect again")
}

/// Identifies the certificates with which this node opens connections.
#[derive(Debug, Default)]
pub(super) struct CertificateVersion(Option<Arc<ClientConfig>>);

impl CertificateVersion {
    pub fn current(tls: Option<&ClientTls>) -> Self {
        Self(tls.map(ClientTls::config))
    }
}

impl PartialEq for CertificateVersion {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}
