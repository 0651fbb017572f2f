//! Simulated time: the clocks, and the queue of future events.

use super::call::SyscallDeadline;
use super::net::NetworkEvent;
use super::threads::ThreadId;
use super::{Kernel, fatal, with};
use std::collections::BTreeMap;
use std::time::Duration;

/// The initial value of the monotonic clock. It is large, so that programs can subtract durations from the current time
/// without underflow.
const MONOTONIC_START: Duration = Duration::from_secs(1_000_000);
/// The initial value of the wall clock, a day in September 2026.
pub(super) const WALL_START: Duration = Duration::from_secs(1_790_000_000);
/// The simulated duration of reading the clock. It is not zero, so that time passes in a loop that spins on the clock.
const CLOCK_READ_DURATION: Duration = Duration::from_nanos(50);
/// The simulated time after which a run is aborted. This stops a test that is stuck while its timers keep firing.
const ELAPSED_MAX: Duration = Duration::from_secs(24 * 3600);

/// The simulated latencies, and the frequencies of preemption and faults. A `_one_in` value of zero means never.
#[derive(Debug, Clone, Copy)]
pub struct LatencyAndFaultConfig {
    /// The maximum random latency of a packet.
    pub latency_max: Duration,
    /// The maximum duration of a file sync.
    pub sync_max: Duration,
    /// One in this many system calls lets another thread run first.
    pub switch_one_in: u32,
    /// One in this many system calls stalls its thread.
    pub stall_one_in: u32,
    /// The maximum duration of a stall.
    pub stall_max: Duration,
    /// One in this many datagrams is lost.
    pub datagram_loss_one_in: u32,
    /// One in this many writes to a connection arrives in two parts.
    pub split_one_in: u32,
}

impl Default for LatencyAndFaultConfig {
    /// Returns the timing of a healthy machine with little load.
    fn default() -> Self {
        Self {
            latency_max: Duration::from_micros(200),
            sync_max: Duration::from_millis(2),
            switch_one_in: 20,
            stall_one_in: 0,
            stall_max: Duration::from_millis(30),
            datagram_loss_one_in: 0,
            split_one_in: 0,
        }
    }
}

/// Changes the timing of all machines from now on.
pub fn set_timing(timing: LatencyAndFaultConfig) {
    with(|kernel| kernel.timing = timing);
}

/// Returns the simulated time since the simulation started. Unlike reading a clock, calling this does not advance time.
pub fn elapsed() -> Duration {
    with(|kernel| kernel.timeline.now)
}

pub(super) enum ScheduledKernelEvent {
    Timeout(ThreadId),
    Network(NetworkEvent),
}

/// An event's time, and a sequence number that orders events with the same time.
pub(super) type EventKey = (Duration, u64);

#[derive(Default)]
pub(super) struct SimulatedClockAndEventQueue {
    pub(super) now: Duration,
    events: BTreeMap<EventKey, ScheduledKernelEvent>,
    scheduled_count: u64,
}

impl SimulatedClockAndEventQueue {
    pub(super) fn schedule(&mut self, at: Duration, event: ScheduledKernelEvent) -> EventKey {
        self.scheduled_count += 1;
        self.events.insert((at, self.scheduled_count), event);
        (at, self.scheduled_count)
    }

    pub(super) fn cancel(&mut self, key: EventKey) {
        self.events.remove(&key);
    }

    pub(super) fn take_due(&mut self) -> Option<ScheduledKernelEvent> {
        let first = self.events.first_entry().filter(|first| first.key().0 <= self.now)?;
        Some(first.remove())
    }

    pub(super) fn jump_to_next_event(&mut self) {
        match self.events.first_key_value() {
            Some(((at, _), _)) if *at <= ELAPSED_MAX => self.now = *at,
            Some(_) => fatal("the test has not ended after a simulated day"),
            None => fatal("all threads wait for ever"),
        }
    }

    /// Converts a deadline into simulated time since the start.
    pub(super) fn resolve(&self, deadline: SyscallDeadline) -> Option<Duration> {
        match deadline {
            SyscallDeadline::Never => None,
            SyscallDeadline::After(duration) => self.now.checked_add(duration),
            SyscallDeadline::Monotonic(time) => Some(time.saturating_sub(MONOTONIC_START)),
        }
    }
}

impl Kernel {
    pub(crate) fn read_clock(&mut self, is_wall: bool) -> Duration {
        self.timeline.now += CLOCK_READ_DURATION;
        if !is_wall {
            return MONOTONIC_START + self.timeline.now;
        }
        let true_ns = (WALL_START + self.timeline.now).as_nanos() as u64;
        let offset_ns = self.machine(self.threads.machine()).clock_offset_ns;
        Duration::from_nanos(true_ns.saturating_add_signed(offset_ns))
    }
}
