//! The errors that can occur while backing up an Apache Kafka cluster.

use kafka_protocol::error::ResponseError as Code;

/// An error that prevents the backup of an Apache Kafka cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct KafkaError {
    /// The kind of error, which determines who must act.
    pub fault: KafkaFault,
    /// A human-readable description.
    pub reason: String,
}

/// The kind of a [`KafkaError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaFault {
    /// A broker is unavailable, or leadership is moving. Only requests that fail with this kind are retried.
    Unavailable,
    /// Kafka rejects the password or the certificate, or does not permit a request.
    Denied,
    /// An earlier backup contains a topic or consumer group that Kafka no longer lists, yet does not report as deleted.
    Hidden,
    /// The broker's certificate has an outdated format, which the TLS library cannot verify.
    OutdatedCertificate,
    /// The client properties do not match the listener, or cannot be read.
    Misconfigured,
    /// Kafka lists no topic with a requested name, or no topics at all.
    UnknownTopic,
    /// A batch or a record exceeds the size limits.
    TooLarge,
    /// Kafka uses a feature or format that duramen does not support.
    Unsupported,
    /// The Kafka cluster has changed during the copy in a way that invalidates the backup.
    Changed,
    /// A topic was deleted, or a partition has lost records, while it was copied. A new attempt may succeed.
    Replaced,
}

impl KafkaFault {
    pub(super) fn with_reason(self, reason: impl Into<String>) -> KafkaError {
        KafkaError { fault: self, reason: reason.into() }
    }
}

/// Checks the error code of a response. `what` describes the subject of the request, for the error message.
pub(super) fn check(code: i16, what: impl FnOnce() -> String) -> Result<(), KafkaError> {
    let Some(code) = Code::try_from_code(code) else { return Ok(()) };
    let fault = match code {
        Code::TopicAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::SaslAuthenticationFailed => KafkaFault::Denied,
        // Brokers return these codes while they take over or give up a partition.
        Code::UnknownServerError | Code::BrokerNotAvailable => KafkaFault::Unavailable,
        _ if code.is_retriable() => KafkaFault::Unavailable,
        _ => KafkaFault::Unsupported,
    };
    Err(fault.with_reason(format!("Kafka returned {code:?} for {}", what())))
}
