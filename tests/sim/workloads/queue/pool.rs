//! A pool of workers that compete for the jobs of one queue, with long polls and streams. They abandon some polls and
//! leases, but return no job, so the leases of a job must follow each other without overlap.

use super::client::QueueClient;
use super::{NAMESPACE, WorkQueue};
use crate::story::{self, PendingOperation};
use crate::workloads::{ensure, report};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, Queue};
use duramen_sim::elapsed;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

pub const REDELIVERED: &str = "jobs delivered again";

const QUEUE: &str = "pool";
const LEASE_MS: u64 = 800;
const WAIT: Duration = Duration::from_millis(1500);
/// The time after which an impatient worker cancels its long poll.
const CANCEL_AFTER: Duration = Duration::from_millis(50);
const JOBS_PER_DEQUEUE: u32 = 8;
/// So many that no job becomes a dead letter.
const ATTEMPTS_MAX: u32 = 60_000;

#[derive(Default)]
pub struct WorkerPool {
    /// When the last dequeue began whose jobs were finished.
    pub served_at: Cell<Duration>,
    /// For each known job, the end of each attempt's lease by the leader's clock, in milliseconds.
    leases: RefCell<BTreeMap<String, BTreeMap<u32, i64>>>,
}

impl WorkerPool {
    /// Never returns.
    pub async fn produce(&self, workload: &WorkQueue, mut chance: Chance) {
        let mut client = QueueClient::new(&workload.cluster);
        let message = pb::QueueMessage {
            queue: QUEUE.into(),
            attempts_max: ATTEMPTS_MAX,
            ..Default::default()
        };
        loop {
            let count = crate::plan::pick(&mut chance, &[1, 1, 1, 2, 7]);
            let messages = vec![message.clone(); count];
            let request = pb::EnqueueRequest { namespace: NAMESPACE.into(), messages };
            let response = client.send(async |mut queue| queue.enqueue(request).await).await;
            for job in response.unwrap_or_default().messages {
                report(workload.results.borrow_mut().enqueued(&job.id));
                self.leases.borrow_mut().entry(job.id).or_default();
            }
            workload.cluster.pause(&mut chance).await;
        }
    }

    /// Never returns.
    pub async fn work(&self, workload: &WorkQueue, mut chance: Chance) {
        let mut client = QueueClient::new(&workload.cluster);
        loop {
            let began = elapsed();
            let jobs = match chance.below(6) {
                0 => client.send(poll_briefly).await,
                1 => client.send(read_stream).await,
                _ => client.send(poll).await,
            };
            let ids = self.record_deliveries(workload, jobs.unwrap_or_default(), began);
            workload.cluster.pause(&mut chance).await;
            if !ids.is_empty() && chance.below(8) > 0 {
                workload.finish_jobs(&mut client, &ids, &mut chance).await;
                self.served_at.set(began);
            }
        }
    }

    /// Returns once each job that no worker has tried to finish has been delivered again.
    pub async fn drain(&self, workload: &WorkQueue, chance: &mut Chance) {
        let mut client = QueueClient::new(&workload.cluster);
        let waiting = PendingOperation::new("the delivery of a job".into());
        let find_pending = || {
            let results = workload.results.borrow();
            self.leases.borrow().keys().find(|id| !results.has_acknowledgement(id)).cloned()
        };
        while let Some(id) = find_pending() {
            waiting.note(id);
            let began = elapsed();
            let jobs = client.send(poll).await.unwrap_or_default();
            let ids = self.record_deliveries(workload, jobs, began);
            workload.finish_jobs(&mut client, &ids, chance).await;
        }
    }

    /// Checks the response to a dequeue that began at this time, and returns the ids of its jobs.
    fn record_deliveries(
        &self,
        workload: &WorkQueue,
        jobs: Vec<pb::DeliveredMessage>,
        began: Duration,
    ) -> Vec<String> {
        let mut all_leases = self.leases.borrow_mut();
        for job in &jobs {
            story::count(REDELIVERED, (job.attempt > 1).into());
            let is_finished = workload.results.borrow().is_finished_before(&job.id, began);
            report(ensure(!is_finished, "a finished job does not return", || format!("{job:?}")));
            let leases = all_leases.entry(job.id.clone()).or_default();
            let is_new_attempt = leases.insert(job.attempt, job.lease_ends_ms).is_none();
            let are_disjoint =
                leases.values().is_sorted_by(|first, second| **first + LEASE_MS as i64 <= **second);
            let is_exclusive = is_new_attempt && (are_disjoint || !workload.are_clocks_right());
            report(ensure(is_exclusive, "a job is leased to one worker", || {
                format!("{job:?}, with the leases {leases:?}")
            }));
        }
        jobs.into_iter().map(|job| job.id).collect()
    }
}

type DequeueResult = Result<Vec<pb::DeliveredMessage>, ClientError>;

async fn poll(mut queue: Queue) -> DequeueResult {
    let request = pb::DequeueRequest {
        namespace: NAMESPACE.into(),
        queue: QUEUE.into(),
        limit: JOBS_PER_DEQUEUE,
        wait_ms: WAIT.as_millis() as u64,
        lease_ms: LEASE_MS,
        ..Default::default()
    };
    Ok(queue.dequeue(request).await?.messages)
}

async fn poll_briefly(queue: Queue) -> DequeueResult {
    timeout(CANCEL_AFTER, poll(queue)).await.unwrap_or(Ok(Vec::new()))
}

async fn read_stream(mut queue: Queue) -> DequeueResult {
    let request = pb::DequeueStreamRequest {
        namespace: NAMESPACE.into(),
        queue: QUEUE.into(),
        lease_ms: LEASE_MS,
        credit: 1,
    };
    let mut stream = queue.dequeue_stream(request).await?;
    let mut jobs = stream.next().await?;
    if let Ok(Ok(surplus)) = timeout(CANCEL_AFTER, stream.next()).await {
        jobs.extend(surplus);
    }
    report(ensure(jobs.len() == 1, "a stream keeps to its credit", || format!("{jobs:?}")));
    Ok(jobs)
}
