// A program for what commit 765f2046 added to the library, which must compile and work with every later release. It names
// every field and variant of the types that it uses, because a new one would break such programs.

use super::{ask, fixture};
use crate::harness::binary::Binary;
use duramen::node::restore::{LoweredPosition, Restored, RestoredPartition, check_target, restore};
use duramen::testing::{PATIENCE, block_on, eventually, runtime, until_ok};
use duramen::wire::client::ProducerOptions;
use duramen_store::{Location, Store, StoreOptions};

#[allow(unused_imports, reason = "these paths only have to exist")]
use duramen::{
    guards::Transition as _,
    guards::tls::CertificateOwner as _,
    node::ReconcileError as _,
    node::restore::{
        Findings as _, FoundPartition as _, OnProgress as _, RestoreError as _, Survivor as _,
        Tier as _, end_retention as _,
    },
    testing::{Subnet as _, free_port as _, until_async as _, until_ok_async as _},
    wire::client::{
        BreakerListener as _, NotBegun as _, Partitioning as _, TlsRejection as _,
        Transactions as _,
    },
};

#[test]
fn a_backup_is_restored_inside_the_program() {
    let fixture = fixture("765f2046/alone");
    let location = Location::parse(fixture.path().join("backup").to_str().unwrap()).unwrap();
    let store = Store::open(&location, &StoreOptions::default()).unwrap();
    let manifest = block_on(duramen::backup::open(&store, None)).unwrap();
    let (new, chosen) =
        (fixture.path().join("new"), [duramen::model::TopicName::new("ticks").unwrap()]);
    check_target(&new).unwrap();
    let Restored {
        cluster_id,
        old_cluster_id,
        bytes,
        partitions,
        omitted_topics,
        lowered_positions,
    } = restore((&store, &runtime()), manifest, &chosen, &new, &|_, _| {}).unwrap();
    assert!(cluster_id != old_cluster_id && bytes > 0 && !omitted_topics.is_empty());
    let lowered = |LoweredPosition { group, topic: _, partition: _, from: _, to: _ }| group;
    assert_eq!(lowered_positions.into_iter().map(lowered).next(), None);
    let ticks = partitions.into_iter().find(|one| one.topic.as_str() == "ticks").unwrap();
    let RestoredPartition { topic: _, partition, start, end } = ticks;
    assert_eq!((partition, start, end), (0, 0, 3));
    assert_eq!(ask(&Binary::start(&new), &["consume", "ticks"]), b"t1\nt2\nt3\n");
}

#[test]
fn waits_and_the_options_of_a_producer_have_their_forms() {
    let ProducerOptions {
        idempotent,
        outstanding_max,
        deadline,
        answer_max,
        follow_leader,
        stop_at_failure,
        limiter,
    } = ProducerOptions::default();
    let options = ProducerOptions {
        idempotent,
        outstanding_max,
        deadline,
        answer_max,
        follow_leader,
        stop_at_failure,
        limiter,
    };
    assert_eq!(eventually(PATIENCE, || Some(options.idempotent)), Some(true));
    assert_eq!(until_ok("it is there", || "7".parse::<u32>()), 7);
}
