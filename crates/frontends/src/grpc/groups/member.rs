//! Group membership for a gRPC client. The node joins the group, assigns partitions and sends heartbeats on the
//! client's behalf, and tells the client which partitions to read. The member leaves when the client's stream ends.

use super::{GroupsService, range};
use duramen_api::confirm::catch_up_if_unknown;
use duramen_api::groups::{
    AssignmentProtocol, CONNECTION_LOST_REASON, CommitGroupOffsetsRequest, GroupError,
    GroupMemberIdentity, GroupRequest, GroupResponse, JoinGroupOutcome, JoinGroupParams,
    LeavingMember, SyncGroupParams, TopicPartition, consumer,
};
use duramen_api::topics::TopicError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::groups::caller_permissions;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::view::join_names;
use duramen_metadata::access::{Action, Denied};
use duramen_model::TopicName;
use duramen_net::authenticator::CachedPermissions;
use pb::member_event::{Assigned, Committed, Event, Revoked};
use pb::member_request::{JoinAs, Request};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::{Status, Streaming};

/// The maximum number of topics that a member subscribes to.
const TOPICS_MAX: usize = 1_000;
/// The default session timeout. It determines how long a member stays in the group after its node fails.
const SESSION_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The default time that a client has to release its partitions during a rebalance.
const REBALANCE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// The heartbeat interval. It is short because a member only learns of a rebalance from its next heartbeat. Frequent
/// heartbeats are cheap, since the coordinator runs in the same process.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// How often the consumer group's leader checks whether the subscribed topics have gained partitions.
const PARTITION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of join attempts while the group has no coordinator. The pauses between them add up to a few
/// seconds.
const TRIES_MAX: u32 = 50;
/// The pause before retrying a request that a rebalance interrupted.
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub struct GrpcGroupMember {
    service: GroupsService,
    permissions: CachedPermissions,
    host: String,
    requests: Streaming<pb::MemberRequest>,
    events: mpsc::Sender<Result<pb::MemberEvent, Status>>,
    join_request: JoinAs,
    topics: Vec<TopicName>,
    /// The member id, which is empty until the group assigns one.
    id: String,
    generation: i32,
    /// The partition count of each topic that the consumer group subscribes to, as of the last assignment. Empty unless
    /// this member is the group's leader.
    last_partition_counts: Vec<(TopicName, u32)>,
}

/// The reason a client's stream ends.
#[derive(Debug)]
enum MemberExitReason {
    /// The client closed the stream.
    Left,
    /// The stream broke, for example because the client crashed.
    Disconnected,
    /// An error occurred that must be reported to the client.
    Refused(Refusal),
    /// Another node coordinates the group, or soon will. The member stays in the group.
    Moved(Refusal),
}

impl From<Refusal> for MemberExitReason {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Denied> for MemberExitReason {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NotKnownYet { .. } => Self::Moved(denied.into()),
            denied => Self::Refused(denied.into()),
        }
    }
}

impl GrpcGroupMember {
    pub fn new(
        service: GroupsService,
        permissions: CachedPermissions,
        host: String,
        requests: Streaming<pb::MemberRequest>,
        events: mpsc::Sender<Result<pb::MemberEvent, Status>>,
    ) -> Self {
        let join_request = JoinAs::default();
        let topics = Vec::new();
        let id = String::new();
        let generation = 0;
        let counted = Vec::new();
        Self {
            service,
            permissions,
            host,
            requests,
            events,
            join_request,
            topics,
            id,
            generation,
            last_partition_counts: counted,
        }
    }

    /// Participates in the group until the client's stream ends.
    pub async fn run(mut self) {
        let drain = self.service.drain.clone();
        let end = tokio::select! {
            end = self.participate() => match end {
                Err(end) => end,
                Ok(never) => match never {},
            },
            () = drain.begun() => MemberExitReason::Moved(Refusal::draining()),
        };
        if !matches!(end, MemberExitReason::Moved(_)) && !self.id.is_empty() {
            let member = self.id.clone();
            let reason = Some(match end {
                MemberExitReason::Disconnected => CONNECTION_LOST_REASON.to_owned(),
                _ => "its stream ended".to_owned(),
            });
            let leave = GroupRequest::Leave(vec![LeavingMember { member, instance: None, reason }]);
            // Skip the permission check if the member has joined, so that it can leave even after its permission was
            // revoked. Before the join (generation 0), the member id is unverified and could be another client's, so
            // the coordinator must check the permissions.
            let by = if self.generation == 0 {
                caller_permissions(self.permissions.auth())
            } else {
                None
            };
            // If the leave request fails, the coordinator removes the member once its session times out.
            let _ = self
                .service
                .deps
                .groups
                .send_group_request(&self.join_request.group, leave, by)
                .await;
        }
        if let MemberExitReason::Refused(refusal) | MemberExitReason::Moved(refusal) = end {
            // An error means that the client is gone.
            let _ = self.events.send(Err(refusal.into())).await;
        }
    }

