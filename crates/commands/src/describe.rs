//! `duramen describe` prints the state of a topic's partitions, as a table or as JSON.

use crate::support::names::NodeNamesById;
use crate::support::stdout;
use crate::{ClusterAddress, Failure, block_on};
use clap::Args;
use duramen_client::wire::convert::durability_from_wire;
use duramen_client::wire::pb::duramen::v1::{DescribeResponse, Partition, ReplicaProgress};
use duramen_model::format_size;
use serde_json::json;
use std::fmt::Write;

/// Arguments of `duramen describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// The topic.
    #[arg(default_value = "log")]
    topic: String,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Print human-readable text. This is the default.
    #[arg(long, conflicts_with = "json")]
    table: bool,
    #[command(flatten)]
    cluster: ClusterAddress,
}

/// Requests the topic's description from the cluster and prints it.
pub fn run(args: &DescribeArgs) -> Result<(), Failure> {
    let (description, names) = block_on(async {
        let cluster = args.cluster.connect(None).await?;
        Ok((cluster.describe(&args.topic).await?, NodeNamesById::of(&cluster)))
    })?;
    let text =
        if args.json { as_json(&description, &names) } else { as_table(&description, &names) };
    stdout::write_as(args.json, &text)
}

fn durability(partition: &Partition) -> &'static str {
    durability_from_wire(partition.durability).map_or("unknown", |durability| durability.name())
}

/// Returns the leader's node id, if a leader is known.
fn leader(partition: &Partition) -> Option<u32> {
    partition.leader.as_ref().map(|leader| leader.node).filter(|node| *node != 0)
}

/// Returns the number of source records that a mirror has not copied yet.
fn lag(partition: &Partition) -> Option<u64> {
    partition.source_end.map(|end| end.saturating_sub(partition.high_watermark))
}

fn replica(replica: &ReplicaProgress) -> serde_json::Value {
    json!({
        "node": replica.node,
        "incarnation": replica.incarnation,
        "role": replica.role,
        "matched": replica.matched,
        "lag": replica.lag,
        "active": replica.active,
    })
}

fn as_json(description: &DescribeResponse, names: &NodeNamesById) -> String {
    let partition = |partition: &Partition| {
        json!({
            "id": partition.id,
            "state": partition.state,
            "reason": partition.reason,
            "start_offset": partition.start_offset,
            "high_watermark": partition.high_watermark,
            "stable_offset": partition.stable_offset.unwrap_or(partition.high_watermark),
            "oldest_transaction": partition.oldest_transaction.map(|open| json!({
                "producer_id": open.producer_id,
                "producer_epoch": open.producer_epoch,
                "first_offset": open.first_offset,
                "since_ms": open.since_ms,
            })),
            "size_bytes": partition.size_bytes,
            "segments": partition.segments,
            "term": partition.term,
            "durability": durability(partition),
            "flushes": partition.flushes,
            "refused": partition.refused,
            "restarts": partition.restarts,
            "role": partition.role,
            "leader": leader(partition),
            "source_end": partition.source_end,
            "lag": lag(partition),
            "compaction": partition.compaction,
            "tiering": partition.tiering,
            "replicas": partition.replicas.iter().map(replica).collect::<Vec<_>>(),
        })
    };
    let partitions: Vec<_> = description.partitions.iter().map(partition).collect();
    let object = json!({
        "topic": description.topic,
        "node_id": description.node_id,
        "node_name": description.node_name,
        "node_names": names,
        "version": description.version,
        "partitions": partitions,
    });
    format!("{object}\n")
}

