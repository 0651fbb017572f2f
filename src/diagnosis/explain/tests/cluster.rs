//! Tests the explanations for delayed writes, reads and membership changes in a cluster of several nodes.

use super::*;
use duramen_actors::partition::published::GrowingBacklog;
use duramen_api::partition::ReplicaProgress;
use duramen_model::{NodeId, RaftIndex, ReplicaId};

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

/// Returns node 1's observations of a partition with three replicas. Node 1 can reach only the nodes in `reached`.
fn of_three(role: ReplicaRole, leader: Option<u32>, reached: &[u32]) -> NodeDiagnosticSnapshot {
    let mut facts = calm();
    let nodes = (1..=3).map(NodeId);
    facts.cluster.nodes = nodes
        .map(|node| (node, node.named_at(&format!("name-{node}"), &format!("h:{node}"))))
        .collect();
    let partition = &mut facts.partitions[0];
    partition.status.role = role;
    partition.status.leader = leader.map(replica);
    let is_there = |node: NodeId| node.0 == 1 || reached.contains(&node.0);
    partition.group.voters = (1..=3).map(NodeId).map(|node| (node, is_there(node))).collect();
    partition.group.leaderless = leader.is_none().then(|| ago(2000));
    facts
}

fn progress(node: u32, lag: u64, is_learner: bool) -> ReplicaProgress {
    let matched = RaftIndex(1000 - lag);
    ReplicaProgress { replica: replica(node), is_learner, matched, lag, is_active: true }
}

#[test]
fn a_group_with_leader_and_majority_is_well_at_leader_and_follower() {
    for (role, leader) in [(ReplicaRole::Leader, 1), (ReplicaRole::Follower, 2)] {
        let facts = of_three(role, Some(leader), &[2, 3]);
        assert_eq!(of_node(&facts).reason, Reason::Serving, "{role:?}");
        assert_eq!(of_partition(&facts).reason, Reason::Idle, "{role:?}");
    }
}

#[test]
fn a_partition_without_majority_names_the_nodes_that_are_missing() {
    for facts in [
        of_three(ReplicaRole::Candidate, None, &[]),
        of_three(ReplicaRole::Leader, Some(1), &[]),
        of_three(ReplicaRole::Follower, Some(2), &[]),
    ] {
        let explanation = of_node(&facts);
        assert_eq!(explanation.reason, Reason::NoMajority);
        assert_eq!(
            explanation.sentence,
            "it has no majority, so nothing can be stored: of its 3 replicas 2 cannot be reached from \
             here: name-2 (node 2, h:2), name-3 (node 3, h:3)"
        );
        assert!(
            explanation.next.ends_with("committed records can be read meanwhile"),
            "{explanation:?}"
        );
        assert!(explanation.advice.contains("duramen cluster status"), "{explanation:?}");
        assert!(explanation.advice.ends_with("#a-majority-is-lost"), "{explanation:?}");
    }
    let explanation = of_node(&of_three(ReplicaRole::Candidate, None, &[]));
    assert_eq!(explanation.since, Some(Duration::from_secs(2)));
}

#[test]
fn during_a_change_of_members_the_old_majority_is_needed_as_well() {
    let mut facts = of_three(ReplicaRole::Leader, Some(1), &[2, 3]);
    facts.partitions[0].group.outgoing =
        [(NodeId(1), true), (NodeId(4), false), (NodeId(5), false)].into();
    let explanation = of_partition(&facts);
    assert_eq!(explanation.reason, Reason::NoMajority);
    assert!(explanation.sentence.ends_with("node 4, node 5"), "{explanation:?}");
}

#[test]
fn an_election_is_reported_and_one_that_does_not_end_has_its_own_reason() {
    let mut facts = of_three(ReplicaRole::Candidate, None, &[2]);
    assert_eq!(of_node(&facts).reason, Reason::Electing);
    facts.partitions[0].group.leaderless = Some(ago(30_000));
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, explanation.since),
        (Reason::NoLeader, Some(Duration::from_secs(30)))
    );
    // The connection to the leader is lost, and no new leader is known yet.
    let explanation = of_node(&of_three(ReplicaRole::Follower, Some(3), &[2]));
    assert_eq!(explanation.reason, Reason::Electing);
    assert!(explanation.sentence.contains("name-3 (node 3, h:3) is lost"), "{explanation:?}");
}

#[test]
fn without_the_controller_nothing_about_the_cluster_can_be_changed() {
    let mut facts = of_three(ReplicaRole::Candidate, None, &[]);
    facts.partitions[0].raft = "node/controller/group/raft".into();
    let explanation = explain(&Subject::Partition("controller".into()), &facts).unwrap();
    assert_eq!(explanation.reason, Reason::NoMajority);
    assert!(
        explanation.next.ends_with("until then topics, nodes and access cannot be changed"),
        "{explanation:?}"
    );
}

