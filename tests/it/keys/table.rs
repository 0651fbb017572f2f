//! A table on one node: its settings, conditions, and index.

use super::*;
use crate::compaction::{alter, compact};
use crate::harness::binary::{http, run};
use crate::partition_transactions::end;
use Condition::{Absent, Always, Present, Version};
use duramen_actors::partition::table::IndexState;
use duramen_api::partition::FaultKind;
use duramen_model::{Offset, partition_of_key};
use duramen_ops::settings::ByteSize;

fn until_index(node: &TestNode, topic: &str, holds: impl Fn(&IndexState) -> bool) {
    node.until("the index has that state", |node| {
        let partition = node.partitions().get(topic, 0);
        partition
            .and_then(|it| Some(it.published().table()?.status().state))
            .is_some_and(|state| holds(&state))
    });
}

#[test]
fn conditions_hold_across_compaction_and_restarts() {
    let mut node = node_with(3, TABLE);
    let table = keys(&node);
    assert_eq!(put(&table, "k", "0", Present), Err(None));
    let first = put(&table, "k", "1", Absent).unwrap();
    assert_eq!(put(&table, "k", "2", Absent), Err(Some(first.clone())));
    let second = put(&table, "k", "2", Version(first.clone())).unwrap();
    let gone = put(&table, "gone", "1", Always).unwrap();
    assert!(matches!(
        block_on(table.delete("gone", Version(gone.clone()))),
        Ok(Written::Stored { version: None, .. })
    ));
    for round in 0..3 {
        let table = keys(&node);
        for stale in [first.clone(), gone.clone(), "nonsense".into()] {
            assert_eq!(
                put(&table, "k", "3", Version(stale)),
                Err(Some(second.clone())),
                "round {round}"
            );
        }
        assert_eq!(put(&table, "gone", "2", Version(gone.clone())), Err(None));
        assert_eq!((get(&table, "k").unwrap(), get(&table, "gone")), ("2".into(), None));
        compact(&node);
        node = node.crash().start();
    }
    block_on(client(&node).admin().delete_topic(pb::DeleteTopicRequest { name: TOPIC.into() }))
        .unwrap();
    create(&client(&node), (3, 1), TABLE).unwrap();
    let table = keys(&node);
    let again = put(&table, "k", "1", Absent).unwrap();
    assert_eq!(
        put(&table, "k", "2", Version(first)),
        Err(Some(again)),
        "the same offset in a later topic"
    );
}

#[test]
fn of_many_writes_with_one_condition_one_is_stored_and_a_repeated_one_gets_its_answer() {
    let node = node_with(1, TABLE);
    let client = client(&node);
    let write = |key: u32, producer_id: Option<i64>| {
        let record = pb::Record {
            key: Some(key.to_string().into()),
            value: Some("v".into()),
            ..Default::default()
        };
        let condition = Some(pb::put_key_request::Condition::IfAbsent(true));
        let request = pb::PutKeyRequest {
            topic: TOPIC.into(),
            record: Some(record),
            condition,
            producer_id,
            ..Default::default()
        };
        let mut keys = client.keys();
        async move { keys.put_key(request).await.unwrap() }
    };
    let answers = block_on(futures_util::future::join_all((0..100).map(|n| write(n % 10, None))));
    assert_eq!(answers.iter().filter(|answer| answer.stored).count(), 10);
    assert!((10..100).all(|n| answers[n].version == answers[n % 10].version));
    let repeated = block_on(futures_util::future::join_all((0..5).map(|_| write(10, Some(7)))));
    assert!(repeated.iter().all(|answer| answer.stored && answer.offset == 10), "{repeated:?}");
    assert_eq!(node.partition(TOPIC, 0).high_watermark(), Offset(11));
}

#[test]
fn a_condition_waits_for_the_transaction_that_has_written_its_key() {
    let node = node_with(1, TABLE);
    let partition = node.partition(TOPIC, 0);
    let table = keys(&node);
    for (producer, is_commit) in [(1, false), (2, true)] {
        let key = producer.to_string();
        begin(&partition, producer, &key, Some("in a transaction"));
        let beside = put(&table, "beside", "1", Always).unwrap();
        assert!(put(&table, "beside", "2", Version(beside)).is_ok());
        let recorder = node.recorder("t/0/raft");
        let is_judged = |it: &&duramen_observe::Entry| it.message == "ProposeIf";
        let judged =
            || recorder.ring().iter().filter(is_judged).filter(|it| it.answer.is_some()).count();
        let before = judged();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| put(&table, &key, "conditional", Absent));
            node.until("the condition was judged once", |_| judged() > before);
            end(&partition, producer, is_commit);
            assert_eq!(waiting.join().unwrap().is_ok(), !is_commit);
        });
    }
}

