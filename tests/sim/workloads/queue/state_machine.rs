//! Compares a shard's state machine with the queue's model, without a cluster. See [`crate::state_machines`].

use super::model::{JOB_STATE, Job, JobState, QueueModel, TimeBounds};
use crate::plan::pick;
use crate::state_machines::{Driver, ModelRun, expect_equal, pick_recent};
use crate::workloads::report;
use duramen::testing::Chance;
use duramen_api::queue::*;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_services::queue::{
    MessageLeasedFromShard, QueueShard, QueueShardRequest as Request,
    QueueShardResponse as Response,
};
use pb::settled_message::Verdict;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const JOBS_MAX: usize = 6;
/// Time passes in these steps, and all timers expire in the middle of one.
const TIME_STEP: Duration = Duration::from_millis(100);
const TIMERS_MS: [u64; 3] = [50, 150, 450];
/// A long poll ends before any timer expires.
const WAIT: Duration = Duration::from_millis(10);

pub struct QueueShardRun {
    driver: Driver<QueueShard>,
    chance: Chance,
    model: QueueModel,
    contents: BTreeMap<MessageId, pb::QueueMessage>,
    /// All deliveries, each with the state in which it left its job.
    leases: Vec<(MessageLeasedFromShard, JobState)>,
    sealed_generation: u64,
}

impl ModelRun for QueueShardRun {
    fn new(chance: Chance) -> Self {
        Self {
            driver: Driver::new(|seed| QueueShard::new(0, seed)),
            chance,
            model: QueueModel::default(),
            contents: BTreeMap::new(),
            leases: Vec::new(),
            sealed_generation: 0,
        }
    }

    fn step(&mut self) {
        match self.chance.below(20) {
            0 | 1 => self.driver.pass(TIME_STEP),
            2 => self.driver.fail_over(),
            3 => self.seal(),
            4..=9 => self.dequeue(),
            _ => self.change(),
        }
        self.model.advance(self.driver.now);
        self.compare(false);
        self.compare(true);
    }

    fn finish(&mut self) {
        for id in std::mem::take(&mut self.model.jobs).into_keys() {
            let job = QueueMessageRef { id: id.parse().unwrap(), queue: String::new() };
            self.driver.call(Request::SweepMessage(job, BulkQueueAction::Purge));
        }
        self.seal();
        self.enqueue();
    }
}

impl QueueShardRun {
    fn now(&self) -> TimeBounds {
        TimeBounds { earliest: self.driver.now, latest: self.driver.now }
    }

    /// Returns a timer in one of so many calls, and otherwise zero.
    fn pick_rare_timer_ms(&mut self, one_in: u64) -> u64 {
        if self.chance.below(one_in) == 0 { pick(&mut self.chance, &TIMERS_MS) } else { 0 }
    }

    fn count(&self, is_dead: bool, has_state: fn(&Job) -> bool) -> usize {
        self.model.jobs_in(is_dead).filter(|(_, job)| has_state(job)).count()
    }

    fn change(&mut self) {
        match self.chance.below(10) {
            0..=2 if self.model.jobs.len() < JOBS_MAX => self.enqueue(),
            3 => self.sweep(),
            4 => self.undo_lease(),
            _ => self.settle(),
        }
        self.model.advance(self.driver.now);
    }

    fn seal(&mut self) {
        let is_empty = self.model.jobs.is_empty();
        let response = self.driver.call(Request::Seal(self.sealed_generation + 1));
        expect_equal("only an empty shard is sealed", response, Response::Sealed(is_empty));
        if is_empty {
            // A late request for an older layout must not undo the seal.
            self.driver.call(Request::Seal(self.sealed_generation));
            let stale = Request::Enqueue(vec![NewMessage::default()], self.sealed_generation);
            let is_accepted = matches!(self.driver.call(stale), Response::Enqueued(Ok(_)));
            expect_equal("a sealed shard accepts no job from a stale node", is_accepted, false);
            self.sealed_generation += 1;
        }
    }

