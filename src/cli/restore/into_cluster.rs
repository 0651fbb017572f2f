//! `duramen restore --into-cluster`: restores topics from a backup into a running cluster.

use super::gap_text;
use super::{RestoreArgs, lowered_text, notes, print_json};
use crate::cli::backup::failure::backup_failure;
use crate::cli::backup::with_progress;
use crate::cli::store_flags::note;
use duramen_api::schemas;
use duramen_backup::kafka::KafkaBackupKind;
use duramen_backup::{
    ClusterRestoreOptions, Manifest, ProgressReporter, RestoredTopic, restore_into_cluster,
};
use duramen_commands::support::stdout;
use duramen_commands::{Failure, FailureClass};
use duramen_metadata::cluster::UNLIMITED;
use duramen_model::escape::one_line;
use duramen_model::{AUDIT_TOPIC, FIRST_TOPIC, Timestamp, TopicName, format_size};
use duramen_services::groups;
use duramen_store::Store;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum time for which failures are retried without any progress.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(args: &RestoreArgs, store: &Store) -> Result<(), Failure> {
    if args.new_name.is_some() && args.topic.len() > 1 {
        return Err(
            Failure::new(FailureClass::BadInput, "--as names one topic").advice("give one --topic")
        );
    }
    let (addresses, options) = args.cluster.nodes().await?;
    let mut manifest = args.load_manifest(store).await?;
    let names = if args.all_topics {
        user_topics(&manifest, args.force)?
    } else {
        args.topic.iter().cloned().collect()
    };
    if names.is_empty() {
        return Err(Failure::new(
            FailureClass::BadInput,
            format!("the backup {} has no topic to restore", manifest.name),
        ));
    }
    let topics: Vec<_> = names
        .into_iter()
        .map(|from| (from.clone(), args.new_name.clone().unwrap_or(from)))
        .collect();
    let is_copy = topics.iter().any(|(from, name)| from != name);
    let target = ClusterRestoreOptions {
        addresses,
        options,
        topics,
        disables_retention: args.no_retention,
        restores_offsets: args.positions || !(args.no_positions || is_copy),
        offset_gap: args.offset_gap(&manifest),
        restores_schemas: !args.no_schemas,
        retry_timeout: RETRY_TIMEOUT,
    };
    manifest.retention_age_ms =
        target.default_retention_ms(manifest.retention_age_ms).await.map_err(backup_failure)?;
    args.check(&manifest, &target.topics)?;
    if !args.no_retention {
        note_retention(&manifest, &target.topics);
    }
    let progress = ProgressReporter::default();
    let restored = with_progress(
        &progress,
        "reading committed offsets and schemas",
        restore_into_cluster(store, &manifest, &target, &progress),
    )
    .await;
    let restored = restored.map_err(backup_failure).map_err(|failure| match failure.class {
        FailureClass::Temporary => failure.advice(format!(
            "`duramen cluster health` lists the problems; the same command with --backup {} then \
             resumes this restore",
            manifest.name
        )),
        FailureClass::Io => failure.advice(
            "`duramen backup verify URL --all` shows which backups are intact; before you choose \
             another with --backup, remove the partly restored topics with `duramen topic delete`",
        ),
        _ => failure,
    })?;
    let name = &manifest.name;
    let taken = Timestamp(manifest.taken_ms).rfc3339();
    if args.json {
        print_json(&json!({"backup": name, "taken": taken, "restored": restored}))?;
        return check_groups(&restored.omitted_groups);
    }
    let mut text = format!("backup {name}, taken {taken}\n{}", gap_text(target.offset_gap));
    text += &lowered_text(&restored.lowered_positions);
    if restored.schemas > 0 {
        text += &format!("schemas added to the registry: {}\n", restored.schemas);
    }
    for RestoredTopic { topic, from, partitions, records, bytes, groups } in &restored.topics {
        let name = if topic == from { String::new() } else { format!(" as {topic}") };
        let size = format_size(*bytes);
        text += &format!(
            "{from} is restored{name}: partitions {partitions}, records {records}, {size}, groups {groups}\n"
        );
    }
    stdout::write_text(&text)?;
    check_groups(&restored.omitted_groups)
}

/// Fails if the committed offsets of some groups were rejected, because those groups would start at another position.
fn check_groups(omitted: &[String]) -> Result<(), Failure> {
    if omitted.is_empty() {
        return Ok(());
    }
    let lines =
        omitted.iter().map(|it| format!("no committed offsets for the group {}", one_line(it)));
    Err(Failure::new(
        FailureClass::Runtime,
        "the topics are restored, but not all committed offsets",
    )
    .cause(lines.collect::<Vec<_>>().join("\n"))
    .advice("set those offsets with `duramen group reset` before the consumers start"))
}

/// Warns that `retention_age` may remove restored records. `names` holds each topic's name in the backup and in the
/// cluster.
fn note_retention(manifest: &Manifest, names: &[(TopicName, TopicName)]) {
    let topics = manifest.snapshot().map(|catalogue| catalogue.topics).unwrap_or_default();
    let (setting, unlimited) = UNLIMITED[0];
    let has_age = |name: &TopicName| {
        let settings =
            topics.get(name).map(|topic| &topic.settings).filter(|it| it.has_retention());
        settings.and_then(|it| it.0.get(setting)).is_some_and(|age| age != unlimited)
    };
    let limited: Vec<_> =
        names.iter().filter(|(from, _)| has_age(from)).map(|(_, name)| name.as_str()).collect();
    if !limited.is_empty() {
        note(&format!(
            "records that are older than their topic's retention_age are removed within seconds, unless you \
             restore with --no-retention: {}",
            limited.join(", ")
        ));
    }
}

/// Returns the topics that `--all-topics` selects.
fn user_topics(manifest: &Manifest, is_forced: bool) -> Result<BTreeSet<TopicName>, Failure> {
    let mut topics = manifest.snapshot().map(|catalogue| catalogue.topics).unwrap_or_default();
    let is_of_kafka = KafkaBackupKind::of(manifest).is_some();
    let mut left_out = Vec::new();
    topics.retain(|name, topic| {
        let has_records = || manifest.files().any(|(of, _)| of.topic == topic.id);
        match (topic.internal(), name.as_str()) {
            // Committed offsets and schemas are restored together with the topics that they belong to.
            (Some(groups::SERVICE | schemas::SERVICE), _) => {}
            (None, name) if ![FIRST_TOPIC, AUDIT_TOPIC].contains(&name) => return true,
            _ if !has_records() => {}
            (Some(_), _) => left_out.push(format!("the internal topic {name} is left out")),
            (None, AUDIT_TOPIC) if !is_of_kafka => note(&notes::taken_name(AUDIT_TOPIC)),
            (None, name) => left_out.push(notes::taken_name(name)),
        }
        false
    });
    notes::leave_out(&left_out, is_forced)?;
    Ok(topics.keys().cloned().collect())
}
