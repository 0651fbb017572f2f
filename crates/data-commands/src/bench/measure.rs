//! Runs one benchmark case, and measures the resources that the nodes use meanwhile.

use super::BenchError;
use super::case::{BenchCase, BenchTrafficPattern};
use super::load::{self, LoadGeneratorStats, MeasurementWindow, ProducerStopCondition};
use super::multi_partition::{self, ProduceRequestTemplate};
use super::process::{BenchServer, LogGrpcClient};
use super::route::BenchTopicLeaders;
use super::steady;
use duramen_client::wire::pb::duramen::v1 as pb;
use pb::fetch_request::Position;
use std::time::Duration;

/// The interval at which the nodes' threads are counted while a benchmark runs.
const THREAD_COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// The settings that all benchmark cases share.
#[derive(Debug)]
pub struct BenchSettings {
    pub window: MeasurementWindow,
    pub catch_up_bytes: u64,
}

/// The resources that one process used during a benchmark run.
#[derive(Debug)]
pub struct ProcessResourceUsage {
    /// CPU seconds per million records; `None` if the process is unknown.
    pub cpu_per_million: Option<f64>,
    pub resident_bytes: Option<u64>,
    /// The number of bytes stored per record, for workloads that produce records.
    pub bytes_per_record: Option<f64>,
    pub records_per_flush: Option<f64>,
    pub bytes_per_flush: Option<f64>,
    /// The number of disk syncs per record, counted for the whole disk, including other nodes and programs.
    pub disk_syncs_per_record: Option<f64>,
    /// The highest number of threads observed.
    pub threads: Option<u64>,
}

/// The result of one workload, and the resources that each node used. The first entry of `resource_usage` belongs to the
/// node that received the requests.
#[derive(Debug)]
pub struct Measurement {
    pub sample: LoadGeneratorStats,
    pub resource_usage: Vec<ProcessResourceUsage>,
}

/// Runs the case's workload and measures the resource usage of all nodes. Requests go to the first node or, if the case
/// has several partitions, to each partition's leader.
pub async fn run_case(
    case: &BenchCase,
    plan: &BenchSettings,
    nodes: &[&BenchServer],
) -> Result<Measurement, BenchError> {
    let loaded = nodes[0];
    let stored = match case.load {
        BenchTrafficPattern::CatchUp { .. } => Some(fill(case, plan, loaded).await?),
        _ => None,
    };
    let route = BenchTopicLeaders::find(nodes, case).await?;
    let producers = connect_lock_step_producers(case, &route).await?;
    let load = async {
        match &stored {
            Some(stored) => load::read(&loaded.access, stored.request(case)).await,
            None => produce(case, plan, &route, producers).await,
        }
    };
    let measurement = run_load(nodes, &route.topic, load).await?;
    if let Some(stored) = &stored {
        stored.check(&measurement.sample)?;
    }
    Ok(measurement)
}

/// Runs a load on `topic`, and measures the resource usage of all nodes.
pub async fn run_load(
    nodes: &[&BenchServer],
    topic: &str,
    load: impl Future<Output = Result<LoadGeneratorStats, BenchError>>,
) -> Result<Measurement, BenchError> {
    let mut before = Vec::new();
    for node in nodes {
        before.push(NodeCpuAndWriteCounters::of(node, topic).await?);
    }
    let mut threads = vec![None; nodes.len()];
    let mut loading = Box::pin(load);
    let sample = loop {
        let ended = tokio::time::timeout(THREAD_COUNT_INTERVAL, &mut loading).await;
        for (most, node) in threads.iter_mut().zip(nodes) {
            *most = node.threads().max(*most);
        }
        if let Ok(sample) = ended {
            break sample?;
        }
    };
    let mut resource_usage = Vec::new();
    for ((node, before), threads) in nodes.iter().zip(before).zip(threads) {
        let after = NodeCpuAndWriteCounters::of(node, topic).await?;
        resource_usage.push(ProcessResourceUsage {
            threads,
            ..ProcessResourceUsage::between(&before, &after, &sample, node)
        });
    }
    Ok(Measurement { sample, resource_usage })
}

/// A snapshot of a node's cumulative counters, summed over all partitions of a topic.
struct NodeCpuAndWriteCounters {
    cpu_seconds: Option<f64>,
    disk_syncs: Option<u64>,
    records: u64,
    flushes: u64,
    bytes: u64,
}

impl NodeCpuAndWriteCounters {
    async fn of(node: &BenchServer, topic: &str) -> Result<Self, BenchError> {
        let cpu_seconds = node.cpu_seconds();
        let disk_syncs = node.disk_syncs();
        let partitions = node.partitions(topic).await?;
        let sum = |of: fn(&pb::Partition) -> u64| partitions.iter().map(of).sum();
        Ok(Self {
            cpu_seconds,
            disk_syncs,
            records: sum(|partition| partition.high_watermark),
            flushes: sum(|partition| partition.flushes),
            bytes: sum(|partition| partition.size_bytes),
        })
    }
}

