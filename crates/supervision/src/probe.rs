//! Detects a hung shard thread long before the watchdog replaces it, and raises the thread's hang signal.

use super::shard::Shard;
use super::slow_threads::{SlowThreadDetector, ThreadSamples};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A busy thread has this many times as long to respond as a sleeping one.
const BUSY_FACTOR: u32 = 2;

/// An empty task on a shard thread.
#[derive(Debug, Default)]
pub struct ShardProbe {
    sent_at: Duration,
    /// The thread's count of actor polls at the last check.
    polls: u64,
    slow_thread: SlowThreadDetector,
}

impl ShardProbe {
    /// Returns whether the thread is unresponsive. Sends the next probe once the last one has run.
    ///
    /// The signal is not raised for a thread that is only overloaded or short of CPU time, because its replies will come.
    pub fn check(&mut self, shard: &Shard, timeout: Duration, now: Duration) -> bool {
        let Some((thread, signal)) = shard.running() else { return false };
        let polls = shard.polls().load(Ordering::Acquire);
        if signal.begin_probe() {
            *self = Self { sent_at: now, polls, slow_thread: SlowThreadDetector::default() };
            thread.spawn_fn(move || signal.respond());
            return false;
        }
        let has_progressed = std::mem::replace(&mut self.polls, polls) != polls;
        if has_progressed {
            self.slow_thread = SlowThreadDetector::default();
        }
        let busy_timeout = timeout * BUSY_FACTOR;
        let is_slow = self.slow_thread.check(shard, busy_timeout, &mut ThreadSamples::default());
        let waited = now.saturating_sub(self.sent_at);
        if waited >= timeout && !has_progressed && !is_slow {
            signal.mark_hung();
        }
        signal.is_raised() || waited >= busy_timeout
    }
}
