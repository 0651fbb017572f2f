//! Converts the Raft messages between replicas to and from protobuf. Received messages are validated here, so that
//! later code never sees an invalid Raft group id or replica id, or entries whose indexes have gaps.

use crate::wire::pb::duramen::v1 as pb;
use duramen_model::{
    CommitNotice, GroupId, NodeHeartbeat, PeerEntry, PeerKind, PeerMessage, PeerPayload,
    PeerSnapshot, RaftIndex, ReplicaId, Term,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum payload size of one Raft message, in bytes.
pub const MESSAGE_BYTES_MAX: u64 = 64 << 20;
/// The maximum encoded size of a frame between nodes, in bytes. It has room for the largest Raft message and its
/// overhead.
pub const FRAME_BYTES_MAX: usize = (64 << 20) + (4 << 20);
/// The maximum number of log entries in one Raft message.
pub const ENTRIES_MAX: usize = 65_536;
/// The maximum size in bytes of a Raft message's `context` field, which identifies a read or a leadership transfer.
const CONTEXT_BYTES_MAX: usize = 4096;
/// The maximum encoding overhead of a message, in bytes.
const FRAMING_BYTES: u64 = 192;
/// The maximum encoding overhead of an entry, in bytes.
const ENTRY_FRAMING_BYTES: u64 = 40;

/// The reason that a Raft message cannot be sent to another node, or is rejected on arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerWireError {
    /// The message kind is unknown to this version of duramen.
    #[error("a message of kind {kind}, which this version does not know: upgrade the older node")]
    Kind {
        /// The kind's wire value.
        kind: i32,
    },
    /// The Raft group id is invalid.
    #[error("{raw} is not a valid group id")]
    Group {
        /// The invalid id.
        raw: u64,
    },
    /// The replica id is invalid.
    #[error("{raw} is not a valid replica id")]
    Replica {
        /// The invalid id.
        raw: u64,
    },
    /// The message has too many entries.
    #[error("a message of {entries} entries; at most {ENTRIES_MAX} are allowed")]
    Entries {
        /// The number of entries.
        entries: usize,
    },
    /// The message's entries are not contiguous.
    #[error("an entry at index {found} where {expected} was expected")]
    Gap {
        /// The expected index.
        expected: u64,
        /// The index found.
        found: u64,
    },
    /// The message's payload is too large.
    #[error("a message of {bytes} bytes of payload; at most {MESSAGE_BYTES_MAX} are allowed")]
    TooLarge {
        /// The payload's size.
        bytes: u64,
    },
    /// The message's context is too large.
    #[error("a context of {bytes} bytes; at most {CONTEXT_BYTES_MAX} are allowed")]
    Context {
        /// The context's size.
        bytes: usize,
    },
    /// The message has a field that its kind must not have, or lacks a required one.
    #[error("a message of kind {kind:?} {what}")]
    Shape {
        /// The message's kind.
        kind: PeerKind,
        /// A description of the problem.
        what: &'static str,
    },
    /// An entry cannot be sent, because its payload has not been loaded from the log.
    #[error("the entry at index {index} was not read from the log")]
    Unread {
        /// The entry's index.
        index: u64,
    },
}

/// An upper estimate of the bytes that a message takes on the wire.
pub fn wire_bytes(message: &PeerMessage) -> u64 {
    let around = |snapshot: &PeerSnapshot| snapshot.membership.len() + snapshot.state.len();
    let groups = message.entries.iter().map(|entry| match &entry.payload {
        PeerPayload::Data(groups) => groups.len() as u64 * 6,
        PeerPayload::Internal(_) | PeerPayload::Stored => 0,
    });
    FRAMING_BYTES
        + groups.sum::<u64>()
        + message.entries.len() as u64 * ENTRY_FRAMING_BYTES
        + message.len_bytes()
        + message.context.len() as u64
        + message.snapshot.as_ref().map_or(0, around) as u64
}

