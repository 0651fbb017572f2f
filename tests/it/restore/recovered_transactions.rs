//! Transactions, committed offsets and schema ids after a recovery in place.

use crate::frontends::kafka::Client;
use crate::frontends::kafka_transactions::{
    GROUP, Producer, connect, coordinator, position, settled,
};
use crate::schemas::body;
use duramen::testing::{Cluster, block_on, until_ok};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::recovery::OFFSET_MARGIN;
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;

/// No transaction times out during a test.
const TIMEOUT_MS: i32 = 3_600_000;

/// Pins a partition to these nodes, and waits until they are its only replicas.
fn pin(cluster: &Cluster, topic: &str, partition: u32, nodes: &[usize]) {
    let to = nodes.iter().map(|number| format!("n{number}")).collect();
    let request = pb::MovePartitionRequest { topic: topic.into(), partition, to, force: true };
    until_ok("the move begins", || {
        block_on(cluster.admin(1).placement().move_partition(request.clone()))
    });
    let group = cluster.group(topic, partition);
    cluster.until("the partition has moved", |cluster| {
        let catalogue = cluster.node(1).cluster().control.catalogue();
        let placement = catalogue.placement(group).unwrap();
        let voters = placement.voters().filter(|id| nodes.contains(&(id.node().0 as usize)));
        voters.count() == nodes.len() && placement.replicas.len() == nodes.len()
    });
}

fn recover(cluster: &Cluster, lost: &[&str]) -> pb::RecoveryReport {
    let lost = lost.iter().map(ToString::to_string).collect();
    let request = pb::RecoverRequest { lost, ..Default::default() };
    until_ok("the recovery finishes", || {
        match block_on(cluster.client(1).recover(request.clone())) {
            Ok(report) if report.finished => Ok(report),
            other => Err(format!("{other:?}")),
        }
    })
}

fn leader(cluster: &Cluster) -> Client {
    connect(cluster.node(cluster.leader_of("log", 0)).kafka_addr())
}

/// Opens a transaction with one record in `log`, whose value is the transactional id.
fn begin(cluster: &Cluster, id: &'static str) -> Producer {
    let producer = Producer::start(cluster.node(1).kafka_addr(), id, TIMEOUT_MS);
    until_ok("the record is stored", || producer.send(&mut leader(cluster), "log", 0, id));
    producer
}

fn hold_offset(cluster: &Cluster, producer: Producer, offset: i64) {
    let any = cluster.node(1).kafka_addr();
    until_ok("the offset is pending", || {
        producer.set_position(&mut coordinator(any, 0, GROUP)?.0, offset)
    });
}

/// Repeats a commit until it has the expected outcome.
fn commit(cluster: &Cluster, producer: Producer, expected: Result<(), Code>) {
    let any = cluster.node(1).kafka_addr();
    until_ok("the commit has its outcome", || {
        let found = coordinator(any, 1, producer.name);
        let outcome = found.and_then(|(mut client, _)| producer.end(&mut client, true)).map(drop);
        if outcome == expected { Ok(()) } else { Err(format!("{outcome:?}")) }
    });
}

fn committed(cluster: &Cluster) -> Vec<String> {
    cluster.until_some("no transaction is open", |cluster| settled(cluster, "log"))
}

#[test]
fn a_recovered_partition_keeps_a_decided_commit_and_aborts_an_open_transaction() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        pin(&cluster, "log", 0, &[3, 2]);
        let open = begin(&cluster, "open");
        let decided = begin(&cluster, "decided");
        hold_offset(&cluster, decided, 5_000);
        cluster.until_healthy();
        cluster.crash(3);
        commit(&cluster, decided, Err(Code::ConcurrentTransactions));

        // The report names a transaction once its coordinator has reached the recovered partition.
        let report = cluster.until_some("a transaction is reported", |cluster| {
            Some(recover(cluster, &["n3"])).filter(|report| !report.transactions.is_empty())
        });
        let named: Vec<_> = report.transactions.iter().map(|it| &*it.transactional_id).collect();
        assert_eq!(named, ["decided"]);
        assert_eq!(report.partitions[0].first_new_offset, Some(5_000 + OFFSET_MARGIN));
        commit(&cluster, open, Err(Code::ProducerFenced));
        commit(&cluster, decided, Ok(()));
        assert_eq!(committed(&cluster), ["decided"]);
    });
}

#[test]
fn the_open_transaction_of_a_recovered_coordinator_is_reported_and_aborted() {
    simulate(|| {
        let mut cluster = Cluster::start(5);
        pin(&cluster, "log", 0, &[1]);
        let orphan = begin(&cluster, "a");
        hold_offset(&cluster, orphan, 7);
        pin(&cluster, "__transaction_state", crc32c::crc32c(b"a") % 8, &[3, 4, 5]);
        cluster.until("all nodes vote in the controller", |cluster| {
            cluster.node(1).cluster().control.catalogue().controller.voters.len() == 5
        });
        cluster.until_healthy();
        cluster.crash(4);
        cluster.crash(5);

        let report = recover(&cluster, &["n4", "n5"]);
        assert!(report.transactions.iter().any(|it| it.producer_id == orphan.id), "{report:?}");
        let any = cluster.node(1).kafka_addr();
        let offset =
            until_ok("no offset is pending", || position(&mut coordinator(any, 0, GROUP)?.0));
        assert_eq!(offset, -1);
        commit(&cluster, orphan, Err(Code::InvalidProducerIdMapping));
        commit(&cluster, begin(&cluster, "a"), Ok(()));
        assert_eq!(committed(&cluster), ["a"]);
    });
}

/// Registers a schema of a primitive type, and returns its id.
fn register(cluster: &Cluster, primitive: &str) -> u64 {
    let request = pb::SchemaRequest {
        method: "POST".into(),
        target: format!("/subjects/{primitive}/versions"),
        body: body(&format!("{primitive:?}")).into(),
    };
    cluster.until_some("the schema is registered", |cluster| {
        let response = block_on(cluster.client(1).schemas(request.clone())).ok()?;
        serde_json::from_slice::<serde_json::Value>(&response.body).ok()?["id"].as_u64()
    })
}

#[test]
fn a_recovered_registry_skips_the_ids_that_it_may_have_lost() {
    simulate(|| {
        // n4 shares a zone with n3, so it has no vote in the controller.
        let mut cluster = Cluster::start_with(4, |settings| {
            let rack = settings.node.name.as_ref().unwrap().replace("n4", "n3");
            settings.node.labels.0.insert("rack".into(), rack);
        });
        assert_eq!(register(&cluster, "int"), 1);
        cluster.until_healthy();
        let catalogue = cluster.node(1).cluster().control.catalogue();
        let mut voters: Vec<_> = catalogue.controller.voters.iter().map(|id| id.node().0).collect();
        voters.sort_unstable();
        assert_eq!(voters, [1, 2, 3]);
        // Without n2 and n4, the controller keeps its majority, and the registry does not.
        pin(&cluster, "__duramen_schemas", 0, &[1, 2, 4]);
        cluster.until_healthy();
        cluster.crash(2);
        cluster.crash(4);
        assert_eq!(recover(&cluster, &["n2", "n4"]).partitions[0].service, "schemas");
        assert_eq!([register(&cluster, "int"), register(&cluster, "long")], [1, 1_000_002]);
    });
}
