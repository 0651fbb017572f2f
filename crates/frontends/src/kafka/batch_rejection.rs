//! The error for batches that were not stored. It lists the records that caused the rejection (KIP-467).

use super::errors::{Code, append_error_code, outcome_of};
use bytes::Bytes;
use duramen_api::partition::{FaultKind, Partition, PartitionApi, ProduceError, RecordFault};
use duramen_model::batch::{self, BatchError};
use duramen_observe::metrics::Outcome;
use std::time::Duration;

/// The reason a partition's batches were not stored.
#[derive(Clone)]
pub struct BatchRejection {
    pub code: Code,
    pub message: String,
    /// The delay before a retry, set if the batches should wait for room or for a leader.
    pub retry_after: Option<Duration>,
    /// The records that caused the rejection. Clients report `code` for these records, and a different error for the
    /// rest of the batch. If the list is empty, they report `code` for all records.
    pub record_errors: Vec<RecordFault>,
    /// Whether the client may write to the partition, but this node does not lead it.
    pub is_misdirected: bool,
}

impl BatchRejection {
    /// The placeholder result of batches that have not been proposed yet.
    pub const NOT_PROPOSED: Self = Self::new(Code::RequestTimedOut, String::new());

    pub const fn new(code: Code, message: String) -> Self {
        Self { code, message, retry_after: None, record_errors: Vec::new(), is_misdirected: false }
    }

    /// Creates a rejection for a client that is known to have write permission, and may therefore be redirected to the
    /// partition's leader.
    pub fn for_authorized_client(code: Code, message: String) -> Self {
        Self { is_misdirected: code == Code::NotLeaderOrFollower, ..Self::new(code, message) }
    }

    /// Creates the error for batches that a partition rejected when they were proposed.
    pub fn of_batches(error: ProduceError, partition: &Partition, raw: &Bytes) -> Self {
        let refusal = Self::from(error);
        match refusal.code {
            // The batch was corrupted in transit. This code makes clients resend it.
            Code::InvalidRecord if has_wrong_checksum(raw) => {
                Self { code: Code::CorruptMessage, ..refusal }
            }
            Code::InvalidRecord | Code::InvalidTimestamp | Code::MessageTooLarge => {
                refusal.with_record_errors(partition.faults_in(raw))
            }
            _ => refusal,
        }
    }

    /// Attaches those per-record errors that explain this rejection's error code. As in Kafka, the code becomes
    /// `INVALID_TIMESTAMP` if any of those records has an invalid timestamp.
    pub fn with_record_errors(mut self, mut faults: Vec<RecordFault>) -> Self {
        let is_too_large = self.code == Code::MessageTooLarge;
        faults.retain(|fault| (fault.kind == FaultKind::TooLarge) == is_too_large);
        if faults.iter().any(|fault| fault.kind == FaultKind::Timestamp) {
            self.code = Code::InvalidTimestamp;
        }
        Self { record_errors: faults, ..self }
    }

    /// Returns whether all clients send the same batches again. Only some do after a wrong checksum.
    pub fn is_transient(&self) -> bool {
        self.code.is_retriable() && self.code != Code::CorruptMessage
    }

    /// Returns the outcome to record in metrics.
    pub fn outcome(&self) -> Outcome {
        if self.code == Code::CorruptMessage {
            Outcome::Invalid
        } else {
            outcome_of(self.code.code())
        }
    }
}

impl From<ProduceError> for BatchRejection {
    fn from(error: ProduceError) -> Self {
        let room_after = match error {
            ProduceError::Overloaded { retry_after, .. } => Some(retry_after),
            _ => None,
        };
        Self {
            retry_after: room_after,
            ..Self::for_authorized_client(append_error_code(&error), error.to_string())
        }
    }
}

fn has_wrong_checksum(raw: &Bytes) -> bool {
    let mut checked =
        batch::batches(raw).map_while(Result::ok).map(|(_, bytes)| batch::verify_crc(&bytes));
    checked.any(|checked| matches!(checked, Err(BatchError::ChecksumMismatch { .. })))
}
