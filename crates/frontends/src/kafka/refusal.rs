//! Why the batches for a partition were not stored, and which of their records are at fault (KIP-467).

use super::errors::{Code, of_append, outcome_of};
use bytes::Bytes;
use duramen_api::append::AppendError;
use duramen_api::partition::{FaultKind, Partition, PartitionApi, ProduceError, RecordFault};
use duramen_model::batch::{self, BatchError};
use duramen_observe::metrics::Outcome;
use std::time::Duration;

/// Why nothing was stored.
#[derive(Clone)]
pub struct NotStored {
    pub code: Code,
    pub message: String,
    /// Set if the partition only has no room at present: when to look again.
    pub room_after: Option<Duration>,
    /// Clients give the records that are not listed another error. If none is listed, all get the code.
    pub faults: Vec<RecordFault>,
    /// The client may write to the partition, but this node does not lead it.
    pub is_misdirected: bool,
}

impl NotStored {
    /// The state of batches before their first attempt.
    pub const UNTRIED: Self = Self::new(Code::RequestTimedOut, String::new());

    pub const fn new(code: Code, message: String) -> Self {
        Self { code, message, room_after: None, faults: Vec::new(), is_misdirected: false }
    }

    /// For an error of a client whose permission was checked.
    pub fn of_permitted(code: Code, message: String) -> Self {
        Self { is_misdirected: code == Code::NotLeaderOrFollower, ..Self::new(code, message) }
    }

    /// For batches that a partition has rejected when they were proposed.
    pub fn of_batches(error: AppendError, partition: &Partition, raw: &Bytes) -> Self {
        let refusal = Self::from(error);
        match refusal.code {
            // Damaged on the way: clients send it again.
            Code::InvalidRecord if has_wrong_checksum(raw) => {
                Self { code: Code::CorruptMessage, ..refusal }
            }
            Code::InvalidRecord | Code::InvalidTimestamp | Code::MessageTooLarge => {
                refusal.with_faults(partition.faults_in(raw))
            }
            _ => refusal,
        }
    }

    /// Adds those faults that explain the code. As in Kafka, a wrong timestamp among them decides it.
    pub fn with_faults(mut self, mut faults: Vec<RecordFault>) -> Self {
        let is_too_large = self.code == Code::MessageTooLarge;
        faults.retain(|fault| (fault.kind == FaultKind::TooLarge) == is_too_large);
        if faults.iter().any(|fault| fault.kind == FaultKind::Timestamp) {
            self.code = Code::InvalidTimestamp;
        }
        Self { faults, ..self }
    }

    /// How it counts in metrics.
    pub fn outcome(&self) -> Outcome {
        if self.code == Code::CorruptMessage {
            Outcome::Invalid
        } else {
            outcome_of(self.code.code())
        }
    }
}

impl From<AppendError> for NotStored {
    fn from(error: AppendError) -> Self {
        let room_after = match error {
            AppendError::Other(ProduceError::Overloaded { retry_after, .. }) => Some(retry_after),
            _ => None,
        };
        Self { room_after, ..Self::of_permitted(of_append(&error), error.to_string()) }
    }
}

fn has_wrong_checksum(raw: &Bytes) -> bool {
    let mut checked =
        batch::batches(raw).map_while(Result::ok).map(|(_, one)| batch::verify_crc(&one));
    checked.any(|checked| matches!(checked, Err(BatchError::ChecksumMismatch { .. })))
}
