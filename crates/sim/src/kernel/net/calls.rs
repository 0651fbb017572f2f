//! Dispatches system calls on a simulated descriptor according to the socket's kind.

use super::readiness::{await_events, retry};
use super::{SocketId, SocketKind, UNBOUND};
use crate::kernel::call::{SockaddrOutParams, SocketCall, SyscallDeadline};
use crate::kernel::{Kernel, error, with};
use libc::{SO_RCVTIMEO, SO_SNDTIMEO, SOL_SOCKET};
use std::net::SocketAddrV4;
use std::time::Duration;

/// The buffer size that a socket reports unless the program has set one.
const BUFFER_BYTES: i64 = 4 << 20;

pub(in crate::kernel) fn serve(descriptor: i32, call: SocketCall<'_>) -> i64 {
    let Some(id) = with(|kernel| kernel.net.socket_of(descriptor)) else {
        return error(libc::EBADF);
    };
    match call {
        SocketCall::Receive { buffer, flags, mut from } => {
            let is_peek = flags & libc::MSG_PEEK != 0;
            let mut receive =
                |kernel: &mut Kernel| kernel.receive(id, buffer, is_peek, from.as_mut());
            match flags & libc::MSG_DONTWAIT {
                0 => blocking(id, SO_RCVTIMEO, receive),
                _ => with(&mut receive),
            }
        }
        SocketCall::Send { bytes, to } => {
            blocking(id, SO_SNDTIMEO, |kernel| kernel.send(id, &bytes, to))
        }
        SocketCall::Accept { mut from, flags } => {
            blocking(id, SO_RCVTIMEO, |kernel| kernel.accept(id, from.as_mut(), flags))
        }
        SocketCall::Connect(to) => connect(id, to),
        SocketCall::EpollWait(out, deadline) => await_events(id, out, deadline),
        SocketCall::Bind(address) => with(|kernel| kernel.net.bind(id, address)),
        SocketCall::Shutdown(how) => with(|kernel| kernel.shut_down(id, how)),
        SocketCall::EpollControl(watched, event) => with(|kernel| kernel.watch(id, watched, event)),
        SocketCall::Duplicate => {
            with(|kernel| kernel.net.open(id, 0, kernel.threads.machine()).into())
        }
        SocketCall::Close => succeed(|kernel| kernel.close(descriptor)),
        SocketCall::Listen => succeed(|kernel| {
            kernel.net[id].stream.backlog.get_or_insert_default();
        }),
        SocketCall::LocalAddress(mut out) => succeed(|kernel| out.set(kernel.net[id].local)),
        SocketCall::PeerAddress(mut out) => with(|kernel| {
            let socket = &kernel.net[id];
            out.set(socket.remote);
            let is_connecting = socket.kind == SocketKind::Stream && socket.stream.peer.is_none();
            if is_connecting || socket.remote == UNBOUND { error(libc::ENOTCONN) } else { 0 }
        }),
        SocketCall::SetOption { level, name, value } => succeed(|kernel| {
            kernel.net[id].options.insert((level, name), option_value(value));
            kernel.start_probing(id);
        }),
        SocketCall::GetOption { level, name, out } => {
            succeed(|kernel| *out = kernel.option(id, level, name))
        }
        SocketCall::SetNonblocking(is_set) => {
            succeed(|kernel| kernel.net[id].is_nonblocking = is_set)
        }
        SocketCall::GetFlags => with(|kernel| {
            let mode = if kernel.net[id].is_nonblocking { libc::O_NONBLOCK } else { 0 };
            (libc::O_RDWR | mode).into()
        }),
        SocketCall::CloseOnExec => 0,
    }
}

fn succeed(work: impl FnOnce(&mut Kernel)) -> i64 {
    with(work);
    0
}

