// Appends and reads at nodes that do not lead.

use super::{append, other_than};
use crate::harness::binary::{http, run};
use duramen::testing::{Cluster, block_on};
use duramen_api::partition::PartitionApi;
use duramen_client::partition_of_key;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::log::v1 as proglog;
use duramen_cluster::peers::router::Route;
use duramen_model::{FIRST_TOPIC, Offset};
use duramen_sim::simulate;
use tonic::Code;

async fn proglog_produce(cluster: &Cluster, number: usize) -> Result<u64, tonic::Status> {
    let address = format!("http://{}", cluster.node(number).rpc_addr());
    let mut client = proglog::log_client::LogClient::connect(address).await.unwrap();
    let record = Some(proglog::Record { value: "hello".into(), ..Default::default() });
    let answered = client.produce(proglog::ProduceRequest { record }).await?;
    Ok(answered.into_inner().offset)
}

async fn produce(cluster: &Cluster, number: usize) -> Result<u64, tonic::Status> {
    let address = format!("http://{}", cluster.node(number).rpc_addr());
    let mut client = pb::log_client::LogClient::connect(address).await.unwrap();
    let record = pb::Record { value: Some("hello".into()), ..Default::default() };
    let request = pb::ProduceRequest {
        topic: FIRST_TOPIC.into(),
        records: vec![record],
        ..Default::default()
    };
    Ok(client.produce_once(request).await?.into_inner().base_offset)
}

#[test]
fn records_that_are_produced_at_a_follower_reach_the_leader() {
    simulate(|| {
        let cluster = Cluster::start(3);
        let leader = cluster.leader_of(FIRST_TOPIC, 0);
        let follower = other_than(&cluster, leader);
        assert_eq!(block_on(produce(&cluster, follower)).unwrap(), 0);
        assert_eq!(block_on(proglog_produce(&cluster, follower)).unwrap(), 1);
        assert_eq!(cluster.node(leader).values().unwrap(), [b"hello", b"hello"]);
    });
}

#[test]
fn a_node_whose_leader_was_quarantined_forwards_writes_to_the_next_leader() {
    simulate(|| {
        let cluster = Cluster::start(3);
        cluster.until_settled();
        let former = cluster.leader_of(FIRST_TOPIC, 0);
        let node = cluster.node(former);
        block_on(node.tree().quarantine(&node.path("partitions/log/0"), "a test")).unwrap();
        let group = cluster.group(FIRST_TOPIC, 0);
        node.until("it knows the next leader", |node| {
            matches!(node.cluster().route(group), Route::Remote(_))
        });
        assert_eq!(block_on(produce(&cluster, former)).unwrap(), 0);
        let (status, text) =
            http(&node.http_addr().to_string(), "PUT", "/v1/topics/log/keys/k", "v");
        assert!((200..300).contains(&status), "{status} {text}");
    });
}

#[test]
fn without_forwarding_a_follower_refuses_as_proglog_does_and_names_the_leader_to_others() {
    simulate(|| {
        let cluster = Cluster::start_with(3, |settings| settings.rpc.forward = false);
        let leader = cluster.leader_of(FIRST_TOPIC, 0);
        let follower = other_than(&cluster, leader);
        let refused = block_on(proglog_produce(&cluster, follower)).unwrap_err();
        assert_eq!((refused.code(), refused.message()), (Code::Unknown, "node is not the leader"));
        let refused = block_on(produce(&cluster, follower)).unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable);
        let leads = cluster.node(leader).rpc_addr().to_string();
        assert!(refused.message().contains(&leads) || has_leader(&refused, &leads), "{refused:?}");
        assert_eq!(block_on(proglog_produce(&cluster, leader)).unwrap(), 0);
    });
}

fn has_leader(refused: &tonic::Status, address: &str) -> bool {
    use tonic_types::StatusExt;
    let info = refused.get_details_error_info();
    info.is_some_and(|info| info.metadata.get("leader_rpc_addr").is_some_and(|at| at == address))
}

