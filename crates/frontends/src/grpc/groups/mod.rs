//! `duramen.v1.Groups`: shows consumer groups, sets their positions, and lets clients be members. The node that
//! coordinates a group answers; others name it.

mod member;
mod range;
mod troubles;

use super::deadline;
use super::dispatch::Client;
use super::{Answer, Answers};
use crate::groups::asker;
use crate::net::authenticator::AuthContext;
use crate::net::drain::Drain;
use crate::refusal::Refusal;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{NodeId, Term, TopicName};
use duramen_state::access::Action;
use duramen_state::api::ends::{EndsApi, KnownEnds};
use duramen_state::api::groups::{
    CommitPositions, DescribedGroup, DescribedMember, GroupAnswer, GroupError, GroupRequest,
    GroupsApi, ListedGroup, Position, TopicPartition, consumer,
};
use duramen_state::api::partition::LeaderHint;
use duramen_state::api::topics::TopicsApi;
use member::Member;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Groups in one message of a list.
const LISTED_AT_ONCE: usize = 1_000;
/// Events that a member has yet to read.
const EVENTS_WAITING_MAX: usize = 16;

/// The consumer groups that the service is about.
#[derive(Debug, Clone)]
pub struct GroupParts {
    /// The groups.
    pub groups: Arc<dyn GroupsApi>,
    /// Where partitions end.
    pub ends: Arc<dyn EndsApi>,
}

#[derive(Debug, Clone)]
pub struct GroupsService<T> {
    pub parts: GroupParts,
    pub topics: T,
    /// The longest that one unary call may wait for its answer.
    pub wait_max: Duration,
    pub drain: Drain,
}

impl<T: TopicsApi> GroupsService<T> {
    /// Asks the group's coordinator, if that is this node.
    async fn ask(
        &self,
        group: &str,
        request: GroupRequest,
        auth: &AuthContext,
    ) -> Result<GroupAnswer, Refusal> {
        let answer = self.parts.groups.ask(group, request, asker(auth)).await;
        answer.map_err(|error| self.refusal(group, error))
    }

    /// The refusal for an error. It names the coordinator if that is another node.
    fn refusal(&self, group: &str, error: GroupError) -> Refusal {
        if error != GroupError::NotCoordinator {
            return error.into();
        }
        let node = self.parts.groups.coordinator(group);
        let hint = node.map(|node| LeaderHint {
            node,
            rpc_addr: self.topics.address_of(node),
            term: Term(0),
        });
        match hint.filter(|hint| !hint.rpc_addr.is_empty()) {
            Some(hint) => Refusal::not_coordinator(hint),
            None => error.into(),
        }
    }

    /// The positions of a group in the topics that the client may consume.
    async fn positions(
        &self,
        group: &str,
        auth: &AuthContext,
    ) -> Result<BTreeMap<TopicPartition, Position>, Refusal> {
        match self.ask(group, GroupRequest::Fetch(None), auth).await? {
            GroupAnswer::Positions(all) => {
                visible(all.into_iter().filter_map(|(at, position)| Some((at, position?))), auth)
            }
            _ => Err(GroupError::Loading.into()),
        }
    }

