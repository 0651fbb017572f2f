//! `duramen bench` with the smallest load: the tests check what it prints, not how fast it is.

use crate::harness::binary::run;
use serde_json::Value;

/// Measures for long enough that a debug build on a busy machine answers some requests.
fn bench(arguments: &[&str]) -> Vec<Value> {
    let home = tempfile::tempdir().unwrap();
    let common = ["bench", "--json", "--size", "100", "--seconds", "1.5", "--warmup", "0.05"];
    let place = ["--connections", "4", "--dir", home.path().to_str().unwrap()];
    let output = run(&[&common[..], &place, arguments].concat(), b"");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0, "it takes its files away");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn median(row: &Value, figure: &str) -> Option<f64> {
    row.get(figure)?.get("median")?.as_f64()
}

#[test]
fn rows_over_several_partitions_are_printed_with_the_threads_of_the_node() {
    let rows = bench(&["steady", "p64-sync", "--partitions", "3", "--rate", "100"]);
    let names: Vec<_> = rows.iter().map(|row| row["case"].as_str().unwrap()).collect();
    assert_eq!(names, ["steady 100/s 100 B, 3 partitions", "p4-sync stream 100 B, 3 partitions"]);
    for row in &rows {
        for name in ["records_per_second", "p99_us", "records_per_flush", "threads"] {
            assert!(median(row, name).is_some_and(|figure| figure > 0.0), "{name} in {row}");
        }
    }
    let refused = run(&["bench", "tail", "--partitions", "3"], b"");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("without --partitions"));
}
