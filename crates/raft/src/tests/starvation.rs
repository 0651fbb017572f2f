//! Tests how much longer a replica on a CPU-starved node waits to hear from its peers.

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

fn hear_leader(raft: &mut PartitionRaft) {
    raft.receive(&message(PeerKind::Heartbeat, 2, 1, 1)).expect("fine");
    settle(raft);
}

/// Returns how many election timeouts a starved replica waits, beyond the usual 10 to 19 ticks.
fn extra_timeouts(raft: &mut PartitionRaft) -> usize {
    ticks_until_it_gives_up(raft, PartitionRaft::tick_starved) / 10 - 1
}

#[test]
fn the_wait_doubles_with_each_timeout_until_the_starvation_ends() {
    let mut raft = follower_of_two();
    for expected in [1, 2, 4, 8, 8] {
        assert_eq!(extra_timeouts(&mut raft), expected);
        hear_leader(&mut raft);
    }
    for _ in 0..100 {
        raft.tick();
        hear_leader(&mut raft);
    }
    assert_eq!(extra_timeouts(&mut raft), 1);
}

#[test]
fn each_failed_election_gives_the_next_one_more_time() {
    let mut raft = follower_of_two();
    raft.campaign().expect("stands");
    settle(&mut raft);
    for (term, extra_timeouts) in [(2, 0), (3, 1), (4, 3), (5, 7)] {
        raft.receive(&message(PeerKind::PreVoteAnswer, 3, 1, term)).expect("fine");
        settle(&mut raft);
        let starts_again = |_: &usize| {
            raft.tick_starved();
            kinds(&settle(&mut raft)).contains(&PeerKind::PreVote)
        };
        let ticks = (1..100).find(starts_again).expect("the election times out");
        assert_eq!(ticks / 10 - 1, extra_timeouts);
    }
}
