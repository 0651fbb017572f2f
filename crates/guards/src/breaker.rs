//! A circuit breaker. After several consecutive failures, calls fail immediately until a few probe calls, admitted one
//! at a time, have succeeded. [`CircuitBreaker`] is the pure state machine. [`Breaker`] wraps it for use by several
//! threads, and reports its transitions.

use duramen_model::Clock;
use parking_lot::{Mutex, MutexGuard};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The thresholds at which a breaker opens and closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BreakerOptions {
    /// The number of consecutive failures that opens the breaker. Default: 5.
    pub failures_max: u32,
    /// The time that the breaker stays open before it admits a probe call. Default: 30 s.
    pub open_for: Duration,
    /// The number of consecutive successful probe calls that closes the breaker. Default: 2.
    pub successes_to_close: u32,
}

impl Default for BreakerOptions {
    fn default() -> Self {
        Self { failures_max: 5, open_for: Duration::from_secs(30), successes_to_close: 2 }
    }
}

/// The state of a circuit breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerState {
    /// All calls are admitted.
    Closed,
    /// All calls are rejected.
    Open,
    /// One probe call at a time is admitted.
    HalfOpen,
}

impl fmt::Display for BreakerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closed => "closed",
            Self::Open => "open",
            Self::HalfOpen => "half-open",
        })
    }
}

/// The error for a call that the circuit breaker rejected without sending it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the circuit breaker is open after consecutive failures; try again in {retry_after:?}")]
pub struct BreakerOpen {
    /// The time until a call may be admitted. It is zero if the breaker is only waiting for a probe call to complete.
    pub retry_after: Duration,
}

/// A state change, as the old and the new state.
pub type Transition = (BreakerState, BreakerState);

/// A token for a call that the breaker admitted. The call's result is ignored if the breaker has changed state in the
/// meantime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    since_transition: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BreakerStateWithCounters {
    Closed { failures: u32 },
    Open { until: Duration },
    HalfOpen { successes: u32, is_probing: bool },
}

/// The breaker's state machine. All times must come from one monotonic clock.
#[derive(Debug, Clone)]
pub struct CircuitBreaker {
    options: BreakerOptions,
    mode: BreakerStateWithCounters,
    transition_count: u64,
}

impl CircuitBreaker {
    /// Creates a closed breaker.
    pub const fn new(options: BreakerOptions) -> Self {
        Self {
            options,
            mode: BreakerStateWithCounters::Closed { failures: 0 },
            transition_count: 0,
        }
    }

    /// Returns the current state. An open breaker stays open until a probe call is admitted.
    pub const fn state(&self) -> BreakerState {
        match self.mode {
            BreakerStateWithCounters::Closed { .. } => BreakerState::Closed,
            BreakerStateWithCounters::Open { .. } => BreakerState::Open,
            BreakerStateWithCounters::HalfOpen { .. } => BreakerState::HalfOpen,
        }
    }

    /// Admits or rejects a call. Also returns the breaker's state transition, if the call caused one.
    pub fn admit(&mut self, now: Duration) -> (Result<Admission, BreakerOpen>, Option<Transition>) {
        let mut transition = None;
        match &mut self.mode {
            BreakerStateWithCounters::Closed { .. } => {}
            BreakerStateWithCounters::Open { until } if now < *until => {
                return (Err(BreakerOpen { retry_after: *until - now }), None);
            }
            BreakerStateWithCounters::Open { .. } => {
                transition = self.transition_to(BreakerStateWithCounters::HalfOpen {
                    successes: 0,
                    is_probing: true,
                });
            }
            BreakerStateWithCounters::HalfOpen { is_probing: true, .. } => {
                return (Err(BreakerOpen { retry_after: Duration::ZERO }), None);
            }
            BreakerStateWithCounters::HalfOpen { is_probing: is_trying, .. } => *is_trying = true,
        }
        (Ok(Admission { since_transition: self.transition_count }), transition)
    }

    /// Records the success of an admitted call.
    pub fn succeeded(&mut self, call: Admission) -> Option<Transition> {
        if call.since_transition != self.transition_count {
            return None;
        }
        match &mut self.mode {
            BreakerStateWithCounters::Closed { failures } => *failures = 0,
            BreakerStateWithCounters::Open { .. } => {}
            BreakerStateWithCounters::HalfOpen { successes, is_probing: is_trying } => {
                *is_trying = false;
                *successes += 1;
                if *successes >= self.options.successes_to_close {
                    return self.transition_to(BreakerStateWithCounters::Closed { failures: 0 });
                }
            }
        }
        None
    }

