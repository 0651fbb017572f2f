//! Reads a whole replica from the node that holds it.

use crate::checker::Copy;
use crate::client_options;
use duramen::log::batch::{self, BatchLimits};
use duramen_client::{Client, Consistency, FetchOptions, Position, Target};
use std::collections::BTreeMap;
use std::time::Duration;

/// The options of a read of all that a node has committed.
pub fn from_start() -> FetchOptions {
    FetchOptions {
        position: Position::Start,
        chunk_bytes_max: 0,
        records_max: None,
        follow: false,
        consistency: Consistency::Committed,
    }
}

/// Reads all that a node has committed of a partition; `None` where it cannot be read now.
pub fn replica_of(address: &str, topic: &str, partition: u32) -> Option<Copy> {
    duramen::testing::block_on(async {
        let reading = read(address, topic, partition);
        tokio::time::timeout(Duration::from_secs(20), reading).await.ok().flatten()
    })
}

pub async fn read(address: &str, topic: &str, partition: u32) -> Option<Copy> {
    let mut client = Client::connect(address, client_options()).await.ok()?;
    let target = Target { topic: topic.into(), partition };
    let mut chunks = client.fetch(&target, from_start()).await.ok()?;
    let mut copy = Copy::default();
    let mut next = None;
    while let Some(chunk) = chunks.next().await.ok()? {
        for item in batch::records(chunk.batches.clone(), BatchLimits::default()) {
            let (offset, record) = item.expect("stored batches can be read");
            if next.is_none() {
                copy.start = offset.0;
            }
            assert_eq!(*next.get_or_insert(offset.0), offset.0, "offsets are dense");
            next = Some(offset.0 + 1);
            copy.values.push(record.value.map(|value| value.to_vec()).unwrap_or_default());
        }
        // FNV-1a over the stored bytes, including term stamps and checksums.
        for byte in chunk.batches.iter() {
            copy.digest = (copy.digest ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
    }
    Some(copy)
}

/// The offsets that a node has committed of each partition: the first, and the one behind the last.
pub fn spans_of(address: &str, topic: &str) -> Option<BTreeMap<u32, (u64, u64)>> {
    duramen::testing::block_on(async {
        let asking = async {
            let mut client = Client::connect(address, client_options()).await.ok()?;
            let described = client.describe(topic).await.ok()?;
            let all = described.partitions.iter();
            Some(all.map(|it| (it.id, (it.start_offset, it.high_watermark))).collect())
        };
        tokio::time::timeout(Duration::from_secs(5), asking).await.ok().flatten()
    })
}

/// The end that a linearizable read sees: everything that was acknowledged before must be
/// below it. `None`: the node refuses.
pub async fn linearizable_end(client: &mut Client, topic: &str, partition: u32) -> Option<u64> {
    let target = Target { topic: topic.into(), partition };
    let position = Position::BeforeEnd(1);
    let consistency = Consistency::Linearizable;
    let options = FetchOptions { position, consistency, ..from_start() };
    let mut chunks = client.fetch(&target, options).await.ok()?;
    let mut end = 0;
    while let Some(chunk) = chunks.next().await.ok()? {
        end = chunk.next.0;
    }
    Some(end)
}
