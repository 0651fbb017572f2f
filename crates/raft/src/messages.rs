//! Converts messages between replicas to and from the Raft library's types. The library trusts its input, and panics on
//! some invalid messages. Every incoming message is therefore validated here, so that no peer can crash a replica.

use super::effects::{EntryPayloadPlaceholder, RaftEntryContent};
use super::membership::RaftMembership;
use super::membership::{Membership, MembershipChange, decode_with_index, encode_with_index};
use bytes::Bytes;
use duramen_model::{
    GroupId, PeerEntry, PeerKind, PeerMessage, PeerPayload, PeerSnapshot, RaftIndex, ReplicaId,
    Term,
};
use protobuf::Message as _;
use raft::prelude::{ConfChangeV2, Entry, EntryType, Message, MessageType, Snapshot};

/// The maximum number of entries in one message.
pub(super) const ENTRIES_MAX: usize = 1 << 16;
/// The highest term or index that a peer may send. It is low enough that arithmetic on such values cannot overflow.
const NUMBER_MAX: u64 = 1 << 60;
const CONTEXT_BYTES_MAX: usize = 64;

/// The reason why a peer's message is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPeerMessage {
    /// The message is for another replica or group.
    #[error("it is for another replica or group")]
    WrongRecipient,
    /// The sender of a response, or the receiver of a snapshot, is not a member.
    #[error("it involves a replica that is not a member of the group")]
    NotMember,
    /// A field is set that this kind of message does not have, or a field is out of bounds.
    #[error("a field is out of its bounds for this kind of message")]
    InvalidField,
    /// Entries with gaps, or with terms that decrease or exceed the message's term.
    #[error("its entries are not contiguous")]
    NonContiguousEntries,
    /// Data in the raft module's own encoding, such as a membership change, cannot be decoded.
    #[error("an internal entry, or the members in a snapshot, cannot be read")]
    Unreadable,
    /// The message refers to entries that the local log lacks, or holds with a different term.
    #[error("it contradicts the local log")]
    LogConflict,
    /// A response to a request that was not sent.
    #[error("it responds to a request that was not sent")]
    Unsolicited,
}

/// The Raft state of the receiving replica, against which a peer's message is validated.
pub(super) struct ReceivingReplicaState<'v> {
    pub group: GroupId,
    pub me: ReplicaId,
    pub term: u64,
    pub is_leader: bool,
    pub commit: u64,
    pub last_index: u64,
    /// The Raft group's members, and the log index of the membership change that established them.
    pub membership: (&'v Membership, RaftIndex),
    /// Looks up the term of the entry at a given index in the local log.
    pub term_of: &'v dyn Fn(u64) -> Option<u64>,
}

const KINDS: [(PeerKind, MessageType); 13] = [
    (PeerKind::Append, MessageType::MsgAppend),
    (PeerKind::AppendAnswer, MessageType::MsgAppendResponse),
    (PeerKind::Heartbeat, MessageType::MsgHeartbeat),
    (PeerKind::HeartbeatAnswer, MessageType::MsgHeartbeatResponse),
    (PeerKind::PreVote, MessageType::MsgRequestPreVote),
    (PeerKind::PreVoteAnswer, MessageType::MsgRequestPreVoteResponse),
    (PeerKind::Vote, MessageType::MsgRequestVote),
    (PeerKind::VoteAnswer, MessageType::MsgRequestVoteResponse),
    (PeerKind::Snapshot, MessageType::MsgSnapshot),
    (PeerKind::TimeoutNow, MessageType::MsgTimeoutNow),
    (PeerKind::TransferLeader, MessageType::MsgTransferLeader),
    (PeerKind::ReadIndex, MessageType::MsgReadIndex),
    (PeerKind::ReadIndexAnswer, MessageType::MsgReadIndexResp),
];

/// Whether messages of this kind have no term.
fn has_no_term(kind: PeerKind) -> bool {
    matches!(kind, PeerKind::TransferLeader | PeerKind::ReadIndex)
}

/// Validates a peer's message, and converts it to the Raft library's type.
pub(super) fn to_engine_message(
    message: &PeerMessage,
    view: &ReceivingReplicaState<'_>,
) -> Result<Message, InvalidPeerMessage> {
    if message.group != view.group || message.to != view.me || message.from == view.me {
        return Err(InvalidPeerMessage::WrongRecipient);
    }
    check_fields(message)?;
    let mut raft_message = Message::default();
    let kind = KINDS.iter().find(|(kind, _)| *kind == message.kind).expect("all kinds are listed");
    raft_message.set_msg_type(kind.1);
    raft_message.from = message.from.raw();
    raft_message.to = message.to.raw();
    raft_message.term = message.term.0;
    raft_message.log_term = message.log_term.0;
    raft_message.index = message.index.0;
    raft_message.commit = message.commit.0;
    raft_message.commit_term = message.commit_term.0;
    raft_message.reject = message.reject;
    raft_message.reject_hint = message.reject_hint.0;
    if matches!(message.kind, PeerKind::ReadIndex | PeerKind::ReadIndexAnswer) {
        let named = Entry { data: message.context.to_vec().into(), ..Entry::default() };
        raft_message.set_entries(vec![named].into());
    } else {
        raft_message.context = message.context.to_vec().into();
        raft_message.set_entries(entries(message)?.into());
    }
    if let Some(snapshot) = &message.snapshot {
        raft_message.set_snapshot(to_engine_snapshot(snapshot, message.term, view)?);
    }
    if message.term.0 >= view.term {
        check_against_log(message, view)?;
    }
    Ok(raft_message)
}

