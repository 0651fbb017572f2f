//! Limits on the topics whose names have a given prefix, so that teams can share a cluster.
//!
//! A limit judges commands, never existing topics. A topic that exceeds a newer limit stays as it is, and accepts every
//! change that does not exceed that limit further.

use super::catalogue::{Catalogue, INTERNAL, Topic, TopicSettings};
use super::check::{self, is_unlimited};
use super::command::{Command, Rejection, RejectionKind};
use super::internal_topics::QUEUE_SERVICE;
use duramen_model::{AUDIT_TOPIC, DetailedReason, TopicName, format_duration, format_size};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of prefixes with limits. All limits must fit into one record of the controller's log.
pub const PREFIXES_MAX: usize = 2_000;

/// The limits of one prefix. They also count and protect the namespaces of the work queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicLimits {
    pub topics_max: Option<u32>,
    /// The maximum number of partitions of all these topics together.
    pub partitions_max: Option<u32>,
    pub replication_factor_min: Option<u32>,
    pub retention_ms_max: Option<u64>,
    /// The maximum `retention_bytes`, which applies to each partition.
    pub retention_bytes_max: Option<u64>,
    pub deletion_protection: bool,
}

/// The limits by prefix. The empty prefix covers all topics. Every prefix that a name has applies to it.
pub type LimitsByPrefix = BTreeMap<String, TopicLimits>;

/// What the limits of a prefix count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PrefixUsage {
    pub topics: u32,
    pub partitions: u32,
}

/// The properties of a topic that limits judge.
#[derive(Debug, Clone, Copy)]
struct Shape {
    partitions: u32,
    replication_factor: u32,
    /// The maximum stands for no limit.
    retention_ms: u64,
    retention_bytes: u64,
}

impl Shape {
    /// The shape before a topic is created, which is within all limits.
    const NONE: Self =
        Self { partitions: 0, replication_factor: u32::MAX, retention_ms: 0, retention_bytes: 0 };

    fn new(partitions: u32, replication_factor: u32, settings: &TopicSettings) -> Self {
        // The nodes choose a namespace's replicas, and remove its records.
        if settings.0.contains_key(INTERNAL) {
            return Self { partitions, ..Self::NONE };
        }
        // The size of a topic that is only compacted depends on its keys.
        if settings.asks_compaction() && !settings.has_retention() {
            return Self { partitions, replication_factor, ..Self::NONE };
        }
        let applies = |key: &str| {
            settings.has_retention() && settings.0.get(key).is_some_and(|it| !is_unlimited(key, it))
        };
        let age = settings.duration("retention_age").filter(|_| applies("retention_age"));
        let bytes = settings.bytes("retention_bytes").filter(|_| applies("retention_bytes"));
        Self {
            partitions,
            replication_factor,
            retention_ms: age.map_or(u64::MAX, |age| age.as_millis() as u64),
            retention_bytes: bytes.unwrap_or(u64::MAX),
        }
    }

    fn of(topic: &Topic) -> Self {
        Self::new(topic.partitions.len() as u32, topic.replication_factor, &topic.settings)
    }
}

impl TopicSettings {
    /// Returns whether a topic with this name and these settings belongs to the nodes, and not to any team.
    pub fn belong_to_nodes(&self, name: &TopicName) -> bool {
        name.as_str() == AUDIT_TOPIC || self.0.get(INTERNAL).is_some_and(|it| it != QUEUE_SERVICE)
    }
}

impl TopicLimits {
    /// Checks the limits and their prefix.
    ///
    /// # Errors
    /// Fails if no topic's name can have the prefix, if no limit is set, or if no topic could meet one.
    pub fn check(&self, prefix: &str) -> Result<(), Rejection> {
        Self::check_prefix(prefix)?;
        if *self == Self::default() {
            return Err(Rejection::invalid("no limit is given: set at least one"));
        }
        if self.retention_ms_max == Some(0) || self.retention_bytes_max == Some(0) {
            return Err(Rejection::invalid("a maximum retention must be above zero"));
        }
        self.replication_factor_min.map_or(Ok(()), check::check_replication_factor)
    }

    /// Checks that a topic's name can have this prefix.
    ///
    /// # Errors
    /// Fails if the prefix is too long, or has other characters than a name.
    pub fn check_prefix(prefix: &str) -> Result<(), Rejection> {
        // Some prefixes, such as a single dot, are not valid names by themselves.
        let name = TopicName::new(prefix).or_else(|_| TopicName::new(&format!("{prefix}x")));
        name.map(drop).map_err(|error| Rejection::invalid(error.to_string()))
    }

