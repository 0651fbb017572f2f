//! Delays one request between two machines, or its response, for as long as a test wants.

use super::{SocketId, SocketKind};
use crate::kernel::Kernel;
use crate::machine::{Machine, with_kernel_mut};

/// Selects whether an [`InjectedTcpDelayGuard`] holds back the request or the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelayedTrafficDirection {
    /// Holds back the matching write itself. The sender's connection is reset, but the receiver does not notice the
    /// reset.
    Request,
    /// Holds back everything that the receiver writes to the connection after the matching write.
    Response,
}

/// An injected fault that holds back the next TCP write that contains a pattern, or the response to that write. It
/// ignores connections to and from [`Machine::TEST`]. The held bytes are delivered when this value is dropped.
#[derive(Debug)]
pub struct InjectedTcpDelayGuard(usize);

pub(super) enum InjectedTcpDelayState {
    Waiting { pattern: Vec<u8>, direction: DelayedTrafficDirection },
    Holding(SocketId),
    Ended,
}

impl InjectedTcpDelayGuard {
    /// Starts watching for a write that contains `pattern`.
    pub fn new(pattern: Vec<u8>, direction: DelayedTrafficDirection) -> Self {
        with_kernel_mut(|kernel| {
            kernel.net.delays.push(InjectedTcpDelayState::Waiting { pattern, direction });
            Self(kernel.net.delays.len() - 1)
        })
    }

    /// Returns whether any bytes are being held back.
    pub fn is_holding(&self) -> bool {
        with_kernel_mut(|kernel| match kernel.net.delays[self.0] {
            InjectedTcpDelayState::Holding(id) => kernel.net[id].stream.is_sending(),
            InjectedTcpDelayState::Waiting { .. } | InjectedTcpDelayState::Ended => false,
        })
    }
}

impl Drop for InjectedTcpDelayGuard {
    fn drop(&mut self) {
        with_kernel_mut(|kernel| {
            let state =
                std::mem::replace(&mut kernel.net.delays[self.0], InjectedTcpDelayState::Ended);
            if let InjectedTcpDelayState::Holding(id) = state {
                kernel.net[id].stream.is_held = false;
                kernel.deliver(id);
            }
        });
    }
}

impl Kernel {
    /// Starts holding back a connection's traffic if `bytes` contain the pattern that an `InjectedTcpDelayGuard` is watching for.
    /// Must be called after `bytes` were queued for sending.
    pub(super) fn delay_if_wanted(&mut self, sender: SocketId, bytes: &[u8]) {
        let Some(receiver) = self.net[sender].stream.peer else { return };
        if [sender, receiver].iter().any(|id| self.net[*id].machine == Machine::TEST) {
            return;
        }
        let wanted = self.net.delays.iter().enumerate().find_map(|(at, state)| match state {
            InjectedTcpDelayState::Waiting { pattern, direction } => {
                bytes.windows(pattern.len()).any(|it| it == pattern).then_some((at, *direction))
            }
            InjectedTcpDelayState::Holding(_) | InjectedTcpDelayState::Ended => None,
        });
        let Some((at, direction)) = wanted else { return };
        let held = if direction == DelayedTrafficDirection::Response {
            receiver
        } else {
            self.replace_end(sender, receiver)
        };
        self.net[held].stream.is_held = true;
        self.net.delays[at] = InjectedTcpDelayState::Holding(held);
    }

    /// Moves the sender's end of a connection to a new socket that no program owns, and resets the sender's socket.
    fn replace_end(&mut self, sender: SocketId, receiver: SocketId) -> SocketId {
        let other = self.net.add(SocketKind::Stream, self.net[sender].machine);
        self.net[other].stream = std::mem::take(&mut self.net[sender].stream);
        self.net[other].references = 1;
        self.net[other].remote = self.net[sender].remote;
        self.net.link(other, receiver);
        self.break_stream(sender, libc::ECONNRESET);
        other
    }
}
