//! Works out whether a change of a topic's settings, or an undelete, would delete records that are kept now.

use super::AdminService;
use duramen_api::end_offsets::TIMES_MAX;
use duramen_api::groups::TopicPartition;
use duramen_cluster::refusal::Refusal;
use duramen_frontends::kafka::TopicDefaults;
use duramen_metadata::cluster::{PROTOCOL, Topic, TopicSettings};
use duramen_model::{
    Clock, DetailedReason, Offset, SystemClock, Timestamp, TopicName, is_majority,
};
use duramen_model::{format_duration, format_size};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Records that would expire within this time count as deleted by the change.
const SOON: Duration = Duration::from_secs(10 * 60);
/// The time for which a deleted topic's partitions are examined. Right after the deletion, they have no leaders.
const EXAMINATION_MAX: Duration = Duration::from_secs(5);
const EXAMINATION_PAUSE: Duration = Duration::from_millis(100);

/// The ways in which a topic loses records. The maximum stands for no limit.
#[derive(Debug, Clone, Copy)]
struct Cleanup {
    age: Duration,
    bytes: u64,
    /// The age below which compaction spares records.
    uncompacted: Duration,
}

/// What is known about a partition that may have records.
#[derive(Debug, Clone, Copy, Default)]
struct Contents {
    oldest: Option<Timestamp>,
    bytes: Option<u64>,
}

impl AdminService {
    /// Fails with [`DetailedReason::DeletesRecords`] if `changes` would delete records, or if that cannot be ruled out.
    pub(super) async fn check_keeps_records(
        &self,
        name: &TopicName,
        changes: &TopicSettings,
    ) -> Result<(), Refusal> {
        let catalogue = self.view.catalogue_with(name).await?;
        let Some(topic) = catalogue.topics.get(name) else { return Ok(()) };
        let after = topic.settings.changed(changes, catalogue.protocol);
        // The controller explains what is wrong with invalid settings.
        if after.check_together(Some(&topic.settings), catalogue.protocol).is_err() {
            return Ok(());
        }
        let [before, after] = [&topic.settings, &after].map(|it| self.cleanup_of(it));
        if !after.is_stricter_than(before) {
            return Ok(());
        }
        let contents = self.contents(name, topic, after.bytes < before.bytes).await;
        check_no_losses(before, after, &contents, &format!("this deletes records of {name}"))
    }

    /// Like [`AdminService::check_keeps_records`], for a deleted topic that is to come back as `topic`.
    pub(super) async fn check_undelete_keeps_records(
        &self,
        name: &TopicName,
        topic: &Topic,
    ) -> Result<(), Refusal> {
        // A deleted topic does not grow, so only its age limit can have been passed meanwhile.
        let after = self.cleanup_of(&topic.settings);
        let before = Cleanup { age: Duration::MAX, ..after };
        if !after.is_stricter_than(before) {
            return Ok(());
        }
        let hidden_name = TopicName::of_deleted(topic.id);
        let until = Instant::now() + EXAMINATION_MAX;
        let mut oldest = BTreeMap::new();
        loop {
            let nodes = self.replica_extents(&hidden_name, topic).await.into_iter();
            let replicas = nodes.flat_map(|(_, replicas)| replicas.unwrap_or_default());
            oldest.extend(replicas.map(|it| (it.partition, it.oldest_ms.map(Timestamp))));
            if oldest.len() == topic.partitions.len() || Instant::now() >= until {
                break;
            }
            sleep(EXAMINATION_PAUSE).await;
        }
        let contents = (0..topic.partitions.len() as u32).filter_map(|it| match oldest.get(&it) {
            Some(None) => None,
            known => Some(Contents { oldest: known.copied().flatten(), bytes: None }),
        });
        let contents: Vec<_> = contents.collect();
        check_no_losses(before, after, &contents, &format!("records of {name} may expire at once"))
    }

    fn cleanup_of(&self, settings: &TopicSettings) -> Cleanup {
        let TopicDefaults { retention_age: age, retention_bytes: bytes, .. } = self.topic_defaults;
        let applies = settings.has_retention();
        Cleanup {
            age: settings
                .duration("retention_age")
                .or(age)
                .filter(|_| applies)
                .unwrap_or(Duration::MAX),
            bytes: settings
                .bytes("retention_bytes")
                .or(bytes)
                .filter(|_| applies)
                .unwrap_or(u64::MAX),
            uncompacted: (settings.for_replica(1, PROTOCOL).compaction())
                .map_or(Duration::MAX, |compaction| compaction.lag_min.unwrap_or_default()),
        }
    }

