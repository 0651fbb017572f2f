mod disk;
mod followers;
mod fuzz;
mod group;
mod lone;
mod policy;
mod reconciling;
mod simulation;
mod starvation;
mod suspicion;
mod world;

use super::*;
use duramen_metadata::cluster::view::ReplicaCondition;
use duramen_model::{GroupId, NodeId, PeerKind, PeerMessage, RaftIndex, ReplicaId, Term};
use slog::Logger;
use std::rc::Rc;

/// Describes healthy members in a round that began when everything up to `last` was committed.
fn conditions(
    me: ReplicaId,
    membership: &Membership,
    progress: &[ReplicaProgress],
    last: RaftIndex,
) -> Vec<ReplicaCondition> {
    let round = CatchUpRound::begin(Term(1), last, 0, 10);
    let conditions = progress.iter().map(|it| ReplicaCondition {
        id: it.replica,
        is_voter: membership.is_voter(it.replica),
        is_running: it.is_active,
        can_store: it.is_active,
        is_damaged: false,
        is_complete: it.replica == me || round.has_caught_up(it),
    });
    conditions.collect()
}

/// Reconciles a group of healthy members, in a round that began 50 entries ago.
fn reconcile(
    me: ReplicaId,
    membership: &Membership,
    progress: &[ReplicaProgress],
    last: RaftIndex,
    voters: &[ReplicaId],
    learners: &[ReplicaId],
) -> Option<MembershipReconcileAction> {
    let conditions = &conditions(me, membership, progress, RaftIndex(last.0.saturating_sub(50)));
    super::reconcile(
        &LedGroup {
            leader: me,
            membership,
            progress,
            last,
            conditions,
            abandoned: &[],
            must_avoid: &|_| false,
        },
        voters,
        learners,
    )
}

pub fn silent() -> Logger {
    Logger::root(slog::Discard, slog::o!())
}

pub fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), node + 100)
}

/// A fake entry size lookup, which reports that at most three Raft entries fit into one message.
pub struct FakeEntrySizeLookup;

impl RaftEntrySizeLookup for FakeEntrySizeLookup {
    fn count_fitting(&self, low: RaftIndex, high: RaftIndex, _: u64) -> u64 {
        (high.0 - low.0).clamp(1, 3)
    }
}

pub fn config(node: u32) -> RaftConfig {
    RaftConfig {
        group: GroupId::LOG,
        me: replica(node),
        election_ticks: 10,
        heartbeat_ticks: 2,
        message_bytes_max: 1 << 20,
        inflight_max: 16,
        seed: u64::from(node) * 7919,
    }
}

pub fn start(
    node: u32,
    founders: &[ReplicaId],
    hard_state: Option<HardState>,
    terms: RunLengthEncodedRaftTerms,
) -> PartitionRaft {
    let recovered = RecoveredRaftState { hard_state, terms };
    PartitionRaft::start(config(node), founders, recovered, Rc::new(FakeEntrySizeLookup), &silent())
        .expect("starts")
}

pub fn steps(raft: &mut PartitionRaft) -> Vec<RaftStepEffects> {
    std::iter::from_fn(|| raft.step()).collect()
}

/// Steps the replica until it is idle, reporting each write as durable at once. Returns the messages that it sent.
pub fn settle(raft: &mut PartitionRaft) -> Vec<PeerMessage> {
    let mut sent = Vec::new();
    while let Some(effects) = raft.step() {
        sent.extend(effects.messages);
        raft.persisted(effects.number);
    }
    sent
}

pub fn kinds(messages: &[PeerMessage]) -> Vec<PeerKind> {
    messages.iter().map(|message| message.kind).collect()
}

pub fn message(kind: PeerKind, from: u32, to: u32, term: u64) -> PeerMessage {
    PeerMessage::new(GroupId::LOG, kind, replica(from), replica(to), Term(term))
}

/// Builds the Raft state machine of node 1 in a group of three, where it follows node 2 in term 1.
pub fn follower_of_two() -> PartitionRaft {
    let voters = (1..=3).map(replica).collect();
    let membership = Membership { voters, ..Membership::default() };
    let hard = HardState { term: Term(1), ..HardState::bootstrap(membership) };
    let mut raft = start(1, &[], Some(hard), RunLengthEncodedRaftTerms::default());
    raft.receive(&message(PeerKind::Heartbeat, 2, 1, 1)).expect("fine");
    settle(&mut raft);
    raft
}

/// Tells a leader in term 1 that a follower has the entries up to `index`.
pub fn acknowledge(raft: &mut PartitionRaft, from: u32, index: u64) -> Vec<PeerMessage> {
    let answer = message(PeerKind::AppendAnswer, from, 1, 1);
    raft.receive(&PeerMessage { index: RaftIndex(index), ..answer }).expect("fine");
    settle(raft)
}

/// Returns node 1 as the leader of three replicas in term 1. All replicas have the leader's first entry.
pub fn leader_of_three() -> PartitionRaft {
    let mut raft = start(1, &[1, 2, 3].map(replica), None, RunLengthEncodedRaftTerms::default());
    raft.campaign().expect("stands");
    for kind in [PeerKind::PreVoteAnswer, PeerKind::VoteAnswer] {
        settle(&mut raft);
        raft.receive(&message(kind, 2, 1, 1)).expect("fine");
    }
    settle(&mut raft);
    acknowledge(&mut raft, 2, 1);
    acknowledge(&mut raft, 3, 1);
    raft
}
