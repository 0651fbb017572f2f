//! The `duramen.v1.Groups` service, which describes consumer groups, commits their offsets, and lets clients join them.
//! A group's coordinator handles its requests, and other nodes redirect the client there.

mod lag_report;
mod member;
mod range;
mod reset;
mod share;

use super::{ConnectedClient, GrpcResponseStream, GrpcResult, deadline};
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::assigned::GroupType;
use duramen_api::groups::{
    DescribedGroup, DescribedMember, GroupError, GroupRequest, GroupResponse, GroupsApi,
    ListedGroup,
};
use duramen_api::lag::{self, GroupPartitionProgress, LagHistoryApi, OffsetTimestampCache};
use duramen_api::partition::LeaderHint;
use duramen_api::topics::Topics;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::groups::{caller_permissions, describe, visible};
use duramen_cluster::peers::router::concurrently;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::Action;
use duramen_model::{NodeId, Term};
use duramen_net::authenticator::CallerAuthorizer;
use duramen_net::drain::GracefulShutdownSignal;
use futures_util::StreamExt;
use lag_report::{GroupLagReport, millis};
use member::GrpcGroupMember;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The maximum number of groups in one list response.
const GROUPS_PER_RESPONSE: usize = 250;
/// The maximum number of events buffered for a member.
const EVENTS_WAITING_MAX: usize = 16;

/// The components that the `Groups` service uses.
#[derive(Debug, Clone)]
pub struct GroupsServiceDeps {
    /// The group coordinator.
    pub groups: Arc<dyn GroupsApi>,
    /// Provides the end offsets of partitions.
    pub end_offsets: Arc<dyn EndOffsetsApi>,
    /// The recent lag history of each consumer group.
    pub histories: Arc<dyn LagHistoryApi>,
}

#[derive(Debug, Clone)]
pub struct GroupsService {
    pub deps: GroupsServiceDeps,
    pub topics: Topics,
    /// The maximum time that a unary call waits for its result.
    pub wait_max: Duration,
    pub drain: GracefulShutdownSignal,
}

impl GroupsService {
    /// Sends a request to the group's coordinator. Fails if this node is not the coordinator.
    async fn send_request(
        &self,
        group: &str,
        request: GroupRequest,
        auth: &CallerAuthorizer,
    ) -> Result<GroupResponse, Refusal> {
        let response =
            self.deps.groups.send_group_request(group, request, caller_permissions(auth)).await;
        response.map_err(|error| self.to_rejection(group, error))
    }

    /// Converts a group error for the client. If another node is the coordinator, the error names it.
    fn to_rejection(&self, group: &str, error: GroupError) -> Refusal {
        if error != GroupError::NotCoordinator {
            return error.into();
        }
        let node = self.deps.groups.coordinator(group);
        let hint = node.map(|node| LeaderHint {
            node,
            rpc_addr: self.topics.address_of(node),
            term: Term(0),
        });
        match hint.filter(|hint| !hint.rpc_addr.is_empty()) {
            Some(hint) => {
                let name = self.topics.name_of(hint.node);
                Refusal::redirect(
                    hint,
                    format!("{name} coordinates the group: send the request there"),
                )
            }
            None => error.into(),
        }
    }

    /// Returns the group's partitions in the topics that the client may consume. Their lag is not measured yet.
    async fn partitions(
        &self,
        group: &str,
        described: &DescribedGroup,
        auth: &CallerAuthorizer,
    ) -> Result<Vec<GroupPartitionProgress>, Refusal> {
        let GroupResponse::Positions(offsets) =
            self.send_request(group, GroupRequest::Fetch(None), auth).await?
        else {
            return Err(GroupError::Loading.into());
        };
        let all = lag::progress_of(described, offsets, &*self.deps.end_offsets);
        Ok(auth.filter_permitted(&[Action::Consume], all, |entry| {
            entry.topic_partition.topic.as_str()
        })?)
    }