    async fn describe(
        &self,
        group: String,
        auth: &AuthContext,
    ) -> Result<pb::GroupDescription, Refusal> {
        let GroupAnswer::Described(described) =
            self.ask(&group, GroupRequest::Describe, auth).await?
        else {
            return Err(GroupError::Loading.into());
        };
        let positions = self.positions(&group, auth).await?;
        let readers = visible(readers(&described), auth)?;
        let mut ends = KnownEnds::default();
        ends.learn(&*self.parts.ends, positions.keys().chain(readers.keys())).await;
        let mut all: Vec<&TopicPartition> = positions.keys().chain(readers.keys()).collect();
        all.sort_unstable();
        all.dedup();
        let partitions = all.into_iter().map(|at| {
            let position = positions.get(at);
            pb::GroupPartition {
                topic: at.topic.to_string(),
                partition: at.partition,
                position: position.map(|position| position.offset),
                end: ends.end(at).map(|end| end.0),
                lag: position.and_then(|position| ends.lag(at, position)),
                member: readers.get(at).cloned().unwrap_or_default(),
            }
        });
        let partitions: Vec<pb::GroupPartition> = partitions.collect();
        let troubles = troubles::of(&group, &described, &partitions);
        let coordinator = self.parts.groups.coordinator(&group);
        let DescribedGroup { state, protocol_type, protocol, generation, .. } = described;
        Ok(pb::GroupDescription {
            group,
            state: state.name().into(),
            protocol_type,
            assignor: protocol,
            generation,
            coordinator: coordinator.map_or(0, |NodeId(node)| node),
            rebalanced_because: described.rebalanced_because,
            members: described.members.into_iter().map(member).collect(),
            lag: sum(partitions.iter().map(|partition| partition.lag)),
            partitions,
            troubles,
        })
    }

    /// The groups with their lag, as far as the client may see it.
    async fn summaries(
        &self,
        groups: Vec<ListedGroup>,
        ends: &mut KnownEnds,
        auth: &AuthContext,
    ) -> Result<Vec<pb::GroupSummary>, Refusal> {
        let mut positions = Vec::with_capacity(groups.len());
        for listed in &groups {
            // A group that was deleted or has moved meanwhile is listed without its lag.
            positions.push(self.positions(&listed.group, auth).await.unwrap_or_default());
        }
        auth.check_policy_known()?;
        // For all groups at once: a node that does not answer is waited for only once.
        ends.learn(&*self.parts.ends, positions.iter().flat_map(BTreeMap::keys)).await;
        let summaries = groups.into_iter().zip(positions).map(|(listed, positions)| {
            let ListedGroup { group, protocol_type, state, members } = listed;
            let lag = sum(positions.iter().map(|(at, position)| ends.lag(at, position)));
            let (state, members) = (state.name().into(), members as u32);
            pb::GroupSummary { group, state, protocol_type, members, lag }
        });
        Ok(summaries.collect())
    }

    /// A position of a request, if its partition exists.
    fn checked(
        &self,
        wanted: pb::PartitionPosition,
    ) -> Result<(TopicPartition, Position), Refusal> {
        let pb::PartitionPosition { topic, partition, offset } = wanted;
        self.topics.partition(&topic, partition)?;
        let topic = TopicName::new(&topic).map_err(|error| Refusal::invalid(error.to_string()))?;
        let offset = offset.and_then(|offset| i64::try_from(offset).ok());
        let offset = offset.ok_or_else(|| {
            Refusal::invalid(format!("the position in {topic}/{partition} has no valid offset"))
        })?;
        let position = Position { offset, leader_epoch: -1, text: String::new() };
        Ok((TopicPartition { topic, partition }, position))
    }
}

/// The entries of the topics that the client may consume.
fn visible<V>(
    all: impl IntoIterator<Item = (TopicPartition, V)>,
    auth: &AuthContext,
) -> Result<BTreeMap<TopicPartition, V>, Refusal> {
    let shown = auth.permitted(&[Action::Consume], all, |(at, _)| at.topic.as_str())?;
    Ok(shown.into_iter().collect())
}

/// The member that reads each partition.
fn readers(group: &DescribedGroup) -> BTreeMap<TopicPartition, String> {
    let is_of_consumers = group.protocol_type == consumer::PROTOCOL_TYPE;
    let members = group.members.iter().filter(|_| is_of_consumers);
    let assigned = members.flat_map(|member| {
        let partitions = consumer::partitions(&member.assignment).into_iter();
        partitions.map(|at| (at, member.member.clone()))
    });
    assigned.collect()
}

fn member(member: DescribedMember) -> pb::GroupMember {
    pb::GroupMember {
        id: member.member,
        instance: member.instance,
        client: member.client,
        host: member.host,
        silent_ms: u64::try_from(member.silent_for.as_millis()).unwrap_or(u64::MAX),
        awaited: member.is_awaited,
    }
}

