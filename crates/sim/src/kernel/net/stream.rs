//! Simulated TCP, which never loses bytes in transit. A network partition delays them. Killing a machine closes its
//! connections, whereas after a power cut the peers are not notified.

use super::{NetworkEvent, SimulatedNetwork, SocketId, SocketKind, destination};
use crate::Machine;
use crate::kernel::{Kernel, error};
use std::collections::VecDeque;
use std::io::Read;
use std::net::SocketAddrV4;
use std::time::Duration;

/// The maximum number of bytes that are sent but not yet read.
const WINDOW_BYTES: usize = 256 << 10;
const RETRANSMISSION_INTERVAL: Duration = Duration::from_millis(200);

enum SimulatedTcpPacket {
    Connect,
    Data(Vec<u8>),
    /// Data that has entered the queue of a link with limited bandwidth.
    Burst(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Default)]
pub(super) struct TcpState {
    /// For a listener, the connections that have not been accepted yet.
    pub(super) backlog: Option<VecDeque<SocketId>>,
    pub(super) peer: Option<SocketId>,
    /// The `errno` that the next system call on this socket returns, or zero if no error is pending.
    pub(super) error: i32,
    /// Whether outgoing packets are held back, as if the link were cut.
    pub(super) is_held: bool,
    inbox: VecDeque<u8>,
    /// The packets in flight, in order, each with its earliest arrival time.
    outbox: VecDeque<(Duration, SimulatedTcpPacket)>,
    /// The number of sent bytes that the peer has not read yet.
    unread_bytes: usize,
    has_received_fin: bool,
    has_sent_fin: bool,
    is_broken: bool,
    is_probing: bool,
}

impl TcpState {
    pub(super) fn events(&self) -> i32 {
        let has_input =
            !self.inbox.is_empty() || self.backlog.as_ref().is_some_and(|it| !it.is_empty());
        let has_room = self.peer.is_some() && self.unread_bytes < WINDOW_BYTES;
        let is_closed = self.is_broken || self.has_received_fin && self.has_sent_fin;
        let conditions = [
            (has_input, libc::EPOLLIN),
            (has_room, libc::EPOLLOUT),
            (self.has_received_fin, libc::EPOLLIN | libc::EPOLLRDHUP),
            (is_closed, libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLHUP),
            (self.error != 0, libc::EPOLLERR),
        ];
        conditions.iter().filter(|(holds, _)| *holds).fold(0, |all, (_, events)| all | events)
    }

    pub(super) fn is_sending(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Removes up to `bytes_max` bytes of the data that is due from the front of the outbox.
    fn take_due_data(&mut self, bytes_max: usize, now: Duration) -> Vec<u8> {
        let mut taken = Vec::new();
        while taken.len() < bytes_max
            && let Some((at, SimulatedTcpPacket::Data(bytes))) = self.outbox.front_mut()
            && *at <= now
        {
            let count = bytes.len().min(bytes_max - taken.len());
            taken.extend_from_slice(&bytes[..count]);
            bytes.drain(..count);
            if bytes.is_empty() {
                self.outbox.pop_front();
            }
        }
        taken
    }

    fn take_error(&mut self) -> Option<i64> {
        (self.error != 0).then(|| error(std::mem::take(&mut self.error)))
    }

    /// The result of a blocking `connect`.
    pub(super) fn connect_result(&mut self) -> i64 {
        if self.peer.is_some() { 0 } else { self.take_error().unwrap_or(error(libc::EAGAIN)) }
    }
}

impl SimulatedNetwork {
    /// Returns the machine at the other end of a connection, which need not be established yet.
    fn remote_machine(&self, id: SocketId) -> Machine {
        let socket = &self[id];
        match socket.stream.peer {
            Some(peer) => self[peer].machine,
            None => destination(socket.machine, socket.remote).unwrap_or(socket.machine),
        }
    }

    pub(super) fn link(&mut self, one: SocketId, other: SocketId) {
        self[one].stream.peer = Some(other);
        self[other].stream.peer = Some(one);
    }
}

impl Kernel {
    pub(super) fn connect(&mut self, id: SocketId, to: SocketAddrV4) -> i64 {
        if destination(self.net[id].machine, to).is_none() {
            return error(libc::ENETUNREACH);
        }
        let mut local = self.net.source(id, to);
        if local.port() == 0 {
            local.set_port(self.net.ephemeral_port());
        }
        self.net[id].local = local;
        self.net[id].remote = to;
        self.queue_packet(id, SimulatedTcpPacket::Connect);
        error(libc::EINPROGRESS)
    }

