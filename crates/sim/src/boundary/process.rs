//! Sets up the real process that runs a simulation: its address space layout, CPU affinity and resource limits.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// The CPU time limit of a simulation. It stops a loop that makes no system calls and therefore never yields. Unlike a
/// wall-clock limit, it does not depend on the machine's load.
const CPU_SECONDS_MAX: u64 = 600;
/// The wall-clock limit, which stops a process that is blocked forever in the real kernel.
const REAL_SECONDS_MAX: u32 = 3600;
const CPUS_MAX: usize = libc::CPU_SETSIZE as usize;

/// Disables address space randomisation for the child process, if the system allows that. Some hash tables depend on
/// memory addresses, so random addresses would make runs with the same seed differ.
pub(crate) fn prepare_child(command: &mut Command) {
    let prepare = || {
        // SAFETY: neither call takes a pointer argument.
        unsafe {
            libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong);
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong);
        }
        Ok(())
    };
    // SAFETY: the closure makes only system calls, which are allowed between `fork` and `exec`.
    unsafe { command.pre_exec(prepare) };
}

/// Sets the resource limits, and pins all threads to one CPU, which makes switching between them faster. `cpu_index` is an
/// index into the CPUs that the process may use. If it is `None`, the current CPU is used. The simulation is correct
/// without any of this, so failures are ignored.
pub(super) fn confine(cpu_index: Option<usize>) {
    let limit = |value| libc::rlimit { rlim_cur: value, rlim_max: value };
    // SAFETY: all pointers are to locals of the expected types, and zeros are an empty set of processors.
    unsafe {
        libc::alarm(REAL_SECONDS_MAX);
        libc::setrlimit(libc::RLIMIT_CPU, &limit(CPU_SECONDS_MAX));
        libc::setrlimit(libc::RLIMIT_CORE, &limit(0));
        let mut files = limit(0);
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut files) == 0 {
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit(files.rlim_max));
        }
        let mut processors: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&processors), &mut processors);
        let allowed = (0..CPUS_MAX).filter(|it| libc::CPU_ISSET(*it, &processors));
        let wanted = cpu_index.and_then(|cpu_index| allowed.cycle().nth(cpu_index));
        let present = usize::try_from(libc::sched_getcpu()).ok();
        if let Some(processor @ ..CPUS_MAX) = wanted.or(present) {
            libc::CPU_ZERO(&mut processors);
            libc::CPU_SET(processor, &mut processors);
            libc::sched_setaffinity(0, size_of_val(&processors), &processors);
        }
        // Avoid needless context switches. A thread wakes the next one just before it blocks, and `SCHED_BATCH` keeps
        // the woken thread from preempting it in between.
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 });
    }
}

/// Exits without running destructors, which might wait for threads that are never scheduled again.
pub(crate) fn exit(status: i32) -> ! {
    // SAFETY: `_exit` takes no pointer arguments, and does not return.
    unsafe { libc::_exit(status) }
}
