//! A timer thread that all logs share. The async runtime's timers have only millisecond resolution. That is too coarse
//! for a raft actor's wait for more proposals, which lasts a millisecond at most.

use super::pool::IoPool;
use super::queue::LogJobQueue;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::{Duration, Instant};

/// The time for which the timer thread waits without any pending alarm before it exits.
const LINGER: Duration = Duration::from_millis(250);

/// Returns the real monotonic time, bypassing the node's clock. The pool's timers only schedule work, and must expire
/// even if a test has stopped the node's clock.
#[allow(clippy::disallowed_methods, reason = "threads wait in real time")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// The log, I/O pool or task that is notified when an alarm fires.
pub(super) enum TimerRecipient {
    Log(Weak<LogJobQueue>),
    Pool(Weak<IoPool>),
    Task(Waker),
}

/// The timer that all logs share. Its thread runs only while alarms are pending.
#[derive(Default)]
pub(super) struct SharedLogTimer {
    state: Mutex<LogTimerState>,
    changed: Condvar,
}

#[derive(Default)]
struct LogTimerState {
    /// The pending alarms. A log sets an alarm only if it has no earlier one, and a shard one for each round.
    alarms: BTreeMap<(Instant, u64), TimerRecipient>,
    count: u64,
    has_thread: bool,
    /// The time until which the timer thread sleeps, unless it is notified earlier.
    wakes_at: Option<Instant>,
    is_stopped: bool,
}

impl SharedLogTimer {
    /// Sets an alarm. If the timer thread cannot be started, the next call retries.
    pub fn set(self: &Arc<Self>, at: Instant, alarm: TimerRecipient) {
        let mut state = self.state.lock();
        state.count += 1;
        let key = (at, state.count);
        state.alarms.insert(key, alarm);
        if !state.has_thread {
            let timers = Arc::clone(self);
            let thread = std::thread::Builder::new().name("duramen-timer".into());
            state.has_thread = thread.spawn(move || timers.run()).is_ok();
        } else if state.wakes_at.take_if(|wakes_at| at < *wakes_at).is_some() {
            self.changed.notify_one();
        }
    }

    /// Stops the thread.
    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.changed.notify_one();
    }

    fn run(&self) {
        let mut state = self.state.lock();
        let mut has_lingered = false;
        while !(state.is_stopped || has_lingered && state.alarms.is_empty()) {
            let now = now();
            let next = state.alarms.keys().next().map(|(at, _)| *at);
            has_lingered = next.is_none();
            match next {
                Some(at) if at <= now => {
                    let alarm = state.alarms.pop_first().map(|(_, alarm)| alarm);
                    MutexGuard::unlocked(&mut state, || alarm.iter().for_each(|it| it.fire(at)));
                }
                _ => {
                    let until = next.unwrap_or(now + LINGER);
                    state.wakes_at = Some(until);
                    self.changed.wait_until(&mut state, until);
                    state.wakes_at = None;
                }
            }
        }
        state.has_thread = false;
    }
}

impl TimerRecipient {
    fn fire(&self, at: Instant) {
        match self {
            Self::Log(queue) => queue.upgrade().into_iter().for_each(|queue| queue.alarm(at)),
            Self::Pool(pool) => pool.upgrade().into_iter().for_each(|pool| pool.alarm()),
            Self::Task(waker) => waker.wake_by_ref(),
        }
    }
}
