//! Overrides libc's wrappers of the most frequent system calls, so that they reach the simulated kernel without the
//! cost of a signal. This changes only the speed: the seccomp filter would pass the same calls to the same function.

use super::syscall::SyscallArguments;
use super::trap::simulate_syscall;
use libc::{c_int, c_void};

/// Makes a system call, and reports a failure as libc does.
///
/// # Safety
/// The arguments must be valid for that call.
unsafe fn call(number: i64, arguments: SyscallArguments) -> i64 {
    // SAFETY: the caller guarantees that the arguments are valid. `errno` is this thread's own.
    unsafe {
        let errno = *libc::__errno_location();
        let result = simulate_syscall(number, arguments);
        *libc::__errno_location() = if result < 0 { -result as c_int } else { errno };
        result.max(-1)
    }
}

macro_rules! shortcuts {
    ($($number:ident: fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            let given = [$($argument as i64),*];
            let mut arguments = SyscallArguments::default();
            arguments[..given.len()].copy_from_slice(&given);
            // SAFETY: the system call takes the same arguments as libc's function, and accepts zero for any others.
            unsafe { call(libc::$number, arguments) as $result }
        }
    )*};
}

shortcuts! {
    SYS_read: fn read(descriptor: c_int, out: *mut c_void, length: usize) -> isize;
    SYS_write: fn write(descriptor: c_int, bytes: *const c_void, length: usize) -> isize;
    SYS_writev: fn writev(descriptor: c_int, parts: *const libc::iovec, count: c_int) -> isize;
    SYS_recvfrom: fn recv(socket: c_int, out: *mut c_void, length: usize, flags: c_int) -> isize;
    SYS_sendto: fn send(socket: c_int, bytes: *const c_void, length: usize, flags: c_int) -> isize;
    SYS_epoll_wait: fn epoll_wait(epoll: c_int, out: *mut libc::epoll_event, count: c_int, timeout_ms: c_int) -> c_int;
}
