//! Why a partition did not append or read.

use super::partition::LeaderHint;
use duramen_model::released_texts::{INVALID_TIMESTAMP, has_released_text};
use duramen_model::{DetailedReason, Disposition, Offset};
use std::time::Duration;

/// When to retry while a group may be electing its leader.
const NOT_LEADER_RETRY_AFTER: Duration = Duration::from_millis(50);

/// Why a request to append was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProduceError {
    /// The request is malformed; nothing was stored.
    #[error("{message}")]
    Invalid {
        /// What is wrong with it.
        message: String,
    },
    /// The request is over a limit; nothing was stored.
    #[error("{message}")]
    TooLarge {
        /// Which limit.
        message: String,
    },
    /// Too many requests or bytes are in progress; nothing was stored.
    #[error("{message}")]
    Overloaded {
        /// Which queue is full.
        message: String,
        /// When to try again.
        retry_after: Duration,
    },
    /// The partition is restarting; nothing was stored.
    #[error("{message}")]
    Restarting {
        /// What happened.
        message: String,
        /// When to try again.
        retry_after: Duration,
    },
    /// The partition is quarantined, and accepts no writes; nothing was stored.
    #[error("{message}")]
    Quarantined {
        /// Why.
        message: String,
    },
    /// The disk has no room; nothing was stored.
    #[error("{message}")]
    DiskFull {
        /// What is needed.
        message: String,
    },
    /// Another replica leads, or none does at present; nothing was stored.
    #[error("{message}")]
    NotLeader {
        /// Which node leads, if that is known.
        message: String,
        /// The leader, for programs.
        leader: Option<LeaderHint>,
    },
    /// The partition is a read-only mirror; nothing was stored.
    #[error("{message}")]
    ReadOnly {
        /// Where to append.
        message: String,
    },
    /// The caller may not append to it; nothing was stored.
    #[error("{message}")]
    Denied {
        /// Which caller lacks which permission.
        message: String,
    },
    /// A batch of an idempotent producer is out of sequence; nothing was stored by this request.
    #[error("{message}")]
    Sequence {
        /// What was expected, and what to do.
        message: String,
        /// The same, for programs.
        fault: SequenceFault,
    },
    /// The node is stopping; nothing was stored.
    #[error("{message}")]
    Stopped {
        /// What is stopping.
        message: String,
    },
    /// It is not known whether the records are or will be stored.
    #[error("{message}")]
    Unknown {
        /// What happened.
        message: String,
    },
    /// The request's deadline passed; it is not known whether the records are or will be stored.
    #[error("the deadline passed before the records were acknowledged; they may be stored")]
    Deadline,
}

/// Why a batch of an idempotent producer is not its next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceFault {
    /// A batch before it is missing, or it is too old to be remembered.
    Gap,
    /// The producer has a later epoch.
    Fenced,
    /// Nothing is known of the producer, or nothing any more.
    Forgotten,
}

impl ProduceError {
    /// A record's timestamp is outside the limits of its topic.
    pub fn invalid_timestamp(why: &str) -> Self {
        Self::Invalid { message: format!("{INVALID_TIMESTAMP}{why}") }
    }

    /// Whether this is such an error.
    pub fn is_invalid_timestamp(&self) -> bool {
        matches!(self, Self::Invalid { message } if has_released_text(message, DetailedReason::InvalidTimestamp))
    }

    /// True when nothing of the request was or will be stored.
    #[must_use]
    pub fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown { .. } | Self::Deadline)
    }

    /// When the same request may succeed, if that is known.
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

    /// Who must act: always the caller, as the partition has already handled its own failures.
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// There is no such offset.
    #[error("offset {offset} is outside the log [{start}, {end})")]
    OutOfRange {
        /// The offset asked for.
        offset: Offset,
        /// The log's oldest offset.
        start: Offset,
        /// The log's high watermark.
        end: Offset,
    },
    /// Stored bytes fail their checksum, or cannot be decoded.
    #[error("{message}")]
    Corrupt {
        /// Which bytes.
        message: String,
    },
    /// The partition cannot be read now.
    #[error("{message}")]
    Unavailable {
        /// Why.
        message: String,
        /// When to try again.
        retry_after: Duration,
    },
    /// This node has no replica.
    #[error("{message}")]
    Elsewhere {
        /// Which nodes have one.
        message: String,
    },
    /// The disk could not be read.
    #[error("{message}")]
    Io {
        /// The error.
        message: String,
    },
}

impl ReadError {
    /// Who must act: always the caller, as the partition has already handled its own failures.
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}
