//! The load generators: lock-step producers, a pipelined batch producer, a catch-up consumer and a tailing consumer.

use super::BenchError;
use super::process::{LogGrpcClient, ServerAddressAndCredentials, connect};
use super::streams::{BenchFetchStream, BenchProduceStream};
use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::batch::BatchBuilder;
use duramen_model::{Clock, Record, SystemClock, Timestamp};
use hdrhistogram::Histogram;
use std::time::Duration;

/// How long a load generator warms up, and how long it is then measured.
#[derive(Debug, Clone, Copy)]
pub struct MeasurementWindow {
    pub warmup: Duration,
    pub measured: Duration,
}

/// The throughput and the latencies that were measured in one run of a load generator.
#[derive(Debug, Clone)]
pub struct LoadGeneratorStats {
    /// The number of records processed during the measurement, excluding the warm-up.
    pub records: u64,
    /// The duration of the measurement.
    pub seconds: f64,
    /// The total number of records processed, including the warm-up.
    pub total_records: u64,
    /// The total size of the fetch responses received. Only read workloads set this.
    pub received_bytes: u64,
    /// The number of fetch responses received. Only read workloads set this.
    pub messages: u64,
    /// The latencies in nanoseconds. Empty for loads that do not measure latency.
    pub latency: Histogram<u64>,
}

/// Creates a histogram for latencies in nanoseconds. Values above ten minutes are recorded as ten minutes.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 600_000_000_000, 3).expect("the bounds are in order")
}

impl LoadGeneratorStats {
    pub fn empty() -> Self {
        let latency = histogram();
        Self { records: 0, seconds: 0.0, total_records: 0, received_bytes: 0, messages: 0, latency }
    }

    /// Returns the records per second.
    pub fn rate(&self) -> f64 {
        self.records as f64 / self.seconds
    }

    /// Returns a quantile of the latencies in microseconds, or `None` if the load does not measure latency.
    pub fn latency_us(&self, quantile: f64) -> Option<f64> {
        (!self.latency.is_empty()).then(|| self.latency.value_at_quantile(quantile) as f64 / 1e3)
    }

    pub fn count(&mut self, records: u64, started_at: Duration, ended: Duration, warm: Duration) {
        self.total_records += records;
        if started_at >= warm {
            self.records += records;
            self.latency
                .saturating_record(u64::try_from((ended - started_at).as_nanos()).unwrap_or(0));
        }
    }

    pub fn merge(&mut self, other: &Self) {
        self.records += other.records;
        self.total_records += other.total_records;
        self.latency.add(&other.latency).expect("histograms of one precision add up");
    }
}

/// Returns a record value of the given size. Its bytes are pseudo-random, so that compression cannot shrink it.
pub fn value(bytes: usize) -> Bytes {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    std::iter::repeat_with(next).take(bytes).collect::<Vec<u8>>().into()
}

pub fn one_record(bytes: usize) -> pb::ProduceRequest {
    let record = pb::Record { value: Some(value(bytes)), ..Default::default() };
    pb::ProduceRequest { topic: "log".into(), records: vec![record], ..Default::default() }
}

/// Encodes a whole batch as a producer would send it.
pub fn encoded_batch(records: usize, record_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new();
    let record = Record::of_value(value(record_bytes), Timestamp(1_700_000_000_000));
    for _ in 0..records {
        builder.push(&record).expect("the benchmark's batches are within the limits");
    }
    builder.finish().expect("a batch of the benchmark holds records").into_bytes()
}

/// Opens the connections of the lock-step producers before the load starts, so that connecting is not measured.
pub async fn connect_producers(
    access: &ServerAddressAndCredentials,
    connections: usize,
) -> Result<Vec<LogGrpcClient>, BenchError> {
    let mut clients = Vec::new();
    for _ in 0..connections {
        clients.push(connect(access).await?);
    }
    Ok(clients)
}

/// Runs one producer per connection. Each waits for an acknowledgement before it sends its next record.
#[allow(clippy::disallowed_methods, reason = "a client of a benchmark")]
pub async fn lock_step(
    clients: Vec<LogGrpcClient>,
    unary: bool,
    record_bytes: usize,
    window: MeasurementWindow,
) -> Result<LoadGeneratorStats, BenchError> {
    let clock = SystemClock::new();
    let producers = clients.into_iter().map(|client| {
        let clock = clock.clone();
        tokio::spawn(async move {
            if unary {
                lock_step_unary(client, record_bytes, window, clock).await
            } else {
                lock_step_stream(client, record_bytes, window, clock).await
            }
        })
    });
    let producers: Vec<_> = producers.collect();
    let mut sample = LoadGeneratorStats::empty();
    for producer in producers {
        sample.merge(&producer.await.expect("a producer does not panic")?);
    }
    sample.seconds = window.measured.as_secs_f64();
    Ok(sample)
}

async fn lock_step_stream(
    client: LogGrpcClient,
    record_bytes: usize,
    window: MeasurementWindow,
    clock: SystemClock,
) -> Result<LoadGeneratorStats, BenchError> {
    let request = one_record(record_bytes);
    let mut stream = BenchProduceStream::open(client, 1).await?;
    let mut sample = LoadGeneratorStats::empty();
    let stop = window.warmup + window.measured;
    let mut now = clock.monotonic();
    while now < stop {
        let started_at = now;
        stream.send(request.clone()).await;
        stream.ack().await?;
        now = clock.monotonic();
        sample.count(1, started_at, now, window.warmup);
    }
    Ok(sample)
}

