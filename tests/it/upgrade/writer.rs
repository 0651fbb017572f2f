// A program for the library's API of the first release (commit c6aee65). It compiles and works with every
// later release. Built against the first one, it wrote the records of the fixtures (tests/fixtures/make).

use bytes::{Bytes, BytesMut};
use duramen::log::batch::{BatchBuilder, Compression};
use duramen::model::{Header, Payload, Record, Timestamp};
use duramen::wire::client::{
    Client, ClientOptions, ClusterClient, ClusterOptions, Place, ProducerOptions, Target,
};
use std::error::Error;

/// 1 January 2026.
const BEGIN_MS: i64 = 1_767_225_600_000;
/// Where a batch's header has its CRC, and its largest timestamp.
const CRC_AT: usize = 17;
const MAX_TIMESTAMP_AT: usize = 35;

fn record(number: i64) -> Record {
    let text = |text: String| Some(Payload::from(text.into_bytes()));
    Record {
        timestamp: Timestamp(BEGIN_MS + number * 1_000),
        key: (number % 3 != 0).then(|| text(format!("key-{number}"))).flatten(),
        value: (number % 7 != 0).then(|| text(format!("value {number} ä\u{1f333}"))).flatten(),
        headers: (0..number % 3)
            .map(|n| Header {
                key: format!("h{n}"),
                value: (n == 0).then(|| Payload::from(vec![0, 0xff])),
            })
            .collect(),
    }
}

fn batch(builder: BatchBuilder, numbers: std::ops::Range<i64>) -> Result<Bytes, Box<dyn Error>> {
    let mut builder = builder;
    for number in numbers {
        builder.push(&record(number))?;
    }
    Ok(builder.finish().ok_or("a batch has records")?.into_bytes())
}

/// A batch without its largest timestamp, as some clients send it; otherwise valid.
fn without_max_timestamp(batch: &Bytes) -> Bytes {
    let mut bytes = BytesMut::from(&batch[..]);
    bytes[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&(-1i64).to_be_bytes());
    let crc = crc32c::crc32c(&bytes[CRC_AT + 4..]);
    bytes[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    bytes.freeze()
}

/// A batch of a producer that numbers its records itself.
fn numbered(first: i32) -> Result<Bytes, Box<dyn Error>> {
    let builder = BatchBuilder::new().with_producer(7_000_001, 3, first);
    batch(builder, 200 + i64::from(first)..210 + i64::from(first))
}

/// Sends the last numbered batch of [`write`] again: a log that knows its numbers does not store it twice.
#[allow(dead_code, reason = "for the test, not for the fixture")]
pub async fn send_numbered_again(address: String) -> Result<(), Box<dyn Error>> {
    let mut client = Client::connect(&address, ClientOptions::default()).await?;
    let target = Target { topic: "orders".into(), partition: 2 };
    client.produce_once(&target, numbered(10)?).await?;
    Ok(())
}

/// Writes to a running node, which has the topic `orders` with three partitions.
pub async fn write(address: String) -> Result<(), Box<dyn Error>> {
    let mut client = Client::connect(&address, ClientOptions::default()).await?;
    let orders = |partition| Target { topic: "orders".into(), partition };
    let kinds = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];
    for (place, kind) in (0i64..).zip(kinds) {
        let sent = batch(BatchBuilder::new().with_compression(kind), place * 20..place * 20 + 20)?;
        client.produce_once(&orders(0), sent).await?;
    }
    let plain = batch(BatchBuilder::new(), 100..110)?;
    client.produce_once(&orders(1), without_max_timestamp(&plain)).await?;
    let packed = batch(BatchBuilder::new().with_compression(Compression::Zstd), 110..120)?;
    client.produce_once(&orders(1), without_max_timestamp(&packed)).await?;
    for first in [0, 10] {
        client.produce_once(&orders(2), numbered(first)?).await?;
    }
    let cluster = ClusterClient::connect(&[address], ClusterOptions::default(), None).await?;
    let mut producer = cluster.producer("orders", ProducerOptions::default());
    for first in [300, 310, 320] {
        let sent = batch(BatchBuilder::new(), first..first + 10)?;
        producer.send(Place::Key(b"one"), sent).await?.await?;
    }
    Ok(())
}
