//! Tracks topics that are being restored from a backup into the running cluster. Such a topic is hidden from clients
//! until its restore is complete. Each of its partitions goes through these states:
//!
//! ```text
//! Begin ──▶ no replica ──Fill──▶ one, joining ──its report──▶ member ──the planner──▶ a majority ──Finish──▶ visible
//! ```
//!
//! A partition gets its first replica only once a node has all of the partition's files. A replica that started earlier
//! would elect itself leader of an empty log.

use super::apply::not_now;
use super::catalogue::{
    Catalogue, INTERNAL, NodeState, Placement, Replica, ReplicaState, Topic, TopicSettings,
};
use super::command::{Outcome, Rejection, RejectionKind};
use super::hidden_settings::describes_cluster;
use super::tables::TABLE_PARTITIONS;
use duramen_model::{NodeId, Offset, ReplicaId, TERM_STEP, Term, TopicId, TopicName, is_majority};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The setting that hides a topic while it is being restored. Its value names the backup. Only a restore can set it.
pub const RESTORING: &str = "restoring";
const ORIGIN_BYTES_MAX: usize = 1024;
/// The maximum Raft term with which a restored partition may start. Terms serve as Kafka's 32-bit leader epochs, so
/// this limit leaves room for later elections.
pub(super) const TERM_MAX: u64 = i32::MAX as u64 - TERM_STEP;
/// The number of Raft terms skipped when a partition is restored a second time after losing its replicas, so that late
/// reports from the old replicas are ignored.
const TERMS_SKIPPED: u64 = 1000;

/// A step in restoring topics from a backup. Every step is safe to retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RestoreStep {
    /// Creates the topic without any replicas, and hides it from clients.
    Begin {
        name: TopicName,
        /// A human-readable description of the source backup and topic. An interrupted restore can be resumed only by a
        /// request with the same text.
        origin: String,
        partitions: u32,
        replication_factor: u32,
        /// The topic's settings from the backup.
        settings: TopicSettings,
        /// The initial Raft term of the topic's partitions, which is higher than all leader epochs in their records.
        term: Term,
    },
    /// Creates a partition's first replica, on a node that has all of the partition's files.
    Fill {
        topic: TopicId,
        partition: u32,
        node: NodeId,
        /// The partition's start offset. Earlier records were deleted.
        start: Offset,
    },
    /// Like [`RestoreStep::Fill`], but has no effect if the partition has been filled and lost since it had `term`. The
    /// node may have deleted its files in that case.
    FillAtTerm { topic: TopicId, partition: u32, node: NodeId, start: Offset, term: Term },
    /// Drops all replicas of the partitions that have no majority without `node`, which is down. The restore then sends
    /// their records to another node.
    Unfill { node: NodeId },
    /// Makes the restored topics visible to clients, all at once.
    Finish { topics: Vec<TopicId> },
}

impl TopicSettings {
    /// Returns the description of the backup from which the topic is being restored, or `None` for any other topic.
    pub fn restoring(&self) -> Option<&str> {
        self.0.get(RESTORING).map(String::as_str)
    }
}

impl Placement {
    /// Returns whether the restore has copied this partition's records to a node that is still in the cluster.
    pub fn is_filled(&self) -> bool {
        self.staying().next().is_some()
    }

    /// Returns whether a partition under restore has no majority without `node`.
    pub(super) fn depends_on(&self, node: NodeId) -> bool {
        let voters: Vec<_> = self.voters().collect();
        let others = voters.iter().filter(|voter| voter.node() != node).count();
        let is_founder = self.founders.iter().any(|founder| founder.node() == node);
        !is_majority(others, voters.len()) && (is_founder || others < voters.len())
    }
}

fn restore_abandoned() -> Rejection {
    let message = "the topic was deleted while it was being restored";
    Rejection::new(RejectionKind::NotFound, message)
}

impl Catalogue {
    /// Returns the topics that are hidden while they are being restored, each with the name of its backup.
    pub fn restoring(&self) -> impl Iterator<Item = (&TopicName, &Topic, &str)> {
        let topics = self.topics.restoring();
        topics.filter_map(|(name, topic)| Some((name, topic, topic.settings.restoring()?)))
    }

    /// Returns whether a majority of the partition's desired replicas have its records.
    pub fn is_replicated(&self, topic: &Topic, placement: &Placement) -> bool {
        let wanted = self.active_nodes().count().min(topic.replication_factor as usize);
        is_majority(placement.nodes_in(ReplicaState::Member).count(), wanted)
    }

    /// Returns whether a restored partition is replicated well enough to be shown to clients. It must have all its
    /// replicas, or else both a majority and a replica on every running node. A bare majority is not enough, because
    /// the next failure would make the partition unavailable.
    pub fn has_all_replicas(
        &self,
        topic: &Topic,
        placement: &Placement,
        alive: &BTreeSet<NodeId>,
    ) -> bool {
        let is_member =
            |node| placement.on(node).is_some_and(|it| it.state == ReplicaState::Member);
        let (members, others): (Vec<_>, Vec<_>) =
            self.active_nodes().map(|(node, _)| node).partition(|node| is_member(*node));
        let wanted = (members.len() + others.len()).min(topic.replication_factor as usize);
        let running = members.iter().filter(|node| alive.contains(node)).count();
        members.len() >= wanted
            || (is_majority(running, wanted) && !others.iter().any(|node| alive.contains(node)))
    }

