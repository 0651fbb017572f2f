//! Calls to another node for the compaction status of its replicas, and for their cold files.

use crate::peers::RemoteNodeClient;
use crate::peers::connection_pool::ON_OWN_BEHALF;
use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{GroupId, TopicId, TopicName};
use pb::peer_client::PeerClient;
use prost::Message;
use std::time::Duration;

/// The timeout for another node's report on the compaction of its replicas.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for receiving a chunk of a cold file.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

impl RemoteNodeClient<'_> {
    /// Returns the compaction status of the other node's replicas of a topic. If `start` is set, also requests a
    /// compaction run on each of them.
    pub async fn compaction(
        &self,
        (name, id): (&TopicName, TopicId),
        start: bool,
    ) -> Result<Vec<pb::ReplicaCompaction>, String> {
        let cluster_id = self.cluster_id.clone();
        let topic = name.to_string();
        let request = pb::CompactRequest { cluster_id, topic, topic_id: id.0, start };
        let response = self.links.call_idempotent(
            &self.address,
            REPORT_TIMEOUT,
            ON_OWN_BEHALF,
            request,
            |to, request| async { PeerClient::new(to).compact(request).await },
        );
        let response = response.await.map_err(|error| error.to_string())?;
        let decoded = pb::TopicCompaction::decode(response.replicas);
        decoded.map(|all| all.replicas).map_err(|error| error.to_string())
    }

    /// Reads a chunk of a cold file. The result is empty at the end of the file.
    pub async fn read_cold(
        &self,
        group: GroupId,
        file: String,
        position_bytes: u64,
        bytes_max: u64,
    ) -> Result<Bytes, String> {
        let cluster_id = self.cluster_id.clone();
        let group = group.raw();
        let request = pb::ReadColdRequest { cluster_id, group, file, position_bytes, bytes_max };
        let response = self.links.call_idempotent(
            &self.address,
            CHUNK_TIMEOUT,
            ON_OWN_BEHALF,
            request,
            |to, request| async { PeerClient::new(to).read_cold(request).await },
        );
        Ok(response.await.map_err(|error| error.to_string())?.content)
    }
}
