//! Tests of the output of the cluster commands.

use crate::support::admin::admin_failure;
use crate::support::names::NodeNamesById;
use crate::{FailureClass, cluster, getservers, topic};
use duramen_client::wire::pb::duramen::v1::*;
use duramen_client::{ClientError, Refusal};
use tonic::Code;

fn topic() -> TopicDescription {
    let replica =
        |node, state: &str| ReplicaPlacement { node, incarnation: 1, state: state.into() };
    let replicas = vec![replica(1, "member"), replica(2, "joining")];
    let partition = PartitionPlacement { partition: 0, leader: 1, term: 4, replicas };
    let leaderless = PartitionPlacement { partition: 1, ..Default::default() };
    TopicDescription {
        name: "orders".into(),
        id: 2,
        replication_factor: 3,
        settings: Some(TopicSettings { values: [("retention_age".into(), "7d".into())].into() }),
        partitions: vec![partition, leaderless],
    }
}

fn status() -> ClusterStatus {
    let node = NodeStatus {
        id: 1,
        name: "a\x1b".into(),
        state: "active".into(),
        presence: "alive".into(),
        controller_voter: true,
        ..Default::default()
    };
    ClusterStatus {
        cluster_id: "c".into(),
        node: 1,
        nodes: vec![node],
        topics: vec![topic()],
        troubles: vec!["partition orders/1 has no leader".into()],
        ..Default::default()
    }
}

#[test]
fn a_topic_is_printed_with_its_settings_and_the_states_of_its_replicas() {
    let text = topic::as_text(&topic(), &NodeNamesById::example());
    assert!(text.contains("topic orders (id 2): 2 partitions, 3 replicas wanted"), "{text}");
    assert!(text.contains("retention_age = 7d"), "{text}");
    assert!(text.contains("n1 n3 (joining)"), "{text}");
    let table = topic::as_table(&ListTopicsResponse { topics: vec![topic()] });
    assert!(table.lines().nth(1).is_some_and(|line| line.ends_with('1')), "{table}");
}

#[test]
fn the_topic_list_shows_missing_replicas() {
    for (replication_factor, shown) in [(3, "1/3"), (1, "1")] {
        let mut orders = TopicDescription { replication_factor, ..topic() };
        orders.partitions.truncate(1);
        let table = topic::as_table(&ListTopicsResponse { topics: vec![orders] });
        let row = table.lines().nth(1).unwrap();
        assert_eq!(row.split_whitespace().nth(3), Some(shown), "{table}");
    }
    let mut groups = TopicDescription { replication_factor: 7, ..topic() };
    groups.partitions.truncate(1);
    groups.settings.get_or_insert_default().values.insert("internal".into(), "groups".into());
    let table = topic::as_table(&ListTopicsResponse { topics: vec![groups] });
    assert!(table.contains("1 (up to 7)"), "{table}");
}

#[test]
fn the_help_of_topic_commands_names_the_settings() {
    let mut command = <topic::TopicArgs as clap::Args>::augment_args(clap::Command::new("topic"));
    for name in ["create", "alter"] {
        let help = command.find_subcommand_mut(name).unwrap().render_long_help().to_string();
        assert!(help.contains("retention_age") && help.contains("cleanup"), "{help}");
    }
}

#[test]
fn unlimited_retention_is_printed_as_none() {
    for (key, stored, shown) in [
        ("retention_bytes", "1048576TiB", "none"),
        ("retention_bytes", "1073741824GiB", "none"),
        ("retention_bytes", "1TiB", "1TiB"),
        ("retention_age", "36500d", "none"),
        ("segment_age_max", "36500d", "36500d"),
    ] {
        let settings = Some(TopicSettings { values: [(key.into(), stored.into())].into() });
        let text =
            topic::as_text(&TopicDescription { settings, ..topic() }, &NodeNamesById::example());
        assert!(text.contains(&format!("{key} = {shown}")), "{text}");
    }
}

#[test]
fn a_new_topic_without_a_leader_is_a_temporary_failure() {
    let failure = topic::check_has_leaders(&topic(), "created").unwrap_err();
    assert_eq!(failure.class, FailureClass::Temporary);
    assert_eq!(failure.error, "topic orders was created, but 1 of its 2 partitions have no leader");
    assert!(failure.advice.unwrap().contains("duramen topic describe orders"));
    let mut led = topic();
    led.partitions[1].leader = 2;
    assert_eq!(topic::check_has_leaders(&led, "created"), Ok(()));
}

#[test]
fn a_cluster_is_printed_with_its_problems_and_without_control_characters() {
    let text = cluster::as_text(&status());
    assert!(text.contains("controller - in term 0"), "nobody is known to lead it: {text}");
    assert!(text.ends_with("not healthy\n  partition orders/1 has no leader\n"), "{text}");
    assert!(!text.contains('\x1b') && text.contains("orders"), "{text}");
    let well = ClusterStatus { healthy: true, ..ClusterStatus::default() };
    assert!(cluster::as_text(&well).ends_with("healthy\n"));
}

#[test]
fn a_removed_node_has_no_role_in_the_controllers_group() {
    let node = |state: &str| NodeStatus { state: state.into(), ..Default::default() };
    assert!(cluster::nodes_table(&[node("active")]).contains("learner"));
    assert!(!cluster::nodes_table(&[node("removed")]).contains("learner"));
}

#[test]
fn the_table_of_nodes_shows_few_removed_nodes_and_counts_the_rest() {
    let node = |id: u32| NodeStatus {
        id,
        name: format!("n{id}"),
        state: if id == 1 { "active" } else { "removed" }.into(),
        replicas: u32::from(id == 7),
        ..Default::default()
    };
    let nodes: Vec<_> = (1..=300).map(node).collect();
    let table = cluster::nodes_table(&nodes);
    let first_words: Vec<_> = table.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(first_words, ["NAME", "n1", "n7", "n296", "n297", "n298", "n299", "n300", "293"]);
    assert!(table.ends_with("more removed nodes are not shown; --json lists all\n"), "{table}");
    assert!(!cluster::nodes_table(&nodes[..7]).contains("not shown"));
}

#[test]
fn a_lost_connection_without_an_address_leaves_no_hole_in_the_message() {
    let lost = ClientError::Lost { address: String::new(), source: "it has ended".into() };
    assert_eq!(admin_failure(lost).error, "the connection to the cluster was lost");
}

#[test]
fn servers_are_printed_as_the_book_prints_them() {
    use duramen_client::wire::pb::log::v1::Server;
    let server = |id: &str, is_leader| Server { id: id.into(), rpc_addr: "h:1".into(), is_leader };
    let text = getservers::as_text(&[server("0", true), server("1", false)]);
    assert_eq!(
        text,
        "servers:\n\t- id:\"0\" rpc_addr:\"h:1\" is_leader:true\n\t- id:\"1\" rpc_addr:\"h:1\"\n"
    );
}

#[test]
fn every_refusal_says_what_to_type_next() {
    for (code, class) in [
        (Code::NotFound, 64),
        (Code::AlreadyExists, 64),
        (Code::FailedPrecondition, 1),
        (Code::Unavailable, 75),
        (Code::Unimplemented, 69),
    ] {
        let refusal = Refusal::new(code, "no");
        let failure = admin_failure(ClientError::Refused(refusal));
        assert_eq!(failure.class.code(), class, "{code:?}");
        assert!(failure.advice.is_some_and(|advice| advice.contains("duramen")), "{code:?}");
    }
}
