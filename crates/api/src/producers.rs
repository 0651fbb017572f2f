//! What a partition knows of its producers and their transactions.

use super::partition::ProduceError;
pub use duramen_model::batch::{Marker, OpenTransaction};
use duramen_model::{Offset, Timestamp};

/// A producer that a partition remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerState {
    pub producer_id: i64,
    pub epoch: i16,
    /// Of its last record; -1 if there is none in this epoch.
    pub last_sequence: i32,
    /// Of its last batch or marker.
    pub last_timestamp: Timestamp,
    /// The number of its last marker; 0 if there is none.
    pub last_marker: u32,
    /// The first offset of its open transaction.
    pub open_from: Option<Offset>,
}

/// Why a batch does not fit its producer's transaction. Nothing was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionFault {
    /// It came without a number, and no transaction is open. It may be enlisted and proposed again.
    NotEnlisted,
    /// It is late: the transaction with its number has ended.
    Ended,
    /// A transaction of another epoch is open, or the batch is outside the transactions of its producer.
    Conflict,
}

impl TransactionFault {
    /// How the error's message begins. A variant of its own would break programs that match all of them.
    const fn prefix(self) -> &'static str {
        match self {
            Self::NotEnlisted => "the partition is not part of the transaction yet: ",
            Self::Ended => "the transaction has ended: ",
            Self::Conflict => "the batch conflicts with a transaction: ",
        }
    }

    /// The error for the producer.
    pub fn error(self, why: &str) -> ProduceError {
        ProduceError::Invalid { message: format!("{}{why}", self.prefix()) }
    }
}

impl ProduceError {
    /// The fault, if this error was made by [`TransactionFault::error`].
    pub fn transaction_fault(&self) -> Option<TransactionFault> {
        use TransactionFault::{Conflict, Ended, NotEnlisted};
        let Self::Invalid { message } = self else { return None };
        [NotEnlisted, Ended, Conflict].into_iter().find(|fault| message.starts_with(fault.prefix()))
    }
}

/// The answer of a partition that has no transactions.
pub(super) fn unsupported() -> ProduceError {
    ProduceError::Invalid { message: "this partition does not support transactions".into() }
}
