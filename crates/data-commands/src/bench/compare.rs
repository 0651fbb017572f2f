//! Runs one case once: first against the node, and then against the baselines with the same load, within the same
//! minute.

use super::BenchError;
use super::case::{Case, Load};
use super::connects;
use super::disk_floor::{self, DiskFloor, FileState};
use super::guarded::{Guard, Guarded};
use super::load::{self, Sample, Until, Window};
use super::process::{LogGrpc, Target};
use super::route::Route;
use super::spread::{self, Requests};
use super::steady;
use duramen_client::wire::pb::duramen::v1 as pb;
use pb::fetch_request::Position;
use std::path::PathBuf;
use std::time::Duration;

/// The interval at which the nodes' threads are counted during a load.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// The settings that all rows share.
#[derive(Debug)]
pub struct Plan {
    pub window: Window,
    pub catch_up_bytes: u64,
    pub floor_dir: PathBuf,
}

/// The resources that one process used during a run.
#[derive(Debug)]
pub struct Spent {
    /// CPU seconds per million records; `None` if the process is unknown.
    pub cpu_per_million: Option<f64>,
    pub resident_bytes: Option<u64>,
    /// Stored bytes per record, for loads that write.
    pub bytes_per_record: Option<f64>,
    pub records_per_flush: Option<f64>,
    bytes_per_flush: Option<f64>,
    /// Syncs of the whole disk, those of other nodes and programs included.
    pub disk_syncs_per_record: Option<f64>,
    /// The highest number of threads observed.
    pub threads: Option<u64>,
}

/// The result of a load, and the resources that each node used. The first node received the load.
#[derive(Debug)]
pub struct Measured {
    pub sample: Sample,
    pub spent: Vec<Spent>,
}

/// The results of one run of one row.
#[derive(Debug)]
pub struct Run {
    pub node: Sample,
    pub spent: Spent,
    pub cluster: Option<Measured>,
    /// The results of the same load on a node with each security configuration.
    pub guarded: Vec<(Guard, Measured)>,
    pub echo: Option<Sample>,
    pub disk: Vec<(FileState, DiskFloor)>,
}

/// Runs a case against the node, and against the baselines if there is an echo server.
pub async fn run(
    case: &Case,
    plan: &Plan,
    target: &Target,
    echo: Option<&Target>,
) -> Result<Run, BenchError> {
    let Measured { sample: node, mut spent } = measure(case, plan, &[target]).await?;
    let spent = spent.pop().expect("one node was loaded");
    let mut run =
        Run { node, spent, cluster: None, guarded: Vec::new(), echo: None, disk: Vec::new() };
    if let Some(echo) = echo {
        run.echo = echo_floor(case, plan, echo, &run.node).await?;
        if let Some(bytes_per_flush) = run.spent.bytes_per_flush {
            let time = plan.window.measured / 2;
            for place in FileState::ALL {
                let bytes = (bytes_per_flush as usize).max(1);
                let floor = disk_floor::measure(&plan.floor_dir, place, bytes, time)?;
                run.disk.push((place, floor));
            }
        }
    }
    Ok(run)
}

/// Like `run`, but also runs the case against the secured nodes. The order rotates with `turn`, because each load
/// changes the state of the disk for the next.
pub async fn run_guarded(
    case: &Case,
    plan: &Plan,
    (plain, echo): (&Target, Option<&Target>),
    guarded: &Guarded,
    turn: usize,
) -> Result<Run, BenchError> {
    let (mut run_plain, mut behind) = (None, Vec::new());
    let places = guarded.nodes.len() + 1;
    for step in 0..places {
        match (turn + step) % places {
            0 => run_plain = Some(run(case, plan, plain, echo).await?),
            place => {
                let (guard, node) = &guarded.nodes[place - 1];
                behind.push((*guard, measure(case, plan, &[node]).await?));
            }
        }
    }
    let run = run_plain.expect("one of the places is that of the plain node");
    Ok(Run { guarded: behind, ..run })
}

