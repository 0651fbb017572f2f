//! A member of a consumer group. It keeps its place when the group's coordinator changes.

use super::fetch::{OPEN_MAX, silent};
use super::groups::NodeFinder;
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

/// Requests that the node has yet to read. A client commits now and then, and waits for the answer.
const REQUESTS_WAITING_MAX: usize = 16;
/// How long leaving may take.
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// What a member of a group has to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupEvent {
    /// Read these partitions, each from the group's position on; `None`: the group has none. This may repeat
    /// an earlier assignment.
    Assigned(Vec<(Target, Option<Offset>)>),
    /// Stop reading, commit, and call [`GroupMember::release`].
    Revoked,
    /// The answer to a commit: an error says why some positions were not stored, or none.
    Committed(Result<(), String>),
}

/// A member of a consumer group, which outlasts a change of the coordinator.
/// The member leaves its group when this is dropped.
#[derive(Debug)]
pub struct GroupMember {
    finder: NodeFinder,
    asked: JoinAs,
    /// The attempt to join, if one is under way. It goes on while nobody waits for it.
    opening: JoinSet<Result<Stream, ClientError>>,
    stream: Option<Stream>,
}

#[derive(Debug)]
struct Stream {
    address: String,
    requests: mpsc::Sender<pb::MemberRequest>,
    events: Streaming<pb::MemberEvent>,
}

impl ClusterClient {
    /// A member of a group that reads these topics. It joins with the first call of [`GroupMember::next`], and
    /// searches for a coordinator for as long as `patience`. `client` is a name that operators see.
    pub fn member(
        &self,
        group: &str,
        topics: Vec<String>,
        client: &str,
        patience: Duration,
    ) -> GroupMember {
        let (group, client) = (group.into(), client.into());
        let asked = JoinAs { group, topics, client, ..JoinAs::default() };
        let finder = NodeFinder::new(self.clone(), patience);
        GroupMember { finder, asked, opening: JoinSet::new(), stream: None }
    }
}

impl GroupMember {
    /// The next event. Dropping the future loses none.
    ///
    /// # Errors
    /// The member was refused permanently, or no coordinator was found in time.
    pub async fn next(&mut self) -> Result<GroupEvent, ClientError> {
        loop {
            let error = match self.receive().await {
                Ok(Some(event)) => {
                    self.finder.found();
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
                if self.opening.is_empty() {
                    self.opening.spawn(open(self.finder.clone(), self.asked.clone()));
                }
                let opened = self.opening.join_next().await.expect("one was just begun");
                none.insert(opened.unwrap_or_else(|error| resume_unwind(error.into_panic()))?)
            }
        };
        let received = stream.events.message().await;
        let received = received.map_err(|status| ClientError::of(status, &stream.address))?;
        let Some(event) = received else {
            let source = "it ended the membership".into();
            return Err(ClientError::Lost { address: stream.address.clone(), source });
        };
        Ok(event.event.map(|event| match event {
            Event::Assigned(assigned) => {
                self.asked.id = assigned.member_id;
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

    /// Stores positions: of each partition, the next record to read. The answer is an event. Returns false
    /// while the member has no coordinator: nothing was sent.
    pub async fn commit(&mut self, positions: Vec<(Target, Offset)>) -> bool {
        let positions = positions.into_iter().map(|(at, offset)| pb::PartitionPosition {
            topic: at.topic,
            partition: at.partition,
            offset: Some(offset.0),
        });
        self.send(Request::Commit(pb::Positions { positions: positions.collect() })).await
    }

    /// Lets go of all partitions after [`GroupEvent::Revoked`].
    pub async fn release(&mut self) {
        self.send(Request::Released(Released {})).await;
    }

    async fn send(&self, request: Request) -> bool {
        let Some(stream) = &self.stream else { return false };
        stream.requests.send(pb::MemberRequest { request: Some(request) }).await.is_ok()
    }

    /// Leaves the group, and waits for a moment until the others can have the partitions.
    pub async fn leave(self) {
        let Some(Stream { requests, mut events, .. }) = self.stream else { return };
        drop(requests);
        let ended = async { while let Ok(Some(_)) = events.message().await {} };
        // If nothing comes, the end of the connection says the same.
        let _ = tokio::time::timeout(LEAVE_MAX, ended).await;
    }
}

async fn open(finder: NodeFinder, asked: JoinAs) -> Result<Stream, ClientError> {
    let client = finder.client().await?;
    let (requests, to_node) = mpsc::channel(REQUESTS_WAITING_MAX);
    // Cannot fail: the channel is empty, and its receiver exists.
    let first = pb::MemberRequest { request: Some(Request::Member(asked)) };
    let _ = requests.try_send(first);
    let address = client.address().to_owned();
    let joined = tokio::time::timeout(OPEN_MAX, client.groups().join(to_node)).await;
    let events = joined.unwrap_or_else(|_| Err(silent(&address)))?;
    Ok(Stream { address, requests, events })
}
