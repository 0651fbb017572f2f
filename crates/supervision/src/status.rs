//! Snapshots of the tree's state, and the events that the tree emits.

use super::{ActorPath, ExitReason};
use duramen_model::Timestamp;
use std::fmt;
use std::time::Duration;

/// The state of an actor or a supervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The actor or supervisor is not running yet.
    Starting,
    /// The actor or supervisor is running.
    Running,
    /// The actor or supervisor is stopping.
    Stopping,
    /// Waiting for a restart.
    Restarting {
        /// The earliest time of the restart (monotonic time).
        until: Duration,
    },
    /// The actor or supervisor is out of service until it is released from quarantine.
    Quarantined {
        /// The reason for the quarantine.
        reason: String,
        /// The time at which the quarantine began.
        since: Timestamp,
    },
    /// The actor or supervisor has stopped, and will not be restarted automatically.
    Stopped,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting => f.write_str("starting"),
            Self::Running => f.write_str("running"),
            Self::Stopping => f.write_str("stopping"),
            Self::Restarting { .. } => f.write_str("restarting"),
            Self::Quarantined { reason, since } => write!(f, "quarantined since {since}: {reason}"),
            Self::Stopped => f.write_str("stopped"),
        }
    }
}

/// The kind of a tree member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A supervisor, which has children.
    Supervisor,
    /// An actor, which is a leaf of the tree.
    Actor,
}

/// A snapshot of an actor or supervisor and its descendants.
#[derive(Debug, Clone, PartialEq)]
pub struct TreeStatus {
    /// The path in the tree.
    pub path: ActorPath,
    /// Whether this is a supervisor or an actor.
    pub kind: Kind,
    /// The current state.
    pub state: State,
    /// The generation number of the member's newest instance. Each restart creates a new instance.
    pub generation: u64,
    /// The number of restarts so far.
    pub restarts: u64,
    /// The reason for the most recent exit.
    pub last_exit: Option<ExitReason>,
    /// The uptime of the current instance.
    pub uptime: Option<Duration>,
    /// The number of admitted requests that await a reply.
    pub in_flight: usize,
    /// The number of messages rejected so far.
    pub refused: u64,
    /// The children, in start order.
    pub children: Vec<TreeStatus>,
}

impl TreeStatus {
    /// Finds the status of the actor or supervisor at `path` within this subtree.
    pub fn find(&self, path: &ActorPath) -> Option<&Self> {
        if self.path == *path {
            return Some(self);
        }
        self.children.iter().find_map(|child| child.find(path))
    }

    /// Returns the number of members in this subtree, including its root.
    pub fn len(&self) -> usize {
        1 + self.children.iter().map(Self::len).sum::<usize>()
    }

    /// Always returns `false`, because a status includes at least itself.
    pub fn is_empty(&self) -> bool {
        false
    }
}

/// The kind of an [`Event`].
#[derive(Debug, Clone, PartialEq)]
pub enum EventKind {
    /// An actor's factory has returned, or all children of a supervisor have started.
    Started,
    /// The actor or supervisor exited.
    Exited {
        /// The reason for the exit.
        reason: ExitReason,
    },
    /// The actor or supervisor is waiting for a restart.
    Restarting {
        /// The earliest restart time, on the monotonic clock.
        until: Duration,
    },
    /// A supervisor gave up and leaves the decision to its parent.
    Escalated {
        /// A description of the exit that caused the escalation.
        reason: String,
    },
    /// The actor or supervisor was quarantined.
    Quarantined {
        /// The reason for the quarantine.
        reason: String,
    },
    /// A hung thread was abandoned, with this actor on it.
    Abandoned,
    /// The actor or supervisor was released from quarantine.
    Released,
}

/// A lifecycle event of an actor or supervisor, such as a start, an exit or a quarantine.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// The path of the actor or supervisor that the event concerns.
    pub path: ActorPath,
    /// The generation of the actor or supervisor.
    pub generation: u64,
    /// The time of the event, on the monotonic clock.
    pub at: Duration,
    /// The kind of event.
    pub kind: EventKind,
}
