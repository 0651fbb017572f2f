//! Compares the nodes' responses with the model: offsets, fetches on both ports, and reads by key.

use super::model::{LOGS, LogModel, Model, Records, TopicKind};
use super::{draw_from, key_of, offsets};
use crate::cluster::{ANSWER_MAX, Cluster, connect};
use crate::kafka::requests::{self, EARLIEST, LATEST};
use crate::kafka::{Client, Target};
use crate::plan::pick;
use crate::rights::client_options;
use crate::workloads::{CheckResult, ensure, report};
use bytes::Bytes;
use duramen::log::batch::{self, BatchLimits};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{self as grpc, ClientError, Consistency, FetchOptions};
use duramen_model::Offset;
use std::time::Duration;
use tokio::time::timeout;

const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
const FETCH_BYTES_MAX: i32 = 1 << 20;
/// Small limits make a fetch end inside a transaction.
const FETCH_LIMITS: [i32; 3] = [1, 2 << 10, 40 << 10];
/// How long a client waits for a key that a transaction blocks. The transaction does not end meanwhile.
const BLOCKED_WAIT: Duration = Duration::from_millis(100);

/// Appends the records of these batches, without markers. Returns the offset after the last batch.
pub fn decode(batches: &Bytes, records: &mut Records) -> Option<i64> {
    let mut next = None;
    for stored in batch::batches(batches) {
        let (header, bytes) = stored.expect("whole batches");
        next = Some(header.next_offset().0 as i64);
        if !header.is_control() {
            let decoded = batch::records(bytes, BatchLimits::default()).map(Result::unwrap);
            records.extend(decoded.map(|(offset, record)| (offset.0 as i64, record)));
        }
    }
    next
}

/// Tries one random read.
pub async fn probe(model: &Model, client: &mut Client, node: usize, chance: &mut Chance) {
    let index = chance.below(LOGS as u64) as usize;
    let log = &model.logs[index];
    let from = draw_from(chance, log.start..log.end + 1);
    let read = async {
        match chance.below(8) {
            0 => check_ends(client, log).await,
            1 => {
                for group in &model.groups {
                    offsets::check(client, group, index, log, chance.coin()).await;
                }
            }
            2 => drop(read_to_stable(node, log, from.min(log.stable())).await),
            3 | 4 => {
                let (blocked, free): (Vec<_>, Vec<_>) =
                    all_keys(log).into_iter().partition(|key| log.is_blocked(key));
                report(read_keys(node, log, &free, false).await.unwrap_or(Ok(())));
                if !blocked.is_empty()
                    && let Ok(Ok(result)) =
                        timeout(BLOCKED_WAIT, read_keys(node, log, &blocked[..1], false)).await
                {
                    report(result);
                }
            }
            _ => {
                fetch(client, log, from, pick(chance, &FETCH_LIMITS)).await;
            }
        }
    };
    let _ = timeout(ANSWER_MAX, read).await;
}

/// Reads everything at these nodes. The model must have no open transaction.
pub async fn check_all(cluster: &Cluster, model: &Model, nodes: &[usize]) {
    let first = nodes[0];
    let client = &mut Client::through(move || first);
    for (index, log) in model.logs.iter().enumerate() {
        check_ends(client, log).await;
        if log.kind != TopicKind::Table {
            check_offset(client, log, EARLIEST, READ_UNCOMMITTED, log.start).await;
        }
        let mut from = log.start;
        while from < log.end {
            let advance = async || {
                let next = fetch(client, log, from, FETCH_BYTES_MAX).await;
                if next > from { Ok(next) } else { Err(format!("{} at {from}", log.topic)) }
            };
            from = cluster.retry("a consumer reaches the end", advance).await;
        }
        for group in &model.groups {
            offsets::check(client, group, index, log, true).await;
        }
        for &node in nodes {
            let read = async || read_to_stable(node, log, log.start).await;
            cluster.retry("each replica is read", read).await;
            if log.kind == TopicKind::Table {
                check_table(cluster, node, log).await;
            }
        }
    }
}

async fn check_table(cluster: &Cluster, node: usize, log: &LogModel) {
    let keys = all_keys(log);
    let read = async || read_keys(node, log, &keys, false).await;
    report(cluster.retry("all keys are read", read).await);
    let read_stale =
        async || read_keys(node, log, &keys, true).await?.map_err(|(_, detail)| detail);
    cluster.retry("the replicas of a table agree", read_stale).await;
}

