//! Outgoing messages. Those that claim that something is durable are held back until it is.

use duramen_model::{PeerKind, PeerMessage};
use std::collections::VecDeque;

/// The maximum number of messages that wait for the disk. Further messages are dropped, as a network may drop them, and
/// Raft retries.
const HELD_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct RaftMessageOutbox {
    /// The number of the state machine's latest step.
    step: u64,
    /// The newest step that writes anything.
    written: u64,
    /// The newest step that writes a term or a vote, or resets the log.
    voted: u64,
    /// All steps up to this one are durable.
    durable: u64,
    /// Messages in order, each with the step that it waits for.
    held: VecDeque<(u64, PeerMessage)>,
    free: Vec<PeerMessage>,
    /// Messages dropped for lack of room.
    dropped: u64,
}

impl RaftMessageOutbox {
    /// Records a step: whether it writes anything, and whether it writes a vote.
    pub fn record_step(&mut self, step: u64, writes: bool, votes: bool) {
        self.step = step;
        if writes {
            self.written = step;
        }
        if votes {
            self.voted = step;
        }
        if self.durable >= self.written {
            self.durable = step;
        }
    }

    /// Marks all steps up to `step` as durable, and later steps that write nothing.
    pub fn persisted(&mut self, step: u64) {
        self.durable = self.durable.max(step.min(self.step));
        if self.durable >= self.written {
            self.durable = self.step;
        }
        while let Some((_, message)) = self.held.pop_front_if(|(step, _)| *step <= self.durable) {
            self.free.push(message);
        }
        if self.held.is_empty() {
            self.held = VecDeque::new(); // free the queue's memory, so that idle groups hold none
        }
    }

    /// Sends a message once everything that it depends on is durable.
    pub fn send(&mut self, message: PeerMessage) {
        let claims_entries = matches!(
            message.kind,
            PeerKind::AppendAnswer
                | PeerKind::PreVote
                | PeerKind::PreVoteAnswer
                | PeerKind::Vote
                | PeerKind::VoteAnswer
        );
        // All other messages depend only on the term. A leader's appends thus leave while it writes the entries itself,
        // and a follower with a slow disk still responds to heartbeats.
        let awaits = if claims_entries { self.written } else { self.voted };
        if awaits <= self.durable {
            self.free.push(message);
        } else if self.held.len() < HELD_MAX {
            let awaits = self.held.back().map_or(awaits, |(newest, _)| awaits.max(*newest));
            self.held.push_back((awaits, message));
        } else {
            self.dropped += 1;
        }
    }

    /// Sends a message that depends on nothing.
    pub fn send_now(&mut self, message: PeerMessage) {
        self.free.push(message);
    }

    /// Takes the messages that may leave.
    pub fn take(&mut self) -> Vec<PeerMessage> {
        std::mem::take(&mut self.free)
    }

    pub fn durable(&self) -> u64 {
        self.durable
    }

    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    pub fn last_step(&self) -> u64 {
        self.step
    }

    pub fn has_outstanding(&self) -> bool {
        self.durable < self.written || !self.held.is_empty() || !self.free.is_empty()
    }
}
