//! What a supervisor is working towards.

use super::decision::ChildId;
use crate::ExitReason;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Goal {
    /// Nothing runs, and nothing is to run.
    Down,
    /// All children that may run are to run.
    Up,
    /// All children are to stop, followed by this.
    Stop(After),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum After {
    Done,
    Escalate { child: ChildId, reason: ExitReason },
    Quarantine,
    StartAgain,
}

/// Children from `first` on are to stop, and to start again after `until`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Group {
    pub first: ChildId,
    pub until: Duration,
}
