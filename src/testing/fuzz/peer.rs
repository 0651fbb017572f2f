//! Fuzzes the bounds check, decoding and conversion of messages from other nodes. Also fuzzes the state in Raft
//! snapshots, which consists of the producer table and the list of cold files.

use bytes::Bytes;
use duramen_actors::raft::snapshots;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{
    MessageBoundsError, SizeLimitedPeerMessage, commit_from_pb, commit_to_pb, message_from_pb,
    message_to_pb, wire_bytes,
};
use duramen_frontends::grpc::peer_condition::apply_status_change;
use duramen_log::batch::{BatchFacts, BatchKind, ProducerBatch};
use duramen_log::cold::ColdList;
use duramen_log::producers::{ProducerTable, read_snapshot_state, snapshot_state};
use duramen_metadata::cluster::view::NodeStatusReport;
use duramen_model::{
    GroupId, NodeId, Offset, PeerEntry, PeerKind, PeerMessage, PeerPayload, PeerSnapshot,
    RaftIndex, ReplicaId, Term, Timestamp,
};
use prost::Message;

const KINDS: u8 = 7;

pub(super) fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = super::choice(bytes, KINDS) else { return };
    match kind {
        0 => frame(bytes, false),
        1 => frame(bytes, true),
        2 => check_message::<pb::JoinRequest>(bytes),
        3 => check_message::<pb::ChangeRequest>(bytes),
        4 => check_message::<pb::PeerNotice>(bytes),
        5 => check_message::<pb::JoinResponse>(bytes),
        _ => snapshot(bytes),
    }
}

fn check_message<M: SizeLimitedPeerMessage + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
    drop(decoded::<M>(bytes, false));
}

/// Decodes a peer's message, and returns it if it passes the bounds check, `M::check`. Asserts that the bounds check
/// can parse every message that the decoder accepts.
fn decoded<M: SizeLimitedPeerMessage + PartialEq + std::fmt::Debug>(
    bytes: &[u8],
    first: bool,
) -> Option<M> {
    let bounds_check = M::check(bytes, first);
    let decoded = M::decode(bytes);
    if let Ok(message) = &decoded {
        assert_ne!(bounds_check, Err(MessageBoundsError::Unreadable), "the two read alike");
        let again = M::decode(message.encode_to_vec().as_slice());
        assert_eq!(again.as_ref(), Ok(message), "encoding must round-trip");
    }
    if bounds_check.is_ok() { decoded.ok() } else { None }
}

fn frame(bytes: &[u8], first: bool) {
    let Some(frame) = decoded::<pb::PeerFrame>(bytes, first) else { return };
    if let Some(change) = frame.status {
        let mut once = NodeStatusReport::default();
        apply_status_change(&mut once, change.clone());
        let mut twice = once.clone();
        apply_status_change(&mut twice, change);
        assert_eq!(once, twice, "a change holds absolute values");
    }
    for sent in frame.commits {
        assert!(commit_from_pb(sent).ok().is_none_or(|notice| commit_to_pb(notice) == sent));
    }
    for sent in frame.messages {
        let Ok(message) = message_from_pb(sent) else { continue };
        assert!(message.len_bytes() <= bytes.len() as u64, "no byte is made up");
        let indexes = message.entries.iter().map(|entry| entry.index.0);
        assert!(indexes.eq((message.index.0..).skip(1).take(message.entries.len())), "they join");
        let foreseen = wire_bytes(&message);
        let sent = message_to_pb(message.clone()).expect("what arrived can be sent on");
        let frame = pb::PeerFrame { messages: vec![sent.clone()], ..Default::default() };
        assert!(frame.encoded_len() as u64 <= foreseen, "its size is foreseen");
        assert_eq!(message_from_pb(sent), Ok(message), "sent on as it came");
    }
}