/// The sum of what is known; `None` if nothing is.
fn sum(lags: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    lags.flatten().reduce(u64::saturating_add)
}

#[tonic::async_trait]
impl<T: TopicsApi> pb::groups_server::Groups for GroupsService<T> {
    type ListGroupsStream = Answers<pb::ListGroupsResponse>;

    async fn list_groups(
        &self,
        request: Request<pb::ListGroupsRequest>,
    ) -> Answer<Self::ListGroupsStream> {
        let auth = AuthContext::of(request.extensions());
        let mut groups = self.parts.groups.list().await.map_err(Refusal::from)?;
        groups.sort_unstable_by(|a, b| b.group.cmp(&a.group));
        let state = (self.clone(), groups, KnownEnds::default(), auth);
        let lists =
            futures_util::stream::unfold(state, |(service, mut left, mut ends, auth)| async {
                if left.is_empty() {
                    return None;
                }
                let mut next = left.split_off(left.len().saturating_sub(LISTED_AT_ONCE));
                next.reverse();
                let groups = service.summaries(next, &mut ends, &auth).await;
                let listed = groups.map(|groups| pb::ListGroupsResponse { groups });
                Some((listed.map_err(Status::from), (service, left, ends, auth)))
            });
        Ok(Response::new(Box::pin(lists)))
    }

    async fn describe_group(
        &self,
        request: Request<pb::DescribeGroupRequest>,
    ) -> Answer<pb::GroupDescription> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = AuthContext::of(request.extensions());
        let describing = self.describe(request.into_inner().group, &auth);
        Ok(Response::new(deadline::within(time, describing, Refusal::read_deadline).await?))
    }

    async fn commit_positions(
        &self,
        request: Request<pb::CommitPositionsRequest>,
    ) -> Answer<pb::CommitPositionsResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = AuthContext::of(request.extensions());
        let pb::CommitPositionsRequest { group, positions } = request.into_inner();
        let positions = positions.into_iter().map(|wanted| {
            auth.check(Action::Consume, &wanted.topic)?;
            self.checked(wanted)
        });
        let positions = positions.collect::<Result<_, Refusal>>()?;
        let commit = GroupRequest::Commit(CommitPositions { by: None, positions });
        let committing = async {
            self.ask(&group, commit, &auth).await.map_err(|refusal| match refusal {
                // An operator is no member that could join again.
                no if no == GroupError::UnknownMember.into() => GroupError::NonEmptyGroup.into(),
                other => other,
            })
        };
        deadline::within(time, committing, Refusal::action_deadline).await?;
        Ok(Response::new(pb::CommitPositionsResponse {}))
    }

    async fn delete_group(
        &self,
        request: Request<pb::DeleteGroupRequest>,
    ) -> Answer<pb::DeleteGroupResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let auth = AuthContext::of(request.extensions());
        let group = request.into_inner().group;
        let deleting = self.ask(&group, GroupRequest::Delete, &auth);
        deadline::within(time, deleting, Refusal::action_deadline).await?;
        Ok(Response::new(pb::DeleteGroupResponse {}))
    }

    type JoinStream = ReceiverStream<Result<pb::MemberEvent, Status>>;

    async fn join(
        &self,
        request: Request<Streaming<pb::MemberRequest>>,
    ) -> Answer<Self::JoinStream> {
        let pass = AuthContext::of(request.extensions()).pass(false);
        let client = request.extensions().get::<Client>();
        let host = client.map_or_else(String::new, |client| client.peer.ip().to_string());
        let (events, to_client) = mpsc::channel(EVENTS_WAITING_MAX);
        let member = Member::new(self.clone(), pass, host, request.into_inner(), events);
        // A task of its own: the member must leave its group also when nobody reads the answer any more.
        tokio::spawn(member.run());
        Ok(Response::new(ReceiverStream::new(to_client)))
    }
}