impl ProcessResourceUsage {
    fn between(
        before: &NodeCpuAndWriteCounters,
        after: &NodeCpuAndWriteCounters,
        sample: &LoadGeneratorStats,
        node: &BenchServer,
    ) -> Self {
        let cpu = after.cpu_seconds.zip(before.cpu_seconds).map(|(after, before)| after - before);
        let syncs = after.disk_syncs.zip(before.disk_syncs);
        let syncs = syncs.map_or(0, |(after, before)| after.saturating_sub(before));
        let written = after.records.saturating_sub(before.records);
        let flushes = after.flushes.saturating_sub(before.flushes);
        let bytes = after.bytes.saturating_sub(before.bytes);
        let ratio = |a: u64, b: u64| (a > 0 && b > 0).then(|| a as f64 / b as f64);
        Self {
            cpu_per_million: cpu.map(|cpu| cpu * 1e6 / sample.total_records.max(1) as f64),
            resident_bytes: node.resident_bytes(),
            bytes_per_record: ratio(bytes, written),
            records_per_flush: ratio(written, flushes),
            bytes_per_flush: ratio(bytes, flushes),
            disk_syncs_per_record: ratio(syncs, written),
            threads: None,
        }
    }
}

/// Opens the connections for producers that keep one record in flight to a single partition. The other loads open their
/// own connections.
pub async fn connect_lock_step_producers(
    case: &BenchCase,
    route: &BenchTopicLeaders,
) -> Result<Vec<LogGrpcClient>, BenchError> {
    match case.load {
        BenchTrafficPattern::LockStep { connections, .. } if case.partitions == 1 => {
            load::connect_producers(&route.nodes[0], connections).await
        }
        _ => Ok(Vec::new()),
    }
}

/// Runs the case's workload, which can be of any kind except catch-up reads. `producers` holds the open connections for
/// a lock-step workload, in which each producer keeps one record in flight.
pub async fn produce(
    case: &BenchCase,
    plan: &BenchSettings,
    route: &BenchTopicLeaders,
    producers: Vec<LogGrpcClient>,
) -> Result<LoadGeneratorStats, BenchError> {
    let bytes = case.record_bytes;
    let access = &route.nodes[0];
    match case.load {
        BenchTrafficPattern::Steady(load) => steady::run(route, load, bytes, plan.window).await,
        BenchTrafficPattern::LockStep { connections, unary } if case.partitions > 1 => {
            let requests = ProduceRequestTemplate::lock_step(bytes, unary);
            multi_partition::produce(route, connections, requests, plan.window).await
        }
        BenchTrafficPattern::Pipelined { batch_records, outstanding } if case.partitions > 1 => {
            let requests = ProduceRequestTemplate::pipe(batch_records, bytes, outstanding);
            multi_partition::produce(route, 1, requests, plan.window).await
        }
        BenchTrafficPattern::LockStep { unary, .. } => {
            load::lock_step(producers, unary, bytes, plan.window).await
        }
        BenchTrafficPattern::Pipelined { batch_records, outstanding } => {
            let until = ProducerStopCondition::Time(plan.window);
            load::pipe(access, batch_records, bytes, outstanding, until).await
        }
        BenchTrafficPattern::Tail => load::tail(access, bytes, plan.window).await,
        BenchTrafficPattern::CatchUp { .. } => unreachable!("the catch-up load does not produce"),
    }
}

/// The range of offsets that the catch-up consumer reads.
struct OffsetRangeToConsume {
    from: u64,
    records: u64,
}

impl OffsetRangeToConsume {
    fn request(&self, case: &BenchCase) -> pb::FetchRequest {
        let BenchTrafficPattern::CatchUp { message_bytes } = case.load else {
            unreachable!("only the catch-up load has a prefilled range")
        };
        pb::FetchRequest {
            topic: "log".into(),
            position: Some(Position::Offset(self.from)),
            max_bytes: u32::try_from(message_bytes).unwrap_or(u32::MAX),
            max_records: self.records,
            format: pb::FetchFormat::Batches as i32,
            ..Default::default()
        }
    }

    fn check(&self, read: &LoadGeneratorStats) -> Result<(), BenchError> {
        if read.records >= self.records {
            return Ok(());
        }
        let what = format!("{} records stored, {} read back", self.records, read.records);
        Err(BenchError::GuaranteeViolated { what })
    }
}

/// Writes the records that the catch-up consumer will read, in batches small enough to fit into one fetch response.
async fn fill(
    case: &BenchCase,
    plan: &BenchSettings,
    target: &BenchServer,
) -> Result<OffsetRangeToConsume, BenchError> {
    const BATCH_BYTES: usize = 60 << 10;
    // Allow 8 bytes of framing per record, which is roughly what a 100-byte record needs within a batch.
    let batch_records = (BATCH_BYTES / (case.record_bytes + 8)).max(1);
    let records = (plan.catch_up_bytes / case.record_bytes as u64).max(1);
    let batches = records.div_ceil(batch_records as u64);
    let from = target.describe().await?.high_watermark;
    let until = ProducerStopCondition::Batches(batches);
    load::pipe(&target.access, batch_records, case.record_bytes, 8, until).await?;
    Ok(OffsetRangeToConsume { from, records: batches * batch_records as u64 })
}