#[test]
fn requests_that_wait_for_another_replicas_disk_name_that_one() {
    let mut facts = of_three(ReplicaRole::Leader, Some(1), &[2, 3]);
    facts.partitions[0].flush = (Wait::Work, ago(900));
    facts.partitions[0].in_flight = 7;
    assert_eq!(of_partition(&facts).reason, Reason::Serving, "the others have everything");
    facts.partitions[0].status.replicas = vec![progress(1, 0, false), progress(2, 12, false)];
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, explanation.since),
        (Reason::SlowReplica, Some(Duration::from_millis(900)))
    );
    assert_eq!(
        explanation.sentence,
        "7 requests wait for a majority of its 3 replicas: name-2 (node 2, h:2) lacks 12 entries"
    );
    facts.partitions[0].in_flight = 0;
    assert_eq!(of_node(&facts).reason, Reason::Serving, "nobody waits");
}

#[test]
fn a_replica_that_catches_up_or_is_lost_is_reported_though_records_are_stored() {
    let mut facts = of_three(ReplicaRole::Leader, Some(1), &[2, 3]);
    facts.partitions[0].status.replicas = vec![progress(4, 500, true)];
    let explanation = of_node(&facts);
    assert_eq!(explanation.reason, Reason::CatchingUp);
    assert_eq!(explanation.sentence, "a new replica is catching up: node 4 lacks 500 entries");
    let explanation = of_node(&of_three(ReplicaRole::Learner, Some(2), &[2, 3]));
    assert_eq!(explanation.reason, Reason::CatchingUp, "the new one says so itself");

    let explanation = of_node(&of_three(ReplicaRole::Leader, Some(1), &[2]));
    assert_eq!(explanation.reason, Reason::ReplicaMissing);
    assert!(
        explanation.sentence.starts_with("1 of its 3 replicas cannot be reached"),
        "{explanation:?}"
    );
}

#[test]
fn a_thousand_partitions_with_the_same_trouble_are_counted_and_a_few_named() {
    let mut facts = of_three(ReplicaRole::Candidate, None, &[]);
    facts.partitions = vec![facts.partitions[0].clone(); 1000];
    let explanation = of_node(&facts);
    assert!(
        explanation
            .sentence
            .ends_with("; not listed: 995 more partitions with this kind of problem"),
        "{explanation:?}"
    );
    assert_eq!(explanation.also.len(), 4);
}

#[test]
fn a_node_that_does_not_know_its_catalogue_or_policy_says_so() {
    let mut facts = calm();
    facts.cluster.is_behind = true;
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, &*explanation.subject),
        (Reason::CatalogueBehind, "node/controller/catalogue")
    );
    facts.cluster.is_behind = false;
    facts.cluster.policy_problem = Some("it has not heard from the controller for 30 s".into());
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, explanation.subject.as_str()),
        (Reason::PolicyUnknown, "node/access")
    );
    assert!(
        explanation
            .sentence
            .ends_with("rejects requests: it has not heard from the controller for 30 s")
    );
}

#[test]
fn a_node_that_leaves_says_what_holds_it_up_and_one_that_was_removed_that_it_was() {
    let mut facts = calm();
    facts.cluster.leaving = Some("3 replicas to hand over: log/0".into());
    let explanation = of_node(&facts);
    assert_eq!(explanation.reason, Reason::Leaving);
    assert!(explanation.sentence.ends_with("3 replicas to hand over: log/0"), "{explanation:?}");
    facts.cluster = ClusterStateSeenByNode {
        is_removed: true,
        is_behind: true,
        ..ClusterStateSeenByNode::default()
    };
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, explanation.also.len()),
        (Reason::Removed, 0),
        "it never knows more"
    );
    assert!(explanation.advice.contains("--data-dir"), "{explanation:?}");
}

#[test]
fn a_port_without_room_names_the_setting() {
    let mut facts = calm();
    facts.ports =
        vec![PortConnectionUsage { name: "rpc", connections: 1023, connections_max: 1024 }];
    assert_eq!(of_node(&facts).reason, Reason::Serving);
    facts.ports[0].connections = 1024;
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, &*explanation.subject),
        (Reason::ConnectionsFull, "node/frontends/grpc")
    );
    assert!(explanation.advice.ends_with("rpc.connections_max"), "{explanation:?}");
}

#[test]
fn a_partition_of_other_nodes_is_explained_and_counts_if_it_has_no_leader() {
    let mut facts = of_three(ReplicaRole::Follower, Some(2), &[2, 3]);
    let nodes = vec![NodeId(2), NodeId(3)];
    let there = RemotePartitionInfo {
        name: "orders/3".into(),
        leader: Some(NodeId(2)),
        lacks_majority: false,
        nodes,
    };
    facts.cluster.remote_partitions = vec![there];
    let subject = Subject::Partition("orders/3".into());
    let explanation = explain(&subject, &facts).unwrap();
    assert_eq!(explanation.reason, Reason::Elsewhere);
    assert!(explanation.sentence.ends_with("name-2 (node 2, h:2) leads it"), "{explanation:?}");
    assert_eq!(of_node(&facts).reason, Reason::Serving);
    facts.cluster.remote_partitions[0].leader = None;
    assert_eq!(explain(&subject, &facts).unwrap().reason, Reason::NoLeader);
    let explanation = of_node(&facts);
    assert_eq!(
        (explanation.reason, &*explanation.subject),
        (Reason::NoLeader, "node/partitions/orders/3")
    );
}

