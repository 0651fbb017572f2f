//! Compaction across nodes: requests for compaction runs and their status, and the copying of cold files.

use super::topics::NodeTopicService;
use super::{LocalReplica, RunningOrAbsentReplica, tombstones};
use crate::tree::task::blocking;
use bytes::Bytes;
use duramen_actors::log::RunRetention;
use duramen_actors::log::history::ColdFilePeerClient;
use duramen_api::pacing::CopyPermit;
use duramen_api::partition::PartitionState;
use duramen_api::topics::TopicsApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_cluster::storage::compaction::{CompactionApi, to_pb};
use duramen_history::ColdFileCopySource;
use duramen_hooks::knob;
use duramen_metadata::cluster::Topic;
use duramen_model::{Clock, GroupId, NodeId, TopicId, TopicName, is_majority, with_causes};
use futures_util::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The maximum size of the parts in which a cold file is sent.
const PART_BYTES: usize = 1 << 20;
/// The maximum number of cold file parts that a node requests concurrently. A separate limit of the same size applies
/// to the parts that it reads for other nodes.
const PARTS_MAX: usize = 4;
/// The interval at which a waiting copy checks whether its replica has become necessary for a majority.
const URGENCY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct NodeCompactionService {
    topics: NodeTopicService,
    links: PeerConnectionPool,
    /// The connections for cold files, behind which no other call should wait.
    copy_links: PeerConnectionPool,
    request_permits: Semaphore,
    read_permits: Semaphore,
}

impl NodeCompactionService {
    pub fn new(
        topics: NodeTopicService,
        links: PeerConnectionPool,
        copy_links: PeerConnectionPool,
    ) -> Self {
        Self {
            topics,
            links,
            copy_links,
            request_permits: Semaphore::new(PARTS_MAX),
            read_permits: Semaphore::new(PARTS_MAX),
        }
    }

    /// Waits until the next part of a cold file may be fetched from `node`. Returns the part's size, and the permit to
    /// hold until it has arrived.
    async fn admit_part(
        &self,
        node: NodeId,
        group: GroupId,
        bytes_max: u64,
    ) -> (u64, Option<CopyPermit>) {
        let pacer = self.topics.groups.view.live.copies.to(node);
        let bytes = bytes_max.min(pacer.piece_bytes()).min(PART_BYTES as u64);
        let mut admission = pin!(pacer.admit(bytes));
        while !self.is_needed_for_majority(group) {
            if let Ok(permit) = timeout(URGENCY_INTERVAL, &mut admission).await {
                return (bytes, Some(permit));
            }
        }
        (bytes_max, None)
    }

    /// Returns whether this node's replica votes, and too few of the others are in sync to commit without it.
    fn is_needed_for_majority(&self, group: GroupId) -> bool {
        let view = &self.topics.groups.view;
        let catalogue = view.control.catalogue();
        let Some(placement) = catalogue.placement(group) else { return false };
        let mut voters = view.snapshot(&catalogue).replicas(group, placement);
        voters.retain(|replica| replica.is_voter);
        let me = view.control.node();
        let others_in_sync =
            voters.iter().filter(|voter| Some(voter.id.node()) != me && voter.is_in_sync()).count();
        !is_majority(others_in_sync, voters.len())
            && voters.iter().any(|voter| Some(voter.id.node()) == me)
    }

    /// Queries a node for the compaction status of its replicas of a topic. If `start` is set, also requests a
    /// compaction run.
    async fn query_node(
        &self,
        node: NodeId,
        name: &TopicName,
        id: TopicId,
        start: bool,
    ) -> Result<Vec<pb::ReplicaCompaction>, String> {
        if self.topics.control().node() == Some(node) {
            return Ok(self.local_status(name.as_str(), id, start).await);
        }
        self.topics.client_for_node(node, &self.links).compaction((name, id), start).await
    }
}

