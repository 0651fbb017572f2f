//! The simulated kernel's state, and the dispatch of system calls. Start reading at `system_call` and `serve`.
//!
//! Only the scheduled thread runs, so the lock around the state is never contended. No thread holds the lock while it
//! waits: a blocking call is a loop of [`with`] and [`threads::block`].

pub(crate) mod call;
pub(crate) mod files;
mod futex;
mod host;
pub(crate) mod net;
mod rng;
pub(crate) mod threads;
mod time;
mod trace;

pub use time::{LatencyAndFaultConfig, elapsed, set_timing};

use crate::{Machine, boundary};
use call::SystemCall;
use rng::KernelRng;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

/// The exit status after [`fatal`].
const FATAL_STATUS: i32 = 70;

static KERNEL: OnceLock<Mutex<Kernel>> = OnceLock::new();

pub(crate) struct Kernel {
    /// The source of randomness for the kernel's own decisions.
    pub(crate) rng: KernelRng,
    /// The source of the random bytes that the simulated program requests from the kernel.
    pub(crate) entropy: KernelRng,
    pub(crate) threads: threads::ThreadScheduler,
    pub(crate) files: files::SimulatedFileSystem,
    pub(crate) trace: trace::SyscallTrace,
    timing: LatencyAndFaultConfig,
    timeline: time::SimulatedClockAndEventQueue,
    futexes: futex::Futexes,
    net: net::SimulatedNetwork,
    machines: [SimulatedMachineState; Machine::COUNT],
}

#[derive(Debug, Default)]
pub(crate) struct SimulatedMachineState {
    pub(crate) is_off: bool,
    pub(crate) is_paused: bool,
    /// The number of syncs and renames until the machine is paused, or zero if no pause is planned.
    pub(crate) disk_steps_until_pause: u32,
    pub(crate) renames_until_pause: u32,
    pub(crate) is_disk_stalled: bool,
    pub(crate) are_reads_stalled: bool,
    /// Whether a read has blocked since `are_reads_stalled` was set.
    pub(crate) has_blocked_read: bool,
    /// The size of the disk that `statfs` reports, or `None` for the default.
    pub(crate) reported_disk_bytes: Option<u64>,
    pub(crate) disk_delay_max: Duration,
    pub(crate) disk_fault: Option<files::SimulatedDiskFault>,
    /// The size of the disk in blocks, or `None` if it never fills up.
    pub(crate) disk_blocks: Option<u64>,
    pub(crate) clock_offset_ns: i64,
    /// Whether this machine's packets to each other machine are blocked.
    pub(crate) is_cut_from: [bool; Machine::COUNT],
    /// The additional latency of this machine's packets to each other machine.
    pub(crate) link_delays: [Duration; Machine::COUNT],
    /// The link from this machine to each other machine, if its bandwidth is limited.
    pub(crate) limited_links: [Option<net::LimitedLink>; Machine::COUNT],
    /// The size of the largest TCP packet that reaches each other machine, if there is a limit.
    pub(crate) path_mtus: [Option<usize>; Machine::COUNT],
}

impl SimulatedMachineState {
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
        self.disk_steps_until_pause = 0;
        self.renames_until_pause = 0;
    }
}

impl Kernel {
    pub(crate) fn new(seed: u64, is_traced: bool) -> Self {
        let mut rng = KernelRng::new(seed);
        Self {
            entropy: KernelRng::new(rng.next()),
            rng,
            threads: threads::ThreadScheduler::new(),
            files: files::SimulatedFileSystem::default(),
            trace: trace::SyscallTrace::new(is_traced),
            timing: LatencyAndFaultConfig::default(),
            timeline: time::SimulatedClockAndEventQueue::default(),
            futexes: futex::Futexes::default(),
            net: net::SimulatedNetwork::default(),
            machines: Default::default(),
        }
    }

    pub(crate) fn machine(&mut self, machine: Machine) -> &mut SimulatedMachineState {
        &mut self.machines[machine.number()]
    }

    pub(crate) fn kill(&mut self, machine: Machine) {
        assert!(machine != self.threads.machine(), "a thread cannot kill its own machine");
        self.end_threads(machine);
        self.machine(machine).resume();
        self.close_sockets(machine);
        self.files.close_all(machine);
    }
}

pub(crate) fn install(kernel: Kernel) {
    assert!(KERNEL.set(Mutex::new(kernel)).is_ok(), "a process has one simulation");
}

pub(crate) fn with<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    let kernel = KERNEL.get().expect("this process is not simulated; use `simulate`");
    let mut kernel =
        kernel.try_lock().unwrap_or_else(|_| fatal("the kernel is in use or has failed"));
    work(&mut kernel)
}

/// Aborts the simulation, and prints a backtrace of the calling thread.
pub(crate) fn fatal(reason: &str) -> ! {
    boundary::unobserved(|| {
        eprintln!("simulation failed: {reason}\n{}", std::backtrace::Backtrace::force_capture());
        boundary::exit(FATAL_STATUS)
    })
}

/// Returns the raw return value of a system call that fails with `errno`.
pub(crate) fn error(errno: i32) -> i64 {
    -i64::from(errno)
}

/// Runs and traces a simulated system call. `execute` executes the call, and returns `None` if it is unknown.
pub(crate) fn system_call(number: i64, execute: impl FnOnce() -> Option<i64>) -> i64 {
    threads::maybe_interrupt();
    let result =
        execute().unwrap_or_else(|| fatal(&format!("system call {number} is not simulated")));
    // Leave real descriptor numbers out of the trace, because they depend on which descriptors the process inherited.
    let is_descriptor = matches!(number, libc::SYS_open | libc::SYS_openat | libc::SYS_fcntl);
    let traced = if is_descriptor { result.min(0) } else { result };
    with(|kernel| {
        kernel.trace.record_call(kernel.timeline.now, kernel.threads.running(), number, traced)
    });
    result
}

/// Executes a system call that is not a file operation.
pub(crate) fn serve(call: SystemCall<'_>) -> i64 {
    match call {
        SystemCall::FutexWait { word, expected, deadline } => futex::wait(word, expected, deadline),
        SystemCall::FutexWake { address, count } => {
            with(|kernel| kernel.wake_futex(address, count))
        }
        SystemCall::Yield => {
            threads::yield_thread();
            0
        }
        SystemCall::Sleep(deadline) => {
            threads::sleep(deadline);
            0
        }
        SystemCall::Random(buffer) => {
            with(|kernel| kernel.entropy.fill(buffer));
            buffer.len() as i64
        }
        SystemCall::GetAffinity(mask) => host::cpu_affinity(mask),
        SystemCall::Uname(names) => host::uname(names),
        SystemCall::ResourceLimit(resource, out) => host::limit(resource, out),
        SystemCall::Constant(result) => result,
        SystemCall::Socket { family, flags } => with(|kernel| kernel.create_socket(family, flags)),
        SystemCall::SocketPair { flags, out } => with(|kernel| kernel.create_pair(flags, out)),
        SystemCall::Epoll => with(Kernel::create_epoll),
        SystemCall::EventFd { value, flags } => with(|kernel| kernel.create_eventfd(value, flags)),
        SystemCall::Poll(entries, deadline) => net::poll(entries, deadline),
        SystemCall::OnDescriptor(descriptor, call) => net::serve(descriptor, call),
    }
}
