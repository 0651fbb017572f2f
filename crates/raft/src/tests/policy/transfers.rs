use super::*;
use crate::PolicyEffect::{Ping, QueueTransfer, Quiesce, Resign, Transfer};
use crate::ResignReason::StalledDisk;
use crate::TransferReason::{FullDisk, Placement, UnhealthyNode};
use std::time::Duration;

fn transfers_to_two(reason: TransferReason, ticks: &[u64]) -> Vec<(u64, PolicyEffect)> {
    ticks.iter().map(|tick| (*tick, Transfer(replica(2), reason))).collect()
}

/// Returns a leader that has begun a round, in which the preferred leader, node 2, responds at tick 2.
fn substitute_leader() -> Fixture {
    let mut leader = Fixture::leader(&[2, 1, 3]);
    assert_eq!(leader.run_until(1), [(1, Ping)]);
    leader
}

#[test]
fn a_hand_back_that_keeps_failing_waits_before_each_attempt() {
    let mut leader = substitute_leader();
    assert_eq!(leader.run_until(64), transfers_to_two(Placement, &[22, 43, 64]));
    assert!(leader.raft.is_handing_over());
    assert_eq!(leader.run_until(74), []);
    assert!(!leader.raft.is_handing_over(), "writes resume between the attempts");
}

/// Checks that the leader queues, goes idle, and transfers its leadership as soon as its turn has come.
fn assert_sleeps_until_its_turn(mut leader: Fixture, reason: TransferReason) {
    leader.env.has_free_turn = false;
    let mut effects = leader.run_until(100);
    effects.retain(|(_, effect)| *effect != Ping);
    assert!(matches!(effects[..], [(_, QueueTransfer { .. }), (_, Quiesce(_))]), "{effects:?}");
    let (policy, view) = leader.policy_with_view();
    assert!(policy.needs_turn(&view));
    leader.turn = Turn::Held;
    leader.policy.idling.wake();
    let effects = leader.run_until(leader.tick + 2);
    assert!(effects.iter().any(|(_, it)| *it == Transfer(replica(2), reason)), "{effects:?}");
}

#[test]
fn a_hand_back_sleeps_until_its_turn() {
    assert_sleeps_until_its_turn(substitute_leader(), Placement);
    let unused = || Fixture { is_in_use: false, ..substitute_leader() };
    assert_eq!(unused().run_until(2), [(2, QueueTransfer { after_ticks: 20 })]);
    assert_sleeps_until_its_turn(unused(), Placement);
}

#[test]
fn a_queued_leader_stays_awake_while_the_delay_of_its_hand_back_runs_again() {
    let mut leader = Fixture { is_in_use: false, ..substitute_leader() };
    leader.env.has_free_turn = false;
    leader.run_until(2);
    assert_eq!(leader.turn, Turn::Queued);
    leader.policy.on_targets_changed();
    leader.run_until(20);
    assert!(!leader.policy.idling.is_quiesced());
}

#[test]
fn a_leader_in_maintenance_sleeps_until_its_turn_but_one_with_a_stalled_disk_needs_none() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    let maintenance = NodeSelfReportedHealth { is_in_maintenance: true, ..Default::default() };
    leader.env.conditions.insert(1, maintenance);
    assert_sleeps_until_its_turn(leader, UnhealthyNode);

    let mut leader = Fixture::leader(&[1, 2, 3]);
    leader.env.conditions.insert(1, stalled_disk());
    leader.env.has_free_turn = false;
    assert_eq!(leader.run_until(5), transfers_to_two(UnhealthyNode, &[1]));
}

#[test]
fn a_lost_connection_to_the_preferred_leader_restarts_its_delay() {
    for (lost, tick) in [(2, 31), (3, 22)] {
        let mut leader = substitute_leader();
        assert_eq!(leader.run_until(10), []);
        leader.policy.transfers.on_peer_lost(NodeId(lost));
        assert_eq!(leader.run_until(35), transfers_to_two(Placement, &[tick]));
    }
}

#[test]
fn leadership_returns_later_to_a_node_that_was_lost_twice_within_a_minute() {
    let tick = Duration::from_millis(250);
    for (first_node, first_term, gap_seconds, due_tick) in
        [(2, 0, 60, 42), (2, 0, 61, 22), (3, 0, 1, 22), (2, 1, 1, 22)]
    {
        let mut leader = substitute_leader();
        let losses = &mut leader.policy.transfers.leader_losses;
        losses.record(NodeId(first_node), Term(first_term), Duration::ZERO, tick);
        losses.record(NodeId(2), Term(1), Duration::from_secs(gap_seconds), tick);
        assert_eq!(leader.run_until(due_tick), transfers_to_two(Placement, &[due_tick]));
    }
}

