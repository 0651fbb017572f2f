//! One client's connections. Every request passes here, and is recorded before it is sent.

use super::history::{Answer, History, Partition, Request};
use super::{queue, requests};
use crate::node::{self, Port};
use crate::rights::application_options;
use crate::{cluster, connection};
use duramen_client::Queue;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How long a client waits for an answer: four times as long as the last one took, and twice as long after a timeout.
/// So a slow disk gets its time.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(16);

/// Why a request was not successful.
#[derive(Debug)]
pub enum Failure {
    /// No connection could be made, and nothing was sent.
    Unreachable,
    /// The connection broke, or the time is over.
    Disconnected,
    Retriable,
    /// An error after which clients give up.
    Denied(String),
}

impl From<std::io::Error> for Failure {
    fn from(_: std::io::Error) -> Self {
        Self::Disconnected
    }
}

pub type Outcome = Result<Answer, Failure>;

/// The number of nodes, and the history that all clients write.
pub struct Recorder {
    pub nodes: usize,
    pub history: Mutex<History>,
}

/// A client that sends each request to the node that its user names.
pub struct Caller {
    recorder: Arc<Recorder>,
    kafka: HashMap<usize, requests::Connection>,
    grpc: HashMap<usize, Queue>,
    timeout: Duration,
}

impl Caller {
    /// A client that waits longer than a node waits for its catalogue, and so gets what the node says without it.
    pub fn patient(recorder: &Arc<Recorder>) -> Self {
        Self { timeout: TIMEOUT_MIN * 2, ..Self::new(recorder) }
    }

    fn new(recorder: &Arc<Recorder>) -> Self {
        let recorder = Arc::clone(recorder);
        Self { recorder, kafka: HashMap::new(), grpc: HashMap::new(), timeout: TIMEOUT_MIN }
    }

    pub async fn call(&mut self, node: usize, request: Request) -> Outcome {
        let began = Instant::now();
        let outcome = tokio::time::timeout(self.timeout, self.send(node, request)).await;
        let outcome = outcome.unwrap_or_else(|_| {
            self.timeout = TIMEOUT_MAX.min(self.timeout * 2);
            Err(Failure::Disconnected)
        });
        if outcome.is_ok() {
            // Halved at most: a quick answer from memory says little about the next write.
            self.timeout =
                (began.elapsed() * 4).max(self.timeout / 2).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        }
        if matches!(outcome, Err(Failure::Disconnected)) {
            self.kafka.remove(&node);
            self.grpc.remove(&node);
        }
        outcome
    }

    async fn send(&mut self, node: usize, request: Request) -> Outcome {
        let history = &self.recorder.history;
        let options = application_options();
        let begin = || history.lock().unwrap().begin(node, request.clone());
        let (call, outcome) = match &request {
            Request::Ack { id } => {
                let connection =
                    connection::open(node::address(node + 1, Port::Http), &options).await;
                let connection = connection.map_err(|_| Failure::Unreachable)?;
                (begin(), queue::ack(connection, id).await)
            }
            request if is_for_queue(request) => {
                let mut client = match self.grpc.remove(&node) {
                    Some(client) => client,
                    None => cluster::connect(node + 1, options)
                        .await
                        .map_err(|_| Failure::Unreachable)?
                        .queue(),
                };
                let asked = (begin(), queue::ask(&mut client, request).await);
                self.grpc.insert(node, client);
                asked
            }
            request => {
                let mut connection = match self.kafka.remove(&node) {
                    Some(connection) => connection,
                    None => requests::Connection::open(node).await.ok_or(Failure::Unreachable)?,
                };
                let asked = (begin(), connection.ask(request).await);
                self.kafka.insert(node, connection);
                asked
            }
        };
        match &outcome {
            Ok(answer) => history.lock().unwrap().end(call, answer.clone()),
            Err(Failure::Denied(why)) => {
                history.lock().unwrap().end(call, Answer::Denied(why.clone()))
            }
            Err(_) => {}
        }
        outcome
    }
}

fn is_for_queue(request: &Request) -> bool {
    use Request::{Ack, Count, Dequeue, Enqueue, Finish, Peek};
    matches!(
        request,
        Enqueue { .. } | Dequeue { .. } | Peek { .. } | Count | Finish { .. } | Ack { .. }
    )
}

/// A client for one partition, one group or the queue, which finds its node as real clients do. It stays with a node
/// until a request fails there. Of the Kafka port, it knows only the brokers in the last `Metadata`.
pub struct Router {
    caller: Caller,
    brokers: Vec<usize>,
    current: Option<usize>,
    turn: usize,
}

impl Router {
    /// A client that begins its search at node `first`.
    pub fn new(recorder: &Arc<Recorder>, first: usize) -> Self {
        let brokers = (0..recorder.nodes).collect();
        Self { caller: Caller::new(recorder), brokers, current: None, turn: first }
    }

    /// Makes one attempt.
    pub async fn call(&mut self, request: Request) -> Option<Answer> {
        let node = match self.current.take() {
            Some(node) => node,
            None => self.find(&request).await?,
        };
        let answer = self.caller.call(node, request).await.ok()?;
        self.current = Some(node);
        Some(answer)
    }

    /// The node that answered the last request.
    pub fn node(&self) -> Option<usize> {
        self.current
    }

    /// Asks the next broker who leads a partition.
    async fn leader(&mut self, (topic, index): Partition) -> Option<usize> {
        let node = self.next_broker();
        let request = Request::Metadata { topic: Some(topic) };
        let Ok(Answer::Metadata { brokers, leaders }) = self.caller.call(node, request).await
        else {
            return None;
        };
        self.brokers = brokers;
        leaders.get(topic)?.get(&index).copied()
    }

    /// Asks the next broker who coordinates a group.
    async fn coordinator(&mut self, group: &str) -> Option<usize> {
        let node = self.next_broker();
        match self.caller.call(node, Request::Coordinator { group: group.into() }).await {
            Ok(Answer::Node(node)) => Some(node),
            _ => None,
        }
    }

    async fn find(&mut self, request: &Request) -> Option<usize> {
        match request {
            Request::Produce { partition, .. }
            | Request::Fetch { partition, .. }
            | Request::End { partition } => self.leader(*partition).await,
            Request::Commit { group, .. } => self.coordinator(&group.name).await,
            Request::Join { group } => self.coordinator(group).await,
            _ => Some(self.next_broker()),
        }
    }

    fn next_broker(&mut self) -> usize {
        let node = self.brokers[self.turn % self.brokers.len()];
        self.turn += 1;
        node
    }
}