    fn new_message(&mut self) -> pb::QueueMessage {
        pb::QueueMessage {
            priority: pick(&mut self.chance, &[-1, 0, 0, 1]),
            delay_ms: self.pick_rare_timer_ms(4),
            lifetime_ms: self.pick_rare_timer_ms(4),
            attempts_max: pick(&mut self.chance, &[1, 2, 3]),
            unique_key: pick(&mut self.chance, &["", "a", "a", "b"]).into(),
            fairness_key: pick(&mut self.chance, &["", "", "tenant"]).into(),
            ..Default::default()
        }
    }

    fn enqueue(&mut self) {
        let messages: Vec<_> = (0..=self.chance.below(3)).map(|_| self.new_message()).collect();
        let new = messages.iter().map(to_new_message).collect();
        let response = self.driver.call(Request::Enqueue(new, self.sealed_generation));
        let Response::Enqueued(Ok(outcomes)) = response else { panic!("{response:?}") };
        for (message, EnqueueOutcome { id, is_new }) in messages.into_iter().zip(outcomes) {
            self.contents.entry(id).or_insert_with(|| message.clone());
            let outcome = pb::EnqueuedMessage { id: id.to_string(), existed: !is_new };
            report(self.model.enqueue(message, &outcome, self.now()));
        }
    }

    /// If no job is ready, the request waits during one change.
    fn dequeue(&mut self) {
        let is_dead = self.chance.below(3) == 0;
        let limit = pick(&mut self.chance, &[1, 2, 3]);
        let lease_ms = pick(&mut self.chance, &TIMERS_MS);
        let lease = Duration::from_millis(lease_ms);
        let request = LeaseMessagesRequest {
            queue: queue_name(is_dead),
            limit,
            wait: WAIT,
            lease,
            lanes: Vec::new(),
        };
        let ticket = self.driver.send(Request::Dequeue(request));
        if self.count(is_dead, Job::is_ready) == 0 {
            self.change();
        }
        let expected = self.count(is_dead, Job::is_ready).min(limit);
        if expected == 0 {
            self.driver.pass(TIME_STEP);
        }
        let leased = match self.driver.take_response(ticket) {
            Some(Response::Leased(leased)) => Some(leased),
            _ => None,
        };
        expect_equal(
            "a dequeue returns ready jobs up to its limit",
            leased.as_ref().map(Vec::len),
            Some(expected),
        );
        let leased = leased.unwrap_or_default();
        let delivered: Vec<_> = leased.iter().map(|job| self.to_delivery(job)).collect();
        report(self.model.check_order(is_dead, &delivered));
        for (lease, job) in leased.into_iter().zip(delivered) {
            report(self.model.lease(is_dead, &job, lease_ms, self.now()));
            self.leases.push((lease, self.model.jobs[&job.id].state));
        }
    }

    /// Reports that a recent lease has not reached its worker. This must not affect a later lease of the job.
    fn undo_lease(&mut self) {
        let Some((lease, state)) = pick_recent(&mut self.chance, &self.leases) else { return };
        let id = lease.id.to_string();
        let job = self.model.jobs.get(&id);
        if job.is_some_and(|job| job.state == state && job.attempts == u32::from(lease.attempt)) {
            let release = pb::SettledMessage {
                id,
                verdict: Some(Verdict::Release(true)),
                force: true,
                ..Default::default()
            };
            report(self.model.settle(&release, true, self.now()));
        }
        self.driver.call(Request::Undelivered(vec![lease]));
    }

