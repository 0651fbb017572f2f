//! Adds the comparisons to the report of `duramen bench`. Ratios are computed within each run first, so that both sides
//! were measured under the same conditions.

use crate::compare::{Baselines, Case, CaseResult, ComparedRun, Report, Row};
use crate::disk_floor::{DiskFlushBaseline, FilePreallocationMode};
use crate::secured::BenchSecurityMode;
use duramen_data_commands::bench::case::BenchTrafficPattern;
use duramen_data_commands::bench::measure::{Measurement, ProcessResourceUsage};
use duramen_data_commands::bench::report::{Column, MedianAndRange, json_of, print_table};
use serde_json::{Map, Value, json};

/// A metric of one measurement.
type Metric = fn(&Measurement) -> Option<f64>;

const RATE: Metric = |it| Some(it.sample.rate());
const P50: Metric = |it| it.sample.latency_us(0.5);
const P99: Metric = |it| it.sample.latency_us(0.99);
const CPU: Metric = |it| it.resource_usage[0].cpu_per_million;

/// Returns all rows as one JSON array.
pub fn json(report: &Report) -> Value {
    report.cases.iter().zip(&report.rows).map(|(case, row)| row_json(case, row)).collect()
}

/// Prints a table for the node, and further tables for the cluster and the secured nodes.
pub fn print_tables(report: &Report) {
    let Report { cases, rows } = report;
    print_table(rows, |row| row.columns().into_iter().chain(node_columns(row)).collect());
    let runs = || rows.iter().flat_map(|row| &row.runs);
    if runs().any(|run| run.cluster.is_some()) {
        println!("\nthe cluster");
        print_table(rows, cluster_columns);
    }
    if runs().all(|run| run.secured.is_empty()) {
        return;
    }
    for mode in BenchSecurityMode::ALL {
        println!("\nbehind {}", mode.name());
        print_table(rows, |row| secured_columns(row, mode));
    }
    println!();
    for (case, row) in cases.iter().zip(rows) {
        for mode in BenchSecurityMode::ALL {
            if let Some((floor, MedianAndRange { median, min, max })) = target(case, row, mode) {
                let outcome = if median >= floor { "reached" } else { "MISSED" };
                println!(
                    "{}, {}: {median:.2} [{min:.2} .. {max:.2}] of plain, floor {floor}: {outcome}",
                    row.name,
                    mode.name()
                );
            }
        }
    }
}

fn row_json(case: &Case, row: &Row) -> Map<String, Value> {
    let mut object = row.json();
    object.extend(json_of(node_columns(row)));
    object.extend(json_of(cluster_columns(row)));
    let echo = |run: &ComparedRun| Some(run.baselines.echo.as_ref()?.rate());
    object.extend(json_of(vec![row.column("echo_records_per_second", "", echo)]));
    if row.runs.iter().any(|run| !run.baselines.disk.is_empty()) {
        let modes = FilePreallocationMode::ALL.map(|mode| (mode.name(), disk_json(row, mode)));
        object.insert("disk".into(), Value::from_iter(modes));
    }
    if row.runs.iter().any(|run| !run.secured.is_empty()) {
        let modes = BenchSecurityMode::ALL.map(|mode| (mode.name(), secured_json(case, row, mode)));
        object.insert("guarded".into(), Value::from_iter(modes));
    }
    object
}

/// Returns the node's metrics beyond those of `duramen bench`.
fn node_columns(row: &Row) -> Vec<Column> {
    use FilePreallocationMode::{Append, Written, Zeroed};
    vec![
        row.column("visits", "visits", |run| Some(run.node.visits? as f64)),
        row.column("ratio_to_echo", "/echo", |run| {
            Some(RATE(&run.node.measurement)? / run.baselines.echo.as_ref()?.rate())
        }),
        row.column("ratio_to_disk_append", "/append", |run| ratio_to_disk(run, Append)),
        row.column("ratio_to_disk_zeroed", "/zeroed", |run| ratio_to_disk(run, Zeroed)),
        row.column("ratio_to_disk_written", "/written", |run| ratio_to_disk(run, Written)),
        row.column("p50_over_echo_and_flush_us", "+floors us", overhead_us),
    ]
}

fn disk(run: &ComparedRun, mode: FilePreallocationMode) -> Option<DiskFlushBaseline> {
    run.baselines.disk.iter().find(|(at, _)| *at == mode).map(|found| found.1)
}

/// Returns the node's throughput as a fraction of the disk's maximum for flushes of the same size.
fn ratio_to_disk(run: &ComparedRun, mode: FilePreallocationMode) -> Option<f64> {
    let node = &run.node.measurement;
    let records_per_flush = node.resource_usage[0].records_per_flush?;
    Some(node.sample.rate() / (disk(run, mode)?.flushes_per_second * records_per_flush))
}

/// Returns a single producer's median latency, minus one round trip to the echo server and one flush of a zeroed file.
fn overhead_us(run: &ComparedRun) -> Option<f64> {
    let Baselines { echo, is_single_producer, .. } = &run.baselines;
    let echo = echo.as_ref().filter(|_| *is_single_producer)?.latency_us(0.5)?;
    Some(P50(&run.node.measurement)? - echo - disk(run, FilePreallocationMode::Zeroed)?.p50_us)
}

