//! Applies the commands that create partitions with an explicit replica assignment, in which the client lists the
//! nodes.

use super::topics::unknown_topic;
use super::{ApplyResult, ids_exhausted};
use crate::cluster::catalogue::{
    Catalogue, NodeState, Placement, Replica, ReplicaState, Topic, TopicSettings,
};
use crate::cluster::check;
use crate::cluster::command::{Outcome, Rejection};
use duramen_model::{NodeId, ReplicaId, TopicName, is_majority};

impl Catalogue {
    pub(super) fn create_topic_on(
        &mut self,
        name: &TopicName,
        nodes: &[Vec<NodeId>],
        settings: &TopicSettings,
        absent: &[NodeId],
    ) -> ApplyResult {
        let factor = nodes.first().map_or(0, Vec::len) as u32;
        let topic = self.new_topic(name, nodes.len() as u32, factor, settings)?;
        self.check_named(nodes, factor as usize, absent)?;
        let partitions = self.place_on(nodes)?;
        self.last_topic = topic.id.0;
        self.topics.insert(name.clone(), Topic { partitions, ..topic });
        Ok(Outcome::Done)
    }

    pub(super) fn add_partitions_on(
        &mut self,
        name: &TopicName,
        partitions: u32,
        nodes: &[Vec<NodeId>],
        absent: &[NodeId],
    ) -> ApplyResult {
        let mut topic = self.topics.get(name).ok_or_else(|| unknown_topic(name))?.clone();
        self.check_named_more(&topic, partitions, nodes, absent)?;
        self.check_room(nodes.len() as u32)?;
        topic.partitions.extend(self.place_on(nodes)?);
        self.topics.insert(name.clone(), topic);
        Ok(Outcome::Done)
    }

    /// Checks that a topic can grow to `partitions` partitions with an explicit replica assignment. `nodes` has one
    /// list of nodes for each new partition.
    ///
    /// # Errors
    /// Fails if the number of lists differs from the number of new partitions, or if the lists fail
    /// [`Catalogue::check_named`].
    pub fn check_named_more(
        &self,
        topic: &Topic,
        partitions: u32,
        nodes: &[Vec<NodeId>],
        absent: &[NodeId],
    ) -> Result<(), Rejection> {
        let has = topic.partitions.len();
        let named = nodes.len();
        if has + named != partitions as usize {
            return Err(Rejection::invalid(format!(
                "the topic has {has} partitions and is to have {partitions}, but replicas are \
                 named for {named}: give one list for each new partition"
            )));
        }
        let replicas = self.active_nodes().count().min(topic.replication_factor as usize);
        self.check_named(nodes, replicas, absent)
    }

    /// Validates an explicit replica assignment for new partitions. `nodes` has one list for each partition, and each
    /// list must name exactly `replicas` nodes.
    ///
    /// # Errors
    /// Fails if a list has the wrong length, repeats a node, or names a node that accepts no replicas. Also fails
    /// unless a majority of each list's nodes is running.
    pub fn check_named(
        &self,
        nodes: &[Vec<NodeId>],
        replicas: usize,
        absent: &[NodeId],
    ) -> Result<(), Rejection> {
        check::check_replication_factor(u32::try_from(replicas).unwrap_or(u32::MAX))?;
        let takes_replicas = |node: &NodeId| {
            self.nodes.get(node).is_some_and(|node| node.state == NodeState::Active)
        };
        for list in nodes {
            let fault = if list.len() != replicas {
                format!("a partition has {} replicas: give each {replicas}", list.len())
            } else if let Some(node) = list.iter().find(|node| !takes_replicas(node)) {
                let node = self.node_name(*node);
                format!("{node} accepts no replicas: `duramen node list` shows the nodes")
            } else if let Some(at) = (1..replicas).find(|at| list[..*at].contains(&list[*at])) {
                format!(
                    "a partition names {} twice: give different nodes",
                    self.node_name(list[at])
                )
            } else if !is_majority(
                list.iter().filter(|node| !absent.contains(node)).count(),
                replicas,
            ) {
                "a partition would have no majority, because its nodes are down: start them, or \
                 name others"
                    .to_owned()
            } else {
                continue;
            };
            return Err(Rejection::invalid(fault));
        }
        Ok(())
    }

    /// Creates one placement for each list of nodes. The first node of each list is the preferred leader.
    fn place_on(&mut self, nodes: &[Vec<NodeId>]) -> Result<Vec<Placement>, Rejection> {
        let needed = nodes.iter().map(Vec::len).sum::<usize>() as u32;
        self.last_incarnation.checked_add(needed).ok_or_else(ids_exhausted)?;
        let mut placed = Vec::with_capacity(nodes.len());
        for list in nodes {
            let mut placement = Placement::default();
            for node in list {
                self.last_incarnation += 1;
                let id = ReplicaId::new(*node, self.last_incarnation);
                placement.replicas.push(Replica { id, state: ReplicaState::Member });
            }
            placement.founders = placement.wanted();
            placed.push(placement);
        }
        Ok(placed)
    }
}
