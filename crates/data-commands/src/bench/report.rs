//! Prints benchmark results as tables or JSON. Each metric is shown as its median and range over all runs. Ratios are
//! computed within each run first, so that both sides were measured under the same conditions.

use super::case::{BenchCase, BenchTrafficPattern};
use super::compare::{BenchRunResult, LoadStatsAndResourceUsage, ProcessResourceUsage};
use super::disk_floor::FilePreallocationMode;
use super::load::LoadGeneratorStats;
use super::secured::BenchSecurityMode;
use serde_json::{Value, json};

/// One row of the report: a benchmark case and the results of all its runs.
#[derive(Debug)]
pub struct BenchReportRow {
    pub case: BenchCase,
    pub runs: Vec<BenchRunResult>,
}

/// The median and range of a metric over all runs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MedianAndRange {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl MedianAndRange {
    /// Computes the median and range of one metric's values. Returns `None` if no run has a finite value.
    pub fn of(figures: impl Iterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = figures.filter(|figure| figure.is_finite()).collect();
        sorted.sort_unstable_by(f64::total_cmp);
        let min = *sorted.first()?;
        let max = *sorted.last()?;
        let middle = sorted.len() / 2;
        let median = match sorted.len() % 2 {
            1 => sorted[middle],
            _ => (sorted[middle - 1] + sorted[middle]) / 2.0,
        };
        Some(Self { median, min, max })
    }

    fn json(self) -> Value {
        json!({"median": self.median, "min": self.min, "max": self.max})
    }
}

impl BenchReportRow {
    /// Creates a row without any runs.
    pub fn new(case: BenchCase) -> Self {
        Self { case, runs: Vec::new() }
    }

    fn figure(&self, of: impl Fn(&BenchRunResult) -> Option<f64>) -> Option<MedianAndRange> {
        MedianAndRange::of(self.runs.iter().filter_map(of))
    }

    fn rate(&self) -> Option<MedianAndRange> {
        self.figure(|run| Some(run.node.rate()))
    }

    fn latency_us(&self, quantile: f64) -> Option<MedianAndRange> {
        self.figure(|run| latency_us(&run.node, quantile))
    }

    /// Returns the report columns for this case when run against a cluster, including ratios to a single node.
    fn cluster_figures(&self) -> MetricColumns {
        let of = |figure: fn(&BenchRunResult, &LoadStatsAndResourceUsage) -> Option<f64>| {
            self.figure(|run| figure(run, run.cluster.as_ref()?))
        };
        let cost = |figure: fn(&LoadStatsAndResourceUsage) -> Option<f64>| {
            self.figure(|run| figure(run.cluster.as_ref()?))
        };
        vec![
            ("cluster_records_per_second", of(|_, cluster| Some(cluster.sample.rate()))),
            ("cluster_p50_us", of(|_, cluster| latency_us(&cluster.sample, 0.5))),
            ("cluster_p99_us", of(|_, cluster| latency_us(&cluster.sample, 0.99))),
            ("cluster_p999_us", of(|_, cluster| latency_us(&cluster.sample, 0.999))),
            ("leader_cpu_seconds_per_million", cost(|c| c.resource_usage[0].cpu_per_million)),
            ("follower_cpu_seconds_per_million", cost(|c| of_followers(c, |s| s.cpu_per_million))),
            ("leader_records_per_flush", cost(|c| c.resource_usage[0].records_per_flush)),
            ("follower_records_per_flush", cost(|c| of_followers(c, |s| s.records_per_flush))),
            ("rate_ratio_to_single_node", of(|run, c| Some(c.sample.rate() / run.node.rate()))),
            (
                "p50_ratio_to_single_node",
                of(|run, c| Some(latency_us(&c.sample, 0.5)? / latency_us(&run.node, 0.5)?)),
            ),
            ("cluster_disk_syncs_per_record", cost(|c| c.resource_usage[0].disk_syncs_per_record)),
            (
                "cluster_threads",
                cost(|c| Some(c.resource_usage.iter().map(|s| s.threads).max()?? as f64)),
            ),
        ]
    }

