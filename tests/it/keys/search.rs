//! Reads by key without an index, and what they share with those of a table.

use super::*;
use crate::compaction::compact;
use crate::partition_transactions::end;
use duramen_client::{Consistency, FetchFilter, FetchOptions, Position, Target};

#[test]
fn a_key_is_found_in_whichever_partition_has_it() {
    let node = node_with(5, "");
    // A partitioner that differs from Java's for most keys.
    let place = |key: &str| crc32c::crc32c(key.as_bytes()) % 5;
    let names: Vec<String> = (0..2000).map(|key| format!("key-{key}")).collect();
    for (partition, round) in
        (0..5).flat_map(|partition| ["old", "new"].map(|round| (partition, round)))
    {
        let own = names.iter().filter(|key| place(key) == partition);
        append(
            &node.partition(TOPIC, partition),
            own.map(|key| record(key, Some(round), 5)).collect(),
        );
    }
    let keys = keys(&node);
    let asked = names.iter().step_by(7).chain([&names[0]]);
    let found =
        block_on(keys.get_many(asked.clone().map(|key| key.clone().into()).collect(), None, false));
    for (key, entry) in asked.zip(found.unwrap()) {
        let entry = entry.unwrap();
        assert_eq!((entry.value(), entry.partition), (&b"new"[..], place(key)), "{key}");
    }
    assert_eq!(get(&keys, "key-2000"), None);

    let first = place("key-0");
    let other = (place("key-0") + 1) % 5;
    append(&node.partition(TOPIC, other), vec![record("key-0", Some("moved"), 6)]);
    let moved = block_on(keys.get("key-0")).unwrap().unwrap();
    assert_eq!(
        (moved.value(), moved.partition, &moved.other_partitions[..]),
        (&b"moved"[..], other, &[first][..])
    );
    append(&node.partition(TOPIC, other), vec![record("key-0", None, 7)]);
    assert_eq!(
        get(&keys, "key-0"),
        None,
        "the tombstone is newer than the other partition's value"
    );
    let only_there = block_on(keys.get_many(vec!["key-0".into()], Some(first), false)).unwrap();
    assert_eq!(only_there[0].as_ref().unwrap().value(), b"new");
}

#[test]
fn an_open_transaction_holds_back_only_its_own_keys() {
    for settings in ["", TABLE] {
        let node = node_with(1, settings);
        let partition = node.partition(TOPIC, 0);
        let keys = keys(&node);
        let client = client(&node);
        append(&partition, ["a", "b", "c"].map(|key| record(key, Some("before"), 1)).into());
        begin(&partition, 1, "a", Some("committed"));
        begin(&partition, 2, "b", Some("aborted"));
        append(&partition, vec![record("c", Some("after"), 1)]);
        assert_eq!(get(&keys, "c").unwrap(), "after");
        assert_eq!(read_once(&client, "a", true).unwrap().record.unwrap().value(), b"before");
        let held = read_once(&client, "a", false).unwrap_err().to_string();
        assert!(held.contains("a transaction has written the key"), "{held}");
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| [get(&keys, "a"), get(&keys, "b")]);
            end(&partition, 2, false);
            end(&partition, 1, true);
            assert_eq!(
                waiting.join().unwrap().map(Option::unwrap),
                ["committed", "before"],
                "{settings}"
            );
        });
    }
}

#[test]
fn a_read_that_runs_out_of_time_behind_a_transaction_does_not_blame_the_node() {
    duramen_sim::simulate(|| {
        let node = node_with(1, "");
        begin(&node.partition(TOPIC, 0), 1, "a", Some("open"));
        let addresses = [node.rpc_addr().to_string()];
        let cluster =
            block_on(duramen_client::ClusterClient::connect(&addresses, Default::default(), None));
        // The time runs out during the second attempt, which the node holds for 5 s like the first.
        let keys = cluster.unwrap().keys(TOPIC, std::time::Duration::from_secs(8));
        let error = block_on(keys.get("a")).unwrap_err().to_string();
        assert!(error.contains("a transaction has written the key"), "{error}");
    });
}

#[test]
fn a_key_that_is_rewritten_and_compacted_all_the_time_is_never_missed() {
    for settings in ["cleanup=compact", TABLE] {
        let node = node_with(1, settings);
        let partition = node.partition(TOPIC, 0);
        let keys = keys(&node);
        let round = |round: u32| {
            let others = (0..3000).map(|key| record(&key.to_string(), Some("filling"), 1));
            append(
                &partition,
                [record("k", Some(&round.to_string()), 1)].into_iter().chain(others).collect(),
            );
        };
        round(0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for number in 1..=6 {
                    round(number);
                    compact(&node);
                }
            });
            let mut last = 0;
            while !writer.is_finished() {
                let found: u32 = get(&keys, "k").expect("the key always exists").parse().unwrap();
                assert!(found >= last);
                last = found;
            }
        });
        assert_eq!(get(&keys, "k").unwrap(), "6");
    }
}

#[test]
fn a_fetch_for_keys_gets_no_other_records() {
    let node = node_with(1, "");
    let mut records: Vec<_> =
        (0..900).map(|n| record(&(n % 300).to_string(), Some("v"), 1)).collect();
    records.push(record("\0encoded", Some("v"), 1));
    records.chunks(100).for_each(|some| append(&node.partition(TOPIC, 0), some.to_vec()));
    let cluster =
        block_on(ClusterClient::connect(&[node.rpc_addr().to_string()], Default::default(), None))
            .unwrap();
    let offsets = |has_encoded_keys| {
        let position = Position::Start;
        let consistency = Consistency::Committed;
        let options = FetchOptions {
            position,
            chunk_bytes_max: 2000,
            records_max: None,
            follow: false,
            consistency,
        };
        let selection = FetchFilter {
            keys: vec!["7".into(), "299".into()],
            has_encoded_keys,
            ..Default::default()
        };
        let mut chunks =
            block_on(cluster.fetch_selected(&Target::topic(TOPIC), options, PATIENCE, selection))
                .unwrap();
        let chunks = std::iter::from_fn(|| block_on(chunks.next()).unwrap());
        let records = chunks
            .flat_map(|chunk| duramen::log::batch::records(chunk.batches, Default::default()));
        records.map(|one| one.unwrap().0.0).collect::<Vec<_>>()
    };
    assert_eq!(offsets(false), [7, 299, 307, 599, 607, 899]);
    assert_eq!(offsets(true), [7, 299, 307, 599, 607, 899, 900]);

    let mut log =
        block_on(pb::log_client::LogClient::connect(format!("http://{}", node.rpc_addr())))
            .unwrap();
    let request = pb::FetchRequest {
        topic: TOPIC.into(),
        keys: vec!["7".into()],
        max_records: 2,
        ..Default::default()
    };
    assert!(block_on(log.fetch_once(request.clone())).is_err(), "a filter leaves holes");
    let page =
        block_on(log.fetch_once(pb::FetchRequest { holes: true, ..request })).unwrap().into_inner();
    assert_eq!(
        (page.records.iter().map(|it| it.offset).collect::<Vec<_>>(), page.next_offset),
        (vec![7, 307], 607)
    );
}