/// Puts the load on the first node, or on the leaders of several partitions, and measures all nodes.
pub async fn measure(case: &Case, plan: &Plan, nodes: &[&Target]) -> Result<Measured, BenchError> {
    let loaded = nodes[0];
    let stored = match case.load {
        Load::CatchUp { .. } => Some(fill(case, plan, loaded).await?),
        _ => None,
    };
    let route = Route::find(nodes, case).await?;
    let producers = connected(case, &route).await?;
    let mut before = Vec::new();
    for node in nodes {
        before.push(Counters::of(node, &route.topic).await?);
    }
    let mut threads = vec![None; nodes.len()];
    let mut loading = Box::pin(async {
        match &stored {
            Some(stored) => load::read(&loaded.reach, stored.request(case)).await,
            None => produce(case, plan, &route, producers).await,
        }
    });
    let sample = loop {
        let ended = tokio::time::timeout(COUNT_INTERVAL, &mut loading).await;
        for (most, node) in threads.iter_mut().zip(nodes) {
            *most = node.threads().max(*most);
        }
        if let Ok(sample) = ended {
            break sample?;
        }
    };
    let mut spent = Vec::new();
    for ((node, before), threads) in nodes.iter().zip(before).zip(threads) {
        let after = Counters::of(node, &route.topic).await?;
        spent.push(Spent { threads, ..Spent::between(&before, &after, &sample, node) });
    }
    if let Some(stored) = &stored {
        stored.check(&sample)?;
    }
    Ok(Measured { sample, spent })
}

/// A snapshot of a node's cumulative counters, summed over all partitions of a topic.
struct Counters {
    cpu_seconds: Option<f64>,
    disk_syncs: Option<u64>,
    records: u64,
    flushes: u64,
    bytes: u64,
}

impl Counters {
    async fn of(node: &Target, topic: &str) -> Result<Self, BenchError> {
        let (cpu_seconds, disk_syncs) = (node.cpu_seconds(), node.disk_syncs());
        let partitions = node.partitions(topic).await?;
        let sum = |of: fn(&pb::Partition) -> u64| partitions.iter().map(of).sum();
        Ok(Self {
            cpu_seconds,
            disk_syncs,
            records: sum(|one| one.high_watermark),
            flushes: sum(|one| one.flushes),
            bytes: sum(|one| one.size_bytes),
        })
    }
}

impl Spent {
    fn between(before: &Counters, after: &Counters, sample: &Sample, node: &Target) -> Self {
        let cpu = after.cpu_seconds.zip(before.cpu_seconds).map(|(after, before)| after - before);
        let syncs = after.disk_syncs.zip(before.disk_syncs);
        let syncs = syncs.map_or(0, |(after, before)| after.saturating_sub(before));
        let written = after.records.saturating_sub(before.records);
        let flushes = after.flushes.saturating_sub(before.flushes);
        let bytes = after.bytes.saturating_sub(before.bytes);
        let ratio = |a: u64, b: u64| (a > 0 && b > 0).then(|| a as f64 / b as f64);
        Self {
            cpu_per_million: cpu.map(|cpu| cpu * 1e6 / sample.records_in_all.max(1) as f64),
            resident_bytes: node.resident_bytes(),
            bytes_per_record: ratio(bytes, written),
            records_per_flush: ratio(written, flushes),
            bytes_per_flush: ratio(bytes, flushes),
            disk_syncs_per_record: ratio(syncs, written),
            threads: None,
        }
    }
}

/// Opens the connections for lock-step producers on a single partition. Other loads connect by themselves.
async fn connected(case: &Case, route: &Route) -> Result<Vec<LogGrpc>, BenchError> {
    match case.load {
        Load::LockStep { connections, .. } if case.partitions == 1 => {
            load::connected(&route.nodes[0], connections).await
        }
        _ => Ok(Vec::new()),
    }
}

