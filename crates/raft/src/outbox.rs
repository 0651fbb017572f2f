//! A replica's outgoing Raft messages. A message that depends on a write is held back until that write is durable.

use duramen_model::{PeerKind, PeerMessage};
use std::collections::VecDeque;

/// The maximum number of messages that wait for a write to become durable. Further messages are dropped, which is safe
/// because Raft tolerates lost messages and retries.
const HELD_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct RaftMessageOutbox {
    /// The sequence number of the Raft state machine's latest step.
    step: u64,
    /// The number of the latest step that requested a disk write.
    last_write_step: u64,
    /// The number of the latest step that requested to persist a term or a vote, or to reset the log.
    last_vote_step: u64,
    /// The number of the step up to which all requested disk writes are durable.
    durable_step: u64,
    /// The messages that are held back, in order. Each has the number of the step whose writes must be durable first.
    awaiting_disk: VecDeque<(u64, PeerMessage)>,
    sendable: Vec<PeerMessage>,
    /// The number of messages that were dropped because `awaiting_disk` was full.
    dropped: u64,
}

impl RaftMessageOutbox {
    /// Records a new step of the state machine. `writes` says whether the step writes anything, and `votes` whether it
    /// writes a term or a vote, or resets the log.
    pub fn record_step(&mut self, step: u64, writes: bool, votes: bool) {
        self.step = step;
        if writes {
            self.last_write_step = step;
        }
        if votes {
            self.last_vote_step = step;
        }
        if self.durable_step >= self.last_write_step {
            self.durable_step = step;
        }
    }

    /// Marks all steps up to `step` as durable, and releases the messages that waited for them. If no later step writes
    /// anything, the later steps count as durable too.
    pub fn persisted(&mut self, step: u64) {
        self.durable_step = self.durable_step.max(step.min(self.step));
        if self.durable_step >= self.last_write_step {
            self.durable_step = self.step;
        }
        while let Some((_, message)) =
            self.awaiting_disk.pop_front_if(|(step, _)| *step <= self.durable_step)
        {
            self.sendable.push(message);
        }
        if self.awaiting_disk.is_empty() {
            self.awaiting_disk = VecDeque::new(); // free the queue's memory, so that idle groups hold none
        }
    }

    /// Queues a Raft message for sending. It is held back until the disk writes that it depends on are durable.
    pub fn send(&mut self, message: PeerMessage) {
        let claims_entries = matches!(
            message.kind,
            PeerKind::AppendAnswer
                | PeerKind::PreVote
                | PeerKind::PreVoteAnswer
                | PeerKind::Vote
                | PeerKind::VoteAnswer
        );
        // Other kinds of message wait only for the term and vote to be durable. A leader can therefore send entries
        // while it is still writing them, and a follower with a slow disk still responds to heartbeats.
        let awaits = if claims_entries { self.last_write_step } else { self.last_vote_step };
        if awaits <= self.durable_step {
            self.sendable.push(message);
        } else if self.awaiting_disk.len() < HELD_MAX {
            let awaits =
                self.awaiting_disk.back().map_or(awaits, |(newest, _)| awaits.max(*newest));
            self.awaiting_disk.push_back((awaits, message));
        } else {
            self.dropped += 1;
        }
    }

    /// Sends a message without waiting for any write to become durable.
    pub fn send_now(&mut self, message: PeerMessage) {
        self.sendable.push(message);
    }

    /// Removes and returns the messages that are ready to be sent.
    pub fn take(&mut self) -> Vec<PeerMessage> {
        std::mem::take(&mut self.sendable)
    }

    pub fn durable(&self) -> u64 {
        self.durable_step
    }

    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    pub fn last_step(&self) -> u64 {
        self.step
    }

    pub fn has_outstanding(&self) -> bool {
        self.durable_step < self.last_write_step
            || !self.awaiting_disk.is_empty()
            || !self.sendable.is_empty()
    }
}
