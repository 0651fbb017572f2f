//! A partition's state for its producers and their transactions.

use super::partition::ProduceError;
pub use duramen_model::batch::{Marker, OpenTransaction};
use duramen_model::{DetailedReason, Offset, Timestamp, released_texts};

/// The state that a partition keeps for one idempotent or transactional producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerState {
    pub producer_id: i64,
    pub epoch: i16,
    /// The sequence number of the producer's last record, or -1 if there is none in this epoch.
    pub last_sequence: i32,
    /// The timestamp of the producer's last batch or transaction marker.
    pub last_timestamp: Timestamp,
    /// The transaction number in the producer's last commit or abort marker, or 0 if it has no marker yet.
    pub last_marker: u32,
    /// The first offset of the producer's open transaction, if it has one.
    pub open_from: Option<Offset>,
}

/// The reason why a batch conflicts with its producer's transaction. Nothing was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionFault {
    /// The batch has no transaction number, and its producer has no open transaction here. The caller may have the
    /// coordinator add this partition to the transaction, and then propose the batch again.
    NotEnlisted,
    /// The batch arrived after its transaction had ended.
    Ended,
    /// The producer has an open transaction in another epoch, or the batch belongs to none of its transactions.
    Conflict,
}

impl TransactionFault {
    pub(super) const fn detailed_reason(self) -> DetailedReason {
        match self {
            Self::NotEnlisted => DetailedReason::NotEnlisted,
            Self::Ended => DetailedReason::TransactionEnded,
            Self::Conflict => DetailedReason::TransactionConflict,
        }
    }

    /// Creates the error that is returned to the producer.
    pub fn error(self, reason: &str) -> ProduceError {
        let prefix = match self {
            Self::NotEnlisted => released_texts::NOT_ENLISTED,
            Self::Ended => released_texts::TRANSACTION_ENDED,
            Self::Conflict => released_texts::TRANSACTION_CONFLICT,
        };
        ProduceError::Transaction { message: format!("{prefix}{reason}"), fault: self }
    }
}

/// Returns the error of a partition that does not support transactions.
pub(super) fn unsupported() -> ProduceError {
    ProduceError::Invalid { message: "this partition does not support transactions".into() }
}
