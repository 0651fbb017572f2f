//! Why Kafka cannot be copied.

use kafka_protocol::error::ResponseError as Code;

/// Why Kafka cannot be copied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct KafkaError {
    /// Who must act.
    pub fault: KafkaFault,
    /// For people.
    pub reason: String,
}

/// The kind of a [`KafkaError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaFault {
    /// A broker is away, or a leader is moving. Only this kind is tried again.
    Unavailable,
    /// Kafka rejects the password or the certificate, or does not permit a request.
    Denied,
    /// An earlier copy has a topic or a group that Kafka neither shows nor reports as deleted.
    Hidden,
    /// The broker's certificate is of a kind that cannot be verified.
    OutdatedCertificate,
    /// The properties do not fit the listener, or cannot be read.
    Misconfigured,
    /// Kafka shows no topic of a given name, or none at all.
    UnknownTopic,
    /// A batch or a record is above the limits.
    TooLarge,
    /// Kafka has something that a node cannot hold.
    Unsupported,
    /// The source has changed in a way that this backup must not contain.
    Changed,
    /// A topic was deleted, or a partition has lost records, while it was copied. A new attempt may succeed.
    Replaced,
}

impl KafkaFault {
    pub(super) fn because(self, reason: impl Into<String>) -> KafkaError {
        KafkaError { fault: self, reason: reason.into() }
    }
}

/// Checks the error code of an answer about `what`.
pub(super) fn check(code: i16, what: impl FnOnce() -> String) -> Result<(), KafkaError> {
    let Some(code) = Code::try_from_code(code) else { return Ok(()) };
    let fault = match code {
        Code::TopicAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::SaslAuthenticationFailed => KafkaFault::Denied,
        // Brokers answer so while they take over or give up a partition.
        Code::UnknownServerError | Code::BrokerNotAvailable => KafkaFault::Unavailable,
        _ if code.is_retriable() => KafkaFault::Unavailable,
        _ => KafkaFault::Unsupported,
    };
    Err(fault.because(format!("Kafka answers {code:?} for {}", what())))
}
