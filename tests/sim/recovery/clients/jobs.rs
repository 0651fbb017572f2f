//! A client of the work queue. Each job that a survivor held gets its result.

use super::{Logs, Partition, read_all};
use crate::cluster::{connect, unless_it_exists};
use crate::kafka::Client;
use crate::plan::chance_for;
use crate::rights::client_options;
use crate::story;
use crate::workloads::queue::QueueClient;
use crate::workloads::{Step, Workload};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::QUEUE_SERVICE;
use duramen_sim::elapsed;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The name of the namespace, which has one shard, and of its queue.
const NAME: &str = "lossy-jobs";
/// A job's result is its id.
const RESULTS: Partition = ("lossy-results", 0);
const LEASE_MS: u64 = 1000;
const ATTEMPTS_MAX: u32 = 1000;
const DEQUEUE_LIMIT: u32 = 20;

struct Jobs {
    logs: Rc<Logs>,
    seed: u64,
    /// The times of the acknowledged requests that added the jobs, by id.
    enqueued: RefCell<BTreeMap<String, Range<Duration>>>,
    /// When the first request to finish each job was sent.
    finished_at: RefCell<BTreeMap<String, Duration>>,
    /// When the last acknowledged job was sent.
    served_at: Cell<Duration>,
}

pub fn create(logs: &Rc<Logs>, seed: u64) -> Box<dyn Workload> {
    let (enqueued, finished_at, served_at) = Default::default();
    Box::new(Jobs { logs: Rc::clone(logs), seed, enqueued, finished_at, served_at })
}

impl Workload for Jobs {
    fn prepare(&self) -> Step<'_> {
        Box::pin(async {
            let cluster = &self.logs.cluster;
            cluster.create_replicated_topic(RESULTS.0, 1, self.logs.replication_factor, &[]).await;
            let create = async || {
                let mut queue = connect(cluster.next_node(), client_options()).await?.queue();
                let request = pb::CreateNamespaceRequest { name: NAME.into(), shards: 1 };
                unless_it_exists(queue.create_namespace(request).await)
                    .map_err(|error| error.to_string())
            };
            cluster.retry("the namespace is created", create).await;
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = &mut chance_for(self.seed, "jobs");
            let client = &mut QueueClient::new(&self.logs.cluster);
            loop {
                self.enqueue(client).await;
                if chance.coin() {
                    self.work(client).await;
                }
                self.logs.cluster.pause(chance).await;
            }
        })
    }

    fn progress(&self) -> Step<'_> {
        self.logs.cluster.served_after_now("a job is added", &self.served_at)
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let worker = &mut QueueClient::new(&self.logs.cluster);
            let reader = &mut Client::new(&self.logs.cluster);
            let attempt = async || {
                self.work(worker).await;
                self.check_results(&read_all(reader, RESULTS).await)
            };
            self.logs.cluster.retry("each surviving job gets its result", attempt).await;
        })
    }
}

impl Jobs {
    async fn enqueue(&self, client: &mut QueueClient<'_>) -> Option<()> {
        let began = elapsed();
        let job = pb::QueueMessage {
            queue: NAME.into(),
            attempts_max: ATTEMPTS_MAX,
            ..Default::default()
        };
        let request = pb::EnqueueRequest { namespace: NAME.into(), messages: vec![job] };
        let response = client.send(async |mut queue| queue.enqueue(request).await).await?;
        let id = &response.messages[0].id;
        if let Some(earlier) = self.enqueued.borrow_mut().insert(id.clone(), began..elapsed()) {
            story::broken("no two jobs have the same id", format!("{id} was given at {earlier:?}"));
        }
        self.served_at.set(began);
        Some(())
    }

    /// Makes one attempt to finish the jobs that are ready.
    async fn work(&self, client: &mut QueueClient<'_>) -> Option<()> {
        let request = pb::DequeueRequest {
            namespace: NAME.into(),
            queue: NAME.into(),
            limit: DEQUEUE_LIMIT,
            wait_ms: 0,
            lease_ms: LEASE_MS,
            ..Default::default()
        };
        let leased = client.send(async |mut queue| queue.dequeue(request).await).await?;
        for job in leased.messages {
            self.finished_at.borrow_mut().entry(job.id.clone()).or_insert_with(elapsed);
            let result = pb::ProducedResult {
                topic: RESULTS.0.into(),
                value: Some(job.id.clone().into()),
                ..Default::default()
            };
            let settled = pb::SettledMessage {
                id: job.id,
                attempt: job.attempt,
                verdict: Some(pb::settled_message::Verdict::Done(true)),
                produce: Some(result),
                error: String::new(),
                force: false,
            };
            let request = pb::SettleRequest { messages: vec![settled] };
            client.send(async |mut queue| queue.settle(request).await).await?;
        }
        Some(())
    }

    /// Returns an error while a result is missing.
    fn check_results(&self, results: &[(i64, String)]) -> Result<(), String> {
        let loss = self.logs.cluster.loss.get().unwrap();
        let are_results_affected = loss.tail_of(RESULTS).is_some();
        let is_queue_affected = loss.may_undo(QUEUE_SERVICE, 0, &(loss.at..loss.at));
        for (id, request) in &*self.enqueued.borrow() {
            let finished_at = self.finished_at.borrow().get(id).copied();
            let may_be_lost = loss.may_undo(QUEUE_SERVICE, 0, request)
                || are_results_affected && finished_at.is_some_and(|at| at <= loss.at);
            let detail =
                || format!("{id} was added at {request:?}, and finished at {finished_at:?}");
            match results.iter().filter(|(_, result)| result == id).count() {
                0 if !may_be_lost => return Err(detail()),
                2.. if !are_results_affected && !is_queue_affected => {
                    story::broken("a job has at most one result", detail());
                }
                _ => {}
            }
        }
        Ok(())
    }
}
