//! Tells a slow thread from a hung one, by the scheduler's view of it.
//!
//! Replacing a thread restarts all its actors, which is the worst response to a lack of CPU time. So a thread that is
//! running or waiting for a CPU is judged by the CPU time that it has used, and only a blocked thread by elapsed time.
//! Without procfs, every thread counts as blocked.

use super::shard::Shard;
use std::collections::BTreeMap;
use std::time::Duration;

/// The unit of CPU time in procfs.
const CLOCK_TICK_MS: u64 = 10;
/// The number of fields between a thread's state and its major page faults in procfs.
const FIELDS_BEFORE_MAJOR_FAULTS: usize = 8;
/// A shard's allowance of CPU time doubles with each abandoned thread, up to this many times. Otherwise a long
/// computation would be restarted forever.
const DOUBLINGS_MAX: u64 = 3;

/// The scheduler's view of a thread at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ThreadSample {
    /// Whether the thread is running or waiting for a CPU, which includes waiting for its cgroup's quota.
    is_runnable: bool,
    cpu_time: Duration,
    /// A thread that is short of memory may use hardly any CPU time between its page faults.
    major_faults: u64,
}

impl ThreadSample {
    #[allow(clippy::disallowed_methods, reason = "procfs, not a file of the log")]
    fn read(system_id: u32) -> Option<Self> {
        Self::parse(&std::fs::read_to_string(format!("/proc/self/task/{system_id}/stat")).ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        // The thread's name is in parentheses, and may contain any character.
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
        let is_runnable = fields.next()? == "R";
        let major_faults = fields.nth(FIELDS_BEFORE_MAJOR_FAULTS)?.parse().ok()?;
        let _faults_of_children = fields.next()?;
        let user_ticks: u64 = fields.next()?.parse().ok()?;
        let system_ticks: u64 = fields.next()?.parse().ok()?;
        let cpu_time = Duration::from_millis((user_ticks + system_ticks) * CLOCK_TICK_MS);
        Some(Self { is_runnable, cpu_time, major_faults })
    }
}

/// The samples of one round of checks. Thousands of actors may share a thread, which is read only once.
#[derive(Debug, Default)]
pub(super) struct ThreadSamples(BTreeMap<u32, Option<ThreadSample>>);

impl ThreadSamples {
    fn of(&mut self, shard: &Shard) -> Option<ThreadSample> {
        let id = shard.system_id()?;
        *self.0.entry(id).or_insert_with(|| ThreadSample::read(id))
    }
}

/// Follows the CPU time of a thread while one of its actors is overdue.
#[derive(Debug, Default)]
pub(super) struct SlowThreadDetector {
    first_cpu_time: Option<Duration>,
    last: Option<ThreadSample>,
}

impl SlowThreadDetector {
    /// Samples the shard's thread, and returns whether it is only slow.
    pub(super) fn check(
        &mut self,
        shard: &Shard,
        hang_after: Duration,
        samples: &mut ThreadSamples,
    ) -> bool {
        let cpu_time_max = hang_after.saturating_mul(1 << shard.abandoned().min(DOUBLINGS_MAX));
        samples.of(shard).is_some_and(|sample| self.observe(sample, cpu_time_max))
    }

    fn observe(&mut self, sample: ThreadSample, cpu_time_max: Duration) -> bool {
        let ThreadSample { is_runnable, cpu_time, major_faults } = sample;
        let used = cpu_time.saturating_sub(*self.first_cpu_time.get_or_insert(cpu_time));
        let has_run = self
            .last
            .replace(sample)
            .is_some_and(|last| last.cpu_time < cpu_time || last.major_faults < major_faults);
        (is_runnable || has_run) && used < cpu_time_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(is_runnable: bool, cpu_seconds: u64) -> ThreadSample {
        ThreadSample { is_runnable, cpu_time: Duration::from_secs(cpu_seconds), major_faults: 4 }
    }

    fn judge(is_runnable: bool, cpu_seconds: [u64; 3]) -> [bool; 3] {
        let mut detector = SlowThreadDetector::default();
        cpu_seconds.map(|used| detector.observe(sample(is_runnable, used), Duration::from_secs(10)))
    }

    #[test]
    fn a_runnable_thread_is_slow_until_it_has_used_its_cpu_time() {
        assert_eq!(judge(true, [50, 50, 50]), [true; 3]);
        assert_eq!(judge(true, [50, 59, 60]), [true, true, false]);
    }

    #[test]
    fn a_sleeping_thread_is_slow_only_if_it_has_run_since_the_last_check() {
        assert_eq!(judge(false, [50, 51, 51]), [false, true, false]);
        let mut detector = SlowThreadDetector::default();
        assert!(!detector.observe(sample(false, 50), Duration::MAX));
        assert!(
            detector.observe(ThreadSample { major_faults: 5, ..sample(false, 50) }, Duration::MAX)
        );
    }

    #[test]
    fn the_state_and_the_times_follow_the_name() {
        let stat = "17 (a) S b) R 1 2 3 0 -1 4194304 104 0 4 0 300 200 7 7 20 0";
        assert_eq!(ThreadSample::parse(stat), Some(sample(true, 5)));
        assert_eq!(ThreadSample::parse("17 (a) R 1"), None);
    }
}