    /// Records the failure of an admitted call.
    pub fn failed(&mut self, call: Admission, now: Duration) -> Option<Transition> {
        if call.since_transition != self.transition_count {
            return None;
        }
        let open = BreakerStateWithCounters::Open { until: now + self.options.open_for };
        match &mut self.mode {
            BreakerStateWithCounters::Closed { failures } => {
                *failures += 1;
                if *failures < self.options.failures_max { None } else { self.transition_to(open) }
            }
            BreakerStateWithCounters::Open { .. } => None,
            BreakerStateWithCounters::HalfOpen { .. } => self.transition_to(open),
        }
    }

    /// Records that the caller abandoned an admitted call, which counts as neither success nor failure.
    pub fn abandoned(&mut self, call: Admission) {
        if call.since_transition == self.transition_count
            && let BreakerStateWithCounters::HalfOpen { is_probing: is_trying, .. } = &mut self.mode
        {
            *is_trying = false;
        }
    }

    fn transition_to(&mut self, to: BreakerStateWithCounters) -> Option<Transition> {
        let from = self.state();
        self.mode = to;
        self.transition_count += 1;
        Some((from, self.state()))
    }
}

type StateChangeCallback = Box<dyn Fn(BreakerState, BreakerState) + Send + Sync>;

/// A thread-safe circuit breaker that reads the time from a clock. Clones share the same state.
#[derive(Clone)]
pub struct Breaker(Arc<CircuitBreakerInner>);

struct CircuitBreakerInner {
    breaker: Mutex<CircuitBreaker>,
    clock: Arc<dyn Clock>,
    on_change: Option<StateChangeCallback>,
}

impl fmt::Debug for Breaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Breaker({})", self.state())
    }
}

impl Breaker {
    /// Creates a closed breaker.
    pub fn new(options: BreakerOptions, clock: Arc<dyn Clock>) -> Self {
        Self::with(options, clock, None)
    }

    /// Creates a closed breaker that calls `on_change` with the old and the new state on each transition. The callback
    /// may query the breaker's state.
    pub fn on_change(
        options: BreakerOptions,
        clock: Arc<dyn Clock>,
        on_change: impl Fn(BreakerState, BreakerState) + Send + Sync + 'static,
    ) -> Self {
        Self::with(options, clock, Some(Box::new(on_change)))
    }

    fn with(
        options: BreakerOptions,
        clock: Arc<dyn Clock>,
        on_change: Option<StateChangeCallback>,
    ) -> Self {
        let breaker = Mutex::new(CircuitBreaker::new(options));
        Self(Arc::new(CircuitBreakerInner { breaker, clock, on_change }))
    }

    /// The current state.
    pub fn state(&self) -> BreakerState {
        self.breaker().state()
    }

    /// Requests a permit for one call. A dropped permit counts as neither success nor failure.
    ///
    /// # Errors
    /// [`BreakerOpen`].
    pub fn enter(&self) -> Result<Permit, BreakerOpen> {
        let (admitted, transition) = self.breaker().admit(self.0.clock.monotonic());
        self.notify(transition);
        admitted.map(|call| Permit { breaker: self.clone(), call: Some(call) })
    }

    fn breaker(&self) -> MutexGuard<'_, CircuitBreaker> {
        self.0.breaker.lock()
    }

    fn notify(&self, transition: Option<Transition>) {
        if let (Some((from, to)), Some(on_change)) = (transition, &self.0.on_change) {
            on_change(from, to);
        }
    }
}

/// Permission to make one call.
#[derive(Debug)]
pub struct Permit {
    breaker: Breaker,
    call: Option<Admission>,
}

impl Permit {
    /// Records that the call succeeded.
    pub fn succeeded(mut self) {
        if let Some(call) = self.call.take() {
            let transition = self.breaker.breaker().succeeded(call);
            self.breaker.notify(transition);
        }
    }

