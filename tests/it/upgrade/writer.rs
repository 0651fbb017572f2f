// Repeats a batch that the idempotent producer of the first release's fixtures wrote.

use bytes::Bytes;
use duramen_client::{Client, ClientOptions, Target};
use duramen_model::batch::BatchBuilder;
use duramen_model::{Header, Payload, Record, Timestamp};
use std::error::Error;

/// 1 January 2026.
const BEGIN_MS: i64 = 1_767_225_600_000;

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

/// A batch of a producer that numbers its records itself.
fn numbered(first: i32) -> Result<Bytes, Box<dyn Error>> {
    let builder = BatchBuilder::new().with_producer(7_000_001, 3, first);
    batch(builder, 200 + i64::from(first)..210 + i64::from(first))
}

/// Sends the producer's last batch again. A log that knows its sequence numbers does not store it twice.
pub async fn send_numbered_again(address: String) -> Result<(), Box<dyn Error>> {
    let mut client = Client::connect(&address, ClientOptions::default()).await?;
    let target = Target { topic: "orders".into(), partition: 2 };
    client.produce_once(&target, numbered(10)?).await?;
    Ok(())
}
