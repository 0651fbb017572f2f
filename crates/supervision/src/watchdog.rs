//! Detects hung actors from their progress counters. The control thread checks the actors, and a dedicated thread
//! checks the control thread.
//!
//! Each actor is pinged periodically. A late reply does not prove a hang, because the ping waits behind the messages of
//! all actors on that thread. An actor counts as hung only if it has neither replied nor finished a request for
//! `hang_after`, and one of the following holds:
//!
//! - It has been inside a single call all that time.
//! - It was polled but could not reply, because it is waiting for itself.
//! - Its whole thread made no progress.
//!
//! Even then, a thread is kept if `slow_threads.rs` finds that it is only slow.

use super::instance::ActorLivenessCounters;
use super::shard::Shard;
use super::slow_threads::{SlowThreadDetector, ThreadSamples};
use slog::Logger;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The number of checks without progress before an actor counts as hung. Elapsed time alone proves nothing, because the
/// watchdog itself may have been delayed.
pub(super) const CHECKS_UNTIL_HUNG: u32 = 4;

/// An idle actor is pinged only once in this many watchdog checks. That is enough because an idle actor can hang only
/// if its thread is blocked. The other actors on that thread are pinged in different checks, and reveal that too.
const IDLE_CHECKS: u64 = 8;
/// The number of polls that an actor's task needs to reply to a ping.
const PING_POLLS: u64 = 2;

/// A snapshot of an actor's progress counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ActorProgressSnapshot {
    /// The number of the last ping that the actor replied to.
    pub(super) last_acked_ping: u64,
    /// The number of finished requests and progress reports.
    pub(super) finished: u64,
    /// The number of times the actor's task was polled.
    pub(super) polls: u64,
    /// The number of messages that the actor has handled in its host's task. Pings do not go through that.
    pub(super) hosted_calls: u64,
    /// Whether the actor's code is running right now.
    pub(super) in_poll: bool,
    /// The number of times any supervised task was polled on the actor's thread.
    pub(super) thread_polls: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WatchdogDecision {
    /// Send the next ping, with this number.
    Ping(u64),
    Wait,
    /// The actor makes no progress, but its thread still runs other tasks, so aborting the actor is enough.
    Stuck(Duration),
    /// The actor's thread is blocked.
    Hung(Duration),
}

/// Tracks how long a value that should keep changing has stayed the same.
#[derive(Debug)]
struct UnchangedValueTimer<T> {
    value: Option<T>,
    since: Duration,
    checks: u32,
}

impl<T: PartialEq> UnchangedValueTimer<T> {
    const UNSEEN: Self = Self { value: None, since: Duration::ZERO, checks: 0 };

    /// Returns for how long, and over how many checks, the value has not changed.
    fn check(&mut self, value: T, now: Duration) -> (Duration, u32) {
        if self.value.as_ref() == Some(&value) {
            self.checks += 1;
        } else {
            *self = Self { value: Some(value), since: now, checks: 0 };
        }
        (now.saturating_sub(self.since), self.checks)
    }
}

/// Detects whether one running instance of an actor has hung.
#[derive(Debug)]
pub(super) struct ActorWatchdog {
    hang_after: Duration,
    last_sent_ping: u64,
    polls_at_last_ping: u64,
    /// A counter of checks. When it reaches `IDLE_CHECKS`, the actor is pinged even if it is idle.
    idle_checks: u64,
    reply_staleness: UnchangedValueTimer<(u64, u64)>,
    call_staleness: UnchangedValueTimer<(bool, u64)>,
    thread_staleness: UnchangedValueTimer<u64>,
    thread_since_ping: SlowThreadDetector,
    thread_since_abort: SlowThreadDetector,
}

impl ActorWatchdog {
    /// Creates the watchdog for one instance. `id` staggers the pings of idle actors across checks.
    pub(super) fn new(hang_after: Duration, id: u64) -> Self {
        Self {
            hang_after,
            last_sent_ping: 0,
            polls_at_last_ping: 0,
            idle_checks: id % IDLE_CHECKS,
            reply_staleness: UnchangedValueTimer::UNSEEN,
            call_staleness: UnchangedValueTimer::UNSEEN,
            thread_staleness: UnchangedValueTimer::UNSEEN,
            thread_since_ping: SlowThreadDetector::default(),
            thread_since_abort: SlowThreadDetector::default(),
        }
    }

    pub(super) fn interval(&self) -> Duration {
        (self.hang_after / CHECKS_UNTIL_HUNG).max(Duration::from_millis(1))
    }

    /// Returns whether the reply to a ping is late on a thread that is only slow. Call this after each check.
    pub(super) fn is_slow_to_reply(&mut self, shard: &Shard, samples: &mut ThreadSamples) -> bool {
        let UnchangedValueTimer { value, checks, .. } = self.reply_staleness;
        let is_late = checks > 0 && value.is_some_and(|(acked, _)| acked < self.last_sent_ping);
        if !is_late {
            self.thread_since_ping = SlowThreadDetector::default();
            return false;
        }
        self.thread_since_ping.check(shard, self.hang_after, samples)
    }

