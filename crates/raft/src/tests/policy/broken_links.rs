use super::*;

const RESIGN: PolicyEffect = PolicyEffect::Resign(ResignReason::BrokenLinks);

/// Returns a leader with entries 2 and 3, which no follower has.
fn leader_with_uncommitted_entries() -> Fixture {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    for _ in 0..2 {
        leader.raft.propose(EntryPayloadPlaceholder { records: 1, bytes: 1 }).unwrap();
    }
    settle(&mut leader.raft);
    leader
}

fn lose(leader: &mut Fixture, nodes: &[u32]) {
    let (policy, view) = leader.policy_with_view();
    nodes.iter().for_each(|node| policy.broken_links.on_connection_lost(&view, NodeId(*node)));
}

fn abstains(leader: &mut Fixture) -> bool {
    let (policy, view) = leader.policy_with_view();
    policy.broken_links.abstains(&view)
}

#[test]
fn a_leader_resigns_after_a_majority_has_lost_two_connections_without_progress() {
    let mut leader = leader_with_uncommitted_entries();
    lose(&mut leader, &[2, 2, 2, 3]);
    assert_eq!(leader.run_until(100), []);
    assert!(!abstains(&mut leader));
    lose(&mut leader, &[3]);
    assert_eq!(leader.run_until(101), [(101, RESIGN)]);
    for (tick, expected) in [(160, true), (161, false)] {
        leader.tick = tick;
        assert_eq!(abstains(&mut leader), expected, "at tick {tick}");
    }
}

#[test]
fn progress_of_a_follower_restarts_its_count() {
    let mut leader = leader_with_uncommitted_entries();
    lose(&mut leader, &[2, 2, 3]);
    acknowledge(&mut leader.raft, 2, 2);
    lose(&mut leader, &[2, 3]);
    assert_eq!(leader.run_until(10), []);
    lose(&mut leader, &[2]);
    assert_eq!(leader.run_until(11), [(11, RESIGN)]);
}

#[test]
fn a_leader_stays_while_its_followers_could_elect_nobody() {
    let mut leader = leader_with_uncommitted_entries();
    leader.env.connected = vec![2];
    lose(&mut leader, &[2, 2, 3, 3]);
    assert_eq!(leader.run_until(100), []);
}

#[test]
fn lost_connections_do_not_count_while_everything_is_committed() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    lose(&mut leader, &[2, 2, 3, 3]);
    assert_eq!(leader.run_until(10), []);
}
