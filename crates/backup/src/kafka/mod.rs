//! Backs up a running Apache Kafka cluster, preserving the offsets of its records. Kafka is only read, never changed.
//!
//! Kafka cannot provide a consistent snapshot across partitions. The backup reads committed offsets before end offsets,
//! so that no committed offset is ahead of the copied records. If producers are active, however, a transaction may be
//! included in some partitions and not in others.

mod brokers;
mod catalogue;
pub mod committed;
mod connection;
mod copy;
mod earlier_copies;
mod encrypted_key;
mod error;
mod groups;
pub mod properties;
mod reader;
mod security;
mod selection;
mod source_snapshot;
#[cfg(test)]
mod tests;
mod throttle;

pub use catalogue::KafkaBackupKind;
pub(super) use earlier_copies::copied_topics;
pub use error::{KafkaError, KafkaFault};
pub use security::KafkaSecurityConfig;
pub use selection::TopicSelection;
pub use source_snapshot::SCHEMAS_TOPIC;

use super::lease::now_ms;
use super::run::{BackupDestination, COPIES_MAX, run_with_lease};
use super::unfinished::StoredPartitions;
use super::{BackupError, BackupRunOptions, Manifest, ProgressReporter, SettingsAccess};
use brokers::SourceKafkaClient;
use catalogue::KafkaBackupCatalogue;
use copy::{KafkaBackupProgress, KafkaPartitionCopier};
use duramen_log::batch::BatchLimits;
use duramen_store::Store;
use earlier_copies::EarlierKafkaBackupContents;
use futures_util::{StreamExt, TryStreamExt, stream};
use source_snapshot::SourceMetadataSnapshot;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The minimum time for which Kafka must be seen not to change before a backup counts as final.
const UNCHANGED_TIME_MIN: Duration = Duration::from_secs(2);
/// The maximum number of attempts at a backup. A backup is attempted again if a Kafka topic is deleted, or a partition
/// loses records, while it is being copied.
const ATTEMPTS_MAX: usize = 5;
const NEVER_COPIED: &str = "users, ACLs, quotas and transactional ids";

/// The Kafka cluster to copy, and the options of the copy.
#[derive(Debug, Clone)]
pub struct KafkaBackupOptions {
    /// The bootstrap addresses. The other brokers are discovered through them.
    pub addresses: Vec<String>,
    /// The TLS and SASL settings for all connections.
    pub security: KafkaSecurityConfig,
    /// The topics to copy.
    pub topics: TopicSelection,
    /// The number of backups that the caller will keep afterwards. To prevent data loss, the new backup fails if a
    /// backup that will be deleted has topics or groups that are neither copied again nor known to be deleted.
    pub keep: Option<u32>,
    /// Whether all records are read, so that no file is shared with an earlier backup.
    pub is_full: bool,
    /// The options that do not depend on the source.
    pub run: BackupRunOptions,
    /// Whether to require that Kafka is idle. If set, the backup fails when an end offset or a committed offset moves,
    /// or when a transaction is open.
    pub is_final: bool,
    /// Whether a final copy may succeed without the offsets of share groups, and of groups that Kafka may hide.
    pub accepts_missing_groups: bool,
    /// Whether `?` replaces the bytes of header keys that are not valid UTF-8. Otherwise such a key fails the backup.
    pub masks_header_keys: bool,
    /// The limits on record and batch sizes that apply on the nodes to which the backup will be restored.
    pub limits: BatchLimits,
    /// The maximum time for which a failing request is retried.
    pub retry_timeout: Duration,
}

