//! The comparisons with the smallest load: the tests check what is reported, not how fast it is. `CHECK_PROGRAM` names
//! the binary of the nodes, unless Cargo has built it with the same profile.

use crate::{Args, compare, report, select_program};
use clap::Parser;
use clap::error::ErrorKind;
use duramen_commands::block_on;
use serde_json::Value;
use tempfile::TempDir;

/// Selects the nodes' binary, and returns a directory for their files.
pub fn prepare() -> TempDir {
    select_program(std::env::var_os("CHECK_PROGRAM").map(Into::into)).unwrap();
    tempfile::tempdir().unwrap()
}

/// Measures for long enough that a debug build on a busy machine answers some requests.
fn bench(arguments: &[&str]) -> Vec<Value> {
    let home = prepare();
    let common = ["bench", "--json", "--size", "100", "--seconds", "1.5", "--warmup", "0.05"];
    let place = ["--connections", "4", "--dir", home.path().to_str().unwrap()];
    let args = Args::try_parse_from([&common[..], &place, arguments].concat()).unwrap();
    let results = block_on(compare::run(&args.compare)).unwrap();
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0, "it takes its files away");
    serde_json::from_value(report::json(&results)).unwrap()
}

fn median(row: &Value, figure: &str) -> Option<f64> {
    row.get(figure)?.get("median")?.as_f64()
}

/// Goal: the figures of one node and of three are printed on one line, with their ratio.
/// Method: real processes; every replica's flushes show that it stored the records.
#[test]
fn a_row_on_a_cluster_is_printed_beside_the_same_on_a_node_alone() {
    let rows = bench(&["p64-sync", "p1-pipe", "--cluster", "3"]);
    assert_eq!(rows.len(), 2);
    for row in &rows {
        let figure = |name| median(row, name).unwrap_or_else(|| panic!("{name} in {row}"));
        let ratio = figure("cluster_records_per_second") / figure("records_per_second");
        assert!((figure("rate_ratio_to_single_node") - ratio).abs() < 1e-9);
        let ratio = figure("cluster_p50_us") / figure("p50_us");
        assert!((figure("p50_ratio_to_single_node") - ratio).abs() < 1e-9);
        for name in ["leader_records_per_flush", "follower_records_per_flush"] {
            assert!(figure(name) > 0.0, "{name} in {row}");
        }
    }
}

#[test]
fn without_a_cluster_no_figure_of_one_is_printed() {
    let rows = bench(&["p64-sync"]);
    assert!(median(&rows[0], "records_per_second").is_some_and(|rate| rate > 0.0));
    assert_eq!(median(&rows[0], "cluster_records_per_second"), None);
    assert_eq!(median(&rows[0], "leader_cpu_seconds_per_million"), None);
}

/// Goal: guarded nodes are measured beside plain ones under the same load, and the floor for their ratio is
/// printed too. Method: real processes; `bench` itself checks that its nodes refuse what no rule permits.
#[test]
fn a_row_on_guarded_nodes_is_printed_beside_the_same_on_a_plain_one() {
    let rows = bench(&["p64-sync", "p1-pipe", "--guarded"]);
    assert_eq!(rows.len(), 2);
    for (row, floor) in rows.iter().zip([0.9, 0.7]) {
        let plain = median(row, "records_per_second").unwrap();
        for guard in ["acl+token", "tls+acl", "tls+acl+token"] {
            let behind = &row["guarded"][guard];
            let figure = |name| median(behind, name).unwrap_or_else(|| panic!("{name} in {row}"));
            let ratio = figure("records_per_second") / plain;
            assert!((figure("rate_ratio_to_plain") - ratio).abs() < 1e-9, "{guard} in {row}");
            assert_eq!(behind["floor"], floor, "{guard} in {row}");
            assert_eq!(behind["is_reached"], ratio >= floor, "{guard} in {row}");
        }
    }
}

#[test]
fn what_connections_cost_is_counted_in_connections_and_in_what_another_client_waits() {
    let rows = bench(&["--connect"]);
    let names: Vec<_> = rows.iter().map(|row| row["case"].as_str().unwrap()).collect();
    assert_eq!(names, ["connect, 8 at a time", "p1-sync beside 256 greetings each 200ms"]);
    assert!(rows.iter().all(|row| median(row, "p99_us").is_some_and(|p99| p99 > 0.0)));
    assert_eq!(median(&rows[0], "visits"), None, "there, each is a record");
    assert!(median(&rows[1], "visits").is_some_and(|visits| visits >= 256.0));
    assert!(rows.iter().all(|row| row.get("guarded").is_none()));
}

#[test]
fn nodes_of_others_are_not_guarded_by_the_benchmark() {
    for arguments in [["--rpc-addr", "127.0.0.1:1"], ["--cluster", "3"]] {
        let line = [&["bench", "p1-sync", "--guarded"][..], &arguments].concat();
        let error = Args::try_parse_from(line).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ArgumentConflict, "{error}");
        assert!(error.to_string().contains("--guarded"), "{error}");
    }
}
