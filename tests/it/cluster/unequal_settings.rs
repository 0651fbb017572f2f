//! Settings that were lowered, or that differ between nodes.

use duramen::api::partition::{PartitionApi, ProduceError};
use duramen::model::{FIRST_TOPIC, Offset, Timestamp};
use duramen::ops::settings::{ByteSize, Settings};
use duramen::testing::{Cluster, TestNode, block_on};
use duramen_sim::simulate;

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
        let outcome = leader.append(vec![0; 64 << 20]);
        assert!(matches!(outcome, Err(ProduceError::TooLarge { .. })), "{outcome:?}");
        assert_eq!(leader.append("small").unwrap().base_offset, Offset(0));
    });
}
