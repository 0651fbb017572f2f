//! Waiting for sockets: in a blocking call, by `poll`, or by edge-triggered epoll.

use super::{Socket, SocketId, SocketKind, is_simulated};
use crate::kernel::call::SyscallDeadline;
use crate::kernel::{Kernel, error, fatal, threads, with};
use std::time::Duration;

const ALWAYS_REPORTED: i32 = libc::EPOLLERR | libc::EPOLLHUP;

/// An epoll instance's interest in a socket.
#[derive(Clone, Copy)]
pub(super) struct EpollRegistration {
    epoll: SocketId,
    descriptor: i32,
    events: i32,
    token: u64,
}

impl Socket {
    fn events(&self) -> i32 {
        let readable_if = |holds| if holds { libc::EPOLLIN } else { 0 };
        match self.kind {
            SocketKind::Stream => self.stream.events(),
            SocketKind::Datagram => readable_if(!self.datagrams.is_empty()) | libc::EPOLLOUT,
            SocketKind::EventFd => readable_if(self.counter > 0) | libc::EPOLLOUT,
            SocketKind::Epoll => readable_if(!self.changed.is_empty()),
        }
    }
}

impl Kernel {
    /// Wakes the threads that wait for a socket.
    pub(super) fn notify(&mut self, id: SocketId) {
        while let Some(thread) = self.net[id].waiters.pop() {
            self.wake(thread);
        }
        for at in 0..self.net[id].epoll_registrations.len() {
            let epoll = self.net[id].epoll_registrations[at].epoll;
            if !self.net[epoll].changed.contains(&id) {
                self.net[epoll].changed.push_back(id);
            }
            self.notify(epoll);
        }
    }

    /// Implements `epoll_ctl`: registers or updates a descriptor in an epoll instance, or removes it if `event` is
    /// `None`.
    pub(super) fn watch(
        &mut self,
        epoll: SocketId,
        descriptor: i32,
        event: Option<libc::epoll_event>,
    ) -> i64 {
        let Some(id) = self.net.socket_of(descriptor) else { return error(libc::EPERM) };
        self.net[id]
            .epoll_registrations
            .retain(|watch| (watch.epoll, watch.descriptor) != (epoll, descriptor));
        if let Some(event) = event {
            let events = event.events as i32;
            if events & (libc::EPOLLET | libc::EPOLLONESHOT) != libc::EPOLLET {
                fatal("only edge-triggered epoll is simulated");
            }
            self.net[id].epoll_registrations.push(EpollRegistration {
                epoll,
                descriptor,
                events,
                token: event.u64,
            });
            self.notify(id);
        }
        0
    }

    fn take_events(&mut self, epoll: SocketId, out: &mut [libc::epoll_event]) -> usize {
        let mut count = 0;
        while count < out.len()
            && let Some(id) = self.net[epoll].changed.pop_front()
        {
            let socket = &self.net[id];
            let Some(watch) = socket.epoll_registrations.iter().find(|watch| watch.epoll == epoll)
            else {
                continue;
            };
            let events = socket.events() & (watch.events | ALWAYS_REPORTED);
            if events != 0 {
                out[count] = libc::epoll_event { events: events as u32, u64: watch.token };
                count += 1;
            }
        }
        count
    }
}

/// Repeats `attempt` whenever one of the sockets has changed, until it has a result or the deadline has passed.
pub(super) fn retry(
    sockets: &[SocketId],
    deadline: SyscallDeadline,
    mut attempt: impl FnMut(&mut Kernel) -> Option<i64>,
) -> Option<i64> {
    let (thread, until) =
        with(|kernel| (kernel.threads.running(), kernel.timeline.resolve(deadline)));
    loop {
        let result = with(&mut attempt);
        if result.is_some() || deadline == SyscallDeadline::After(Duration::ZERO) {
            return result;
        }
        with(|kernel| sockets.iter().for_each(|id| kernel.net[*id].waiters.push(thread)));
        let is_woken = threads::block(until);
        with(|kernel| {
            sockets.iter().for_each(|id| kernel.net[*id].waiters.retain(|it| *it != thread))
        });
        if !is_woken {
            return None;
        }
    }
}

pub(super) fn await_events(
    epoll: SocketId,
    out: &mut [libc::epoll_event],
    deadline: SyscallDeadline,
) -> i64 {
    // Yield to the scheduler even though the timeout is zero. Packets are delivered only when the scheduler runs, and a
    // busy async runtime keeps polling without ever blocking.
    if deadline == SyscallDeadline::After(Duration::ZERO) {
        threads::yield_thread();
    }
    let attempt =
        |kernel: &mut Kernel| Some(kernel.take_events(epoll, out) as i64).filter(|n| *n > 0);
    retry(&[epoll], deadline, attempt).unwrap_or(0)
}

pub(in crate::kernel) fn poll(entries: &mut [libc::pollfd], deadline: SyscallDeadline) -> i64 {
    if !entries.iter().all(|entry| is_simulated(entry.fd)) {
        fatal("`poll` of files is not simulated");
    }
    let sockets: Option<Vec<SocketId>> =
        with(|kernel| entries.iter().map(|entry| kernel.net.socket_of(entry.fd)).collect());
    let Some(sockets) = sockets else { return error(libc::EBADF) };
    // The event flags of `poll` have the same values as those of epoll, so they need no conversion.
    let attempt = |kernel: &mut Kernel| {
        for (entry, id) in entries.iter_mut().zip(&sockets) {
            entry.revents =
                kernel.net[*id].events() as i16 & (entry.events | ALWAYS_REPORTED as i16);
        }
        Some(entries.iter().filter(|entry| entry.revents != 0).count() as i64).filter(|n| *n > 0)
    };
    retry(&sockets, deadline, attempt).unwrap_or(0)
}
