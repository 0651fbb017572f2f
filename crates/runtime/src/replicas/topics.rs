//! The view of all topics that front ends use. Partitions with a replica on this node are looked up in the replica
//! registry. Other partitions are looked up in the catalogue and among the known leaders.

use super::{LocalReplica, LocalReplicaRegistry, RunningOrAbsentReplica};
use crate::replicas::group_health::RaftGroupHealth;
use duramen_api::compaction::CompactionStatus;
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::control::{Answering, ControlApi};
use duramen_api::keys::KeyValueTopicMetadata;
use duramen_api::live::Leader;
use duramen_api::partition::{
    LeaderHint, Partition, PartitionApi, PartitionState, PartitionStatus, ReplicaRole,
};
use duramen_api::presence::Seen;
use duramen_api::topics::{
    ClusterTopology, LocalOrRemotePartition, NodeEndpoint, PartitionLeaderAndReplicas,
    RemotePartitionLocation, TopicError, TopicView, TopicsApi,
};
use duramen_api::wait::WaitCondition;
use duramen_cluster::peers::RemoteNodeClient;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_cluster::peers::router::Route;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{Catalogue, NodeState, Topic};
use duramen_model::{Durability, GroupId, NodeId, Offset, ReplicaId, Term, TopicName};
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a request for each replica waits for replicas that are about to start. It is less than the time for which
/// another node waits for the response.
const REPLICAS_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct NodeTopicService {
    pub partitions: LocalReplicaRegistry,
    pub groups: RaftGroupHealth,
    /// If this node is read-only, the error message that tells producers where to produce instead.
    pub read_only: Option<Arc<str>>,
}

impl NodeTopicService {
    pub fn control(&self) -> &dyn ControlApi {
        &*self.groups.view.control
    }