    /// Returns the metrics of the node with this security configuration, and their ratios to the unsecured node's.
    fn secured_figures(&self, security_mode: BenchSecurityMode) -> MetricColumns {
        let of = |figure: &dyn Fn(&BenchRunResult, &LoadStatsAndResourceUsage) -> Option<f64>| {
            self.figure(|run| {
                figure(run, &run.secured.iter().find(|(at, _)| *at == security_mode)?.1)
            })
        };
        let ratio = |quantile: f64| {
            of(&|run, at| {
                Some(latency_us(&at.sample, quantile)? / latency_us(&run.node, quantile)?)
            })
        };
        vec![
            ("records_per_second", of(&|_, at| Some(at.sample.rate()))),
            ("p50_us", of(&|_, at| latency_us(&at.sample, 0.5))),
            ("p99_us", of(&|_, at| latency_us(&at.sample, 0.99))),
            ("server_cpu_seconds_per_million", of(&|_, at| at.resource_usage[0].cpu_per_million)),
            ("visits", of(&|_, at| connection_count(&at.sample))),
            ("rate_ratio_to_plain", of(&|run, at| Some(at.sample.rate() / run.node.rate()))),
            ("p50_ratio_to_plain", ratio(0.5)),
            ("p99_ratio_to_plain", ratio(0.99)),
            (
                "cpu_ratio_to_plain",
                of(&|run, at| {
                    Some(
                        at.resource_usage[0].cpu_per_million?
                            / run.resource_usage.cpu_per_million?,
                    )
                }),
            ),
        ]
    }

    /// Returns the secured node's throughput as a fraction of the unsecured node's, summarised over all runs.
    fn ratio_to_plain(&self, security_mode: BenchSecurityMode) -> Option<MedianAndRange> {
        let found = self.secured_figures(security_mode);
        found.into_iter().find(|(name, _)| *name == "rate_ratio_to_plain")?.1
    }

    fn secured_json(&self) -> Option<Value> {
        self.runs.first().filter(|run| !run.secured.is_empty())?;
        let guards = BenchSecurityMode::ALL.into_iter().map(|security_mode| {
            let figures = self.secured_figures(security_mode).into_iter();
            let figures = figures.filter_map(|(name, spread)| Some((name.into(), spread?.json())));
            let mut figures: serde_json::Map<String, Value> = figures.collect();
            if let (Some(floor), Some(ratio)) =
                (self.case.min_secured_throughput_ratio(), self.ratio_to_plain(security_mode))
            {
                figures.insert("floor".into(), json!(floor));
                figures.insert("is_reached".into(), json!(ratio.median >= floor));
            }
            (security_mode.name().to_owned(), Value::Object(figures))
        });
        Some(Value::Object(guards.collect()))
    }

    fn echo_ratio(&self) -> Option<MedianAndRange> {
        self.figure(|run| Some(run.node.rate() / run.echo.as_ref()?.rate()))
    }

    /// Returns the node's throughput as a fraction of the disk's maximum for flushes of the same size.
    fn disk_ratio(&self, file_state: FilePreallocationMode) -> Option<MedianAndRange> {
        self.figure(|run| {
            let floor = run.disk.iter().find(|(at, _)| *at == file_state)?.1;
            Some(
                run.node.rate()
                    / (floor.flushes_per_second * run.resource_usage.records_per_flush?),
            )
        })
    }

    /// Returns the node's latency overhead for a single producer: its median latency, minus one round trip to the echo
    /// server and one flush of a zeroed file.
    fn latency_over_baselines_us(&self) -> Option<MedianAndRange> {
        let BenchTrafficPattern::LockStep { connections: 1, .. } = self.case.load else {
            return None;
        };
        self.figure(|run| {
            let median =
                |sample: &LoadGeneratorStats| sample.latency.value_at_quantile(0.5) as f64 / 1e3;
            let flush = run
                .disk
                .iter()
                .find(|(file_state, _)| *file_state == FilePreallocationMode::Zeroed)?
                .1
                .p50_us;
            Some(median(&run.node) - median(run.echo.as_ref()?) - flush)
        })
    }

