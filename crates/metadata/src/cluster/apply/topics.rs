//! Applies the commands that create and alter topics, and delete records.

use super::{ApplyResult, exists, ids_exhausted, not_found, not_now};
use crate::cluster::catalogue::{
    Catalogue, INTERNAL, Placement, Replica, ReplicaState, Topic, TopicSettings,
};
use crate::cluster::check::{self, INTERNAL_PARTITIONS_MAX, PARTITIONS_MAX};
use crate::cluster::command::{Outcome, Rejection};
use crate::cluster::internal_topics::QUEUE_SERVICE;
use duramen_model::released_texts::NO_TOPIC;
use duramen_model::{
    AUDIT_TOPIC, DetailedReason, FIRST_TOPIC, Feature, NodeId, Offset, ReplicaId, TopicId,
    TopicName, TopicNameError,
};
use std::collections::{BTreeMap, BTreeSet};

impl Catalogue {
    pub(super) fn create_topic(
        &mut self,
        name: &TopicName,
        partitions: u32,
        replication_factor: u32,
        settings: &TopicSettings,
        absent: &[NodeId],
    ) -> ApplyResult {
        let topic = self.new_topic(name, partitions, replication_factor, settings)?;
        let placed = self.place(&topic, partitions, absent)?;
        self.last_topic = topic.id.0;
        self.topics.insert(name.clone(), Topic { partitions: placed, ..topic });
        Ok(Outcome::Done)
    }

    /// Checks that the topic can be created, and returns it with the next topic id and without partitions.
    pub(in crate::cluster) fn new_topic(
        &self,
        name: &TopicName,
        partitions: u32,
        replication_factor: u32,
        settings: &TopicSettings,
    ) -> Result<Topic, Rejection> {
        if self.topics.contains_key(name) {
            return Err(exists(format!(
                "the topic {name} exists already: `duramen topic describe {name}` shows it"
            )));
        }
        if name.is_of_deleted() {
            return Err(Rejection::invalid(TopicNameError.to_string()));
        }
        check::check_replication_factor(replication_factor)?;
        check::check_topic_settings(settings, false, self.protocol)?;
        settings.check_together(None, self.protocol)?;
        let is_shared = match settings.0.get(INTERNAL) {
            Some(service) => service != QUEUE_SERVICE,
            None => name.as_str() == AUDIT_TOPIC && partitions == 1,
        };
        let has_reserve = is_shared && self.supports(Feature::InternalReserve);
        self.check_room_with(partitions, if has_reserve { INTERNAL_PARTITIONS_MAX } else { 0 })?;
        let id = TopicId(self.last_topic.checked_add(1).ok_or_else(ids_exhausted)?);
        Ok(Topic {
            id,
            replication_factor,
            settings: TopicSettings::default()
                .changed(settings, self.protocol)
                .with_partitions(partitions),
            partitions: Vec::new(),
            resized: None,
            deletion: None,
            undeleted_at: None,
        })
    }

    pub(in crate::cluster) fn alter_topic(
        &mut self,
        name: &TopicName,
        partitions: Option<u32>,
        replication_factor: Option<u32>,
        settings: &TopicSettings,
        absent: &[NodeId],
    ) -> ApplyResult {
        let Some(topic) = self.topics.get(name) else { return Err(unknown_topic(name)) };
        let has = topic.partitions.len() as u32;
        let wanted = partitions.unwrap_or(has);
        if wanted < has {
            return Err(Rejection::invalid(format!(
                "the topic {name} has {has} partitions, and partitions cannot be removed: give \
                 {has} or more"
            )));
        }
        if let Some(factor) = replication_factor {
            check::check_replication_factor(factor)?;
        }
        check::check_topic_settings(settings, true, self.protocol)?;
        let settings = topic.settings.changed(settings, self.protocol);
        settings.check_together(Some(&topic.settings), self.protocol)?;
        settings.check_table_partitions(has, wanted)?;
        let mut topic = Topic { settings, ..topic.clone() };
        topic.replication_factor = replication_factor.unwrap_or(topic.replication_factor);
        if wanted > has {
            self.check_room(wanted - has)?;
            let placed = self.place(&topic, wanted - has, absent)?;
            topic.partitions.extend(placed);
        }
        self.topics.insert(name.clone(), topic);
        if name.as_str() == FIRST_TOPIC {
            self.take_facts_from_settings();
        }
        Ok(Outcome::Done)
    }

