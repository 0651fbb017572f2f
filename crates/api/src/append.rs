//! The request and error types that a node uses internally for appends. The error type has a separate variant for each
//! case that callers must distinguish.
//!
//! [`ProduceError`] is part of the stable public API and cannot gain variants. An [`AppendError`] is converted to it
//! at the library's boundary, where a fixed message prefix identifies the original variant.

use super::partition::ProduceError;
use super::producers::TransactionFault;
use bytes::Bytes;
use duramen_model::Record;
use duramen_model::released_texts::INVALID_TIMESTAMP;

/// The data of one append. Each variant corresponds to a `propose_` method of `PartitionApi`.
#[derive(Debug)]
pub enum AppendRequest {
    /// Decoded records.
    Records(Vec<Record>),
    /// Whole record batches.
    Batches(Bytes),
    /// Whole record batches whose idempotent producer may continue at their sequence number, even if the partition has
    /// no state for that producer.
    Resumed(Bytes),
    /// One batch of a transaction.
    Transactional {
        /// The batch.
        raw: Bytes,
        /// The number of the transaction to which the coordinator has added this partition. With `None`, the batch
        /// joins the producer's open transaction.
        transaction_number: Option<u32>,
        /// Whether the producer may continue at this batch's sequence number if the partition has no state for it.
        may_resume: bool,
    },
}

/// The reason why an append was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// A record's timestamp is outside the limits of its topic; nothing was stored.
    #[error("{INVALID_TIMESTAMP}{reason}")]
    InvalidTimestamp {
        /// A message that states the timestamp and the limit that it violates.
        reason: String,
    },
    /// The batch conflicts with its producer's transaction; nothing was stored.
    #[error("{}{reason}", fault.prefix())]
    Transaction {
        /// The kind of conflict.
        fault: TransactionFault,
        /// A message that names the producer and says what it should do.
        reason: String,
    },
    /// Any other failure, represented by the library's public error type.
    #[error(transparent)]
    Other(ProduceError),
}

impl AppendError {
    /// Returns `true` if no part of the request was or will be stored.
    pub fn is_definite(&self) -> bool {
        match self {
            Self::InvalidTimestamp { .. } | Self::Transaction { .. } => true,
            Self::Other(error) => error.is_definite(),
        }
    }
}

impl From<AppendError> for ProduceError {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::InvalidTimestamp { reason } => Self::invalid_timestamp(&reason),
            AppendError::Transaction { fault, reason } => fault.error(&reason),
            AppendError::Other(error) => error,
        }
    }
}

/// Converts the public error back to the specific variant that its message prefix identifies. This is needed for errors
/// that another node has forwarded, or that a user of the library has created.
impl From<ProduceError> for AppendError {
    fn from(error: ProduceError) -> Self {
        let text_after = |prefix: &str| error.to_string().replacen(prefix, "", 1);
        if error.is_invalid_timestamp() {
            Self::InvalidTimestamp { reason: text_after(INVALID_TIMESTAMP) }
        } else if let Some(fault) = error.transaction_fault() {
            Self::Transaction { fault, reason: text_after(fault.prefix()) }
        } else {
            Self::Other(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_case_survives_the_conversion_to_the_released_error() {
        let of_transaction = |fault| AppendError::Transaction { fault, reason: "why".into() };
        for (error, released_message) in [
            (
                AppendError::InvalidTimestamp { reason: "why".into() },
                "a record's timestamp is out of range: why",
            ),
            (
                of_transaction(TransactionFault::NotEnlisted),
                "the partition is not part of the transaction yet: why",
            ),
            (of_transaction(TransactionFault::Ended), "the transaction has ended: why"),
            (
                of_transaction(TransactionFault::Conflict),
                "the batch conflicts with a transaction: why",
            ),
            (AppendError::Other(ProduceError::Invalid { message: "why".into() }), "why"),
        ] {
            assert_eq!(error.to_string(), released_message);
            let released = ProduceError::from(error.clone());
            assert_eq!(released, ProduceError::Invalid { message: released_message.into() });
            assert_eq!(AppendError::from(released), error);
        }
    }
}
