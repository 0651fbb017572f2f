//! The source changes, or enforces a quota, while it is copied.

use super::{Migration, ends, succeeds};
use duramen::log::batch::BatchLimits;
use duramen::testing::block_on;
use duramen_backup::ProgressReporter;
use duramen_backup::kafka::{self, KafkaBackupOptions, KafkaSecurityConfig, TopicSelection};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::FetchResponse;
use std::time::Duration;

/// When the copy of `orders` reaches offset 2, a leader that has only the first `kept` records takes over.
fn elect_at_offset_2(migration: &Migration, kept: usize, appended: &'static [&'static str]) {
    let mut is_elected = false;
    migration.broker.state().on_fetch = Some(Box::new(move |state, request| {
        if request.topics[0].partitions[0].fetch_offset == 2 && !is_elected {
            is_elected = true;
            state.topic("orders").batches.truncate(kept);
            state.topic("orders").append(1, appended);
        }
        None
    }));
}

#[test]
fn a_quota_slows_the_copy_and_does_not_end_it() {
    let migration = Migration::new();
    // As Kafka does, it sends no records to a client that requests more than its quota leaves.
    migration.broker.state().on_fetch = Some(Box::new(|_, request| {
        (request.max_bytes > 100_000).then(|| FetchResponse::default().with_throttle_time_ms(5))
    }));
    let source = KafkaBackupOptions {
        addresses: vec![migration.broker.address.to_string()],
        security: KafkaSecurityConfig::default(),
        topics: TopicSelection::default(),
        keep: None,
        is_full: false,
        run: Default::default(),
        is_final: false,
        masks_header_keys: false,
        limits: BatchLimits::default(),
        retry_timeout: Duration::ZERO,
        accepts_missing_groups: true,
    };
    let meter = ProgressReporter::default();
    block_on(kafka::create(&migration.store(), &source, &meter)).unwrap();
    assert_eq!(migration.values("orders"), ["a", "b", "c"]);
    let notes = meter.take_warnings().join("\n");
    assert!(notes.contains("consumer_byte_rate"), "{notes}");
}

#[test]
fn an_unclean_election_never_joins_two_histories() {
    let elections: [(usize, &'static [&'static str]); 4] =
        [(1, &["x", "y", "z"]), (1, &["x"]), (1, &[]), (0, &["x", "b", "y"])];
    for (kept, appended) in elections {
        let migration = Migration::new();
        elect_at_offset_2(&migration, kept, appended);
        ends(&migration.copy(""), 0, "unclean leader election");
        assert_eq!(migration.values("orders"), [&["a"][..kept], appended].concat());
    }
    let migration = Migration::new();
    elect_at_offset_2(&migration, 1, &["x", "y"]);
    ends(&migration.copy("--final"), 75, "unclean leader election");
}

#[test]
fn a_clean_election_does_not_start_the_copy_over() {
    let migration = Migration::new();
    elect_at_offset_2(&migration, 2, &["c"]);
    let output = succeeds(&migration.copy(""));
    assert!(!output.contains("starts over"), "{output}");
    assert_eq!(migration.values("orders"), ["a", "b", "c"]);
}

#[test]
fn records_that_change_during_a_failure_are_noticed_without_a_new_epoch() {
    let migration = Migration::new();
    let mut has_failed = false;
    migration.broker.state().on_fetch = Some(Box::new(move |state, request| {
        if request.topics[0].partitions[0].fetch_offset != 2 || has_failed {
            return None;
        }
        has_failed = true;
        state.topic("orders").batches.truncate(1);
        state.topic("orders").append(0, &["x", "y"]);
        Some(FetchResponse::default().with_error_code(Code::NotLeaderOrFollower.code()))
    }));
    succeeds(&migration.copy(""));
    assert_eq!(migration.values("orders"), ["a", "x", "y"]);
}

#[test]
fn a_topic_that_is_deleted_during_the_copy_is_left_out() {
    for is_before_records in [true, false] {
        let migration = Migration::new();
        migration.broker.state().create("scratch").append(0, &["s"]);
        if is_before_records {
            migration.broker.state().on_describe_configs =
                Some(|state| drop(state.topics.remove("scratch")));
        } else {
            migration.broker.state().on_fetch = Some(Box::new(|state, _| {
                state.topics.remove("scratch");
                None
            }));
        }
        ends(&migration.copy(""), 0, "starts over: the topic scratch was deleted");
        assert_eq!(migration.values("orders"), ["a", "b", "c"]);
        assert!(!migration.newest().snapshot().unwrap().topics.contains_key("scratch"));
    }
}

#[test]
fn a_final_copy_passes_once_a_canary_topic_is_excluded() {
    let migration = Migration::new();
    migration.broker.state().create("__canary");
    migration.broker.state().on_fetch = Some(Box::new(|state, _| {
        state.topic("__canary").append(0, &["ping"]);
        None
    }));
    ends(&migration.copy("--final"), 75, "--exclude-topic");
    let output = succeeds(&migration.copy("--final --exclude-topic __* --exclude-topic typo"));
    assert!(output.contains("--exclude-topic: __canary"), "{output}");
    assert!(output.contains("--exclude-topic typo matches no topic"), "{output}");
}

#[test]
fn a_final_copy_fails_while_a_transaction_holds_only_offsets() {
    let migration = Migration::new();
    migration.broker.state().group("billing").is_pending = true;
    succeeds(&migration.copy(""));
    ends(&migration.copy("--final"), 75, "holds an offset of the group billing in orders/0");
}
