//! The errors of appends and reads.

use super::partition::LeaderHint;
use super::producers::TransactionFault;
use duramen_model::released_texts::INVALID_TIMESTAMP;
use duramen_model::{DetailedReason, Disposition, Offset};
use std::time::Duration;

/// The retry delay after a `NotLeader` error, which gives the Raft group time to elect a leader.
const NOT_LEADER_RETRY_AFTER: Duration = Duration::from_millis(50);

/// The reason why an append was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProduceError {
    /// The request is malformed; nothing was stored.
    #[error("{message}")]
    Invalid {
        /// A description of what is wrong with the request.
        message: String,
    },
    /// A record's timestamp is outside the limits of its topic; nothing was stored.
    #[error("{message}")]
    InvalidTimestamp {
        /// A message that states the timestamp and the limit that it violates.
        message: String,
    },
    /// The batch conflicts with its producer's transaction; nothing was stored.
    #[error("{message}")]
    Transaction {
        /// A message that names the producer and says what it should do.
        message: String,
        /// The kind of conflict.
        fault: TransactionFault,
    },
    /// A plugin rejected the records; nothing was stored.
    #[error("{message}")]
    RejectedByPlugin {
        /// A message that names the plugin and gives its reason.
        message: String,
    },
    /// The request is over a limit; nothing was stored.
    #[error("{message}")]
    TooLarge {
        /// A message that names the limit.
        message: String,
        /// Set if a single record is over the limit, so that splitting the request would not help.
        detailed_reason: Option<DetailedReason>,
    },
    /// Too many requests or bytes are in progress; nothing was stored.
    #[error("{message}")]
    Overloaded {
        /// A message that names the full queue.
        message: String,
        /// The delay before the caller should retry.
        retry_after: Duration,
    },
    /// The partition is restarting; nothing was stored.
    #[error("{message}")]
    Restarting {
        /// A description of what happened.
        message: String,
        /// The delay before the caller should retry.
        retry_after: Duration,
    },
    /// The partition is quarantined, and accepts no writes; nothing was stored.
    #[error("{message}")]
    Quarantined {
        /// The reason for the quarantine.
        message: String,
    },
    /// The disk has no room; nothing was stored.
    #[error("{message}")]
    DiskFull {
        /// A message that says what is needed before the partition can accept writes again.
        message: String,
    },
    /// This replica is not the leader, and the partition may currently have no leader. Nothing was stored.
    #[error("{message}")]
    NotLeader {
        /// A message that names the leader, if it is known.
        message: String,
        /// The leader in machine-readable form.
        leader: Option<LeaderHint>,
    },
    /// The partition is a read-only mirror; nothing was stored.
    #[error("{message}")]
    ReadOnly {
        /// A message that says where to append instead.
        message: String,
    },
    /// The caller may not append to the partition; nothing was stored.
    #[error("{message}")]
    Denied {
        /// A message that names the caller and the missing permission.
        message: String,
        /// Tells a missing permission from a denial that no ACL would lift.
        detailed_reason: Option<DetailedReason>,
    },
    /// A batch of an idempotent producer is out of sequence; nothing was stored by this request.
    #[error("{message}")]
    Sequence {
        /// A message that says what was expected, and what to do.
        message: String,
        /// The cause in machine-readable form.
        fault: SequenceFault,
    },
    /// The node is stopping; nothing was stored.
    #[error("{message}")]
    Stopped {
        /// A message that says what is stopping.
        message: String,
    },
    /// It is not known whether the records are or will be stored.
    #[error("{message}")]
    Unknown {
        /// A description of what happened.
        message: String,
    },
    /// The request's deadline passed; it is not known whether the records are or will be stored.
    #[error("the deadline passed before the records were acknowledged; they may be stored")]
    Deadline,
}

/// The reason why an idempotent producer's batch is out of sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceFault {
    /// An earlier batch is missing, or this batch is so old that the partition can no longer recognise it as a retry.
    Gap,
    /// The batch's epoch is older than the latest epoch that the partition knows for this producer.
    Fenced,
    /// The partition has never seen the producer, or has forgotten it.
    Forgotten,
}

impl ProduceError {
    /// Creates the error for a record whose timestamp is outside the limits of its topic.
    pub fn invalid_timestamp(reason: &str) -> Self {
        Self::InvalidTimestamp { message: format!("{INVALID_TIMESTAMP}{reason}") }
    }

    /// Creates the error for a request that is over a limit as a whole.
    pub fn too_large(message: String) -> Self {
        Self::TooLarge { message, detailed_reason: None }
    }

    /// Returns the specific cause, if clients need to tell it from others with the same status code.
    pub fn detailed_reason(&self) -> Option<DetailedReason> {
        match self {
            Self::InvalidTimestamp { .. } => Some(DetailedReason::InvalidTimestamp),
            Self::Transaction { fault, .. } => Some(fault.detailed_reason()),
            Self::RejectedByPlugin { .. } => Some(DetailedReason::Plugin),
            Self::TooLarge { detailed_reason, .. } | Self::Denied { detailed_reason, .. } => {
                *detailed_reason
            }
            _ => None,
        }
    }

    /// Returns `true` if no part of the request was or will be stored.
    #[must_use]
    pub fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown { .. } | Self::Deadline)
    }

    /// Returns the delay after which a retry may succeed, if it is known.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Overloaded { retry_after, .. } | Self::Restarting { retry_after, .. } => {
                Some(*retry_after)
            }
            Self::NotLeader { .. } => Some(NOT_LEADER_RETRY_AFTER),
            _ => None,
        }
    }

    /// Returns who must handle the error. This is always the caller, because the partition has already handled its own
    /// failures.
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// The reason why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The requested offset is outside the range of offsets that the partition holds.
    #[error("offset {offset} is outside the log [{start}, {end})")]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The log's oldest offset.
        start: Offset,
        /// The log's high watermark.
        end: Offset,
    },
    /// Stored bytes fail their checksum, or cannot be decoded.
    #[error("{message}")]
    Corrupt {
        /// A message that identifies the corrupt bytes.
        message: String,
    },
    /// The partition cannot be read now.
    #[error("{message}")]
    Unavailable {
        /// The reason why the partition is unavailable.
        message: String,
        /// The delay before the caller should retry.
        retry_after: Duration,
        /// Set if only the object store is unavailable.
        detailed_reason: Option<DetailedReason>,
    },
    /// This node has no replica of the partition.
    #[error("{message}")]
    Elsewhere {
        /// A message that names the nodes that have a replica.
        message: String,
    },
    /// The disk could not be read.
    #[error("{message}")]
    Io {
        /// A description of the I/O error.
        message: String,
    },
}

impl ReadError {
    /// Creates the error for a partition that cannot be read now.
    pub fn unavailable(message: String, retry_after: Duration) -> Self {
        Self::Unavailable { message, retry_after, detailed_reason: None }
    }

    /// Returns who must handle the error. This is always the caller, because the partition has already handled its own
    /// failures.
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}
