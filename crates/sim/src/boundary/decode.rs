//! Converts the raw arguments of a system call into Rust values and references, so that the simulated kernel needs no
//! `unsafe` code.

use super::syscall::SyscallArguments;
use crate::kernel::call::{SockaddrOutParams, SocketCall, SyscallDeadline, SystemCall};
use crate::kernel::net::is_simulated;
use libc::c_int;
use std::net::SocketAddrV4;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

/// Decodes a system call. Returns `None` if it is a file operation or is unknown.
///
/// # Safety
/// The arguments must be valid for that call, and stay so for `'a`.
pub(super) unsafe fn decode_call<'a>(
    number: i64,
    arguments: SyscallArguments,
) -> Option<SystemCall<'a>> {
    let [a, b, c, d, ..] = arguments;
    // SAFETY: each pointer is used with the type and length that the call's manual page gives it.
    unsafe {
        Some(match number {
            libc::SYS_futex => futex(arguments)?,
            libc::SYS_sched_yield => SystemCall::Yield,
            libc::SYS_nanosleep => SystemCall::Sleep(SyscallDeadline::After(duration(a)?)),
            libc::SYS_clock_nanosleep if b as c_int == 0 => {
                SystemCall::Sleep(SyscallDeadline::After(duration(c)?))
            }
            libc::SYS_clock_nanosleep if a as c_int == libc::CLOCK_MONOTONIC => {
                SystemCall::Sleep(SyscallDeadline::Monotonic(duration(c)?))
            }
            libc::SYS_getrandom => SystemCall::Random(slice_mut(a, b)),
            libc::SYS_sched_getaffinity => SystemCall::GetAffinity(slice_mut(c, b)),
            libc::SYS_uname => SystemCall::Uname(&mut *(a as *mut _)),
            libc::SYS_prlimit64 => {
                SystemCall::ResourceLimit(b as u32, (d as *mut libc::rlimit).as_mut())
            }
            libc::SYS_getpriority => SystemCall::Constant(20),
            libc::SYS_setpriority => SystemCall::Constant(0),
            libc::SYS_socket => SystemCall::Socket { family: a as c_int, flags: b as c_int },
            libc::SYS_socketpair => {
                SystemCall::SocketPair { flags: b as c_int, out: &mut *(d as *mut _) }
            }
            libc::SYS_epoll_create1 => SystemCall::Epoll,
            libc::SYS_eventfd2 => {
                SystemCall::EventFd { value: u64::from(a as u32), flags: b as c_int }
            }
            libc::SYS_poll => SystemCall::Poll(slice_mut(a, b), milliseconds(c)),
            _ if is_simulated(a as c_int) => {
                SystemCall::OnDescriptor(a as c_int, socket_call(number, arguments)?)
            }
            _ => return None,
        })
    }
}

unsafe fn futex<'a>(
    [word, operation, value, timeout, ..]: SyscallArguments,
) -> Option<SystemCall<'a>> {
    // SAFETY: a wait operation passes a pointer to an aligned `u32`. A wake operation may pass a futex word that has
    // already been freed, so its pointer is never dereferenced.
    let wait = |deadline: fn(Duration) -> SyscallDeadline| unsafe {
        let deadline = duration(timeout).map_or(SyscallDeadline::Never, deadline);
        SystemCall::FutexWait {
            word: AtomicU32::from_ptr(word as _),
            expected: value as u32,
            deadline,
        }
    };
    match operation as c_int & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAIT => Some(wait(SyscallDeadline::After)),
        libc::FUTEX_WAIT_BITSET => Some(wait(SyscallDeadline::Monotonic)),
        libc::FUTEX_WAKE => {
            Some(SystemCall::FutexWake { address: word as usize, count: value as u32 })
        }
        _ => None,
    }
}

