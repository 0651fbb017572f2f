//! The target state of a supervisor.

use super::decision::ChildId;
use crate::ExitReason;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum SupervisorTargetState {
    /// Nothing is running, and nothing should be started.
    Down,
    /// Every child that is allowed to run should be running.
    Up,
    /// All children should stop, after which the given action follows.
    Stop(AfterStopAction),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum AfterStopAction {
    Done,
    Escalate { child: ChildId, reason: ExitReason },
    Quarantine,
    StartAgain,
}

/// A restart of several children together. The child `first` and all later children are stopped, and are started again
/// after the time `until`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct PendingChildrenRestart {
    pub first: ChildId,
    pub until: Duration,
}