fn check_fields(message: &PeerMessage) -> Result<(), InvalidPeerMessage> {
    let PeerMessage { kind, term, log_term, index, commit, reject_hint, commit_term, .. } = message;
    let numbers = [
        term.0,
        log_term.0,
        index.0,
        commit.0,
        reject_hint.0,
        commit_term.0,
        message.context.len() as u64,
    ];
    let bounded = numbers.iter().all(|number| *number <= NUMBER_MAX)
        && message.context.len() <= CONTEXT_BYTES_MAX
        && message.entries.len() <= ENTRIES_MAX;
    // Reject snapshot requests and election priorities. duramen uses neither, and they make the Raft library panic in
    // some corner cases.
    let unused = message.request_snapshot == RaftIndex(0) && message.priority == 0;
    let shape = (*term == Term(0)) == has_no_term(*kind)
        && (message.entries.is_empty() || *kind == PeerKind::Append)
        && message.snapshot.is_some() == (*kind == PeerKind::Snapshot)
        && (!message.reject || is_response(*kind));
    let in_the_past = match kind {
        PeerKind::PreVote | PeerKind::Vote => log_term <= term,
        // The previous term may be 0 only at index 0. The Raft library also reports term 0 for indexes beyond the end
        // of its log, so an append with previous term 0 would wrongly match there.
        PeerKind::Append => log_term <= term && (*log_term == Term(0)) == (index.0 == 0),
        _ => true,
    };
    if bounded && unused && shape && in_the_past {
        Ok(())
    } else {
        Err(InvalidPeerMessage::InvalidField)
    }
}

fn is_response(kind: PeerKind) -> bool {
    let responses = [PeerKind::AppendAnswer, PeerKind::PreVoteAnswer, PeerKind::VoteAnswer];
    responses.contains(&kind)
}

fn entries(message: &PeerMessage) -> Result<Vec<Entry>, InvalidPeerMessage> {
    let mut index = message.index;
    let mut term = message.log_term;
    let mut made = Vec::with_capacity(message.entries.len());
    for entry in &message.entries {
        if entry.index != index.next()
            || entry.term == Term(0)
            || entry.term < term
            || entry.term > message.term
        {
            return Err(InvalidPeerMessage::NonContiguousEntries);
        }
        index = entry.index;
        term = entry.term;
        let mut raft_entry = Entry { index: index.0, term: term.0, ..Entry::default() };
        match &entry.payload {
            PeerPayload::Data(_) => {
                let handle =
                    EntryPayloadPlaceholder { records: 0, bytes: entry.payload.len_bytes() };
                raft_entry.data = handle.encode().into();
            }
            PeerPayload::Internal(bytes) if bytes.is_empty() => {}
            PeerPayload::Internal(bytes) => {
                let change =
                    MembershipChange::decode(bytes).ok_or(InvalidPeerMessage::Unreadable)?;
                raft_entry.set_entry_type(EntryType::EntryConfChangeV2);
                let encoded = change.to_engine().write_to_bytes();
                raft_entry.data = encoded.map_err(|_| InvalidPeerMessage::Unreadable)?.into();
            }
            PeerPayload::Stored => return Err(InvalidPeerMessage::NonContiguousEntries),
        }
        made.push(raft_entry);
    }
    Ok(made)
}

/// Converts a snapshot to the Raft library's type. The result carries the snapshot's membership or this replica's,
/// whichever is newer.
fn to_engine_snapshot(
    snapshot: &PeerSnapshot,
    term: Term,
    view: &ReceivingReplicaState<'_>,
) -> Result<Snapshot, InvalidPeerMessage> {
    let bounded = snapshot.index.0 <= NUMBER_MAX && snapshot.term <= term;
    if !bounded || snapshot.index == RaftIndex(0) || snapshot.term == Term(0) {
        return Err(InvalidPeerMessage::InvalidField);
    }
    let received = decode_with_index(&snapshot.membership).ok_or(InvalidPeerMessage::Unreadable)?;
    let known = view.membership;
    let (members, at) = if known.1 > received.1 { known } else { (&received.0, received.1) };
    if !members.contains(view.me) || !members.is_valid() {
        return Err(InvalidPeerMessage::NotMember);
    }
    let mut made = Snapshot::default();
    let meta = made.mut_metadata();
    meta.index = snapshot.index.0;
    meta.term = snapshot.term.0;
    meta.set_conf_state(members.to_engine());
    let mut data = encode_with_index(members, at).to_vec();
    // The snapshot data holds the encoded members, the state of the sender's log, and the members' encoded length.
    let membership_len = data.len() as u64;
    data.extend_from_slice(&snapshot.state);
    data.extend_from_slice(&membership_len.to_be_bytes());
    made.data = data.into();
    Ok(made)
}