    /// Records that the call failed.
    pub fn failed(mut self) {
        if let Some(call) = self.call.take() {
            let now = self.breaker.0.clock.monotonic();
            let transition = self.breaker.breaker().failed(call, now);
            self.breaker.notify(transition);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            self.breaker.breaker().abandoned(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BreakerState::{Closed, HalfOpen, Open};
    use super::*;
    use duramen_model::{ManualClock, Timestamp};
    use proptest::prelude::*;

    const OPEN_FOR: Duration = Duration::from_secs(30);

    #[test]
    fn it_opens_after_five_failures_and_closes_after_two_trials_one_at_a_time() {
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let turns = Arc::new(Mutex::new(Vec::new()));
        let recorded = turns.clone();
        let breaker =
            Breaker::on_change(BreakerOptions::default(), clock.clone(), move |from, to| {
                recorded.lock().push((from, to));
            });
        for _ in 0..4 {
            breaker.enter().unwrap().failed();
        }
        breaker.enter().unwrap().succeeded();
        for _ in 0..5 {
            assert_eq!(breaker.state(), Closed);
            breaker.enter().unwrap().failed();
        }
        assert_eq!(breaker.enter().unwrap_err(), BreakerOpen { retry_after: OPEN_FOR });
        clock.advance(OPEN_FOR - Duration::from_millis(1));
        assert!(breaker.enter().is_err());

        clock.advance(Duration::from_millis(1));
        let trial = breaker.enter().unwrap();
        assert_eq!(breaker.state(), HalfOpen);
        assert!(breaker.enter().is_err(), "one at a time");
        drop(trial);
        breaker.enter().expect("a trial that was given up makes room").failed();
        assert!(breaker.enter().is_err(), "a failure opens it again");

        clock.advance(OPEN_FOR);
        breaker.enter().unwrap().succeeded();
        assert_eq!(breaker.state(), HalfOpen);
        breaker.enter().unwrap().succeeded();
        assert_eq!(breaker.state(), Closed);
        let half = [(Open, HalfOpen), (HalfOpen, Open), (Open, HalfOpen), (HalfOpen, Closed)];
        assert_eq!(*turns.lock(), [&[(Closed, Open)], &half[..]].concat());
    }

    #[test]
    fn a_call_from_before_does_not_judge_what_came_after() {
        let clock = Arc::new(ManualClock::at(Timestamp(0)));
        let options = BreakerOptions { failures_max: 1, ..BreakerOptions::default() };
        let breaker = Breaker::new(options, clock.clone());
        let slow = breaker.enter().unwrap();
        let slower = breaker.enter().unwrap();
        breaker.enter().unwrap().failed();
        clock.advance(OPEN_FOR);
        let trial = breaker.enter().unwrap();
        slow.failed();
        slower.succeeded();
        assert_eq!(breaker.state(), HalfOpen);
        assert!(breaker.enter().is_err(), "the trial is still under way");
        trial.succeeded();
        breaker.enter().unwrap().succeeded();
        assert_eq!(breaker.state(), Closed);
    }

    #[derive(Debug, Clone)]
    enum BreakerTestAction {
        Begin,
        End { which: usize, well: bool },
        Abandon { which: usize },
        Wait(u64),
    }

    fn step() -> impl Strategy<Value = BreakerTestAction> {
        prop_oneof![
            4 => Just(BreakerTestAction::Begin),
            4 => (any::<usize>(), any::<bool>()).prop_map(|(which, well)| BreakerTestAction::End { which, well }),
            1 => any::<usize>().prop_map(|which| BreakerTestAction::Abandon { which }),
            2 => (0u64..20).prop_map(BreakerTestAction::Wait),
        ]
    }

    proptest! {
        #[test]
        fn whatever_happens_it_lets_calls_through_only_as_its_state_allows(
            steps in proptest::collection::vec(step(), 1..200),
        ) {
            let mut breaker = CircuitBreaker::new(BreakerOptions {
                failures_max: 3, open_for: Duration::from_secs(10), successes_to_close: 2,
            });
            let mut now = Duration::ZERO;
            let mut opened_at = None;
            let mut calls = Vec::new();
            let mut trials = 0;
            for step in steps {
                let before = breaker.state();
                let turn = match step {
                    BreakerTestAction::Begin => {
                        let (admitted, turn) = breaker.admit(now);
                        if before == Open && let Some(at) = opened_at {
                            prop_assert_eq!(admitted.is_ok(), now >= at + Duration::from_secs(10));
                        }
                        if let Ok(call) = admitted {
                            calls.push(call);
                            if turn.is_some() { trials = 0; }
                            trials += usize::from(breaker.state() == HalfOpen);
                        }
                        prop_assert!(before != Closed || admitted.is_ok());
                        turn
                    }
                    BreakerTestAction::End { which, well } if !calls.is_empty() => {
                        let call = calls.swap_remove(which % calls.len());
                        let is_current = call.since_transition == breaker.transition_count;
                        let turn =
                            if well { breaker.succeeded(call) } else { breaker.failed(call, now) };
                        if is_current { trials = trials.saturating_sub(1); }
                        turn
                    }
                    BreakerTestAction::Abandon { which } if !calls.is_empty() => {
                        let call = calls.swap_remove(which % calls.len());
                        if call.since_transition == breaker.transition_count { trials = trials.saturating_sub(1); }
                        breaker.abandoned(call);
                        None
                    }
                    BreakerTestAction::Wait(seconds) => { now += Duration::from_secs(seconds); None }
                    _ => None,
                };
                prop_assert!(breaker.state() != HalfOpen || trials <= 1, "one trial at a time");
                prop_assert_eq!(turn.map(|turn| turn.0), turn.map(|_| before));
                prop_assert_eq!(turn.is_some(), breaker.state() != before);
                if matches!(turn, Some((_, Open))) { opened_at = Some(now); }
            }
        }
    }
}