    /// Returns a client for calls to another node.
    pub fn client_for_node<'l>(
        &self,
        node: NodeId,
        links: &'l PeerConnectionPool,
    ) -> RemoteNodeClient<'l> {
        let cluster_id = self.control().catalogue().cluster_id.clone();
        RemoteNodeClient { links, node, address: self.address_of(node), cluster_id }
    }

    /// Waits briefly until this node's replicas match the cluster's catalogue and have opened their logs. A request for
    /// each replica of a topic that was just created, undeleted or altered would otherwise miss some.
    pub async fn until_replicas_are_current(&self) {
        let current = async {
            self.groups.view.live.target_confirmations.until_current().await;
            self.partitions.wait_until_recovered().await;
        };
        // The response names each replica that is still missing.
        let _ = tokio::time::timeout(REPLICAS_WAIT_MAX, current).await;
    }

    /// Returns a partition's Raft group, from the catalogue or, if the catalogue lacks the topic, from the local
    /// replica.
    fn group(&self, topic: &str, partition: u32) -> Option<GroupId> {
        let known = self.control().catalogue().topics.get(topic).map(|topic| topic.id);
        let listed = known.map(|id| GroupId::partition_of(id, partition));
        listed.or_else(|| self.partitions.local(topic, partition).map(|local| local.plan.group))
    }

    fn leader_of(&self, group: GroupId) -> Option<LeaderHint> {
        self.groups.view.leader_hint(group)
    }

    fn locate_remote_partition(
        &self,
        topic: &str,
        partition: u32,
    ) -> Result<RemotePartitionLocation, TopicError> {
        let name = TopicName::new(topic)?;
        let catalogue = self.control().image();
        let is_current = catalogue.has_loaded();
        let Some(known) = catalogue.topics.get(&name) else {
            if !is_current {
                return Err(TopicError::NotKnownYet { topic: topic.into() });
            }
            // Name other topics in the error only if access control is off, as the client may not be allowed to see
            // them.
            let is_open = self.groups.view.gate.is_open();
            let names = catalogue.topics.keys().map(TopicName::as_str).filter(|_| is_open);
            return Err(TopicError::unknown_topic(topic, names));
        };
        let Some(placement) = known.partitions.get(partition as usize) else {
            if !is_current {
                return Err(TopicError::NotKnownYet { topic: topic.into() });
            }
            let partitions = u32::try_from(known.partitions.len()).unwrap_or(u32::MAX);
            return Err(TopicError::UnknownPartition {
                topic: topic.into(),
                partition,
                partitions,
            });
        };
        let me = self.control().node();
        let others = placement.replicas.iter().map(|replica| replica.id.node());
        let nodes = others.filter(|node| Some(*node) != me);
        Ok(RemotePartitionLocation {
            place: (topic.to_owned(), partition),
            leader: self.leader_of(GroupId::partition_of(known.id, partition)),
            nodes: nodes.filter_map(|node| self.node_at(&catalogue, node)).collect(),
        })
    }

    fn node_at(&self, catalogue: &Catalogue, id: NodeId) -> Option<NodeEndpoint> {
        let name = catalogue.nodes.get(&id)?.name.clone();
        let is_there = self.groups.view.is_there(id);
        Some(NodeEndpoint { id, name, rpc_addr: self.address_of(id), is_there })
    }

    fn topology<'a>(
        &self,
        catalogue: &Catalogue,
        topics: impl Iterator<Item = (&'a TopicName, &'a Topic)>,
    ) -> ClusterTopology {
        ClusterTopology {
            cluster_id: catalogue.cluster_id.clone(),
            nodes: self.nodes(),
            topics: topics.map(|(name, topic)| self.view_of(name, topic)).collect(),
            controller_leader: self.control().leader(),
        }
    }

    fn view_of(&self, name: &TopicName, topic: &Topic) -> TopicView {
        let overrides = &self.control().catalogue().overrides;
        let partitions = (0u32..).zip(&topic.partitions).map(|(partition, placement)| {
            let group = GroupId::partition_of(topic.id, partition);
            let Leader { node: leader, term } = self.groups.view.leader(group);
            let mut replicas: Vec<_> = placement.replicas.iter().map(|it| it.id.node()).collect();
            if let Some(pin) = overrides.pin(group) {
                pin.sort_nodes(&mut replicas);
            }
            PartitionLeaderAndReplicas {
                partition,
                leader,
                term: leader.map_or(Term(0), |_| term),
                replicas,
            }
        });
        TopicView { name: name.to_string(), id: topic.id.0, partitions: partitions.collect() }
    }
}

/// The status of a replica, whether it was started or not.
pub fn status_of(local: &LocalReplica) -> PartitionStatus {
    match &local.slot {
        RunningOrAbsentReplica::Started(started) => started.handle.describe(),
        RunningOrAbsentReplica::Absent(_, reason, _) => PartitionStatus {
            state: PartitionState::Quarantined,
            reason: reason.clone(),
            start: Offset(0),
            high_watermark: Offset(0),
            size_bytes: 0,
            segments: 0,
            term: Term(0),
            durability: Durability::Fsync,
            flushes: 0,
            refused: 0,
            restarts: 0,
            role: ReplicaRole::Inactive,
            leader: None,
            replicas: Vec::new(),
            source_end: None,
        },
    }
}

impl TopicsApi for NodeTopicService {
    fn partition(&self, topic: &str, partition: u32) -> Result<LocalOrRemotePartition, TopicError> {
        let image = self.control().image();
        match self.partitions.get_for_clients(topic, partition, &image, self.read_only.as_ref()) {
            Some(here) => Ok(LocalOrRemotePartition::Here(here)),
            None => self
                .locate_remote_partition(topic, partition)
                .map(LocalOrRemotePartition::Elsewhere),
        }
    }

    fn local_partitions(&self, topic: &str) -> Result<Vec<(u32, PartitionStatus)>, TopicError> {
        let mut here = self.partitions.of_topic(topic);
        let image = self.control().image();
        here.retain(|(_, local)| local.serves_clients(&image));
        if here.is_empty() {
            self.locate_remote_partition(topic, 0)?;
        }
        let status = |local: &LocalReplica| {
            let mut status = status_of(local);
            if status.state == PartitionState::Serving && status.reason.is_empty() {
                let problem = self.groups.problem_of(local);
                status.reason = problem.map(|problem| problem.sentence).unwrap_or_default();
            }
            status
        };
        Ok(here.iter().map(|(partition, local)| (*partition, status(local))).collect())
    }

