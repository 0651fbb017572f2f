//! Detects a hung shard thread long before the watchdog replaces it, and raises the thread's hang signal.

use super::shard::Shard;
use super::slow_threads::{SlowThreadDetector, ThreadSamples};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A thread that is computing may use this many times the timeout in CPU time.
const BUSY_FACTOR: u32 = 2;

/// An empty task on a shard thread.
#[derive(Debug, Default)]
pub struct ShardProbe {
    /// When the probe was sent, or the thread was last seen to make progress.
    stalled_since: Duration,
    is_overdue: bool,
    /// The thread's count of actor polls at the last check.
    polls: u64,
    slow_thread: SlowThreadDetector,
    /// Like `stalled_since`, but computing or waiting for a CPU also counts as progress, however long it takes.
    blocked_since: Duration,
    runnable_thread: SlowThreadDetector,
}

impl ShardProbe {
    /// Returns whether the thread hangs. Sends the next probe once the last one has run.
    ///
    /// The signal is not raised for a thread that is only overloaded or short of CPU time, because its replies will come.
    pub fn check(&mut self, shard: &Shard, timeout: Duration, now: Duration) -> bool {
        self.is_overdue = false;
        let Some((thread, signal)) = shard.running() else { return false };
        let polls = shard.polls().load(Ordering::Acquire);
        if signal.begin_probe() {
            *self = Self { stalled_since: now, blocked_since: now, polls, ..Self::default() };
            thread.spawn_fn(move || signal.respond());
            return false;
        }
        let has_progressed = std::mem::replace(&mut self.polls, polls) != polls;
        if has_progressed {
            self.stalled_since = now;
            self.slow_thread = SlowThreadDetector::default();
        }
        let cpu_time_max = timeout * BUSY_FACTOR;
        let mut samples = ThreadSamples::default();
        let is_slow = self.slow_thread.check(shard, cpu_time_max, &mut samples);
        if self.runnable_thread.check(shard, Duration::MAX, &mut samples) || has_progressed {
            self.blocked_since = now;
        }
        let waited = now.saturating_sub(self.stalled_since);
        if waited >= timeout && !is_slow {
            signal.mark_hung();
        }
        self.is_overdue = !has_progressed && waited < timeout;
        signal.is_raised()
    }

    /// Returns for how long a thread that hangs has neither run nor waited for a CPU.
    pub fn blocked_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.blocked_since)
    }

    /// Returns whether the last check found the thread stalled, but not yet for the whole timeout.
    pub fn is_overdue(&self) -> bool {
        self.is_overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_still_polls_its_actors_does_not_hang_however_late_the_probe_is() {
        let _system = actix_rt::System::new();
        let shard = Shard::new("overloaded");
        let (_release, released) = std::sync::mpsc::channel::<()>();
        shard.current().1.spawn_fn(move || released.recv().unwrap_or_default());
        let mut probe = ShardProbe::default();
        for second in 0..10 {
            shard.polls().fetch_add(1, Ordering::Release);
            assert!(!probe.check(&shard, Duration::from_secs(1), Duration::from_secs(second)));
        }
    }
}
