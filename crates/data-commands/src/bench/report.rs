//! Prints benchmark results as a table or as JSON. Each metric is shown as its median and range over all runs.

use super::case::BenchCase;
use super::load::LoadGeneratorStats;
use super::measure::{Measurement, ProcessResourceUsage};
use serde_json::{Map, Value, json};
use std::borrow::Borrow;

/// One row of the report: a benchmark case and the results of all its runs.
#[derive(Debug)]
pub struct BenchReportRow<Run = Measurement> {
    pub name: String,
    pub record_bytes: usize,
    pub partitions: u32,
    pub runs: Vec<Run>,
}

/// One metric of a row.
#[derive(Debug)]
pub struct Column {
    /// The metric's name in JSON.
    pub key: &'static str,
    /// The metric's name in a table.
    pub heading: &'static str,
    pub value: Option<MedianAndRange>,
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

    pub fn json(self) -> Value {
        json!({"median": self.median, "min": self.min, "max": self.max})
    }
}

impl<Run: Borrow<Measurement>> BenchReportRow<Run> {
    /// Creates a row without any runs.
    pub fn of(case: &BenchCase) -> Self {
        let BenchCase { record_bytes, partitions, .. } = *case;
        Self { name: case.name.clone(), record_bytes, partitions, runs: Vec::new() }
    }

    /// Summarises a metric over all runs.
    pub fn column(
        &self,
        key: &'static str,
        heading: &'static str,
        metric: impl Fn(&Run) -> Option<f64>,
    ) -> Column {
        Column { key, heading, value: MedianAndRange::of(self.runs.iter().filter_map(metric)) }
    }

    /// Returns the metrics of the load, and of the node that received it.
    pub fn columns(&self) -> Vec<Column> {
        let megabytes = self.record_bytes as f64 / 1e6;
        let load = |key, heading, metric: &dyn Fn(&LoadGeneratorStats) -> Option<f64>| {
            self.column(key, heading, |run| metric(&run.borrow().sample))
        };
        let node = |key, heading, metric: fn(&ProcessResourceUsage) -> Option<f64>| {
            self.column(key, heading, |run| metric(&run.borrow().resource_usage[0]))
        };
        vec![
            load("records_per_second", "rec/s", &|it| Some(it.rate())),
            load("megabytes_per_second", "MB/s", &|it| Some(it.rate() * megabytes)),
            load("p50_us", "p50 us", &|it| it.latency_us(0.5)),
            load("p99_us", "p99 us", &|it| it.latency_us(0.99)),
            load("p999_us", "p99.9 us", &|it| it.latency_us(0.999)),
            node("server_cpu_seconds_per_million", "cpu s/M", |it| it.cpu_per_million),
            node("resident_mib", "RSS MiB", |it| Some(it.resident_bytes? as f64 / 1_048_576.0)),
            node("bytes_per_record", "B/rec", |it| it.bytes_per_record),
            node("records_per_flush", "rec/flush", |it| it.records_per_flush),
            node("disk_syncs_per_record", "syncs/rec", |it| it.disk_syncs_per_record),
            node("threads", "threads", |it| Some(it.threads? as f64)),
        ]
    }

    pub fn json(&self) -> Map<String, Value> {
        let mut row = json_of(self.columns());
        row.insert("case".into(), json!(self.name));
        row.insert("record_bytes".into(), json!(self.record_bytes));
        row.insert("partitions".into(), json!(self.partitions));
        row.insert("runs".into(), json!(self.runs.len()));
        row
    }
}

/// Returns the columns that have a value, as the fields of a JSON object.
pub fn json_of(columns: Vec<Column>) -> Map<String, Value> {
    columns.into_iter().filter_map(|it| Some((it.key.to_owned(), it.value?.json()))).collect()
}

/// Prints a table of all rows. Columns without values are left out. The first column must be the rate, whose range is
/// printed below each row.
pub fn print_table<Run>(
    rows: &[BenchReportRow<Run>],
    columns: impl Fn(&BenchReportRow<Run>) -> Vec<Column>,
) {
    let table: Vec<Vec<Column>> = rows.iter().map(columns).collect();
    let Some(first) = table.first() else { return };
    let shown: Vec<usize> = (0..first.len())
        .filter(|at| table.iter().any(|columns| columns[*at].value.is_some()))
        .collect();
    let width = rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
    let header: String = shown.iter().map(|at| format!(" {:>10}", first[*at].heading)).collect();
    println!("{:width$}{header}", "");
    for (row, columns) in rows.iter().zip(&table) {
        let cells: String = shown.iter().map(|at| cell(columns[*at].value)).collect();
        println!("{:width$}{cells}", row.name);
        if row.runs.len() > 1
            && let Some(rate) = columns[0].value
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
