//! Applies commands to the catalogue, with the same result on every node. Retrying a command is harmless, which matters
//! because the caller may not know whether it was applied.

mod explicit_assignment;
mod nodes;
mod replicas;
mod topics;

pub(super) use replicas::placement_mut;
pub(super) use topics::unknown_topic;

use super::catalogue::{Catalogue, Replica};
use super::check::{INTERNAL_PARTITIONS_MAX, NODES_MAX, PARTITIONS_MAX};
use super::command::{Command, Outcome, Rejection, RejectionKind};
use duramen_model::{NodeId, ReplicaId, TopicName};
use std::collections::BTreeSet;
use std::sync::Arc;

type ApplyResult = Result<Outcome, Rejection>;

pub(super) fn not_found(message: impl Into<String>) -> Rejection {
    Rejection::new(RejectionKind::NotFound, message)
}

pub(super) fn not_now(message: impl Into<String>) -> Rejection {
    Rejection::new(RejectionKind::NotNow, message)
}

fn foreign(message: impl Into<String>) -> Rejection {
    Rejection::new(RejectionKind::Foreign, message)
}

pub(super) fn exists(message: impl Into<String>) -> Rejection {
    Rejection::new(RejectionKind::Exists, message)
}

pub(super) fn ids_exhausted() -> Rejection {
    not_now("the cluster has run out of ids")
}

impl Catalogue {
    /// Applies a command.
    ///
    /// # Errors
    /// Returns a [`Rejection`] and leaves the catalogue unchanged.
    pub fn apply(&mut self, command: &Command) -> ApplyResult {
        self.apply_avoiding(command, &[])
    }

    /// Applies a command like [`Catalogue::apply`], but avoids the unreachable nodes in `absent` when it places new
    /// replicas. Those nodes get a replica only if no other node can take it.
    ///
    /// # Errors
    /// Returns a [`Rejection`] and leaves the catalogue unchanged.
    pub fn apply_avoiding(&mut self, command: &Command, absent: &[NodeId]) -> ApplyResult {
        if let Command::Found { cluster_id, node } = command {
            return self.found_cluster(cluster_id, node);
        }
        if !self.is_founded() {
            return Err(not_now(
                "there is no cluster yet: its first node is still bootstrapping it",
            ));
        }
        self.check_protocol(command)?;
        self.check_no_restoring_topic(command)?;
        self.check_limits(command)?;
        let partitions_before = self.partition_count();
        let outcome = self.apply_checked(command, absent)?;
        if self.partition_count() > partitions_before {
            self.purge_beyond_partition_limit();
        }
        Ok(outcome)
    }

    fn apply_checked(&mut self, command: &Command, absent: &[NodeId]) -> ApplyResult {
        match command {
            Command::Found { .. } => unreachable!("the caller has applied it"),
            Command::Register(node) => self.register(node),
            Command::CreateTopic { name, partitions, replication_factor, settings } => {
                self.create_topic(name, *partitions, *replication_factor, settings, absent)
            }
            Command::AlterTopic { name, partitions, replication_factor, settings } => {
                self.alter_topic(name, *partitions, *replication_factor, settings, absent)
            }
            Command::CreateTopicOn { name, nodes, settings } => {
                self.create_topic_on(name, nodes, settings, absent)
            }
            Command::AddPartitionsOn { name, partitions, nodes } => {
                self.add_partitions_on(name, *partitions, nodes, absent)
            }
            Command::DeleteTopic { name } => self.purge_by_name(name),
            Command::DeleteTopicById { name, id, at } => self.delete_topic(name, *id, *at),
            Command::PurgeTopic { name, id } => self.purge_topic(name, *id),
            Command::PurgeDeleted { number, cause } => {
                self.purge_deleted(*number, *cause);
                Ok(Outcome::Done)
            }
            Command::UndeleteTopic { name, id, to, retention_age, at } => {
                self.undelete_topic(name, *id, to, retention_age.as_deref(), *at)
            }
            Command::DeleteRecords { name, before } => self.delete_records(name, before),
            Command::DeleteRecordsById { name, id, before } => {
                self.delete_records_by_id(name, *id, before)
            }
            Command::ResizeNamespace { name, shards } => {
                self.resize_namespace(name, *shards, absent)
            }
            Command::RetireShard { topic, shard, generation } => {
                Ok(self.retire_shard(*topic, *shard, *generation))
            }
            Command::AddReplica { group, node } => self.add_replica(*group, *node),
            Command::DropReplica { group, replica } => self.drop_replica(*group, *replica),
            Command::PreferLeader { group, replica } => self.prefer_leader(*group, *replica),
            Command::GroupIs { group, term, voters, learners } => {
                self.apply_group_report(*group, *term, voters, learners)
            }
            Command::GroupsAre { groups } => self.apply_group_reports(groups),
            Command::Leave { node } => self.leave(*node),
            Command::Remove { node } => self.remove(*node),
            Command::RaiseProtocol { protocol } => self.raise_protocol(*protocol),
            Command::Restore(step) => self.restore(step),
            Command::Access(change) => {
                Arc::make_mut(&mut self.access).apply(change, self.protocol).map(|()| Outcome::Done)
            }
        }
    }