    async fn participate(&mut self) -> Result<Infallible, MemberExitReason> {
        self.begin().await?;
        let mut tries = 0;
        loop {
            let joined = match self.join().await {
                // Retry, because the consumer group's coordinator is still starting on this node or being elected.
                Err(MemberExitReason::Moved(error))
                    if error.retry_after().is_some() && tries < TRIES_MAX =>
                {
                    tries += 1;
                    sleep(error.retry_after().unwrap_or_default()).await;
                    continue;
                }
                joined => joined?,
            };
            tries = 0;
            if let Some(partitions) = self.sync(joined).await? {
                let partitions = self.with_committed_offsets(partitions).await?;
                let member_id = self.id.clone();
                let generation = self.generation;
                self.send_event(Event::Assigned(Assigned { member_id, generation, partitions }))
                    .await?;
                self.heartbeat_until_rebalance().await?;
            }
        }
    }

    /// Reads and validates the stream's first request, which names the consumer group and the topics.
    async fn begin(&mut self) -> Result<(), MemberExitReason> {
        let Request::Member(join_request) = self.next().await? else {
            return Err(Refusal::invalid("the first request must have `member` set").into());
        };
        if join_request.topics.is_empty() || join_request.topics.len() > TOPICS_MAX {
            let message = format!("a member must subscribe to 1 to {TOPICS_MAX} topics");
            return Err(Refusal::invalid(message).into());
        }
        let mut deleted = None;
        for topic in &join_request.topics {
            // Check the permission first, so that unauthorized clients cannot learn which topics exist.
            self.permissions.check(Action::Consume, topic)?;
            catch_up_if_unknown(&self.service.topics, topic, 0).await.map_err(Refusal::from)?;
            match self.service.topics.partition(topic, 0) {
                Ok(_) => self.topics.extend(TopicName::new(topic)),
                // A client with a member id is rejoining, so the topic existed when it first joined and has since been
                // deleted.
                Err(error @ TopicError::UnknownTopic { .. }) if !join_request.id.is_empty() => {
                    deleted = Some(error);
                }
                Err(error) => return Err(Refusal::from(error).into()),
            }
        }
        if self.topics.is_empty()
            && let Some(error) = deleted
        {
            return Err(Refusal::from(error).into());
        }
        self.id.clone_from(&join_request.id);
        self.join_request = join_request;
        Ok(())
    }

    async fn next(&mut self) -> Result<Request, MemberExitReason> {
        read(self.requests.message().await)
    }

    /// Sends the group coordinator a request that does not have to wait for other members.
    async fn send_request(
        &self,
        request: GroupRequest,
    ) -> Result<Result<GroupResponse, GroupError>, MemberExitReason> {
        let by = caller_permissions(self.permissions.auth());
        self.check_coordinator_moved(
            self.service
                .deps
                .groups
                .send_group_request(&self.join_request.group, request, by)
                .await,
        )
    }

    /// Sends the group coordinator a join or sync request, whose response waits for the other members. Returns early if
    /// the client leaves in the meantime.
    async fn send_rebalance_request(
        &mut self,
        request: GroupRequest,
    ) -> Result<Result<GroupResponse, GroupError>, MemberExitReason> {
        let by = caller_permissions(self.permissions.auth());
        let mut response_future =
            self.service.deps.groups.send_group_request(&self.join_request.group, request, by);
        loop {
            tokio::select! {
                answer = &mut response_future => return self.check_coordinator_moved(answer),
                request = self.requests.message() => {
                    if let Request::Commit(_) = read(request)? {
                        let error = GroupError::RebalanceInProgress.to_string();
                        self.send_event(Event::Committed(Committed { error })).await?;
                    }
                }
            }
        }
    }

