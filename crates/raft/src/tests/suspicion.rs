//! Tests of a broken connection to the leader. If the leader is dead, another replica must take over at once. If only
//! the connection broke, the leader must stay in place.

use super::world::{InjectedRaftBug, SimulatedRaftGroup};
use super::*;

fn in_turn(nodes: &[u32]) -> Vec<ReplicaId> {
    nodes.iter().copied().map(replica).collect()
}

fn asks_for_a_vote(index: u64) -> PeerMessage {
    let mut asks = message(PeerKind::PreVote, 3, 1, 2);
    asks.index = RaftIndex(index);
    asks.log_term = Term(index.min(1));
    asks
}

fn ticks_until_it_stands(raft: &mut PartitionRaft) -> usize {
    let campaigns = |raft: &mut PartitionRaft| {
        raft.tick();
        kinds(&settle(raft)).contains(&PeerKind::PreVote)
    };
    (1..40).find(|_| campaigns(raft)).expect("it campaigns some time")
}

/// Returns the longest failover over many seeds, in ticks from the leader's crash until a new leader is elected.
fn longest(is_noticed: bool, late: usize) -> usize {
    let in_world = |seed| {
        let mut world = SimulatedRaftGroup::new(seed, 3, 3, InjectedRaftBug::None);
        world.heal();
        world.lose_leader(is_noticed, late)
    };
    (0..40).map(in_world).max().expect("some worlds")
}

#[test]
fn a_leader_that_is_missed_at_once_is_followed_at_once() {
    assert_eq!(longest(true, 0), 0, "no tick is waited for");
    assert!(longest(true, 3) <= 6, "also where what it sent arrives after it was missed");
    let unnoticed = longest(false, 0);
    // The election timeout is ten ticks, but it counts from the last heartbeat, shortly before the leader died.
    assert!(unnoticed >= 8, "{unnoticed} ticks: an election timeout, where nobody notices");
}

#[test]
fn the_first_in_turn_stands_now_and_the_others_after_it() {
    let mut first = follower_of_two();
    first.suspect_leader(in_turn(&[1, 3]), true);
    assert_eq!(kinds(&settle(&mut first)), [PeerKind::PreVote; 2]);
    assert_eq!(ticks_until_it_stands(&mut first), 1, "a silent voter is asked again");
    let mut second = follower_of_two();
    second.suspect_leader(in_turn(&[3, 1]), true);
    assert_eq!(kinds(&settle(&mut second)), []);
    assert_eq!(ticks_until_it_stands(&mut second), 3);
    let mut patient = follower_of_two();
    patient.suspect_leader(in_turn(&[1, 3]), false);
    assert_eq!(kinds(&settle(&mut patient)), [], "another replica of its node campaigns");
    assert_eq!(ticks_until_it_stands(&mut patient), 1);
    let mut unfit = follower_of_two();
    unfit.suspect_leader(in_turn(&[3]), true);
    unfit.receive(&asks_for_a_vote(0)).expect("fine");
    assert_eq!(kinds(&settle(&mut unfit)), [PeerKind::PreVoteAnswer], "it votes all the same");
}

#[test]
fn a_follower_votes_for_another_replica_only_if_it_misses_the_leader() {
    let mut hears = follower_of_two();
    hears.receive(&asks_for_a_vote(0)).expect("fine");
    assert_eq!(kinds(&settle(&mut hears)), []);
    let mut misses = follower_of_two();
    misses.suspect_leader(in_turn(&[3, 1]), true);
    misses.receive(&asks_for_a_vote(0)).expect("fine");
    let answers = settle(&mut misses);
    assert_eq!(kinds(&answers), [PeerKind::PreVoteAnswer]);
    assert!(!answers[0].reject);
}

#[test]
fn of_two_simultaneous_candidates_only_the_second_withdraws() {
    let mut second = follower_of_two();
    second.suspect_leader(in_turn(&[3, 1]), true);
    ticks_until_it_stands(&mut second);
    second.receive(&asks_for_a_vote(0)).expect("fine");
    assert_eq!(kinds(&settle(&mut second)), [PeerKind::PreVoteAnswer]);
    let mut first = follower_of_two();
    first.suspect_leader(in_turn(&[1, 3]), true);
    settle(&mut first);
    first.receive(&asks_for_a_vote(0)).expect("fine");
    assert_eq!(kinds(&settle(&mut first)), []);
    // The first candidate ignores its rival's pre-vote requests only for a limited time. Otherwise, a first candidate
    // that cannot win would block the election.
    (0..21).for_each(|_| first.tick());
    settle(&mut first);
    first.receive(&asks_for_a_vote(0)).expect("fine");
    assert_eq!(kinds(&settle(&mut first)), [PeerKind::PreVoteAnswer]);
}

#[test]
fn a_first_candidate_that_waits_for_a_permit_stands_when_the_second_does() {
    let mut first = follower_of_two();
    first.suspect_leader(in_turn(&[1, 3]), false);
    first.receive(&asks_for_a_vote(0)).expect("fine");
    assert_eq!(kinds(&settle(&mut first)), [PeerKind::PreVote; 2]);
}

#[test]
fn a_candidate_that_lacks_entries_is_replaced_at_once() {
    let mut misses = follower_of_two();
    let mut append = message(PeerKind::Append, 2, 1, 1);
    let payload = duramen_model::PeerPayload::Data(vec![bytes::Bytes::from_static(b"record")]);
    append.entries = vec![duramen_model::PeerEntry { term: Term(1), index: RaftIndex(1), payload }];
    misses.receive(&append).expect("fine");
    settle(&mut misses);
    misses.suspect_leader(in_turn(&[3, 1]), true);
    misses.receive(&asks_for_a_vote(0)).expect("fine");
    let sent = settle(&mut misses);
    assert_eq!(kinds(&sent), [PeerKind::PreVote; 2]);
}

#[test]
fn a_leader_that_is_heard_again_is_followed_and_the_haste_ends() {
    let mut raft = follower_of_two();
    raft.suspect_leader(in_turn(&[1, 3]), true);
    settle(&mut raft);
    // The leader's heartbeats still arrive, on another connection.
    for _ in 0..22 {
        raft.receive(&message(PeerKind::Heartbeat, 2, 1, 1)).expect("fine");
        raft.tick();
        assert_eq!(kinds(&settle(&mut raft)), [PeerKind::HeartbeatAnswer]);
        assert_eq!((raft.role(), raft.leader()), (Role::Follower, Some(replica(2))));
    }
    assert!(ticks_until_it_stands(&mut raft) >= 9, "as if nothing had been");
}
