//! Node heartbeats: when they are sent, for which leaders they vouch, and when a leader relies on them.

use super::*;
use duramen_model::NodeHeartbeat;
use std::time::Duration;

const TIMING: HeartbeatTiming =
    HeartbeatTiming { tick: ms(50), interval: ms(100), election_timeout: ms(500) };
const PEER: NodeId = NodeId(2);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn heartbeat(silent_ms: Option<u64>) -> NodeHeartbeat {
    let silent_leaders = silent_ms.into_iter().map(|time| (GroupId::LOG, ms(time))).collect();
    NodeHeartbeat { coverage: ms(2000), silent_leaders }
}

fn pauses(leader: &mut Fixture, now_ms: u64) -> bool {
    let (policy, view) = leader.policy_with_view();
    policy.pauses_heartbeats(&view, ms(now_ms), TIMING, |_| true)
}

fn propose(leader: &mut Fixture) {
    leader.raft.propose(EntryPayloadPlaceholder { records: 1, bytes: 1 }).unwrap();
    settle(&mut leader.raft);
}

#[test]
fn a_new_process_does_not_vouch_for_the_leaders_of_its_predecessor() {
    let mut table = NodeHeartbeatTable::default();
    assert_eq!(table.take_due(PEER, ms(2400), TIMING), None);
    assert_eq!(table.take_due(PEER, ms(2500), TIMING), Some(heartbeat(None)));
}

#[test]
fn many_replicas_send_one_heartbeat_for_each_interval() {
    let mut table = NodeHeartbeatTable::default();
    let sent = (5000..5950).filter(|now| table.take_due(PEER, ms(*now), TIMING).is_some());
    assert_eq!(sent.count(), 10);
}

#[test]
fn a_leader_that_stops_ticking_is_listed_for_longer_than_the_coverage() {
    let mut table = NodeHeartbeatTable::default();
    table.record_leader(GroupId::LOG, ms(5000), TIMING);
    assert_eq!(table.take_due(PEER, ms(5200), TIMING), Some(heartbeat(None)));
    assert_eq!(table.take_due(PEER, ms(5300), TIMING), Some(heartbeat(Some(300))));
    assert_eq!(table.take_due(PEER, ms(7500), TIMING), Some(heartbeat(Some(2500))));
    assert_eq!(table.take_due(PEER, ms(7600), TIMING), Some(heartbeat(None)));
}

#[test]
fn a_heartbeat_vouches_only_for_an_unlisted_leader_that_was_heard_recently() {
    let silence_after = |heartbeat: NodeHeartbeat, now_ms: u64| {
        let mut table = NodeHeartbeatTable::default();
        table.receive(PEER, heartbeat, ms(now_ms));
        table.leader_silence(PEER, GroupId::LOG, ms(5000), ms(now_ms)).observed
    };
    assert_eq!(silence_after(heartbeat(None), 7000), ms(0));
    assert_eq!(silence_after(heartbeat(Some(300)), 7000), ms(300));
    assert_eq!(silence_after(heartbeat(None), 7100), ms(2100));
}

#[test]
fn a_node_without_heartbeats_in_either_direction_is_forgotten() {
    let mut table = NodeHeartbeatTable::default();
    table.receive(PEER, heartbeat(Some(300)), ms(5000));
    let is_known = [7500, 7600].map(|now| {
        table.take_due(NodeId(3), ms(now), TIMING);
        table.leader_silence(PEER, GroupId::LOG, ms(5000), ms(now)).is_listed
    });
    assert_eq!(is_known, [true, false]);
}

#[test]
fn leaders_do_not_rely_on_a_node_that_sends_no_heartbeats() {
    let mut table = NodeHeartbeatTable::default();
    table.take_due(PEER, ms(5000), TIMING);
    assert!(!table.is_mutual(PEER, ms(5000), TIMING));
    table.receive(PEER, heartbeat(None), ms(5000));
    table.take_due(PEER, ms(5300), TIMING);
    assert!(table.is_mutual(PEER, ms(5300), TIMING));
    assert!(!table.is_mutual(PEER, ms(5350), TIMING));

    let mut leader = Fixture::leader(&[1, 2, 3]);
    let (policy, view) = leader.policy_with_view();
    assert!(!policy.pauses_heartbeats(&view, ms(0), TIMING, |node| node == PEER));
}

#[test]
fn a_pause_lasts_from_the_last_acknowledgement_until_its_limit() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    propose(&mut leader);
    acknowledge(&mut leader.raft, 2, 2);
    assert!(!pauses(&mut leader, 0));
    acknowledge(&mut leader.raft, 3, 2);
    assert!(pauses(&mut leader, 1450));
    assert!(!pauses(&mut leader, 1500));
}

#[test]
fn a_read_needs_the_groups_own_heartbeats() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    assert!(pauses(&mut leader, 0));
    leader.raft.read_index(1);
    assert!(steps(&mut leader.raft).iter().all(|effects| effects.reads.is_empty()));
    assert!(!pauses(&mut leader, 50));
}

#[test]
fn a_leader_does_not_quiesce_before_its_followers_have_confirmed_the_commit() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    for _ in 0..40 {
        assert_eq!(leader.decide(), []);
    }
    leader.exchange_heartbeats();
    assert!(matches!(leader.decide()[..], [PolicyEffect::Quiesce(_)]));
}

#[test]
fn a_pause_does_not_postpone_the_quorum_check() {
    let mut raft = leader_of_three();
    for _ in 0..20 {
        raft.skip_heartbeat();
    }
    for _ in 0..12 {
        assert_eq!(raft.role(), Role::Leader);
        raft.tick();
    }
    assert_eq!(raft.role(), Role::Follower);
}

#[test]
fn a_follower_does_not_blame_its_own_stall_on_the_leader() {
    let mut raft = follower_of_two();
    raft.set_leader_silence(100, 3, false);
    assert!(raft.can_skip_ticks(6));
    assert!(!raft.can_skip_ticks(7));
    raft.set_leader_silence(100, 0, true);
    assert!(!raft.can_skip_ticks(1));
}