    fn check_coordinator_moved(
        &self,
        response: Result<GroupResponse, GroupError>,
    ) -> Result<Result<GroupResponse, GroupError>, MemberExitReason> {
        match response {
            Err(
                error @ (GroupError::NotCoordinator
                | GroupError::Loading
                | GroupError::PolicyUnknown(_)),
            ) => Err(MemberExitReason::Moved(
                self.service.to_rejection(&self.join_request.group, error),
            )),
            response => Ok(response),
        }
    }

    async fn send_event(&self, event: Event) -> Result<(), MemberExitReason> {
        let event = pb::MemberEvent { event: Some(event) };
        self.events.send(Ok(event)).await.map_err(|_| MemberExitReason::Left)
    }

    /// Checks that the client may still read its topics.
    fn check_access(&mut self) -> Result<(), MemberExitReason> {
        for topic in &self.topics {
            self.permissions.check(Action::Consume, topic.as_str())?;
        }
        Ok(())
    }

    /// Joins the group's next generation.
    async fn join(&mut self) -> Result<JoinGroupOutcome, MemberExitReason> {
        let or = |requested: u32, default| match requested {
            0 => default,
            millis => Duration::from_millis(millis.into()),
        };
        loop {
            self.check_access()?;
            let metadata = consumer::subscription(&self.topics);
            let join = JoinGroupParams {
                member: self.id.clone(),
                instance: None,
                client: self.join_request.client.clone(),
                host: self.host.clone(),
                session_timeout: or(self.join_request.session_timeout_ms, SESSION_TIMEOUT_DEFAULT),
                rebalance_timeout: or(
                    self.join_request.rebalance_timeout_ms,
                    REBALANCE_TIMEOUT_DEFAULT,
                ),
                protocol_type: consumer::PROTOCOL_TYPE.into(),
                protocols: vec![AssignmentProtocol { name: range::NAME.into(), metadata }],
                needs_id_first: true,
                may_skip_assignment: false,
                reason: None,
            };
            match self.send_rebalance_request(GroupRequest::Join(Box::new(join))).await? {
                Ok(GroupResponse::Joined(joined)) => {
                    self.id.clone_from(&joined.member);
                    self.generation = joined.generation;
                    return Ok(joined);
                }
                Err(GroupError::MemberIdRequired { member }) => self.id = member,
                Err(GroupError::UnknownMember) => {
                    self.id.clear();
                    sleep(RETRY_DELAY).await;
                }
                Ok(_) | Err(GroupError::RebalanceInProgress) => sleep(RETRY_DELAY).await,
                Err(error) => return Err(Refusal::from(error).into()),
            }
        }
    }

    /// Performs the `SyncGroupParams` step of a rebalance. Returns the partitions assigned to this member, or `None` if it
    /// must rejoin. If this member is the consumer group's leader, it first computes the assignment for all members.
    async fn sync(
        &mut self,
        joined: JoinGroupOutcome,
    ) -> Result<Option<Vec<TopicPartition>>, MemberExitReason> {
        let is_leader = joined.leader == joined.member;
        let topics = if is_leader { range::all_topics(&joined.members) } else { Vec::new() };
        self.last_partition_counts = self.partition_counts(topics.into_iter());
        let count = |topic: &TopicName| {
            let counted = self.last_partition_counts.iter().find(|(known, _)| known == topic);
            counted.map_or(0, |(_, count)| *count)
        };
        let assignments =
            if is_leader { range::assign(&joined.members, count) } else { Vec::new() };
        let protocol_type = Some(joined.protocol_type);
        let protocol = Some(joined.protocol);
        let by = self.membership();
        let sync = SyncGroupParams { by, protocol_type, protocol, assignments };
        match self.send_rebalance_request(GroupRequest::Sync(sync)).await? {
            Ok(GroupResponse::Synced(synced)) => Ok(Some(consumer::partitions(&synced.assignment))),
            Err(GroupError::InconsistentProtocol) => {
                Err(Refusal::from(GroupError::InconsistentProtocol).into())
            }
            _ => {
                sleep(RETRY_DELAY).await;
                Ok(None)
            }
        }
    }

