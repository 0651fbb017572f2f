//! Compaction between nodes: requests for passes and their status, and the copying of cold files.

use super::topics::NodeTopics;
use super::{LocalReplica, ReplicaSlot, tombstones};
use crate::actors::log::{ColdPeers, ColdSource, RunRetention};
use crate::api::partition::PartitionState;
use crate::api::topics::TopicsApi;
use crate::cluster::Topic;
use crate::frontends::compaction::{CompactionApi, to_pb};
use crate::frontends::links::{NodeLinks, OWN};
use crate::model::{GroupId, NodeId, TopicId, TopicName, with_causes};
use crate::node::task::blocking;
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use pb::peer_client::PeerClient;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long another node may take to report on its replicas.
const REPORT_MAX: Duration = Duration::from_secs(2);
/// How long it may take to send a part of a cold file.
const PART_MAX: Duration = Duration::from_secs(20);
/// The size of such a part.
const PART_BYTES: usize = 1 << 20;
/// How many parts a node asks for at a time, and how many it reads for others.
const PARTS_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct NodeCompaction {
    topics: NodeTopics,
    links: NodeLinks,
    asking: Semaphore,
    reading: Semaphore,
}

impl NodeCompaction {
    pub fn new(topics: NodeTopics, links: NodeLinks) -> Self {
        Self {
            topics,
            links,
            asking: Semaphore::new(PARTS_MAX),
            reading: Semaphore::new(PARTS_MAX),
        }
    }

    fn cluster_id(&self) -> String {
        self.topics.control().catalogue().cluster_id.clone()
    }

    /// What a node says of its replicas.
    async fn ask(
        &self,
        node: NodeId,
        request: pb::CompactRequest,
    ) -> Result<Vec<pb::ReplicaCompaction>, String> {
        if self.topics.control().node() == Some(node) {
            return Ok(self.here(&request.topic, TopicId(request.topic_id), request.start));
        }
        let address = self.topics.address_of(node);
        let answer = self.links.ask(&address, REPORT_MAX, OWN, request, |to, request| async {
            PeerClient::new(to).compact(request).await
        });
        let answer = answer.await.map_err(|error| error.to_string())?;
        let decoded = pb::TopicCompaction::decode(answer.replicas);
        decoded.map(|all| all.replicas).map_err(|error| error.to_string())
    }
}

/// The compaction of a replica, or why it is not known.
fn report(local: &LocalReplica, start: bool) -> Result<Option<pb::Compaction>, String> {
    let (state, reason) = local.state();
    let (ReplicaSlot::Started(started), false) =
        (&local.slot, matches!(state, PartitionState::Quarantined | PartitionState::Stopped))
    else {
        return Err(format!("the replica is {}: {reason}", state.name()));
    };
    if start {
        if !started.handle.published().cold().request_pass() {
            return Err("the replica does not have the topic's new settings yet; try again".into());
        }
        // A log that is down finds the request at its first housekeeping.
        let _ = started.log.tell(RunRetention);
    }
    let tombstones_due_before = Some(tombstones::due_before(started).0);
    let status = started.handle.compaction().map(to_pb);
    Ok(status.map(|status| pb::Compaction { tombstones_due_before, ..status }))
}

impl CompactionApi for NodeCompaction {
    fn here(&self, name: &str, topic: TopicId, start: bool) -> Vec<pb::ReplicaCompaction> {
        let mut replicas = Vec::new();
        for (partition, local) in self.topics.partitions.of_topic(name) {
            if local.plan.group.partition().is_some_and(|(of, _)| of == topic) {
                let (compaction, error) = match report(&local, start) {
                    Ok(compaction) => (compaction, String::new()),
                    Err(error) => (None, error),
                };
                let node = local.plan.me.node().0;
                replicas.push(pb::ReplicaCompaction { partition, node, compaction, error });
            }
        }
        replicas
    }

    fn everywhere<'a>(
        &'a self,
        name: &'a TopicName,
        topic: &'a Topic,
        start: bool,
    ) -> BoxFuture<'a, Vec<pb::ReplicaCompaction>> {
        Box::pin(async move {
            let mut places = BTreeSet::new();
            for (partition, placement) in (0u32..).zip(&topic.partitions) {
                places.extend(placement.replicas.iter().map(|one| (partition, one.id.node())));
            }
            let nodes: BTreeSet<NodeId> = places.iter().map(|(_, node)| *node).collect();
            let (cluster_id, topic_id) = (self.cluster_id(), topic.id.0);
            let request =
                pb::CompactRequest { cluster_id, topic: name.to_string(), topic_id, start };
            let answers = join_all(nodes.iter().map(|node| self.ask(*node, request.clone()))).await;
            let answers: BTreeMap<_, _> = nodes.into_iter().zip(answers).collect();
            let replicas = places.into_iter().map(|(partition, node)| {
                let error = match &answers[&node] {
                    Ok(all) => match all.binary_search_by_key(&partition, |one| one.partition) {
                        Ok(at) => return all[at].clone(),
                        Err(_) => "the node has not started this replica yet".into(),
                    },
                    Err(why) => why.clone(),
                };
                pb::ReplicaCompaction { partition, node: node.0, compaction: None, error }
            });
            replicas.collect()
        })
    }

    fn read_cold(
        &self,
        group: GroupId,
        file: String,
        position_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let local = self.topics.partitions.of_group(group);
            let started = local.as_ref().and_then(|local| local.started());
            let open = started.and_then(|it| Some((it, it.handle.published().cold().store()?)));
            let (started, store) = open.ok_or("it has no open replica of this partition")?;
            let (damage, path) =
                (started.handle.published().damage(), started.plan.directory.join(&file));
            let _turn = self.reading.acquire().await;
            let part = blocking(move || store.read_raw(&file, position_bytes, PART_BYTES)).await;
            match &part {
                Ok(_) if position_bytes == ColdSource::ARRIVED_DAMAGED => damage.suspect(path),
                Ok(_) => {}
                Err(error) => damage.note(error),
            }
            part.map_err(|error| with_causes(&error))
        })
    }
}

impl ColdPeers for NodeCompaction {
    fn is_current(&self) -> bool {
        self.topics.is_current()
    }

    fn read(
        &self,
        node: NodeId,
        group: GroupId,
        file: String,
        position_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let _turn = self.asking.acquire().await;
            let (address, cluster_id) = (self.topics.address_of(node), self.cluster_id());
            let request =
                pb::ReadColdRequest { cluster_id, group: group.raw(), file, position_bytes };
            let answer = self.links.ask(&address, PART_MAX, OWN, request, |to, request| async {
                PeerClient::new(to).read_cold(request).await
            });
            Ok(answer.await.map_err(|error| error.to_string())?.content)
        })
    }
}
