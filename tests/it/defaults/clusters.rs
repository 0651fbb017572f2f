// A cluster stays one cluster, with the replicas that its topics ask for.

use super::{at, ends, records, refused};
use crate::frontends::kafka::Client;
use crate::harness::binary::{Binary, run, serve};
use crate::harness::cluster::BinaryCluster;
use crate::harness::kill::can_kill;
use duramen::testing::{Cluster, TestNode, until};
use duramen_api::partition::PartitionApi;
use kafka_protocol::messages::{ApiVersionsRequest, DeleteTopicsRequest, TopicName};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs a node until it exits, and returns what it has logged.
fn last_words(node: &mut Command) -> String {
    let mut child = node.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let log = child.stderr.take().unwrap();
    let log = std::thread::spawn(|| std::io::read_to_string(log).unwrap());
    let status = duramen::testing::eventually(std::time::Duration::from_secs(60), || {
        child.try_wait().unwrap()
    });
    let _ = child.kill();
    child.wait().unwrap();
    let log = log.join().unwrap();
    assert!(status.is_some_and(|status| !status.success()), "{status:?}: {log}");
    log
}

#[test]
fn leftover_data_does_not_serve_beside_the_cluster_that_it_should_join() {
    let directory = tempfile::tempdir().unwrap();
    Binary::start(directory.path()).stop("TERM");
    let cluster = Cluster::start(1);
    at(&cluster.node(1).rpc_addr(), "produce log before");
    let seed = cluster.join_addr(1).to_string();
    let log = last_words(&mut serve(directory.path(), &["--join", &seed]));
    assert!(log.contains("belong to another cluster"), "{log}");
    assert!(last_words(&mut serve(directory.path(), &[])).contains("SECOND_CLUSTER"));
    // The stranger has not stopped the cluster, although that has one member too.
    at(&cluster.node(1).rpc_addr(), "produce log one");
}

#[test]
fn an_empty_node_founds_no_cluster_at_the_address_of_a_member() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = BinaryCluster::start(directory.path(), 3, &[]);
    let address = cluster.addresses().remove(0);
    cluster.take(1).kill();
    let mut empty = Command::new(env!("CARGO_BIN_EXE_duramen"));
    empty.args(["serve", "--rpc-addr", &address, "--data-dir"]).arg(directory.path().join("empty"));
    for port in ["--http-addr", "--kafka-addr", "--gossip-addr"] {
        empty.args([port, "127.0.0.1:0"]);
    }
    let log = last_words(&mut empty);
    assert!(log.contains("belong to another cluster"), "{log}");
    at(&cluster.addresses()[1], "produce log one");
}

#[test]
fn a_copy_of_a_node_leaves_the_store_alone() {
    let directory = tempfile::tempdir().unwrap();
    let [store, data, copy, log] =
        ["store", "data", "copy", "log"].map(|it| directory.path().join(it));
    std::fs::create_dir(&store).unwrap();
    let start = |data: &Path| {
        let mut command = serve(data, &["--log-format", "json"]);
        command.env("DURAMEN_STORE_URL", &store).stderr(std::fs::File::create(&log).unwrap());
        Binary::start_as(data, &mut command)
    };
    let token = || {
        let mut cluster = std::fs::read_dir(&store).unwrap().flatten();
        cluster.find_map(|it| std::fs::read(it.path().join("token-1")).ok())
    };
    let original = start(&data);
    until("the store has a token", || token().is_some());
    original.stop("TERM");
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    let old = token();
    let _original = start(&data);
    until("the token is renewed", || token() != old);
    let renewed = token();
    let _copy = start(&copy);
    until("the copy gives up", || std::fs::read_to_string(&log).unwrap().contains("a newer copy"));
    assert_eq!(token(), renewed);
}

#[test]
fn a_move_keeps_the_number_of_replicas_and_a_raised_factor_sticks() {
    let cluster = Cluster::start(3);
    let address = cluster.node(1).rpc_addr();
    at(&address, "topic create orders --partitions 2 --replication-factor 1");
    for partition in 0..2 {
        at(&address, &format!("partition move orders/{partition} --to n1,n2,n3"));
    }
    at(&address, "topic alter orders --partitions 3");
    until("all partitions have three replicas", || {
        let topic: Value =
            serde_json::from_str(&at(&address, "topic describe orders --json")).unwrap();
        topic.to_string().matches("\"member\"").count() == 9
    });
    refused(&format!("partition move orders/0 --to n2 --addr {address}"), "from 3 replicas to 1");
    for partition in 0..3 {
        at(&address, &format!("partition move orders/{partition} --to n2 --force"));
    }
    assert_eq!(
        cluster.node(1).cluster().control.catalogue().topics["orders"].replication_factor,
        3
    );
}

#[test]
fn a_read_without_a_leader_fails_unless_it_may_be_stale() {
    let mut cluster = Cluster::start(3);
    let address = cluster.node(3).rpc_addr();
    at(&address, "produce log one");
    let replica = cluster.node(3).log().clone();
    until("the follower has the record", || replica.high_watermark().0 == 1);
    cluster.crash(1);
    cluster.crash(2);
    assert_eq!(ends(0, &format!("consume log --stale --addr {address}")), "one");
    ends(75, &format!("consume log --addr {address}"));
}

#[test]
fn a_list_of_groups_fails_if_a_node_does_not_respond() {
    let mut cluster = Cluster::start(3);
    let address = cluster.node(1).rpc_addr();
    at(&address, "group list");
    cluster.crash(3);
    let told = ends(75, &format!("group list --addr {address}"));
    assert!(told.contains("groups may be missing"), "{told}");
}