    /// Returns whether the thread of an actor that should have stopped is only slow.
    pub(super) fn is_slow_to_stop(&mut self, shard: &Shard, samples: &mut ThreadSamples) -> bool {
        self.thread_since_abort.check(shard, self.hang_after, samples)
    }

    pub(super) fn check(
        &mut self,
        snapshot: ActorProgressSnapshot,
        now: Duration,
    ) -> WatchdogDecision {
        let reply = self.reply_staleness.check((snapshot.last_acked_ping, snapshot.finished), now);
        let calls = snapshot.polls + snapshot.hosted_calls;
        let call = self.call_staleness.check((snapshot.in_poll, calls), now);
        let thread = self.thread_staleness.check(snapshot.thread_polls, now);
        if snapshot.last_acked_ping >= self.last_sent_ping {
            let polls = snapshot.polls.saturating_sub(self.polls_at_last_ping);
            let is_idle = self.last_sent_ping > 0 && !snapshot.in_poll && polls <= PING_POLLS;
            self.idle_checks += 1;
            if is_idle && self.idle_checks < IDLE_CHECKS {
                return WatchdogDecision::Wait;
            }
            self.idle_checks %= IDLE_CHECKS;
            self.last_sent_ping = snapshot.last_acked_ping + 1;
            self.polls_at_last_ping = snapshot.polls;
            // The reply timeout starts now, even if the last ping was long ago.
            self.reply_staleness = UnchangedValueTimer {
                since: now,
                checks: 0,
                value: self.reply_staleness.value.take(),
            };
            return WatchdogDecision::Ping(self.last_sent_ping);
        }
        let too_long = |(still, checks): (Duration, u32)| {
            checks >= CHECKS_UNTIL_HUNG && still >= self.hang_after
        };
        if !too_long(reply) {
            WatchdogDecision::Wait
        } else if (snapshot.in_poll && too_long(call)) || too_long(thread) {
            WatchdogDecision::Hung(reply.0)
        } else if !snapshot.in_poll && snapshot.polls > self.polls_at_last_ping {
            WatchdogDecision::Stuck(reply.0)
        } else {
            // Other actors keep the thread busy. If one of them hangs, that actor's own watchdog detects the hang.
            WatchdogDecision::Wait
        }
    }
}

impl ActorProgressSnapshot {
    pub(super) fn take(progress: &ActorLivenessCounters, finished: u64) -> Self {
        Self {
            last_acked_ping: progress.last_acked_ping.load(Ordering::Acquire),
            finished,
            polls: progress.polls.load(Ordering::Acquire),
            hosted_calls: progress.hosted_calls.load(Ordering::Acquire),
            in_poll: progress.in_poll.load(Ordering::Acquire),
            thread_polls: progress.thread_polls.load(Ordering::Acquire),
        }
    }
}

/// The maximum time without a heartbeat before the control thread is reported as hung.
const CONTROL_SILENT_MAX: Duration = Duration::from_secs(10);

/// The interval between the control thread's heartbeats.
pub(super) const CONTROL_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Detects a hang of the control thread, from a dedicated thread. It can only log the hang, because the supervisors run
/// on the control thread themselves. To recover, a process manager has to restart the process.
pub(super) struct ControlThreadWatchdog {
    beats: Arc<AtomicU64>,
    /// The sender whose drop stops the watchdog thread.
    _end: SyncSender<()>,
}