    /// Returns the limit that a change of one topic's replication factor or retention would break.
    fn broken_by(&self, before: Shape, after: Shape) -> Option<String> {
        let exceeded =
            |max: Option<u64>, before: u64, after: u64| max.filter(|max| after > before.max(*max));
        if let Some(min) = self.replication_factor_min
            && after.replication_factor < min.min(before.replication_factor)
        {
            return Some(format!("need at least {min} replicas: ask for {min} or more"));
        }
        if let Some(max) = exceeded(self.retention_ms_max, before.retention_ms, after.retention_ms)
        {
            return Some(format!(
                "may keep records for at most {}: set the topic's own retention_age (in Kafka, \
                 retention.ms={max} or less)",
                format_duration(Duration::from_millis(max))
            ));
        }
        let max =
            exceeded(self.retention_bytes_max, before.retention_bytes, after.retention_bytes)?;
        Some(format!(
            "may keep at most {} in a partition: set the topic's own retention_bytes (in Kafka, \
             retention.bytes={max} or less)",
            format_size(max)
        ))
    }

    /// Returns the limit that `more` would break.
    fn exceeded_by(&self, usage: PrefixUsage, more: PrefixUsage) -> Option<String> {
        let counts = [
            ("topics", self.topics_max, usage.topics, more.topics),
            ("partitions", self.partitions_max, usage.partitions, more.partitions),
        ];
        counts.into_iter().find_map(|(what, max, has, more)| {
            let max = max.filter(|max| more > max.saturating_sub(has))?;
            Some(format!(
                "are limited to {max} {what}; they have {has}, and this adds {more}: delete a topic, \
                 or have an administrator raise the limit with `duramen limit set`"
            ))
        })
    }
}

impl Catalogue {
    /// Counts the topics and namespaces whose names have this prefix.
    pub fn usage_of(&self, prefix: &str) -> PrefixUsage {
        let topics = self.topics.with_prefix(prefix);
        let counted = topics.filter(|(name, topic)| {
            topic.deletion.is_none() && !topic.settings.belong_to_nodes(name)
        });
        counted.fold(PrefixUsage::default(), |sum, (_, topic)| PrefixUsage {
            topics: sum.topics + 1,
            partitions: sum.partitions + topic.partitions.len() as u32,
        })
    }

    /// Checks a command against the limits of its topic. Restores are exempt, because they bring back what existed.
    ///
    /// # Errors
    /// Returns a rejection that names the prefix and the limit.
    pub fn check_limits(&self, command: &Command) -> Result<(), Rejection> {
        if self.limits.is_empty() {
            return Ok(());
        }
        match command {
            Command::CreateTopic { name, partitions, replication_factor, settings } => {
                self.check_creation(name, *partitions, *replication_factor, settings)
            }
            Command::CreateTopicOn { name, nodes, settings } => {
                let factor = nodes.first().map_or(0, Vec::len) as u32;
                self.check_creation(name, nodes.len() as u32, factor, settings)
            }
            Command::AlterTopic { name, partitions, replication_factor, settings } => self
                .check_alteration(name, |topic| {
                    Shape::new(
                        partitions.unwrap_or(0),
                        replication_factor.unwrap_or(topic.replication_factor),
                        &topic.settings.changed(settings, self.protocol),
                    )
                }),
            Command::AddPartitionsOn { name, partitions, .. }
            | Command::ResizeNamespace { name, shards: partitions } => {
                self.check_alteration(name, |topic| Shape {
                    partitions: *partitions,
                    ..Shape::of(topic)
                })
            }
            Command::DeleteTopic { name } | Command::DeleteTopicById { name, .. } => {
                let topic = self.topics.get(name);
                self.check_deletion(name, topic)
            }
            Command::PurgeTopic { name, id } => {
                self.check_deletion(name, self.topics.by_id(*id).map(|(_, topic)| topic))
            }
            Command::UndeleteTopic { name, id, to, retention_age, .. } => {
                let undeleted = self.undeleted(name, *id, retention_age.as_deref());
                let Some((topic, settings)) = undeleted.filter(|_| !self.topics.contains_key(to))
                else {
                    return Ok(());
                };
                // Otherwise whoever may read a protected topic could move it away, and purge it there.
                if self.check_deletion(to, Some(topic)).is_ok() {
                    self.check_deletion(name, Some(topic))?;
                }
                // Under its own name, the topic need not meet limits that it did not meet before.
                let before = if to == name { Shape::of(topic) } else { Shape::NONE };
                let after = Shape::of(&Topic { settings, ..topic.clone() });
                self.check_change(to, Shape { partitions: 0, ..before }, after)
            }
            _ => Ok(()),
        }
    }

