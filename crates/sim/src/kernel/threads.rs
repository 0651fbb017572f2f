//! The scheduler. Only one thread runs at a time. Every other thread is blocked on its own real futex, called its gate.

use super::call::SyscallDeadline;
use super::time::{EventKey, ScheduledKernelEvent};
use super::{Kernel, with};
use crate::Machine;
use crate::boundary::{self, RealPthreadHandle, ThreadParkingFutex};
use std::time::Duration;

/// The simulated duration of a system call. It is not zero, so that time passes even in a loop that never blocks.
const SYSCALL_DURATION: Duration = Duration::from_micros(2);
/// The maximum delay with which a timer fires after its deadline. It matches Linux's default timer slack.
const TIMER_SLACK: Duration = Duration::from_micros(50);

/// The id of a simulated thread. Ids are assigned in the order in which threads are created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ThreadId(pub(crate) usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ThreadRunState {
    Runnable,
    Blocked,
    Exited,
}

struct SimulatedThread {
    gate: &'static ThreadParkingFutex,
    machine: Machine,
    state: ThreadRunState,
    timeout: Option<EventKey>,
    has_timed_out: bool,
    joiner: Option<ThreadId>,
}

pub(crate) struct ThreadScheduler {
    all: Vec<SimulatedThread>,
    running: ThreadId,
    /// The runnable threads, without the running one.
    ready: Vec<ThreadId>,
    /// A thread that has exited in the simulation, but may still be using the heap.
    exiting: Option<RealPthreadHandle>,
}

impl ThreadScheduler {
    pub(super) fn new() -> Self {
        let mut threads =
            Self { all: Vec::new(), running: ThreadId(0), ready: Vec::new(), exiting: None };
        threads.add(Machine::TEST);
        threads
    }

    pub(super) fn running(&self) -> ThreadId {
        self.running
    }

    /// Returns the simulated machine that the currently running thread belongs to.
    pub(crate) fn machine(&self) -> Machine {
        self.all[self.running.0].machine
    }

    /// Moves the running thread to `machine`, and returns its previous machine.
    pub(crate) fn move_running_to(&mut self, machine: Machine) -> Machine {
        std::mem::replace(&mut self.all[self.running.0].machine, machine)
    }

    pub(crate) fn add_child(&mut self) -> (ThreadId, &'static ThreadParkingFutex) {
        let id = self.add(self.machine());
        self.ready.push(id);
        (id, self.all[id.0].gate)
    }

    fn add(&mut self, machine: Machine) -> ThreadId {
        // The thread's `ThreadParkingFutex` is leaked, because a killed thread keeps waiting on it until the process exits.
        let gate = Box::leak(Box::default());
        let state = ThreadRunState::Runnable;
        self.all.push(SimulatedThread {
            gate,
            machine,
            state,
            timeout: None,
            has_timed_out: false,
            joiner: None,
        });
        ThreadId(self.all.len() - 1)
    }
}

impl Kernel {
    /// Makes a blocked thread runnable. Returns whether it was blocked.
    pub(super) fn wake(&mut self, id: ThreadId) -> bool {
        let thread = &mut self.threads.all[id.0];
        if thread.state != ThreadRunState::Blocked {
            return false;
        }
        thread.state = ThreadRunState::Runnable;
        if let Some(key) = thread.timeout.take() {
            self.timeline.cancel(key);
        }
        self.threads.ready.push(id);
        true
    }

    pub(super) fn end_threads(&mut self, machine: Machine) {
        for id in (0..self.threads.all.len()).map(ThreadId) {
            let thread = &mut self.threads.all[id.0];
            if thread.machine == machine {
                thread.state = ThreadRunState::Exited;
                if let Some(key) = thread.timeout.take() {
                    self.timeline.cancel(key);
                }
                self.threads.ready.retain(|ready| *ready != id);
            }
        }
    }

