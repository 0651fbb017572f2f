//! The `duramen.v1.Peer` calls for cold files, compaction and integrity checks.

use super::{GrpcResult, PeerServiceDeps};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::storage::integrity::CheckScope;
use duramen_model::{GroupId, TopicId};
use prost::Message;
use tonic::{Response, Status};

pub(super) async fn read(
    parts: &PeerServiceDeps,
    request: pb::ReadColdRequest,
) -> GrpcResult<pb::ReadColdResponse> {
    let compaction = for_member(parts, &request.cluster_id, parts.compaction.as_deref())?;
    let group = GroupId::from_raw(request.group);
    let group = group.ok_or_else(|| Status::invalid_argument("invalid Raft group id"))?;
    let bytes_max = if request.bytes_max == 0 { u64::MAX } else { request.bytes_max };
    let content =
        compaction.read_cold(group, request.file, request.position_bytes, bytes_max).await;
    let content = content.map_err(Status::failed_precondition)?;
    Ok(Response::new(pb::ReadColdResponse { content }))
}

pub(super) async fn compact(
    parts: &PeerServiceDeps,
    request: &pb::CompactRequest,
) -> GrpcResult<pb::CompactResponse> {
    let compaction = for_member(parts, &request.cluster_id, parts.compaction.as_deref())?;
    let replicas =
        compaction.local_status(&request.topic, TopicId(request.topic_id), request.start).await;
    let replicas = pb::TopicCompaction { replicas }.encode_to_vec().into();
    Ok(Response::new(pb::CompactResponse { replicas }))
}

pub(super) async fn check(
    parts: &PeerServiceDeps,
    request: &pb::CheckRequest,
) -> GrpcResult<pb::CheckResponse> {
    let integrity = for_member(parts, &request.cluster_id, parts.integrity.as_deref())?;
    let start = CheckScope::of_request(request.start, request.tiered);
    let replicas = integrity.local_status(request.first_group..=request.last_group, start).await;
    let replicas = pb::ReplicaChecks { replicas, node: 0 }.encode_to_vec().into();
    Ok(Response::new(pb::CheckResponse { replicas }))
}

fn for_member<A>(parts: &PeerServiceDeps, cluster_id: &str, api: Option<A>) -> Result<A, Status> {
    match (parts.me.get(), api) {
        (Some(me), _) if me.cluster_id != cluster_id => {
            Err(Status::permission_denied("this node belongs to another cluster"))
        }
        (Some(_), Some(api)) => Ok(api),
        _ => {
            Err(Status::unavailable("this node is not a member of a cluster yet; try again later"))
        }
    }
}
