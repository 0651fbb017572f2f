//! Tests of the order in which a peer gets the entries of several Raft groups.

use super::*;
use duramen_client::wire::peer::MessageAssembler;
use duramen_model::{NodeId, PeerEntry, TopicId};

const LIMITS: FrameLimits = FrameLimits { bytes: 1000, whole_bytes_max: 2000 };

fn group(partition: u32) -> GroupId {
    GroupId::partition_of(TopicId(1), partition)
}

fn append(partition: u32, after: u64, bytes: usize) -> PeerMessage {
    let to = ReplicaId::new(NodeId(2), 2);
    let mut message =
        PeerMessage::new(group(partition), PeerKind::Append, ReplicaId::FIRST, to, Term(1));
    let payload = match bytes {
        0 => PeerPayload::Stored,
        _ => PeerPayload::Data(vec![vec![7; bytes].into()]),
    };
    message.index = RaftIndex(after);
    message.entries.push(PeerEntry { term: Term(1), index: RaftIndex(after + 1), payload });
    message
}

struct Link {
    queue: EntryQueue,
    peer: MessageAssembler,
}

impl Link {
    fn new() -> Self {
        let limits = OutboxLimits { messages_max: 100, bytes_max: 1 << 20 };
        Self {
            queue: EntryQueue::new(limits, &MemoryPool::default()),
            peer: MessageAssembler::default(),
        }
    }

    fn push(&mut self, message: PeerMessage) -> bool {
        self.queue.push(Outgoing { message, log: None }, Instant::now())
    }

    /// Sends frames of live entries, and returns the index fields of the messages that arrive.
    fn send(&mut self, frames: usize) -> Vec<u64> {
        let mut arrived = Vec::new();
        for _ in 0..frames {
            let mut draft = FrameDraft::default();
            self.queue.fill(TrafficClass::Live, LIMITS, &mut draft);
            self.peer.assemble(&mut draft.frame).unwrap();
            arrived.extend(draft.frame.messages.iter().map(|message| message.index));
        }
        arrived
    }
}

#[test]
fn a_busy_group_takes_neither_the_room_nor_the_turns_of_another() {
    let mut link = Link::new();
    assert_eq!((0..100).filter(|after| link.push(append(0, *after, 100_000))).count(), 7);
    assert!(link.push(append(1, 500, 5000)));
    assert_eq!(link.send(12), [500]);
    assert_eq!(link.send(1000), [0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(link.queue.memory.pool().used_bytes(), 0);
}

#[test]
fn repeated_appends_cross_the_link_once() {
    let mut link = Link::new();
    for _ in 0..5 {
        assert!((0..3).all(|after| link.push(append(0, after, 10_000))));
        assert!(link.send(1).is_empty());
    }
    assert_eq!(link.send(200), [0, 1, 2]);
}

#[test]
fn no_more_messages_are_split_than_the_peer_accepts() {
    let mut link = Link::new();
    assert!((0..50).all(|partition| link.push(append(partition, 0, 3000))));
    assert_eq!(link.send(300).len(), 50);
}

#[test]
fn a_copy_that_becomes_urgent_keeps_its_order() {
    let mut link = Link::new();
    link.queue.classify(group(0), TrafficClass::Copy);
    assert!(link.push(append(0, 0, 0)) && link.push(append(0, 1, 100)));
    assert!(link.queue.start_load().is_some());
    link.queue.finish_load(Some(append(0, 0, 100)));
    assert!(link.send(1).is_empty());
    link.queue.classify(group(0), TrafficClass::Live);
    assert_eq!(link.send(1), [0, 1]);
    assert_eq!(link.queue.depth(), (0, 0));
}

#[test]
fn waiting_copies_hold_up_no_live_entries() {
    let mut link = Link::new();
    assert!(link.push(append(0, 0, 0)));
    assert!(link.queue.start_load().is_some());
    link.queue.finish_load(Some(append(0, 0, 1 << 20)));
    link.queue.classify(group(0), TrafficClass::Copy);
    assert!(link.push(append(1, 0, 500_000)) && link.push(append(2, 0, 0)));
    assert!(link.queue.start_load().is_some());
}
