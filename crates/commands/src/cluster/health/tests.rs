//! Tests of the health summary, using hand-written cluster states.

use super::summary::{ClusterHealthSummary, members_to_query};
use crate::support::members::{ClusterMemberEndpoint, ClusterMemberQueryResult};
use duramen_client::wire::pb::duramen::v1 as pb;

fn topic(name: &str, nodes: &[u32]) -> pb::TopicDescription {
    let replica =
        |&node: &u32| pb::ReplicaPlacement { node, incarnation: 1, state: "member".into() };
    let replicas = nodes.iter().map(replica).collect();
    let partitions = vec![pb::PartitionPlacement { replicas, ..Default::default() }];
    pb::TopicDescription { name: name.into(), partitions, ..Default::default() }
}

/// Returns the status that `node` reports for a healthy five-node cluster.
fn status(node: u32) -> pb::ClusterStatus {
    let member = |id| pb::NodeStatus {
        id,
        name: format!("n{id}"),
        state: "active".into(),
        controller_voter: true,
        ..Default::default()
    };
    pb::ClusterStatus {
        node,
        nodes: (1..=5).map(member).collect(),
        topics: vec![topic("orders", &[1, 2, 3, 4, 5])],
        healthy: true,
        ..Default::default()
    }
}

fn with_problem(node: u32, common: u32, cause: &str) -> pb::ClusterStatus {
    let sentence = format!("n{common} is {cause}");
    let problem = pb::NodeProblem {
        node: common,
        cause: cause.into(),
        sentence: sentence.clone(),
        replicas: vec!["orders/0".into()],
        all_replicas: false,
    };
    pb::ClusterStatus { troubles: vec![sentence], node_problems: vec![problem], ..status(node) }
}

fn judge(
    first: &pb::ClusterStatus,
    reply: impl Fn(u32) -> ClusterMemberQueryResult<pb::ClusterStatus>,
) -> ClusterHealthSummary {
    let with_reply = |member: ClusterMemberEndpoint| {
        let reply = reply(member.id);
        (member, reply)
    };
    let replies: Vec<_> = members_to_query(first).into_iter().map(with_reply).collect();
    ClusterHealthSummary::of_cluster(first, &replies)
}

fn well(node: u32) -> ClusterMemberQueryResult<pb::ClusterStatus> {
    Ok(status(node))
}

#[test]
fn a_tolerance_of_zero_by_configuration_is_healthy_and_names_its_topic() {
    let mut first = status(1);
    let expected = "healthy\n  failure tolerance: 2 nodes, limited by the topic orders\n";
    assert_eq!(judge(&first, well).as_text(), expected);
    first.topics.push(topic("scratch", &[4]));
    let json = judge(&first, well).as_json();
    assert_eq!(json["healthy"], true);
    assert_eq!(json["failure_tolerance"], 0);
    assert_eq!(json["limiting_topic"], "scratch");
}

#[test]
fn a_cause_that_all_members_see_is_one_line_and_costs_one_node() {
    let lost_at_0_5 = |node| pb::ClusterStatus {
        troubles: vec![format!("n5 (node 5) is not there: as n{node} sees it")],
        ..status(node)
    };
    let lost = |node| pb::ClusterStatus {
        troubles: vec![format!("any words of n{node}")],
        trouble_codes: vec![pb::TroubleCode {
            reason: "node_lost".into(),
            node: 5,
            of_responder: false,
        }],
        ..status(node)
    };
    assert_eq!([lost(1), lost_at_0_5(1)].map(|it| members_to_query(&it).len()), [3, 3]);
    let behind = |node| with_problem(node, 5, "behind");
    let reports: [&dyn Fn(u32) -> pb::ClusterStatus; 3] = [&lost, &lost_at_0_5, &behind];
    for report in reports {
        let verdict = judge(&report(1), |node| Ok(report(node)));
        assert_eq!(verdict.problems.len(), 1, "{verdict:?}");
        assert_eq!(verdict.tolerance.unwrap().nodes, 1);
    }
}