    fn figures(&self) -> MetricColumns {
        let megabytes = self.case.record_bytes as f64 / 1e6;
        vec![
            ("records_per_second", self.rate()),
            ("megabytes_per_second", self.figure(|run| Some(run.node.rate() * megabytes))),
            ("p50_us", self.latency_us(0.5)),
            ("p99_us", self.latency_us(0.99)),
            ("p999_us", self.latency_us(0.999)),
            (
                "server_cpu_seconds_per_million",
                self.figure(|run| run.resource_usage.cpu_per_million),
            ),
            (
                "resident_mib",
                self.figure(|run| Some(run.resource_usage.resident_bytes? as f64 / 1_048_576.0)),
            ),
            ("visits", self.figure(|run| connection_count(&run.node))),
            ("bytes_per_record", self.figure(|run| run.resource_usage.bytes_per_record)),
            ("records_per_flush", self.figure(|run| run.resource_usage.records_per_flush)),
            ("ratio_to_echo", self.echo_ratio()),
            ("ratio_to_disk_append", self.disk_ratio(FilePreallocationMode::Append)),
            ("ratio_to_disk_zeroed", self.disk_ratio(FilePreallocationMode::Zeroed)),
            ("ratio_to_disk_written", self.disk_ratio(FilePreallocationMode::Written)),
            ("p50_over_echo_and_flush_us", self.latency_over_baselines_us()),
            ("disk_syncs_per_record", self.figure(|run| run.resource_usage.disk_syncs_per_record)),
            ("threads", self.figure(|run| Some(run.resource_usage.threads? as f64))),
        ]
    }

    fn json(&self) -> Value {
        let figures = self.figures().into_iter().chain(self.cluster_figures());
        let figures = figures.filter_map(|(name, spread)| Some((name.to_owned(), spread?.json())));
        let mut row: serde_json::Map<String, Value> = figures.collect();
        row.insert("case".into(), json!(self.case.name));
        row.insert("record_bytes".into(), json!(self.case.record_bytes));
        row.insert("partitions".into(), json!(self.case.partitions));
        row.insert("runs".into(), json!(self.runs.len()));
        row.insert(
            "echo_records_per_second".into(),
            json!(self.echo_rate().map(MedianAndRange::json)),
        );
        row.insert("disk".into(), self.disk_json());
        row.extend(self.secured_json().map(|guarded| ("guarded".into(), guarded)));
        Value::Object(row)
    }

    fn echo_rate(&self) -> Option<MedianAndRange> {
        self.figure(|run| Some(run.echo.as_ref()?.rate()))
    }

    fn disk_json(&self) -> Value {
        let places = FilePreallocationMode::ALL.into_iter().filter_map(|file_state| {
            let of = |run: &BenchRunResult| {
                run.disk.iter().find(|(at, _)| *at == file_state).map(|found| found.1)
            };
            let rate = self.figure(|run| Some(of(run)?.flushes_per_second))?;
            let p50 = self.figure(|run| Some(of(run)?.p50_us))?;
            let value = json!({"flushes_per_second": rate.json(), "p50_us": p50.json()});
            Some((file_state.name().to_owned(), value))
        });
        Value::Object(places.collect())
    }
}

fn latency_us(sample: &LoadGeneratorStats, quantile: f64) -> Option<f64> {
    let latency = &sample.latency;
    (!latency.is_empty()).then(|| latency.value_at_quantile(quantile) as f64 / 1e3)
}

/// Returns the number of clients that connected during a load, or `None` if there were none.
fn connection_count(sample: &LoadGeneratorStats) -> Option<f64> {
    (sample.connection_count > 0).then_some(sample.connection_count as f64)
}

/// Returns the mean of a metric over the followers.
fn of_followers(
    cluster: &LoadStatsAndResourceUsage,
    figure: fn(&ProcessResourceUsage) -> Option<f64>,
) -> Option<f64> {
    let followers: Option<Vec<f64>> = cluster.resource_usage.iter().skip(1).map(figure).collect();
    followers.map(|all| all.iter().sum::<f64>() / all.len() as f64)
}

/// Prints all rows as one JSON array.
pub fn print_json(rows: &[BenchReportRow]) {
    let rows: Vec<Value> = rows.iter().map(BenchReportRow::json).collect();
    println!("{:#}", Value::Array(rows));
}

