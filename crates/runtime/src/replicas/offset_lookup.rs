//! Looks up the start and end offsets of partitions and the timestamps of records. Uses the local replica if it leads,
//! and otherwise queries the leader's node.

use super::topics::NodeTopicService;
use duramen_api::control::ControlApi;
use duramen_api::current_topic::partition_by_id;
use duramen_api::end_offsets::{
    EndOffsetsApi, EndOffsetsFuture, ExtentQuery, PartitionExtentsFuture, PartitionOffsetBounds,
    TIMES_MAX,
};
use duramen_api::groups::TopicPartition;
use duramen_api::partition::{Partition, PartitionApi, ReadableEnds};
use duramen_api::topics::{LocalOrRemotePartition, Topics};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::ENDS_MAX;
use duramen_cluster::peers::connection_pool::{ON_OWN_BEHALF, PeerConnectionPool};
use duramen_cluster::peers::router::at_leaders;
use duramen_model::{GroupId, NodeId, Offset, Timestamp, TopicId, TopicName};
use pb::peer_client::PeerClient;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The timeout of a call to another node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum time that one request spends reading records for their timestamps. A slow disk must not delay the
/// offsets in the response.
const TIMESTAMP_READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Looks up partition offsets across the cluster. Clones share the connections to other nodes.
#[derive(Debug, Clone)]
pub struct PartitionOffsetLookup {
    topics: Topics,
    control: Arc<dyn ControlApi>,
    links: PeerConnectionPool,
}

impl PartitionOffsetLookup {
    pub fn new(topics: NodeTopicService, links: PeerConnectionPool) -> Self {
        let control = Arc::clone(&topics.groups.view.control);
        Self { topics: Topics::new(topics), control, links }
    }

    /// Returns this node's replica of the partition. Returns `None` if there is none, or if it belongs to a different
    /// topic than the one that has this name in the catalogue.
    fn replica(&self, at: &TopicPartition) -> Option<Partition> {
        let name = at.topic.as_str();
        let found = match self.topic_id(&at.topic) {
            Some(id) => partition_by_id(&self.topics, name, id.0, at.partition).ok()?,
            None => self.topics.partition(name, at.partition).ok()?,
        };
        match found {
            LocalOrRemotePartition::Here(replica) => Some(replica),
            LocalOrRemotePartition::Elsewhere(_) => None,
        }
    }

    /// Returns the partition's start and end offsets, if this node leads it.
    fn led_extent(&self, at: &TopicPartition) -> Option<PartitionOffsetBounds> {
        extent_of(&self.replica(at)?).filter(|extent| extent.is_led)
    }

    /// Returns the timestamp of the first local record from `offset` on. Returns `Some(None)` if there is no such
    /// record, and `None` if the replica cannot be read.
    async fn time_here(&self, at: &TopicPartition, offset: Offset) -> Option<Option<Timestamp>> {
        let records = self.replica(at)?.read_records(offset, 1, 1).await.ok()?;
        Some(records.first().map(|(_, record)| record.timestamp))
    }

    /// Returns the offsets of those requested partitions that this node leads. The records whose timestamps are
    /// requested are read one at a time, so that only one batch is in memory.
    async fn local_leader_offsets(
        &self,
        queries: &[ExtentQuery],
    ) -> Vec<Option<PartitionOffsetBounds>> {
        let led = |(at, _): &ExtentQuery| self.led_extent(at);
        let mut extents: Vec<_> = queries.iter().map(led).collect();
        let until = Instant::now() + TIMESTAMP_READ_TIMEOUT;
        let mut reads = 0;
        for ((at, offset), extent) in queries.iter().zip(&mut extents) {
            let (Some(offset), Some(extent)) = (*offset, extent) else { continue };
            if offset < extent.end && reads < TIMES_MAX && Instant::now() < until {
                reads += 1;
                match timeout_at(until, self.time_here(at, offset)).await {
                    Ok(Some(None)) => extent.end = offset,
                    read => extent.time = read.ok().flatten().flatten(),
                }
                tokio::task::yield_now().await;
            }
        }
        extents
    }

    /// Queries another node for the offsets of the partitions that it leads.
    async fn query_node(
        &self,
        node: NodeId,
        queries: Vec<ExtentQuery>,
    ) -> Vec<Option<PartitionOffsetBounds>> {
        let address = self.topics.address_of(node);
        let mut extents = Vec::with_capacity(queries.len());
        for chunk in queries.chunks(ENDS_MAX) {
            let Some(response) = self.call(&address, chunk).await else { break };
            extents.extend((0..chunk.len()).map(|index| extent_in(&response, index)));
        }
        extents
    }