/// Decodes the snapshot data that [`to_engine_snapshot`] wrote: the members, the index of the change that led to them,
/// and the state of the log.
pub(super) fn decode_snapshot_data(snapshot: &Snapshot) -> Option<(Membership, RaftIndex, Bytes)> {
    let (rest, len) = snapshot.data.split_last_chunk::<8>()?;
    let len = usize::try_from(u64::from_be_bytes(*len)).ok()?;
    let (membership, state) = rest.split_at_checked(len)?;
    let (membership, at) = decode_with_index(membership)?;
    Some((membership, at, Bytes::copy_from_slice(state)))
}

/// Rejects a message that would cause the Raft library either to panic or to count nonexistent log entries.
fn check_against_log(
    message: &PeerMessage,
    view: &ReceivingReplicaState<'_>,
) -> Result<(), InvalidPeerMessage> {
    let fits = match message.kind {
        PeerKind::Heartbeat => message.commit.0 <= view.last_index,
        PeerKind::Snapshot => message.snapshot.as_ref().is_none_or(|snapshot| {
            // Replicas agree on committed entries, so a snapshot at the local commit index must have that entry's term.
            let known = (view.term_of)(snapshot.index.0);
            snapshot.index.0 != view.commit || known.is_none_or(|term| term == snapshot.term.0)
        }),
        PeerKind::AppendAnswer if view.is_leader && message.term.0 == view.term => {
            message.reject || message.index.0 <= view.last_index
        }
        _ => true,
    };
    if fits { Ok(()) } else { Err(InvalidPeerMessage::LogConflict) }
}

/// Converts an outgoing message from the Raft library's type. Returns `None` if it has no receiver.
pub(super) fn to_peer(group: GroupId, me: ReplicaId, raft_message: Message) -> Option<PeerMessage> {
    let to = ReplicaId::from_raw(raft_message.to)?;
    let (kind, _) = *KINDS.iter().find(|(_, kind)| *kind == raft_message.get_msg_type())?;
    let from = ReplicaId::from_raw(raft_message.from).unwrap_or(me);
    let mut message = PeerMessage::new(group, kind, from, to, Term(raft_message.term));
    message.log_term = Term(raft_message.log_term);
    message.index = RaftIndex(raft_message.index);
    message.commit = RaftIndex(raft_message.commit);
    message.commit_term = Term(raft_message.commit_term);
    message.reject = raft_message.reject;
    message.reject_hint = RaftIndex(raft_message.reject_hint);
    message.context = raft_message.context.to_vec().into();
    match kind {
        PeerKind::ReadIndex | PeerKind::ReadIndexAnswer => {
            let named = raft_message.entries.first()?;
            message.context = named.data.to_vec().into();
        }
        PeerKind::Append => {
            let stored = |entry: &Entry| PeerEntry {
                term: Term(entry.term),
                index: RaftIndex(entry.index),
                payload: PeerPayload::Stored,
            };
            message.entries = raft_message.entries.iter().map(stored).collect();
        }
        PeerKind::Snapshot => {
            let meta = raft_message.get_snapshot().get_metadata();
            let data = &raft_message.get_snapshot().data;
            message.snapshot = Some(PeerSnapshot {
                index: RaftIndex(meta.index),
                term: Term(meta.term),
                membership: data.to_vec().into(),
                state: Bytes::new(),
            });
        }
        _ => {}
    }
    Some(message)
}

/// Decodes the membership change in an entry that the Raft library or [`to_engine_message`] created.
fn change_of(entry: &Entry) -> Option<MembershipChange> {
    let mut change = ConfChangeV2::default();
    change.merge_from_bytes(&entry.data).ok()?;
    Some(MembershipChange::of_engine(&change))
}

/// Converts an entry's content from the Raft library's type.
pub(super) fn content_of(entry: &Entry) -> RaftEntryContent {
    match entry.get_entry_type() {
        EntryType::EntryNormal => EntryPayloadPlaceholder::decode(&entry.data)
            .map_or(RaftEntryContent::Internal(Bytes::new()), RaftEntryContent::Data),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            let change = change_of(entry).expect("made by the engine in this process");
            RaftEntryContent::Internal(change.encode())
        }
    }
}
