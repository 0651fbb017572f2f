//! One process's connections to the Kafka port. It finds nodes and repeats requests as real clients do, and can hold
//! a request back as a slow network would.

use super::{Connection, frame_of, group_id, node_at, requests, response_in, topic_name};
use crate::cluster::Cluster;
use crate::story::PendingOperation;
use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a client waits for an answer. The time doubles when it was too short, so a slow disk gets enough.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
const NODE_DRAWS_MAX: usize = 8;

pub type Answered<T = ()> = Result<T, Code>;

/// What decides where a request goes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Target {
    Partition(&'static str, usize),
    Group(String),
    Transaction(String),
}

/// What a client does about a request that is held back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    Repeat,
    GiveUp,
}

/// A request that has yet to arrive, on the connection that its client has abandoned.
pub struct Held {
    connection: Connection,
    frame: Bytes,
}

impl Held {
    /// Delivers the request. Returns whether the node has answered it.
    pub async fn deliver(mut self) -> bool {
        matches!(timeout(2 * TIMEOUT_MIN, self.connection.exchange(&self.frame)).await, Ok(Ok(_)))
    }
}

pub struct Client {
    /// Names the node that is asked for the next route.
    next_node: Box<dyn Fn() -> usize>,
    /// The last node at which a request for a route timed out.
    silent_node: Option<usize>,
    routes: HashMap<Target, usize>,
    connections: HashMap<usize, Connection>,
    timeout: Duration,
    /// The least that it waits for an answer.
    pub timeout_min: Duration,
    /// A request got no answer, and may still arrive.
    pub has_lost: bool,
    /// The next request of this kind is held back …
    pub hold: Option<(ApiKey, Reaction)>,
    /// … here.
    pub held: Option<Held>,
}

fn is_retriable(code: Code) -> bool {
    code.is_retriable() || code == Code::ConcurrentTransactions
}

impl Client {
    pub fn new(cluster: &Rc<Cluster>) -> Self {
        let cluster = Rc::clone(cluster);
        Self::through(move || cluster.any_node())
    }

    pub fn through(next_node: impl Fn() -> usize + 'static) -> Self {
        Self {
            next_node: Box::new(next_node),
            silent_node: None,
            routes: HashMap::new(),
            connections: HashMap::new(),
            timeout: TIMEOUT_MIN,
            timeout_min: TIMEOUT_MIN,
            has_lost: false,
            hold: None,
            held: None,
        }
    }

    /// Repeats a request until it succeeds, or fails for good. `code_of` finds the error in an answer.
    pub async fn ask<Q: Request>(
        &mut self,
        target: &Target,
        (version, request): (i16, Q),
        code_of: fn(&Q::Response) -> i16,
    ) -> Answered<Q::Response> {
        let frame = frame_of(version, &request);
        let mut pause = RETRY_PAUSE_MIN;
        let waiting = PendingOperation::new(format!(
            "{:?} for {target:?}",
            ApiKey::try_from(Q::KEY).unwrap()
        ));
        loop {
            let node = self.node_of(target).await;
            if let Some((_, reaction)) = self.hold.filter(|(key, _)| *key as i16 == Q::KEY)
                && let Some(connection) = self.take_connection(node).await
            {
                self.hold = None;
                self.held = Some(Held { connection, frame: frame.clone() });
                if reaction == Reaction::GiveUp {
                    return Err(Code::RequestTimedOut);
                }
            }
            match self.exchange(node, &frame).await.map(|it| response_in::<Q>(version, it)) {
                None => waiting.note(format!("n{node} does not answer")),
                Some(answer) => match Code::try_from_code(code_of(&answer)) {
                    None => return Ok(answer),
                    // The caller has something to do meanwhile.
                    Some(code @ Code::UnstableOffsetCommit) => return Err(code),
                    Some(code) if !is_retriable(code) => return Err(code),
                    Some(code) => {
                        // Such a request may still take effect.
                        self.has_lost |= code == Code::RequestTimedOut;
                        waiting.note(format!("n{node}: {code}"));
                    }
                },
            }
            self.routes.remove(target);
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(pause * 2);
        }
    }

    /// Sends a request once. Returns the node and its response, or `None` if the response is lost.
    pub async fn try_once<Q: Request>(
        &mut self,
        target: &Target,
        version: i16,
        request: &Q,
    ) -> Option<(usize, Q::Response)> {
        let node = self.node_of(target).await;
        let response = self.exchange(node, &frame_of(version, request)).await;
        if response.is_none() {
            self.routes.remove(target);
        }
        Some((node, response_in::<Q>(version, response?)))
    }

    /// Deletes the records before an offset, and returns the partition's new start offset.
    pub async fn delete_records(
        &mut self,
        topic: &'static str,
        index: usize,
        before: i64,
    ) -> Answered<i64> {
        let target = Target::Partition(topic, index);
        let request = requests::delete_records(topic, index, before);
        let response =
            self.ask(&target, (2, request), |it| it.topics[0].partitions[0].error_code).await?;
        Ok(response.topics[0].partitions[0].low_watermark)
    }

