//! Maps a node's startup errors to exit codes and advice.

use duramen::node::NodeError;
use duramen_commands::support::exit::{Failure, FailureClass, causes};
use duramen_log::LogError;
use std::io;

pub fn not_started(error: NodeError) -> Failure {
    match error {
        NodeError::DataDir(error) => error.into(),
        NodeError::Listen { ref source, .. } => {
            let (class, advice) = match source.kind() {
                io::ErrorKind::AddrInUse => (
                    FailureClass::Unavailable,
                    "stop the program that uses this port, or choose another one with --rpc-addr, \
                         --http-addr, --kafka-addr or --dns-addr (port 0 takes a free one)",
                ),
                io::ErrorKind::AddrNotAvailable => (
                    FailureClass::Config,
                    "choose an address of this machine with --rpc-addr or --http-addr",
                ),
                io::ErrorKind::PermissionDenied => (
                    FailureClass::Permission,
                    "choose a port above 1023, or run the node with permission to use this one",
                ),
                _ => (FailureClass::Io, "choose another address with --rpc-addr or --http-addr"),
            };
            let text = error.to_string();
            Failure::new(class, text).cause(source.to_string()).advice(advice)
        }
        NodeError::DnsRecords { ref cause, .. } => {
            let advice = "give --dns-records a file whose lines are names with addresses, as in \
                              \"db.example.net. 10.0.0.7\", or with a type and its value";
            Failure::new(FailureClass::Config, error.to_string())
                .cause(cause.clone())
                .advice(advice)
        }
        NodeError::Options(LogError::InvalidOption { field: "store.url", reason }) => {
            Failure::new(FailureClass::Config, format!("the object store cannot be used: {reason}"))
                .advice("change the settings of section [store]")
        }
        NodeError::Options(LogError::InvalidOption { field: "data_dir", reason }) => {
            Failure::new(FailureClass::Config, reason)
                .advice("move the data directory away, or choose another with --data-dir")
        }
        NodeError::Options(error) if !matches!(error, LogError::InvalidOption { .. }) => Failure {
            cause: causes(&error),
            ..Failure::new(FailureClass::Io, error.to_string())
                .advice("see \"A damaged journal\" in docs/runbooks.md")
        },
        NodeError::Options(error) => Failure {
            cause: causes(&error),
            ..Failure::new(FailureClass::Config, error.to_string())
                .advice("change the settings of section [log]")
        },
        NodeError::Tls(error) => error.into(),
        NodeError::Access(error) => Failure::new(FailureClass::Config, error.to_string()),
        NodeError::Telemetry(error) => Failure {
            cause: causes(&error),
            ..Failure::new(FailureClass::Config, error.to_string())
                .advice("change the settings of section [telemetry], or leave --debug out")
        },
    }
}
