//! The boundary between a program and the simulated kernel. It holds all `unsafe` code of this crate.
//!
//! A thread is in one of three states:
//!
//! | state | its system calls |
//! |---|---|
//! | not simulated: the process is an ordinary one, or the thread is older than the simulation | are real |
//! | simulated | are handled by [`crate::kernel`] |
//! | [`unobserved`]: it runs the simulated kernel itself, or a test's logging | are real |

mod decode;
mod files;
mod process;
mod shortcuts;
mod symbols;
mod syscall;
mod trap;

pub(crate) use process::{exit, prepare_child};
pub(crate) use symbols::{RealPthreadHandle, reap};
pub(crate) use syscall::{ThreadParkingFutex, close};

use crate::kernel::{self, Kernel};
use std::cell::Cell;

thread_local! {
    // This thread-local has no destructor, so that it can be used until a thread's last instruction.
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on the real kernel, where it consumes no randomness, takes no simulated time, and is not traced.
///
/// `work` sees the real clocks. It must not wait for another thread, or use a simulated socket.
pub fn unobserved<T>(work: impl FnOnce() -> T) -> T {
    struct SimulationBypassGuard(bool);
    impl Drop for SimulationBypassGuard {
        fn drop(&mut self) {
            IS_SIMULATED.set(self.0);
        }
    }
    let _restore = SimulationBypassGuard(IS_SIMULATED.replace(false));
    work()
}

/// Starts simulating the calling thread and all threads that it spawns.
pub(crate) fn start_simulating(kernel: Kernel, processor: Option<usize>) {
    kernel::install(kernel);
    process::confine(processor);
    trap::install();
    IS_SIMULATED.set(true);
}