/// Prints a table of all rows, and further tables for the cluster and the secured nodes. Columns without values are
/// left out.
pub fn print_table(rows: &[BenchReportRow]) {
    let headings = [
        "rec/s",
        "MB/s",
        "p50 us",
        "p99 us",
        "p99.9 us",
        "cpu s/M",
        "RSS MiB",
        "visits",
        "B/rec",
        "rec/flush",
        "/echo",
        "/append",
        "/zeroed",
        "/written",
        "+floors us",
        "syncs/rec",
        "threads",
    ];
    print_columns(&headings, rows, BenchReportRow::figures);
    if rows.iter().any(|row| row.runs.iter().any(|run| run.cluster.is_some())) {
        let headings = [
            "rec/s",
            "p50 us",
            "p99 us",
            "p99.9 us",
            "leads s/M",
            "follow s/M",
            "leads r/f",
            "follow r/f",
            "rate/one",
            "p50/one",
            "syncs/rec",
            "threads",
        ];
        println!("\nthe cluster");
        print_columns(&headings, rows, BenchReportRow::cluster_figures);
    }
    if rows.iter().any(|row| row.runs.iter().any(|run| !run.secured.is_empty())) {
        print_secured(rows);
    }
}

/// Prints a table for each security configuration, and a line for each throughput target.
fn print_secured(rows: &[BenchReportRow]) {
    let headings = [
        "rec/s",
        "p50 us",
        "p99 us",
        "cpu s/M",
        "visits",
        "rate/plain",
        "p50/plain",
        "p99/plain",
        "cpu/plain",
    ];
    for security_mode in BenchSecurityMode::ALL {
        println!("\nbehind {}", security_mode.name());
        print_columns(&headings, rows, |row| row.secured_figures(security_mode));
    }
    println!();
    for (row, security_mode) in
        rows.iter().flat_map(|row| BenchSecurityMode::ALL.map(|security_mode| (row, security_mode)))
    {
        if let (Some(floor), Some(MedianAndRange { median, min, max })) =
            (row.case.min_secured_throughput_ratio(), row.ratio_to_plain(security_mode))
        {
            let verdict = if median >= floor { "reached" } else { "MISSED" };
            let case = &row.case.name;
            let security_mode = security_mode.name();
            println!(
                "{case}, {security_mode}: {median:.2} [{min:.2} .. {max:.2}] of plain, floor {floor}: {verdict}"
            );
        }
    }
}

type MetricColumns = Vec<(&'static str, Option<MedianAndRange>)>;

fn print_columns(
    headings: &[&str],
    rows: &[BenchReportRow],
    figures: impl Fn(&BenchReportRow) -> MetricColumns,
) {
    let table: Vec<(&BenchReportRow, MetricColumns)> =
        rows.iter().map(|row| (row, figures(row))).collect();
    let shown: Vec<usize> = (0..headings.len())
        .filter(|column| table.iter().any(|(_, figures)| figures[*column].1.is_some()))
        .collect();
    let width = rows.iter().map(|row| row.case.name.len()).max().unwrap_or(0);
    let header: String = shown.iter().map(|at| format!(" {:>10}", headings[*at])).collect();
    println!("{:width$}{header}", "");
    for (row, figures) in table {
        let cells: String = shown.iter().map(|at| cell(figures[*at].1)).collect();
        println!("{:width$}{cells}", row.case.name);
        if row.runs.len() > 1
            && let Some(rate) = figures[0].1
        {
            println!("{:width$} [{} .. {}] rec/s", "", number(rate.min), number(rate.max));
        }
    }
}

fn cell(figure: Option<MedianAndRange>) -> String {
    format!(" {:>10}", figure.map_or_else(|| "-".into(), |spread| number(spread.median)))
}

/// Formats a number with two decimal places if it is below 10, with one if it is below 100, and otherwise with none.
fn number(figure: f64) -> String {
    match figure.abs() {
        large if large >= 100.0 => format!("{figure:.0}"),
        middle if middle >= 10.0 => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_number_of_runs_lies_between_the_middle_two() {
        let spread = MedianAndRange::of([4.0, 1.0, 3.0, 2.0].into_iter()).unwrap();
        assert_eq!(spread, MedianAndRange { median: 2.5, min: 1.0, max: 4.0 });
        assert_eq!(MedianAndRange::of([7.0].into_iter()).unwrap().median, 7.0);
        assert_eq!(MedianAndRange::of(std::iter::empty()), None);
        assert_eq!(MedianAndRange::of([f64::NAN].into_iter()), None);
    }

    #[test]
    fn numbers_keep_three_digits() {
        let shown = [66_912.4, 99.96, 12.345, 0.604].map(number);
        assert_eq!(shown, ["66912", "100.0", "12.3", "0.60"]);
    }
}