#[test]
fn a_follower_shows_only_committed_records() {
    simulate(|| {
        let cluster = Cluster::start(3);
        let leader = cluster.leader_of(FIRST_TOPIC, 0);
        let first = append(&cluster, "committed");
        // The leader reaches no other node, but still writes to its own log.
        cluster.isolate(leader);
        let record =
            duramen_model::Record::of_value(b"alone".to_vec(), duramen_model::Timestamp(0));
        let pending = cluster.node(leader).log().propose_records(vec![record]);
        for (_, node) in cluster.nodes() {
            node.until("it shows the first", |node| node.log().high_watermark() > first);
            assert_eq!(node.log().high_watermark(), Offset(first.0 + 1), "and nothing more");
            assert_eq!(node.values().unwrap(), [b"committed"]);
        }
        drop(pending);
    });
}

#[test]
fn consume_prints_the_records_that_a_quarantined_follower_lacks() {
    let cluster = Cluster::start(3);
    append(&cluster, "before");
    let leader = cluster.leader_of(FIRST_TOPIC, 0);
    let address = cluster.node(leader).rpc_addr().to_string();
    let mut expected = "before\n".to_owned();
    // The command reads from one of the two followers.
    for (number, follower) in cluster.nodes().filter(|(number, _)| *number != leader) {
        let replica = follower.path("partitions/log/0");
        block_on(follower.tree().quarantine(&replica, "for maintenance")).unwrap();
        append(&cluster, &format!("without {number}"));
        expected += &format!("without {number}\n");
        let output = run(&["consume", FIRST_TOPIC, "--addr", &address], b"");
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
        block_on(follower.tree().release(&replica)).unwrap();
    }
}

#[test]
fn the_command_parts_lines_by_key_as_kafkas_clients_do_and_keeps_their_order() {
    const PARTITIONS: u32 = 4;
    let cluster = Cluster::start(3);
    cluster.create_topic("keyed", PARTITIONS, 3);
    let line = |number: usize| match number % 10 {
        0 => format!("{number}\n"),
        _ => format!("key {}:{number}\n", number % 23),
    };
    let lines: String = (0..2000).map(line).collect();
    let addresses: Vec<_> = cluster.nodes().map(|(_, n)| n.rpc_addr().to_string()).collect();
    let arguments = ["produce", "keyed", "--partition", "key", "--key-separator", ":"];
    let more = ["--batch", "40", "--addr", &addresses.join(",")];
    let output = run(&[&arguments[..], &more[..]].concat(), lines.as_bytes());
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{told}");
    assert!(told.starts_with("note: line 1 lacks the key separator"), "{told}");
    assert!(told.contains("\nacknowledged 2000 records"), "{told}");

    let mut without_key = Vec::new();
    let mut numbers = Vec::new();
    for partition in 0..PARTITIONS {
        let leader = cluster.leader_of("keyed", partition);
        let handle = cluster.node(leader).partition("keyed", partition);
        let mut newest = std::collections::BTreeMap::new();
        let mut next = Offset(0);
        while next < handle.high_watermark() {
            let records = block_on(handle.read_records(next, 1000, 1 << 20)).unwrap();
            next = records.last().unwrap().0.next();
            for (_, record) in records {
                let text = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                let number: usize = text.parse().unwrap();
                numbers.push(number);
                let Some(key) = record.key else {
                    without_key.push(partition);
                    continue;
                };
                assert_eq!(partition_of_key(&key, PARTITIONS), partition, "line {number}");
                let before = newest.insert(key.to_vec(), number);
                assert!(before.is_none_or(|before| before < number), "{before:?} and {number}");
            }
        }
    }
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..2000), "each line once");
    without_key.dedup();
    assert_eq!(without_key, [0, 1, 2, 3], "those without a key take turns");
}
