//! Settings that were lowered, or that differ between nodes.

use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, TestNode, block_on};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_client::{ClientOptions, Target};
use duramen_commands::cluster::health_as_json;
use duramen_model::{FIRST_TOPIC, Offset, Record, Timestamp};
use duramen_ops::settings::{ByteSize, Settings};
use duramen_sim::simulate;
use futures_util::FutureExt;

/// More than the largest entry that a leader builds with [`lower_limits`].
const LARGE_BYTES: usize = 1_200_000;

fn lower_limits(settings: &mut Settings) {
    settings.log.record_bytes_max = ByteSize(16 << 10);
    settings.log.batch_bytes_max = ByteSize(32 << 10);
    settings.log.segment_bytes_max = ByteSize(64 << 10);
    settings.rpc.message_bytes_max = ByteSize(128 << 10);
}

#[test]
fn a_replica_with_lower_limits_copies_what_its_leader_has_accepted() {
    simulate(|| {
        let mut cluster = Cluster::start(1);
        cluster.node(1).append(vec![7; LARGE_BYTES]).unwrap();
        let node = cluster.builder().settings(lower_limits).start();
        let number = cluster.admit(node);
        cluster.until("the new replica has the record", |cluster| {
            let replica = cluster.node(number).partitions().get(FIRST_TOPIC, 0);
            replica.is_some_and(|replica| replica.high_watermark() == Offset(1))
        });
    });
}

#[test]
fn lowered_limits_apply_only_to_new_records() {
    let large = vec![7; LARGE_BYTES];
    let node = TestNode::start();
    node.append(large.clone()).unwrap();
    let mut stopped = node.stop();
    stopped.change_settings(lower_limits);
    let node = stopped.start();
    assert!(node.values().unwrap()[0] == large);
    assert_eq!(block_on(node.log().find_time(Timestamp(1))).unwrap(), Offset(0));
    assert!(matches!(node.append(large), Err(ProduceError::TooLarge { .. })));
}

#[test]
fn a_leader_rejects_a_record_that_it_could_not_replicate() {
    simulate(|| {
        let cluster = Cluster::start_with(2, |settings| {
            settings.log.record_bytes_max = ByteSize::mib(70);
            settings.log.batch_bytes_max = ByteSize::mib(80);
        });
        let leader = cluster.node(cluster.leader_of(FIRST_TOPIC, 0));
        leader.until("it has a follower", |node| !node.log().published().leads_alone());
        let record = Record::of_value(vec![0; 64 << 20], Timestamp(1));
        let mut pending = leader.log().propose_records(vec![record]).unwrap();
        let outcome = leader.until_some("it responds", |_| (&mut pending).now_or_never());
        assert!(matches!(outcome, Err(ProduceError::TooLarge { .. })), "{outcome:?}");
        assert_eq!(leader.append("small").unwrap().base_offset, Offset(0));
    });
}

/// Starts two nodes. The first has lower limits, and leads the topic `log`.
fn unequal_pair() -> Cluster {
    Cluster::start_with(2, |settings| {
        if settings.node.name.as_deref() == Some("n1") {
            lower_limits(settings);
        }
    })
}

#[test]
fn a_forwarded_request_above_the_limit_of_the_leader_fails_alone() {
    simulate(|| {
        let cluster = unequal_pair();
        assert_eq!(cluster.leader_of(FIRST_TOPIC, 0), 1);
        let produce = |bytes: usize| {
            let mut client = cluster.client(2);
            let mut builder = BatchBuilder::new();
            builder.push(&Record::of_value(vec![7; bytes], Timestamp(1))).unwrap();
            let batch = builder.finish().unwrap().into_bytes();
            async move { client.produce_once(&Target::topic(FIRST_TOPIC), batch).await }
        };
        let requests = [10, 200_000, 10].map(produce);
        let outcomes = block_on(futures_util::future::join_all(requests));
        let error = outcomes[1].as_ref().unwrap_err();
        assert!(error.is_definite(), "{error}");
        assert!(error.to_string().contains("rpc.message_bytes_max"), "{error}");
        assert!(outcomes[0].is_ok() && outcomes[2].is_ok(), "{outcomes:?}");
        assert_eq!(cluster.node(1).values().unwrap().len(), 2);
    });
}

#[test]
fn health_notes_the_settings_that_differ() {
    simulate(|| {
        let cluster = unequal_pair();
        let health = cluster.until_some("the cluster is healthy", |cluster| {
            let health = block_on(health_as_json(cluster.client(2), ClientOptions::default()));
            health.ok().filter(|health| health["healthy"] == true)
        });
        let notes = health["notes"].to_string();
        let expected = "log.record_bytes_max differs between nodes: 16KiB (n1), 8MiB (n2)";
        assert!(notes.contains(expected), "{notes}");
        assert!(!notes.contains("log.durability"), "{notes}");
    });
}
