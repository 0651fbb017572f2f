// A program for what 0.3.0 (f550718c) added to the library, which must compile and work with every later release. It names every
// field and variant of the types that it uses, because a new one would break such programs.

use super::fixture;
use crate::harness::binary::Binary;
use duramen::guards::RetryPolicy;
use duramen::node::restore::RestoredAccess;
use duramen::testing::{PATIENCE, TestNodeBuilder, block_on};
use duramen::wire::client::{
    ClusterClient, ClusterOptions, Condition, Entry, Observer, TopicKeys, Written,
};

#[allow(unused_imports, reason = "these paths only have to exist")]
use duramen::{
    guards::tls::FileStamp as _,
    log::Local as _,
    node::restore::{Standby as _, TERM_STEP as _},
    wire::client::{KEYS_MAX as _, Keys as _},
};

#[allow(dead_code, reason = "these functions and variants only have to exist")]
fn released_items(access: RestoredAccess) {
    let _ = (Observer::kafka_faults, Observer::add_kafka_fault, Observer::clear_kafka_faults);
    let _ = (RetryPolicy::doubling, TestNodeBuilder::log_control);
    match access {
        RestoredAccess::Same
        | RestoredAccess::TurnedOn
        | RestoredAccess::LacksFiles
        | RestoredAccess::Doubtful => {}
    }
}

fn stored_at(written: Written) -> Option<u64> {
    match written {
        Written::Stored { version: _, partition: _, offset } => Some(offset.0),
        Written::Conflict { current: _ } => None,
    }
}

#[test]
fn a_table_is_read_and_written_by_key() {
    let fixture = fixture("0.3.0/alone");
    let store = fixture.path().join("store").display().to_string();
    let flags = ["--node-name", "node-0"];
    let node = Binary::start_in(&fixture.path().join("n0"), &flags, ("DURAMEN_STORE_URL", &store));
    let addresses = [node.rpc.clone()];
    let cluster = block_on(ClusterClient::connect(&addresses, ClusterOptions::default(), None));
    let keys: TopicKeys = cluster.unwrap().keys("counters", PATIENCE);
    let entry = block_on(keys.get("hits")).unwrap().unwrap();
    assert_eq!(entry.value(), b"7");
    let Entry { record: _, partition: _, offset: _, version, other_partitions: _, .. } = entry;
    for condition in [Condition::Version(version), Condition::Absent, Condition::Present] {
        let expected = match condition {
            Condition::Version(_) => Some(1),
            Condition::Present => Some(2),
            Condition::Absent | Condition::Always => None,
        };
        assert_eq!(stored_at(block_on(keys.put("hits", "8", condition)).unwrap()), expected);
    }
    assert_eq!(stored_at(block_on(keys.delete("hits", Condition::Always)).unwrap()), Some(3));
    assert_eq!(block_on(keys.get_many(vec!["hits".into()], None, false)).unwrap(), [None]);
}
