//! The work queue. Single clients compare their queues with a model (`episode.rs`), while a pool of workers competes for
//! another queue (`pool.rs`). Every job is finished with a result, which must be appended exactly once (`results.rs`).

mod client;
mod episode;
mod long_polls;
mod model;
mod pool;
mod results;
mod state_machine;

pub use client::QueueClient;

use super::{Kind, Restored, Step, Workload, ensure, report};
use crate::cluster::{Cluster, connect};
use crate::plan::{chance_for, pick};
use crate::rights::client_options;
use crate::scenario::within;
use crate::state_machines::job_results::JobResultsRun;
use crate::{read, state_machines, story};
use client::unless_refused;
use duramen::log::batch::{self, BatchLimits};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, Consistency, FetchOptions, Queue, Target};
use duramen_sim::elapsed;
use episode::Episode;
use futures_util::future::{join, join_all, join4};
use pool::WorkerPool;
use results::ResultHistory;
use state_machine::QueueShardRun;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

pub const KIND: Kind = Kind {
    name: "queue",
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[episode::PREDICTED, episode::RECHECKED, pool::REDELIVERED, RESULTS_READ, RESIZES],
    create: |cluster, mut chance| {
        use ShardCount::{Double, Resized, Single};
        Box::new(WorkQueue {
            cluster,
            seed: chance.next_u64(),
            sharding: pick(&mut chance, &[Single, Single, Single, Double, Resized]),
            pool: WorkerPool::default(),
            results: RefCell::default(),
            episode_served_at: Cell::default(),
            parked_job: OnceCell::new(),
        })
    },
};

const RESULTS_READ: &str = "results of jobs read";
const RESIZES: &str = "namespaces resized";

const NAMESPACE: &str = "chores";
const RESULT_TOPIC: &str = "job-results";
const RESULT_PARTITIONS: u32 = 3;
const RESULT_DELAY_MAX: Duration = Duration::from_secs(40);
const PAUSES_PER_RESIZE: u32 = 6;
/// The number of finished jobs that are looked up in a restored node.
const RESTORED_LOOKUPS: usize = 10;

/// The number of the namespace's shards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShardCount {
    Single,
    Double,
    /// It keeps changing between one and three.
    Resized,
}

struct WorkQueue {
    cluster: Rc<Cluster>,
    seed: u64,
    sharding: ShardCount,
    pool: WorkerPool,
    results: RefCell<ResultHistory>,
    /// When the last successful step of an episode began.
    episode_served_at: Cell<Duration>,
    /// The id of a job that is never dequeued, so that each shortening of the log has to move it.
    parked_job: OnceCell<String>,
}

/// Shows that the checks can fail.
pub fn prove() {
    model::prove();
    results::prove();
}

pub fn check_state_machines(seed: u64) {
    state_machines::check::<QueueShardRun>(seed);
    state_machines::check::<JobResultsRun>(seed);
}

impl Workload for WorkQueue {
    fn prepare(&self) -> Step<'_> {
        check_state_machines(self.seed);
        Box::pin(async {
            self.cluster.create_topic(RESULT_TOPIC, RESULT_PARTITIONS, &[]).await;
            let shards = if self.sharding == ShardCount::Double { 2 } else { 1 };
            let mut client = QueueClient::new(&self.cluster);
            while self.parked_job.get().is_none() {
                if let Some(id) = client.send(async |it| create_namespace(it, shards).await).await {
                    self.parked_job.set(id).unwrap();
                }
            }
        })
    }

    fn load(&self) -> Step<'_> {
        Box::pin(async {
            let chance = |name| chance_for(self.seed, name);
            let episodes = ["client 1", "client 2"].map(|name| self.run_episodes(chance(name)));
            let workers = ["worker 1", "worker 2"].map(|name| self.pool.work(self, chance(name)));
            let producer = self.pool.produce(self, chance("producer"));
            join4(join_all(episodes), join_all(workers), producer, self.resize(chance("resize")))
                .await;
        })
    }

    fn progress(&self) -> Step<'_> {
        let pool = self.cluster.served_after_now("a worker finishes a job", &self.pool.served_at);
        let episode = self.cluster.served_after_now("a queue is changed", &self.episode_served_at);
        Box::pin(async {
            join(pool, episode).await;
        })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let mut chance = chance_for(self.seed, "check");
            // A lease that was granted by a wrong clock can last for minutes.
            if self.are_clocks_right() {
                self.pool.drain(self, &mut chance).await;
            }
            // Including the finished jobs shows that none of them has returned.
            let ids = self.results.borrow().ids();
            self.finish_jobs(&mut QueueClient::new(&self.cluster), &ids, &mut chance).await;
            self.expect_job(self.cluster.any_node(), self.parked_job.get().unwrap(), true).await;
            let results = self.cluster.retry("the results", async || self.check_results().await);
            within(RESULT_DELAY_MAX, "each finished job has its result", results).await;
            long_polls::check(&self.cluster).await;
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            self.expect_job(restored.node, self.parked_job.get().unwrap(), true).await;
            let mut ids = self.results.borrow().ids();
            ids.retain(|id| self.results.borrow().is_finished_before(id, restored.began));
            for id in ids.iter().rev().take(RESTORED_LOOKUPS) {
                self.expect_job(restored.node, id, false).await;
            }
        })
    }
}