fn as_table(description: &DescribeResponse, names: &NodeNamesById) -> String {
    let mut rows = vec![
        [
            "PARTITION",
            "STATE",
            "LEADER",
            "START",
            "END",
            "SIZE",
            "SEGMENTS",
            "TERM",
            "DURABILITY",
            "FLUSHES",
            "REFUSED",
            "RESTARTS",
        ]
        .map(String::from),
    ];
    for partition in &description.partitions {
        rows.push([
            partition.id.to_string(),
            partition.state.clone(),
            names.short(leader(partition).unwrap_or(0)),
            partition.start_offset.to_string(),
            partition.high_watermark.to_string(),
            format_size(partition.size_bytes),
            partition.segments.to_string(),
            partition.term.to_string(),
            durability(partition).to_owned(),
            partition.flushes.to_string(),
            partition.refused.to_string(),
            partition.restarts.to_string(),
        ]);
    }
    let mut text = format!(
        "topic {} on node {} (duramen {})\n\n",
        description.topic, description.node_name, description.version
    );
    for row in &rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
            write!(line, "{cell:<width$}  ").expect("writing to a String cannot fail");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text + remarks(description).as_str()
}

/// Returns the remarks printed below the table: mirror lag, open transactions, tiering, compaction, and the reason for
/// each partition's state.
fn remarks(description: &DescribeResponse) -> String {
    let mut text = String::new();
    for partition in &description.partitions {
        if let Some(lag) = lag(partition) {
            let end = partition.source_end.unwrap_or_default();
            writeln!(
                text,
                "\npartition {}: this copy lacks {lag} records; the source ends at {end}",
                partition.id
            )
            .expect("writing to a String cannot fail");
        }
    }
    for partition in &description.partitions {
        if let Some(open) = &partition.oldest_transaction {
            text += &format!(
                "\npartition {}: readers stop at offset {}, where a transaction of producer {} is open\n",
                partition.id, open.first_offset, open.producer_id
            );
        }
        if let Some(known) = &partition.tiering {
            let id = partition.id;
            let bytes = format_size(known.stored_bytes);
            text += &format!("\npartition {id}: {bytes} in the object store; {}\n", known.reason);
        }
        if let Some(known) = &partition.compaction {
            let id = partition.id;
            let bytes = format_size(known.reclaimed_bytes);
            text +=
                &format!("\npartition {id}: compaction has reclaimed {bytes}; {}\n", known.reason);
        }
    }
    for partition in description.partitions.iter().filter(|partition| !partition.reason.is_empty())
    {
        writeln!(text, "\npartition {}: {}", partition.id, partition.reason)
            .expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described() -> DescribeResponse {
        let partition = Partition {
            state: "quarantined".into(),
            reason: "fsync failed".into(),
            high_watermark: 1_234_567,
            size_bytes: 3 << 20,
            durability: 3,
            ..Default::default()
        };
        DescribeResponse { topic: "log".into(), partitions: vec![partition], ..Default::default() }
    }

    #[test]
    fn the_table_is_aligned_and_says_why_a_partition_does_not_serve() {
        let text = as_table(&described(), &NodeNamesById::example());
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[2].find("END"), lines[3].find("1234567"), "{text}");
        assert!(lines[3].contains("3.0 MiB"), "{text}");
        assert!(text.ends_with("\npartition 0: fsync failed\n"), "{text}");
    }

    #[test]
    fn a_copy_says_how_far_it_is_behind_its_source() {
        let mut description = described();
        description.partitions[0].source_end = Some(1_234_600);
        let text = as_table(&description, &NodeNamesById::example());
        let expected = "partition 0: this copy lacks 33 records; the source ends at 1234600\n";
        assert!(text.contains(expected), "{text}");
        let object: serde_json::Value =
            serde_json::from_str(&as_json(&description, &NodeNamesById::example())).unwrap();
        assert_eq!(object["partitions"][0]["lag"], 33);
    }

    #[test]
    fn the_json_has_the_durability_by_name() {
        let object: serde_json::Value =
            serde_json::from_str(&as_json(&described(), &NodeNamesById::example())).unwrap();
        assert_eq!(object["partitions"][0]["durability"], "fsync");
        assert_eq!(object["partitions"][0]["high_watermark"], 1_234_567);
    }
}
