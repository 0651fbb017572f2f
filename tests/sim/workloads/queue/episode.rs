//! An episode is a series of random requests by one client to a queue of its own. Each response is compared with the
//! model's prediction.
//!
//! The episode ends early if the outcome of a change is uncertain. To make that rare, the client reads a job before each
//! change, and repeats the read until it succeeds. Most episodes therefore outlive a failover, and check what the new
//! leader has restored.

use super::client::{QueueClient, unless_refused};
use super::model::{JOB_STATE, Job, QueueModel, TimeBounds};
use super::{NAMESPACE, ShardCount, WorkQueue, job_request};
use crate::plan::pick;
use crate::story;
use crate::workloads::{ensure, report};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, Queue};
use duramen_sim::elapsed;
use pb::settled_message::Verdict;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

pub const PREDICTED: &str = "responses of the queue compared with its model";
pub const RECHECKED: &str = "queues compared with their models after a failure";

const STEPS: u32 = 25;
const JOBS_MAX: usize = 5;
/// Longer than any run.
const NEVER_MS: u64 = 3_600_000;
/// So far apart that no job waits long enough to make up for the difference.
const PRIORITIES: [i32; 4] = [-30, 0, 0, 30];
/// No request is sent this shortly before a timer expires.
const TIMER_DISTANCE: Duration = Duration::from_millis(100);

/// Methods return `None` if the model may no longer match the queue.
pub struct Episode<'a, 'c> {
    workload: &'a WorkQueue,
    client: &'a mut QueueClient<'c>,
    chance: Chance,
    queue: String,
    model: QueueModel,
    /// The ids of all jobs, including those that no longer exist.
    ids: Vec<String>,
    has_short_timers: bool,
}

impl<'a, 'c> Episode<'a, 'c> {
    pub fn new(workload: &'a WorkQueue, client: &'a mut QueueClient<'c>, seed: u64) -> Self {
        Self {
            workload,
            client,
            chance: Chance::new(seed),
            queue: format!("episode-{seed:x}"),
            model: QueueModel::default(),
            ids: Vec::new(),
            has_short_timers: false,
        }
    }

    pub async fn run(mut self) {
        self.take_steps().await;
        self.workload.finish_jobs(self.client, &self.ids, &mut self.chance).await;
    }

    async fn take_steps(&mut self) -> Option<()> {
        self.enqueue().await?;
        for _ in 0..STEPS {
            let began = elapsed();
            self.change().await?;
            self.change().await?;
            self.workload.episode_served_at.set(began);
            self.workload.cluster.pause(&mut self.chance).await;
            let id = self.pick_job(|_| true);
            if self.read_job(&id).await? > 1 {
                self.read_all_jobs().await?;
                story::count(RECHECKED, 1);
            }
        }
        self.read_all_jobs().await
    }

    async fn change(&mut self) -> Option<()> {
        // After a resize, a node may not know all shards yet.
        let sees_all_shards = self.workload.sharding != ShardCount::Resized;
        let jobs = &self.model.jobs;
        let has_leases = jobs.values().any(Job::is_leased);
        match self.chance.below(20) {
            _ if jobs.is_empty() => self.enqueue().await,
            0..=3 if jobs.len() < JOBS_MAX => self.enqueue().await,
            4..=9 if has_leases => self.settle().await,
            10 => self.settle().await,
            11 | 12 => self.remove_job().await,
            13 => self.redrive_job().await,
            14 if sees_all_shards => self.sweep().await,
            15 if sees_all_shards => self.count_jobs().await,
            _ => self.dequeue().await,
        }
    }

    /// A wrong clock makes timers expire early or late, and can even revive a lease.
    fn are_timers_reliable(&self) -> bool {
        !self.has_short_timers || self.workload.are_clocks_right()
    }

    /// Returns the response and the time of its effect, unless the request has failed or raced with a timer.
    async fn send<T>(
        &mut self,
        call: impl AsyncFnOnce(Queue) -> Result<T, ClientError>,
    ) -> Option<(T, TimeBounds)> {
        self.model.advance(elapsed());
        while let Some(timer) = self.model.timer_due_by(elapsed() + TIMER_DISTANCE) {
            sleep(timer.latest.saturating_sub(elapsed())).await;
            self.model.advance(elapsed());
        }
        let earliest = elapsed();
        let response = self.client.send(call).await?;
        let latest = elapsed();
        let is_certain = self.are_timers_reliable() && self.model.timer_due_by(latest).is_none();
        story::count(PREDICTED, is_certain.into());
        is_certain.then_some((response, TimeBounds { earliest, latest }))
    }

    fn pick_timer_ms(&mut self) -> u64 {
        if !self.workload.are_clocks_right() {
            return NEVER_MS;
        }
        self.has_short_timers = true;
        pick(&mut self.chance, &[300, 1500, 4000, NEVER_MS])
    }

