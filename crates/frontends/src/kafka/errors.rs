//! Maps typed errors to Kafka error codes. The code alone determines whether a client refreshes its metadata, retries
//! the batch or gives up. `docs/reference/kafka-protocol.md` has the table.

use duramen_api::control::ControlError;
use duramen_api::partition::{ProduceError, ReadError, SequenceFault};
use duramen_api::producers::TransactionFault;
use duramen_api::topics::TopicError;
use duramen_metadata::access::Denied;
use duramen_metadata::cluster::RejectionKind;
use duramen_observe::metrics::Outcome;
pub use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::protocol::StrBytes;

/// The error code for success.
pub const OK: i16 = 0;

/// Returns the outcome that the metrics record for an error code.
pub fn outcome_of(code: i16) -> Outcome {
    match Code::try_from_code(code) {
        None => Outcome::Ok,
        Some(Code::RequestTimedOut | Code::CorruptMessage) => Outcome::Failed,
        Some(
            Code::NotLeaderOrFollower
            | Code::LeaderNotAvailable
            | Code::NotEnoughReplicas
            | Code::KafkaStorageError
            | Code::TopicAuthorizationFailed,
        ) => Outcome::Refused,
        Some(_) => Outcome::Invalid,
    }
}

/// Returns the code for a failed topic or partition lookup. Clients retry when a topic or partition is unknown, since
/// it may have just been created.
pub fn topic_error_code(error: &TopicError) -> Code {
    match error {
        TopicError::Name(_) => Code::InvalidTopicException,
        TopicError::NotKnownYet { .. } => Code::NotLeaderOrFollower,
        TopicError::UnknownTopic { .. } | TopicError::UnknownPartition { .. } => {
            Code::UnknownTopicOrPartition
        }
    }
}

/// Returns the Kafka error code for a failed append. The code is a retriable one whenever a retry could succeed.
pub fn append_error_code(error: &ProduceError) -> Code {
    match error {
        ProduceError::Invalid { .. } | ProduceError::RejectedByPlugin { .. } => Code::InvalidRecord,
        ProduceError::InvalidTimestamp { .. } => Code::InvalidTimestamp,
        ProduceError::Transaction { fault, .. } => match fault {
            // This code makes the client retry, and the retry adds the partition to the transaction.
            TransactionFault::NotEnlisted => Code::NotEnoughReplicas,
            TransactionFault::Ended | TransactionFault::Conflict => Code::InvalidTxnState,
        },
        // This code makes clients split the batch.
        ProduceError::TooLarge { .. } => Code::MessageTooLarge,
        // The partition stayed overloaded until the request timed out. This code makes clients retry without refreshing
        // their metadata.
        ProduceError::Overloaded { .. } => Code::NotEnoughReplicas,
        ProduceError::Restarting { .. } | ProduceError::Stopped { .. } => Code::LeaderNotAvailable,
        ProduceError::Quarantined { .. } | ProduceError::DiskFull { .. } => Code::KafkaStorageError,
        ProduceError::NotLeader { .. } => Code::NotLeaderOrFollower,
        ProduceError::ReadOnly { .. } => Code::PolicyViolation,
        ProduceError::Denied { .. } => Code::TopicAuthorizationFailed,
        ProduceError::Sequence { fault, .. } => match fault {
            // `Forgotten` also means out of order, because a producer that the partition does not know is rejected only
            // while an earlier batch from the same connection is missing.
            SequenceFault::Gap | SequenceFault::Forgotten => Code::OutOfOrderSequenceNumber,
            SequenceFault::Fenced => Code::InvalidProducerEpoch,
        },
        // The records may have been stored, so only idempotent producers can resend them without risking duplicates.
        ProduceError::Unknown { .. } | ProduceError::Deadline => Code::RequestTimedOut,
    }
}

/// Returns the Kafka error code for a failed read. It must be a code that consumers expect in a `Fetch` response,
/// because they treat any other code as a bug.
pub fn read_error_code(error: &ReadError) -> Code {
    match error {
        ReadError::OutOfRange { .. } => Code::OffsetOutOfRange,
        ReadError::Corrupt { .. } => Code::CorruptMessage,
        ReadError::Unavailable { .. } | ReadError::Elsewhere { .. } => Code::NotLeaderOrFollower,
        ReadError::Io { .. } => Code::KafkaStorageError,
    }
}

/// Returns the code for a failed change to the catalogue.
pub fn control_error_code(error: &ControlError) -> Code {
    match error {
        ControlError::Rejected(rejection) => match rejection.kind {
            RejectionKind::Exists => Code::TopicAlreadyExists,
            RejectionKind::NotFound => Code::UnknownTopicOrPartition,
            RejectionKind::Denied => Code::TopicAuthorizationFailed,
            RejectionKind::NotNow | RejectionKind::Foreign => Code::PolicyViolation,
            RejectionKind::Invalid => Code::InvalidRequest,
        },
        // Any node accepts changes, so clients can retry on this node or another.
        ControlError::Unavailable { .. } => Code::NotController,
        ControlError::Unknown { .. } => Code::RequestTimedOut,
        ControlError::Invalid { .. } => Code::InvalidRequest,
    }
}

/// Returns the code for a denied request. The code is retriable if the node cannot authorize the request yet, for
/// example because it has not loaded the access policy.
pub fn denial_error_code(denied: &Denied) -> Code {
    match denied {
        Denied::NotKnownYet { .. } => Code::NotLeaderOrFollower,
        _ => Code::TopicAuthorizationFailed,
    }
}

/// Kafka's error code and a human-readable message.
pub type KafkaError = (Code, String);

/// Returns the error code and message for a result.
pub fn code_and_text<T>(outcome: &Result<T, KafkaError>) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(_) => (OK, None),
        Err((code, message)) => (code.code(), Some(message.clone().into())),
    }
}
