//! Share groups that read a tiered topic while its store fails.

use super::*;
use crate::frontends::kafka_shares::{EARLIEST, Member, configure, locked};
use crate::schemas::printed;

const SHORT_LOCKS: (&str, &str) = ("share.record.lock.duration.ms", "1000");
const TWO_DELIVERIES: (&str, &str) = ("share.delivery.count.limit", "2");

/// A node whose first records are only in the store, and a member that has not fetched yet.
fn tiered_group(faults: &Faults) -> (TestNode, Member) {
    let node = TestNode::builder().settings(with_store(faults)).start();
    set(&node, TIERED).unwrap();
    append(&node, 0..12);
    until_local_from(&node, 3);
    let mut member = Member::join_topic(&[&node], "a", TOPIC);
    configure(&mut member.client, &[EARLIEST, SHORT_LOCKS, TWO_DELIVERIES]);
    (node, member)
}

/// Fetches until a response has records, and returns the offset and the delivery count of the first.
fn first_delivery(node: &TestNode, member: &mut Member) -> (i64, i16) {
    let (_, (offset, _, count)) = node.until_some("records arrive", |_| {
        locked(&member.fetch_partitions(1, 500, 500)).first().copied()
    });
    (offset, count)
}

#[test]
fn records_do_not_count_as_delivered_while_the_store_hangs() {
    duramen_sim::simulate(|| {
        let (_store, faults) = Store::in_memory();
        let (node, mut member) = tiered_group(&faults);
        faults.hold(true);
        for _ in 0..3 {
            assert_eq!(locked(&member.fetch_partitions(1, 500, 2_000)), []);
        }
        faults.hold(false);
        assert_eq!(first_delivery(&node, &mut member), (0, 1));
    });
}

#[test]
fn a_store_that_is_down_is_named_by_explain_and_costs_no_delivery() {
    let (_store, faults) = Store::in_memory();
    let (node, mut member) = tiered_group(&faults);
    faults.set_away(true);
    node.until("explain names the store", |node| {
        assert_eq!(locked(&member.fetch_partitions(1, 500, 100)), []);
        printed(node, "explain group work", "")
            .contains("t/0 are in the object store, which is failing")
    });
    faults.set_away(false);
    assert_eq!(first_delivery(&node, &mut member), (0, 1));
}
