//! Deletes topics, keeps them for the cluster's grace period, and brings them back.
//!
//! ```text
//! live ──delete──▶ deleted ──the period ends, room is needed, or a client asks──▶ purged
//!   ▲                 │
//!   └────undelete─────┘
//! ```
//!
//! A deleted topic keeps its id and its replicas, under a name that no client can spell ([`TopicName::of_deleted`]). So
//! its replicas still move and store transactions' markers, while its name is free for a new topic.

use super::apply::{exists, not_found, not_now, unknown_topic};
use super::catalogue::{Catalogue, NodeState, Placement, Topic, TopicSettings};
use super::check::PARTITIONS_MAX;
use super::command::{Outcome, Rejection, RejectionKind};
use duramen_model::{AUDIT_TOPIC, FIRST_TOPIC, NodeId, Timestamp, TopicId, TopicName, is_majority};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// The longest grace period.
const DELETION_GRACE_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// The number of early purges that the catalogue remembers.
const EARLY_PURGES_MAX: usize = 100;

/// What the catalogue knows about deletions, besides the deleted topics themselves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deletions {
    /// The time for which a topic that is deleted now is kept. Without one, it is purged at once.
    pub grace_ms: Option<NonZeroU64>,
    /// How often a topic has changed its name, by being deleted or undeleted.
    pub renames: u64,
    /// The most recent purges before the end of a grace period that no client asked for, oldest first.
    pub early_purges: VecDeque<EarlyPurge>,
}

/// The deletion of a topic that can still be undeleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    /// Identifies this deletion, and orders it among the others.
    pub number: u64,
    /// The name that the topic had.
    pub name: TopicName,
    pub deleted_at: Timestamp,
    pub purge_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlyPurge {
    pub topic: TopicId,
    pub deletion: Deletion,
    pub cause: PurgeCause,
}

/// Why the controller purges a deleted topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeCause {
    GraceEnded,
    DiskNearlyFull(NodeId),
    PartitionLimit,
    NodeRemoved(NodeId),
}

impl Catalogue {
    /// Returns the topics that can be undeleted, in the order of their deletions.
    pub fn deleted_topics(&self) -> impl DoubleEndedIterator<Item = (&Topic, &Deletion)> {
        self.topics.deleted().filter_map(|topic| Some((topic, topic.deletion.as_ref()?)))
    }

    /// Returns whether a topic is gone for good. That never changes, so a stale catalogue's yes holds too.
    pub fn is_purged(&self, topic: TopicId) -> bool {
        topic.0 <= self.last_topic && self.topics.by_id(topic).is_none()
    }

    /// Returns the cause as a clause, such as "its grace period ended".
    pub fn describe_purge_cause(&self, cause: PurgeCause) -> String {
        match cause {
            PurgeCause::GraceEnded => "its grace period ended".into(),
            PurgeCause::DiskNearlyFull(node) => {
                format!("the disk of {} was nearly full", self.node_name(node))
            }
            PurgeCause::PartitionLimit => {
                format!("the cluster reached its limit of {PARTITIONS_MAX} partitions")
            }
            PurgeCause::NodeRemoved(node) => {
                format!("it had no majority without {}, which was removed", self.node_name(node))
            }
        }
    }

    pub(super) fn set_deletion_grace(&mut self, ms: Option<NonZeroU64>) -> Result<(), Rejection> {
        if ms.is_some_and(|ms| u128::from(ms.get()) > DELETION_GRACE_MAX.as_millis()) {
            return Err(Rejection::invalid("the grace period is too long: give at most 365d"));
        }
        Arc::make_mut(&mut self.deletions).grace_ms = ms;
        Ok(())
    }

    /// Removes a topic for good, whatever the grace period is.
    pub(super) fn purge_by_name(&mut self, name: &TopicName) -> Result<Outcome, Rejection> {
        check_deletable(name)?;
        self.topics.remove(name).then_some(Outcome::Done).ok_or_else(|| unknown_topic(name))
    }

    pub(super) fn delete_topic(
        &mut self,
        name: &TopicName,
        id: TopicId,
        now: Timestamp,
    ) -> Result<Outcome, Rejection> {
        check_deletable(name)?;
        let topic = self.topics.get(name).ok_or_else(|| unknown_topic(name))?;
        if topic.id != id {
            return Err(not_now(format!(
                "the topic {name} was deleted and created again: repeat the request to delete the \
                 new topic"
            )));
        }
        let grace_ms = self.deletions.grace_ms.filter(|_| self.can_be_kept(name, topic));
        let Some(grace_ms) = grace_ms else { return self.purge_by_name(name) };
        let mut topic = topic.clone();
        topic.deletion = Some(Deletion {
            number: self.count_rename(),
            name: name.clone(),
            deleted_at: now,
            purge_at: Timestamp(now.0.saturating_add_unsigned(grace_ms.get())),
        });
        self.topics.remove(name);
        self.topics.insert(TopicName::of_deleted(id), topic);
        Ok(Outcome::Done)
    }

    /// Returns whether a deleted topic would be of any use. Deleting is also the way to give up a restore or a recovery.
    fn can_be_kept(&self, name: &TopicName, topic: &Topic) -> bool {
        let mut recovering = self.recoveries.unfinished().filter_map(|(it, _)| it.partition());
        name.as_str() != AUDIT_TOPIC
            && topic.internal().is_none()
            && topic.settings.restoring().is_none()
            && !recovering.any(|(id, _)| id == topic.id)
            && topic.partitions.iter().all(|placement| self.keeps_majority(placement))
    }

