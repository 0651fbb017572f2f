//! The policy's answers: what to do, and the states of the children.

use crate::ExitReason;
use std::collections::BTreeSet;
use std::time::Duration;

/// Identifies a child of a supervisor. Greater ids were added later.
pub type ChildId = u64;

/// What the tree is to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    /// Start a child.
    Start {
        /// The child.
        child: ChildId,
        /// Its new generation.
        generation: u64,
    },
    /// Stop a child; [`super::Policy::exited`] is called when it has ended.
    Stop {
        /// The child.
        child: ChildId,
    },
    /// Call [`super::Policy::wake`] at this time, when a crashed child's wait is over.
    ArmTimer {
        /// The crashed child.
        child: ChildId,
        /// When (monotonic time).
        until: Duration,
    },
    /// A child, or with `None` this whole supervisor, is quarantined from now on.
    Quarantine {
        /// The child.
        child: Option<ChildId>,
        /// Why.
        reason: String,
    },
    /// All children were started once.
    Up,
    /// All children have ended, as requested.
    Done,
    /// All children have ended, because this supervisor gives up.
    Escalate {
        /// The child whose exit was one too many.
        child: ChildId,
        /// Its exit.
        reason: ExitReason,
    },
    /// A child that should be removed has ended.
    Removed {
        /// The child.
        child: ChildId,
    },
}

/// The state of a child, as callers should see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum View {
    /// Not started before.
    Starting,
    /// Running.
    Running,
    /// Stopping for good.
    Stopping,
    /// Waiting for a restart, at `until` at the earliest.
    Restarting {
        /// Monotonic time.
        until: Duration,
    },
    /// Quarantined.
    Quarantined {
        /// Why.
        reason: String,
    },
    /// Ended.
    Stopped,
}

/// The children whose [`View`] may have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// Any child.
    All,
    /// Only these.
    These(BTreeSet<ChildId>),
}