#[test]
fn a_list_of_groups_is_complete_once_they_have_left_a_dead_node() {
    let mut cluster = Cluster::start(3);
    let address = cluster.node(1).rpc_addr();
    at(&address, "group reset billing --topic log --to start");
    cluster.until_healthy();
    cluster.crash(3);
    until("the list is complete", || {
        let listed = run(&["group", "list", "--addr", &address.to_string()], b"");
        listed.status.success() && String::from_utf8(listed.stdout).unwrap().contains("billing")
    });
}

#[test]
fn the_replicas_of_a_new_table_start_at_the_same_offset() {
    let mut cluster = Cluster::start(2);
    let limit = Some("128KiB".parse().unwrap());
    cluster.admit(cluster.builder().settings(|it| it.log.retention_bytes = limit).start());
    let address = cluster.node(1).rpc_addr();
    at(&address, "topic create users --replication-factor 3 --set segment_bytes_max=64KiB");
    cluster.until_healthy();
    for key in 0..12 {
        at(&address, &format!("produce users -k {key} {}", "x".repeat(40_000)));
    }
    let starts = || [1, 2, 3].map(|it| cluster.node(it).partition("users", 0).start_offset().0);
    until("only the third node has deleted records", || {
        starts().map(|it| it > 0) == [false, false, true]
    });
    at(&address, "topic alter users --set cleanup=compact --set key_index=true --yes");
    until("all replicas have the same start", || {
        let [first, second, third] = starts();
        first == third && second == third
    });
}

#[test]
fn a_topic_becomes_a_table_only_while_all_replicas_respond() {
    let mut cluster = Cluster::start(3);
    let address = cluster.node(1).rpc_addr();
    at(&address, "topic create users");
    at(&address, "produce users -k ada 1");
    cluster.until_healthy();
    cluster.stop_node(3);
    let alter = "topic alter users --set cleanup=compact --set key_index=true --yes";
    refused(&format!("{alter} --addr {address}"), "all its replicas respond");
    cluster.restart(3);
    cluster.until_healthy();
    duramen::testing::until_ok("the links are back", || {
        let line = format!("{alter} --addr {address}");
        let output = crate::harness::binary::run(&line.split(' ').collect::<Vec<_>>(), b"");
        output.status.success().then_some(()).ok_or(output)
    });
    assert_eq!(records(&address, "users").len(), 1);
}

#[test]
fn a_late_deletion_spares_a_newer_topic_of_the_same_name() {
    use duramen_metadata::cluster::Command;
    let node = TestNode::start();
    let address = node.rpc_addr();
    at(&address, "topic create orders");
    let control = &node.cluster().control;
    let (name, id) =
        (duramen_model::TopicName::new("orders").unwrap(), control.catalogue().topics["orders"].id);
    for line in ["topic delete orders --yes", "topic create orders", "produce orders one"] {
        at(&address, line);
    }
    duramen::testing::block_on(control.change(Command::DeleteTopicById {
        name,
        id,
        at: Default::default(),
    }))
    .unwrap_err();
    assert_eq!(records(&address, "orders").len(), 1);
}

#[test]
fn a_paused_node_drops_a_deletion_whose_client_has_left() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = BinaryCluster::start(directory.path(), 3, &[]);
    let (other, paused) = (cluster.nodes().next().unwrap(), cluster.nodes().last().unwrap());
    let signal = |name: &str| {
        let sent = Command::new("kill").args([name, &paused.pid().to_string()]).status();
        assert!(sent.unwrap().success());
    };
    at(&paused.rpc, "topic create orders");
    duramen::testing::block_on(async {
        let mut client = Client::connect(paused.kafka.parse().unwrap()).await;
        client.ask(0, &ApiVersionsRequest::default()).await;
        signal("-STOP");
        let request = DeleteTopicsRequest::default().with_timeout_ms(60_000);
        client.send(4, 1, &request.with_topic_names(vec![TopicName("orders".into())])).await;
    });
    at(&other.rpc, "topic delete orders --yes");
    at(&other.rpc, "topic create orders");
    signal("-CONT");
    // The node has had the deletion for longer than this request.
    at(&paused.rpc, "topic create later");
    at(&paused.rpc, "produce orders one");
    assert_eq!(records(&other.rpc, "orders").len(), 1);
}

#[test]
fn a_node_stops_voting_once_a_newer_copy_of_its_directory_has_spoken() {
    use duramen_metadata::cluster::options::OptionChange;
    use duramen_model::DirectoryToken;
    let cluster = Cluster::start(3);
    let stale = cluster.node(3);
    let node = stale.cluster().control.node().unwrap();
    let newer = OptionChange::DirectoryToken(node, DirectoryToken { count: 1_000, nonce: 7 });
    duramen::testing::block_on(cluster.node(1).cluster().control.change_option(None, newer))
        .unwrap();
    until("the node records it", || stale.data_dir().join("ROLLED_BACK").exists());
    at(&cluster.node(1).rpc_addr(), "produce log one");
}

#[test]
fn a_file_system_that_cannot_sync_directories_needs_a_weaker_durability() {
    if !can_kill("directories without syncs") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path();
    let in_shared_folder = |flags: &[&str]| {
        let node = serve(data, flags);
        let mut strace = Command::new("strace");
        strace.args(["-D", "-f", "-qq", "-o", "/dev/null", "--inject=fsync:error=EINVAL", "-P"]);
        strace.arg(data).arg(node.get_program()).args(node.get_args());
        strace
    };
    let log = last_words(&mut in_shared_folder(&[]));
    assert!(log.contains("cannot sync directories"), "{log}");
    Binary::start_as(data, &mut in_shared_folder(&["--durability", "os"])).stop("TERM");
}
