//! Tests which time a node uses when some clocks are wrong, and some nodes are silent.

use super::*;
use duramen_metadata::cluster::Node;
use duramen_model::{ManualClock, PROTOCOL, ReplicaId};

const DAY_MS: i64 = 86_400_000;
const START: Timestamp = Timestamp(20_000 * DAY_MS);

/// A node whose clock is off by some days, and the true time.
struct TestNode {
    machine: Arc<ManualClock>,
    truth: ManualClock,
    time: ClusterTime,
}

impl TestNode {
    fn new(members: usize, days_ahead: i64) -> Self {
        let machine = Arc::new(ManualClock::at(Timestamp(START.0 + days_ahead * DAY_MS)));
        let time = ClusterTime::new(Arc::clone(&machine) as Arc<dyn Clock>);
        time.update(|agreement, _| agreement.members = members);
        Self { machine, truth: ManualClock::at(START), time }
    }

    fn hear(&self, peer: u32, days_ahead: i64) {
        let machine = Timestamp(self.truth.wall().0 + days_ahead * DAY_MS);
        self.time.learn(NodeId(peer), ClockReport { machine, agreed: None, former_error_ms: 0 });
    }

    fn wait(&self, time: Duration) {
        self.machine.advance(time);
        self.truth.advance(time);
    }

    fn days_ahead(&self) -> i64 {
        (self.time.wall().0 - self.truth.wall().0) / DAY_MS
    }
}

#[test]
fn a_node_with_a_wrong_clock_takes_the_time_of_the_majority() {
    for days in [-365, 2] {
        let node = TestNode::new(3, days);
        assert!(!node.time.is_confirmed() && node.time.trust() == TimeTrust::Unchecked);
        node.hear(2, 0);
        assert_eq!(node.time.trust(), TimeTrust::Unconfirmed);
        assert!(!node.time.is_confirmed() && node.time.is_disputed());
        assert_eq!(node.days_ahead(), days.max(0), "new records must not look old");
        node.hear(3, 0);
        assert!(node.time.is_confirmed() && !node.time.is_disputed());
        assert_eq!(node.time.wall(), START);
        let wrong = WrongClock { peer: None, ahead_ms: days * DAY_MS, is_outvoted: true };
        assert_eq!(node.time.wrong_clocks(), [wrong]);
    }
}

#[test]
fn the_agreed_time_outlasts_the_nodes_that_confirmed_it() {
    for days in [-365, 365] {
        let node = TestNode::new(3, 0);
        node.hear(2, 0);
        node.wait(Duration::from_secs(3_600));
        node.hear(3, days);
        assert!(node.time.is_confirmed());
        assert_eq!(node.days_ahead(), 0);
    }
}

#[test]
fn a_restarted_node_learns_the_agreed_time_from_a_single_peer() {
    let running = TestNode::new(3, 0);
    running.hear(3, 0);
    let restarted = TestNode::new(3, 30);
    restarted.time.learn(NodeId(1), running.time.report());
    assert!(restarted.time.is_confirmed());
    assert_eq!(restarted.days_ahead(), 0);
}

#[test]
fn delayed_reports_do_not_set_the_time_back_but_a_majority_of_clocks_does() {
    let node = TestNode::new(3, 0);
    let hear_both = |days| (2..=3).for_each(|peer| node.hear(peer, days));
    hear_both(0);
    hear_both(-1);
    hear_both(-1);
    assert_eq!(node.days_ahead(), 0);
    node.wait(REPORT_INTERVAL);
    hear_both(-1);
    assert_eq!(node.days_ahead(), -1);
}

#[test]
fn a_single_node_uses_its_own_clock_until_two_others_outvote_it() {
    let node = TestNode::new(1, 2);
    assert_eq!(node.time.trust(), TimeTrust::Confirmed);
    assert_eq!(node.days_ahead(), 2);
    node.hear(2, 0);
    node.hear(3, 0);
    assert!(node.time.is_confirmed());
    assert_eq!(node.days_ahead(), 0);
    let sentence = node.time.wrong_clocks()[0].sentence("n1", "n1");
    assert_eq!(sentence, "the clock of n1 is 2 days ahead of the cluster's time");
}

#[test]
fn the_only_voter_needs_no_peer_to_check_its_clock_but_one_to_confirm_it() {
    let node = TestNode::new(2, 0);
    let member = Node {
        uuid: String::new(),
        name: String::new(),
        rpc_addr: String::new(),
        gossip_addr: String::new(),
        version: String::new(),
        protocol_max: PROTOCOL,
        labels: [].into(),
        state: NodeState::Active,
    };
    let nodes = [(NodeId(1), member.clone()), (NodeId(2), member)].into();
    let mut catalogue = Catalogue { protocol: PROTOCOL, nodes, ..Catalogue::default() };
    catalogue.controller.voters = vec![ReplicaId::new(NodeId(1), 1)];
    for (me, is_current, trust) in [
        (1, false, TimeTrust::Unchecked),
        (2, true, TimeTrust::Unchecked),
        (1, true, TimeTrust::OwnQuorum),
    ] {
        node.time.follow(&catalogue, Some(NodeId(me)), is_current);
        assert_eq!(node.time.trust(), trust, "node {me}, current: {is_current}");
        assert!(!node.time.is_confirmed());
    }
    node.hear(2, 30);
    assert_eq!(node.time.trust(), TimeTrust::Unconfirmed, "a peer disputes the time");
}

#[test]
fn two_clocks_outvote_a_third_among_four_nodes_but_not_among_five() {
    for days in [-30, 30] {
        let [of_four, of_five] = [4, 5].map(|members| TestNode::new(members, 0));
        for node in [&of_four, &of_five] {
            node.hear(2, days);
            node.hear(3, 0);
        }
        assert!(of_four.time.is_confirmed() && of_five.time.is_disputed());
        assert_eq!(of_four.days_ahead(), 0);
    }
}

#[test]
fn a_former_error_settles_a_dispute_only_if_it_explains_the_difference() {
    for (days, former_days, is_confirmed) in
        [(2, 2, true), (-2, -2, true), (0, 2, true), (9, 2, false)]
    {
        let [right, other] = [0, days].map(|days| TestNode::new(3, days));
        other.time.set_former_error(former_days * DAY_MS);
        right.time.learn(NodeId(2), other.time.report());
        other.hear(1, 0);
        for node in [&right, &other] {
            assert_eq!(node.time.is_confirmed(), is_confirmed);
            assert_eq!(node.days_ahead(), if is_confirmed { 0 } else { days });
        }
        assert_eq!(other.time.changed_error_ms(former_days * DAY_MS), (days == 0).then_some(0));
    }
}
