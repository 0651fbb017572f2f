//! The output of the backup commands, as JSON and as human-readable text.

use duramen_backup::Manifest;
use duramen_commands::support::table::align;
use duramen_model::escape::one_line;
use duramen_model::{Clock, SystemClock, TopicName, format_duration, format_size};
use serde::Serialize;
use std::time::Duration;

#[derive(Serialize)]
pub(super) struct BackupSummary {
    name: String,
    cluster_id: String,
    taken_ms: i64,
    partitions: usize,
    records: u64,
    bytes: u64,
    added_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    series: Option<String>,
}

#[derive(Serialize)]
pub(super) struct BackupCreateReport<'d> {
    pub backup: BackupSummary,
    /// The result of deleting old backups, or null without `--keep`.
    pub pruned: Option<&'d BackupDeleteReport>,
    /// The age of the data in the backup, in milliseconds. Present only with `--every`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind_ms: Option<u64>,
    /// The items that were not copied. Present only with `--from-kafka`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_copied: Option<Vec<String>>,
}

#[derive(Serialize, Default)]
pub(super) struct BackupListReport {
    pub backups: Vec<BackupSummary>,
    pub unreadable: Vec<BackupCheckResult>,
}

#[derive(Serialize)]
pub(super) struct BackupVerifyReport {
    pub backups: Vec<BackupCheckResult>,
}

/// The name of a backup, and the problems found in its objects.
#[derive(Serialize)]
pub(super) struct BackupCheckResult {
    pub name: String,
    pub faults: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct BackupDeleteReport {
    pub deleted: Vec<String>,
    pub removed_files: u64,
    pub removed_bytes: u64,
    pub running: u64,
}

/// Returns the age of a backup according to this machine's clock.
pub fn age_ms(taken_ms: i64) -> u64 {
    SystemClock::new().wall().0.saturating_sub(taken_ms).max(0).cast_unsigned()
}

pub fn format_lag(age_ms: u64) -> String {
    format!("{} behind", format_duration(Duration::from_millis(age_ms)))
}

impl BackupSummary {
    pub fn of(manifest: &Manifest) -> Self {
        Self {
            name: manifest.name.clone(),
            cluster_id: manifest.cluster_id.clone(),
            taken_ms: manifest.taken_ms,
            partitions: manifest.partitions.len(),
            records: manifest.records(),
            bytes: manifest.bytes(),
            added_bytes: manifest.added_bytes,
            series: manifest.series.clone(),
        }
    }
}

impl BackupCreateReport<'_> {
    /// Formats the result as text. Entries of `not_copied` that are also in `printed` are omitted, so that periodic
    /// backups do not repeat them.
    pub fn text(&self, printed: &[String]) -> String {
        let BackupSummary { name, partitions, records, bytes, added_bytes, .. } = &self.backup;
        let mut text = format!(
            "backup {name} is complete: {partitions} partitions, {records} records, {}, of which {} new{}\n",
            format_size(*bytes),
            format_size(*added_bytes),
            self.behind_ms.map(|age| format!("; {}", format_lag(age))).unwrap_or_default()
        );
        for what in self.not_copied.iter().flatten().filter(|what| !printed.contains(what)) {
            text += &format!("not copied: {}\n", one_line(what));
        }
        text + self.pruned.map(BackupDeleteReport::text).unwrap_or_default().as_str()
    }
}

impl BackupListReport {
    pub fn text(&self, topic: Option<&TopicName>) -> String {
        if self.backups.is_empty() && self.unreadable.is_empty() {
            let of_topic = topic.map(|topic| format!("no backup has the topic {topic}\n"));
            return of_topic
                .unwrap_or("no backups; `duramen backup create URL` makes one\n".into());
        }
        let head = ["NAME", "CLUSTER", "PARTITIONS", "RECORDS", "SIZE", "NEW", "SERIES"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(self.backups.iter().map(|it| {
            let partitions = it.partitions.to_string();
            let records = it.records.to_string();
            let name = it.name.clone();
            let cluster = it.cluster_id.clone();
            vec![
                name,
                cluster,
                partitions,
                records,
                format_size(it.bytes),
                format_size(it.added_bytes),
                one_line(it.series.as_deref().unwrap_or("-")).to_string(),
            ]
        }));
        self.unreadable.iter().fold(align(&rows), |text, verdict| text + verdict.text().as_str())
    }
}

impl BackupVerifyReport {
    pub fn text(&self) -> String {
        self.backups.iter().map(BackupCheckResult::text).collect()
    }
}

impl BackupCheckResult {
    fn text(&self) -> String {
        let state = if self.faults.is_empty() { "whole" } else { "cannot be restored" };
        let head = format!("{}: {state}\n", one_line(&self.name));
        self.faults.iter().fold(head, |text, fault| format!("{text}  {}\n", one_line(fault)))
    }
}

impl BackupDeleteReport {
    pub fn text(&self) -> String {
        let mut text = String::new();
        self.deleted.iter().for_each(|name| text += &format!("backup {name} is deleted\n"));
        text += &format!(
            "removed {} unused files, {}\n",
            self.removed_files,
            format_size(self.removed_bytes)
        );
        if self.running > 0 {
            text += "a backup is running, or was killed in the last 15 minutes: its files stay\n";
        }
        text
    }
}
