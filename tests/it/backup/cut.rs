// Clients act between any two steps of a cut.

use super::load::position;
use super::{append, partitions, source, values};
use crate::frontends::kafka::Client as Kafka;
use crate::frontends::kafka_transactions::Producer;
use duramen::testing::{Cluster, block_on, until_ok};
use duramen_backup::{self as backup, ProgressReporter};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_store::Store;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::mpsc;
use std::task::Poll;
use std::time::Duration;

/// How long the backup stands still for a commit. One that takes longer is paused, or shows nothing.
const COMMIT_MAX: Duration = Duration::from_millis(200);

/// Appends a record, and moves a group behind it.
fn read_one(cluster: &Cluster) {
    let topic = "log".to_owned();
    let offset = Some(append(cluster, "log", &["x"]));
    let positions = vec![pb::PartitionPosition { topic, partition: 0, offset }];
    let mut groups = cluster.client(1).groups();
    until_ok("it is committed", || block_on(groups.commit("readers", positions.clone())));
}

#[test]
fn a_commit_or_a_position_between_any_two_steps_of_a_cut_leaves_it_consistent() {
    let cluster = Cluster::start(1);
    let (store, _) = Store::in_memory();
    cluster.create_topic("to", 1, 1);
    read_one(&cluster);
    let address = cluster.node(1).kafka_addr();
    let source = source(&cluster);
    let mut producer = Producer::start(address, "a", 600_000);
    let kafka = &mut block_on(Kafka::connect(address));
    for step in 0.. {
        until_ok("it is sent", || producer.send(kafka, "to", 0, &step.to_string()));
        until_ok("it is set", || producer.set_position(kafka, step));
        let meter = ProgressReporter::default();
        let mut left = step;
        let mut creating = pin!(backup::create(&store, &source, &meter));
        let is_cut = block_on(poll_fn(|context| {
            if left > 0 {
                assert!(creating.as_mut().poll(context).is_pending());
                left -= 1;
            }
            let is_cut = meter.bytes().1 > 0;
            if is_cut || left == 0 { Poll::Ready(is_cut) } else { Poll::Pending }
        }));
        let (manifest, next) = std::thread::scope(|scope| {
            let (ended, ending) = mpsc::channel::<()>();
            let committing = scope.spawn(|| (producer.end(kafka, true), drop(ended)).0);
            (0..2).for_each(|_| read_one(&cluster));
            let _ = ending.recv_timeout(if step == 0 { Duration::MAX } else { COMMIT_MAX });
            (block_on(creating).unwrap(), committing.join().unwrap().unwrap())
        });
        producer = next;
        let written = values(&store, &manifest, "to");
        let billed = position(&store, &manifest, "billing");
        assert_eq!(written.last(), Some(&billed.to_string()), "step {step}: a transaction is torn");
        let read = position(&store, &manifest, "readers");
        let end = partitions(&manifest, "log")[0].end;
        assert!(read <= end.0, "step {step}: the position {read} is beyond the end {end}");
        if is_cut {
            break;
        }
    }
}
