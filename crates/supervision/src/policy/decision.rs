//! The output of a supervisor's restart policy: the actions that the tree must take, and the states of the children.

use crate::ExitReason;
use std::collections::BTreeSet;
use std::time::Duration;

/// Identifies a child of a supervisor. Ids increase in the order in which children are added.
pub type ChildId = u64;

/// An action that the tree must carry out.
#[derive(Debug, Clone, PartialEq)]
pub enum SupervisorDecision {
    /// Start a child.
    Start {
        /// The child to start.
        child: ChildId,
        /// The generation of the child's new instance.
        generation: u64,
    },
    /// Stop a child, and call [`super::Policy::exited`] once it has exited.
    Stop {
        /// The child to stop.
        child: ChildId,
    },
    /// Call [`super::Policy::wake`] when a crashed child's backoff expires.
    ArmTimer {
        /// The crashed child.
        child: ChildId,
        /// The monotonic time at which the backoff expires.
        until: Duration,
    },
    /// Quarantine a child or the whole supervisor.
    Quarantine {
        /// The child, or `None` for the whole supervisor.
        child: Option<ChildId>,
        /// The reason for the quarantine.
        reason: String,
    },
    /// Every child has been started once.
    Up,
    /// All children have stopped, as requested.
    Done,
    /// All children have stopped because this supervisor has given up.
    Escalate {
        /// The child whose exit caused the escalation.
        child: ChildId,
        /// The child's exit reason.
        reason: ExitReason,
    },
    /// A child that was marked for removal has exited.
    Removed {
        /// The child that was removed.
        child: ChildId,
    },
}

/// The state of a child, as callers should see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReportedChildState {
    /// The child is starting for the first time.
    Starting,
    /// The child is running.
    Running,
    /// The child is stopping and will not be restarted.
    Stopping,
    /// The child is waiting for a restart, which happens at `until` at the earliest.
    Restarting {
        /// The earliest restart time, on the monotonic clock.
        until: Duration,
    },
    /// The child is quarantined.
    Quarantined {
        /// The reason for the quarantine.
        reason: String,
    },
    /// The child has stopped.
    Stopped,
}

/// The children whose [`ReportedChildState`] may have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChildrenWithChangedState {
    /// Any child may have changed.
    All,
    /// Only the listed children may have changed.
    Only(BTreeSet<ChildId>),
}