#[test]
fn a_sick_preferred_leader_waits_again_after_it_has_recovered() {
    let mut leader = substitute_leader();
    assert_eq!(leader.run_until(10), []);
    leader.env.conditions.insert(2, slow_disk());
    let (policy, view) = leader.policy_with_view();
    policy.transfers.on_conditions_changed(&view);
    assert_eq!(leader.run_until(35), []);
    leader.env.conditions.clear();
    assert_eq!(leader.run_until(60), transfers_to_two(Placement, &[56]));
}

#[test]
fn a_leader_that_is_to_be_removed_hands_over_without_a_delay() {
    let effects = Fixture::leader(&[2, 3]).run_until(2);
    assert_eq!(effects, [(1, Ping), (2, Transfer(replica(2), Placement))]);
}

#[test]
fn a_sick_leader_whose_transfers_keep_failing_resigns_only_if_its_disk_has_stalled() {
    for (condition, fourth) in
        [(stalled_disk(), Resign(StalledDisk)), (slow_disk(), Transfer(replica(2), UnhealthyNode))]
    {
        let mut leader = Fixture::leader(&[1, 2, 3]);
        leader.env.conditions.insert(1, condition);
        assert_eq!(leader.run_until(60), transfers_to_two(UnhealthyNode, &[1, 21, 41]));
        assert_eq!(leader.run_until(61), [(61, fourth)]);
    }
}

#[test]
fn only_a_leader_that_is_not_serving_hands_over_without_any_response() {
    let not_serving =
        NodeSelfReportedHealth { is_not_serving: true, ..NodeSelfReportedHealth::default() };
    for (condition, successor) in [(not_serving, Some(replica(2))), (slow_disk(), None)] {
        let mut leader = Fixture::leader(&[1, 2, 3]);
        leader.run_until(5);
        leader.responding.clear();
        leader.run_until(15);
        leader.env.conditions.insert(1, condition);
        leader.run_until(16);
        let timeout_now = leader.policy.transfers.release_timeout_now(16, false);
        assert_eq!(timeout_now.map(|message| message.to), successor);
    }
}

#[test]
fn a_leader_that_recovers_forgets_its_failed_transfers() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    leader.env.conditions.insert(1, stalled_disk());
    assert_eq!(leader.run_until(54).len(), 3);
    leader.env.conditions.clear();
    assert_eq!(leader.run_until(55), []);
    leader.env.conditions.insert(1, stalled_disk());
    assert_eq!(leader.run_until(70), transfers_to_two(UnhealthyNode, &[56]));
}

#[test]
fn a_leader_with_a_full_disk_hands_over_only_to_a_voter_with_space() {
    let full = NodeSelfReportedHealth { is_disk_full: true, ..NodeSelfReportedHealth::default() };
    let mut leader = Fixture::leader(&[1, 2, 3]);
    leader.is_disk_full = true;
    leader.env.conditions.extend([(2, full.clone()), (3, full)]);
    assert_eq!(leader.run_until(40), []);
    leader.env.conditions.remove(&2);
    assert_eq!(leader.run_until(80), transfers_to_two(FullDisk, &[60, 80]));
}

#[test]
fn an_idle_leader_on_a_full_node_stays_awake_only_if_it_can_hand_over() {
    let full = NodeSelfReportedHealth { is_disk_full: true, ..NodeSelfReportedHealth::default() };
    let mut leader = Fixture::leader(&[1, 2, 3]);
    leader.env.conditions.extend([(1, full.clone()), (2, slow_disk()), (3, full)]);
    assert!(matches!(leader.run_until(40)[..], [(31, PolicyEffect::Quiesce(_))]));

    leader.env.conditions.remove(&2);
    let (policy, view) = leader.policy_with_view();
    assert!(view.wakes_for_changed_conditions());
    assert!(view.wakes_for_found_peer(NodeId(2)));
    policy.idling.wake();
    assert_eq!(leader.run_until(80), transfers_to_two(FullDisk, &[40, 60, 80]));
}

#[test]
fn a_transfer_waits_at_most_two_ticks_for_uncommitted_proposals() {
    let timeout_now = || message(PeerKind::TimeoutNow, 1, 2, 1);
    let mut transfers = GroupPolicy::default().transfers;
    for tick in [5, 6] {
        transfers.defer_timeout_now(timeout_now(), tick);
        assert_eq!(transfers.release_timeout_now(tick, true), None);
    }
    assert_eq!(transfers.release_timeout_now(7, true), Some(timeout_now()));

    transfers.defer_timeout_now(timeout_now(), 8);
    assert_eq!(transfers.release_timeout_now(8, false), Some(timeout_now()));
    assert_eq!(transfers.release_timeout_now(8, false), None);
}