    async fn call(&self, address: &str, queries: &[ExtentQuery]) -> Option<pb::EndsResponse> {
        let cluster_id = self.control.catalogue().cluster_id.clone();
        let partitions = queries.iter().map(|(at, offset)| pb::PartitionName {
            topic: at.topic.to_string(),
            partition: at.partition,
            time_of: offset.map(|offset| offset.0),
            topic_id: self.topic_id(&at.topic).map_or(0, |id| id.0),
        });
        let request = pb::EndsRequest {
            cluster_id,
            partitions: partitions.collect(),
            group_coordinator: None,
        };
        let response = self.links.call_idempotent(
            address,
            CALL_TIMEOUT,
            ON_OWN_BEHALF,
            request,
            |to, request| async { PeerClient::new(to).ends(request).await },
        );
        response.await.ok()
    }
}

fn extent_in(response: &pb::EndsResponse, index: usize) -> Option<PartitionOffsetBounds> {
    let offset = |all: &[i64]| u64::try_from(*all.get(index)?).ok().map(Offset);
    let time = response.times_ms.get(index).copied().filter(|ms| *ms >= 0).map(Timestamp);
    Some(PartitionOffsetBounds {
        start: offset(&response.starts),
        end: offset(&response.ends)?,
        time,
        is_led: true,
        uncommitted_end: offset(&response.uncommitted_ends),
        unreadable_before: offset(&response.unreadable_before),
    })
}

impl EndOffsetsApi for PartitionOffsetLookup {
    fn local_end_offsets(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
        let led = |at| self.led_extent(at);
        partitions.iter().map(|at| led(at).map(|extent| extent.end)).collect()
    }

    fn end_offsets(&self, partitions: Vec<TopicPartition>) -> EndOffsetsFuture {
        let extents = self.extents(partitions.into_iter().map(|at| (at, None)).collect());
        Box::pin(async move { extents.await.into_iter().map(|one| Some(one?.end)).collect() })
    }

    fn local_extents(&self, queries: Vec<ExtentQuery>) -> PartitionExtentsFuture {
        let node = self.clone();
        Box::pin(async move { node.local_leader_offsets(&queries).await })
    }

    fn extents(&self, queries: Vec<ExtentQuery>) -> PartitionExtentsFuture {
        let node = self.clone();
        Box::pin(async move {
            let mut extents = node.local_leader_offsets(&queries).await;
            let (mut positions, mut elsewhere) = (Vec::new(), Vec::new());
            for (position, (at, offset)) in queries.into_iter().enumerate() {
                if extents[position].is_some() {
                    continue;
                }
                // Start with the local follower's offsets as a fallback, in case the leader cannot be queried. They are
                // only slightly stale, as long as it follows a leader.
                let follower = node.replica(&at).filter(PartitionApi::follows_log);
                extents[position] = follower.as_ref().and_then(extent_of);
                let leader = node.topics.leader(at.topic.as_str(), at.partition);
                if let Some(leader) = leader.filter(|known| Some(known.node) != node.control.node())
                {
                    positions.push(position);
                    elsewhere.push((leader.node, (at, offset)));
                }
            }
            let reports = at_leaders(elsewhere, |leader, led| node.query_node(leader, led)).await;
            for (position, reported) in positions.into_iter().zip(reports) {
                let Some(reported) = reported.flatten() else { continue };
                let start = reported.start.or(extents[position].and_then(|own| own.start));
                extents[position] = Some(PartitionOffsetBounds { start, ..reported });
            }
            extents
        })
    }

    fn partitions(&self, topic: &TopicName) -> u32 {
        let catalogue = self.control.catalogue();
        catalogue.topics.get(topic).map_or(0, |topic| topic.partitions.len() as u32)
    }

    fn topic_id(&self, topic: &TopicName) -> Option<TopicId> {
        self.control.catalogue().topics.get(topic).map(|topic| topic.id)
    }

    fn recovery_gaps(&self, at: &TopicPartition) -> Vec<Range<Offset>> {
        let Some(topic) = self.topic_id(&at.topic) else { return Vec::new() };
        self.control.catalogue().recoveries.gaps(GroupId::partition_of(topic, at.partition))
    }
}

/// Returns a partition's start and end offsets according to a replica, even if it is not the leader.
fn extent_of(replica: &Partition) -> Option<PartitionOffsetBounds> {
    replica.readable().ok()?;
    let ReadableEnds { high_watermark, stable: end } = replica.ends();
    let failing = replica.tiering().filter(|status| status.state.is_trouble());
    Some(PartitionOffsetBounds {
        start: replica.known_start().ok(),
        end,
        time: None,
        is_led: replica.leads().is_some(),
        uncommitted_end: (high_watermark > end).then_some(high_watermark),
        unreadable_before: failing.map(|status| status.local_start),
    })
}
