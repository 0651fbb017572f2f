//! Variants of the producers in `load.rs` for a topic with several partitions. Successive requests go to different
//! partitions, and each is sent directly to the partition's leader.

use super::BenchError;
use super::load::{self, LoadGeneratorStats, MeasurementWindow};
use super::process::connect;
use super::route::BenchTopicLeaders;
use super::streams::BenchProduceStream;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, SystemClock};
use std::collections::VecDeque;
use tokio::task::JoinSet;

/// The requests that each producer sends.
#[derive(Debug, Clone)]
pub struct ProduceRequestTemplate {
    /// The request to send. Its topic and partition are overwritten before it is sent.
    pub request: pb::ProduceRequest,
    /// The number of records in one request.
    pub records: u64,
    pub outstanding: usize,
    /// Whether to make one unary call per request instead of using a stream.
    pub unary: bool,
}

/// Runs `producers` producers, which together cycle through the partitions.
pub async fn produce(
    route: &BenchTopicLeaders,
    producers: usize,
    mut requests: ProduceRequestTemplate,
    window: MeasurementWindow,
) -> Result<LoadGeneratorStats, BenchError> {
    requests.request.topic.clone_from(&route.topic);
    let mut connected = Vec::new();
    for _ in 0..producers {
        let mut streams = Vec::new();
        for access in &route.nodes {
            let client = connect(access).await?;
            streams.push(BenchProduceStream::open(client, requests.outstanding).await?);
        }
        connected.push(streams);
    }
    let clock = SystemClock::new();
    let mut running = JoinSet::new();
    for (first, streams) in connected.into_iter().enumerate() {
        let leaders = route.leaders.clone();
        let producer =
            MultiPartitionBenchProducer { streams, leaders, next: first, step: producers };
        running.spawn(producer.run(requests.clone(), window, clock.clone()));
    }
    let mut sample = LoadGeneratorStats::empty();
    while let Some(ended) = running.join_next().await {
        sample.merge(&ended.expect("a producer does not panic")?);
    }
    sample.seconds = window.measured.as_secs_f64();
    Ok(sample)
}

impl ProduceRequestTemplate {
    /// Creates requests of a single record, each sent after the previous one is acknowledged.
    pub fn lock_step(record_bytes: usize, unary: bool) -> Self {
        Self { request: load::one_record(record_bytes), records: 1, outstanding: 1, unary }
    }

    /// Creates pipelined requests of whole batches.
    pub fn pipe(batch_records: usize, record_bytes: usize, outstanding: usize) -> Self {
        let batch = load::encoded_batch(batch_records, record_bytes);
        let request = pb::ProduceRequest { batch, ..Default::default() };
        Self { request, records: batch_records as u64, outstanding, unary: false }
    }
}

struct MultiPartitionBenchProducer {
    /// One stream per node.
    streams: Vec<BenchProduceStream>,
    leaders: Vec<usize>,
    next: usize,
    step: usize,
}

impl MultiPartitionBenchProducer {
    async fn run(
        mut self,
        ProduceRequestTemplate { request, records, outstanding, unary }: ProduceRequestTemplate,
        window: MeasurementWindow,
        clock: SystemClock,
    ) -> Result<LoadGeneratorStats, BenchError> {
        let mut sample = LoadGeneratorStats::empty();
        let mut sent = VecDeque::new();
        let stop = window.warmup + window.measured;
        loop {
            while sent.len() < outstanding && clock.monotonic() < stop {
                let partition = self.next % self.leaders.len();
                self.next = partition + self.step;
                let node = self.leaders[partition];
                let request =
                    pb::ProduceRequest { partition: Some(partition as u32), ..request.clone() };
                sent.push_back((node, clock.monotonic()));
                if unary {
                    self.streams[node].client.produce_once(request).await?;
                } else {
                    self.streams[node].send(request).await;
                }
            }
            let Some((node, started_at)) = sent.pop_front() else { return Ok(sample) };
            if !unary {
                self.streams[node].ack().await?;
            }
            sample.count(records, started_at, clock.monotonic(), window.warmup);
        }
    }
}