#[test]
fn a_node_that_kafkas_clients_elsewhere_cannot_reach_says_so_and_is_well() {
    let mut facts = calm();
    facts.cluster.loopback_kafka_addr = Some("127.0.0.1:9092".into());
    let explanation = of_node(&facts);
    assert_eq!(explanation.reason, Reason::Serving);
    let hint =
        explanation.also.iter().find(|also| also.subject.ends_with("/frontends/kafka")).unwrap();
    assert!(hint.sentence.contains("127.0.0.1:9092") && hint.advice.contains("kafka.addr"));
}

#[test]
fn a_slowed_client_is_no_fault_and_is_named_beside_one() {
    let mut facts = calm();
    let client = "the user ada".into();
    let quota = "5 bytes per second for reading".into();
    let lasts = std::time::Duration::from_secs(3);
    facts.cluster.throttled_clients = vec![crate::diagnosis::explain::ThrottledClientInfo {
        client,
        quota,
        throttled_for: lasts,
    }];
    for (is_removed, reason) in [(false, Reason::Serving), (true, Reason::Removed)] {
        facts.cluster.is_removed = is_removed;
        let mut explanation = of_node(&facts);
        let slowed = explanation.also.pop().unwrap();
        assert_eq!((explanation.reason, slowed.reason.is_well()), (reason, true));
        let sentence = "the user ada is throttled by its quota of 5 bytes per second for reading";
        assert!(slowed.sentence.starts_with(sentence), "{}", slowed.sentence);
    }
}

#[test]
fn a_removed_node_gives_no_advice_about_the_peers_of_its_old_replicas() {
    let mut facts = of_three(ReplicaRole::Follower, None, &[]);
    facts.cluster.is_removed = true;
    for explanation in [of_node(&facts), of_partition(&facts)] {
        assert_eq!(explanation.reason, Reason::Removed);
        assert!(explanation.also.is_empty(), "{explanation:?}");
    }
}

#[test]
fn the_last_known_leader_of_a_remote_partition_does_not_hide_a_lost_majority() {
    let mut facts = calm();
    facts.cluster.remote_partitions = vec![RemotePartitionInfo {
        name: "side/4".into(),
        leader: Some(NodeId(2)),
        lacks_majority: true,
        nodes: (2..=4).map(NodeId).collect(),
    }];
    let explanation = explain(&Subject::Partition("side/4".into()), &facts).unwrap();
    assert_eq!(explanation.reason, Reason::NoMajority);
    assert_eq!(of_node(&facts).reason, Reason::NoMajority);
}

#[test]
fn a_wiped_node_says_what_can_delay_its_replacement() {
    let mut facts = calm();
    facts.joining = Some(duramen_api::control::Joining {
        asks: vec!["h:2".into()],
        since: ago(0),
        answer: "start it under another --node-name, or `duramen node replace n1`".into(),
        is_name_taken: true,
    });
    let advice = of_node(&facts).advice;
    assert!(advice.contains("`duramen node list --addr h:2`"), "{advice}");
}

#[test]
fn probation_is_not_a_problem_and_is_also_shown_beside_one() {
    let mut facts = calm();
    facts.cluster.is_on_probation = true;
    for (is_behind, reason) in [(false, Reason::Serving), (true, Reason::CatalogueBehind)] {
        facts.cluster.is_behind = is_behind;
        let node = of_node(&facts);
        assert_eq!(node.reason, reason);
        assert!(node.also.iter().any(|also| also.sentence.contains("on probation")), "{node:?}");
    }
}

#[test]
fn a_copy_that_cannot_finish_is_reported_with_its_limit() {
    let mut facts = of_three(ReplicaRole::Leader, Some(1), &[2, 3]);
    let partition = &mut facts.partitions[0];
    partition.status.replicas = vec![progress(4, 500, true)];
    partition.group.copy_bytes_per_second = std::num::NonZeroU64::new(1 << 20);
    partition.group.growing_backlogs = vec![GrowingBacklog {
        node: NodeId(4),
        bytes: 90 << 20,
        grown_bytes: 5 << 20,
        within: std::time::Duration::from_secs(30),
    }];
    let explanation = of_node(&facts);
    assert_eq!(
        explanation.sentence,
        "the copy to node 4 is slower than the writes: it lacks 90.0 MiB, which is 5.0 MiB more \
         than 30.0 s before"
    );
    assert!(explanation.advice.contains("1.0 MiB/s") && explanation.also.is_empty());
}
