//! `duramen restore --into-cluster`: restores topics from a backup into a running cluster.

use super::{RestoreArgs, lowered_text, notes, print_json};
use crate::cli::backup::failure::backup_failure;
use crate::cli::backup::with_progress;
use crate::cli::store_flags::note;
use duramen::backup::{
    ClusterRestoreOptions, Manifest, ProgressReporter, RestoredTopic, restore_into_cluster,
};
use duramen_api::schemas;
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
    let manifest = args.load_manifest(store).await?;
    let names =
        if args.all_topics { user_topics(&manifest) } else { args.topic.iter().cloned().collect() };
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
    notes::before_restore(&manifest, &topics)?;
    if !args.no_retention {
        note_retention(&manifest, &topics);
        super::retention::note_over_limit(&manifest, &topics);
    }
    let target = ClusterRestoreOptions {
        addresses,
        options,
        topics,
        disables_retention: args.no_retention,
        restores_offsets: !args.no_positions,
        restores_schemas: !args.no_schemas,
        retry_timeout: RETRY_TIMEOUT,
    };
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
    restored.topics.iter().for_each(warn_of_copied_offsets);
    let name = &manifest.name;
    let taken = Timestamp(manifest.taken_ms).rfc3339();
    if args.json {
        return print_json(&json!({"backup": name, "taken": taken, "restored": restored}));
    }
    let mut text =
        format!("backup {name}, taken {taken}\n{}", lowered_text(&restored.lowered_positions));
    for group in &restored.omitted_groups {
        text += &format!("no committed offsets for the group {}\n", one_line(group));
    }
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
    stdout::write_text(&text)
}

/// Warns if groups have received committed offsets for a renamed copy, which they may never read.
fn warn_of_copied_offsets(RestoredTopic { topic, from, groups, .. }: &RestoredTopic) {
    if topic != from && *groups > 0 {
        eprintln!(
            "warning: the groups of {from} now also have committed offsets in {topic}, which \
             counts towards their lag. If they will not read it, run `duramen topic delete \
             {topic}`, and restore it with --no-positions"
        );
    }
}

/// Warns that `retention_age` may remove restored records. `names` holds each topic's name in the backup and in the
/// cluster.
fn note_retention(manifest: &Manifest, names: &[(TopicName, TopicName)]) {
    let topics = manifest.snapshot().map(|(catalogue, _)| catalogue.topics).unwrap_or_default();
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
fn user_topics(manifest: &Manifest) -> BTreeSet<TopicName> {
    let mut topics = manifest.snapshot().map(|(catalogue, _)| catalogue.topics).unwrap_or_default();
    topics.retain(|name, topic| {
        let has_records = || manifest.files().any(|(of, _)| of.topic == topic.id);
        // Do not report these two internal topics as left out. Committed offsets and schemas are restored together with
        // the topics that they belong to.
        let is_included = matches!(topic.internal(), Some(groups::SERVICE | schemas::SERVICE));
        match topic.internal() {
            Some(_) if !is_included && has_records() => {
                note(&format!("the internal topic {name} is left out"))
            }
            Some(_) => {}
            None if ![FIRST_TOPIC, AUDIT_TOPIC].contains(&name.as_str()) => return true,
            None if has_records() => note(&format!(
                "{name} is left out, because the cluster has its own: restore it with --as"
            )),
            None => {}
        }
        false
    });
    topics.into_keys().collect()
}
