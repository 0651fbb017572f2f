//! Appends inside a node: the request, and an error that has a variant for each case that callers handle.
//!
//! The released [`ProduceError`] cannot get further variants. An [`AppendError`] becomes one at the library's boundary,
//! where its case is kept as the released beginning of the message.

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
    /// Whole record batches, at whose sequence an unknown idempotent producer may continue.
    Resumed(Bytes),
    /// One batch of a transaction.
    Transactional {
        /// The batch.
        raw: Bytes,
        /// The transaction in which the coordinator has enlisted the partition; `None` joins the open one.
        number: Option<u32>,
        /// Whether an unknown producer may continue at the sequence of this batch.
        may_resume: bool,
    },
}

/// Why an append was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// A record's timestamp is outside the limits of its topic; nothing was stored.
    #[error("{INVALID_TIMESTAMP}{why}")]
    InvalidTimestamp {
        /// The timestamp and the limit.
        why: String,
    },
    /// The batch does not fit its producer's transaction; nothing was stored.
    #[error("{}{why}", fault.prefix())]
    Transaction {
        /// In which way it does not fit.
        fault: TransactionFault,
        /// The producer, and what it should do.
        why: String,
    },
    /// A case for which the released error has a variant.
    #[error(transparent)]
    Other(ProduceError),
}

impl AppendError {
    /// True when nothing of the request was or will be stored.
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
            AppendError::InvalidTimestamp { why } => Self::invalid_timestamp(&why),
            AppendError::Transaction { fault, why } => fault.error(&why),
            AppendError::Other(error) => error,
        }
    }
}

/// Restores the case of an error that was forwarded from another node, or that a user of the library has made.
impl From<ProduceError> for AppendError {
    fn from(error: ProduceError) -> Self {
        let text_after = |prefix: &str| error.to_string().replacen(prefix, "", 1);
        if error.is_invalid_timestamp() {
            Self::InvalidTimestamp { why: text_after(INVALID_TIMESTAMP) }
        } else if let Some(fault) = error.transaction_fault() {
            Self::Transaction { fault, why: text_after(fault.prefix()) }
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
        let of_transaction = |fault| AppendError::Transaction { fault, why: "why".into() };
        for (error, released_message) in [
            (
                AppendError::InvalidTimestamp { why: "why".into() },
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