#[test]
fn a_table_keeps_each_key_in_one_partition() {
    let node = TestNode::start();
    let client = client(&node);
    for settings in ["key_index=true", "key_index=true cleanup=compact,delete"] {
        assert!(create(&client, (1, 1), settings).unwrap_err().contains("needs cleanup=compact"));
    }
    assert!(create(&client, (1, 1), "table_partitions=2").unwrap_err().contains("only the nodes"));
    create(&client, (3, 1), TABLE).unwrap();
    assert!(alter(&node, "cleanup=delete").unwrap_err().contains("key_index=false"));
    let more = pb::AlterTopicRequest { name: TOPIC.into(), partitions: 4, ..Default::default() };
    assert!(
        block_on(client.admin().alter_topic(more))
            .unwrap_err()
            .to_string()
            .contains("cannot be added")
    );
    let delete = duramen_metadata::cluster::Command::DeleteRecords {
        name: duramen_model::TopicName::new(TOPIC).unwrap(),
        before: [(0, Offset(0))].into(),
    };
    assert!(
        block_on(node.cluster().control.change(delete))
            .unwrap_err()
            .to_string()
            .contains("is a table")
    );

    let own = (0..)
        .map(|key: u32| key.to_string())
        .find(|key| partition_of_key(key.as_bytes(), 3) == 0)
        .unwrap();
    let other = (0..)
        .map(|key: u32| key.to_string())
        .find(|key| partition_of_key(key.as_bytes(), 3) != 0)
        .unwrap();
    let records = vec![record(&own, Some("v"), 1), record(&other, Some("v"), 1)];
    let mut batch = BatchBuilder::new().with_compression(duramen::log::batch::Compression::Lz4);
    records.iter().for_each(|record| batch.push(record).unwrap());
    let partition = node.partition(TOPIC, 0);
    let batch = batch.finish().unwrap().into_bytes();
    for refused in [partition.propose_records(records), partition.propose_batches(batch.clone())] {
        assert!(refused.unwrap_err().to_string().contains("partitioner=murmur2_random"));
    }
    let faults = partition.faults_in(&batch);
    assert_eq!(
        faults.iter().map(|it| (it.index, it.kind)).collect::<Vec<_>>(),
        [(1, FaultKind::Misplaced)]
    );

    alter(&node, "key_index=false").unwrap();
    assert!(alter(&node, "key_index=true").unwrap_err().contains("only when it is created"));
    let refused = block_on(keys(&node).put("k", "v", Absent)).unwrap_err().to_string();
    assert!(refused.contains("is not a table"), "{refused}");
}

#[test]
fn beyond_the_limit_the_largest_index_is_given_up_and_returns_when_there_is_room() {
    let node =
        TestNode::builder().settings(|it| it.tables.index_bytes_max = ByteSize(600 << 10)).start();
    let client = client(&node);
    let address = node.rpc_addr().to_string();
    create(&client, (1, 1), TABLE).unwrap();
    let fill = |topic: &str, keys: u32| {
        append(
            &node.partition(topic, 0),
            (0..keys).map(|key| record(&key.to_string(), Some("v"), 1)).collect(),
        );
    };
    fill(TOPIC, 5000);
    let table = keys(&node);
    assert!(put(&table, "0", "w", Present).is_ok());
    for topic in ["a", "b", "c", "d"] {
        let settings = crate::compaction::settings(TABLE);
        let request = pb::CreateTopicRequest {
            name: topic.into(),
            partitions: 1,
            replication_factor: 1,
            settings,
        };
        block_on(client.admin().create_led_topic(request, PATIENCE)).unwrap();
        fill(topic, 2500);
    }
    until_index(&node, TOPIC, |state| matches!(state, IndexState::NoRoom { .. }));
    ["a", "b", "c", "d"]
        .iter()
        .for_each(|topic| until_index(&node, topic, |state| *state == IndexState::Ready));
    assert_eq!((get(&table, "0").unwrap(), get(&table, "none")), ("w".into(), None));
    assert!(put(&table, "1", "w", Always).is_ok());
    let refused = block_on(table.put("1", "x", Present)).unwrap_err();
    assert!(
        refused.is_definite() && refused.to_string().contains("raise tables.index_bytes_max"),
        "{refused}"
    );
    let explained =
        String::from_utf8(run(&["explain", "node", "--addr", &address], b"").stdout).unwrap();
    assert!(explained.contains("raise tables.index_bytes_max"), "{explained}");
    let metrics = http(&node.http_addr().to_string(), "GET", "/metrics", "").1;
    assert!(metrics.contains("duramen_table_index_failing{topic=\"t\",partition=\"0\"} 1"));

    for topic in ["a", "b", "c", "d"] {
        block_on(client.admin().delete_topic(pb::DeleteTopicRequest { name: topic.into() }))
            .unwrap();
    }
    until_index(&node, TOPIC, |state| *state == IndexState::Ready);
    assert!(put(&table, "1", "x", Present).is_ok());
}

