//! What the nodes report of rare paths. A long search fails if one of these never happened.

use crate::node::{self, Port};
use crate::rights::client_options;
use crate::{availability, connection, drills, faults, recovery, story};

/// Each with the beginning of a metric's line. They are read at the end, so they miss what a node did before a restart.
const METRICS: [(&str, &str); 7] = [
    ("entries replayed from a journal", "duramen_journal_replayed_entries_total"),
    ("files of a journal reused", "duramen_journal_reused_files_total"),
    ("segments removed by retention", "duramen_log_retention_removed_segments_total"),
    ("repeated batches recognised", "duramen_producer_duplicates_total"),
    ("bytes uploaded by tiering", "duramen_tiering_uploaded_bytes_total"),
    ("bytes downloaded by tiering", "duramen_tiering_downloaded_bytes_total"),
    ("transactions of fenced producers", "duramen_transactions_total{outcome=\"fenced\"}"),
];

/// Each with the message of a log line.
const LINES: [(&str, &str); 4] = [
    ("snapshots installed", "the log is reset to where the leader's log begins"),
    ("logs truncated", "replacing uncommitted entries"),
    ("passes of compaction", "compaction finished"),
    ("hung threads replaced", "abandoned and replaced a hung thread"),
];

pub fn names() -> impl Iterator<Item = &'static str> {
    let of_nodes = METRICS.into_iter().chain(LINES).map(|(name, _)| name);
    of_nodes
        .chain(faults::COUNTERS)
        .chain(availability::COUNTERS)
        .chain(drills::COUNTERS)
        .chain(recovery::COUNTERS)
}

pub fn count_line(message: &str) {
    if let Some((name, _)) = LINES.iter().find(|(_, line)| *line == message) {
        story::count(name, 1);
    }
}

/// Returns the text of a node's metrics.
pub async fn metrics_of(node: usize) -> Result<String, String> {
    let asked = async {
        let connection = connection::open(node::address(node, Port::Http), &client_options()).await;
        connection::http(connection?, "GET /metrics", "").await
    };
    let (status, text) = asked.await.map_err(|error| format!("n{node}: {error}"))?;
    if status != 200 {
        return Err(format!("n{node}: {status} {text}"));
    }
    Ok(text)
}

pub async fn count_metrics(node: usize) -> Result<(), String> {
    for line in metrics_of(node).await?.lines() {
        if let Some((name, _)) = METRICS.iter().find(|(_, start)| line.starts_with(start)) {
            story::count(name, line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64);
        }
    }
    Ok(())
}
