//! Tests that a replica on a CPU-starved node waits exactly one extra election timeout to hear from its peers.

use super::*;

/// Ticks the replica until its role changes, and returns the number of ticks.
fn ticks_until_it_gives_up(raft: &mut PartitionRaft, tick: fn(&mut PartitionRaft)) -> usize {
    let role = raft.role();
    let gives_up = |_: &usize| {
        tick(raft);
        settle(raft);
        raft.role() != role
    };
    (1..100).find(gives_up).expect("it gives up some time")
}

#[test]
fn followers_and_leaders_wait_for_one_more_timeout() {
    for make in [follower_of_two, leader_of_three] {
        let usual = ticks_until_it_gives_up(&mut make(), PartitionRaft::tick);
        assert_eq!(ticks_until_it_gives_up(&mut make(), PartitionRaft::tick_starved), usual + 10);
    }
}

#[test]
fn each_silence_gets_that_time_and_no_vote_is_granted_in_it() {
    let mut raft = follower_of_two();
    for _ in 0..3 {
        (0..19).for_each(|_| raft.tick_starved());
        raft.receive(&message(PeerKind::PreVote, 3, 1, 2)).expect("fine");
        assert_eq!(kinds(&settle(&mut raft)), []);
        raft.receive(&message(PeerKind::Heartbeat, 2, 1, 1)).expect("fine");
        assert_eq!(kinds(&settle(&mut raft)), [PeerKind::HeartbeatAnswer]);
    }
}

#[test]
fn a_broken_connection_is_not_waited_for() {
    let mut raft = follower_of_two();
    raft.suspect_leader([1, 3].map(replica).into(), false);
    assert_eq!(ticks_until_it_gives_up(&mut raft, PartitionRaft::tick_starved), 1);
}