    pub(super) fn send_stream(&mut self, id: SocketId, bytes: &[u8]) -> i64 {
        let stream = &mut self.net[id].stream;
        if stream.is_broken || stream.has_sent_fin {
            return stream.take_error().unwrap_or(error(libc::EPIPE));
        }
        if stream.peer.is_none() || stream.unread_bytes == WINDOW_BYTES {
            return error(libc::EAGAIN);
        }
        let bytes = &bytes[..bytes.len().min(WINDOW_BYTES - stream.unread_bytes)];
        stream.unread_bytes += bytes.len();
        self.trace.record_bytes(bytes);
        let is_split = bytes.len() > 1 && self.rng.one_in(self.timing.split_one_in);
        let (first, second) =
            bytes.split_at(if is_split { self.rng.below(bytes.len()) } else { 0 });
        for part in [first, second].into_iter().filter(|part| !part.is_empty()) {
            self.queue_packet(id, SimulatedTcpPacket::Data(part.to_vec()));
        }
        self.delay_if_wanted(id, bytes);
        bytes.len() as i64
    }

    pub(super) fn receive_stream(&mut self, id: SocketId, buffer: &mut [u8], is_peek: bool) -> i64 {
        let stream = &mut self.net[id].stream;
        if stream.inbox.is_empty() {
            let otherwise = if stream.is_broken { 0 } else { error(libc::EAGAIN) };
            return if stream.has_received_fin {
                0
            } else {
                stream.take_error().unwrap_or(otherwise)
            };
        }
        let count = (&*stream.inbox.make_contiguous()).read(buffer).unwrap_or_default();
        if !is_peek && let Some(peer) = stream.peer {
            stream.inbox.drain(..count);
            let was_full = self.net[peer].stream.unread_bytes == WINDOW_BYTES;
            self.net[peer].stream.unread_bytes -= count;
            if was_full {
                self.notify(peer);
            }
        }
        count as i64
    }

    pub(super) fn shut_down(&mut self, id: SocketId, how: i32) -> i64 {
        let stream = &mut self.net[id].stream;
        if stream.peer.is_none() || stream.is_broken {
            return error(libc::ENOTCONN);
        }
        stream.has_received_fin |= how != libc::SHUT_WR;
        if how != libc::SHUT_RD && !std::mem::replace(&mut stream.has_sent_fin, true) {
            self.queue_packet(id, SimulatedTcpPacket::Fin);
        }
        self.notify(id);
        0
    }

    pub(super) fn close_stream(&mut self, id: SocketId) {
        for waiting in self.net[id].stream.backlog.take().unwrap_or_default() {
            self.release(waiting);
        }
        let is_off = self.machines[self.net[id].machine.number()].is_off;
        let stream = &mut self.net[id].stream;
        let unread = std::mem::take(&mut stream.inbox);
        if is_off || stream.peer.is_none() {
            stream.outbox.clear();
        } else if !stream.is_broken {
            self.queue_packet(
                id,
                if unread.is_empty() { SimulatedTcpPacket::Fin } else { SimulatedTcpPacket::Reset },
            );
        }
    }

    pub(crate) fn reset_connections(&mut self, machine: Machine) {
        for id in (0..self.net.sockets.len()).map(SocketId) {
            if let Some(peer) = self.net[id].stream.peer
                && self.net[id].machine == machine
                && self.net[peer].machine != machine
            {
                self.break_stream(id, libc::ECONNRESET);
                self.break_stream(peer, libc::ECONNRESET);
            }
        }
    }

    pub(super) fn break_stream(&mut self, id: SocketId, errno: i32) {
        let stream = &mut self.net[id].stream;
        if !stream.is_broken {
            stream.is_broken = true;
            stream.error = errno;
            stream.outbox.clear();
            self.notify(id);
        }
    }

    fn queue_packet(&mut self, id: SocketId, packet: SimulatedTcpPacket) {
        let at = self.arrival_time(self.net[id].machine, self.net.remote_machine(id));
        if self.net[id].stream.outbox.is_empty() {
            self.schedule_network_event(at, NetworkEvent::Deliver(id));
        }
        self.net[id].stream.outbox.push_back((at, packet));
    }

    /// Delivers the packets that are due, in order.
    pub(super) fn deliver(&mut self, id: SocketId) {
        let near = self.net[id].machine;
        let peer = self.net[id].stream.peer;
        let far = self.net.remote_machine(id);
        // A connection that is not established yet needs the link to work in both directions for its handshake.
        let is_open = self.reaches(near, far) && (peer.is_some() || self.reaches(far, near));
        let is_open = is_open && !self.net[id].stream.is_held;
        let mtu = self.machines[near.number()].path_mtus[far.number()].unwrap_or(usize::MAX);
        while let Some(&(at, ref packet)) = self.net[id].stream.outbox.front() {
            let is_too_large = matches!(packet, SimulatedTcpPacket::Data(it) if it.len() > mtu);
            let is_open = is_open && !is_too_large;
            if at > self.timeline.now || !is_open {
                let at = if is_open { at } else { self.timeline.now + RETRANSMISSION_INTERVAL };
                return self.schedule_network_event(at, NetworkEvent::Deliver(id));
            }
            if self.queue_burst(id, near, far) {
                continue;
            }
            match (self.net[id].stream.outbox.pop_front(), peer) {
                (Some((_, packet)), Some(peer)) => self.handle_packet(peer, packet),
                _ => return self.handle_connect(id, far),
            }
        }
    }

