//! Topics in memory: the test decides which partitions are on this node, and who leads them.

use super::memory::MemoryPartition;
use duramen_api::compaction::CompactionStatus;
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::control::Answering;
use duramen_api::keys::KeyValueTopicMetadata;
use duramen_api::partition::{LeaderHint, Partition, PartitionApi, PartitionStatus};
use duramen_api::topics::{
    ClusterTopology, LocalOrRemotePartition, NodeEndpoint, PartitionLeaderAndReplicas,
    RemotePartitionLocation, TopicError, TopicView, TopicsApi,
};
use duramen_model::{NodeId, Offset, ReplicaId, Term, TopicName};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

type PartitionKey = (String, u32);

#[derive(Default)]
struct State {
    /// All partitions; `None` for those without a replica on this node.
    partitions: BTreeMap<PartitionKey, Option<MemoryPartition>>,
    leaders: BTreeMap<PartitionKey, LeaderHint>,
    nodes: Vec<NodeEndpoint>,
    pending_change: Option<Box<dyn FnOnce() + Send>>,
}

/// The test double.
#[derive(Clone, Default)]
pub struct MemoryTopics(Arc<Mutex<State>>);

impl MemoryTopics {
    /// One node, number 1, that leads log/0.
    pub fn of_one(partition: &MemoryPartition, name: &str, rpc_addr: &str) -> Self {
        let topics = Self::default();
        topics.node(1, name, rpc_addr);
        topics.put("log", 0, Some(partition));
        topics.led_by("log", 0, 1, rpc_addr);
        topics
    }

    /// Adds a node.
    pub fn node(&self, id: u32, name: &str, rpc_addr: &str) {
        let id = NodeId(id);
        let name = name.to_owned();
        let rpc_addr = rpc_addr.to_owned();
        self.0.lock().unwrap().nodes.push(NodeEndpoint { id, name, rpc_addr, is_there: true });
    }

    /// Adds a partition, with or without a replica on this node.
    pub fn put(&self, topic: &str, partition: u32, here: Option<&MemoryPartition>) {
        let mut state = self.0.lock().unwrap();
        state.partitions.insert((topic.to_owned(), partition), here.cloned());
    }

    /// Sets the leader of a partition.
    pub fn led_by(&self, topic: &str, partition: u32, node: u32, rpc_addr: &str) {
        let node = NodeId(node);
        let rpc_addr = rpc_addr.to_owned();
        let hint = LeaderHint { node, rpc_addr, term: Term(4) };
        self.0.lock().unwrap().leaders.insert((topic.to_owned(), partition), hint);
    }

    /// Makes the next confirmation of the catalogue yield once, and then call `change`.
    pub fn change_during_confirmation(&self, change: impl FnOnce() + Send + 'static) {
        self.0.lock().unwrap().pending_change = Some(Box::new(change));
    }

    /// From now on no leader of the partition is known.
    pub fn led_by_nobody(&self, topic: &str, partition: u32) {
        self.0.lock().unwrap().leaders.remove(&(topic.to_owned(), partition));
    }
}

impl TopicsApi for MemoryTopics {
    fn partition(&self, topic: &str, partition: u32) -> Result<LocalOrRemotePartition, TopicError> {
        let place = (topic.to_owned(), partition);
        let state = self.0.lock().unwrap();
        match state.partitions.get(&place) {
            Some(Some(here)) => Ok(LocalOrRemotePartition::Here(Partition::new(here.clone()))),
            Some(None) => Ok(LocalOrRemotePartition::Elsewhere(RemotePartitionLocation {
                leader: state.leaders.get(&place).cloned(),
                nodes: state.nodes.iter().filter(|node| node.id.0 != 1).cloned().collect(),
                place,
            })),
            None => {
                TopicName::new(topic)?;
                let names = state.partitions.keys().map(|(name, _)| name.as_str());
                let partitions = names.clone().filter(|name| *name == topic).count() as u32;
                Err(match partitions {
                    0 => TopicError::unknown_topic(topic, names),
                    _ => {
                        TopicError::UnknownPartition { topic: topic.into(), partition, partitions }
                    }
                })
            }
        }
    }