    /// Returns a timer in one of so many calls, and otherwise zero.
    fn pick_rare_timer_ms(&mut self, one_in: u64) -> u64 {
        if self.chance.below(one_in) == 0 { self.pick_timer_ms() } else { 0 }
    }

    /// Mostly returns a suitable job. The others provoke refusals.
    fn pick_job(&mut self, is_suitable: fn(&Job) -> bool) -> String {
        let suitable = self.model.jobs.iter().filter(|(_, job)| is_suitable(job));
        let mut ids: Vec<_> = suitable.map(|(id, _)| id).collect();
        if ids.is_empty() || self.chance.below(5) == 0 {
            ids = self.ids.iter().collect();
        }
        pick(&mut self.chance, &ids).clone()
    }

    fn queue_name(&self, is_dead: bool) -> String {
        format!("{}{}", self.queue, if is_dead { ".dead" } else { "" })
    }

    fn new_message(&mut self) -> pb::QueueMessage {
        pb::QueueMessage {
            queue: self.queue.clone(),
            priority: pick(&mut self.chance, &PRIORITIES),
            payload: self.chance.next_u64().to_string().into(),
            metadata: self.chance.below(100).to_string().into(),
            delay_ms: self.pick_rare_timer_ms(5),
            lifetime_ms: self.pick_rare_timer_ms(5),
            attempts_max: pick(&mut self.chance, &[1, 2, 2, 3]),
            unique_key: pick(&mut self.chance, &["", "", "a", "b"]).into(),
            fairness_key: pick(&mut self.chance, &["", "", "tenant"]).into(),
            traceparent: String::new(),
        }
    }

    async fn enqueue(&mut self) -> Option<()> {
        let messages: Vec<_> = (0..=self.chance.below(4)).map(|_| self.new_message()).collect();
        let request =
            pb::EnqueueRequest { namespace: NAMESPACE.into(), messages: messages.clone() };
        let (response, at) = self.send(async |mut queue| queue.enqueue(request).await).await?;
        assert_eq!(response.messages.len(), messages.len());
        for (message, job) in messages.into_iter().zip(response.messages) {
            if !job.existed {
                let mut results = self.workload.results.borrow_mut();
                report(results.enqueued(&job.id));
                if message.lifetime_ms > 0 {
                    results.allow_removal(&job.id);
                }
                self.ids.push(job.id.clone());
            }
            report(self.model.enqueue(message, &job, at));
        }
        Some(())
    }

    async fn dequeue(&mut self) -> Option<()> {
        let is_dead = self.model.jobs_in(true).count() > 0 && self.chance.below(3) == 0;
        let is_peek = self.chance.below(5) == 0;
        let limit = pick(&mut self.chance, &[1, 1, 2, 4]);
        let lease_ms = self.pick_timer_ms();
        let namespace = NAMESPACE.to_owned();
        let queue = self.queue_name(is_dead);
        let call = async |mut client: Queue| {
            if is_peek {
                return client.peek_queue(pb::PeekQueueRequest { namespace, queue, limit }).await;
            }
            client
                .dequeue(pb::DequeueRequest {
                    namespace,
                    queue,
                    limit,
                    lease_ms,
                    wait_ms: 0,
                    ..Default::default()
                })
                .await
        };
        let (pb::DequeueResponse { messages }, at) = self.send(call).await?;
        let ready = self.model.jobs_in(is_dead).filter(|(_, job)| job.is_ready()).count();
        let expected = ready.min(limit as usize);
        let least = if self.workload.sharding == ShardCount::Resized { 0 } else { expected.min(1) };
        let is_plausible = (least..=expected).contains(&messages.len());
        report(ensure(is_plausible, "a dequeue returns ready jobs up to its limit", || {
            format!("{} instead of {expected}: {messages:?} from {:?}", messages.len(), self.model)
        }));
        // A node leaves out the jobs that it cannot read, and those of a shard that fails. They may have been leased.
        if messages.len() != expected {
            return None;
        }
        if self.workload.sharding == ShardCount::Single {
            report(self.model.check_order(is_dead, &messages));
        }
        for job in &messages {
            if is_peek {
                report(self.model.check_job(&job.id, Some(job)));
            } else {
                report(self.model.lease(is_dead, job, lease_ms, at));
            }
        }
        Some(())
    }

    fn new_settlement(&mut self, id: String, verdict: Verdict) -> pb::SettledMessage {
        let current = self.model.jobs.get(&id).map_or(1, |job| job.attempts);
        let attempts = [current, current, current, current.saturating_sub(1), current + 1];
        let attempt = pick(&mut self.chance, &attempts);
        let error = match verdict {
            Verdict::ReturnAfterMs(_) => format!("error {}", self.chance.below(1000)),
            _ => String::new(),
        };
        pb::SettledMessage {
            id,
            attempt,
            verdict: Some(verdict),
            produce: None,
            error,
            force: false,
        }
    }