    /// Describes each partition that is not known to be empty.
    async fn contents(&self, name: &TopicName, topic: &Topic, with_sizes: bool) -> Vec<Contents> {
        let at = |partition| TopicPartition { topic: name.clone(), partition };
        let all = (0..topic.partitions.len() as u32).map(|partition| (at(partition), None));
        let extents = self.end_offsets.extents(all.collect()).await;
        let queries = (0..).zip(extents).filter_map(|(partition, extent)| {
            let extent = extent.filter(|it| it.is_led);
            let start = extent.and_then(|it| it.start);
            let is_empty = start.is_some() && start == extent.map(|it| it.end_for(false));
            (!is_empty).then(|| (at(partition), Some(start.unwrap_or(Offset(0)))))
        });
        let queries: Vec<_> = queries.collect();
        let dated = queries.chunks(TIMES_MAX).map(|chunk| self.end_offsets.extents(chunk.to_vec()));
        let dated = join_all(dated).await;
        // A node knows only the size of its own files, so that of a tiered partition stays unknown.
        let mut sizes = BTreeMap::<u32, Vec<u64>>::new();
        if with_sizes && !topic.settings.is_tiered() {
            let nodes = self.replica_extents(name, topic).await.into_iter();
            for replica in nodes.flat_map(|(_, replicas)| replicas.unwrap_or_default()) {
                sizes.entry(replica.partition).or_default().push(replica.bytes);
            }
        }
        let dated = queries.iter().zip(dated.into_iter().flatten());
        // A partition that has only a gap reports the requested offset as its end.
        let dated = dated.filter(|((_, start), extent)| {
            extent.is_none_or(|it| it.time.is_some() || Some(it.end_for(false)) != *start)
        });
        let contents = dated.map(|((at, _), extent)| {
            // A majority of the replicas includes one that has all committed records.
            let replicas = topic.partitions[at.partition as usize].replicas.len();
            let sizes = sizes.get(&at.partition).filter(|sizes| is_majority(sizes.len(), replicas));
            Contents {
                oldest: extent.and_then(|it| it.time),
                bytes: sizes.and_then(|it| it.iter().copied().max()),
            }
        });
        contents.collect()
    }
}

impl Cleanup {
    fn is_stricter_than(self, other: Self) -> bool {
        self.age < other.age || self.bytes < other.bytes || self.uncompacted < other.uncompacted
    }
}

/// Fails with [`DetailedReason::DeletesRecords`] if the change deletes records. `summary` begins the message.
fn check_no_losses(
    before: Cleanup,
    after: Cleanup,
    contents: &[Contents],
    summary: &str,
) -> Result<(), Refusal> {
    let losses = describe_losses(before, after, contents, SystemClock::new().wall());
    if losses.is_empty() {
        return Ok(());
    }
    Err(Refusal::failed_precondition(format!("{summary}: {}", losses.join("; ")))
        .with_detailed_reason(DetailedReason::DeletesRecords))
}

/// Returns a sentence for each way in which the change from `before` to `after` deletes records.
fn describe_losses(
    before: Cleanup,
    after: Cleanup,
    contents: &[Contents],
    now: Timestamp,
) -> Vec<String> {
    let mut losses = Vec::new();
    let mut add = |count: usize, what: String| match count {
        0 => {}
        1 => losses.push(format!("1 partition {what}")),
        _ => losses.push(format!("{count} partitions {what}")),
    };
    let mut unknown = 0;
    if after.age < before.age {
        let age_of = |time: Timestamp| {
            Duration::from_millis(now.0.saturating_sub(time.0).max(0).unsigned_abs())
        };
        let ages = contents.iter().filter_map(|it| it.oldest).map(age_of);
        let expired: Vec<_> = ages.filter(|age| age.saturating_add(SOON) > after.age).collect();
        let oldest = Duration::from_secs(expired.iter().max().map_or(0, Duration::as_secs) + 1);
        let [limit, oldest] = [after.age, oldest].map(format_duration);
        add(
            expired.len(),
            format!("would keep records for {limit}, and the oldest is {oldest} old"),
        );
        unknown = contents.iter().filter(|it| it.oldest.is_none()).count();
    }
    if after.bytes < before.bytes {
        let sizes = contents.iter().filter_map(|it| it.bytes);
        let large: Vec<_> = sizes.clone().filter(|bytes| *bytes > after.bytes).collect();
        let [limit, largest] =
            [after.bytes, large.iter().copied().max().unwrap_or(0)].map(format_size);
        add(large.len(), format!("would keep {limit}, and the largest has {largest}"));
        unknown = unknown.max(contents.len() - sizes.count());
    }
    if after.uncompacted < before.uncompacted {
        add(contents.len(), "would keep only the newest record of each key".into());
    }
    add(unknown, "could not be examined, and may lose records".into());
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    const UNLIMITED: Cleanup =
        Cleanup { age: Duration::MAX, bytes: u64::MAX, uncompacted: Duration::MAX };

    #[test]
    fn only_limits_that_the_records_exceed_are_reported() {
        let now = Timestamp(3 * DAY.as_millis() as i64);
        let known = [Contents { oldest: Some(Timestamp(0)), bytes: Some(2048) }];
        let losses = |after| describe_losses(UNLIMITED, after, &known, now);
        assert_eq!(
            losses(Cleanup { age: 7 * DAY, bytes: 4096, uncompacted: Duration::MAX }),
            [""; 0]
        );
        assert_eq!(
            losses(Cleanup { age: 2 * DAY, bytes: 1024, uncompacted: Duration::ZERO }).len(),
            3
        );
    }

    #[test]
    fn a_partition_without_a_leader_may_lose_records() {
        let after = Cleanup { age: 7 * DAY, ..UNLIMITED };
        let losses = describe_losses(UNLIMITED, after, &[Contents::default()], Timestamp(0));
        assert_eq!(losses, ["1 partition could not be examined, and may lose records"]);
    }
}