impl ControlThreadWatchdog {
    pub(super) fn start(logger: Logger) -> Self {
        let beats = Arc::new(AtomicU64::new(0));
        let (end, ended) = sync_channel::<()>(0);
        let seen = Arc::clone(&beats);
        // If the thread cannot be spawned, the node runs without this check.
        drop(std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
            let mut last = 0;
            while ended.recv_timeout(CONTROL_SILENT_MAX) == Err(RecvTimeoutError::Timeout) {
                let beats = seen.load(Ordering::Acquire);
                if beats == last {
                    slog::crit!(logger, "the control thread hangs; health checks and restarts wait";
                        "silent_ms_min" => CONTROL_SILENT_MAX.as_millis());
                }
                last = beats;
            }
        }));
        Self { beats, _end: end }
    }

    /// Returns a weak reference that stays alive as long as the watchdog thread runs.
    pub(super) fn trace(&self) -> Weak<AtomicU64> {
        Arc::downgrade(&self.beats)
    }

    pub(super) fn beat(&self) {
        self.beats.fetch_add(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: ActorProgressSnapshot = ActorProgressSnapshot {
        last_acked_ping: 0,
        finished: 0,
        polls: 10,
        hosted_calls: 0,
        in_poll: false,
        thread_polls: 50,
    };

    /// Passes the same progress snapshot to a watchdog at each check interval, and returns the decision that follows
    /// the hang timeout.
    fn judge(snapshot: ActorProgressSnapshot) -> WatchdogDecision {
        let mut watch = ActorWatchdog::new(SILENT, 0);
        assert_eq!(watch.check(WELL, Duration::ZERO), WatchdogDecision::Ping(1));
        for check in 1..=CHECKS_UNTIL_HUNG {
            let verdict = watch.check(snapshot, watch.interval() * check);
            assert!(
                check == CHECKS_UNTIL_HUNG || verdict == WatchdogDecision::Wait,
                "too early: {verdict:?}"
            );
        }
        watch.check(snapshot, watch.interval() * (CHECKS_UNTIL_HUNG + 1))
    }

    const SILENT: Duration = Duration::from_secs(4);
    const LONG: Duration = Duration::from_secs(5);

    #[test]
    fn an_instance_that_answers_a_ping_gets_the_next() {
        let mut watch = ActorWatchdog::new(SILENT, 0);
        for ping in 0..20 {
            let snapshot =
                ActorProgressSnapshot { last_acked_ping: ping, polls: 10 + 5 * ping, ..WELL };
            let now = watch.interval() * u32::try_from(ping).unwrap();
            assert_eq!(watch.check(snapshot, now), WatchdogDecision::Ping(ping + 1));
        }
    }

    #[test]
    fn an_idle_instance_is_pinged_now_and_then_and_its_neighbours_at_other_checks() {
        let mut asked = [0; IDLE_CHECKS as usize * 4];
        for id in 0..IDLE_CHECKS {
            let mut watch = ActorWatchdog::new(SILENT, id);
            let mut snapshot = WELL;
            for (check, asked) in (1..).zip(&mut asked) {
                if let WatchdogDecision::Ping(number) =
                    watch.check(snapshot, watch.interval() * check)
                {
                    snapshot.last_acked_ping = number;
                    snapshot.polls += 1;
                    *asked += 1;
                }
            }
        }
        assert_eq!(asked[0], IDLE_CHECKS, "each is asked as it begins");
        let settled = &asked[IDLE_CHECKS as usize..];
        assert!(settled.iter().all(|count| *count == 1), "{asked:?}");
    }

    #[test]
    fn an_instance_that_stays_in_one_call_is_hung() {
        let inside = ActorProgressSnapshot { in_poll: true, polls: 11, thread_polls: 51, ..WELL };
        assert_eq!(judge(inside), WatchdogDecision::Hung(LONG));
    }

    #[test]
    fn a_thread_without_progress_is_hung_whichever_task_blocks_it() {
        assert_eq!(judge(WELL), WatchdogDecision::Hung(LONG));
    }

    #[test]
    fn an_instance_that_runs_but_cannot_answer_is_stuck_and_its_thread_is_not() {
        let mut watch = ActorWatchdog::new(SILENT, 0);
        watch.check(WELL, Duration::ZERO);
        let verdicts: Vec<_> = (1..=5)
            .map(|check| {
                let polls = WELL.polls + u64::from(check);
                let snapshot = ActorProgressSnapshot { polls, thread_polls: polls + 40, ..WELL };
                watch.check(snapshot, watch.interval() * check)
            })
            .collect();
        assert_eq!(verdicts[4], WatchdogDecision::Stuck(LONG), "{verdicts:?}");
    }

    #[test]
    fn an_instance_starved_by_its_neighbours_is_not_blamed() {
        let mut watch = ActorWatchdog::new(SILENT, 0);
        watch.check(WELL, Duration::ZERO);
        for check in 1..40 {
            let snapshot = ActorProgressSnapshot { thread_polls: 50 + u64::from(check), ..WELL };
            assert_eq!(watch.check(snapshot, watch.interval() * check), WatchdogDecision::Wait);
        }
    }

    #[test]
    fn a_flooded_instance_that_finishes_requests_is_not_hung() {
        let mut watch = ActorWatchdog::new(SILENT, 0);
        watch.check(WELL, Duration::ZERO);
        for check in 1..40 {
            let finished = u64::from(check);
            let busy = ActorProgressSnapshot { finished, in_poll: true, polls: 11, ..WELL };
            assert_eq!(watch.check(busy, watch.interval() * check), WatchdogDecision::Wait);
        }
    }

    #[test]
    fn a_watchdog_that_was_delayed_itself_reports_no_hang_at_once() {
        let mut watch = ActorWatchdog::new(SILENT, 0);
        watch.check(WELL, Duration::ZERO);
        assert_eq!(watch.check(WELL, SILENT * 100), WatchdogDecision::Wait);
        let well_again = ActorProgressSnapshot { last_acked_ping: 1, polls: 20, ..WELL };
        assert_eq!(watch.check(well_again, SILENT * 101), WatchdogDecision::Ping(2));
    }
}
