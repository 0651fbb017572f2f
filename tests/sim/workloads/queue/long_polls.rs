//! Checks that a waiting worker is woken by each event that makes a job ready.

use super::NAMESPACE;
use super::client::QueueClient;
use crate::cluster::Cluster;
use crate::story;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, Queue};
use pb::settled_message::Verdict;
use std::time::Duration;
use tokio::time::sleep;

const WAIT_MS: u64 = 2000;
const SHORT_MS: u64 = 100;
const LEASE_MS: u64 = 60_000;
/// A single poll can also end empty because a shard is slow or changes its leader.
const TRIES: u32 = 3;
const VERDICTS: [Verdict; 4] = [
    Verdict::Release(true),
    Verdict::ReturnAfterMs(0),
    Verdict::ReturnAfterMs(SHORT_MS),
    Verdict::ExtendMs(SHORT_MS),
];

pub async fn check(cluster: &Cluster) {
    let mut client = QueueClient::new(cluster);
    let mut missed = Vec::new();
    for number in 0..TRIES {
        let name = format!("long-polls-{number}");
        match client.send(async |queue| find_missed_event(queue, &name).await).await.flatten() {
            Some(event) => missed.push(event),
            None => return,
        }
    }
    story::broken(
        "a waiting worker gets a job that becomes ready",
        format!("not after {missed:?}"),
    );
}

async fn find_missed_event(mut queue: Queue, name: &str) -> Result<Option<String>, ClientError> {
    let messages = vec![pb::QueueMessage { queue: name.into(), ..Default::default() }];
    let request = pb::EnqueueRequest { namespace: NAMESPACE.into(), messages };
    let Some(id) = poll_during(queue.clone(), name, queue.enqueue(request)).await? else {
        return Ok(Some("Enqueue".into()));
    };
    for verdict in VERDICTS {
        let message = pb::SettledMessage {
            id: id.clone(),
            verdict: Some(verdict),
            force: true,
            ..Default::default()
        };
        let request = pb::SettleRequest { messages: vec![message] };
        if poll_during(queue.clone(), name, queue.settle(request)).await?.is_none() {
            return Ok(Some(format!("{verdict:?}")));
        }
    }
    Ok(None)
}

/// Starts a long poll shortly before `event`, and returns the id of the job that it receives.
async fn poll_during<T>(
    mut queue: Queue,
    name: &str,
    event: impl Future<Output = Result<T, ClientError>>,
) -> Result<Option<String>, ClientError> {
    let request = pb::DequeueRequest {
        namespace: NAMESPACE.into(),
        queue: name.into(),
        limit: 1,
        wait_ms: WAIT_MS,
        lease_ms: LEASE_MS,
        ..Default::default()
    };
    let later = async {
        sleep(Duration::from_millis(SHORT_MS)).await;
        event.await
    };
    let (mut response, _) = tokio::try_join!(queue.dequeue(request), later)?;
    Ok(response.messages.pop().map(|job| job.id))
}