    fn keeps_majority(&self, placement: &Placement) -> bool {
        let remain = |node| self.node_state(node) != NodeState::Removed;
        let remaining = placement.voters().filter(|voter| remain(voter.node())).count();
        is_majority(remaining, placement.voters().count())
    }

    /// Removes the topic `id` for good, if it has this name, or had it when it was deleted.
    pub(super) fn purge_topic(
        &mut self,
        name: &TopicName,
        id: TopicId,
    ) -> Result<Outcome, Rejection> {
        let found = self.topics.by_id(id).filter(|(current, topic)| {
            topic.deletion.as_ref().map_or(*current, |deletion| &deletion.name) == name
        });
        let current = found.ok_or_else(|| unknown_topic(name))?.0.clone();
        self.purge_by_name(&current)
    }

    /// Purges the topic of a deletion. Nothing happens if the topic has been undeleted or purged since.
    pub(super) fn purge_deleted(&mut self, number: u64, cause: PurgeCause) {
        let Some(topic) = self.topics.by_deletion(number) else { return };
        let deletion = topic.deletion.clone();
        let topic = topic.id;
        self.topics.remove(&TopicName::of_deleted(topic));
        if let Some(deletion) = deletion.filter(|_| cause != PurgeCause::GraceEnded) {
            let purges = &mut Arc::make_mut(&mut self.deletions).early_purges;
            purges.push_back(EarlyPurge { topic, deletion, cause });
            purges.drain(..purges.len().saturating_sub(EARLY_PURGES_MAX));
        }
    }

    /// Purges the oldest deleted topics while the cluster has too many partitions.
    pub(super) fn purge_beyond_partition_limit(&mut self) {
        while self.partition_count() > PARTITIONS_MAX as usize {
            let oldest = self.deleted_topics().next().map(|(_, deletion)| deletion.number);
            let Some(number) = oldest else { return };
            self.purge_deleted(number, PurgeCause::PartitionLimit);
        }
    }

    /// Purges the deleted topics that cannot work after the removal of `node`, so that they hold up nothing.
    pub(super) fn purge_lost_with(&mut self, node: NodeId) {
        let lost = self
            .deleted_topics()
            .filter(|(topic, _)| !topic.partitions.iter().all(|it| self.keeps_majority(it)));
        for number in lost.map(|(_, deletion)| deletion.number).collect::<Vec<_>>() {
            self.purge_deleted(number, PurgeCause::NodeRemoved(node));
        }
    }

    /// Returns the deleted topic `id` as it would be after an undelete, if its name was `name`.
    pub(super) fn undeleted(
        &self,
        name: &TopicName,
        id: TopicId,
        retention_age: Option<&str>,
    ) -> Option<(&Topic, TopicSettings)> {
        let (_, topic) = self.topics.by_id(id)?;
        topic.deletion.as_ref().filter(|deletion| deletion.name == *name)?;
        Some((topic, topic.settings.changed(&retention_change(retention_age), self.protocol)))
    }

    pub(super) fn undelete_topic(
        &mut self,
        name: &TopicName,
        id: TopicId,
        to: &TopicName,
        retention_age: Option<&str>,
        now: Timestamp,
    ) -> Result<Outcome, Rejection> {
        if self.topic_name(id) == Some(to) {
            return Ok(Outcome::Done);
        }
        let Some((topic, settings)) = self.undeleted(name, id, retention_age) else {
            return Err(not_found(format!(
                "the topic {name} has been purged or undeleted meanwhile: `duramen topic list \
                 --deleted` shows what can be undeleted"
            )));
        };
        if to.is_of_deleted() || to.as_str() == AUDIT_TOPIC {
            return Err(Rejection::invalid(format!("{to} is the nodes' own name: choose another")));
        }
        self.check_not_restoring(to, RejectionKind::Exists)?;
        if self.topics.contains_key(to) {
            return Err(exists(format!(
                "another topic has the name {to}: choose a free one with --as, which restores no \
                 committed offsets; or, if that topic can go, delete it, and repeat this with --id {}",
                id.0
            )));
        }
        super::check::check_topic_settings(&retention_change(retention_age), true, self.protocol)?;
        settings.check_together(Some(&topic.settings), self.protocol)?;
        let topic = Topic { settings, deletion: None, undeleted_at: Some(now), ..topic.clone() };
        self.count_rename();
        self.topics.remove(&TopicName::of_deleted(id));
        self.topics.insert(to.clone(), topic);
        Ok(Outcome::Done)
    }

    fn count_rename(&mut self) -> u64 {
        let deletions = Arc::make_mut(&mut self.deletions);
        deletions.renames += 1;
        deletions.renames
    }
}

/// Returns the change of settings that an undelete makes.
fn retention_change(retention_age: Option<&str>) -> TopicSettings {
    let changes = retention_age.map(|age| ("retention_age".to_owned(), age.to_owned()));
    TopicSettings(changes.into_iter().collect())
}

fn check_deletable(name: &TopicName) -> Result<(), Rejection> {
    if name.as_str() != FIRST_TOPIC {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "the topic {FIRST_TOPIC} is the one that log.v1 serves: it cannot be deleted"
    )))
}
