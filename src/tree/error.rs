//! The error type for starting a node.

use duramen_guards::tls::TlsError;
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
    Options(#[from] crate::log::LogError),
    /// Certificates or keys cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Metrics and traces cannot be exported.
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
}