    /// Checks that a move may leave a partition of this topic with only so many replicas.
    pub(super) fn check_replica_limit(
        &self,
        name: &TopicName,
        count: u32,
    ) -> Result<(), Rejection> {
        self.check_alteration(name, |topic| {
            Shape::new(topic.partitions.len() as u32, count, &topic.settings)
        })
    }

    fn check_creation(
        &self,
        name: &TopicName,
        partitions: u32,
        replication_factor: u32,
        settings: &TopicSettings,
    ) -> Result<(), Rejection> {
        // Clients rely on being told that a topic exists, also when their prefix is full.
        if self.topics.contains_key(name) || settings.belong_to_nodes(name) {
            return Ok(());
        }
        self.check_change(name, Shape::NONE, Shape::new(partitions, replication_factor, settings))
    }

    fn check_alteration(
        &self,
        name: &TopicName,
        after: impl FnOnce(&Topic) -> Shape,
    ) -> Result<(), Rejection> {
        let topic = self.topics.get(name).filter(|topic| !topic.settings.belong_to_nodes(name));
        topic.map_or(Ok(()), |topic| self.check_change(name, Shape::of(topic), after(topic)))
    }

    fn check_change(&self, name: &TopicName, before: Shape, after: Shape) -> Result<(), Rejection> {
        let more = PrefixUsage {
            topics: u32::from(before.partitions == 0),
            partitions: after.partitions.saturating_sub(before.partitions),
        };
        self.check_each_prefix(name, |prefix, limits| {
            let is_counted =
                more.partitions > 0 && limits.topics_max.or(limits.partitions_max).is_some();
            let exceeded =
                || is_counted.then(|| limits.exceeded_by(self.usage_of(prefix), more))?;
            limits.broken_by(before, after).or_else(exceeded)
        })
    }

    fn check_deletion(&self, name: &TopicName, topic: Option<&Topic>) -> Result<(), Rejection> {
        // Deleting a topic under restore only abandons the restore.
        let is_protectable = topic.is_some_and(|it| it.settings.restoring().is_none());
        self.check_each_prefix(name, |prefix, limits| {
            (is_protectable && limits.deletion_protection).then(|| {
                format!(
                    "are protected against deletion: an administrator can change that with `duramen \
                     limit set '{prefix}*' --deletion-protection false`"
                )
            })
        })
    }

    /// Fails with the first violation that `violation` finds among the prefixes of `name`.
    fn check_each_prefix(
        &self,
        name: &TopicName,
        violation: impl Fn(&str, &TopicLimits) -> Option<String>,
    ) -> Result<(), Rejection> {
        let mut prefixes = (0..=name.as_str().len()).filter_map(|len| name.as_str().get(..len));
        let found = prefixes.find_map(|it| Some((it, violation(it, self.limits.get(it)?)?)));
        let Some((prefix, violation)) = found else { return Ok(()) };
        Err(Rejection {
            kind: RejectionKind::NotNow,
            message: format!("{name} is among the topics {prefix}*, which {violation}"),
            detailed_reason: Some(DetailedReason::PrefixLimit),
        })
    }

    /// Replaces or removes the limits of a prefix, and returns whether they changed.
    pub(super) fn set_limits(
        &mut self,
        prefix: &str,
        limits: Option<TopicLimits>,
    ) -> Result<bool, Rejection> {
        let before = self.limits.get(prefix).copied();
        let all = std::sync::Arc::make_mut(&mut self.limits);
        match limits {
            None if before.is_none() => {
                let message = format!("the prefix {prefix}* has no limits");
                return Err(Rejection::unknown(DetailedReason::UnknownLimit, message));
            }
            None => all.remove(prefix),
            Some(_) if before.is_none() && all.len() >= PREFIXES_MAX => {
                let message =
                    format!("at most {PREFIXES_MAX} prefixes can have limits: delete one first");
                return Err(Rejection::new(RejectionKind::NotNow, message));
            }
            Some(limits) => {
                limits.check(prefix)?;
                all.insert(prefix.into(), limits)
            }
        };
        Ok(before != limits)
    }
}
