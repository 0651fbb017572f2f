//! The policy's record of one child.

use super::decision::{ChildId, Decision};
use crate::spec::{Backoff, Restart};
use std::collections::VecDeque;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// Down, and to be started in its turn.
    Idle,
    Starting,
    Live,
    Stopping,
    /// Down after a crash.
    Waiting {
        until: Duration,
    },
    /// Down, and not to be started again.
    Finished,
}

impl State {
    /// Whether an instance runs, or may run.
    pub(super) fn is_active(self) -> bool {
        matches!(self, Self::Starting | Self::Live | Self::Stopping)
    }
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) restart: Restart,
    backoff: Backoff,
    pub(super) generation: u64,
    pub(super) state: State,
    /// Not started yet since its supervisor was.
    pub(super) fresh: bool,
    pub(super) removing: bool,
    /// Its supervisor escalates rather than quarantine it.
    pub(super) is_vital: bool,
    pub(super) quarantine: Option<String>,
    pub(super) started_at: Duration,
    /// Crashes in the window; used if they are counted for each child.
    pub(super) crashes: VecDeque<Duration>,
    /// Waits since the last window without a crash.
    waits: u32,
}

impl Record {
    pub(super) fn new(restart: Restart, backoff: Backoff, generation: u64) -> Self {
        Self {
            restart,
            backoff,
            generation,
            state: State::Idle,
            fresh: true,
            removing: false,
            is_vital: false,
            quarantine: None,
            started_at: Duration::ZERO,
            crashes: VecDeque::new(),
            waits: 0,
        }
    }

    /// Starts the next instance.
    pub(super) fn begin(&mut self, child: ChildId) -> Decision {
        self.generation += 1;
        self.state = State::Starting;
        Decision::Start { child, generation: self.generation }
    }

    /// Forgets past crashes; a child that is down may start again.
    pub(super) fn forgive(&mut self) {
        self.crashes.clear();
        self.waits = 0;
        if !self.state.is_active() {
            self.state = State::Idle;
            self.fresh = true;
        }
    }

    /// How long to stay down now: doubled each time, until there was a window without a crash.
    pub(super) fn next_wait(&mut self, chance: f64, calm: Duration, now: Duration) -> Duration {
        if now.saturating_sub(self.started_at) >= calm {
            self.waits = 0;
        }
        let doubled =
            self.backoff.min.saturating_mul(1u32.checked_shl(self.waits).unwrap_or(u32::MAX));
        self.waits = self.waits.saturating_add(1);
        let share = self.backoff.jitter.clamp(0.0, 1.0) * chance.clamp(0.0, 1.0);
        doubled.min(self.backoff.max).mul_f64(1.0 - share)
    }
}
