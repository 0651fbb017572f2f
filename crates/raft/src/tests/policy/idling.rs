use super::*;

fn quiesce(followers: &[u32]) -> PolicyEffect {
    let notices = followers.iter().map(|to| PeerMessage {
        index: RaftIndex(1),
        commit: RaftIndex(1),
        ..message(PeerKind::Quiesce, 1, *to, 1)
    });
    PolicyEffect::Quiesce(notices.collect())
}

#[test]
fn a_leader_quiesces_after_three_election_timeouts_without_work() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    assert_eq!(leader.run_until(100), [(31, quiesce(&[2, 3]))]);
    assert!(leader.policy.idling.wake());
    assert_eq!(leader.run_until(59), []);
    leader.has_work = true;
    assert_eq!(leader.run_until(60), []);
    leader.has_work = false;
    assert_eq!(leader.run_until(100), [(90, quiesce(&[2, 3]))]);
}

#[test]
fn a_group_that_no_client_uses_quiesces_after_two_heartbeats() {
    let mut leader = Fixture { is_in_use: false, ..Fixture::leader(&[1, 2, 3]) };
    let due = 1 + 2 * leader.raft.config.heartbeat_ticks as u64;
    assert_eq!(leader.run_until(100), [(due, quiesce(&[2, 3]))]);

    leader.policy.idling.wake();
    (leader.responding, leader.env.connected) = (vec![2], vec![2]);
    leader.run_until(100);
    assert!(leader.policy.idling.is_quiesced());
    assert!(leader.raft.progress().iter().any(|it| !it.is_active), "it has missed node 3 first");
}

#[test]
fn a_silent_follower_keeps_the_group_awake_until_its_connection_is_lost() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    assert_eq!(leader.run_until(5), []);
    leader.responding = vec![2];
    assert_eq!(leader.run_until(50), []);
    leader.env.connected = vec![2];
    assert_eq!(leader.run_until(100), [(51, quiesce(&[2]))]);

    let (_, view) = leader.policy_with_view();
    assert!(view.wakes_for_found_peer(NodeId(3)));
    assert!(!view.wakes_for_found_peer(NodeId(2)));
    assert!(view.wakes_for_lost_peer(NodeId(2)));
    assert!(!view.wakes_for_lost_peer(NodeId(3)));
}

#[test]
fn a_leader_without_connections_to_a_majority_keeps_ticking() {
    let mut leader = Fixture::leader(&[1, 2, 3]);
    leader.env.connected.clear();
    assert_eq!(leader.run_until(50), []);
}

#[test]
fn a_follower_quiesces_only_if_it_is_idle_and_agrees_with_a_live_leader() {
    let quiesces = |follower: &mut Fixture, notice: &PeerMessage, has_work: bool| {
        let (policy, view) = follower.policy_with_view();
        policy.idling.on_notice(&view, notice, has_work);
        policy.idling.is_quiesced()
    };
    let mut follower = Fixture { raft: follower_of_two(), ..Fixture::leader(&[2, 1, 3]) };
    let notice = message(PeerKind::Quiesce, 2, 1, 1);
    assert!(quiesces(&mut follower, &notice, false));
    assert!(!quiesces(&mut follower, &notice, true));
    assert!(!quiesces(&mut follower, &message(PeerKind::Quiesce, 3, 1, 1), false));
    let longer_log = PeerMessage { index: RaftIndex(1), ..notice.clone() };
    assert!(!quiesces(&mut follower, &longer_log, false));
    follower.env.connected = vec![3];
    assert!(!quiesces(&mut follower, &notice, false));
}