#[test]
fn a_compacted_topic_becomes_a_table_without_its_deleted_records() {
    let node = node_with(1, "cleanup=compact");
    append(
        &node.partition(TOPIC, 0),
        ["deleted", "kept"].map(|key| record(key, Some("v"), 1)).into(),
    );
    let delete = duramen_metadata::cluster::Command::DeleteRecords {
        name: duramen_model::TopicName::new(TOPIC).unwrap(),
        before: [(0, Offset(1))].into(),
    };
    block_on(node.cluster().control.change(delete)).unwrap();
    alter(&node, "key_index=true").unwrap();
    let table = keys(&node);
    assert!(put(&table, "kept", "w", Present).is_ok());
    assert_eq!((get(&table, "deleted"), put(&table, "deleted", "w", Present)), (None, Err(None)));
}

fn create_table(client: &Client, name: &str) {
    let request = pb::CreateTopicRequest {
        name: name.into(),
        partitions: 1,
        replication_factor: 1,
        settings: crate::compaction::settings(TABLE),
    };
    block_on(client.admin().create_led_topic(request, PATIENCE)).unwrap();
}

fn fill_table(node: &TestNode, topic: &str, keys: u32) {
    let records = (0..keys).map(|key| record(&key.to_string(), Some("v"), 1));
    append(&node.partition(topic, 0), records.collect());
}

#[test]
fn an_index_that_needs_most_of_the_limit_returns_when_there_is_room() {
    let node =
        TestNode::builder().settings(|it| it.tables.index_bytes_max = ByteSize(300 << 10)).start();
    let client = client(&node);
    create_table(&client, TOPIC);
    fill_table(&node, TOPIC, 5000);
    let table = keys(&node);
    assert!(put(&table, "0", "w", Present).is_ok());
    let bytes = node.partition(TOPIC, 0).published().table().unwrap().status().bytes;
    assert!(bytes > 150 << 10, "{bytes}");

    create_table(&client, "other");
    fill_table(&node, "other", 2500);
    until_index(&node, TOPIC, |state| matches!(state, IndexState::NoRoom { .. }));
    block_on(client.admin().delete_topic(pb::DeleteTopicRequest { name: "other".into() })).unwrap();
    until_index(&node, TOPIC, |state| *state == IndexState::Ready);
    assert!(put(&table, "1", "x", Present).is_ok());
}

#[test]
fn an_index_that_was_too_large_returns_after_its_keys_are_deleted() {
    duramen_sim::simulate(|| {
        let builder = TestNode::builder();
        let node = builder.settings(|it| it.tables.index_bytes_max = ByteSize(100 << 10)).start();
        create_table(&client(&node), TOPIC);
        fill_table(&node, TOPIC, 5000);
        until_index(&node, TOPIC, |state| matches!(state, IndexState::NoRoom { .. }));

        let tombstones = (10..5000).map(|key| record(&key.to_string(), None, 1));
        append(&node.partition(TOPIC, 0), tombstones.collect());
        compact(&node);
        until_index(&node, TOPIC, |state| *state == IndexState::Ready);
        assert!(put(&keys(&node), "1", "x", Present).is_ok());
    });
}

#[test]
fn a_forwarded_request_for_another_topic_of_the_same_name_is_rejected_as_retriable() {
    let node = node_with(1, TABLE);
    let id = node.cluster().control.catalogue().topics[TOPIC].id.0;
    let url = format!("http://{}", node.rpc_addr());
    fn forwarded<Q>(message: Q, id: u32) -> tonic::Request<Q> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("duramen-forwarded", 1.into());
        request.metadata_mut().insert("duramen-topic-id", id.into());
        request
    }
    let record =
        pb::Record { key: Some("k".into()), value: Some("v".into()), ..Default::default() };
    let codes = |id: u32| {
        block_on(async {
            let channel = tonic::transport::Endpoint::new(url.clone()).unwrap().connect().await;
            let channel = channel.unwrap();
            let mut keys = pb::keys_client::KeysClient::new(channel.clone());
            let get = |stale| pb::GetKeysRequest {
                topic: TOPIC.into(),
                keys: vec!["k".into()],
                partition: Some(0),
                stale,
            };
            let put = pb::PutKeyRequest {
                topic: TOPIC.into(),
                record: Some(record.clone()),
                ..Default::default()
            };
            let produce = pb::ProduceRequest {
                topic: TOPIC.into(),
                records: vec![record.clone()],
                topic_id: id,
                ..Default::default()
            };
            let errors = [
                keys.get_keys(forwarded(get(false), id)).await.err(),
                keys.get_keys(forwarded(get(true), id)).await.err(),
                keys.put_key(forwarded(put, id)).await.err(),
                pb::log_client::LogClient::new(channel).produce_once(produce).await.err(),
            ];
            errors.map(|error| error.map(|status| status.code()))
        })
    };
    for other in [id - 1, id + 1] {
        assert_eq!(codes(other), [Some(tonic::Code::Unavailable); 4]);
    }
    assert_eq!(node.partition(TOPIC, 0).high_watermark(), Offset(0));
    assert_eq!(codes(id), [None; 4]);
}
