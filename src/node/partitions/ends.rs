//! Where partitions end: from the replica here if it leads, otherwise from the node that does.

use super::topics::NodeTopics;
use crate::api::ends::{EndsApi, PendingEnds};
use crate::api::groups::TopicPartition;
use crate::api::partition::PartitionApi;
use crate::api::topics::{Found, TopicsApi};
use crate::frontends::links::NodeLinks;
use crate::guards::tls::ClientTls;
use crate::model::{NodeId, Offset};
use crate::wire::pb::duramen::v1 as pb;
use crate::wire::peer::{ENDS_MAX, PeerProof};
use futures_util::future::join_all;
use pb::peer_client::PeerClient;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long another node may take to answer.
const CALL_MAX: Duration = Duration::from_secs(2);

/// Clones share the connections to other nodes.
#[derive(Debug, Clone)]
pub(crate) struct NodeEnds {
    topics: NodeTopics,
    links: NodeLinks,
}

/// Partitions that another node leads, and their positions among all that were asked for.
type Asked = Vec<(usize, TopicPartition)>;

impl NodeEnds {
    /// `streams_max`: the calls that a node serves on one connection.
    pub fn new(
        topics: NodeTopics,
        tls: Option<ClientTls>,
        proof: PeerProof,
        streams_max: u32,
    ) -> Self {
        Self { topics, links: NodeLinks::new(tls, proof, CALL_MAX, streams_max) }
    }

    fn end_here(&self, at: &TopicPartition, must_lead: bool) -> Option<Offset> {
        match self.topics.partition(at.topic.as_str(), at.partition) {
            Ok(Found::Here(replica)) if !must_lead || replica.leads().is_some() => {
                replica.readable().ok().map(|()| replica.high_watermark())
            }
            _ => None,
        }
    }

    /// `None` if the node does not answer. The next call then opens a new connection, because this one may be
    /// broken without a sign.
    async fn ask(&self, node: NodeId, asked: &Asked) -> Option<Vec<i64>> {
        let address = self.topics.address_of(node);
        let mut ends = Vec::with_capacity(asked.len());
        for some in asked.chunks(ENDS_MAX) {
            let Some(answer) = self.call(&address, some).await else {
                self.links.forget(&address);
                return None;
            };
            ends.extend(answer.ends);
        }
        Some(ends)
    }

    async fn call(
        &self,
        address: &str,
        asked: &[(usize, TopicPartition)],
    ) -> Option<pb::EndsResponse> {
        let cluster_id = self.topics.control().catalogue().cluster_id.clone();
        let partitions = asked.iter().map(|(_, at)| pb::PartitionName {
            topic: at.topic.to_string(),
            partition: at.partition,
        });
        let request = pb::EndsRequest { cluster_id, partitions: partitions.collect() };
        // The node asks for itself, so it names no client.
        let (link, request) = self.links.prepare(address, "", request).await.ok()?;
        let mut client = PeerClient::new(link.channel());
        let answer = tokio::time::timeout(CALL_MAX, client.ends(request)).await;
        Some(answer.ok()?.ok()?.into_inner())
    }
}

impl EndsApi for NodeEnds {
    fn here(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
        partitions.iter().map(|at| self.end_here(at, true)).collect()
    }

    fn ends(&self, partitions: Vec<TopicPartition>) -> PendingEnds {
        let node = self.clone();
        Box::pin(async move {
            let mut ends = node.here(&partitions);
            let mut elsewhere: BTreeMap<NodeId, Asked> = BTreeMap::new();
            for (position, at) in partitions.into_iter().enumerate() {
                if ends[position].is_some() {
                    continue;
                }
                // The end that a follower knows may be a moment old. It counts only if the leader cannot be asked.
                ends[position] = node.end_here(&at, false);
                let leader = node.topics.leader(at.topic.as_str(), at.partition);
                let other = leader.filter(|known| Some(known.node) != node.topics.control().node());
                if let Some(leader) = other {
                    elsewhere.entry(leader.node).or_default().push((position, at));
                }
            }
            let asking = elsewhere.iter().map(|(leader, asked)| node.ask(*leader, asked));
            for (answer, asked) in join_all(asking).await.into_iter().zip(elsewhere.values()) {
                // A node that is away, or too old to answer, leaves its partitions as they are.
                for (end, (position, _)) in answer.unwrap_or_default().into_iter().zip(asked) {
                    let end = u64::try_from(end).ok().map(Offset);
                    ends[*position] = end.or(ends[*position]);
                }
            }
            ends
        })
    }
}