async fn lock_step_unary(
    mut client: LogGrpcClient,
    record_bytes: usize,
    window: MeasurementWindow,
    clock: SystemClock,
) -> Result<LoadGeneratorStats, BenchError> {
    let request = one_record(record_bytes);
    let mut sample = LoadGeneratorStats::empty();
    let stop = window.warmup + window.measured;
    let mut now = clock.monotonic();
    while now < stop {
        let started_at = now;
        client.produce_once(request.clone()).await?;
        now = clock.monotonic();
        sample.count(1, started_at, now, window.warmup);
    }
    Ok(sample)
}

/// The condition that stops a batch producer.
#[derive(Debug, Clone, Copy)]
pub enum ProducerStopCondition {
    /// Stop when the measurement window is over.
    Time(MeasurementWindow),
    /// Stop after this many batches.
    Batches(u64),
}

/// Runs one producer of whole batches, with `outstanding` batches in flight.
pub async fn pipe(
    access: &ServerAddressAndCredentials,
    batch_records: usize,
    record_bytes: usize,
    outstanding: usize,
    until: ProducerStopCondition,
) -> Result<LoadGeneratorStats, BenchError> {
    let batch = encoded_batch(batch_records, record_bytes);
    let request = pb::ProduceRequest { topic: "log".into(), batch, ..Default::default() };
    let mut stream = BenchProduceStream::open(connect(access).await?, outstanding).await?;
    let clock = SystemClock::new();
    let (warm, stop, batches_max) = match until {
        ProducerStopCondition::Time(window) => {
            (window.warmup, window.warmup + window.measured, u64::MAX)
        }
        ProducerStopCondition::Batches(count) => (Duration::ZERO, Duration::MAX, count),
    };
    let mut sample = LoadGeneratorStats::empty();
    let mut sent = std::collections::VecDeque::new();
    let mut begun = 0;
    let mut now = clock.monotonic();
    let mut first = None;
    let mut last = now;
    loop {
        while sent.len() < outstanding && now < stop && begun < batches_max {
            stream.send(request.clone()).await;
            sent.push_back(clock.monotonic());
            begun += 1;
        }
        let Some(started_at) = sent.pop_front() else { break };
        stream.ack().await?;
        now = clock.monotonic();
        // Records acknowledged after the measurement window count towards the total, but not towards the rate.
        if now <= stop {
            sample.count(batch_records as u64, started_at, now, warm);
            if started_at >= warm {
                first.get_or_insert(started_at);
                last = now;
            }
        } else {
            sample.total_records += batch_records as u64;
        }
    }
    sample.seconds = (last - first.unwrap_or(last)).as_secs_f64().max(f64::EPSILON);
    Ok(sample)
}

/// Sends a streaming fetch request, and measures how long it takes to receive all responses.
pub async fn read(
    access: &ServerAddressAndCredentials,
    request: pb::FetchRequest,
) -> Result<LoadGeneratorStats, BenchError> {
    let client = connect(access).await?;
    let clock = SystemClock::new();
    let started_at = clock.monotonic();
    let mut responses = BenchFetchStream::open(client, request).await?;
    let mut sample = LoadGeneratorStats::empty();
    while let Some(response) = responses.message().await? {
        sample.records += response.next_offset - response.base_offset;
        sample.received_bytes += response.batches.len() as u64;
        sample.messages += 1;
    }
    sample.total_records = sample.records;
    sample.seconds = (clock.monotonic() - started_at).as_secs_f64().max(f64::EPSILON);
    Ok(sample)
}

/// Measures the time from sending a record until a tailing consumer receives it, one record at a time.
pub async fn tail(
    access: &ServerAddressAndCredentials,
    record_bytes: usize,
    window: MeasurementWindow,
) -> Result<LoadGeneratorStats, BenchError> {
    let mut followed = BenchFetchStream::tail(connect(access).await?, "log", 0).await?;
    let mut stream = BenchProduceStream::open(connect(access).await?, 1).await?;
    let request = one_record(record_bytes);
    let mut sample = LoadGeneratorStats::empty();
    let stop = window.warmup + window.measured;
    let clock = SystemClock::new();
    let mut now = clock.monotonic();
    while now < stop {
        let started_at = now;
        stream.send(request.clone()).await;
        // Read the acknowledgement meanwhile, because a rejected record never arrives.
        let arrival =
            async { followed.message().await.map(|received| (received, clock.monotonic())) };
        let ((received, arrived_at), ()) = tokio::try_join!(arrival, stream.ack())?;
        if received.is_none_or(|response| response.records.is_empty()) {
            let message = "the tailing consumer's stream ended".to_owned();
            return Err(BenchError::Refused { message });
        }
        sample.count(1, started_at, arrived_at, window.warmup);
        now = clock.monotonic();
    }
    sample.seconds = window.measured.as_secs_f64();
    Ok(sample)
}
