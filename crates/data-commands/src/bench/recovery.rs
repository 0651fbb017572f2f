//! Measures the time from restarting a killed node until the first record is read.

use super::BenchError;
use super::load::{self, ProducerStopCondition};
use super::process::BenchServer;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, SystemClock};
use pb::fetch_request::Position;
use serde_json::json;
use std::path::PathBuf;

const BATCH_RECORDS: u64 = 64;

/// Arguments of `duramen bench recovery`.
#[derive(Debug, clap::Args)]
pub struct RecoveryArgs {
    /// Number of 1 KiB records on the node that is killed
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// Number of times to kill and restart the node
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
    /// Parent directory for the temporary data directory
    #[arg(long, default_value = ".", value_parser = duramen_commands::support::path::path())]
    dir: PathBuf,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark and prints the results.
pub async fn run(args: RecoveryArgs) -> Result<(), BenchError> {
    let mut target = BenchServer::start(&args.dir, "fsync").await?;
    let batches = args.records.div_ceil(BATCH_RECORDS);
    let until = ProducerStopCondition::Batches(batches);
    let written = load::pipe(&target.access, BATCH_RECORDS as usize, 1024, 8, until).await?;
    let mut times = Vec::new();
    for _ in 0..args.runs {
        let home = target.kill()?;
        let clock = SystemClock::new();
        let started_at = clock.monotonic();
        target = BenchServer::start_on(home, "fsync").await?;
        let request = pb::FetchRequest {
            topic: "log".into(),
            position: Some(Position::Offset(written.total_records - 1)),
            max_records: 1,
            ..Default::default()
        };
        let read = target.connect().await?.fetch_once(request).await?.into_inner();
        times.push((clock.monotonic() - started_at).as_secs_f64() * 1e3);
        let value_bytes = read.records.first().and_then(|record| record.value.as_ref());
        if value_bytes.map(bytes::Bytes::len) != Some(1024) {
            let what = format!("the last of {} acknowledged records is gone", args.records);
            return Err(BenchError::GuaranteeViolated { what });
        }
    }
    let spread =
        super::report::MedianAndRange::of(times.into_iter()).expect("there is at least one run");
    let super::report::MedianAndRange { median, min, max } = spread;
    if args.json {
        let first_read_ms = json!({"median": median, "min": min, "max": max});
        let records = written.total_records;
        println!("{:#}", json!({"records": records, "first_read_ms": first_read_ms}));
    } else {
        println!("records written        {:8}", written.total_records);
        println!("first_read_ms          {median:8.2}   [{min:.2} .. {max:.2}]");
    }
    Ok(())
}