    /// Returns the offset of the batch.
    pub async fn produce(
        &mut self,
        version: i16,
        (topic, index): (&'static str, usize),
        mut batch: BatchBuilder,
        id: Option<TransactionalId>,
    ) -> Answered<i64> {
        let request = requests::produce(topic, index, batch.finish().unwrap().into_bytes());
        let target = Target::Partition(topic, index);
        let request = request.with_transactional_id(id);
        let asked = self.ask(&target, (version, request), |it| {
            it.responses[0].partition_responses[0].error_code
        });
        Ok(asked.await?.responses[0].partition_responses[0].base_offset)
    }

    /// Commits a position, as the member with this epoch and id.
    pub async fn commit(
        &mut self,
        group: &str,
        (epoch, member): (i32, &str),
        (topic, index): (&str, usize),
        position: i64,
    ) -> Answered {
        let part = offset_commit_request::OffsetCommitRequestPartition::default();
        let part = part.with_partition_index(index as i32).with_committed_offset(position);
        let of = offset_commit_request::OffsetCommitRequestTopic::default();
        let request = OffsetCommitRequest::default()
            .with_group_id(group_id(group))
            .with_generation_id_or_member_epoch(epoch)
            .with_member_id(member.to_owned().into())
            .with_topics(vec![of.with_name(topic_name(topic)).with_partitions(vec![part])]);
        let target = Target::Group(group.into());
        self.ask(&target, (9, request), |it| it.topics[0].partitions[0].error_code).await.map(drop)
    }

    /// A group's position with its note; -1 if it has none.
    pub async fn position(
        &mut self,
        group: &str,
        (topic, index): (&str, usize),
        is_stable: bool,
    ) -> Answered<(i64, String)> {
        let of =
            offset_fetch_request::OffsetFetchRequestTopic::default().with_name(topic_name(topic));
        let request = OffsetFetchRequest::default()
            .with_group_id(group_id(group))
            .with_require_stable(is_stable)
            .with_topics(Some(vec![of.with_partition_indexes(vec![index as i32])]));
        let target = Target::Group(group.into());
        let asked = self.ask(&target, (7, request), |it| match it.error_code {
            0 => it.topics[0].partitions[0].error_code,
            code => code,
        });
        let answer = asked.await?;
        let found = &answer.topics[0].partitions[0];
        Ok((found.committed_offset, found.metadata.as_deref().unwrap_or("").to_owned()))
    }

    /// Sends the next request for a target to this node.
    pub fn route(&mut self, target: Target, node: usize) {
        self.routes.insert(target, node);
    }

    /// Asks anew for each target's node.
    pub fn forget_routes(&mut self) {
        self.routes.clear();
    }

    /// The node that serves a target, as far as this client knows.
    pub async fn node_of(&mut self, target: &Target) -> usize {
        if let Some(node) = self.routes.get(target) {
            return *node;
        }
        let waiting = PendingOperation::new(format!("the node of {target:?}"));
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let asked = self.node_to_ask();
            let began = std::time::Instant::now();
            if let Some(node) = self.find(asked, target).await {
                self.routes.insert(target.clone(), node);
                return node;
            }
            if began.elapsed() >= TIMEOUT_MIN {
                self.silent_node = Some(asked);
            }
            waiting.note(format!("n{asked} names none"));
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(pause * 2);
        }
    }

    /// Prefers another node to one that has timed out, as real clients do. That one may be the only choice.
    fn node_to_ask(&self) -> usize {
        let mut candidates = std::iter::repeat_with(&self.next_node).take(NODE_DRAWS_MAX);
        candidates.find(|node| Some(*node) != self.silent_node).unwrap_or_else(&self.next_node)
    }

    async fn find(&mut self, asked: usize, target: &Target) -> Option<usize> {
        let (key, kind) = match target {
            Target::Group(group) => (group, 0),
            Target::Transaction(id) => (id, 1),
            Target::Partition(topic, index) => return self.leader(asked, topic, *index).await,
        };
        let request = FindCoordinatorRequest::default().with_key(key.clone().into());
        let answer = self.exchange(asked, &frame_of(2, &request.with_key_type(kind))).await?;
        node_at(&response_in::<FindCoordinatorRequest>(2, answer).host)
    }

    async fn leader(&mut self, asked: usize, topic: &'static str, index: usize) -> Option<usize> {
        let topic =
            metadata_request::MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let frame = frame_of(7, &request.with_allow_auto_topic_creation(false));
        let found = response_in::<MetadataRequest>(7, self.exchange(asked, &frame).await?);
        let mut partitions = found.topics.first()?.partitions.iter();
        let leader = partitions.find(|one| one.partition_index as usize == index)?.leader_id;
        node_at(&found.brokers.iter().find(|broker| broker.node_id == leader)?.host)
    }

    async fn take_connection(&mut self, node: usize) -> Option<Connection> {
        match self.connections.remove(&node) {
            Some(connection) => Some(connection),
            None => timeout(self.timeout, Connection::open(node)).await.ok()?,
        }
    }

    async fn exchange(&mut self, node: usize, frame: &[u8]) -> Option<Bytes> {
        let mut connection = self.take_connection(node).await?;
        let began = std::time::Instant::now();
        match timeout(self.timeout.max(self.timeout_min), connection.exchange(frame)).await {
            Ok(Ok(answer)) => {
                // Slowly: the quick answer to `Metadata` says little about the next write.
                let next = (began.elapsed() * 4).max(self.timeout * 3 / 4);
                self.timeout = next.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
                self.connections.insert(node, connection);
                return Some(answer);
            }
            Ok(Err(_)) => {}
            Err(_) => self.timeout = TIMEOUT_MAX.min(self.timeout * 2),
        }
        self.has_lost = true;
        None
    }
}
