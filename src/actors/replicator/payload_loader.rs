//! Loads the missing payloads of outgoing Raft messages from the log. The reads run on the blocking pool, so that a
//! slow read for one Raft group does not delay the heartbeats of the others.

use crate::log::LogView;
use crate::partition::peers::Outgoing;
use duramen_model::{GroupId, PeerEntry, PeerKind, PeerPayload, with_causes};
use std::collections::{BTreeMap, VecDeque};
use tokio::task::JoinHandle;

/// A Raft message that has been taken from the outbox in order to be sent to the peer.
#[derive(Debug)]
pub(super) struct DequeuedRaftMessage {
    pub outgoing: Outgoing,
    /// The number of bytes for which the message counts against the outbox's limit.
    pub counted_bytes: u64,
}

/// A Raft message that is dropped, because its entries cannot be read from the log.
#[derive(Debug)]
pub(super) struct UnreadableRaftMessage {
    pub group: GroupId,
    pub counted_bytes: u64,
    pub reason: String,
}

/// Queues the messages whose payloads must be read from disk. Later appends of the same Raft group queue behind them to
/// preserve their order. All other messages bypass this queue.
#[derive(Debug, Default)]
pub(super) struct RaftPayloadDiskReadQueue {
    waiting: VecDeque<DequeuedRaftMessage>,
    /// For each Raft group, the number of append messages that are queued here or whose payload is being read.
    groups: BTreeMap<GroupId, usize>,
    reading: Option<RaftPayloadReadTask>,
}

#[derive(Debug)]
struct RaftPayloadReadTask {
    group: GroupId,
    counted_bytes: u64,
    /// Whether the connection that this read was started for has been lost. The next read still waits for this read, so
    /// that a hung disk does not fill the blocking pool.
    is_stale: bool,
    task: JoinHandle<Result<DequeuedRaftMessage, String>>,
}

fn is_stored(dequeued: &DequeuedRaftMessage) -> bool {
    let mut entries = dequeued.outgoing.message.entries.iter();
    entries.any(|entry| entry.payload == PeerPayload::Stored)
}

impl RaftPayloadDiskReadQueue {
    /// Finds a queued append of which `new` is a duplicate. A leader resends an unacknowledged append after each
    /// heartbeat. If many Raft groups queued all their duplicates, the disk reads and the follower would never catch
    /// up.
    pub fn repeated_by(&mut self, new: &DequeuedRaftMessage) -> Option<&mut DequeuedRaftMessage> {
        let place = |dequeued: &DequeuedRaftMessage| {
            let message = &dequeued.outgoing.message;
            (message.group, message.to, message.term, message.index)
        };
        if !self.groups.contains_key(&new.outgoing.message.group) || !is_stored(new) {
            return None;
        }
        self.waiting.iter_mut().find(|old| place(old) == place(new) && is_stored(old))
    }

    /// Returns the message if it can be sent at once, and otherwise queues it.
    pub fn pass_or_enqueue(
        &mut self,
        dequeued: DequeuedRaftMessage,
    ) -> Option<DequeuedRaftMessage> {
        let group = dequeued.outgoing.message.group;
        let kind = dequeued.outgoing.message.kind;
        let waits =
            is_stored(&dequeued) || kind == PeerKind::Append && self.groups.contains_key(&group);
        if !waits {
            return Some(dequeued);
        }
        *self.groups.entry(group).or_default() += 1;
        self.waiting.push_back(dequeued);
        None
    }

    /// Waits until the payloads of the next queued message are loaded, and returns it. This method is cancel safe.
    pub async fn next(&mut self) -> Result<DequeuedRaftMessage, UnreadableRaftMessage> {
        loop {
            let Some(reading) = &mut self.reading else {
                let Some(dequeued) = self.waiting.pop_front() else {
                    return std::future::pending().await;
                };
                let group = dequeued.outgoing.message.group;
                let counted_bytes = dequeued.counted_bytes;
                if !is_stored(&dequeued) {
                    self.decrement_group(group);
                    return Ok(dequeued);
                }
                let task = tokio::task::spawn_blocking(move || load_payloads(dequeued));
                self.reading =
                    Some(RaftPayloadReadTask { group, counted_bytes, is_stale: false, task });
                continue;
            };
            let outcome = (&mut reading.task).await;
            let group = reading.group;
            let counted_bytes = reading.counted_bytes;
            let is_stale = reading.is_stale;
            self.reading = None;
            if is_stale {
                continue;
            }
            self.decrement_group(group);
            let read = outcome.unwrap_or_else(|error| Err(format!("the read was lost: {error}")));
            return read.map_err(|reason| UnreadableRaftMessage { group, counted_bytes, reason });
        }
    }

    fn decrement_group(&mut self, group: GroupId) {
        if let Some(count) = self.groups.get_mut(&group) {
            *count -= 1;
            if *count == 0 {
                self.groups.remove(&group);
            }
        }
    }

    /// Drops all messages, because the connection is lost.
    pub fn clear(&mut self) {
        self.waiting.clear();
        self.groups.clear();
        if let Some(reading) = &mut self.reading {
            reading.is_stale = true;
        }
    }
}

/// Reads the message's missing payloads from the log. This function blocks on disk I/O.
fn load_payloads(mut dequeued: DequeuedRaftMessage) -> Result<DequeuedRaftMessage, String> {
    let Outgoing { message, log } = &mut dequeued.outgoing;
    let log = log.as_deref().ok_or("it refers to stored entries but has no log")?;
    for entry in &mut message.entries {
        if entry.payload == PeerPayload::Stored {
            entry.payload = read(log, entry)?;
        }
    }
    Ok(dequeued)
}

/// Reads an entry's payload. Checks the term, because the entry may have been replaced since the message was created.
fn read(log: &LogView, expected: &PeerEntry) -> Result<PeerPayload, String> {
    let stored = log.entry(expected.index).inspect_err(|error| log.damage().note(error));
    let stored = stored.map_err(|error| with_causes(&error))?;
    if stored.term != expected.term {
        let index = expected.index;
        let found = stored.term;
        return Err(format!("entry {index} has term {found} now, not {}", expected.term));
    }
    Ok(if stored.is_data {
        PeerPayload::Data(vec![stored.payload])
    } else {
        PeerPayload::Internal(stored.payload)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{NodeId, PeerMessage, RaftIndex, ReplicaId, Term};

    fn append_after(index: u64) -> DequeuedRaftMessage {
        let one = ReplicaId::new(NodeId(1), 1);
        let two = ReplicaId::new(NodeId(2), 2);
        let mut message = PeerMessage::new(GroupId::LOG, PeerKind::Append, one, two, Term(1));
        message.index = RaftIndex(index);
        let term = Term(1);
        let index = RaftIndex(index + 1);
        message.entries.push(PeerEntry { term, index, payload: PeerPayload::Stored });
        DequeuedRaftMessage { outgoing: Outgoing { message, log: None }, counted_bytes: 0 }
    }

    #[test]
    fn only_an_append_at_the_same_place_repeats_one_that_waits() {
        let mut filling = RaftPayloadDiskReadQueue::default();
        assert!(filling.pass_or_enqueue(append_after(5)).is_none());
        assert!(filling.repeated_by(&append_after(5)).is_some());
        assert!(filling.repeated_by(&append_after(6)).is_none());
    }
}