/// Converts an outgoing Raft message to protobuf.
///
/// # Errors
/// Fails if an entry's payload has not been loaded from the log, or the message exceeds a limit.
pub fn message_to_pb(message: PeerMessage) -> Result<pb::GroupMessage, PeerWireError> {
    check_size(&message)?;
    let entries = message.entries.into_iter().map(entry_to_pb).collect::<Result<_, _>>()?;
    Ok(pb::GroupMessage {
        group: message.group.raw(),
        kind: kind_to_pb(message.kind) as i32,
        from: message.from.raw(),
        to: message.to.raw(),
        term: message.term.0,
        log_term: message.log_term.0,
        index: message.index.0,
        commit: message.commit.0,
        commit_term: message.commit_term.0,
        reject: message.reject,
        is_unread: message.is_unread,
        reject_hint: message.reject_hint.0,
        request_snapshot: message.request_snapshot.0,
        priority: message.priority,
        context: message.context,
        entries,
        snapshot: message.snapshot.map(|snapshot| pb::GroupSnapshot {
            index: snapshot.index.0,
            term: snapshot.term.0,
            membership: snapshot.membership,
            state: snapshot.state,
        }),
    })
}

/// Validates a received Raft message and converts it from protobuf.
///
/// # Errors
/// Fails if the message is invalid, which means that its sender violates the protocol or uses a newer version.
pub fn message_from_pb(message: pb::GroupMessage) -> Result<PeerMessage, PeerWireError> {
    let kind = kind_from_pb(message.kind)?;
    let group =
        GroupId::from_raw(message.group).ok_or(PeerWireError::Group { raw: message.group })?;
    let replica = |raw| ReplicaId::from_raw(raw).ok_or(PeerWireError::Replica { raw });
    if message.entries.len() > ENTRIES_MAX {
        return Err(PeerWireError::Entries { entries: message.entries.len() });
    }
    if kind != PeerKind::Append && !message.entries.is_empty() {
        return Err(PeerWireError::Shape { kind, what: "has entries" });
    }
    if (kind == PeerKind::Snapshot) != message.snapshot.is_some() {
        let what = if message.snapshot.is_some() { "has a snapshot" } else { "has no snapshot" };
        return Err(PeerWireError::Shape { kind, what });
    }
    let mut previous = message.index;
    for entry in &message.entries {
        let expected = previous.checked_add(1);
        if expected != Some(entry.index) {
            let expected = expected.unwrap_or(u64::MAX);
            return Err(PeerWireError::Gap { expected, found: entry.index });
        }
        previous = entry.index;
    }
    let entries = message.entries.into_iter().map(|entry| entry_from_pb(entry, kind));
    let message = PeerMessage {
        group,
        kind,
        from: replica(message.from)?,
        to: replica(message.to)?,
        term: Term(message.term),
        log_term: Term(message.log_term),
        index: RaftIndex(message.index),
        commit: RaftIndex(message.commit),
        commit_term: Term(message.commit_term),
        reject: message.reject,
        is_unread: message.is_unread,
        reject_hint: RaftIndex(message.reject_hint),
        request_snapshot: RaftIndex(message.request_snapshot),
        priority: message.priority,
        context: message.context,
        entries: entries.collect::<Result<_, _>>()?,
        snapshot: message.snapshot.map(|snapshot| PeerSnapshot {
            index: RaftIndex(snapshot.index),
            term: Term(snapshot.term),
            membership: snapshot.membership,
            state: snapshot.state,
        }),
    };
    check_size(&message)?;
    Ok(message)
}

/// Converts a commit notice to protobuf.
pub fn commit_to_pb(notice: CommitNotice) -> pb::CommitNotice {
    let CommitNotice { group, from, to, term: Term(term), commit: RaftIndex(commit) } = notice;
    pb::CommitNotice { group: group.raw(), from: from.raw(), to: to.raw(), term, commit }
}

