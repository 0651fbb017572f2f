//! The state that a supervisor's restart policy keeps for one child.

use super::decision::{ChildId, SupervisorDecision};
use crate::spec::{Backoff, Restart};
use std::collections::VecDeque;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChildLifecycleState {
    /// The child is down and waits for its turn to start.
    Idle,
    Starting,
    Live,
    Stopping,
    /// The child is backing off after a crash.
    BackingOff {
        until: Duration,
    },
    /// The child is down and will not be restarted.
    Finished,
}

impl ChildLifecycleState {
    /// Returns whether an instance of the child is starting, running or still stopping.
    pub(super) fn is_active(self) -> bool {
        matches!(self, Self::Starting | Self::Live | Self::Stopping)
    }
}

#[derive(Debug)]
pub(super) struct SupervisedChildState {
    pub(super) restart: Restart,
    backoff: Backoff,
    pub(super) generation: u64,
    pub(super) state: ChildLifecycleState,
    /// Whether the child has yet to start for the first time since its supervisor started.
    pub(super) is_first_start: bool,
    pub(super) removing: bool,
    /// Whether the supervisor escalates instead of quarantining this child.
    pub(super) is_vital: bool,
    pub(super) quarantine: Option<String>,
    pub(super) started_at: Duration,
    /// The times of the child's recent crashes, which count towards the restart limit. It is used only if the
    /// supervisor applies that limit to each child separately.
    pub(super) crashes: VecDeque<Duration>,
    /// The number of times that the backoff delay has doubled since `next_backoff` last reset it.
    backoff_count: u32,
}

impl SupervisedChildState {
    pub(super) fn new(restart: Restart, backoff: Backoff, generation: u64) -> Self {
        Self {
            restart,
            backoff,
            generation,
            state: ChildLifecycleState::Idle,
            is_first_start: true,
            removing: false,
            is_vital: false,
            quarantine: None,
            started_at: Duration::ZERO,
            crashes: VecDeque::new(),
            backoff_count: 0,
        }
    }

    /// Starts the next instance.
    pub(super) fn begin(&mut self, child: ChildId) -> SupervisorDecision {
        self.generation += 1;
        self.state = ChildLifecycleState::Starting;
        SupervisorDecision::Start { child, generation: self.generation }
    }

    /// Clears the crash history, so that a child that is down may start again.
    pub(super) fn clear_crash_history(&mut self) {
        self.crashes.clear();
        self.backoff_count = 0;
        if !self.state.is_active() {
            self.state = ChildLifecycleState::Idle;
            self.is_first_start = true;
        }
    }

    /// Returns the delay before the child's next restart. The delay doubles each time, but is reset if the child ran
    /// for at least `reset_after` before it crashed.
    pub(super) fn next_backoff(
        &mut self,
        jitter_fraction: f64,
        reset_after: Duration,
        now: Duration,
    ) -> Duration {
        if now.saturating_sub(self.started_at) >= reset_after {
            self.backoff_count = 0;
        }
        let doubled = self
            .backoff
            .min
            .saturating_mul(1u32.checked_shl(self.backoff_count).unwrap_or(u32::MAX));
        self.backoff_count = self.backoff_count.saturating_add(1);
        let share = self.backoff.jitter.clamp(0.0, 1.0) * jitter_fraction.clamp(0.0, 1.0);
        doubled.min(self.backoff.max).mul_f64(1.0 - share)
    }
}