unsafe fn socket_call<'a>(
    number: i64,
    [_, b, c, d, e, f]: SyscallArguments,
) -> Option<SocketCall<'a>> {
    use SocketCall::*;
    let level = b as c_int;
    let name = c as c_int;
    let count = i64::from(c as c_int);
    // SAFETY: each pointer is used with the type and length that the call's manual page gives it.
    unsafe {
        Some(match number {
            libc::SYS_read => Receive { buffer: slice_mut(b, c), flags: 0, from: None },
            libc::SYS_recvfrom => {
                Receive { buffer: slice_mut(b, c), flags: d as c_int, from: address_out(e, f) }
            }
            libc::SYS_write => Send { bytes: slice(b, c).to_vec(), to: None },
            libc::SYS_sendto => Send { bytes: slice(b, c).to_vec(), to: address(e) },
            libc::SYS_writev => Send { bytes: gather(b, count), to: None },
            libc::SYS_sendmsg => {
                let message = &*(b as *const libc::msghdr);
                let bytes = gather(message.msg_iov as i64, message.msg_iovlen as i64);
                Send { bytes, to: address(message.msg_name as i64) }
            }
            libc::SYS_bind => Bind(address(b)?),
            libc::SYS_listen => Listen,
            libc::SYS_accept4 => Accept { from: address_out(b, c), flags: d as c_int },
            libc::SYS_connect => Connect(address(b)?),
            libc::SYS_shutdown => Shutdown(b as c_int),
            libc::SYS_getsockname => LocalAddress(address_out(b, c)?),
            libc::SYS_getpeername => PeerAddress(address_out(b, c)?),
            libc::SYS_setsockopt => SetOption { level, name, value: slice(d, i64::from(e as u32)) },
            libc::SYS_getsockopt if *(e as *const u32) == 4 => {
                GetOption { level, name, out: &mut *(d as *mut c_int) }
            }
            libc::SYS_ioctl if b as u32 == libc::FIONBIO as u32 => {
                SetNonblocking(*(c as *const c_int) != 0)
            }
            libc::SYS_fcntl => match b as c_int {
                libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => Duplicate,
                libc::F_GETFL => GetFlags,
                libc::F_SETFL => SetNonblocking(c as c_int & libc::O_NONBLOCK != 0),
                libc::F_GETFD | libc::F_SETFD => CloseOnExec,
                _ => return None,
            },
            libc::SYS_dup => Duplicate,
            libc::SYS_close => Close,
            libc::SYS_epoll_ctl if b as c_int == libc::EPOLL_CTL_DEL => {
                EpollControl(c as c_int, None)
            }
            libc::SYS_epoll_ctl => EpollControl(c as c_int, Some(*(d as *const libc::epoll_event))),
            libc::SYS_epoll_wait | libc::SYS_epoll_pwait => {
                EpollWait(slice_mut(b, count), milliseconds(d))
            }
            _ => return None,
        })
    }
}

fn milliseconds(timeout: i64) -> SyscallDeadline {
    let timeout = u64::try_from(timeout as c_int).map(Duration::from_millis);
    timeout.map_or(SyscallDeadline::Never, SyscallDeadline::After)
}

unsafe fn duration(pointer: i64) -> Option<Duration> {
    // SAFETY: the caller passes null or a `timespec`.
    let time = unsafe { (pointer as *const libc::timespec).as_ref() }?;
    Some(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

unsafe fn address(pointer: i64) -> Option<SocketAddrV4> {
    // SAFETY: the caller passes null or a pointer to a socket address, which is at least as long as a `sockaddr_in`.
    let given = unsafe { (pointer as *const libc::sockaddr_in).as_ref() }?;
    let host = given.sin_addr.s_addr.to_ne_bytes().into();
    Some(SocketAddrV4::new(host, u16::from_be(given.sin_port)))
}

unsafe fn address_out<'a>(address: i64, length: i64) -> Option<SockaddrOutParams<'a>> {
    // SAFETY: `address` is null, or points to writable space for an address of the socket's family. If it is not null,
    // `length` points to writable space for the address length.
    unsafe {
        Some(SockaddrOutParams(
            (address as *mut libc::sockaddr_in).as_mut()?,
            &mut *(length as *mut _),
        ))
    }
}

/// Concatenates the bytes of `count` `iovec`s.
pub(super) unsafe fn gather(parts: i64, count: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    // SAFETY: the caller guarantees that `parts` points to `count` `iovec`s, each of which describes readable memory.
    unsafe {
        for part in slice::<libc::iovec>(parts, count) {
            bytes.extend_from_slice(slice(part.iov_base as i64, part.iov_len as i64));
        }
    }
    bytes
}

pub(super) unsafe fn slice<'a, T>(pointer: i64, count: i64) -> &'a [T] {
    // SAFETY: the caller guarantees that `pointer` points to `count` elements. It may be null if `count` is zero, so
    // that case does not use it.
    if count == 0 { &[] } else { unsafe { std::slice::from_raw_parts(pointer as _, count as _) } }
}

pub(super) unsafe fn slice_mut<'a, T>(pointer: i64, count: i64) -> &'a mut [T] {
    if count == 0 {
        return &mut [];
    }
    // SAFETY: the caller guarantees that `pointer` points to writable space for `count` elements, which the program has
    // lent to the kernel for the system call.
    unsafe { std::slice::from_raw_parts_mut(pointer as _, count as _) }
}