async fn check_ends(client: &mut Client, log: &LogModel) {
    check_offset(client, log, LATEST, READ_UNCOMMITTED, log.end).await;
    check_offset(client, log, LATEST, READ_COMMITTED, log.stable()).await;
}

async fn check_offset(
    client: &mut Client,
    log: &LogModel,
    timestamp: i64,
    isolation: i8,
    expected: i64,
) {
    let request =
        requests::list_offsets(log.topic, log.partition, timestamp).with_isolation_level(isolation);
    let target = Target::Partition(log.topic, log.partition);
    let response =
        client.ask(&target, (5, request), |it| it.topics[0].partitions[0].error_code).await;
    let found = response.map(|it| it.topics[0].partitions[0].offset);
    report(ensure(found == Ok(expected), "start, stable and end offsets are exact", || {
        format!(
            "{} lists {found:?} for {timestamp} at isolation {isolation}, not {expected}",
            log.topic
        )
    }));
}

/// Checks one fetch of committed records, and returns the offset at which the consumer continues.
async fn fetch(client: &mut Client, log: &LogModel, from: i64, bytes_max: i32) -> i64 {
    let request = requests::fetch(log.topic, log.partition, from, bytes_max)
        .with_isolation_level(READ_COMMITTED);
    let target = Target::Partition(log.topic, log.partition);
    let response =
        client.ask(&target, (11, request), |it| it.responses[0].partitions[0].error_code).await;
    let response = response.unwrap_or_else(|code| panic!("{} at {from}: {code}", log.topic));
    let batches = response.responses[0].partitions[0].records.clone().unwrap_or_default();
    let mut records = Records::new();
    let next = decode(&batches, &mut records).map_or(from, |next| next.max(from));
    report(log.check_read(from..next, &records));
    next
}

/// Checks the node's own replica over gRPC, if it has one. The read is linearizable, unless it would then wait for
/// an open transaction.
async fn read_to_stable(node: usize, log: &LogModel, from: i64) -> Result<(), String> {
    let mut client = connect(node, client_options()).await?;
    let failed = |error: ClientError| format!("n{node}: {error}");
    let target = grpc::Target { topic: log.topic.into(), partition: log.partition as u32 };
    let is_linearizable = log.stable() == log.end;
    let options = FetchOptions {
        position: grpc::Position::Offset(Offset(from as u64)),
        consistency: if is_linearizable {
            Consistency::Linearizable
        } else {
            Consistency::Committed
        },
        ..crate::read::from_start()
    };
    let mut chunks = match client.fetch(&target, options).await {
        Err(ClientError::Refused(refusal)) if refusal.message.contains("has no replica") => {
            return Ok(());
        }
        chunks => chunks.map_err(failed)?,
    };
    let mut records = Records::new();
    let mut until = if is_linearizable { log.end } else { from };
    while let Some(chunk) = chunks.next().await.map_err(failed)? {
        decode(&chunk.batches, &mut records);
        until = until.max(chunk.next.0 as i64);
    }
    let result = log.check_read(from..until, &records);
    report(result.map_err(|(rule, detail)| (rule, format!("n{node}: {detail}"))));
    Ok(())
}

fn all_keys(log: &LogModel) -> Vec<Bytes> {
    (0..log.hot_keys().end).map(key_of).collect()
}

/// Reads keys, which a node must search for unless the topic is a table. Fails if the node does not serve the request.
async fn read_keys(
    node: usize,
    log: &LogModel,
    keys: &[Bytes],
    is_stale: bool,
) -> Result<CheckResult, String> {
    let request = pb::GetKeysRequest {
        topic: log.topic.into(),
        keys: keys.to_vec(),
        partition: Some(log.partition as u32),
        stale: is_stale,
    };
    let client = connect(node, client_options()).await?;
    let response =
        client.keys().get_keys(request).await.map_err(|error| format!("n{node}: {error}"))?;
    Ok(keys.iter().zip(response.keys).try_for_each(|(key, state)| {
        let record = if state.found { state.record } else { None };
        // A replica may learn of deleted records late.
        let found = record.map(|it| it.offset as i64).filter(|offset| *offset >= log.start);
        let expected = log.look_up(key);
        ensure(found == expected, "a key has its newest committed value", || {
            format!("n{node} has {key:?} of {} at {found:?}, not {expected:?}", log.topic)
        })
    }))
}
