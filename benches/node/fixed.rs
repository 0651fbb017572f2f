//! Compares a topic of fixed-length records with an ordinary one that holds the same records.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Client, ClientOptions};
use duramen_data_commands::bench::BenchError;
use duramen_data_commands::bench::load;
use duramen_data_commands::bench::process::{BenchServer, LogGrpcClient};
use duramen_guards::chance_of_machine;
use duramen_model::{Clock, SystemClock};
use pb::fetch_request::Position;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TOPIC: &str = "measured";
/// The number of random reads to measure while the topic's files are in the page cache.
const WARM_READS: u32 = 5000;
/// The number of random reads to measure after evicting the topic's files from the page cache.
const COLD_READS: u32 = 200;
/// The maximum time for a new topic to elect its leader.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between checks of whether all segments have been converted to fixed-length rows.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `just bench fixed`.
#[derive(Debug, clap::Args)]
pub struct FixedLengthBenchArgs {
    /// Number of records in each topic
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// Size of a record, in bytes
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=4096))]
    size: u32,
    /// Number of records per produced batch
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=2048))]
    batch: u32,
    /// Parent directory for the temporary data directories
    #[arg(long, default_value = ".", value_parser = duramen_commands::support::path::path())]
    dir: PathBuf,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The names of the metrics, in the order in which [`measure`] returns them.
const METRIC_NAMES: [&str; 5] = [
    "stored_bytes_per_record",
    "disk_mib",
    "random_warm_median_us",
    "random_cold_median_us",
    "sequential_records_per_s",
];

/// Runs the benchmark and prints the results.
pub async fn run(args: FixedLengthBenchArgs) -> Result<(), BenchError> {
    let ordinary = measure(&args, false).await?;
    let fixed = measure(&args, true).await?;
    let rows = METRIC_NAMES.into_iter().zip(ordinary.into_iter().zip(fixed));
    if args.json {
        let row = |(name, (a, b)): (&str, _)| (name.into(), json!({"ordinary": a, "fixed": b}));
        println!("{:#}", serde_json::Value::Object(rows.map(row).collect()));
        return Ok(());
    }
    println!("{:24}  {:>12}  {:>12}  {:>6}", "", "ordinary", "fixed", "ratio");
    for (name, (ordinary, fixed)) in rows {
        println!("{name:24}  {ordinary:12.1}  {fixed:12.1}  {:6.2}", fixed / ordinary);
    }
    Ok(())
}

/// Starts a fresh node, fills a topic on it, and measures reads from the topic.
async fn measure(args: &FixedLengthBenchArgs, is_fixed: bool) -> Result<[f64; 5], BenchError> {
    // Appends are not measured, so they need no fsync.
    let target = BenchServer::start(&args.dir, "os").await?;
    let mut admin = Client::connect(&target.access.addr, ClientOptions::default()).await?.admin();
    let disk_before = target.disk_bytes();
    let values = is_fixed.then(|| ("record_bytes".to_owned(), args.size.to_string()));
    let settings = Some(pb::TopicSettings { values: values.into_iter().collect() });
    let name = TOPIC.into();
    let topic = pb::CreateTopicRequest { name, partitions: 1, settings, ..Default::default() };
    admin.create_led_topic(topic, LEADER_WAIT_TIMEOUT).await?;
    let mut log = target.connect().await?;
    let batches = args.records.div_ceil(args.batch.into());
    let records = batches * u64::from(args.batch);
    let batch = load::encoded_batch(args.batch as usize, args.size as usize);
    let append = pb::ProduceRequest { topic: TOPIC.into(), batch, ..Default::default() };
    for _ in 0..batches {
        log.produce_once(append.clone()).await?;
    }
    if is_fixed {
        convert(&mut admin).await?;
    }
    let described = log.describe(pb::DescribeRequest { topic: TOPIC.into() }).await?.into_inner();
    let stored: u64 = described.partitions.iter().map(|partition| partition.size_bytes).sum();
    let format = pb::FetchFormat::Batches.into();
    let all = pb::FetchRequest { topic: TOPIC.into(), format, ..Default::default() };
    // The first read brings the files into the page cache.
    load::read(&target.access, all.clone()).await?;
    let sequential = load::read(&target.access, all).await?;
    if sequential.records != records {
        let what = format!("{records} records stored, {} read back", sequential.records);
        return Err(BenchError::GuaranteeViolated { what });
    }
    Ok([
        stored as f64 / records as f64,
        target.disk_bytes().saturating_sub(disk_before) as f64 / f64::from(1 << 20),
        read_at_random(&mut log, records, WARM_READS, &|| Ok(())).await?,
        read_at_random(&mut log, records, COLD_READS, &|| evict_files(&target)).await?,
        sequential.rate(),
    ])
}