fn disk_json(row: &Row, mode: FilePreallocationMode) -> Map<String, Value> {
    json_of(vec![
        row.column("flushes_per_second", "", |run| Some(disk(run, mode)?.flushes_per_second)),
        row.column("p50_us", "", |run| Some(disk(run, mode)?.p50_us)),
    ])
}

/// Returns the cluster's metrics, and their ratios to the single node's.
fn cluster_columns(row: &Row) -> Vec<Column> {
    let of = |key, heading, metric: Metric| {
        row.column(key, heading, |run| metric(run.cluster.as_ref()?))
    };
    let ratio = |key, heading, metric: Metric| {
        row.column(key, heading, |run| {
            Some(metric(run.cluster.as_ref()?)? / metric(&run.node.measurement)?)
        })
    };
    vec![
        of("cluster_records_per_second", "rec/s", RATE),
        of("cluster_p50_us", "p50 us", P50),
        of("cluster_p99_us", "p99 us", P99),
        of("cluster_p999_us", "p99.9 us", |it| it.sample.latency_us(0.999)),
        of("leader_cpu_seconds_per_million", "leads s/M", CPU),
        of("follower_cpu_seconds_per_million", "follow s/M", |it| {
            mean_of_followers(it, |usage| usage.cpu_per_million)
        }),
        of("leader_records_per_flush", "leads r/f", |it| it.resource_usage[0].records_per_flush),
        of("follower_records_per_flush", "follow r/f", |it| {
            mean_of_followers(it, |usage| usage.records_per_flush)
        }),
        ratio("rate_ratio_to_single_node", "rate/one", RATE),
        ratio("p50_ratio_to_single_node", "p50/one", P50),
        of("cluster_disk_syncs_per_record", "syncs/rec", |it| {
            it.resource_usage[0].disk_syncs_per_record
        }),
        of("cluster_threads", "threads", |it| {
            Some(it.resource_usage.iter().map(|usage| usage.threads).max()?? as f64)
        }),
    ]
}

fn mean_of_followers(
    cluster: &Measurement,
    metric: fn(&ProcessResourceUsage) -> Option<f64>,
) -> Option<f64> {
    let followers: Option<Vec<f64>> = cluster.resource_usage.iter().skip(1).map(metric).collect();
    followers.map(|all| all.iter().sum::<f64>() / all.len() as f64)
}

fn secured(run: &ComparedRun, mode: BenchSecurityMode) -> Option<&CaseResult> {
    run.secured.iter().find(|(at, _)| *at == mode).map(|found| &found.1)
}

fn ratio_to_plain(run: &ComparedRun, mode: BenchSecurityMode, metric: Metric) -> Option<f64> {
    Some(metric(&secured(run, mode)?.measurement)? / metric(&run.node.measurement)?)
}

/// Returns the metrics of a secured node, and their ratios to the unsecured node's.
fn secured_columns(row: &Row, mode: BenchSecurityMode) -> Vec<Column> {
    let of = |key, heading, metric: Metric| {
        row.column(key, heading, |run| metric(&secured(run, mode)?.measurement))
    };
    let ratio =
        |key, heading, metric| row.column(key, heading, |run| ratio_to_plain(run, mode, metric));
    vec![
        of("records_per_second", "rec/s", RATE),
        of("p50_us", "p50 us", P50),
        of("p99_us", "p99 us", P99),
        of("server_cpu_seconds_per_million", "cpu s/M", CPU),
        row.column("visits", "visits", |run| Some(secured(run, mode)?.visits? as f64)),
        ratio("rate_ratio_to_plain", "rate/plain", RATE),
        ratio("p50_ratio_to_plain", "p50/plain", P50),
        ratio("p99_ratio_to_plain", "p99/plain", P99),
        ratio("cpu_ratio_to_plain", "cpu/plain", CPU),
    ]
}

fn secured_json(case: &Case, row: &Row, mode: BenchSecurityMode) -> Map<String, Value> {
    let mut object = json_of(secured_columns(row, mode));
    if let Some((floor, ratio)) = target(case, row, mode) {
        object.insert("floor".into(), json!(floor));
        object.insert("is_reached".into(), json!(ratio.median >= floor));
    }
    object
}

/// Returns the minimum acceptable throughput of a secured node and its measured one, as fractions of the unsecured
/// node's. Returns `None` if the case has no such target.
fn target(case: &Case, row: &Row, mode: BenchSecurityMode) -> Option<(f64, MedianAndRange)> {
    let floor = match case.pattern()? {
        BenchTrafficPattern::Pipelined { .. } | BenchTrafficPattern::CatchUp { .. } => 0.7,
        BenchTrafficPattern::LockStep { connections, .. } if connections > 1 => 0.9,
        _ => return None,
    };
    let ratios = row.runs.iter().filter_map(|run| ratio_to_plain(run, mode, RATE));
    Some((floor, MedianAndRange::of(ratios)?))
}
