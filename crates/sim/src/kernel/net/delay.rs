//! Delays one request between two machines, or its answer, for as long as a test wants.

use super::{Kind, SocketId};
use crate::kernel::Kernel;
use crate::machine::{Machine, change};

/// What a [`Delay`] holds back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The write itself. Its sender's connection is reset, and the receiver does not notice that.
    Request,
    /// All that the receiver writes to that connection afterwards.
    Answer,
}

/// Waits for the next write with a pattern, on a connection between two machines other than [`Machine::TEST`].
/// Dropping it delivers what it holds.
#[derive(Debug)]
pub struct Delay(usize);

pub(super) enum State {
    Waiting { pattern: Vec<u8>, part: Part },
    Holding(SocketId),
    Ended,
}

impl Delay {
    /// Begins to wait.
    pub fn new(pattern: Vec<u8>, part: Part) -> Self {
        change(|kernel| {
            kernel.net.delays.push(State::Waiting { pattern, part });
            Self(kernel.net.delays.len() - 1)
        })
    }

    /// Whether it holds bytes back.
    pub fn is_holding(&self) -> bool {
        change(|kernel| match kernel.net.delays[self.0] {
            State::Holding(id) => kernel.net[id].stream.is_sending(),
            State::Waiting { .. } | State::Ended => false,
        })
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        change(|kernel| {
            let state = std::mem::replace(&mut kernel.net.delays[self.0], State::Ended);
            if let State::Holding(id) = state {
                kernel.net[id].stream.is_held = false;
                kernel.deliver(id);
            }
        });
    }
}

impl Kernel {
    /// Call it after `bytes` were put on their way.
    pub(super) fn delay_if_wanted(&mut self, sender: SocketId, bytes: &[u8]) {
        let Some(receiver) = self.net[sender].stream.peer else { return };
        if [sender, receiver].iter().any(|id| self.net[*id].machine == Machine::TEST) {
            return;
        }
        let wanted = self.net.delays.iter().enumerate().find_map(|(at, state)| match state {
            State::Waiting { pattern, part } => {
                bytes.windows(pattern.len()).any(|it| it == pattern).then_some((at, *part))
            }
            State::Holding(_) | State::Ended => None,
        });
        let Some((at, part)) = wanted else { return };
        let held = if part == Part::Answer { receiver } else { self.replace_end(sender, receiver) };
        self.net[held].stream.is_held = true;
        self.net.delays[at] = State::Holding(held);
    }

    /// Moves the sender's end of a connection to a socket that no program has, and resets the sender's.
    fn replace_end(&mut self, sender: SocketId, receiver: SocketId) -> SocketId {
        let other = self.net.add(Kind::Stream, self.net[sender].machine);
        self.net[other].stream = std::mem::take(&mut self.net[sender].stream);
        (self.net[other].references, self.net[other].remote) = (1, self.net[sender].remote);
        self.net.link(other, receiver);
        self.break_stream(sender, libc::ECONNRESET);
        other
    }
}