    /// Returns each topic with its partition count.
    fn partition_counts(&self, topics: impl Iterator<Item = TopicName>) -> Vec<(TopicName, u32)> {
        let counted = topics.map(|topic| {
            let known = self.service.topics.topic(topic.as_str());
            (topic, known.map_or(0, |known| known.partitions.len() as u32))
        });
        counted.collect()
    }

    fn membership(&self) -> GroupMemberIdentity {
        GroupMemberIdentity { generation: self.generation, member: self.id.clone(), instance: None }
    }

    async fn with_committed_offsets(
        &self,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<pb::PartitionPosition>, MemberExitReason> {
        let found = match self.send_request(GroupRequest::Fetch(Some(partitions))).await? {
            Ok(GroupResponse::Positions(found)) => found,
            response => {
                let error = response.err().unwrap_or(GroupError::Loading);
                return Err(Refusal::from(error).into());
            }
        };
        let with_offsets = found.into_iter().map(|(at, committed_offset)| pb::PartitionPosition {
            topic: at.topic.into(),
            partition: at.partition,
            offset: committed_offset
                .and_then(|committed_offset| u64::try_from(committed_offset.offset).ok()),
        });
        Ok(with_offsets.collect())
    }

    /// Sends heartbeats and commits offsets until the group rebalances and the client has released its partitions.
    async fn heartbeat_until_rebalance(&mut self) -> Result<(), MemberExitReason> {
        let mut is_revoked = false;
        let mut heartbeats = interval(HEARTBEAT_INTERVAL);
        let mut partition_checks = interval(PARTITION_CHECK_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let must_join_again = tokio::select! {
                _ = heartbeats.tick() => {
                    let heartbeat = GroupRequest::Heartbeat(self.membership());
                    self.send_request(heartbeat).await?.is_err()
                }
                _ = partition_checks.tick() => self.has_more_partitions(),
                () = self.permissions.wait_for_change() => {
                    self.check_access()?;
                    false
                }
                request = self.requests.message() => {
                    match read(request)? {
                        Request::Commit(positions) => self.commit(positions).await?,
                        Request::Released(_) if is_revoked => return Ok(()),
                        Request::Released(_) => {}
                        Request::Member(_) => {
                            let message = "`member` belongs in the first request only";
                            return Err(Refusal::invalid(message).into());
                        }
                    }
                    false
                }
            };
            if must_join_again && !is_revoked {
                is_revoked = true;
                self.send_event(Event::Revoked(Revoked {})).await?;
            }
        }
    }

    /// Returns whether a subscribed topic's partition count has changed since the last assignment. Always false unless
    /// this member is the consumer group's leader.
    fn has_more_partitions(&self) -> bool {
        let topics = self.last_partition_counts.iter().map(|(topic, _)| topic.clone());
        self.partition_counts(topics) != self.last_partition_counts
    }

    /// Commits the valid offsets, and reports the invalid ones to the client. An offset can be invalid because its
    /// topic was deleted.
    async fn commit(&mut self, commit: pb::Positions) -> Result<(), MemberExitReason> {
        let mut offsets = Vec::new();
        let mut invalid = Vec::new();
        for wanted in commit.positions {
            self.permissions.check(Action::Consume, &wanted.topic)?;
            match self.service.validate_offset(wanted) {
                Ok(committed_offset) => offsets.push(committed_offset),
                Err(refusal) => invalid.push(refusal.message().to_owned()),
            }
        }
        let commit = CommitGroupOffsetsRequest { by: Some(self.membership()), offsets };
        let response = self.send_request(GroupRequest::Commit(commit)).await?;
        let error = response.map_or_else(|error| error.to_string(), |_| join_names(&invalid));
        self.send_event(Event::Committed(Committed { error })).await
    }
}

/// Extracts the client's request. A closed or broken stream means that the client has left.
fn read(received: Result<Option<pb::MemberRequest>, Status>) -> Result<Request, MemberExitReason> {
    match received {
        Ok(Some(pb::MemberRequest { request: Some(request) })) => Ok(request),
        Ok(Some(_)) => Err(Refusal::invalid("the request is empty, or of a newer version").into()),
        Ok(None) => Err(MemberExitReason::Left),
        Err(_) => Err(MemberExitReason::Disconnected),
    }
}
