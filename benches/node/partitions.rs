//! Measures the cost of empty partitions: the time to create them, the time to start a node with them, and their memory
//! and disk usage.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientOptions};
use duramen_commands::support::path::path;
use duramen_data_commands::bench::process::{BenchServer, LogGrpcClient};
use duramen_data_commands::bench::{BenchError, seconds};
use duramen_model::{Clock, SystemClock};
use rustix::process::Signal;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Partitions in each topic of the benchmark.
const PARTITIONS_PER_TOPIC: u32 = 1000;
/// The time between two checks of the node's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Arguments of `just bench partitions`.
#[derive(Debug, clap::Args)]
pub struct PartitionsArgs {
    /// Numbers of partitions to measure, each on a new node
    #[arg(value_name = "COUNT", default_values_t = [500, 5000])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    counts: Vec<u32>,
    /// Seconds to wait before memory is measured
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    idle: f64,
    /// Parent directory for the temporary data directories
    #[arg(long, default_value = ".", value_parser = path())]
    dir: PathBuf,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The results for one partition count.
struct PartitionBenchResult {
    partitions: u32,
    created_ms: f64,
    stopped_ms: f64,
    ready_ms: f64,
    all_leaders_ms: f64,
    kib_each: Option<f64>,
    disk_kib_each: f64,
}

/// Runs the benchmark and prints the results.
pub async fn run(args: PartitionsArgs) -> Result<(), BenchError> {
    let mut all = Vec::new();
    for partitions in &args.counts {
        all.push(measure(&args, *partitions).await?);
    }
    if args.json {
        let rows = all.iter().map(|row| {
            json!({
                "partitions": row.partitions,
                "created_ms": row.created_ms,
                "stopped_ms": row.stopped_ms,
                "ready_ms": row.ready_ms,
                "all_lead_ms": row.all_leaders_ms,
                "resident_kib_each": row.kib_each,
                "disk_kib_each": row.disk_kib_each,
            })
        });
        println!("{:#}", serde_json::Value::Array(rows.collect()));
        return Ok(());
    }
    println!(
        "partitions  created ms  each us  stopped ms  ready ms  each us  all lead ms  KiB each  disk KiB each"
    );
    for row in &all {
        let each = |ms: f64| ms * 1e3 / f64::from(row.partitions);
        println!(
            "{:10}  {:10.0}  {:7.0}  {:10.0}  {:8.0}  {:7.0}  {:11.0}  {:8.1}  {:13.1}",
            row.partitions,
            row.created_ms,
            each(row.created_ms),
            row.stopped_ms,
            row.ready_ms,
            each(row.ready_ms),
            row.all_leaders_ms,
            row.kib_each.unwrap_or(f64::NAN),
            row.disk_kib_each,
        );
    }
    Ok(())
}

async fn measure(
    args: &PartitionsArgs,
    partitions: u32,
) -> Result<PartitionBenchResult, BenchError> {
    let clock = SystemClock::new();
    let rest = || tokio::time::sleep(Duration::from_secs_f64(args.idle));
    let kib = |target: &BenchServer| target.resident_bytes().map(|bytes| bytes as f64 / 1024.0);
    let target = BenchServer::start(&args.dir, "fsync").await?;
    rest().await;
    let kib_before = kib(&target);
    let disk_before = target.disk_bytes();
    let started_at = clock.monotonic();
    let topics = create(&target, partitions).await?;
    wait_for_leaders(&target, &topics).await?;
    let created = clock.monotonic() - started_at;
    rest().await;
    let disk = target.disk_bytes().saturating_sub(disk_before) as f64 / 1024.0;
    let started_at = clock.monotonic();
    let home = target.stop(Signal::TERM)?;
    let stopped = clock.monotonic() - started_at;
    // Wait before restarting the node, to avoid distorting the startup time. On an ext4 file system with journaling
    // disabled, allocating an inode is slow for a few seconds after many inodes were freed.
    rest().await;
    let started_at = clock.monotonic();
    let target = BenchServer::start_on(home, "fsync").await?;
    let ready = clock.monotonic() - started_at;
    wait_for_leaders(&target, &topics).await?;
    let leads = clock.monotonic() - started_at;
    rest().await;
    let grown = kib(&target).zip(kib_before).map(|(now, before)| now - before);
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    Ok(PartitionBenchResult {
        partitions,
        created_ms: ms(created),
        stopped_ms: ms(stopped),
        ready_ms: ms(ready),
        all_leaders_ms: ms(leads),
        kib_each: grown.map(|kib| kib / f64::from(partitions)),
        disk_kib_each: disk / f64::from(partitions),
    })
}

/// Creates topics with a total of `partitions` partitions. Returns each topic's name and partition count.
async fn create(target: &BenchServer, partitions: u32) -> Result<Vec<(String, u32)>, BenchError> {
    let mut admin = Client::connect(&target.access.addr, ClientOptions::default()).await?.admin();
    let mut topics = Vec::new();
    let mut left = partitions;
    while left > 0 {
        let name = format!("empty-{}", topics.len());
        let partitions = left.min(PARTITIONS_PER_TOPIC);
        let request =
            pb::CreateTopicRequest { name: name.clone(), partitions, ..Default::default() };
        admin.create_topic(request).await?;
        topics.push((name, partitions));
        left -= partitions;
    }
    Ok(topics)
}

/// Waits until each partition accepts records.
async fn wait_for_leaders(
    target: &BenchServer,
    topics: &[(String, u32)],
) -> Result<(), BenchError> {
    let mut client = target.connect().await?;
    for (topic, partitions) in topics {
        while count_led_partitions(&mut client, topic).await? < *partitions {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn count_led_partitions(client: &mut LogGrpcClient, topic: &str) -> Result<u32, BenchError> {
    let request = pb::DescribeRequest { topic: topic.to_owned() };
    let described = match client.describe(request).await {
        Ok(described) => described.into_inner(),
        // Not all components of the node know the topic yet.
        Err(status)
            if matches!(status.code(), tonic::Code::NotFound | tonic::Code::Unavailable) =>
        {
            return Ok(0);
        }
        Err(status) => return Err(status.into()),
    };
    let leads =
        |partition: &&pb::Partition| partition.state == "serving" && partition.role == "leader";
    Ok(described.partitions.iter().filter(leads).count() as u32)
}
