use super::*;
use crate::MemberStep::{AddLearner, AddVoter, Remove};
use crate::PolicyEffect::{ConfirmTargets, Ping};

fn change(step: MemberStep) -> PolicyEffect {
    PolicyEffect::Change(MembershipChange::one(step))
}

/// Returns a busy leader that has added node 4 as a learner at tick 1, without waiting for a confirmation.
fn leader_with_learner() -> Fixture {
    let mut leader = Fixture::leader(&[1, 2, 3, 4]);
    leader.has_work = true;
    assert_eq!(
        leader.run_until(1),
        [(1, Ping), (1, ConfirmTargets), (1, change(AddLearner(replica(4))))]
    );
    acknowledge(&mut leader.raft, 2, 2);
    acknowledge(&mut leader.raft, 3, 2);
    leader.responding.push(4);
    leader
}

#[test]
fn a_learner_is_promoted_once_it_has_caught_up() {
    let mut leader = leader_with_learner();
    leader.is_confirmed = true;
    assert_eq!(leader.run_until(5), []);
    acknowledge(&mut leader.raft, 4, 2);
    assert_eq!(leader.run_until(6), [(6, change(AddVoter(replica(4))))]);
}

#[test]
fn a_promotion_waits_for_a_confirmation_of_the_current_term() {
    let mut leader = leader_with_learner();
    acknowledge(&mut leader.raft, 4, 2);
    assert_eq!(leader.run_until(5), []);

    leader.raft.resign();
    leader.raft.campaign().unwrap();
    for kind in [PeerKind::PreVoteAnswer, PeerKind::VoteAnswer] {
        settle(&mut leader.raft);
        leader.raft.receive(&message(kind, 2, 1, 2)).unwrap();
    }
    settle(&mut leader.raft);
    for node in 2..=4 {
        let response = message(PeerKind::AppendAnswer, node, 1, 2);
        leader.raft.receive(&PeerMessage { index: RaftIndex(3), ..response }).unwrap();
        settle(&mut leader.raft);
    }
    leader.is_confirmed = true;
    assert_eq!(
        leader.run_until(8),
        [(6, Ping), (7, ConfirmTargets), (8, change(AddVoter(replica(4))))]
    );
}

#[test]
fn a_response_from_an_earlier_round_promotes_no_learner() {
    let mut leader = leader_with_learner();
    acknowledge(&mut leader.raft, 4, 2);
    assert_eq!(leader.run_until(80), []);
    leader.responding = vec![2, 3];
    leader.is_confirmed = true;
    assert_eq!(leader.run_until(85), [(81, Ping)]);
    leader.responding.push(4);
    assert_eq!(leader.run_until(86), [(86, change(AddVoter(replica(4))))]);
}

#[test]
fn a_member_that_is_newer_than_the_catalogue_is_not_removed() {
    let mut leader = Fixture::leader(&[1, 2]);
    leader.env.planned_incarnation = replica(2).incarnation();
    assert_eq!(leader.run_until(40), [(1, Ping)]);
    leader.env.planned_incarnation = replica(3).incarnation();
    assert_eq!(leader.run_until(41), [(41, ConfirmTargets), (41, change(Remove(replica(3))))]);
}

/// Returns an idle leader at tick 200, whose learner has caught up but must not become a fourth voter.
fn leader_with_waiting_learner() -> Fixture {
    let mut leader = leader_with_learner();
    leader.env.avoids_four_voters = true;
    leader.is_confirmed = true;
    leader.has_work = false;
    acknowledge(&mut leader.raft, 4, 2);
    let effects = leader.run_until(200);
    assert!(effects.iter().all(|(_, effect)| *effect == Ping), "{effects:?}");
    leader
}

#[test]
fn a_waiting_learner_is_promoted_together_with_a_removal() {
    let mut leader = leader_with_waiting_learner();
    leader.env.targets = vec![1, 2, 4];
    let steps = vec![AddVoter(replica(4)), Remove(replica(3))];
    assert_eq!(leader.run_until(201), [(201, PolicyEffect::Change(MembershipChange { steps }))]);
}

#[test]
fn a_leader_hands_over_before_a_waiting_learner_replaces_it() {
    let mut leader = leader_with_waiting_learner();
    leader.env.targets = vec![2, 3, 4];
    let transfer = PolicyEffect::Transfer(replica(2), TransferReason::Placement);
    assert_eq!(leader.run_until(201), [(201, transfer)]);
}