    fn deleted_replicas(&self, name: &str) -> Vec<(u32, Partition)> {
        let hidden = self.partitions.of_topic(name).into_iter().filter(|(_, it)| it.is_hidden());
        hidden.filter_map(|(number, it)| Some((number, it.started()?.object.clone()))).collect()
    }

    fn compaction(&self, topic: &str, partition: u32) -> Option<CompactionStatus> {
        self.partitions.get(topic, partition)?.compaction()
    }

    fn leader(&self, topic: &str, partition: u32) -> Option<LeaderHint> {
        self.leader_of(self.group(topic, partition)?)
    }

    fn is_led_elsewhere(&self, topic: &str, partition: u32) -> bool {
        let route = self.group(topic, partition).map(|group| self.groups.view.route(group));
        matches!(route, Some(Route::Remote(_)))
    }

    fn wait_until<'a>(&'a self, condition: WaitCondition<'a>) -> BoxFuture<'a, ()> {
        // Most requests need not wait, and should not subscribe to channels that all threads share.
        if condition() {
            return Box::pin(std::future::ready(()));
        }
        Box::pin(async move {
            let mut catalogues = self.control().watch();
            let mut leaders = self.groups.view.live.leaders.changes();
            let mut presence = self.groups.view.presence.watch();
            let mut connections = self.groups.view.peers.watch();
            loop {
                let replicas_changed = self.partitions.next_change();
                if condition() {
                    return;
                }
                tokio::select! {
                    Ok(()) = catalogues.changed() => {}
                    Ok(()) = leaders.changed() => {}
                    Ok(()) = presence.changed() => {}
                    Ok(()) = connections.changed() => {}
                    () = replicas_changed => {}
                }
            }
        })
    }

