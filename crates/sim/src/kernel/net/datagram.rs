//! Simulated UDP. Datagrams can be reordered, and are lost at random, on a cut link, or when the queue of the link or
//! of the receiver is full.

use super::{NetworkEvent, SocketId, SocketKind, UNBOUND, destination};
use crate::Machine;
use crate::kernel::call::SockaddrOutParams;
use crate::kernel::{Kernel, error};
use std::net::SocketAddrV4;

const QUEUED_MAX: usize = 256;
const PAYLOAD_BYTES_MAX: usize = 65_507;

pub(in crate::kernel) struct Datagram {
    from: SocketAddrV4,
    to: SocketAddrV4,
    machine: Machine,
    bytes: Vec<u8>,
}

impl Kernel {
    pub(super) fn connect_datagrams(&mut self, id: SocketId, to: SocketAddrV4) -> i64 {
        if destination(self.net[id].machine, to).is_none() {
            return error(libc::ENETUNREACH);
        }
        if self.net[id].local == UNBOUND {
            self.net.bind(id, self.net.source(id, to));
        }
        self.net[id].remote = to;
        0
    }

    pub(super) fn send_datagram(&mut self, id: SocketId, bytes: &[u8], to: SocketAddrV4) -> i64 {
        let sender = self.net[id].machine;
        let Some(machine) = destination(sender, to) else { return error(libc::ENETUNREACH) };
        if bytes.len() > PAYLOAD_BYTES_MAX {
            return error(libc::EMSGSIZE);
        }
        if self.net[id].local == UNBOUND {
            self.net.bind(id, UNBOUND);
        }
        self.trace.record_bytes(bytes);
        if self.reaches(sender, machine) && !self.rng.one_in(self.timing.datagram_loss_one_in) {
            let datagram =
                Datagram { from: self.net.source(id, to), to, machine, bytes: bytes.to_vec() };
            let mut at = self.arrival_time(sender, machine);
            let now = self.timeline.now;
            if let Some(link) = &mut self.machine(sender).limited_links[machine.number()] {
                if link.is_queue_full(now) {
                    return bytes.len() as i64;
                }
                at += link.enqueue(bytes.len(), now) - now;
            }
            self.schedule_network_event(at, NetworkEvent::Datagram(datagram));
        }
        bytes.len() as i64
    }

    pub(super) fn deliver_datagram(&mut self, datagram: Datagram) {
        if let Some(id) = self.net.bound_at(datagram.machine, SocketKind::Datagram, datagram.to)
            && self.net[id].datagrams.len() < QUEUED_MAX
            && [UNBOUND, datagram.from].contains(&self.net[id].remote)
        {
            self.net[id].datagrams.push_back(datagram);
            self.notify(id);
        }
    }

    pub(super) fn receive_datagram(
        &mut self,
        id: SocketId,
        buffer: &mut [u8],
        is_peek: bool,
        from: Option<&mut SockaddrOutParams<'_>>,
    ) -> i64 {
        let queue = &mut self.net[id].datagrams;
        let Some(datagram) = queue.front() else { return error(libc::EAGAIN) };
        let count = datagram.bytes.len().min(buffer.len());
        buffer[..count].copy_from_slice(&datagram.bytes[..count]);
        if let Some(from) = from {
            from.set(datagram.from);
        }
        if !is_peek {
            queue.pop_front();
        }
        count as i64
    }
}
