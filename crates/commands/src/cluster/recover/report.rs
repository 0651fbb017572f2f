//! Formats the plan, the progress and the result of a recovery.

use crate::support::table::{align, dash};
use duramen_client::wire::pb::duramen::v1::{RecoveredPartition, RecoveryReport, RecoveryStage};
use serde_json::{Value, json};

const WIPE_ADVICE: &str = "Wipe the lost nodes before they start again: while they reach no member, they can \
    acknowledge writes and delete tiered records.";
const RELEASE_ADVICE: &str = "The recovery has finished. Check the data and make a backup; `duramen cluster recover \
    --release` then deletes the old replicas.";

/// Returns the flag without which the partition cannot be recovered.
pub(super) fn missing_flag(partition: &RecoveredPartition) -> Option<&'static str> {
    match partition.stage() {
        RecoveryStage::NoSurvivor => Some("--allow-empty"),
        RecoveryStage::Damaged => Some("--if-damaged salvage or --if-damaged skip"),
        _ => None,
    }
}

pub(super) fn progress(report: &RecoveryReport) -> String {
    let frozen =
        report.partitions.iter().filter(|it| it.stage() != RecoveryStage::Reopened).count();
    if frozen == 0 {
        return "all partitions are reopened; waiting for their transactions and new replicas"
            .into();
    }
    let mut parts = vec![format!("waiting for {frozen} of {} partitions", report.partitions.len())];
    parts.extend(report.failures.iter().map(|failure| format!("retrying on {failure}")));
    parts.join("; ")
}

pub(super) fn as_text(report: &RecoveryReport) -> String {
    if report.partitions.is_empty() {
        return format!(
            "No partition has lost its majority, so no record is lost.\n{WIPE_ADVICE}\n"
        );
    }
    let heads = ["PARTITION", "STAGE", "SURVIVOR", "LAST OFFSET", "MAY BE LOST", "CONTINUES AT"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    rows.extend(report.partitions.iter().map(row));
    if report.partitions.iter().all(|it| it.first_new_offset.is_none()) {
        rows.iter_mut().for_each(|row| row.truncate(heads.len() - 1));
    }
    let mut lines = vec![align(&rows)];
    for partition in &report.partitions {
        lines.extend(damage_details(partition));
    }
    lines.extend(report.transactions.iter().map(|it| {
        format!(
            "The transaction {:?} of producer {} may be incomplete in {}.",
            it.transactional_id, it.producer_id, it.partition
        )
    }));
    if report.transactions_truncated {
        lines.push("More transactions may be incomplete. The nodes' logs name all of them.".into());
    }
    lines.push(format!(
        "Each partition skips {} offsets, so none is reused unless more records than that were lost.",
        report.offset_margin
    ));
    lines.push(
        "A producer's retry may be stored twice, and consumers and workers may repeat work.".into(),
    );
    lines.push(WIPE_ADVICE.into());
    if report.finished {
        lines.push(RELEASE_ADVICE.into());
    }
    lines.join("\n") + "\n"
}

fn row(partition: &RecoveredPartition) -> Vec<String> {
    let RecoveredPartition { topic, survivor, end_offset, service, .. } = partition;
    let loss = match missing_flag(partition) {
        Some(flag) => format!("needs {flag}"),
        None if partition.stage() == RecoveryStage::Surveying => dash(),
        None if survivor.is_empty() => "ALL records that are not tiered".into(),
        None if service.is_empty() => format!("records from offset {end_offset} on"),
        None => format!("the latest changes of the {service}"),
    };
    vec![
        format!("{topic}/{}", partition.partition),
        stage_name(partition),
        if survivor.is_empty() { dash() } else { survivor.clone() },
        end_offset.checked_sub(1).map_or_else(dash, |offset| offset.to_string()),
        loss,
        partition.first_new_offset.map_or_else(dash, |offset| offset.to_string()),
    ]
}

/// Describes each survivor of a partition that has a damaged one, so that the operator can compare the losses.
fn damage_details(partition: &RecoveredPartition) -> Vec<String> {
    if partition.candidates.iter().all(|it| it.damage.is_empty()) {
        return Vec::new();
    }
    let details = partition.candidates.iter().map(|it| {
        let condition = match &*it.damage {
            "" => "intact".to_owned(),
            damage => format!("damaged: {damage}"),
        };
        format!(
            "{}/{} on {} ends before offset {}, and is {condition}",
            partition.topic, partition.partition, it.node, it.end_offset
        )
    });
    details.collect()
}

fn stage_name(partition: &RecoveredPartition) -> String {
    partition.stage().as_str_name().trim_start_matches("RECOVERY_STAGE_").to_lowercase()
}

pub(super) fn as_json(report: &RecoveryReport) -> Value {
    let transactions = report.transactions.iter().map(|it| {
        json!({
            "producer_id": it.producer_id,
            "transactional_id": it.transactional_id,
            "partition": it.partition,
        })
    });
    json!({
        "is_plan": report.is_plan,
        "finished": report.finished,
        "failures": report.failures,
        "offset_margin": report.offset_margin,
        "partitions": report.partitions.iter().map(partition_as_json).collect::<Value>(),
        "transactions": transactions.collect::<Value>(),
        "transactions_truncated": report.transactions_truncated,
    })
}

fn partition_as_json(partition: &RecoveredPartition) -> Value {
    let candidates = partition
        .candidates
        .iter()
        .map(|it| json!({ "node": it.node, "end_offset": it.end_offset, "damage": it.damage }));
    json!({
        "topic": partition.topic,
        "partition": partition.partition,
        "service": partition.service,
        "stage": stage_name(partition),
        "survivor": partition.survivor,
        "end_offset": partition.end_offset,
        "first_new_offset": partition.first_new_offset,
        "candidates": candidates.collect::<Value>(),
    })
}
