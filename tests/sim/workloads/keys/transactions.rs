//! A producer of Kafka's protocol that writes the table's keys in transactions, and aborts some.

use super::history::Fate;
use super::{PARTITIONS, TOPIC, Table, key_bytes};
use crate::kafka::{Answered, Client, Target, topic_name};
use duramen::log::batch::BatchBuilder;
use duramen::model::{Clock, Record, SystemClock, partition_of_key};
use duramen::testing::Chance;
use duramen_sim::elapsed;
use kafka_protocol::messages::*;
use std::time::Duration;

const ID: &str = "writes-keys";
/// Short, so that one that is left open at the end of the load does not hold up the checks.
const TIMEOUT_MS: i32 = 10_000;

pub async fn produce(table: &Table, chance: &mut Chance) {
    let mut client = Client::new(&table.cluster);
    loop {
        // Each transaction has a new epoch, which also aborts one that has failed.
        let _ = transact(table, &mut client, chance).await;
        for _ in 0..3 {
            table.cluster.pause(chance).await;
        }
    }
}

async fn transact(table: &Table, client: &mut Client, chance: &mut Chance) -> Answered {
    let name = TransactionalId(ID.into());
    let coordinator = Target::Transaction(ID.into());
    let init = InitProducerIdRequest::default().with_transactional_id(Some(name.clone()));
    let init = init
        .with_transaction_timeout_ms(TIMEOUT_MS)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    let granted = client.ask(&coordinator, (4, init), |it| it.error_code).await?;
    let id = granted.producer_id;
    let epoch = granted.producer_epoch;
    let key = table.hot_key(chance);
    let is_tombstone = chance.below(4) == 0;
    let partition = partition_of_key(&key_bytes(key), PARTITIONS) as usize;
    let of = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default();
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(name.clone())
        .with_v3_and_below_producer_id(id)
        .with_v3_and_below_producer_epoch(epoch)
        .with_v3_and_below_topics(vec![
            of.with_name(topic_name(TOPIC)).with_partitions(vec![partition as i32]),
        ]);
    let added = client.ask(&coordinator, (3, add), |it| {
        it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    });
    added.await?;
    let (number, value) = table.begin_write(key, is_tombstone, None);
    table.change_write(number, |write| write.fate = Fate::Void);
    let mut batch = BatchBuilder::new().with_producer(id.0, epoch, 0).transactional();
    let empty = Record::of_value("", SystemClock::new().wall());
    batch
        .push(&Record { key: Some(key_bytes(key).into()), value: value.map(Into::into), ..empty })
        .unwrap();
    let offset = client.produce(9, (TOPIC, partition), batch, Some(name.clone())).await?;
    tokio::time::sleep(crate::plan::up_to(chance, Duration::from_millis(200))).await;
    let is_commit = chance.coin();
    if is_commit {
        table.change_write(number, |it| {
            (it.fate, it.began, it.offset) = (Fate::Unknown, elapsed(), Some(offset as u64))
        });
    }
    let end = EndTxnRequest::default()
        .with_transactional_id(name)
        .with_producer_id(id)
        .with_producer_epoch(epoch);
    client.ask(&coordinator, (3, end.with_committed(is_commit)), |it| it.error_code).await?;
    if is_commit {
        table.change_write(number, |write| (write.fate, write.ended) = (Fate::Stored, elapsed()));
    }
    crate::story::count(if is_commit { super::COMMITTED } else { super::ABORTED }, 1);
    Ok(())
}
