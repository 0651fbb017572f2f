//! Regression scripts for groups, queues and tables.

use super::Regression;
use crate::cluster::{Cluster, connect};
use crate::rights::client_options;
use crate::workloads::check_state_machines;
use duramen_client::Queue;
use duramen_client::wire::pb::duramen::v1 as pb;
use std::time::Duration;
use tokio::time::sleep;

pub static ALL: &[Regression] = &[
    Regression {
        name: "dead-letter-of-a-delayed-return",
        nodes: 1,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(dead_letter_of_a_delayed_return(cluster)),
    },
    Regression {
        name: "state-machines",
        nodes: 0,
        seeds: 1..=1,
        script: |_, seed| Box::pin(async move { check_state_machines(seed.into()) }),
    },
];

const NAMESPACE: &str = "mail";
const HOUR_MS: u64 = 3_600_000;

/// The delay with which a job's last attempt is returned does not apply to its dead letter. A waiting worker gets the dead
/// letter at once, and later dead letters do not overtake it.
async fn dead_letter_of_a_delayed_return(cluster: &Cluster) {
    let mut queue = connect(1, client_options()).await.unwrap().queue();
    let request = pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards: 1 };
    queue.create_namespace(request).await.unwrap();
    cluster.until_whole().await;

    let (received, id) = tokio::join!(dequeue(&queue, "jobs.dead"), fail_new_job(&queue, HOUR_MS));
    assert_eq!(received, [id]);

    let ids = [fail_new_job(&queue, HOUR_MS).await, fail_new_job(&queue, 0).await];
    assert_eq!(dequeue(&queue, "jobs.dead").await, ids);
}

/// Enqueues a job that has one attempt, and returns it with this delay.
async fn fail_new_job(queue: &Queue, delay_ms: u64) -> String {
    let job = pb::QueueMessage { queue: "jobs".into(), attempts_max: 1, ..Default::default() };
    let request = pb::EnqueueRequest { namespace: NAMESPACE.into(), messages: vec![job] };
    queue.clone().enqueue(request).await.unwrap();
    let id = dequeue(queue, "jobs").await.remove(0);
    sleep(Duration::from_millis(100)).await;
    let verdict = Some(pb::settled_message::Verdict::ReturnAfterMs(delay_ms));
    let messages = vec![pb::SettledMessage { id: id.clone(), verdict, ..Default::default() }];
    queue.clone().settle(pb::SettleRequest { messages }).await.unwrap();
    id
}

async fn dequeue(queue: &Queue, name: &str) -> Vec<String> {
    let request = pb::DequeueRequest {
        namespace: NAMESPACE.into(),
        queue: name.into(),
        limit: 10,
        wait_ms: 2000,
        lease_ms: HOUR_MS,
        ..Default::default()
    };
    let response = queue.clone().dequeue(request).await.unwrap();
    response.messages.into_iter().map(|job| job.id).collect()
}