/// Validates a received commit notice and converts it from protobuf.
///
/// # Errors
/// Fails if the group id or a replica id is invalid.
pub fn commit_from_pb(notice: pb::CommitNotice) -> Result<CommitNotice, PeerWireError> {
    let pb::CommitNotice { group, from, to, term, commit } = notice;
    let replica = |raw| ReplicaId::from_raw(raw).ok_or(PeerWireError::Replica { raw });
    Ok(CommitNotice {
        group: GroupId::from_raw(group).ok_or(PeerWireError::Group { raw: group })?,
        from: replica(from)?,
        to: replica(to)?,
        term: Term(term),
        commit: RaftIndex(commit),
    })
}

/// Converts a node's heartbeat to protobuf.
pub fn heartbeat_to_pb(heartbeat: NodeHeartbeat) -> pb::NodeHeartbeat {
    let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    let silent_leaders = heartbeat
        .silent_leaders
        .into_iter()
        .map(|(group, time)| pb::SilentLeader { group: group.raw(), silent_ms: millis(time) })
        .collect();
    pb::NodeHeartbeat { coverage_ms: millis(heartbeat.coverage), silent_leaders }
}

/// Converts a node's heartbeat from protobuf.
///
/// # Errors
/// Fails if a group id is invalid.
pub fn heartbeat_from_pb(heartbeat: pb::NodeHeartbeat) -> Result<NodeHeartbeat, PeerWireError> {
    let mut silent_leaders = BTreeMap::new();
    for pb::SilentLeader { group: raw, silent_ms } in heartbeat.silent_leaders {
        let group = GroupId::from_raw(raw).ok_or(PeerWireError::Group { raw })?;
        silent_leaders.insert(group, Duration::from_millis(silent_ms.into()));
    }
    Ok(NodeHeartbeat {
        coverage: Duration::from_millis(heartbeat.coverage_ms.into()),
        silent_leaders,
    })
}

fn check_size(message: &PeerMessage) -> Result<(), PeerWireError> {
    if message.entries.len() > ENTRIES_MAX {
        return Err(PeerWireError::Entries { entries: message.entries.len() });
    }
    if message.context.len() > CONTEXT_BYTES_MAX {
        return Err(PeerWireError::Context { bytes: message.context.len() });
    }
    let around = |snapshot: &PeerSnapshot| snapshot.membership.len() + snapshot.state.len();
    let bytes = message.len_bytes() + message.snapshot.as_ref().map_or(0, around) as u64;
    if bytes > MESSAGE_BYTES_MAX {
        return Err(PeerWireError::TooLarge { bytes });
    }
    Ok(())
}

fn entry_to_pb(entry: PeerEntry) -> Result<pb::GroupEntry, PeerWireError> {
    let PeerEntry { term: Term(term), index: RaftIndex(index), payload } = entry;
    let bare = pb::GroupEntry { term, index, ..Default::default() };
    match payload {
        PeerPayload::Data(data) => Ok(pb::GroupEntry { data, ..bare }),
        PeerPayload::Internal(internal) => {
            Ok(pb::GroupEntry { is_internal: true, internal, ..bare })
        }
        PeerPayload::Stored => Err(PeerWireError::Unread { index }),
    }
}

fn entry_from_pb(entry: pb::GroupEntry, kind: PeerKind) -> Result<PeerEntry, PeerWireError> {
    let payload = match (entry.is_internal, entry.data, entry.internal) {
        (false, data, internal) if internal.is_empty() => PeerPayload::Data(data),
        (true, data, internal) if data.is_empty() => PeerPayload::Internal(internal),
        _ => return Err(PeerWireError::Shape { kind, what: "has an entry of two kinds" }),
    };
    Ok(PeerEntry { term: Term(entry.term), index: RaftIndex(entry.index), payload })
}