/// Returns the replica's compaction status, or the error that prevented reading it. If `start` is set, requests a
/// compaction run first.
fn report(local: &LocalReplica, start: bool) -> Result<Option<pb::Compaction>, String> {
    let (state, reason) = local.state();
    let (RunningOrAbsentReplica::Started(started), false) =
        (&local.slot, matches!(state, PartitionState::Quarantined | PartitionState::Stopped))
    else {
        return Err(format!("the replica is {}: {reason}", state.name()));
    };
    if start {
        if !started.handle.published().history().request_compaction() {
            return Err("the replica does not have the topic's new settings yet; try again".into());
        }
        // Ignore a rejected message, because a log actor that is down sees the compaction request at its first
        // housekeeping run.
        let _ = started.log.tell(RunRetention);
    }
    let tombstones_due_before = Some(tombstones::due_before(started).0);
    let status = started.handle.compaction().map(to_pb);
    Ok(status.map(|status| pb::Compaction { tombstones_due_before, ..status }))
}

impl CompactionApi for NodeCompactionService {
    fn local_status<'a>(
        &'a self,
        name: &'a str,
        topic: TopicId,
        start: bool,
    ) -> BoxFuture<'a, Vec<pb::ReplicaCompaction>> {
        Box::pin(async move {
            if start {
                self.topics.until_replicas_are_current().await;
            }
            let mut replicas = Vec::new();
            for (partition, local) in self.topics.partitions.of_topic(name) {
                if local.plan.group.partition().is_some_and(|(of, _)| of == topic) {
                    let (compaction, error) = match report(&local, start) {
                        Ok(compaction) => (compaction, String::new()),
                        Err(error) => (None, error),
                    };
                    let node = local.plan.replica_id.node().0;
                    replicas.push(pb::ReplicaCompaction { partition, node, compaction, error });
                }
            }
            replicas
        })
    }

    fn cluster_status<'a>(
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
            let responses =
                join_all(nodes.iter().map(|node| self.query_node(*node, name, topic.id, start)))
                    .await;
            let responses: BTreeMap<_, _> = nodes.into_iter().zip(responses).collect();
            let replicas = places.into_iter().map(|(partition, node)| {
                let error = match &responses[&node] {
                    Ok(all) => match all.binary_search_by_key(&partition, |one| one.partition) {
                        Ok(at) => return all[at].clone(),
                        Err(_) => "the node has not started this replica yet".into(),
                    },
                    Err(reason) => reason.clone(),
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
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let local = self.topics.partitions.of_group(group);
            let started = local.as_ref().and_then(|local| local.started());
            let open = started.and_then(|it| Some((it, it.handle.published().history().store()?)));
            let (started, store) = open.ok_or("it has no open replica of this partition")?;
            let damage = started.handle.published().damage();
            let path = started.plan.directory.join(&file);
            let _permit = self.read_permits.acquire().await;
            let part_bytes = knob!("cold.copy-part-bytes", PART_BYTES, [512, 16 << 10]);
            let part_bytes = bytes_max.min(part_bytes as u64) as usize;
            let part = blocking(move || store.read_raw(&file, position_bytes, part_bytes)).await;
            match &part {
                Ok(_) if position_bytes == ColdFileCopySource::ARRIVED_DAMAGED => {
                    damage.suspect(path)
                }
                Ok(_) => {}
                Err(error) => damage.note(error),
            }
            part.map_err(|error| with_causes(&error))
        })
    }
}

impl ColdFilePeerClient for NodeCompactionService {
    fn is_current(&self) -> bool {
        self.topics.is_current()
    }

    fn has_cluster_time(&self) -> bool {
        // Until it has read a catalogue, a member does not know that it has peers. A mirror has none.
        let view = &self.topics.groups.view;
        self.topics.read_only.is_some()
            || view.control.catalogue().is_founded() && view.live.time.is_confirmed()
    }

    fn is_upgraded_topic(&self, topic: TopicId) -> Option<bool> {
        // A mirror cannot tell when its source stored a record.
        if self.topics.read_only.is_some() {
            return Some(true);
        }
        let control = self.topics.control();
        control.catalogue().is_upgraded_topic(topic)
    }

    fn confirm_settings(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.topics.groups.view.live.target_confirmations.until_current())
    }

    fn read(
        &self,
        node: NodeId,
        group: GroupId,
        file: String,
        position_bytes: u64,
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let (bytes, _in_flight) = self.admit_part(node, group, bytes_max).await;
            let _permit = self.request_permits.acquire().await;
            self.topics
                .client_for_node(node, &self.copy_links)
                .read_cold(group, file, position_bytes, bytes)
                .await
        })
    }
}
