//! A producer of Kafka's protocol that writes the table's keys in transactions, and aborts some.

use super::history::Fate;
use super::{PARTITIONS, TOPIC, Table, key_bytes};
use crate::kafka::{Answered, Client};
use crate::workloads::single_transaction::SingleTransaction;
use duramen::testing::Chance;
use duramen_model::{Clock, Record, SystemClock, partition_of_key};
use duramen_sim::elapsed;
use std::time::Duration;

pub async fn produce(table: &Table, chance: &mut Chance) {
    let mut client = Client::new(&table.cluster);
    loop {
        let _ = transact(table, &mut client, chance).await;
        for _ in 0..3 {
            table.cluster.pause(chance).await;
        }
    }
}

async fn transact(table: &Table, client: &mut Client, chance: &mut Chance) -> Answered {
    let key = table.hot_key(chance);
    let is_tombstone = chance.below(4) == 0;
    let partition = partition_of_key(&key_bytes(key), PARTITIONS) as usize;
    let (number, value) = table.begin_write(key, is_tombstone, None);
    table.change_write(number, |write| write.fate = Fate::Void);
    let empty = Record::of_value("", SystemClock::new().wall());
    let record = Record { key: Some(key_bytes(key).into()), value: value.map(Into::into), ..empty };
    let transaction = SingleTransaction::write(client, TOPIC, partition, &[record]).await?;
    tokio::time::sleep(crate::plan::up_to(chance, Duration::from_millis(200))).await;
    let is_commit = chance.coin();
    if is_commit {
        table.change_write(number, |write| {
            write.fate = Fate::Unknown;
            write.began = elapsed();
            write.offset = Some(transaction.offset as u64);
        });
    }
    transaction.end(client, is_commit).await?;
    if is_commit {
        table.change_write(number, |write| {
            write.fate = Fate::Stored;
            write.ended = elapsed();
        });
        table.written.send_replace(key);
    }
    crate::story::count(if is_commit { super::COMMITTED } else { super::ABORTED }, 1);
    Ok(())
}