    /// Rejects commands that would change a topic while it is being restored. Such a topic can only be deleted.
    fn check_no_restoring_topic(&self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::CreateTopic { name, .. } | Command::CreateTopicOn { name, .. } => {
                self.check_not_restoring(name, RejectionKind::Exists)
            }
            Command::AlterTopic { name, .. }
            | Command::AddPartitionsOn { name, .. }
            | Command::DeleteRecords { name, .. }
            | Command::DeleteRecordsById { name, .. } => {
                self.check_not_restoring(name, RejectionKind::NotNow)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the cluster's protocol version supports this command, so that all nodes understand it. The check
    /// runs both before the command is proposed and when it is applied.
    ///
    /// # Errors
    /// Fails if the command needs a newer protocol version than the cluster has.
    pub fn check_protocol(&self, command: &Command) -> Result<(), Rejection> {
        if command.since() <= self.protocol {
            return Ok(());
        }
        Err(not_now(
            "not possible before the upgrade is finished: upgrade all nodes, then run `duramen \
             cluster finish-upgrade`",
        ))
    }

    /// Returns a description of the first broken invariant in this catalogue, if there is one.
    pub fn fault(&self) -> Option<String> {
        if self.nodes.keys().any(|id| id.0 == 0) || self.nodes.len() > NODES_MAX {
            return Some("the node ids are invalid".into());
        }
        if let Err(error) = self.access.policy.check() {
            return Some(error.to_string());
        }
        if !self.users.are_valid() || !self.quotas.are_valid() {
            return Some("the users are invalid".into());
        }
        if self.limits.iter().any(|(prefix, limits)| limits.check(prefix).is_err()) {
            return Some("the limits are invalid".into());
        }
        let mut topics = BTreeSet::new();
        let mut replicas = BTreeSet::new();
        for (name, topic) in &self.topics {
            let hidden_name = topic.deletion.as_ref().map(|_| TopicName::of_deleted(topic.id));
            if hidden_name.map_or(name.is_of_deleted(), |hidden| hidden != *name) {
                return Some(format!("the name of topic {} is invalid", topic.id.0));
            }
            if topic.id.0 == 0 || topic.id.0 > self.last_topic || !topics.insert(topic.id) {
                return Some(format!("the topic id {} is invalid", topic.id.0));
            }
            if topic.resized.is_some_and(|shards| !shards.fits(topic.partitions.len())) {
                return Some(format!("the shards of topic {} are invalid", topic.id.0));
            }
            for placement in &topic.partitions {
                let mut nodes = BTreeSet::new();
                for Replica { id, .. } in &placement.replicas {
                    let is_possible = ReplicaId::from_raw(id.raw()).is_some()
                        && id.incarnation() <= self.last_incarnation
                        && self.nodes.contains_key(&id.node())
                        && nodes.insert(id.node())
                        && replicas.insert(*id);
                    if !is_possible {
                        return Some(format!("the replica {id} is invalid"));
                    }
                }
            }
        }
        let total = self.partition_count();
        (total > (PARTITIONS_MAX + INTERNAL_PARTITIONS_MAX) as usize)
            .then(|| format!("{total} partitions are too many"))
    }
}
