//! The errors from calling an actor, and from commands to the supervision tree. They tell a caller whether its message
//! may have had an effect. A message that is rejected with [`Refused`] had no effect.

use super::ActorPath;
use duramen_model::{Disposition, Timestamp};
use std::fmt;
use std::time::Duration;

/// The limit that an overloaded actor has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// The number of requests in progress.
    Messages,
    /// The total size in bytes of the requests in progress.
    Bytes,
    /// The capacity of the mailbox.
    Mailbox,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Messages => "requests",
            Self::Bytes => "bytes",
            Self::Mailbox => "messages",
        })
    }
}

/// The reason why a message was not delivered. The message had no effect, so the caller may safely retry it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The actor is restarting.
    #[error("{path} is restarting; nothing was done, try again in {retry_after:?}")]
    Restarting {
        /// The receiver of the message.
        path: ActorPath,
        /// The suggested delay before a retry. The retry is not guaranteed to succeed.
        retry_after: Duration,
    },
    /// The actor has too many requests in progress.
    #[error(
        "{path} is overloaded: too many {what} in progress; nothing was done, slow down and try \
         again in {retry_after:?}"
    )]
    Overloaded {
        /// The receiver of the message.
        path: ActorPath,
        /// The suggested delay before a retry. The retry is not guaranteed to succeed.
        retry_after: Duration,
        /// The limit reached.
        what: Load,
    },
    /// The actor has stopped and will not be restarted.
    #[error("{path} is stopped; nothing was done")]
    Stopped {
        /// The receiver of the message.
        path: ActorPath,
    },
    /// The actor is quarantined until an operator releases it.
    #[error(
        "{path} is quarantined: {reason}; nothing was done; fix the cause, then run \
         `duramen actor release {path}`"
    )]
    Quarantined {
        /// The receiver of the message.
        path: ActorPath,
        /// The reason for the quarantine.
        reason: String,
        /// The time at which the quarantine began.
        since: Timestamp,
    },
}

impl Refused {
    /// Returns the path of the actor to which the message was addressed.
    pub fn path(&self) -> &ActorPath {
        match self {
            Self::Restarting { path, .. }
            | Self::Overloaded { path, .. }
            | Self::Stopped { path }
            | Self::Quarantined { path, .. } => path,
        }
    }

    /// Returns the suggested delay before a retry, or `None` if waiting does not help.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Restarting { retry_after, .. } | Self::Overloaded { retry_after, .. } => {
                Some(*retry_after)
            }
            Self::Stopped { .. } | Self::Quarantined { .. } => None,
        }
    }

    /// Returns how to handle this error. It is always reported to the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// The reason that a request got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// The request was not delivered.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The request was delivered, but the actor died or dropped it before replying.
    #[error("{path} died before it responded; the outcome is unknown, check it before retrying")]
    Died {
        /// The receiver of the message.
        path: ActorPath,
    },
    /// The request was delivered, but the actor did not reply in time.
    #[error("{path} did not respond within {after:?}; the outcome is unknown")]
    Deadline {
        /// The receiver of the message.
        path: ActorPath,
        /// The timeout that expired.
        after: Duration,
    },
}

impl AskError {
    /// Returns whether the request is certain to have had no effect.
    pub fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Returns how to handle this error. It is always reported to the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// The reason why the supervision tree rejected an operator's command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// No actor or supervisor exists at this path.
    #[error("there is no {path} in the tree; `duramen ps` lists all actors")]
    Unknown {
        /// The requested path.
        path: ActorPath,
    },
    /// A child with this name already exists.
    #[error("{path} already exists; remove it first")]
    Exists {
        /// The requested path.
        path: ActorPath,
    },
    /// The command is not allowed in the current state.
    #[error("{path} is {state}: cannot {verb} it")]
    NotNow {
        /// The requested path.
        path: ActorPath,
        /// The command.
        verb: &'static str,
        /// The current state.
        state: String,
    },
    /// The tree has stopped.
    #[error("the supervision tree has stopped")]
    Ended,
}

impl TreeError {
    /// Returns how to handle this error. It is always reported to the caller.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// A failure that the root supervisor gave up on. The process then exits with a dedicated exit code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} failed, and its supervisors could not recover it: {reason}")]
pub struct Escalation {
    /// The child whose exit caused the escalation.
    pub path: ActorPath,
    /// The reason for the child's exit.
    pub reason: String,
}