/// Backs up a Kafka cluster: its topics, their settings, and the committed offsets of its consumer groups. Returns the
/// backup's manifest, and a human-readable list of what was not copied.
///
/// # Errors
/// [`BackupError`]. Earlier backups are unchanged, and the next backup reuses the files that this one uploaded.
pub async fn create(
    store: &Store,
    source: &KafkaBackupOptions,
    progress: &ProgressReporter,
) -> Result<(Manifest, Vec<String>), BackupError> {
    let brokers = SourceKafkaClient::connect(source, progress).await?;
    let mut attempts_left = if source.is_final { 1 } else { ATTEMPTS_MAX };
    loop {
        attempts_left -= 1;
        let mut not_copied = vec![NEVER_COPIED.to_owned()];
        let copy = async |to: BackupDestination<'_>, stored: StoredPartitions| {
            Ok((Box::pin(copy_all(to, &brokers, &stored, &mut not_copied)).await?, ()))
        };
        let run = run_with_lease(
            store,
            &brokers.cluster_id,
            source.is_full,
            &source.run,
            progress,
            copy,
            async |_, ()| {},
        );
        match Box::pin(run).await {
            // The end offsets and committed offsets that were read at the beginning are no longer valid.
            Err(BackupError::Kafka(error))
                if error.fault == KafkaFault::Replaced && attempts_left > 0 =>
            {
                progress.add_warning(format!("the backup starts over: {error}"));
            }
            outcome => return Ok((outcome?, not_copied)),
        }
    }
}

/// Copies all selected topics.
async fn copy_all(
    to: BackupDestination<'_>,
    brokers: &SourceKafkaClient<'_>,
    stored: &StoredPartitions,
    not_copied: &mut Vec<String>,
) -> Result<Manifest, BackupError> {
    let source = brokers.source;
    let earlier = EarlierKafkaBackupContents::read(to.store, &brokers.cluster_id, source);
    let earlier = Box::pin(earlier).await?;
    for topic in &earlier.abandoned_topics {
        to.progress.add_warning(format!(
            "the topic {topic} is no longer copied, so --keep spares its last copies; \
             `duramen backup delete URL NAME` deletes them"
        ));
    }
    let taken_ms = now_ms();
    let survey = SourceMetadataSnapshot::take(brokers, &earlier).await?;
    for pattern in &survey.unmatched_exclusions {
        to.progress
            .add_warning(format!("--exclude-topic {pattern} matches no topic that Kafka shows"));
    }
    let surveyed_at = Instant::now();
    if source.is_final {
        survey.check_no_transaction()?;
    }
    let layout = KafkaBackupCatalogue::of(brokers, &survey, stored, not_copied).await?;
    not_copied.extend(survey.not_copied.iter().cloned());
    let progress = KafkaBackupProgress::new(to.progress, survey.offset_count());
    let all = layout
        .topics
        .iter()
        .flat_map(|topic| (0..topic.source.leaders.len()).map(move |n| (topic, n)));
    let copies = stream::iter(all).map(|(topic, number)| {
        let stored = stored.get(&(topic.id, number as u32));
        Box::pin(
            KafkaPartitionCopier::new(to, brokers, topic, number, &progress)
                .copy(survey.ends[topic.name][number], stored),
        )
    });
    let mut partitions: Vec<_> = copies.buffer_unordered(COPIES_MAX).try_collect().await?;
    partitions.extend(layout.write_other_partitions(to, &survey).await?);
    if source.is_final {
        sleep_until(surveyed_at + UNCHANGED_TIME_MIN).await;
        let after = SourceMetadataSnapshot::take(brokers, &earlier).await?;
        after.check_no_transaction()?;
        survey.check_same(&after)?;
        for group in &after.active_groups {
            to.progress.add_warning(format!(
                "the group {group} still has members, which will keep consuming from Kafka"
            ));
        }
    } else {
        survey.check_same_topics(&brokers.with_retries(async || brokers.listing().await).await?)?;
    }
    let manifest = to.manifest(brokers.cluster_id.clone(), taken_ms, partitions, layout.encode());
    Ok(Manifest {
        settings_access: Some(SettingsAccess::Off),
        selection: Some(source.topics.clone()),
        ..manifest
    })
}
