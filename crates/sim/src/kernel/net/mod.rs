//! TCP and UDP over IPv4, epoll and eventfd, all in memory. No call on a socket reaches the real kernel.

mod bandwidth;
mod calls;
mod datagram;
mod delay;
mod readiness;
mod stream;

pub(crate) use bandwidth::LimitedLink;
pub(super) use calls::serve;
pub use delay::{DelayedTrafficDirection, InjectedTcpDelayGuard};
pub(super) use readiness::poll;

use super::threads::ThreadId;
use super::time::ScheduledKernelEvent;
use super::{Kernel, error};
use crate::Machine;
use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::{Index, IndexMut, Range};
use std::time::Duration;

/// The first simulated descriptor number. Simulated descriptors are higher than all real descriptors, and are never
/// reused.
const FIRST_DESCRIPTOR: i32 = 1 << 24;
const EPHEMERAL_PORTS: Range<u16> = 33_000..61_000;
const LATENCY_MIN: Duration = Duration::from_micros(20);
const UNBOUND: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);

pub(crate) fn is_simulated(descriptor: i32) -> bool {
    descriptor >= FIRST_DESCRIPTOR
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SocketId(usize);

pub(super) enum NetworkEvent {
    /// The oldest in-flight packet of this stream is due for delivery.
    Deliver(SocketId),
    /// A stream sends a keep-alive probe. The number counts the earlier probes that got no reply.
    Probe(SocketId, i32),
    Datagram(datagram::Datagram),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SocketKind {
    Stream,
    Datagram,
    Epoll,
    EventFd,
}

/// The object behind a simulated descriptor: a TCP or UDP socket, an epoll instance or an eventfd. Fields that do not
/// apply to its kind stay empty.
pub(super) struct Socket {
    kind: SocketKind,
    machine: Machine,
    /// The number of descriptors that refer to the socket. A connection that has not been accepted yet counts as one.
    references: u32,
    is_nonblocking: bool,
    local: SocketAddrV4,
    remote: SocketAddrV4,
    /// The values of the socket options, keyed by level and option name. Timeouts are in microseconds.
    options: BTreeMap<(i32, i32), i64>,
    waiters: Vec<ThreadId>,
    epoll_registrations: Vec<readiness::EpollRegistration>,
    stream: stream::TcpState,
    datagrams: VecDeque<datagram::Datagram>,
    /// For an epoll instance, the sockets that have changed since it last reported them.
    changed: VecDeque<SocketId>,
    counter: u64,
}

#[derive(Default)]
pub(super) struct SimulatedNetwork {
    sockets: Vec<Socket>,
    /// The open descriptors, each with its socket and the machine that owns it. Killing that machine closes the
    /// descriptor.
    descriptors: BTreeMap<i32, (SocketId, Machine)>,
    descriptors_opened: i32,
    bound: BTreeMap<(Machine, SocketKind, u16, Ipv4Addr), SocketId>,
    ports_allocated: usize,
    delays: Vec<delay::InjectedTcpDelayState>,
}

impl Index<SocketId> for SimulatedNetwork {
    type Output = Socket;

    fn index(&self, id: SocketId) -> &Socket {
        &self.sockets[id.0]
    }
}

impl IndexMut<SocketId> for SimulatedNetwork {
    fn index_mut(&mut self, id: SocketId) -> &mut Socket {
        &mut self.sockets[id.0]
    }
}

impl SimulatedNetwork {
    fn add(&mut self, kind: SocketKind, machine: Machine) -> SocketId {
        self.sockets.push(Socket {
            kind,
            machine,
            references: 0,
            is_nonblocking: false,
            local: UNBOUND,
            remote: UNBOUND,
            options: BTreeMap::new(),
            waiters: Vec::new(),
            epoll_registrations: Vec::new(),
            stream: stream::TcpState::default(),
            datagrams: VecDeque::new(),
            changed: VecDeque::new(),
            counter: 0,
        });
        SocketId(self.sockets.len() - 1)
    }

    fn open(&mut self, id: SocketId, flags: i32, owner: Machine) -> i32 {
        let descriptor = FIRST_DESCRIPTOR + self.descriptors_opened;
        self.descriptors_opened += 1;
        self.descriptors.insert(descriptor, (id, owner));
        self[id].references += 1;
        self[id].is_nonblocking |= flags & libc::O_NONBLOCK != 0;
        descriptor
    }

    fn socket_of(&self, descriptor: i32) -> Option<SocketId> {
        self.descriptors.get(&descriptor).map(|(id, _)| *id)
    }

    /// The socket that receives connections or datagrams for this address.
    fn bound_at(
        &self,
        machine: Machine,
        kind: SocketKind,
        address: SocketAddrV4,
    ) -> Option<SocketId> {
        let at = |host| self.bound.get(&(machine, kind, address.port(), host)).copied();
        at(*address.ip()).or_else(|| at(Ipv4Addr::UNSPECIFIED))
    }

    fn bind(&mut self, id: SocketId, mut address: SocketAddrV4) -> i64 {
        let machine = self[id].machine;
        let kind = self[id].kind;
        let host = *address.ip();
        if destination(machine, address) != Some(machine) {
            return error(libc::EADDRNOTAVAIL);
        }
        let is_taken = |network: &Self, port| {
            let key = |host| (machine, kind, port, host);
            let mut holders =
                network.bound.range(key(Ipv4Addr::UNSPECIFIED)..=key(Ipv4Addr::BROADCAST));
            holders.any(|((.., held), _)| {
                *held == host || held.is_unspecified() || host.is_unspecified()
            })
        };
        while address.port() == 0 {
            let port = self.ephemeral_port();
            address.set_port(if is_taken(self, port) { 0 } else { port });
        }
        if is_taken(self, address.port()) {
            return error(libc::EADDRINUSE);
        }
        self.bound.insert((machine, kind, address.port(), host), id);
        self[id].local = address;
        0
    }

    fn ephemeral_port(&mut self) -> u16 {
        self.ports_allocated += 1;
        EPHEMERAL_PORTS.start + (self.ports_allocated % EPHEMERAL_PORTS.len()) as u16
    }

    /// Returns the source address of a socket's packets to `to`.
    fn source(&self, id: SocketId, to: SocketAddrV4) -> SocketAddrV4 {
        let Socket { local, machine, .. } = self[id];
        let host = match Machine::at(*to.ip()) {
            _ if !local.ip().is_unspecified() => *local.ip(),
            Some(_) => machine.address(),
            None => Ipv4Addr::LOCALHOST,
        };
        SocketAddrV4::new(host, local.port())
    }
}

/// Returns the machine that `to` refers to when seen from `from`, or `None` if there is no route.
fn destination(from: Machine, to: SocketAddrV4) -> Option<Machine> {
    let is_local = to.ip().is_loopback() || to.ip().is_unspecified();
    Machine::at(*to.ip()).or(is_local.then_some(from))
}

impl Kernel {
    pub(super) fn create_socket(&mut self, family: i32, flags: i32) -> i64 {
        match (family, flags & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC)) {
            (libc::AF_INET, libc::SOCK_STREAM) => self.create(SocketKind::Stream, flags).1,
            (libc::AF_INET, libc::SOCK_DGRAM) => self.create(SocketKind::Datagram, flags).1,
            _ => error(libc::EAFNOSUPPORT),
        }
    }

    pub(super) fn create_epoll(&mut self) -> i64 {
        self.create(SocketKind::Epoll, 0).1
    }

    pub(super) fn create_eventfd(&mut self, value: u64, flags: i32) -> i64 {
        let (id, descriptor) = self.create(SocketKind::EventFd, flags);
        self.net[id].counter = value;
        descriptor
    }

    /// Creates a socket pair that belongs to the test machine. Tokio shares one pair among all runtimes of a process,
    /// so the pair must stay open even if the machine that created it is killed.
    pub(super) fn create_pair(&mut self, flags: i32, out: &mut [i32; 2]) -> i64 {
        let ends = [(); 2].map(|()| self.net.add(SocketKind::Stream, Machine::TEST));
        self.net.link(ends[0], ends[1]);
        *out = ends.map(|id| self.net.open(id, flags, Machine::TEST));
        0
    }

    fn create(&mut self, kind: SocketKind, flags: i32) -> (SocketId, i64) {
        let machine = self.threads.machine();
        let id = self.net.add(kind, machine);
        (id, self.net.open(id, flags, machine).into())
    }

    pub(super) fn close_sockets(&mut self, machine: Machine) {
        let owned = self.net.descriptors.iter().filter(|(_, (_, owner))| *owner == machine);
        for descriptor in owned.map(|(descriptor, _)| *descriptor).collect::<Vec<_>>() {
            self.close(descriptor);
        }
    }

    fn close(&mut self, descriptor: i32) {
        if let Some((id, _)) = self.net.descriptors.remove(&descriptor) {
            self.release(id);
        }
    }

    fn release(&mut self, id: SocketId) {
        let socket = &mut self.net[id];
        socket.references -= 1;
        if socket.references == 0 {
            socket.epoll_registrations.clear();
            socket.datagrams.clear();
            self.net.bound.retain(|_, holder| *holder != id);
            self.close_stream(id);
        }
    }

    pub(super) fn on_network_event(&mut self, event: NetworkEvent) {
        match event {
            NetworkEvent::Deliver(id) => self.deliver(id),
            NetworkEvent::Probe(id, unanswered) => self.probe(id, unanswered),
            NetworkEvent::Datagram(datagram) => self.deliver_datagram(datagram),
        }
    }

    fn schedule_network_event(&mut self, at: Duration, event: NetworkEvent) {
        self.timeline.schedule(at, ScheduledKernelEvent::Network(event));
    }

    fn arrival_time(&mut self, from: Machine, to: Machine) -> Duration {
        let delay = self.machine(from).link_delays[to.number()];
        self.timeline.now + LATENCY_MIN + delay + self.rng.up_to(self.timing.latency_max)
    }

    fn reaches(&self, from: Machine, to: Machine) -> bool {
        !self.machines[from.number()].is_cut_from[to.number()] && !self.machines[to.number()].is_off
    }
}
