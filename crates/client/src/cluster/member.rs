//! A consumer group member that keeps its membership when the group's coordinator changes.

use super::fetch::{OPEN_TIMEOUT, unresponsive_node_error};
use super::groups::CoordinatorLocator;
use super::{ClientError, ClusterClient, Target};
use crate::wire::pb::duramen::v1 as pb;
use duramen_model::Offset;
use pb::member_event::Event;
use pb::member_request::{JoinAs, Released, Request};
use std::panic::resume_unwind;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Streaming;

/// The maximum number of requests that wait to be sent to the coordinator. The limit can be small, because a client
/// commits only occasionally and waits for the response.
const REQUESTS_WAITING_MAX: usize = 16;
/// The timeout for leaving a group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// An event that a group member receives from its coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupEvent {
    /// The member must read these partitions, each from its committed offset (`None` if the group has not committed
    /// one). This may repeat an earlier assignment.
    Assigned(Vec<(Target, Option<Offset>)>),
    /// The member's partitions are being revoked. It must stop reading, commit, and call [`GroupMember::release`].
    Revoked,
    /// The response to a commit. An error explains why some or all of the offsets were not stored.
    Committed(Result<(), String>),
}

/// A member of a consumer group, which keeps its membership when the coordinator changes. Dropping this value leaves
/// the group.
#[derive(Debug)]
pub struct GroupMember {
    finder: CoordinatorLocator,
    join_request: JoinAs,
    /// The join attempt in progress, if any. It runs as a separate task, so that it survives if the caller's future is
    /// dropped.
    join_task: JoinSet<Result<GroupMemberStream, ClientError>>,
    stream: Option<GroupMemberStream>,
}

#[derive(Debug)]
struct GroupMemberStream {
    address: String,
    renews_token: bool,
    requests: mpsc::Sender<pb::MemberRequest>,
    events: Streaming<pb::MemberEvent>,
}

impl ClusterClient {
    /// Creates a consumer group member that subscribes to `topics`. The member joins the group on the first call to
    /// [`GroupMember::next`]. `retry_timeout` is the timeout for finding the coordinator, and `client` is the client id that
    /// operators see.
    pub fn member(
        &self,
        group: &str,
        topics: Vec<String>,
        client: &str,
        retry_timeout: Duration,
    ) -> GroupMember {
        let group = group.into();
        let client = client.into();
        let join_request = JoinAs { group, topics, client, ..JoinAs::default() };
        let finder = CoordinatorLocator::new(self.clone(), retry_timeout);
        GroupMember { finder, join_request, join_task: JoinSet::new(), stream: None }
    }
}

impl GroupMember {
    /// Returns the next event. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the member was refused permanently, or no coordinator was found in time.
    pub async fn next(&mut self) -> Result<GroupEvent, ClientError> {
        loop {
            let error = match self.receive().await {
                Ok(Some(event)) => {
                    self.finder.record_success();
                    return Ok(event);
                }
                Ok(None) => continue,
                Err(error) => error,
            };
            self.stream = None;
            self.finder.on_failure(error).await?;
        }
    }

    async fn receive(&mut self) -> Result<Option<GroupEvent>, ClientError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                if self.join_task.is_empty() {
                    self.join_task.spawn(open(self.finder.clone(), self.join_request.clone()));
                }
                let opened = self.join_task.join_next().await.expect("a join task is running");
                none.insert(opened.unwrap_or_else(|error| resume_unwind(error.into_panic()))?)
            }
        };
        let received = stream.events.message().await;
        let received = received.map_err(|status| {
            ClientError::of_stream(status, &stream.address, stream.renews_token)
        })?;
        let Some(event) = received else {
            let source = "the coordinator closed the member's stream".into();
            return Err(ClientError::Lost { address: stream.address.clone(), source });
        };
        Ok(event.event.map(|event| match event {
            Event::Assigned(assigned) => {
                self.join_request.id = assigned.member_id;
                let partitions = assigned.partitions.into_iter().map(|at| {
                    (Target { topic: at.topic, partition: at.partition }, at.offset.map(Offset))
                });
                GroupEvent::Assigned(partitions.collect())
            }
            Event::Revoked(_) => GroupEvent::Revoked,
            Event::Committed(committed) => GroupEvent::Committed(match committed.error {
                none if none.is_empty() => Ok(()),
                error => Err(error),
            }),
        }))
    }

    /// Commits, for each partition, the offset of the next record to read. The response arrives as an event. Returns
    /// false, and sends nothing, while the member has no coordinator.
    pub async fn commit(&mut self, offsets: Vec<(Target, Offset)>) -> bool {
        let offsets = offsets.into_iter().map(|(at, offset)| pb::PartitionPosition {
            topic: at.topic,
            partition: at.partition,
            offset: Some(offset.0),
        });
        self.send(Request::Commit(pb::Positions { positions: offsets.collect() })).await
    }

    /// Releases all partitions after [`GroupEvent::Revoked`].
    pub async fn release(&mut self) {
        self.send(Request::Released(Released {})).await;
    }

    async fn send(&self, request: Request) -> bool {
        let Some(stream) = &self.stream else { return false };
        stream.requests.send(pb::MemberRequest { request: Some(request) }).await.is_ok()
    }

    /// Leaves the group, and waits briefly until the partitions can be reassigned to other members.
    pub async fn leave(self) {
        let Some(GroupMemberStream { requests, mut events, .. }) = self.stream else { return };
        drop(requests);
        let ended = async { while let Ok(Some(_)) = events.message().await {} };
        // A timeout can be ignored, because closing the connection also removes the member from the group.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, ended).await;
    }
}

async fn open(
    finder: CoordinatorLocator,
    join_request: JoinAs,
) -> Result<GroupMemberStream, ClientError> {
    let client = finder.client().await?;
    let (requests, to_node) = mpsc::channel(REQUESTS_WAITING_MAX);
    // Sending the first request cannot fail, because the channel is empty and its receiver exists.
    let first = pb::MemberRequest { request: Some(Request::Member(join_request)) };
    let _ = requests.try_send(first);
    let address = client.address().to_owned();
    let joined = tokio::time::timeout(OPEN_TIMEOUT, client.groups().join(to_node)).await;
    let events = joined.unwrap_or_else(|_| Err(unresponsive_node_error(&address)))?;
    Ok(GroupMemberStream { address, renews_token: client.renews_token(), requests, events })
}