/// Runs any load other than a catch-up. `producers` are the connections of lock-step producers.
async fn produce(
    case: &Case,
    plan: &Plan,
    route: &Route,
    producers: Vec<LogGrpc>,
) -> Result<Sample, BenchError> {
    let (bytes, reach) = (case.record_bytes, &route.nodes[0]);
    match case.load {
        Load::Steady(load) => steady::run(route, load, bytes, plan.window).await,
        Load::LockStep { connections, unary } if case.partitions > 1 => {
            let requests = Requests::lock_step(bytes, unary);
            spread::produce(route, connections, requests, plan.window).await
        }
        Load::Pipe { batch_records, outstanding } if case.partitions > 1 => {
            let requests = Requests::pipe(batch_records, bytes, outstanding);
            spread::produce(route, 1, requests, plan.window).await
        }
        Load::LockStep { unary, .. } => load::lock_step(producers, unary, bytes, plan.window).await,
        Load::Pipe { batch_records, outstanding } => {
            let until = Until::Time(plan.window);
            load::pipe(reach, batch_records, bytes, outstanding, until).await
        }
        Load::Tail => load::tail(reach, bytes, plan.window).await,
        Load::Visits { at_once } => connects::visits(reach, at_once, plan.window).await,
        Load::Beside => connects::beside(reach, bytes, plan.window).await,
        Load::CatchUp { .. } => unreachable!("a catch-up reads what was filled in"),
    }
}

async fn echo_floor(
    case: &Case,
    plan: &Plan,
    echo: &Target,
    node: &Sample,
) -> Result<Option<Sample>, BenchError> {
    match case.load {
        Load::Tail | Load::Steady(_) => Ok(None),
        Load::CatchUp { .. } => {
            // Request as many messages as the node sent, of their average size.
            let message_bytes = node.received_bytes / node.messages.max(1);
            let request = pb::FetchRequest {
                position: Some(Position::BeforeEnd(node.messages)),
                max_bytes: u32::try_from(message_bytes).unwrap_or(u32::MAX),
                ..Default::default()
            };
            let mut sample = load::read(&echo.reach, request).await?;
            // The echo server has no records, so count as many as the same bytes held on the node.
            sample.records = node.records;
            Ok(Some(sample))
        }
        _ => {
            let route = Route::to(&echo.reach, case);
            let producers = connected(case, &route).await?;
            Ok(Some(Box::pin(produce(case, plan, &route, producers)).await?))
        }
    }
}

/// The offsets of the records that a catch-up reads.
struct Stored {
    from: u64,
    records: u64,
}

impl Stored {
    fn request(&self, case: &Case) -> pb::FetchRequest {
        let Load::CatchUp { message_bytes } = case.load else {
            unreachable!("only a catch-up is filled for")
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

    fn check(&self, read: &Sample) -> Result<(), BenchError> {
        if read.records >= self.records {
            return Ok(());
        }
        let what = format!("{} records stored, {} read back", self.records, read.records);
        Err(BenchError::Broken { what })
    }
}

/// Writes the records for a catch-up, in batches small enough to fit whole into a message of the row's size.
async fn fill(case: &Case, plan: &Plan, target: &Target) -> Result<Stored, BenchError> {
    const BATCH_BYTES: usize = 60 << 10;
    // A record of 100 B takes some 8 bytes of framing within its batch.
    let batch_records = (BATCH_BYTES / (case.record_bytes + 8)).max(1);
    let records = (plan.catch_up_bytes / case.record_bytes as u64).max(1);
    let batches = records.div_ceil(batch_records as u64);
    let from = target.describe().await?.high_watermark;
    let until = Until::Batches(batches);
    load::pipe(&target.reach, batch_records, case.record_bytes, 8, until).await?;
    Ok(Stored { from, records: batches * batch_records as u64 })
}