    /// Moves the stream's next bytes into the link's queue. Returns `false` if the oldest packet need not wait for the
    /// link.
    fn queue_burst(&mut self, id: SocketId, near: Machine, far: Machine) -> bool {
        let Some(link) = &mut self.machines[near.number()].limited_links[far.number()] else {
            return false;
        };
        let stream = &mut self.net[id].stream;
        let burst = stream.take_due_data(link.burst_bytes_max(), self.timeline.now);
        if burst.is_empty() {
            return false;
        }
        let at = link.enqueue(burst.len(), self.timeline.now);
        stream.outbox.push_front((at, SimulatedTcpPacket::Burst(burst)));
        true
    }

    fn handle_packet(&mut self, id: SocketId, packet: SimulatedTcpPacket) {
        let is_gone = self.net[id].references == 0 || self.net[id].stream.is_broken;
        match packet {
            SimulatedTcpPacket::Data(_) | SimulatedTcpPacket::Burst(_) if is_gone => {
                return self.queue_packet(id, SimulatedTcpPacket::Reset);
            }
            SimulatedTcpPacket::Data(bytes) | SimulatedTcpPacket::Burst(bytes) => {
                self.net[id].stream.inbox.extend(&bytes)
            }
            SimulatedTcpPacket::Fin => self.net[id].stream.has_received_fin = true,
            SimulatedTcpPacket::Reset | SimulatedTcpPacket::Connect => {
                self.break_stream(id, libc::ECONNRESET)
            }
        }
        self.notify(id);
    }

    fn handle_connect(&mut self, id: SocketId, far: Machine) {
        let local = self.net[id].local;
        let remote = self.net[id].remote;
        let listener = self.net.bound_at(far, SocketKind::Stream, remote);
        let Some(listener) = listener.filter(|it| self.net[*it].stream.backlog.is_some()) else {
            return self.break_stream(id, libc::ECONNREFUSED);
        };
        let accepted = self.net.add(SocketKind::Stream, far);
        let options = self.net[listener].options.clone();
        let socket = &mut self.net[accepted];
        socket.local = remote;
        socket.remote = local;
        socket.references = 1;
        socket.options = options;
        self.net.link(id, accepted);
        self.net[listener].stream.backlog.get_or_insert_default().push_back(accepted);
        for changed in [listener, id, accepted] {
            self.start_probing(changed);
            self.notify(changed);
        }
    }

    /// Starts sending TCP keep-alive probes if the socket is connected and has `SO_KEEPALIVE` set.
    pub(super) fn start_probing(&mut self, id: SocketId) {
        let socket = &mut self.net[id];
        let is_wanted = socket.options.get(&(libc::SOL_SOCKET, libc::SO_KEEPALIVE)) == Some(&1);
        if is_wanted && socket.stream.peer.is_some() && !socket.stream.is_probing {
            socket.stream.is_probing = true;
            // Delay the first probe by a second, because the simulated program configures the keep-alive idle time
            // only after it has set `SO_KEEPALIVE`.
            let at = self.timeline.now + Duration::from_secs(1);
            self.schedule_network_event(at, NetworkEvent::Probe(id, 0));
        }
    }

    pub(super) fn probe(&mut self, id: SocketId, unanswered: i32) {
        let socket = &self.net[id];
        if socket.references == 0 || socket.stream.is_broken {
            return;
        }
        let Some(peer) = socket.stream.peer else { return };
        let option =
            |name, default| *socket.options.get(&(libc::IPPROTO_TCP, name)).unwrap_or(&default);
        let near = socket.machine;
        let far = self.net[peer].machine;
        let (seconds, unanswered) = if self.reaches(near, far) && self.reaches(far, near) {
            let has_forgotten =
                self.net[peer].references == 0 && self.net[peer].stream.outbox.is_empty();
            if has_forgotten && !socket.stream.has_received_fin {
                return self.break_stream(id, libc::ECONNRESET);
            }
            (option(libc::TCP_KEEPIDLE, 7200), 0)
        } else if i64::from(unanswered) < option(libc::TCP_KEEPCNT, 9) {
            (option(libc::TCP_KEEPINTVL, 75), unanswered + 1)
        } else {
            return self.break_stream(id, libc::ETIMEDOUT);
        };
        let at = self.timeline.now + Duration::from_secs(seconds as u64);
        self.schedule_network_event(at, NetworkEvent::Probe(id, unanswered));
    }
}
