//! The error type for starting a node.

use duramen_guards::tls::TlsError;
use duramen_net::authenticator::NODES_NEED_PROOF;
use duramen_ops::data_dir::DataDirError;
use duramen_ops::telemetry::TelemetryError;
use std::net::SocketAddr;
use std::path::PathBuf;

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The node cannot listen on a port.
    #[error("cannot listen on {addr} for {what}")]
    Listen {
        /// The requested address.
        addr: SocketAddr,
        /// The name of the front end.
        what: &'static str,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The record file of the DNS port cannot be used.
    #[error("cannot use the DNS records in {}", file.display())]
    DnsRecords {
        /// The file.
        file: PathBuf,
        /// The invalid line, and what is wrong with it.
        cause: String,
    },
    /// The log's settings contradict each other, or the journal cannot be read.
    #[error(transparent)]
    Options(#[from] duramen_log::LogError),
    /// Certificates or keys cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The access settings would let clients in that must stay out.
    #[error(transparent)]
    Access(#[from] UnsafeAccess),
    /// Metrics and traces cannot be exported.
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
}

/// The reason why a node does not start with its access settings.
#[derive(Debug, thiserror::Error)]
pub enum UnsafeAccess {
    /// Any client could pose as a node.
    #[error("access control is on and this node has peers, so {NODES_NEED_PROOF}")]
    NodesLackProof,
    /// Any user who can read the node's key file could issue tokens.
    #[error(
        "{file} holds a private key, with which any reader can issue tokens: give nodes the output \
         of `duramen token keys --public {file}` instead",
        file = .0.display()
    )]
    PrivateTokenKey(PathBuf),
}