#[test]
fn a_member_knows_its_own_state_better_than_the_others() {
    assert!(judge(&with_problem(1, 2, "full"), well).is_healthy());
    let reply = |node| match node {
        2 => Ok(with_problem(2, 2, "damaged")),
        _ => well(node),
    };
    assert_eq!(judge(&status(1), reply).problems, ["n2 is damaged"]);
}

#[test]
fn an_error_is_a_trouble() {
    let failing = |node| if node == 3 { Err("no".into()) } else { well(node) };
    assert_eq!(judge(&status(1), failing).problems, ["n3 (node 3) returned no status: no"]);
}

#[test]
fn replicas_on_removed_nodes_count_as_lost() {
    let mut first = status(1);
    first.topics = vec![topic("side", &[1, 4, 5])];
    for node in &mut first.nodes[3..] {
        node.state = "removed".into();
        node.controller_voter = false;
    }
    let json = judge(&first, well).as_json();
    assert_eq!(json["failure_tolerance"], 0);
    assert_eq!(json["limiting_topic"], "side");
}

#[test]
fn a_partition_is_named_once_a_majority_of_its_disks_is_full() {
    let problems_with = |full: &[u32]| {
        let reply = |node: u32| {
            if !full.contains(&node) {
                return well(node);
            }
            let mut report = with_problem(node, node, "full");
            report.node_problems[0].all_replicas = true;
            Ok(report)
        };
        judge(&status(1), reply).problems
    };
    assert_eq!(problems_with(&[2, 3]), ["n2 is full", "n3 is full"]);
    let problems = problems_with(&[2, 3, 5]);
    assert!(problems[3].starts_with("partition orders/0 has no majority"), "{problems:?}");
}

/// Puts the first nodes into the zones that the letters name.
fn in_zones(zones: &str, mut status: pb::ClusterStatus) -> pb::ClusterStatus {
    for (node, zone) in status.nodes.iter_mut().zip(zones.chars()) {
        node.labels.insert("rack".into(), zone.into());
    }
    status
}

#[test]
fn a_zone_with_half_of_the_controllers_voters_is_a_warning() {
    let mut first = in_zones("abcab", status(1));
    assert_eq!(judge(&first, well).as_json()["survives_zone_loss"], true);
    first.nodes[4].controller_voter = false;
    let summary = judge(&first, well);
    assert!(summary.is_healthy());
    assert!(summary.as_text().contains("losing the zone a would leave the controller without"));
    let json = summary.as_json();
    assert_eq!(json["survives_zone_loss"], false);
    assert_eq!(json["zones"][0]["controller_at_risk"], true);
    assert_eq!(json["zones"][1]["survives_loss"], true);
}

#[test]
fn a_single_zone_is_no_warning() {
    let summary = judge(&in_zones("aaaaa", status(1)), well);
    let text = summary.as_text();
    assert!(text.contains("note: all nodes are in the zone a"), "{text}");
    assert!(!text.contains("losing the zone"), "{text}");
    assert_eq!(summary.as_json()["survives_zone_loss"], false);
}

#[test]
fn an_unusable_replica_does_not_help_to_survive_the_loss_of_a_zone() {
    let json = judge(&in_zones("abcab", with_problem(1, 1, "damaged")), well).as_json();
    assert_eq!(json["zones"][0]["survives_loss"], true);
    assert_eq!(json["zones"][1]["topics_at_risk"][0], "orders");
    assert_eq!(json["zones"][1]["controller_at_risk"], false);
}

#[test]
fn zone_tolerance_is_unknown_unless_all_nodes_have_a_zone() {
    for (zones, has_warning) in [("", false), ("abca", true)] {
        let summary = judge(&in_zones(zones, status(1)), well);
        assert!(summary.as_json()["survives_zone_loss"].is_null());
        assert_eq!(summary.as_text().contains("warning"), has_warning);
    }
}
