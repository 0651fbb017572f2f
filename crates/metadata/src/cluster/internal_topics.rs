//! The replication factors of the topics that the nodes create for themselves.
//!
//! The placement planner raises the replication factor of the topics that all applications share, so that they survive
//! as many failures as any user topic. Otherwise, a topic with five replicas could survive the loss of two nodes while
//! its consumer groups, stored on three replicas, became unavailable. This logic is kept out of [`Catalogue::apply`],
//! whose results must never change.

use super::catalogue::{Catalogue, Topic, TopicSettings};
use super::check::REPLICATION_MAX;
use super::command::{Command, Rejection};
use super::overrides::PlacementOverrides;
use super::voters::choose_voters;
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{AUDIT_TOPIC, GroupId, TopicName};

// Only the internal topics of the following services can have their replication factor changed.

/// The value of the `internal` setting that marks the topic of the group coordinator.
pub const GROUPS_SERVICE: &str = "groups";
/// The value of the `internal` setting that marks the topic of the transaction coordinator.
pub const TRANSACTIONS_SERVICE: &str = "transactions";
/// The value of the `internal` setting that marks the topic of a work queue namespace.
pub const QUEUE_SERVICE: &str = "queue";

/// The lowest replication factor of an internal topic.
pub const INTERNAL_REPLICATION_MIN: u32 = 3;

/// Returns whether all applications depend on this topic, so that the placement planner raises its replication factor.
fn is_shared(name: &TopicName, topic: &Topic) -> bool {
    match topic.internal() {
        Some(service) => [GROUPS_SERVICE, TRANSACTIONS_SERVICE, QUEUE_SERVICE].contains(&service),
        // Leave an audit topic with a low replication factor alone. The topic cannot be altered, so the operator must
        // have chosen that factor when the topic was created.
        None => {
            name.as_str() == AUDIT_TOPIC && topic.replication_factor >= INTERNAL_REPLICATION_MIN
        }
    }
}

/// Computes how many replicas each partition should have with the cluster's current nodes.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaGoals {
    active_nodes: usize,
    /// The goal of the internal topics that have as many replicas as possible.
    widest: usize,
}

impl ReplicaGoals {
    /// Like [`Self::of`], but follows the partition's pin if it has one.
    pub fn of_partition(
        self,
        group: GroupId,
        topic: &Topic,
        overrides: &PlacementOverrides,
    ) -> usize {
        overrides.replica_goal(group, self.of(topic), self.active_nodes)
    }

    pub fn of(self, topic: &Topic) -> usize {
        let has_fixed_factor =
            |service| ![GROUPS_SERVICE, TRANSACTIONS_SERVICE, QUEUE_SERVICE].contains(&service);
        let limit = if topic.internal().is_some_and(has_fixed_factor) {
            self.widest
        } else {
            self.active_nodes
        };
        limit.min(topic.replication_factor as usize)
    }
}

impl Catalogue {
    /// Returns the numbers of replicas that partitions should have. Like the controller, the topics of schemas and of
    /// registered services do without a replica that would give one zone half of the votes.
    ///
    /// Stored moves are replayed with these numbers, so a change of them needs a new cluster protocol.
    pub fn replica_goals(&self) -> ReplicaGoals {
        let active: Vec<_> = self.active_nodes().map(|(id, _)| id).collect();
        let widest = choose_voters(self, &active, REPLICATION_MAX as usize).len();
        ReplicaGoals { active_nodes: active.len(), widest }
    }

    /// Returns the replication factor that the internal topics for groups, transactions and queues need. This is the
    /// highest factor of any user topic, and at least [`INTERNAL_REPLICATION_MIN`].
    pub fn shared_replication_factor(&self) -> u32 {
        if is_injected(InjectedBug::ThreeInternalReplicas) {
            return INTERNAL_REPLICATION_MIN;
        }
        let of_users = self.topics.iter().filter(|(name, topic)| {
            topic.internal().is_none()
                && name.as_str() != AUDIT_TOPIC
                && topic.settings.restoring().is_none()
        });
        of_users.map(|(_, topic)| topic.replication_factor).fold(INTERNAL_REPLICATION_MIN, u32::max)
    }

    /// Returns the plan step that raises the replication factor of a shared topic with too few replicas. The plan never
    /// lowers the factor.
    pub(super) fn raise_shared_topic(&self) -> Option<Command> {
        let needed = self.shared_replication_factor();
        let (name, _) = self
            .topics
            .iter()
            .find(|(name, topic)| topic.replication_factor < needed && is_shared(name, topic))?;
        coverage_point!("controller.internal-replication-raised");
        Some(Command::AlterTopic {
            name: name.clone(),
            partitions: None,
            replication_factor: Some(needed),
            settings: TopicSettings::default(),
        })
    }

    /// Checks that an operator may give an internal topic this replication factor.
    ///
    /// # Errors
    /// Fails if the topic's replication factor cannot be changed, or if the factor is too low.
    pub fn check_internal_replication(
        &self,
        name: &TopicName,
        topic: &Topic,
        factor: u32,
    ) -> Result<(), Rejection> {
        let least = if is_shared(name, topic) {
            self.shared_replication_factor()
        } else if topic.internal() == Some(QUEUE_SERVICE) {
            INTERNAL_REPLICATION_MIN
        } else {
            return Err(Rejection::invalid(format!(
                "{name} is an internal topic that already has as many replicas as possible: leave it as it is"
            )));
        };
        if factor >= least {
            return Ok(());
        }
        let reason = if least > INTERNAL_REPLICATION_MIN {
            "as many replicas as the topic that has the most"
        } else {
            "enough replicas to survive the loss of a node"
        };
        Err(Rejection::invalid(format!(
            "{name} is an internal topic, which needs {reason}: give a replication factor of {least} or more"
        )))
    }
}