    fn local_partitions(&self, topic: &str) -> Result<Vec<(u32, PartitionStatus)>, TopicError> {
        self.partition(topic, 0)?;
        let state = self.0.lock().unwrap();
        let of_it = state.partitions.iter().filter(|((name, _), _)| name == topic);
        let here = of_it.filter_map(|((_, n), here)| Some((*n, here.as_ref()?.describe())));
        Ok(here.collect())
    }

    fn leader(&self, topic: &str, partition: u32) -> Option<LeaderHint> {
        self.0.lock().unwrap().leaders.get(&(topic.to_owned(), partition)).cloned()
    }

    fn address_of(&self, node: NodeId) -> String {
        let state = self.0.lock().unwrap();
        let found = state.nodes.iter().find(|known| known.id == node);
        found.map(|known| known.rpc_addr.clone()).unwrap_or_default()
    }

    fn cluster(&self) -> ClusterTopology {
        let state = self.0.lock().unwrap();
        let mut topics: Vec<TopicView> = Vec::new();
        for ((name, partition), here) in &state.partitions {
            if topics.last().is_none_or(|last| last.name != *name) {
                let id = topics.len() as u32 + 1;
                topics.push(TopicView { name: name.clone(), id, partitions: Vec::new() });
            }
            let leader = state.leaders.get(&(name.clone(), *partition));
            let others = state.nodes.iter().map(|node| node.id).filter(|id| id.0 != 1);
            let here = here.iter().map(|_| NodeId(1));
            topics.last_mut().unwrap().partitions.push(PartitionLeaderAndReplicas {
                partition: *partition,
                leader: leader.map(|hint| hint.node),
                term: leader.map_or(Term(0), |hint| hint.term),
                replicas: here.chain(others).collect(),
            });
        }
        let cluster_id = "c1".to_owned();
        let nodes = state.nodes.clone();
        ClusterTopology { cluster_id, nodes, topics, controller_leader: Some(NodeId(1)) }
    }

    fn compaction(&self, _: &str, _: u32) -> Option<CompactionStatus> {
        None
    }

    fn wait_for_election(&self, _: &str, _: u32) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn topic_id(&self, _: &str, _: u32) -> u32 {
        0
    }

    fn hand_over(&self, _: &str, _: u32, _: ReplicaId) {}

    fn awaits_first_leader(&self, _: &str, _: u32) -> bool {
        false
    }

    fn unreachable_for(&self, _: NodeId) -> Option<Duration> {
        None
    }

    fn condition_of(&self, _: NodeId) -> Arc<NodeSelfReportedHealth> {
        Arc::default()
    }

    fn keyed_topic(&self, name: &str) -> Option<KeyValueTopicMetadata> {
        let topic = self.topic(name)?;
        Some(KeyValueTopicMetadata::new("", topic.id, topic.partitions.len() as u32, false))
    }

    /// Polls, because the fakes signal no changes.
    fn wait_until<'a>(
        &'a self,
        condition: &'a (dyn Fn() -> bool + Sync),
    ) -> futures_util::future::BoxFuture<'a, ()> {
        Box::pin(async move {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
    }

    fn is_current(&self) -> bool {
        true
    }

    fn may_be_stale_for(&self, _: &str, _: u32) -> bool {
        false
    }

    fn confirm_catalogue(&self) -> Answering<()> {
        let change = self.0.lock().unwrap().pending_change.take();
        Box::pin(async move {
            if let Some(change) = change {
                tokio::task::yield_now().await;
                change();
            }
            Ok(())
        })
    }

    fn deleted_before(&self, topic: &str, partition: u32) -> Offset {
        match self.partition(topic, partition) {
            Ok(LocalOrRemotePartition::Here(here)) => here.start_offset(),
            _ => Offset(0),
        }
    }
}
