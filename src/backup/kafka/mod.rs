//! Makes a backup of a running Apache Kafka, in which records keep their offsets. It only reads.
//!
//! Kafka has no cut. Positions are taken before ends, so none is ahead of its records, but a transaction can be torn
//! between partitions unless the source stands still.

mod brokers;
mod catalogue;
pub(crate) mod committed;
mod connection;
mod copy;
mod encrypted_key;
mod error;
mod groups;
pub(crate) mod properties;
mod security;
mod survey;
#[cfg(test)]
mod tests;

pub use error::{KafkaError, KafkaFault};
pub use security::Security;
pub use survey::SCHEMAS_TOPIC;

use super::lease::now_ms;
use super::run::{COPIES_MAX, Destination, leased};
use super::unfinished::Stored;
use super::{BackupError, Manifest, Meter, SettingsAccess};
use crate::log::batch::BatchLimits;
use brokers::Brokers;
use catalogue::Layout;
use copy::{Copier, Progress};
use duramen_store::Store;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use survey::Survey;
use tokio::time::{Instant, sleep_until};

/// For a final copy, the source must stand still for at least so long.
const STILL_MIN: Duration = Duration::from_secs(2);
const NEVER_COPIED: &str = "users, ACLs, quotas and transactional ids";

/// The Kafka to copy.
#[derive(Debug, Clone)]
pub struct KafkaSource {
    /// Some of its brokers. They name the others.
    pub addresses: Vec<String>,
    /// For all connections.
    pub security: Security,
    /// Names of topics, or their beginnings followed by `*`. None chooses all.
    pub topics: Vec<String>,
    /// Whether all records are read, so that no file is shared with an earlier backup.
    pub is_full: bool,
    /// Whether the backup fails unless no end and no position moves, and no transaction is open.
    pub is_final: bool,
    /// What the nodes that will get the backup accept.
    pub limits: BatchLimits,
    /// For how long a request is repeated.
    pub patience: Duration,
}

/// Copies the topics with their settings and the groups' positions. Also returns, for people, what it has not copied.
///
/// # Errors
/// [`BackupError`]. Earlier backups are as they were, and the next one shares what this one has uploaded.
pub async fn create(
    store: &Store,
    source: &KafkaSource,
    meter: &Meter,
) -> Result<(Manifest, Vec<String>), BackupError> {
    let brokers = Brokers::find(source, meter).await?;
    let mut not_copied = vec![NEVER_COPIED.to_owned()];
    let copy = async |to: Destination<'_>, stored| {
        Ok((Box::pin(copy_all(to, &brokers, stored, &mut not_copied)).await?, ()))
    };
    let run = leased(store, (&brokers.cluster_id, source.is_full), meter, copy, async |_, ()| {});
    let manifest = Box::pin(run).await?;
    Ok((manifest, not_copied))
}

async fn copy_all(
    to: Destination<'_>,
    brokers: &Brokers<'_>,
    stored: Stored,
    not_copied: &mut Vec<String>,
) -> Result<Manifest, BackupError> {
    let (source, taken_ms) = (brokers.source, now_ms());
    let survey = Survey::take(brokers).await?;
    let surveyed_at = Instant::now();
    if source.is_final {
        survey.check_no_transaction()?;
    }
    let layout = Layout::of(brokers, &survey, &stored, not_copied).await?;
    not_copied.extend(survey.not_copied.iter().cloned());
    let progress = Progress::new(to.meter, survey.offsets());
    let all = layout
        .topics
        .iter()
        .flat_map(|topic| (0..topic.source.leaders.len()).map(move |n| (topic, n)));
    let copies = stream::iter(all).map(|(topic, number)| {
        let earlier = stored.get(&(topic.id, number as u32));
        Box::pin(
            Copier::new(to, brokers, topic, number, &progress)
                .copy(survey.ends[topic.name][number], earlier),
        )
    });
    let mut partitions: Vec<_> = copies.buffer_unordered(COPIES_MAX).try_collect().await?;
    partitions.extend(layout.other_partitions(to, &survey).await?);
    if source.is_final {
        sleep_until(surveyed_at + STILL_MIN).await;
        let after = Survey::take(brokers).await?;
        after.check_no_transaction()?;
        survey.check_same(&after)?;
        for group in &after.busy_groups {
            to.meter
                .note(format!("the group {group} still has members, which will go on with Kafka"));
        }
    } else {
        survey.check_same_topics(&brokers.patiently(async || brokers.listing().await).await?)?;
    }
    let manifest = to.manifest(brokers.cluster_id.clone(), taken_ms, partitions, layout.encode());
    Ok(Manifest { settings_access: Some(SettingsAccess::Off), ..manifest })
}
