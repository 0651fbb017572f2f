//! Produces records at a fixed rate over all partitions, and consumes all of them.
//!
//! A record's latency is measured from its scheduled send time rather than its actual send time. If a node stalls its
//! producers, the stall therefore shows up in the latency.

use super::BenchError;
use super::load::{self, LoadGeneratorStats, MeasurementWindow};
use super::process::connect;
use super::route::BenchTopicLeaders;
use super::streams::{BenchFetchStream, BenchProduceStream};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, SystemClock};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The size of the timestamp at the start of each record value. It holds the scheduled send time in nanoseconds.
pub const TIMESTAMP_BYTES: usize = 8;
/// The maximum total size of the record values that a producer sends at once to catch up with its schedule.
const ROUND_BYTES_MAX: usize = 4 << 20;
/// The maximum time to wait for the last record to arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of concurrent calls, which is safely below the default of `rpc.calls_max`.
const CALLS_MAX: usize = 900;
/// The number of fetch streams to open per connection, for small and for large workloads.
///
/// A workload with at most `CALLS_MAX` calls in total uses the first value, which is below the default of
/// `rpc.streams_max`. A larger workload may exceed `rpc.calls_max`, so it uses the second value, which is the number of
/// calls that a node allows each connection even then.
const FETCHES_PER_CONNECTION: (usize, usize) = (100, 8);

/// The options of a benchmark load that produces records at a constant rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SteadyLoadOptions {
    /// The number of records per second.
    pub rate: u32,
    /// The maximum number of producer connections to one node. Each partition uses a single connection.
    pub connections: usize,
}

/// The tasks that read responses. They only exit if something has failed.
type ResponseReaderTasks = JoinSet<Result<(), BenchError>>;

/// Runs the fixed-rate workload. If records are still unsent when the measurement window ends, the reported rate is
/// correspondingly lower.
pub async fn run(
    route: &BenchTopicLeaders,
    steady: SteadyLoadOptions,
    record_bytes: usize,
    window: MeasurementWindow,
) -> Result<LoadGeneratorStats, BenchError> {
    let mut readers = ResponseReaderTasks::new();
    let senders = producers(route, steady.connections, &mut readers).await?;
    let fetches = fetches(route, steady.connections).await?;
    let clock = SystemClock::new();
    let sample = Arc::new(Mutex::new(LoadGeneratorStats::empty()));
    for fetch in fetches {
        readers.spawn(consume(fetch, Arc::clone(&sample), clock.clone(), window.warmup));
    }
    let loading = async {
        let sent = send(route, &senders, steady.rate, record_bytes, window, &clock).await;
        let deadline = clock.monotonic() + ARRIVAL_TIMEOUT;
        while sample.lock().total_records < sent && clock.monotonic() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        sent
    };
    let sent = tokio::select! {
        sent = loading => sent,
        Some(ended) = readers.join_next() => {
            ended.expect("a reader does not panic")?;
            return Err(BenchError::Refused { message: "a consumer's stream ended".into() });
        }
    };
    let sample =
        LoadGeneratorStats { seconds: window.measured.as_secs_f64(), ..sample.lock().clone() };
    if sample.total_records != sent {
        let what = format!("{sent} records sent, {} consumed", sample.total_records);
        return Err(BenchError::GuaranteeViolated { what });
    }
    Ok(sample)
}

/// Opens the produce streams, and returns the sender for each partition.
async fn producers(
    route: &BenchTopicLeaders,
    connections: usize,
    readers: &mut ResponseReaderTasks,
) -> Result<Vec<mpsc::Sender<pb::ProduceRequest>>, BenchError> {
    let mut senders: Vec<mpsc::Sender<_>> = Vec::new();
    let mut opened_for: BTreeMap<(usize, usize), usize> = BTreeMap::new();
    for (partition, node) in route.leaders.iter().enumerate() {
        let first = *opened_for.entry((*node, partition % connections)).or_insert(partition);
        if first < partition {
            senders.push(senders[first].clone());
            continue;
        }
        let stream = BenchProduceStream::open(connect(&route.nodes[*node]).await?, 1).await?;
        let (sender, requests) = mpsc::channel(1);
        senders.push(sender);
        readers.spawn(stream.send_all(requests));
    }
    Ok(senders)
}

/// Opens a fetch that tails each partition from its end.
async fn fetches(
    route: &BenchTopicLeaders,
    other_calls: usize,
) -> Result<Vec<BenchFetchStream>, BenchError> {
    let are_few = route.leaders.len() + other_calls <= CALLS_MAX;
    let each = if are_few { FETCHES_PER_CONNECTION.0 } else { FETCHES_PER_CONNECTION.1 };
    let mut fetches = Vec::new();
    for (node, access) in route.nodes.iter().enumerate() {
        let led = (0..).zip(&route.leaders).filter(|(_, leader)| **leader == node);
        let led: Vec<u32> = led.map(|(partition, _)| partition).collect();
        for partitions in led.chunks(each) {
            let client = connect(access).await?;
            for partition in partitions {
                fetches
                    .push(BenchFetchStream::tail(client.clone(), &route.topic, *partition).await?);
            }
        }
    }
    Ok(fetches)
}

/// Sends each record at its scheduled time, round-robin across the partitions. Returns the number of records sent.
async fn send(
    route: &BenchTopicLeaders,
    senders: &[mpsc::Sender<pb::ProduceRequest>],
    rate: u32,
    record_bytes: usize,
    window: MeasurementWindow,
    clock: &SystemClock,
) -> u64 {
    let due = |number: u64| Duration::from_secs(number) / rate;
    let stop = window.warmup + window.measured;
    let filling = load::value(record_bytes);
    let round_max = (ROUND_BYTES_MAX / record_bytes).max(1) as u64;
    let mut next = 0;
    while due(next) < stop && clock.monotonic() < stop {
        tokio::time::sleep(due(next).saturating_sub(clock.monotonic())).await;
        let now = clock.monotonic().min(stop);
        let end = next + round_max;
        let mut round: BTreeMap<usize, Vec<pb::Record>> = BTreeMap::new();
        while next < end && due(next) < now {
            let mut value = filling.to_vec();
            value[..TIMESTAMP_BYTES].copy_from_slice(&(due(next).as_nanos() as u64).to_le_bytes());
            let record = pb::Record { value: Some(value.into()), ..Default::default() };
            round.entry(next as usize % senders.len()).or_default().push(record);
            next += 1;
        }
        for (index, records) in round {
            let topic = route.topic.clone();
            let partition = index as u32;
            let request = pb::ProduceRequest {
                topic,
                partition: Some(partition),
                records,
                ..Default::default()
            };
            // A send error can be ignored, because the task that reads the acknowledgements reports a closed stream.
            let _ = senders[index].send(request).await;
        }
    }
    next
}

async fn consume(
    mut fetch: BenchFetchStream,
    sample: Arc<Mutex<LoadGeneratorStats>>,
    clock: SystemClock,
    warm: Duration,
) -> Result<(), BenchError> {
    while let Some(response) = fetch.message().await? {
        let now = clock.monotonic();
        let mut sample = sample.lock();
        for record in response.records {
            let stamp =
                record.value.and_then(|value| value.first_chunk::<TIMESTAMP_BYTES>().copied());
            let due = stamp.map(|stamp| Duration::from_nanos(u64::from_le_bytes(stamp)));
            let message = || "another client writes to the benchmark's topic".to_owned();
            let due = due.filter(|due| *due <= now);
            let due = due.ok_or_else(|| BenchError::Refused { message: message() })?;
            sample.count(1, due, now, warm);
        }
    }
    Ok(())
}