    async fn describe(
        &self,
        group: String,
        auth: &CallerAuthorizer,
    ) -> Result<pb::GroupDescription, Refusal> {
        let GroupsServiceDeps { groups, end_offsets: ends, histories } = &self.deps;
        let described = describe(&**groups, &group, caller_permissions(auth)).await;
        if described == Err(GroupError::UnknownGroup) {
            let found = self.share_group(&group, auth).await?;
            return Ok(self
                .share_descriptions(vec![(group, found)])
                .await
                .pop()
                .unwrap_or_default());
        }
        let (described, details) = described.map_err(|error| self.to_rejection(&group, error))?;
        let (kind, state) = match details {
            Some(details) => (GroupType::Consumer, details.state),
            None => (GroupType::Classic, described.state),
        };
        let mut all = [self.partitions(&group, &described, auth).await?];
        lag::measure(&**ends, &mut all, &mut OffsetTimestampCache::default()).await;
        let [all] = all;
        let gapless = lag::gaps::close(&**ends, &all);
        let (_, wall) = histories.now();
        let GroupLagReport { lag, unread, oldest_unread_ms, findings } =
            GroupLagReport::of(&group, &described, &gapless, &**histories);
        let select = |is_untouched: bool| {
            let selected =
                all.iter().zip(&gapless).filter(|(entry, _)| entry.is_untouched() == is_untouched);
            selected
                .map(|(entry, gapless)| lag_report::partition(entry, gapless, wall))
                .collect::<Vec<_>>()
        };
        let partitions = select(false);
        let other_partitions = select(true);
        let coordinator = groups.coordinator(&group);
        let DescribedGroup { protocol_type, protocol, generation, .. } = described;
        Ok(pb::GroupDescription {
            group,
            state: kind.state_name(state).into(),
            group_type: kind.name().into(),
            protocol_type,
            assignor: protocol,
            generation,
            coordinator: coordinator.map_or(0, |NodeId(node)| node),
            rebalanced_because: described.rebalanced_because,
            members: described.members.into_iter().map(member).collect(),
            lag,
            partitions,
            unread,
            oldest_unread_ms,
            findings,
            other_partitions,
            deliveries_max: None,
        })
    }

    /// Returns a consumer group's description and partitions. Returns `None` if the group was deleted or moved to
    /// another coordinator after it was listed.
    async fn find_group(
        &self,
        group: &str,
        auth: &CallerAuthorizer,
    ) -> Option<(DescribedGroup, Vec<GroupPartitionProgress>)> {
        // Describe the group without a quorum check of the coordinator's leadership. That check happens next anyway,
        // when the committed offsets are fetched.
        let Ok(GroupResponse::Described(described)) = self.deps.groups.describe_hint(group).await
        else {
            return None;
        };
        let partitions = self.partitions(group, &described, auth).await.ok()?;
        Some((described, partitions))
    }

    /// Summarizes groups with their lag and diagnoses, limited to what the client may see.
    async fn summaries(
        &self,
        mut groups: Vec<(ListedGroup, GroupType)>,
        auth: &CallerAuthorizer,
    ) -> Result<Vec<pb::GroupSummary>, Refusal> {
        let mut lookups = Vec::new();
        for (listed, _) in groups.iter().filter(|(_, kind)| *kind == GroupType::Share) {
            lookups.push(async {
                Some((listed.group.clone(), self.share_group(&listed.group, auth).await.ok()?))
            });
        }
        let shares: Vec<_> = concurrently(lookups).collect().await;
        let shares: BTreeMap<_, _> = shares.into_iter().flatten().collect();
        // A share group that could not be described stays in the list, without its lag.
        groups.retain(|(listed, _)| !shares.contains_key(&listed.group));
        let shares = shares.into_iter().collect();
        let shares = self.share_descriptions(shares).await.into_iter().map(share::summary);
        let lookups: Vec<_> =
            groups.iter().map(|(it, _)| self.find_group(&it.group, auth)).collect();
        let found: Vec<_> = concurrently(lookups).collect().await;
        let found = found.into_iter().map(Option::unzip);
        let (described, mut partitions): (Vec<_>, Vec<_>) =
            found.map(|(group, own)| (group, own.unwrap_or_default())).unzip();
        auth.check_policy_known()?;
        lag::measure(
            &*self.deps.end_offsets,
            &mut partitions,
            &mut OffsetTimestampCache::default(),
        )
        .await;
        let all = groups.into_iter().zip(described).zip(partitions);
        let summaries = all.map(|(((listed, kind), described), partitions)| {
            let ListedGroup { group, protocol_type, state, members, .. } = listed;
            let gapless = lag::gaps::close(&*self.deps.end_offsets, &partitions);
            let judge = |known| GroupLagReport::of(&group, &known, &gapless, &*self.deps.histories);
            let GroupLagReport { lag, unread, oldest_unread_ms, findings } =
                described.map(judge).unwrap_or_default();
            pb::GroupSummary {
                group,
                state: kind.state_name(state).into(),
                group_type: kind.name().into(),
                protocol_type,
                members: members as u32,
                lag,
                unread,
                oldest_unread_ms,
                findings,
            }
        });
        let mut all: Vec<_> = summaries.chain(shares).collect();
        all.sort_by(|a, b| a.group.cmp(&b.group));
        Ok(all)
    }
}