macro_rules! kinds {
    ($($kind:ident),+ $(,)?) => {
        fn kind_to_pb(kind: PeerKind) -> pb::PeerKind {
            match kind {
                $(PeerKind::$kind => pb::PeerKind::$kind),+
            }
        }

        fn kind_from_pb(kind: i32) -> Result<PeerKind, PeerWireError> {
            match pb::PeerKind::try_from(kind) {
                $(Ok(pb::PeerKind::$kind) => Ok(PeerKind::$kind),)+
                Ok(pb::PeerKind::Unspecified) | Err(_) => Err(PeerWireError::Kind { kind }),
            }
        }

        #[cfg(test)]
        const KINDS: &[PeerKind] = &[$(PeerKind::$kind),+];
    };
}

kinds!(
    Append,
    AppendAnswer,
    Heartbeat,
    HeartbeatAnswer,
    PreVote,
    PreVoteAnswer,
    Vote,
    VoteAnswer,
    Snapshot,
    TimeoutNow,
    TransferLeader,
    ReadIndex,
    ReadIndexAnswer,
    Quiesce,
);

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use duramen_model::NodeId;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use prost::Message as _;

    fn some_bytes() -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 0..40).prop_map(Bytes::from)
    }

    fn replica() -> impl Strategy<Value = ReplicaId> {
        (1..u32::MAX, 1..u32::MAX).prop_map(|(node, number)| ReplicaId::new(NodeId(node), number))
    }

    fn payload() -> impl Strategy<Value = PeerPayload> {
        prop_oneof![
            vec(some_bytes(), 0..3).prop_map(PeerPayload::Data),
            some_bytes().prop_map(PeerPayload::Internal),
        ]
    }

    fn message() -> impl Strategy<Value = PeerMessage> {
        let kind = proptest::sample::select(KINDS);
        let numbers = (any::<u32>(), any::<[u32; 7]>(), any::<i64>(), any::<bool>());
        let entries = vec((1..9u64, payload()), 0..6);
        let snapshot = (any::<u64>(), some_bytes(), some_bytes());
        (kind, replica(), replica(), numbers, some_bytes(), entries, snapshot).prop_map(
            |(kind, from, to, (group, n, priority, reject), context, entries, snapshot)| {
                let group = GroupId::from_raw(u64::from(group) << 32).unwrap();
                let mut message = PeerMessage::new(group, kind, from, to, Term(n[0].into()));
                message.log_term = Term(n[1].into());
                message.index = RaftIndex(n[2].into());
                message.commit = RaftIndex(n[3].into());
                message.commit_term = Term(n[4].into());
                message.reject = reject;
                message.priority = priority;
                message.reject_hint = RaftIndex(n[5].into());
                message.request_snapshot = RaftIndex(n[6].into());
                message.context = context;
                if kind == PeerKind::Append {
                    let at = message.index;
                    let numbered = (1..).zip(entries).map(|(step, (term, payload))| PeerEntry {
                        term: Term(term),
                        index: at.plus(step),
                        payload,
                    });
                    message.entries = numbered.collect();
                }
                if kind == PeerKind::Snapshot {
                    let (index, membership, state) = snapshot;
                    let index = RaftIndex(index);
                    let term = Term(3);
                    message.snapshot = Some(PeerSnapshot { index, term, membership, state });
                }
                message
            },
        )
    }

    proptest! {
        #[test]
        fn a_message_arrives_as_it_was_sent(message in message()) {
            let sent = message_to_pb(message.clone()).unwrap();
            let frame = pb::PeerFrame { messages: vec![sent], ..Default::default() };
            let bytes = frame.encode_to_vec();
            prop_assert!(bytes.len() as u64 <= wire_bytes(&message), "its size is foreseen");
            let mut read = pb::PeerFrame::decode(bytes.as_slice()).unwrap();
            prop_assert_eq!(message_from_pb(read.messages.remove(0)), Ok(message));
        }

        #[test]
        fn damaged_bytes_become_messages_that_keep_to_the_rules_or_errors(
            message in message(),
            damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        ) {
            let mut bytes = message_to_pb(message).unwrap().encode_to_vec();
            for (at, byte) in damage {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            if let Ok(read) = pb::GroupMessage::decode(bytes.as_slice())
                && let Ok(message) = message_from_pb(read)
            {
                prop_assert!(message.len_bytes() <= bytes.len() as u64, "no byte is made up");
                let indexes = message.entries.iter().map(|entry| entry.index.0);
                prop_assert!(indexes.eq((message.index.0 + 1..).take(message.entries.len())));
                prop_assert!(message_to_pb(message).is_ok());
            }
        }
    }

    fn append() -> pb::GroupMessage {
        let entry = |index| pb::GroupEntry { term: 2, index, ..Default::default() };
        pb::GroupMessage {
            kind: pb::PeerKind::Append as i32,
            from: ReplicaId::FIRST.raw(),
            to: ReplicaId::new(NodeId(2), 1).raw(),
            index: 7,
            entries: vec![entry(8), entry(9)],
            ..Default::default()
        }
    }

    #[test]
    fn what_must_not_be_believed_is_refused_with_what_is_wrong() {
        assert!(message_from_pb(append()).is_ok());
        let refusal = |spoil: fn(&mut pb::GroupMessage)| {
            let mut message = append();
            spoil(&mut message);
            message_from_pb(message).unwrap_err()
        };
        assert_eq!(refusal(|m| m.kind = 99), PeerWireError::Kind { kind: 99 });
        assert_eq!(refusal(|m| m.kind = 0), PeerWireError::Kind { kind: 0 });
        assert_eq!(refusal(|m| m.group = 5), PeerWireError::Group { raw: 5 });
        assert_eq!(refusal(|m| m.from = 1), PeerWireError::Replica { raw: 1 });
        assert_eq!(refusal(|m| m.to = 7 << 32), PeerWireError::Replica { raw: 7 << 32 });
        let gap = PeerWireError::Gap { expected: 9, found: 10 };
        assert_eq!(refusal(|m| m.entries[1].index = 10), gap);
        let wrapped = |m: &mut pb::GroupMessage| (m.index, m.entries[0].index) = (u64::MAX, 0);
        assert_eq!(refusal(wrapped), PeerWireError::Gap { expected: u64::MAX, found: 0 });
        let vote = |m: &mut pb::GroupMessage| m.kind = pb::PeerKind::Vote as i32;
        let what = "has entries";
        assert_eq!(refusal(vote), PeerWireError::Shape { kind: PeerKind::Vote, what });
        let kind = PeerKind::Append;
        let what = "has an entry of two kinds";
        let both = |m: &mut pb::GroupMessage| m.entries[0].internal = Bytes::from_static(b"x");
        assert_eq!(refusal(both), PeerWireError::Shape { kind, what });
        let many = |m: &mut pb::GroupMessage| {
            m.entries = vec![pb::GroupEntry::default(); ENTRIES_MAX + 1];
        };
        assert_eq!(refusal(many), PeerWireError::Entries { entries: ENTRIES_MAX + 1 });
        let context = |m: &mut pb::GroupMessage| m.context = vec![0; 4097].into();
        assert_eq!(refusal(context), PeerWireError::Context { bytes: 4097 });
        let huge = |m: &mut pb::GroupMessage| {
            m.entries[0].data = vec![vec![0; 1 << 20].into(); 65];
        };
        assert_eq!(refusal(huge), PeerWireError::TooLarge { bytes: 65 << 20 });
    }

    #[test]
    fn an_entry_that_was_not_read_never_leaves() {
        let mut message = message_from_pb(append()).unwrap();
        message.entries[1].payload = PeerPayload::Stored;
        assert_eq!(message_to_pb(message).unwrap_err(), PeerWireError::Unread { index: 9 });
    }
}