    fn settle(&mut self) {
        let delay_ms = self.pick_rare_timer_ms(2);
        let lease_ms = pick(&mut self.chance, &TIMERS_MS);
        let (action, verdict) = match self.chance.below(8) {
            0 => (LeasedMessageAction::Done, Verdict::Done(true)),
            1 | 2 => (LeasedMessageAction::Release, Verdict::Release(true)),
            3 | 4 => (
                LeasedMessageAction::Extend(Duration::from_millis(lease_ms)),
                Verdict::ExtendMs(lease_ms),
            ),
            _ => (
                LeasedMessageAction::Return(Duration::from_millis(delay_ms)),
                Verdict::ReturnAfterMs(delay_ms),
            ),
        };
        let mut by_id = BTreeMap::new();
        for _ in 0..3 {
            let Some((lease, _)) = pick_recent(&mut self.chance, &self.leases) else { continue };
            let attempt = (self.chance.below(4) > 0).then_some(lease.attempt);
            let error = format!("error {}", self.chance.below(1000));
            by_id.insert(
                lease.id,
                SettleMessageRequest { id: lease.id, attempt, action, produce: None, error },
            );
        }
        let mut requests: Vec<_> = by_id.values().cloned().collect();
        // A job that is listed twice must get back only one attempt.
        if action == LeasedMessageAction::Release {
            requests.extend_from_within(..);
        }
        let response = self.driver.call(Request::Settle(requests));
        let Response::Settled(Ok(effects)) = response else { panic!("{response:?}") };
        for (request, had_effect) in by_id.into_values().zip(effects) {
            let settled = pb::SettledMessage {
                id: request.id.to_string(),
                attempt: request.attempt.unwrap_or(0).into(),
                verdict: Some(verdict),
                produce: None,
                error: request.error,
                force: request.attempt.is_none(),
            };
            report(match action {
                LeasedMessageAction::Done => self.model.remove(&settled.id, had_effect),
                _ => self.model.settle(&settled, had_effect, self.now()),
            });
        }
    }

    fn sweep(&mut self) {
        let is_purge = self.chance.below(3) == 0;
        let is_dead = !is_purge || self.chance.coin();
        let action = if is_purge { BulkQueueAction::Purge } else { BulkQueueAction::Redrive };
        self.driver.call(Request::Sweep(queue_name(is_dead), action, Default::default()));
        let is_swept = |job: &Job| job.is_dead == is_dead && !job.is_leased();
        if is_purge {
            self.model.jobs.retain(|_, job| !is_swept(job));
        } else {
            self.model.jobs.values_mut().filter(|job| is_swept(job)).for_each(Job::redrive);
        }
    }

    /// Compares the ready, delayed and leased jobs of a queue with the model.
    fn compare(&mut self, is_dead: bool) {
        let response = self.driver.query(Request::Peek(queue_name(is_dead), usize::MAX));
        let Response::Peeked(mut jobs) = response else { panic!("{response:?}") };
        for leased in [false, true] {
            let mut cursor = Some(MessageListingCursor::default());
            while let Some(from) = cursor {
                let request = ListDelayedOrLeasedRequest {
                    queue: queue_name(is_dead),
                    leased,
                    limit: 2,
                    from,
                };
                let response = self.driver.query(Request::List(request));
                let Response::Listed(page, next) = response else { panic!("{response:?}") };
                jobs.extend(page);
                cursor = next;
            }
        }
        let jobs: Vec<_> = jobs.iter().map(|job| self.to_delivery(job)).collect();
        let ids: BTreeSet<_> = jobs.iter().map(|job| &job.id).collect();
        expect_equal(JOB_STATE, ids, self.model.jobs_in(is_dead).map(|(id, _)| id).collect());
        for job in &jobs {
            report(self.model.check_job(&job.id, Some(job)));
        }
    }

    fn to_delivery(&self, job: &MessageLeasedFromShard) -> pb::DeliveredMessage {
        let failure = |is_dead| {
            let failure = job.status.failure.as_ref().filter(|it| it.is_dead == is_dead)?;
            Some(pb::MessageFailure { error: failure.error.clone(), ..Default::default() })
        };
        pb::DeliveredMessage {
            id: job.id.to_string(),
            attempt: job.attempt.into(),
            message: self.contents.get(&job.id).cloned(),
            lease_ends_ms: job.status.lease_ends.map_or(0, |time| time.0),
            delay_ends_ms: job.status.delay_ends.map_or(0, |time| time.0),
            dead: failure(true),
            last_failure: failure(false),
            ..Default::default()
        }
    }
}

fn queue_name(is_dead: bool) -> String {
    if is_dead { "jobs.dead" } else { "jobs" }.into()
}

fn to_new_message(message: &pb::QueueMessage) -> NewMessage {
    NewMessage {
        queue: queue_name(false),
        priority: message.priority,
        delay: Duration::from_millis(message.delay_ms),
        lifetime: (message.lifetime_ms > 0).then(|| Duration::from_millis(message.lifetime_ms)),
        attempts_max: message.attempts_max as u16,
        unique_key: message.unique_key.clone(),
        fairness_key: message.fairness_key.clone(),
        ..NewMessage::default()
    }
}