fn member(member: DescribedMember) -> pb::GroupMember {
    pb::GroupMember {
        id: member.member,
        instance: member.instance,
        client: member.client,
        host: member.host,
        silent_ms: millis(member.silent_for),
        awaited: member.is_awaited,
    }
}

#[tonic::async_trait]
impl pb::groups_server::Groups for GroupsService {
    type ListGroupsStream = GrpcResponseStream<pb::ListGroupsResponse>;

    async fn list_groups(
        &self,
        request: Request<pb::ListGroupsRequest>,
    ) -> GrpcResult<Self::ListGroupsStream> {
        let auth = CallerAuthorizer::of(request.extensions());
        let (listed, is_complete) =
            self.deps.groups.list_available().await.map_err(Refusal::from)?;
        let mut groups = visible(Ok(listed), &caller_permissions(&auth)).map_err(Refusal::from)?;
        groups.sort_unstable_by(|a, b| b.0.group.cmp(&a.0.group));
        let state = (self.clone(), groups, auth);
        let lists = futures_util::stream::unfold(state, |(service, mut left, auth)| async {
            if left.is_empty() {
                return None;
            }
            let mut next = left.split_off(left.len().saturating_sub(GROUPS_PER_RESPONSE));
            next.reverse();
            let groups = service.summaries(next, &auth).await;
            let listed = groups.map(|groups| pb::ListGroupsResponse { groups });
            Some((listed.map_err(Status::from), (service, left, auth)))
        });
        // An incomplete list ends with an error, so that no client takes a missing group for a deleted one.
        let error = (!is_complete).then(|| Status::from(Refusal::from(GroupError::Loading)));
        let end = futures_util::stream::iter(error.map(Err));
        Ok(Response::new(Box::pin(lists.chain(end))))
    }

    async fn describe_group(
        &self,
        request: Request<pb::DescribeGroupRequest>,
    ) -> GrpcResult<pb::GroupDescription> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = CallerAuthorizer::of(request.extensions());
        let describing = self.describe(request.into_inner().group, &auth);
        Ok(Response::new(deadline::within(time, describing, Refusal::read_deadline).await?))
    }

    async fn commit_positions(
        &self,
        request: Request<pb::CommitPositionsRequest>,
    ) -> GrpcResult<pb::CommitPositionsResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = CallerAuthorizer::of(request.extensions());
        Ok(Response::new(self.reset(request.into_inner(), &auth, time).await?))
    }

    async fn delete_group(
        &self,
        request: Request<pb::DeleteGroupRequest>,
    ) -> GrpcResult<pb::DeleteGroupResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = CallerAuthorizer::of(request.extensions());
        let group = request.into_inner().group;
        let deleting = self.send_request(&group, GroupRequest::Delete, &auth);
        deadline::within(time, deleting, Refusal::action_deadline).await?;
        Ok(Response::new(pb::DeleteGroupResponse {}))
    }

    type JoinStream = ReceiverStream<Result<pb::MemberEvent, Status>>;

    #[allow(clippy::disallowed_methods, reason = "ends with its call")]
    async fn join(
        &self,
        request: Request<Streaming<pb::MemberRequest>>,
    ) -> GrpcResult<Self::JoinStream> {
        let permissions = CallerAuthorizer::of(request.extensions()).cached_permissions(false);
        let client = request.extensions().get::<ConnectedClient>();
        let host = client.map_or_else(String::new, |client| client.peer.ip().to_string());
        let (events, to_client) = mpsc::channel(EVENTS_WAITING_MAX);
        let member =
            GrpcGroupMember::new(self.clone(), permissions, host, request.into_inner(), events);
        // The member needs its own task, because it must leave its group even if nobody reads the responses any more.
        tokio::spawn(member.run());
        Ok(Response::new(ReceiverStream::new(to_client)))
    }
}