    /// Chooses the next thread to run, advancing simulated time until a thread is runnable. Returns the real futex on
    /// which that thread is parked.
    fn choose(&mut self) -> &'static ThreadParkingFutex {
        loop {
            while let Some(event) = self.timeline.take_due() {
                match event {
                    ScheduledKernelEvent::Timeout(id) => {
                        self.threads.all[id.0].has_timed_out = self.wake(id)
                    }
                    ScheduledKernelEvent::Network(event) => self.on_network_event(event),
                }
            }
            let ThreadScheduler { all, ready, running, .. } = &mut self.threads;
            let first = if ready.len() > 1 { self.rng.below(ready.len()) } else { 0 };
            let may_run = |at: &usize| !self.machines[all[ready[*at].0].machine.number()].is_paused;
            if let Some(at) = (first..ready.len()).chain(0..first).find(may_run) {
                *running = ready.swap_remove(at);
                return all[running.0].gate;
            }
            self.timeline.jump_to_next_event();
        }
    }
}

/// Blocks until another thread wakes this one, or until the simulated time `until`. Returns true if it was woken, and
/// false on timeout.
pub(super) fn block(until: Option<Duration>) -> bool {
    switch_thread(|kernel, id| {
        let late = kernel.rng.up_to(TIMER_SLACK);
        let timeout = until.map(|at| {
            kernel.timeline.schedule(at.saturating_add(late), ScheduledKernelEvent::Timeout(id))
        });
        let thread = &mut kernel.threads.all[id.0];
        thread.state = ThreadRunState::Blocked;
        thread.timeout = timeout;
        thread.has_timed_out = false;
    });
    with(|kernel| !kernel.threads.all[kernel.threads.running.0].has_timed_out)
}

pub(super) fn sleep(deadline: SyscallDeadline) {
    let until = with(|kernel| kernel.timeline.resolve(deadline));
    while block(until) {}
}

pub(super) fn yield_thread() {
    switch_thread(|kernel, id| kernel.threads.ready.push(id));
}

/// Advances time for a system call, and randomly stalls or preempts the thread before the call.
pub(super) fn maybe_interrupt() {
    let (stall, switches) = with(|Kernel { timeline, rng: chance, timing, .. }| {
        timeline.now += SYSCALL_DURATION;
        let stall = chance.one_in(timing.stall_one_in).then(|| chance.up_to(timing.stall_max));
        (stall, chance.one_in(timing.switch_one_in))
    });
    match stall {
        Some(duration) => sleep(SyscallDeadline::After(duration)),
        None if switches => yield_thread(),
        None => {}
    }
}

/// If stalls are enabled, stalls a new thread before its first instruction with a probability of one half.
pub(crate) fn maybe_start_late() {
    let stall = with(|Kernel { rng: chance, timing, .. }| {
        (timing.stall_one_in > 0 && chance.one_in(2)).then(|| chance.up_to(timing.stall_max))
    });
    stall.into_iter().for_each(|duration| sleep(SyscallDeadline::After(duration)));
}

pub(crate) fn join(id: ThreadId) {
    let is_alive = |kernel: &mut Kernel| {
        kernel.threads.all[id.0].joiner = Some(kernel.threads.running);
        kernel.threads.all[id.0].state != ThreadRunState::Exited
    };
    while with(is_alive) {
        block(None);
    }
}

/// Marks the running thread as exited, and schedules the next one.
pub(crate) fn exit(real: RealPthreadHandle) {
    let next = with(|kernel| {
        kernel.threads.exiting = Some(real);
        let thread = &mut kernel.threads.all[kernel.threads.running.0];
        thread.state = ThreadRunState::Exited;
        if let Some(joiner) = thread.joiner {
            kernel.wake(joiner);
        }
        kernel.choose()
    });
    next.open();
}

pub(crate) fn wait_until_scheduled(gate: &ThreadParkingFutex) {
    gate.wait_until_open();
    if let Some(thread) = with(|kernel| kernel.threads.exiting.take()) {
        boundary::reap(thread);
    }
}

/// Switches to the next thread. `park` first records how the running thread becomes runnable again.
fn switch_thread(park: impl FnOnce(&mut Kernel, ThreadId)) {
    let (own, next) = with(|kernel| {
        let id = kernel.threads.running;
        park(kernel, id);
        (kernel.threads.all[id.0].gate, kernel.choose())
    });
    if !std::ptr::eq(own, next) {
        next.open();
        wait_until_scheduled(own);
    }
}