impl WorkQueue {
    /// Returns whether no node's clock has been wrong so far.
    fn are_clocks_right(&self) -> bool {
        self.cluster.history.clock_error_max().is_zero()
    }

    async fn run_episodes(&self, mut chance: Chance) {
        let mut client = QueueClient::new(&self.cluster);
        loop {
            Episode::new(self, &mut client, chance.next_u64()).run().await;
            self.cluster.pause(&mut chance).await;
        }
    }

    async fn resize(&self, mut chance: Chance) {
        if self.sharding != ShardCount::Resized {
            return;
        }
        let mut client = QueueClient::new(&self.cluster);
        loop {
            let shards = pick(&mut chance, &[1, 1, 2, 3]);
            let request = pb::ResizeNamespaceRequest { name: NAMESPACE.into(), shards };
            let response = client.send(async |mut it| it.resize_namespace(request).await).await;
            story::count(RESIZES, response.is_some().into());
            for _ in 0..PAUSES_PER_RESIZE {
                self.cluster.pause(&mut chance).await;
            }
        }
    }

    /// Acknowledges jobs until a node responds.
    async fn finish_jobs(&self, client: &mut QueueClient<'_>, ids: &[String], chance: &mut Chance) {
        if ids.is_empty() {
            return;
        }
        while client.send(async |it| self.acknowledge(it, ids, chance).await).await.is_none() {}
    }

    /// Sends one request that finishes jobs with results. Returns for each job whether that had an effect.
    async fn acknowledge(
        &self,
        mut queue: Queue,
        ids: &[String],
        chance: &mut Chance,
    ) -> Result<Vec<bool>, ClientError> {
        let partition = chance.below(RESULT_PARTITIONS.into()) as u32;
        let mut numbers = Vec::new();
        let mut messages = Vec::new();
        for id in ids {
            let number = self.results.borrow_mut().begin(id, partition, elapsed());
            numbers.push(number);
            let result = pb::ProducedResult {
                topic: RESULT_TOPIC.into(),
                partition: Some(partition),
                key: None,
                value: Some(number.to_string().into()),
            };
            messages.push(pb::SettledMessage {
                id: id.clone(),
                // Even a worker that has lost its lease can finish the job.
                attempt: chance.below(3) as u32,
                verdict: Some(pb::settled_message::Verdict::Done(true)),
                produce: Some(result),
                error: String::new(),
                force: false,
            });
        }
        let settled = queue.settle(pb::SettleRequest { messages }).await?.settled;
        for (number, had_effect) in numbers.into_iter().zip(&settled) {
            report(self.results.borrow_mut().end(number, *had_effect, elapsed()));
        }
        Ok(settled)
    }

    async fn expect_job(&self, node: usize, id: &str, must_exist: bool) {
        let attempt = async || {
            let mut queue = connect(node, client_options()).await?.queue();
            unless_refused(queue.get_message(job_request(id)).await).map_err(|it| it.to_string())
        };
        let found = self.cluster.retry("a job is looked up", attempt).await;
        report(ensure(found.is_some() == must_exist, model::JOB_STATE, || {
            format!("n{node} has {found:?} for {id}")
        }));
    }

    /// Fails while a result is missing.
    async fn check_results(&self) -> Result<(), String> {
        let mut results = Vec::new();
        for partition in 0..RESULT_PARTITIONS {
            let attempt = async || {
                let client = connect(self.cluster.any_node(), client_options()).await?;
                read_results(client, partition).await.map_err(|error| error.to_string())
            };
            results.push(self.cluster.retry("a partition of results", attempt).await);
        }
        let history = self.results.borrow();
        report(history.check(&results));
        if let Some(id) = history.find_missing(&results) {
            return Err(format!("{id} has none"));
        }
        story::count(RESULTS_READ, results.concat().len() as u64);
        Ok(())
    }
}

fn job_request(id: &str) -> pb::MessageRequest {
    pb::MessageRequest { id: id.into(), ..Default::default() }
}

/// Creates the namespace with its parked job, and returns the job's id.
async fn create_namespace(mut queue: Queue, shards: u32) -> Result<String, ClientError> {
    queue.create_namespace(pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards }).await?;
    let messages = vec![pb::QueueMessage { queue: "parked".into(), ..Default::default() }];
    let request = pb::EnqueueRequest { namespace: NAMESPACE.into(), messages };
    Ok(queue.enqueue(request).await?.messages.remove(0).id)
}

async fn read_results(mut client: Client, partition: u32) -> Result<Vec<usize>, ClientError> {
    let target = Target { topic: RESULT_TOPIC.into(), partition };
    let options = FetchOptions { consistency: Consistency::Linearizable, ..read::from_start() };
    let mut chunks = client.fetch(&target, options).await?;
    let mut numbers = Vec::new();
    while let Some(chunk) = chunks.next().await? {
        for record in batch::records(chunk.batches, BatchLimits::default()) {
            let value = record.unwrap().1.value.unwrap();
            numbers.push(String::from_utf8_lossy(&value).parse().unwrap());
        }
    }
    Ok(numbers)
}
