// A restarted node is healthy only once it has loaded its large queues and tables.

use crate::harness::binary::{http, run};
use duramen::testing::{Cluster, until};

const RECORDS: usize = 60_000;

fn command(cluster: &Cluster, line: &str, input: &str) {
    let address = cluster.node(1).rpc_addr().to_string();
    let arguments: Vec<_> = line.split(' ').chain(["--addr", &address]).collect();
    let output = run(&arguments, input.as_bytes());
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

fn metric(cluster: &Cluster, series: &str) -> f64 {
    let (_, page) = http(&cluster.node(1).http_addr().to_string(), "GET", "/metrics", "");
    let line = page.lines().find(|line| line.starts_with(series)).expect(series);
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Runs `create` and `fill`, and restarts the node. Returns the metric at the moment when the node is healthy again.
fn metric_when_healthy(create: &str, fill: &str, series: &str) -> f64 {
    let mut cluster = Cluster::start(1);
    command(&cluster, create, "");
    let lines: String = (0..RECORDS).map(|number| format!("{number}={:080}\n", 0)).collect();
    command(&cluster, fill, &lines);
    cluster.stop_node(1);
    cluster.restart_unsettled(1);
    let address = cluster.node(1).rpc_addr().to_string();
    until("it is healthy", || {
        run(&["cluster", "health", "--addr", &address], b"").status.success()
    });
    metric(&cluster, series)
}

#[test]
fn a_node_is_healthy_only_once_it_has_loaded_its_queue() {
    let series = r#"duramen_memory_used_bytes{pool="queue"}"#;
    let bytes =
        metric_when_healthy("queue namespace create jobs", "queue enqueue jobs/mail", series);
    assert!(bytes > 20.0 * RECORDS as f64, "{bytes}");
}

#[test]
fn a_node_is_healthy_only_once_it_has_indexed_its_table() {
    let create = "topic create users --set cleanup=compact --set key_index=true";
    let keys = metric_when_healthy(create, "produce users --key-separator =", "duramen_table_keys");
    assert_eq!(keys, RECORDS as f64);
}
