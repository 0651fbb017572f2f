//! The system calls that the simulated kernel handles by itself, with references in place of pointers.

use std::net::SocketAddrV4;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

pub(crate) enum SystemCall<'a> {
    FutexWait { word: &'a AtomicU32, expected: u32, deadline: SyscallDeadline },
    FutexWake { address: usize, count: u32 },
    Yield,
    Sleep(SyscallDeadline),
    Random(&'a mut [u8]),
    GetAffinity(&'a mut [u8]),
    Uname(&'a mut libc::utsname),
    ResourceLimit(u32, Option<&'a mut libc::rlimit>),
    Constant(i64),
    Socket { family: i32, flags: i32 },
    SocketPair { flags: i32, out: &'a mut [i32; 2] },
    Epoll,
    EventFd { value: u64, flags: i32 },
    Poll(&'a mut [libc::pollfd], SyscallDeadline),
    OnDescriptor(i32, SocketCall<'a>),
}

/// A system call that operates on the file descriptor of a socket, an epoll instance or an eventfd.
pub(crate) enum SocketCall<'a> {
    Receive { buffer: &'a mut [u8], flags: i32, from: Option<SockaddrOutParams<'a>> },
    Send { bytes: Vec<u8>, to: Option<SocketAddrV4> },
    Bind(SocketAddrV4),
    Listen,
    Accept { from: Option<SockaddrOutParams<'a>>, flags: i32 },
    Connect(SocketAddrV4),
    Shutdown(i32),
    LocalAddress(SockaddrOutParams<'a>),
    PeerAddress(SockaddrOutParams<'a>),
    SetOption { level: i32, name: i32, value: &'a [u8] },
    GetOption { level: i32, name: i32, out: &'a mut i32 },
    SetNonblocking(bool),
    GetFlags,
    CloseOnExec,
    Duplicate,
    Close,
    EpollControl(i32, Option<libc::epoll_event>),
    EpollWait(&'a mut [libc::epoll_event], SyscallDeadline),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyscallDeadline {
    Never,
    After(Duration),
    Monotonic(Duration),
}

/// The output parameters in which a system call returns a socket address and the length of that address.
pub(crate) struct SockaddrOutParams<'a>(
    pub(crate) &'a mut libc::sockaddr_in,
    pub(crate) &'a mut u32,
);

impl SockaddrOutParams<'_> {
    pub(crate) fn set(&mut self, address: SocketAddrV4) {
        *self.0 = libc::sockaddr_in {
            sin_family: libc::AF_INET as u16,
            sin_port: address.port().to_be(),
            sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(address.ip().octets()) },
            sin_zero: [0; 8],
        };
        *self.1 = size_of::<libc::sockaddr_in>() as u32;
    }
}