/// Decodes the bytes as the state that a Raft snapshot carries, and checks that the state round-trips.
fn snapshot(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok((offset, table)) = read_snapshot_state(bytes.clone()) {
        assert_eq!(snapshot_state(offset, &table), bytes, "there is one way to write it");
    }
    if let Ok((offset, table, list)) = snapshots::decode(bytes.clone()) {
        assert!(list.is_empty() || list.end >= offset, "no offset is missing");
        let state = snapshot_state(offset, &table);
        let is_bare = list == ColdList::default() && state == bytes;
        assert!(is_bare || snapshots::encode(&list, &state) == bytes, "no byte is ignored");
    }
    if let Ok(table) = ProducerTable::decode(&bytes) {
        assert_eq!(table.encode(), bytes, "there is one way to write it");
        let mut used = table.clone();
        used.transaction_view().aborted.within(Offset(0)..Offset(u64::MAX));
        used.forget_aborted(Offset(3));
        used.forget_idle(Timestamp(i64::MAX));
        used.forget_oldest(Offset(3), 1);
        used.make_room();
        assert_eq!(ProducerTable::decode(&used.encode()), Ok(used), "valid after housekeeping");
        let state = snapshot_state(Offset(3), &table);
        let (offset, again) = read_snapshot_state(state).expect("written by us");
        assert_eq!((offset, again.encode()), (Offset(3), bytes), "encoding must round-trip");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let replica = |node| ReplicaId::new(NodeId(node), 7);
    let message = |kind| PeerMessage::new(GroupId::LOG, kind, replica(1), replica(2), Term(4));
    let entry = |index, payload| PeerEntry { term: Term(4), index: RaftIndex(index), payload };
    let mut append = message(PeerKind::Append);
    append.index = RaftIndex(8);
    append.entries = vec![
        entry(9, PeerPayload::Internal(Bytes::new())),
        entry(10, PeerPayload::Data(vec![Bytes::from(vec![7; 61])])),
    ];
    let mut begin = message(PeerKind::Snapshot);
    let table = ProducerTable::new(100);
    begin.snapshot = Some(PeerSnapshot {
        index: RaftIndex(12),
        term: Term(3),
        membership: Bytes::from_static(b"members"),
        state: snapshot_state(Offset(40), &table),
    });
    let mut read = message(PeerKind::ReadIndex);
    read.context = Bytes::from_static(b"r1");
    let all = [append, begin, read, message(PeerKind::Vote), message(PeerKind::Quiesce)];
    let sent = all.map(|message| message_to_pb(message).expect("small"));
    let frame = |messages| pb::PeerFrame { messages, ..Default::default() }.encode_to_vec();
    let mut seeds: Vec<Vec<u8>> =
        sent.iter().map(|one| super::of_kind(0, frame(vec![one.clone()]))).collect();
    let mut whole = pb::PeerFrame { messages: sent.to_vec(), ..Default::default() };
    whole.leads = vec![pb::Leads { group: 1 << 32, term: 2, replica: replica(1).raw() }; 3];
    let from = replica(1).raw();
    let to = replica(2).raw();
    whole.commits = vec![pb::CommitNotice { group: 1 << 32, from, to, term: 2, commit: 7 }; 2];
    seeds.push(super::of_kind(0, whole.encode_to_vec()));
    let introduction = pb::Introduction { uuid: "uuid-1".into(), ..Default::default() };
    let first = pb::PeerFrame { introduction: Some(introduction), ..Default::default() };
    seeds.push(super::of_kind(1, first.encode_to_vec()));
    let join = pb::JoinRequest { name: "n2".into(), ..Default::default() };
    seeds.push(super::of_kind(2, join.encode_to_vec()));
    let command = Bytes::from_static(br#"{"v":1}"#);
    let change = pb::ChangeRequest { command, ..Default::default() };
    seeds.push(super::of_kind(3, change.encode_to_vec()));
    // Test the memory limit with 600 empty messages. Each takes two bytes on the wire, but a whole struct in memory.
    seeds.push(super::of_kind(0, [18, 0].repeat(600)));
    seeds.push(super::of_kind(6, snapshot_state(Offset(40), &table)));
    seeds.push(super::of_kind(6, of_one_producer()));
    seeds.push(super::of_kind(6, with_transactions()));
    let mut list = ColdList::default();
    list.end = Offset(40);
    list.compacted = Offset(40);
    seeds.push(super::of_kind(6, snapshots::encode(&list, &snapshot_state(Offset(40), &table))));
    seeds
}

/// Returns an encoded producer table of format 2, with one aborted and one open transaction.
fn with_transactions() -> Bytes {
    let mut table = ProducerTable::new(100);
    let kinds = [BatchKind::Transactional, BatchKind::Marker { number: 1, is_commit: false }];
    for (offset, kind) in (0..3).zip(kinds.into_iter().cycle()) {
        let facts = BatchFacts {
            producer_id: 5,
            epoch: 1,
            first_sequence: offset / 2,
            record_count: 1,
            relative_offset: 0,
            max_timestamp: Timestamp(7),
        };
        table.apply_batch(&ProducerBatch { facts, kind }, Offset(offset as u64));
    }
    table.encode()
}

/// Returns an encoded producer table with one producer, in the format of `log/producers/codec.rs`.
fn of_one_producer() -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.extend(8u32.to_be_bytes());
    bytes.extend(9u64.to_be_bytes());
    bytes.extend(1u32.to_be_bytes());
    bytes.extend(5i64.to_be_bytes());
    bytes.extend(0i16.to_be_bytes());
    bytes.push(1);
    bytes.extend(0i32.to_be_bytes());
    bytes.extend(2i32.to_be_bytes());
    bytes.extend(4u64.to_be_bytes());
    bytes.extend(1i64.to_be_bytes());
    bytes
}