/// Repeats `attempt` while it fails with `EAGAIN`, up to the timeout in the socket option `option`. A non-blocking
/// socket gets only one attempt.
fn blocking(id: SocketId, option: i32, mut attempt: impl FnMut(&mut Kernel) -> i64) -> i64 {
    let deadline = with(|kernel| match kernel.net[id].options.get(&(SOL_SOCKET, option)) {
        _ if kernel.net[id].is_nonblocking => SyscallDeadline::After(Duration::ZERO),
        Some(&micros) if micros > 0 => SyscallDeadline::After(Duration::from_micros(micros as u64)),
        _ => SyscallDeadline::Never,
    });
    let again = error(libc::EAGAIN);
    retry(&[id], deadline, |kernel| Some(attempt(kernel)).filter(|it| *it != again))
        .unwrap_or(again)
}

fn connect(id: SocketId, to: SocketAddrV4) -> i64 {
    let (result, is_nonblocking) = with(|kernel| {
        let result = match kernel.net[id].kind {
            SocketKind::Stream => kernel.connect(id, to),
            _ => kernel.connect_datagrams(id, to),
        };
        (result, kernel.net[id].is_nonblocking)
    });
    if is_nonblocking || result != error(libc::EINPROGRESS) {
        return result;
    }
    blocking(id, SO_SNDTIMEO, |kernel| kernel.net[id].stream.connect_result())
}

/// Decodes the value of a socket option, which is an `int` or a `timeval`. A `timeval` is converted to microseconds.
/// Options of any other type have no effect in the simulation.
fn option_value(value: &[u8]) -> i64 {
    match (value.try_into(), value.as_chunks()) {
        (Ok(int), _) => i32::from_ne_bytes(int).into(),
        (_, ([seconds, micros], [])) => {
            let seconds = i64::from_ne_bytes(*seconds);
            seconds.saturating_mul(1_000_000).saturating_add(i64::from_ne_bytes(*micros))
        }
        _ => 0,
    }
}

impl Kernel {
    fn receive(
        &mut self,
        id: SocketId,
        buffer: &mut [u8],
        is_peek: bool,
        from: Option<&mut SockaddrOutParams<'_>>,
    ) -> i64 {
        match (self.net[id].kind, buffer.first_chunk_mut()) {
            (SocketKind::Stream, _) => self.receive_stream(id, buffer, is_peek),
            (SocketKind::Datagram, _) => self.receive_datagram(id, buffer, is_peek, from),
            (SocketKind::EventFd, Some(_)) if self.net[id].counter == 0 => error(libc::EAGAIN),
            (SocketKind::EventFd, Some(out)) => {
                *out = std::mem::take(&mut self.net[id].counter).to_ne_bytes();
                8
            }
            _ => error(libc::EINVAL),
        }
    }

    fn send(&mut self, id: SocketId, bytes: &[u8], to: Option<SocketAddrV4>) -> i64 {
        match (self.net[id].kind, bytes.first_chunk()) {
            (SocketKind::Stream, _) => self.send_stream(id, bytes),
            (SocketKind::Datagram, _) => {
                self.send_datagram(id, bytes, to.unwrap_or(self.net[id].remote))
            }
            (SocketKind::EventFd, Some(value)) => {
                self.net[id].counter += u64::from_ne_bytes(*value);
                self.notify(id);
                8
            }
            _ => error(libc::EINVAL),
        }
    }

    fn accept(
        &mut self,
        id: SocketId,
        from: Option<&mut SockaddrOutParams<'_>>,
        flags: i32,
    ) -> i64 {
        let Some(backlog) = &mut self.net[id].stream.backlog else { return error(libc::EINVAL) };
        let Some(accepted) = backlog.pop_front() else { return error(libc::EAGAIN) };
        if let Some(from) = from {
            from.set(self.net[accepted].remote);
        }
        self.net[accepted].references -= 1;
        self.net.open(accepted, flags, self.threads.machine()).into()
    }

    fn option(&mut self, id: SocketId, level: i32, name: i32) -> i32 {
        let socket = &mut self.net[id];
        let default = match (level, name) {
            (SOL_SOCKET, libc::SO_ERROR) => return std::mem::take(&mut socket.stream.error),
            (SOL_SOCKET, libc::SO_RCVBUF | libc::SO_SNDBUF) => BUFFER_BYTES,
            _ => 0,
        };
        *socket.options.get(&(level, name)).unwrap_or(&default) as i32
    }
}
