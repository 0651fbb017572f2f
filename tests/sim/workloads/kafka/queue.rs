//! Requests to the work queue at one node, by gRPC and by HTTP.

use super::caller::{Failure, Outcome};
use super::history::{Answer, NAMESPACE, RESULTS, Request};
use crate::connection::{self, Stream};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, Queue};
use tonic::Code;

/// Short, so that a job whose delivery or acknowledgement was lost comes back soon.
const LEASE_MS: u64 = 500;
/// So many that no job becomes a dead letter.
const ATTEMPTS_MAX: u32 = 60_000;

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let ClientError::Refused(refusal) = error else { return Self::Disconnected };
        match refusal.code {
            Code::NotFound
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::InvalidArgument => {
                Self::Denied(format!("{:?}: {}", refusal.code, refusal.message))
            }
            _ => Self::Retriable,
        }
    }
}

pub async fn ask(client: &mut Queue, request: &Request) -> Outcome {
    let namespace = NAMESPACE.to_owned();
    let ids = |answer: pb::DequeueResponse| {
        Answer::Names(answer.messages.into_iter().map(|job| job.id).collect())
    };
    match request.clone() {
        Request::Enqueue { queue, key } => {
            let unique_key = key.to_owned();
            let attempts_max = ATTEMPTS_MAX;
            let job = pb::QueueMessage { queue, unique_key, attempts_max, ..Default::default() };
            let request = pb::EnqueueRequest { namespace, messages: vec![job] };
            let job = client.enqueue(request).await?.messages.remove(0);
            Ok(Answer::Enqueued { id: job.id, existed: job.existed })
        }
        Request::Dequeue { queue, limit } => {
            let request = pb::DequeueRequest {
                namespace,
                queue,
                limit,
                wait_ms: 0,
                lease_ms: LEASE_MS,
                ..Default::default()
            };
            Ok(ids(client.dequeue(request).await?))
        }
        Request::Peek { queue } => {
            Ok(ids(client.peek_queue(pb::PeekQueueRequest { namespace, queue, limit: 1 }).await?))
        }
        Request::Count => {
            let answer = client.describe_queues(pb::DescribeQueuesRequest { namespace }).await?;
            if answer.shards.iter().any(|shard| !shard.error.is_empty()) {
                return Err(Failure::Retriable);
            }
            let count = |it: pb::QueueStatus| (it.queue, it.ready + it.delayed + it.leased);
            let counts = answer.queues.into_iter().map(count);
            Ok(Answer::Counts(counts.filter(|(_, count)| *count > 0).collect()))
        }
        Request::Finish { ids } => {
            let request = pb::SettleRequest { messages: ids.into_iter().map(done).collect() };
            Ok(Answer::Finished(client.settle(request).await?.settled))
        }
        other => panic!("{other:?} is not for the queue"),
    }
}

fn done(id: String) -> pb::SettledMessage {
    let value = Some(id.clone().into());
    pb::SettledMessage {
        id,
        attempt: 0,
        verdict: Some(pb::settled_message::Verdict::Done(true)),
        produce: Some(pb::ProducedResult { topic: RESULTS.into(), value, ..Default::default() }),
        error: String::new(),
        force: false,
    }
}

/// `POST /message/ack`, which uses up the connection.
pub async fn ack(connection: Box<dyn Stream>, id: &str) -> Outcome {
    let body = serde_json::json!([{ "id": id, "ack": true }]).to_string();
    match connection::http(connection, "POST /message/ack", &body).await? {
        (200, _) => Ok(Answer::Done),
        (status @ (400 | 401 | 403 | 404), body) => {
            Err(Failure::Denied(format!("{status} {body}")))
        }
        _ => Err(Failure::Retriable),
    }
}
