//! Errors for callers and operators. A caller must know whether its
//! message may have had an effect: after [`Refused`] it had none.

use super::ActorPath;
use duramen_model::{Disposition, Timestamp};
use std::fmt;
use std::time::Duration;

/// The limit that an overloaded actor has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// The number of requests in progress.
    Messages,
    /// The bytes of requests in progress.
    Bytes,
    /// The mailbox.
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

/// The message was not delivered and had no effect. The caller may retry where that helps.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The actor is restarting.
    #[error("{path} is restarting; nothing was done, try again in {retry_after:?}")]
    Restarting {
        /// The receiver of the message.
        path: ActorPath,
        /// A hint, not a promise.
        retry_after: Duration,
    },
    /// The actor has too many requests in progress.
    #[error(
        "{path} is overloaded: too many {what} under way; nothing was done, slow down and try \
         again in {retry_after:?}"
    )]
    Overloaded {
        /// The receiver of the message.
        path: ActorPath,
        /// A hint, not a promise.
        retry_after: Duration,
        /// The limit reached.
        what: Load,
    },
    /// The actor has ended and will not come back.
    #[error("{path} is stopped; nothing was done")]
    Stopped {
        /// The receiver of the message.
        path: ActorPath,
    },
    /// The actor is quarantined until an operator releases it.
    #[error(
        "{path} is quarantined: {reason}; nothing was done; mend the cause, then \
         `duramen actor release {path}`"
    )]
    Quarantined {
        /// The receiver of the message.
        path: ActorPath,
        /// Why it was quarantined.
        reason: String,
        /// When it was quarantined.
        since: Timestamp,
    },
}

impl Refused {
    /// The receiver of the message.
    pub fn path(&self) -> &ActorPath {
        match self {
            Self::Restarting { path, .. }
            | Self::Overloaded { path, .. }
            | Self::Stopped { path }
            | Self::Quarantined { path, .. } => path,
        }
    }

    /// When a retry may succeed; `None` if waiting does not help.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Restarting { retry_after, .. } | Self::Overloaded { retry_after, .. } => {
                Some(*retry_after)
            }
            Self::Stopped { .. } | Self::Quarantined { .. } => None,
        }
    }

    /// Who must act.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// Not delivered.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// Delivered, and the actor died, or dropped the request, before it answered.
    #[error("{path} died before it answered; the outcome is unknown, look before trying again")]
    Died {
        /// The receiver of the message.
        path: ActorPath,
    },
    /// Delivered, and not answered in time.
    #[error("{path} did not answer within {after:?}; the outcome is unknown")]
    Deadline {
        /// The receiver of the message.
        path: ActorPath,
        /// The time limit.
        after: Duration,
    },
}

impl AskError {
    /// Whether the request certainly had no effect.
    pub fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Who must act.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// Why the tree rejects an operator's command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// There is nothing at this path.
    #[error("there is no {path} in the tree; `duramen ps` lists what there is")]
    Unknown {
        /// The path asked for.
        path: ActorPath,
    },
    /// The name is taken.
    #[error("{path} exists already; remove it first")]
    Exists {
        /// The path asked for.
        path: ActorPath,
    },
    /// The command is not possible in the present state.
    #[error("{path} is {state}: cannot {verb} it")]
    NotNow {
        /// The path asked for.
        path: ActorPath,
        /// The command.
        verb: &'static str,
        /// The present state.
        state: String,
    },
    /// The tree has ended.
    #[error("the tree has ended")]
    Ended,
}

impl TreeError {
    /// Who must act.
    pub fn disposition(&self) -> Disposition {
        Disposition::TellCaller
    }
}

/// The root supervisor gave up: the process ends with an exit code of its own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} failed beyond what its supervisors put up with: {reason}")]
pub struct Escalation {
    /// The child whose exit was one too many.
    pub path: ActorPath,
    /// Why it exited.
    pub reason: String,
}