    fn wait_for_partition<'a>(
        &'a self,
        topic: &'a str,
        partition: u32,
        condition: WaitCondition<'a>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // Look the replica up again whenever it may have been added or replaced.
            while !condition() {
                let replicas_changed = self.partitions.next_change();
                let on_replica = async {
                    match self.partitions.get(topic, partition) {
                        Some(replica) => replica.wait_until(condition).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = self.wait_until(condition) => return,
                    () = on_replica => return,
                    () = replicas_changed => {}
                }
            }
        })
    }

    fn wait_for_election(&self, topic: &str, partition: u32) -> BoxFuture<'_, ()> {
        let group = self.group(topic, partition);
        Box::pin(async move {
            if let Some(group) = group {
                self.groups.view.live.leaders.until_elected(group).await;
            }
        })
    }

    fn topic_id(&self, topic: &str, partition: u32) -> u32 {
        let here = self.partitions.local(topic, partition);
        let place = here.and_then(|local| local.plan.group.partition());
        place.map_or(0, |(topic, _)| topic.0)
    }

    fn hand_over(&self, topic: &str, partition: u32, to: ReplicaId) {
        let local = self.partitions.local(topic, partition);
        if let Some(started) = local.as_ref().and_then(|local| local.started()) {
            started.handle.hand_over(to);
        }
    }

    fn address_of(&self, node: NodeId) -> String {
        self.groups.view.address_of(node)
    }

    fn may_be_stale_for(&self, topic: &str, partition: u32) -> bool {
        let image = self.control().image();
        let is_lacking =
            image.topics.get(topic).is_none_or(|it| it.partitions.len() <= partition as usize);
        is_lacking && image.has_loaded() && TopicName::new(topic).is_ok()
    }

    #[allow(clippy::disallowed_methods, reason = "front ends confirm through `api::confirm`")]
    fn confirm_catalogue(&self) -> Answering<()> {
        self.control().confirm()
    }

    fn is_current(&self) -> bool {
        self.control().image().has_loaded()
    }

    fn awaits_first_leader(&self, topic: &str, partition: u32) -> bool {
        self.group(topic, partition).is_some_and(|group| {
            let known = self.groups.view.live.leaders.of(group);
            known.is_none_or(|known| known.leader.is_none() && known.term <= Term(1))
        })
    }

    fn nodes(&self) -> Vec<NodeEndpoint> {
        let catalogue = self.control().catalogue();
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        members.filter_map(|(id, _)| self.node_at(&catalogue, *id)).collect()
    }

    fn is_bootstrapping(&self) -> bool {
        self.groups.is_new
            && self.read_only.is_none()
            && self.control().catalogue().nodes.is_empty()
    }

    fn unreachable_for(&self, node: NodeId) -> Option<Duration> {
        let since = match self.groups.view.presence.of(node) {
            // The node is alive, and only the connection to it is lost.
            Some(present) if present.seen == Seen::Alive => return Some(Duration::ZERO),
            Some(present) => present.since,
            // Gossip has not heard of the other node since this node started.
            None => Duration::ZERO,
        };
        Some(self.groups.clock.monotonic().saturating_sub(since))
    }

    fn condition_of(&self, node: NodeId) -> Arc<NodeSelfReportedHealth> {
        self.groups.view.live.conditions.of(node)
    }

    fn cluster_snapshot(&self) -> ClusterSnapshot {
        self.groups.view.snapshot(&self.control().catalogue())
    }

    fn last_led_term(&self, topic: &str, partition: u32) -> Term {
        let live = &self.groups.view.live;
        self.group(topic, partition).map_or(Term(0), |group| live.leaders.last_led_term(group))
    }

    fn leaderless_for(&self, topic: &str, partition: u32) -> Duration {
        let Some(group) = self.group(topic, partition) else { return Duration::ZERO };
        if let Some(since) = self.groups.view.live.leaders.leaderless_since(group) {
            return self.groups.clock.monotonic().saturating_sub(since);
        }
        // A node without a replica does not see elections. It goes by the time for which the leader has been gone or, if
        // it never heard of a leader, by the voter that has been gone longest.
        let gone_for = |node| self.unreachable_for(node).unwrap_or_default();
        if let Some(last) = self.groups.view.live.leaders.of(group).and_then(|known| known.leader) {
            return gone_for(last.node());
        }
        let catalogue = self.control().catalogue();
        let voters =
            catalogue.placement(group).into_iter().flat_map(|placement| placement.voters());
        voters.map(|voter| gone_for(voter.node())).max().unwrap_or_default()
    }

    fn topic(&self, name: &str) -> Option<TopicView> {
        let catalogue = self.control().catalogue();
        let (name, topic) = catalogue.topics.get_key_value(name)?;
        Some(self.view_of(name, topic))
    }

    fn deleted_before(&self, topic: &str, partition: u32) -> Offset {
        let catalogue = self.control().catalogue();
        let placement =
            catalogue.topics.get(topic).and_then(|it| it.partitions.get(partition as usize));
        placement.map_or(Offset(0), |placement| placement.start)
    }

    fn keyed_topic(&self, name: &str) -> Option<KeyValueTopicMetadata> {
        let catalogue = self.control().catalogue();
        let Topic { id, partitions, settings, .. } = catalogue.topics.get(name)?;
        let count = partitions.len() as u32;
        let is_table = settings.is_table();
        Some(KeyValueTopicMetadata::new(&catalogue.cluster_id, id.0, count, is_table))
    }

    fn cluster(&self) -> ClusterTopology {
        let catalogue = self.control().catalogue();
        self.topology(&catalogue, catalogue.topics.iter())
    }

    fn cluster_with(&self, names: &BTreeSet<String>) -> ClusterTopology {
        let catalogue = self.control().catalogue();
        let named = names.iter().filter_map(|name| catalogue.topics.get_key_value(name.as_str()));
        self.topology(&catalogue, named)
    }
}