/// Compacts the topic, and waits until all segments have been converted to fixed-length rows.
async fn convert(admin: &mut Admin) -> Result<(), BenchError> {
    let mut state = admin.compact_topic(pb::CompactTopicRequest { name: TOPIC.into() }).await?;
    loop {
        let replica = state.replicas.pop().unwrap_or_default();
        match replica.compaction {
            Some(status) if status.requested => tokio::time::sleep(POLL_INTERVAL).await,
            Some(status) if status.cold_files > 0 && status.dirty_bytes == 0 => return Ok(()),
            Some(status) => return Err(BenchError::Refused { message: status.reason }),
            None => return Err(BenchError::Refused { message: replica.error }),
        }
        let request = pb::DescribeCompactionRequest { name: TOPIC.into() };
        state = admin.describe_compaction(request).await?;
    }
}

/// Returns the median time to read one record, in microseconds. `before` runs before each read, and is not measured.
async fn read_at_random(
    log: &mut LogGrpcClient,
    records: u64,
    reads: u32,
    before: &dyn Fn() -> Result<(), BenchError>,
) -> Result<f64, BenchError> {
    let clock = SystemClock::new();
    let mut rng = chance_of_machine();
    let mut times = load::histogram();
    for _ in 0..reads {
        let offset = rng.next_u64() % records;
        let request = pb::FetchRequest {
            topic: TOPIC.into(),
            position: Some(Position::Offset(offset)),
            max_records: 1,
            max_bytes: 1,
            ..Default::default()
        };
        before()?;
        let started_at = clock.monotonic();
        let found = log.fetch_once(request).await?.into_inner();
        times.saturating_record((clock.monotonic() - started_at).as_nanos() as u64);
        if found.records.first().map(|record| record.offset) != Some(offset) {
            return Err(BenchError::GuaranteeViolated {
                what: format!("the record {offset} is gone"),
            });
        }
    }
    Ok(times.value_at_quantile(0.5) as f64 / 1e3)
}

/// Evicts the node's files from the page cache.
fn evict_files(target: &BenchServer) -> Result<(), BenchError> {
    let evicted = target.home().map_or(Ok(()), evict_below);
    evicted.map_err(BenchError::io("cannot remove the node's files from the page cache"))
}

#[allow(clippy::disallowed_methods, reason = "the files of another process, outside of any log")]
fn evict_below(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)?.flatten() {
        let file_type = entry.file_type()?;
        if file_type.is_dir() {
            evict_below(&entry.path())?;
        // The node may have removed the file meanwhile.
        } else if file_type.is_file()
            && let Ok(file) = std::fs::File::open(entry.path())
        {
            // Sync the file first, because the kernel does not evict dirty pages.
            file.sync_data()?;
            #[cfg(target_os = "linux")]
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fixed_length_records_take_less_space_than_the_same_in_an_ordinary_topic() {
        let home = crate::tests::prepare();
        let dir = home.path().to_owned();
        let args = FixedLengthBenchArgs { records: 4000, size: 32, batch: 16, dir, json: true };
        let [ordinary, ..] = measure(&args, false).await.unwrap();
        let [fixed, ..] = measure(&args, true).await.unwrap();
        assert!(fixed < ordinary, "{fixed} and {ordinary} stored bytes per record");
    }
}
