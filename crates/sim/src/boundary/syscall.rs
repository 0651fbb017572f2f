//! Makes real system calls, which bypass the simulation. They all use one `syscall` instruction, whose address the
//! seccomp filter exempts.

use std::sync::atomic::{AtomicU32, Ordering};

/// The arguments of a system call.
pub(super) type SyscallArguments = [i64; 6];

std::arch::global_asm!(
    ".globl duramen_sim_syscall",
    ".globl duramen_sim_syscall_return",
    ".hidden duramen_sim_syscall",
    ".hidden duramen_sim_syscall_return",
    "duramen_sim_syscall:",
    "mov rax, rdi",
    "mov r11, rsi",
    "mov rdi, [r11]",
    "mov rsi, [r11 + 8]",
    "mov rdx, [r11 + 16]",
    "mov r10, [r11 + 24]",
    "mov r8, [r11 + 32]",
    "mov r9, [r11 + 40]",
    "syscall",
    "duramen_sim_syscall_return:",
    "ret",
);

// SAFETY: the code above follows the C calling convention: it changes only registers that the caller saves.
unsafe extern "C" {
    fn duramen_sim_syscall(number: i64, arguments: &SyscallArguments) -> i64;
    fn duramen_sim_syscall_return();
}

/// Makes a real system call. On failure, returns the negated `errno` value.
///
/// # Safety
/// The arguments must be valid for that call.
pub(super) unsafe fn real_syscall(number: i64, arguments: SyscallArguments) -> i64 {
    // SAFETY: the caller guarantees that the arguments are valid.
    unsafe { duramen_sim_syscall(number, &arguments) }
}

/// Returns the instruction pointer by which the seccomp filter recognises calls from [`real_syscall`].
pub(super) fn real_call_address() -> u64 {
    duramen_sim_syscall_return as *const () as u64
}

/// Closes a real file after the simulated machine that opened it has been killed.
///
/// The descriptor becomes a copy of standard input, so that its number is not reused. A cache that all machines share
/// may still close that number later, and would otherwise close an unrelated file.
pub(crate) fn close(descriptor: i32) {
    // SAFETY: `dup2` takes no pointer arguments, and the machine that owned the descriptor never runs again.
    unsafe { real_syscall(libc::SYS_dup2, [0, descriptor.into(), 0, 0, 0, 0]) };
}

/// An operating system futex on which a thread is parked until the simulator schedules it.
#[derive(Debug, Default)]
pub(crate) struct ThreadParkingFutex(AtomicU32);

impl ThreadParkingFutex {
    pub(crate) fn open(&self) {
        self.0.store(1, Ordering::Release);
        self.futex(libc::FUTEX_WAKE, 1);
    }

    /// Parks the calling thread until `open` has been called, and resets the futex for the next wait.
    pub(crate) fn wait_until_open(&self) {
        while self.0.swap(0, Ordering::Acquire) == 0 {
            self.futex(libc::FUTEX_WAIT, 0);
        }
    }

    fn futex(&self, operation: i32, value: i64) {
        let operation = (operation | libc::FUTEX_PRIVATE_FLAG).into();
        // SAFETY: the futex word lives as long as `self`, and the timeout pointer is null.
        unsafe {
            real_syscall(libc::SYS_futex, [self.0.as_ptr() as i64, operation, value, 0, 0, 0])
        };
    }
}
