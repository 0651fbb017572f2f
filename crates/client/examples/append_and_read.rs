//! Appends a record to the topic `log`, and reads it. The arguments are gRPC addresses of nodes.

use duramen_client::batch::{BatchBuilder, BatchLimits, records};
use duramen_client::model::{Clock, Record, SystemClock};
use duramen_client::{ClusterClient, Consistency, FetchOptions, Partitioning, Position, Target};
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses: Vec<String> = std::env::args().skip(1).collect();
    let client = ClusterClient::connect(&addresses, Default::default(), None).await?;

    let mut builder = BatchBuilder::new();
    builder.push(&Record::of_value("hello", SystemClock::new().wall()))?;
    let batch = builder.finish().ok_or("the batch is empty")?.into_bytes();
    let mut producer = client.producer("log", Default::default());
    let receipt = producer.send(Partitioning::Partition(0), batch).await?;
    let stored = receipt.await?;

    let options = FetchOptions {
        position: Position::Offset(stored.ack.base_offset),
        records_max: Some(1),
        chunk_bytes_max: 0,
        follow: false,
        consistency: Consistency::Linearizable,
    };
    let mut chunks = client.fetch(&Target::topic("log"), options, Duration::from_secs(10)).await?;
    while let Some(chunk) = chunks.next().await? {
        for record in records(chunk.batches, BatchLimits::default()) {
            let (offset, record) = record?;
            let value = record.value.map(|value| value.0).unwrap_or_default();
            println!("{offset}: {}", String::from_utf8_lossy(&value));
        }
    }
    Ok(())
}
