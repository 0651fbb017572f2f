//! The state of the tree at a moment, and its events.

use super::{ActorPath, ExitReason};
use duramen_model::Timestamp;
use std::fmt;
use std::time::Duration;

/// The state of an actor or a supervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// Not running yet.
    Starting,
    /// Running.
    Running,
    /// Stopping.
    Stopping,
    /// Waiting for a restart.
    Restarting {
        /// The earliest time of the restart (monotonic time).
        until: Duration,
    },
    /// Quarantined until it is released.
    Quarantined {
        /// Why.
        reason: String,
        /// Since when.
        since: Timestamp,
    },
    /// Ended, and not restarted by itself.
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

/// What a path in the tree belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Has children.
    Supervisor,
    /// Does the work.
    Actor,
}

/// An actor or supervisor and all below it, at a moment.
#[derive(Debug, Clone, PartialEq)]
pub struct TreeStatus {
    /// Its path.
    pub path: ActorPath,
    /// Supervisor or actor.
    pub kind: Kind,
    /// Its state.
    pub state: State,
    /// Its newest generation.
    pub generation: u64,
    /// How often it was restarted.
    pub restarts: u64,
    /// How its last instance ended.
    pub last_exit: Option<ExitReason>,
    /// How long the present instance has run.
    pub uptime: Option<Duration>,
    /// Admitted requests that are not yet answered.
    pub in_flight: usize,
    /// Messages rejected so far.
    pub refused: u64,
    /// The children, in the order of their start.
    pub children: Vec<TreeStatus>,
}

impl TreeStatus {
    /// Finds a path at or below this one.
    pub fn find(&self, path: &ActorPath) -> Option<&Self> {
        if self.path == *path {
            return Some(self);
        }
        self.children.iter().find_map(|child| child.find(path))
    }

    /// Counts everything at and below this path.
    pub fn len(&self) -> usize {
        1 + self.children.iter().map(Self::len).sum::<usize>()
    }

    /// Never: a status includes at least itself.
    pub fn is_empty(&self) -> bool {
        false
    }
}

/// The kind of an [`Event`].
#[derive(Debug, Clone, PartialEq)]
pub enum EventKind {
    /// It runs: its factory has returned, or all children of a supervisor were started.
    Started,
    /// It ended.
    Exited {
        /// How.
        reason: ExitReason,
    },
    /// It waits for a restart.
    Restarting {
        /// Until when at least (monotonic time).
        until: Duration,
    },
    /// A supervisor gave up and leaves the decision to its parent.
    Escalated {
        /// The exit that was one too many.
        reason: String,
    },
    /// It was quarantined.
    Quarantined {
        /// Why.
        reason: String,
    },
    /// A hung thread was abandoned, with this actor on it.
    Abandoned,
    /// It was released from quarantine.
    Released,
}

/// An event in the tree.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// The actor or supervisor.
    pub path: ActorPath,
    /// Its generation.
    pub generation: u64,
    /// When (monotonic time).
    pub at: Duration,
    /// What happened.
    pub kind: EventKind,
}
