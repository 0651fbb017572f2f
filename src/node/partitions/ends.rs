//! Where partitions end: from the replica here if it leads, otherwise from the node that does.

use super::topics::NodeTopics;
use crate::api::ends::{Ending, EndsApi};
use crate::api::groups::TopicPartition;
use crate::api::partition::PartitionApi;
use crate::api::topics::{Found, TopicsApi};
use crate::guards::tls::ClientTls;
use crate::model::{NodeId, Offset};
use crate::wire::client::ClientError;
use crate::wire::pb::duramen::v1 as pb;
use crate::wire::peer::{ENDS_MAX, PeerClient, PeerProof};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long another node may take to answer.
const CALL_MAX: Duration = Duration::from_secs(2);

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct NodeEnds {
    pub topics: NodeTopics,
    pub tls: Option<ClientTls>,
    pub proof: PeerProof,
}

/// Partitions that another node leads, and their places among all that were asked for.
type Asked = Vec<(usize, TopicPartition)>;

impl NodeEnds {
    fn end_here(&self, at: &TopicPartition, must_lead: bool) -> Option<Offset> {
        match self.topics.partition(at.topic.as_str(), at.partition) {
            Ok(Found::Here(replica)) if !must_lead || replica.leads().is_some() => {
                replica.readable().ok().map(|()| replica.high_watermark())
            }
            _ => None,
        }
    }

    async fn ask(&self, node: NodeId, asked: &Asked) -> Result<Vec<i64>, ClientError> {
        let address = self.topics.address_of(node);
        let client = PeerClient::connect(&address, CALL_MAX, self.tls.as_ref()).await?;
        let mut client = client.proving(&self.proof);
        let cluster_id = self.topics.control().catalogue().cluster_id.clone();
        let mut ends = Vec::with_capacity(asked.len());
        for some in asked.chunks(ENDS_MAX) {
            let partitions = some.iter().map(|(_, at)| pb::PartitionName {
                topic: at.topic.to_string(),
                partition: at.partition,
            });
            let (cluster_id, partitions) = (cluster_id.clone(), partitions.collect());
            ends.extend(client.ends(pb::EndsRequest { cluster_id, partitions }).await?.ends);
        }
        Ok(ends)
    }
}

impl EndsApi for NodeEnds {
    fn here(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
        partitions.iter().map(|at| self.end_here(at, true)).collect()
    }

    fn ends(&self, partitions: Vec<TopicPartition>) -> Ending {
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