    /// Checks that `name` is not the name of a topic that is being restored.
    ///
    /// # Errors
    /// Returns a rejection of the given `kind` if such a topic exists.
    pub fn check_not_restoring(
        &self,
        name: &TopicName,
        kind: RejectionKind,
    ) -> Result<(), Rejection> {
        let origin = self.topics.get(name).and_then(|topic| topic.settings.restoring());
        origin.map_or(Ok(()), |origin| Err(Rejection::new(kind, restoring_message(name, origin))))
    }

    pub(super) fn restore(&mut self, step: &RestoreStep) -> Result<Outcome, Rejection> {
        match step {
            RestoreStep::Begin { name, origin, partitions, replication_factor, settings, term } => {
                self.begin_restore(name, origin, *partitions, *replication_factor, settings, *term)
            }
            RestoreStep::Fill { topic, partition, node, start } => {
                self.fill(*topic, *partition, *node, *start, None)
            }
            RestoreStep::FillAtTerm { topic, partition, node, start, term } => {
                self.fill(*topic, *partition, *node, *start, Some(*term))
            }
            RestoreStep::Unfill { node } => {
                self.unfill_without(*node);
                Ok(())
            }
            RestoreStep::Finish { topics } => self.finish_restore(topics),
        }
        .map(|()| Outcome::Done)
    }

    fn begin_restore(
        &mut self,
        name: &TopicName,
        origin: &str,
        partitions: u32,
        replication_factor: u32,
        settings: &TopicSettings,
        term: Term,
    ) -> Result<(), Rejection> {
        if self.topics.get(name).is_some_and(|it| it.settings.restoring() == Some(origin)) {
            return Ok(());
        }
        self.check_not_restoring(name, RejectionKind::Exists)?;
        let is_text = !origin.chars().any(char::is_control);
        if !(1..=ORIGIN_BYTES_MAX).contains(&origin.len()) || !is_text || term.0 > TERM_MAX {
            return Err(Rejection::invalid("the origin or the term of the restore is not valid"));
        }
        if settings.0.contains_key(INTERNAL) {
            return Err(Rejection::invalid("only the node itself makes a topic internal"));
        }
        let mut settings = settings.clone();
        settings.0.retain(|key, _| !describes_cluster(key) && key != TABLE_PARTITIONS);
        let mut topic = self.new_topic(name, partitions, replication_factor, &settings)?;
        // Skip the adjustments that a new topic's settings get, so that restored settings keep their original meaning.
        topic.settings = settings.with_partitions(partitions);
        topic.settings.0.insert(RESTORING.into(), origin.into());
        topic.partitions = vec![Placement { term, ..Placement::default() }; partitions as usize];
        self.last_topic = topic.id.0;
        self.topics.insert(name.clone(), topic);
        Ok(())
    }

    fn fill(
        &mut self,
        topic: TopicId,
        partition: u32,
        node: NodeId,
        start: Offset,
        term: Option<Term>,
    ) -> Result<(), Rejection> {
        if self.nodes.get(&node).is_none_or(|known| known.state != NodeState::Active) {
            return Err(not_now(format!("{} accepts no replicas", self.node_name(node))));
        }
        let mut topic = self.topics.by_id_mut(topic).ok_or_else(restore_abandoned)?;
        let is_hidden = topic.settings.restoring().is_some();
        let placement =
            topic.partitions.get_mut(partition as usize).ok_or_else(restore_abandoned)?;
        let is_late = term.is_some_and(|term| term != placement.term);
        if !is_hidden || placement.is_filled() || is_late {
            return Ok(());
        }
        let exhausted = || not_now("the cluster has run out of ids");
        self.last_incarnation = self.last_incarnation.checked_add(1).ok_or_else(exhausted)?;
        let id = ReplicaId::new(node, self.last_incarnation);
        // The replica starts as `Joining`. It becomes a member when it reports its Raft group's membership, which
        // proves that it has started from the restored files.
        let replicas = vec![Replica { id, state: ReplicaState::Joining }];
        *placement = Placement { replicas, founders: vec![id], term: placement.term, start };
        Ok(())
    }

    /// Resets each partition under restore that would lose its majority without `node`. All replicas of such a
    /// partition are removed, so that the restore copies its records again.
    pub(super) fn unfill_without(&mut self, node: NodeId) {
        self.topics.update_all(|_, topic| {
            let is_hidden = topic.settings.restoring().is_some();
            for placement in
                topic.partitions.iter_mut().filter(|it| is_hidden && it.depends_on(node))
            {
                let term = Term(placement.term.0 + TERMS_SKIPPED);
                *placement = Placement { term, ..Placement::default() };
            }
        });
    }

    fn finish_restore(&mut self, topics: &[TopicId]) -> Result<(), Rejection> {
        if topics.iter().any(|id| self.topic_name(*id).is_none()) {
            return Err(restore_abandoned());
        }
        for (name, topic, _) in self.restoring().filter(|(_, it, _)| topics.contains(&it.id)) {
            let lacking = topic.partitions.iter().position(|it| !self.is_replicated(topic, it));
            if let Some(number) = lacking {
                return Err(not_now(format!("{name}/{number} does not have its replicas yet")));
            }
        }
        for id in topics {
            if let Some(mut topic) = self.topics.by_id_mut(*id) {
                topic.settings.0.remove(RESTORING);
            }
        }
        Ok(())
    }
}

/// Returns the message that tells a user that a topic is hidden while it is being restored.
pub fn restoring_message(name: &TopicName, origin: &str) -> String {
    format!(
        "the topic {name} is being restored ({origin}), and is hidden until it is complete: if \
         that command has exited, repeat it with these flags, or abandon the restore with `duramen \
         topic delete {name}`"
    )
}