    pub(super) fn delete_records_by_id(
        &mut self,
        name: &TopicName,
        id: TopicId,
        before: &BTreeMap<u32, Offset>,
    ) -> ApplyResult {
        if self.topics.get(name).is_some_and(|topic| topic.id != id) {
            return Err(not_found(format!(
                "the topic {name} was deleted and created again: no records were deleted"
            )));
        }
        self.delete_records(name, before)
    }

    pub(super) fn delete_records(
        &mut self,
        name: &TopicName,
        before: &BTreeMap<u32, Offset>,
    ) -> ApplyResult {
        let mut topic = self.topics.get_mut(name).ok_or_else(|| unknown_topic(name))?;
        if topic.settings.is_table() {
            return Err(not_now(format!(
                "{name} is a table, which keeps the newest record of every key: `duramen delete {name} KEY` deletes one"
            )));
        }
        let partitions = topic.partitions.len();
        if let Some((number, _)) = before.iter().find(|(number, _)| **number as usize >= partitions)
        {
            return Err(not_found(format!("the topic {name} has no partition {number}")));
        }
        for (number, start) in before {
            let placement = &mut topic.partitions[*number as usize];
            placement.start = placement.start.max(*start);
        }
        Ok(Outcome::Done)
    }

    /// Checks that the cluster has room for `more` additional partitions. The limit, `PARTITIONS_MAX`, applies to all
    /// topics together, because each partition has a small, permanent cost on every node.
    ///
    /// # Errors
    /// Fails if the limit would be exceeded, or if `more` is 0.
    pub fn check_room(&self, more: u32) -> Result<(), Rejection> {
        self.check_room_with(more, 0)
    }

    fn check_room_with(&self, more: u32, reserve: u32) -> Result<(), Rejection> {
        // Deleted topics are purged to make room.
        let has = (self.partition_count() - self.topics.deleted_partition_count()) as u32;
        if more == 0 {
            return Err(Rejection::invalid("a topic needs at least one partition"));
        }
        if more > (PARTITIONS_MAX + reserve).saturating_sub(has) {
            return Err(Rejection::invalid(format!(
                "{more} more partitions are too many: there are {has}, and at most \
                 {PARTITIONS_MAX} in all topics together; `duramen topic delete` makes room, and \
                 deletes that topic's records"
            )));
        }
        Ok(())
    }

    /// Chooses the nodes for the replicas of new partitions. All replicas of a partition are voters from the start,
    /// because there is no data to catch up on.
    fn place(
        &mut self,
        topic: &Topic,
        partitions: u32,
        absent: &[NodeId],
    ) -> Result<Vec<Placement>, Rejection> {
        let mut loads = self.topics.loads().clone();
        let needed = partitions.checked_mul(topic.replication_factor).ok_or_else(ids_exhausted)?;
        let last = self.last_incarnation;
        last.checked_add(needed).ok_or_else(ids_exhausted)?;
        let present: BTreeSet<_> =
            self.active_nodes().map(|(id, _)| id).filter(|id| !absent.contains(id)).collect();
        let all: BTreeSet<_> = self.active_nodes().map(|(id, _)| id).collect();
        let nodes = if present.is_empty() { &all } else { &present };
        if nodes.is_empty() {
            return Err(not_now("no node accepts replicas: all of them are leaving"));
        }
        let mut placed = Vec::new();
        for _ in 0..partitions {
            let mut placement = Placement::default();
            while (placement.replicas.len() as u32) < topic.replication_factor {
                let is_first = placement.replicas.is_empty();
                let Some(node) = loads.choose(self, &placement, nodes, is_first) else { break };
                self.last_incarnation += 1;
                let id = ReplicaId::new(node, self.last_incarnation);
                placement.replicas.push(Replica { id, state: ReplicaState::Member });
                loads.add(node, is_first);
            }
            placement.founders = placement.wanted();
            placed.push(placement);
        }
        Ok(placed)
    }
}

pub(in crate::cluster) fn unknown_topic(name: &TopicName) -> Rejection {
    Rejection::unknown(
        DetailedReason::UnknownTopic,
        format!(
            "{NO_TOPIC} {name}: `duramen topic list` shows all, `duramen topic create {name}` \
         makes it"
        ),
    )
}