    async fn settle(&mut self) -> Option<()> {
        let verdict = match self.chance.below(4) {
            0 => Verdict::Release(true),
            1 => Verdict::ExtendMs(self.pick_timer_ms()),
            _ => Verdict::ReturnAfterMs(self.pick_rare_timer_ms(2)),
        };
        let ids = BTreeSet::from([self.pick_job(Job::is_leased), self.pick_job(Job::is_leased)]);
        let messages: Vec<_> = ids.into_iter().map(|id| self.new_settlement(id, verdict)).collect();
        let request = pb::SettleRequest { messages: messages.clone() };
        let (response, at) = self.send(async |mut queue| queue.settle(request).await).await?;
        for (message, had_effect) in messages.iter().zip(response.settled) {
            report(self.model.settle(message, had_effect, at));
        }
        Some(())
    }

    /// Finishes or deletes a job.
    async fn remove_job(&mut self) -> Option<()> {
        let id = self.pick_job(|_| true);
        let workload = self.workload;
        let is_deletion = self.chance.below(4) == 0;
        let mut chance = Chance::new(self.chance.next_u64());
        let call = async |mut queue: Queue| {
            if is_deletion {
                workload.results.borrow_mut().allow_removal(&id);
                return Ok(unless_refused(queue.delete_message(job_request(&id)).await)?.is_some());
            }
            Ok(workload.acknowledge(queue, std::slice::from_ref(&id), &mut chance).await?[0])
        };
        let (had_effect, _) = self.send(call).await?;
        report(self.model.remove(&id, had_effect));
        Some(())
    }

    async fn redrive_job(&mut self) -> Option<()> {
        let id = self.pick_job(|job| job.is_dead);
        let request = job_request(&id);
        let call = async |mut queue: Queue| unless_refused(queue.redrive_message(request).await);
        let (response, _) = self.send(call).await?;
        let job = self.model.jobs.get_mut(&id).filter(|job| job.is_dead && !job.is_leased());
        report(ensure(job.is_some() == response.is_some(), JOB_STATE, || {
            format!("redriving {id} returned {response:?} for {job:?}")
        }));
        if let Some(job) = job {
            job.redrive();
        }
        Some(())
    }

    /// Redrives the dead letters, or purges one of the two queues.
    async fn sweep(&mut self) -> Option<()> {
        let is_purge = self.chance.below(3) == 0;
        let is_dead = !is_purge || self.chance.coin();
        if is_purge {
            self.ids.iter().for_each(|id| self.workload.results.borrow_mut().allow_removal(id));
        }
        let request =
            pb::SweepQueueRequest { namespace: NAMESPACE.into(), queue: self.queue_name(is_dead) };
        let call = async |mut queue: Queue| {
            if is_purge {
                queue.purge_queue(request).await
            } else {
                queue.redrive_queue(request).await
            }
        };
        let (response, _) = self.send(call).await?;
        let is_swept = |job: &Job| job.is_dead == is_dead && !job.is_leased();
        let jobs = &mut self.model.jobs;
        let expected = jobs.values().filter(|job| is_swept(job)).count() as u64;
        report(ensure(response.messages == expected, JOB_STATE, || {
            format!("{response:?} instead of {expected} of {jobs:?}")
        }));
        if is_purge {
            jobs.retain(|_, job| !is_swept(job));
        } else {
            jobs.values_mut().filter(|job| is_swept(job)).for_each(Job::redrive);
        }
        Some(())
    }

    async fn count_jobs(&mut self) -> Option<()> {
        let request = pb::DescribeQueuesRequest { namespace: NAMESPACE.into() };
        let (response, _) =
            self.send(async |mut queue| queue.describe_queues(request).await).await?;
        if response.shards.iter().any(|shard| !shard.error.is_empty()) {
            return Some(());
        }
        for is_dead in [false, true] {
            let name = self.queue_name(is_dead);
            let status = response.queues.iter().find(|status| status.queue == name);
            let found = status.map_or([0; 3], |it| [it.ready, it.delayed, it.leased]);
            let expected = [Job::is_ready, Job::is_delayed, Job::is_leased].map(|has_state| {
                self.model.jobs_in(is_dead).filter(|(_, job)| has_state(job)).count() as u64
            });
            report(ensure(found == expected, JOB_STATE, || {
                format!("{name} has {found:?} ready, delayed and leased jobs, not {expected:?}")
            }));
        }
        Some(())
    }

    /// Compares a job with the model. Returns the number of requests that this took.
    async fn read_job(&mut self, id: &str) -> Option<u32> {
        let mut requests = 0;
        while self.are_timers_reliable() {
            requests += 1;
            let request = job_request(id);
            let call = async |mut queue: Queue| unless_refused(queue.get_message(request).await);
            if let Some((found, _)) = self.send(call).await {
                report(self.model.check_job(id, found.as_ref()));
                return Some(requests);
            }
        }
        None
    }

    async fn read_all_jobs(&mut self) -> Option<()> {
        for id in self.ids.clone() {
            self.read_job(&id).await?;
        }
        Some(())
    }
}
