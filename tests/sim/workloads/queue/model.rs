//! A model of one queue and its dead-letter queue, as `docs/build/queue.md` describes them. It predicts the responses
//! to a single client that knows the outcome of all its requests.

use crate::workloads::{CheckResult, ensure};
use duramen_api::queue::LEASE_ENDED;
use duramen_client::wire::pb::duramen::v1 as pb;
use pb::settled_message::Verdict;
use std::collections::BTreeMap;
use std::time::Duration;

/// Nodes round the wall clock to milliseconds.
const CLOCK_RESOLUTION: Duration = Duration::from_millis(2);

pub const JOB_STATE: &str = "a job is in the state that its requests and timers imply";
const DEDUPLICATED: &str = "a job is deduplicated exactly if its unique key is in the queue";
const ONLY_READY: &str = "only ready jobs are delivered";
const IN_ORDER: &str = "jobs are delivered by fairness key, priority and age";
const LEASE_HOLDER: &str = "exactly the current lease can be returned, released or extended";

/// The bounds of a moment that only the node knows exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBounds {
    pub earliest: Duration,
    pub latest: Duration,
}

impl TimeBounds {
    fn plus_ms(self, millis: u64) -> Self {
        let time = Duration::from_millis(millis);
        Self {
            earliest: self.earliest + time - CLOCK_RESOLUTION,
            latest: self.latest + time + CLOCK_RESOLUTION,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobState {
    /// With the job's place in line, if a request has put it at the end.
    Ready(Option<u64>),
    Delayed(TimeBounds),
    Leased(TimeBounds),
}

#[derive(Debug, Clone)]
pub struct Job {
    message: pb::QueueMessage,
    pub state: JobState,
    pub attempts: u32,
    pub is_dead: bool,
    /// The end of the time to live, until that has passed.
    expires_at: Option<TimeBounds>,
    is_expired: bool,
    last_error: Option<String>,
}

impl Job {
    pub fn is_leased(&self) -> bool {
        matches!(self.state, JobState::Leased(_))
    }

    pub fn is_delayed(&self) -> bool {
        matches!(self.state, JobState::Delayed(_))
    }

    pub fn is_ready(&self) -> bool {
        matches!(self.state, JobState::Ready(_))
    }

    pub fn redrive(&mut self) {
        self.is_dead = false;
        self.attempts = 0;
        self.last_error = None;
        self.state = JobState::Ready(None);
    }

    fn fail_delivery(&mut self, next_state: JobState) {
        self.state = next_state;
        if !self.is_dead && self.attempts >= self.message.attempts_max {
            self.is_dead = true;
            self.attempts = 0;
            self.state = JobState::Ready(None);
        }
    }

    fn precedes(&self, other: &Self) -> bool {
        if self.message.priority != other.message.priority {
            return self.message.priority < other.message.priority;
        }
        match (self.state, other.state) {
            (JobState::Ready(Some(own)), JobState::Ready(Some(others))) => own < others,
            _ => false,
        }
    }

    fn matches(&self, found: &pb::DeliveredMessage) -> bool {
        let content = found.message.clone().unwrap_or_default();
        let failure = if self.is_dead { &found.dead } else { &found.last_failure };
        content.payload == self.message.payload
            && content.metadata == self.message.metadata
            && content.priority == self.message.priority
            && content.unique_key == self.message.unique_key
            && content.fairness_key == self.message.fairness_key
            && found.attempt == self.attempts
            && (found.lease_ends_ms != 0) == self.is_leased()
            && (found.delay_ends_ms != 0) == self.is_delayed()
            && failure.as_ref().map(|failure| &failure.error) == self.last_error.as_ref()
    }
}

#[derive(Debug, Clone, Default)]
pub struct QueueModel {
    /// The jobs that exist, by id.
    pub jobs: BTreeMap<String, Job>,
    last_place: u64,
}

impl QueueModel {
    /// Returns the jobs of the dead-letter queue, or those of the queue itself.
    pub fn jobs_in(&self, is_dead: bool) -> impl Iterator<Item = (&String, &Job)> {
        self.jobs.iter().filter(move |(_, job)| job.is_dead == is_dead)
    }

    /// Applies the timers that have certainly expired.
    pub fn advance(&mut self, now: Duration) {
        for job in self.jobs.values_mut() {
            match job.state {
                JobState::Delayed(end) if end.latest <= now => job.state = JobState::Ready(None),
                JobState::Leased(end) if end.latest <= now => {
                    if !job.is_dead {
                        job.last_error = Some(LEASE_ENDED.into());
                    }
                    job.fail_delivery(JobState::Ready(None));
                }
                _ => {}
            }
            job.is_expired |= job.expires_at.take_if(|end| end.latest <= now).is_some();
        }
        self.jobs.retain(|_, job| !job.is_expired || job.is_leased());
    }

    /// Returns a timer that has not been applied, but may expire by `time`.
    pub fn timer_due_by(&self, time: Duration) -> Option<TimeBounds> {
        let timers = self.jobs.values().flat_map(|job| match job.state {
            JobState::Ready(_) => [None, job.expires_at],
            JobState::Delayed(end) | JobState::Leased(end) => [Some(end), job.expires_at],
        });
        timers.flatten().find(|timer| timer.earliest <= time)
    }

    fn state_after_delay(&mut self, delay_ms: u64, at: TimeBounds) -> JobState {
        if delay_ms > 0 {
            return JobState::Delayed(at.plus_ms(delay_ms));
        }
        self.last_place += 1;
        JobState::Ready(Some(self.last_place))
    }

    pub fn enqueue(
        &mut self,
        message: pb::QueueMessage,
        response: &pb::EnqueuedMessage,
        at: TimeBounds,
    ) -> CheckResult {
        let key = &message.unique_key;
        let duplicates: Vec<_> = self
            .jobs_in(false)
            .filter(|(_, job)| !key.is_empty() && job.message.unique_key == *key)
            .map(|(id, _)| id)
            .collect();
        let detail = || format!("{response:?}, while {duplicates:?} have the key {key:?}");
        if response.existed {
            return ensure(duplicates.contains(&&response.id), DEDUPLICATED, detail);
        }
        ensure(duplicates.is_empty(), DEDUPLICATED, detail)?;
        let job = Job {
            state: self.state_after_delay(message.delay_ms, at),
            attempts: 0,
            is_dead: false,
            expires_at: (message.lifetime_ms > 0).then(|| at.plus_ms(message.lifetime_ms)),
            is_expired: false,
            last_error: None,
            message,
        };
        self.jobs.insert(response.id.clone(), job);
        Ok(())
    }

    /// Checks that a single shard with at most two fairness keys may deliver these jobs next.
    pub fn check_order(&self, is_dead: bool, delivered: &[pb::DeliveredMessage]) -> CheckResult {
        let mut ready: BTreeMap<_, _> =
            self.jobs_in(is_dead).filter(|(_, job)| job.is_ready()).collect();
        let mut previous_key = None;
        for pb::DeliveredMessage { id, .. } in delivered {
            let Some(job) = ready.remove(id) else {
                return Err((ONLY_READY, format!("{id} is {:?}", self.jobs.get(id))));
            };
            let key = &job.message.fairness_key;
            let overtaken = ready.values().find(|other| {
                if other.message.fairness_key == *key {
                    other.precedes(job)
                } else {
                    previous_key == Some(key)
                }
            });
            ensure(overtaken.is_none(), IN_ORDER, || format!("{job:?} before {overtaken:?}"))?;
            previous_key = Some(key);
        }
        Ok(())
    }

    pub fn lease(
        &mut self,
        is_dead: bool,
        delivered: &pb::DeliveredMessage,
        lease_ms: u64,
        at: TimeBounds,
    ) -> CheckResult {
        match self.jobs.get_mut(&delivered.id) {
            Some(job) if job.is_ready() && job.is_dead == is_dead => {
                job.state = JobState::Leased(at.plus_ms(lease_ms));
                job.attempts += 1;
            }
            job => return Err((ONLY_READY, format!("{} is {job:?}", delivered.id))),
        }
        self.check_job(&delivered.id, Some(delivered))
    }

    /// Applies a request that returns or releases a job, or extends its lease.
    pub fn settle(
        &mut self,
        request: &pb::SettledMessage,
        had_effect: bool,
        at: TimeBounds,
    ) -> CheckResult {
        let job = self.jobs.get(&request.id);
        let is_named = |attempts| request.force || attempts == request.attempt.max(1);
        let held = job.filter(|it| it.is_leased() && is_named(it.attempts));
        ensure(held.is_some() == had_effect, LEASE_HOLDER, || {
            format!("{request:?} returned {had_effect} for {job:?}")
        })?;
        let Some(mut job) = held.cloned() else { return Ok(()) };
        match request.verdict {
            Some(Verdict::ExtendMs(lease_ms)) => job.state = JobState::Leased(at.plus_ms(lease_ms)),
            Some(Verdict::ReturnAfterMs(delay_ms)) => {
                job.last_error = Some(request.error.clone());
                job.fail_delivery(self.state_after_delay(delay_ms, at));
            }
            Some(Verdict::Release(_)) => {
                job.attempts -= 1;
                job.state = self.state_after_delay(0, at);
            }
            Some(Verdict::Done(_)) | None => panic!("{request:?} does not depend on a lease"),
        }
        self.jobs.insert(request.id.clone(), job);
        Ok(())
    }

    /// Applies a request that finishes or deletes a job.
    pub fn remove(&mut self, id: &str, had_effect: bool) -> CheckResult {
        let job = self.jobs.remove(id);
        ensure(job.is_some() == had_effect, JOB_STATE, || {
            format!("removing {id} returned {had_effect} for {job:?}")
        })
    }

    pub fn check_job(&self, id: &str, found: Option<&pb::DeliveredMessage>) -> CheckResult {
        let expected = self.jobs.get(id);
        let is_equal = match (expected, found) {
            (Some(job), Some(found)) => job.matches(found),
            _ => expected.is_none() && found.is_none(),
        };
        ensure(is_equal, JOB_STATE, || format!("{id} is {found:?}, not {expected:?}"))
    }
}

/// Shows that each rule can fail.
pub fn prove() {
    let at = TimeBounds { earliest: Duration::ZERO, latest: Duration::ZERO };
    let rule = |result: CheckResult| result.err().map(|(rule, _)| rule);
    let message = |key: &str| pb::QueueMessage { unique_key: key.into(), ..Default::default() };
    let created = |id: &str| pb::EnqueuedMessage { id: id.into(), existed: false };
    let delivery = |id: &str| pb::DeliveredMessage {
        id: id.into(),
        attempt: 1,
        lease_ends_ms: 1,
        message: Some(message(id)),
        ..Default::default()
    };
    let mut model = QueueModel::default();
    for id in ["a", "b"] {
        model.enqueue(message(id), &created(id), at).unwrap();
    }
    assert_eq!(rule(model.enqueue(message("a"), &created("c"), at)), Some(DEDUPLICATED));
    assert_eq!(rule(model.check_order(false, &[delivery("b")])), Some(IN_ORDER));
    assert_eq!(rule(model.lease(false, &delivery("a"), 100, at)), None);
    assert_eq!(rule(model.lease(false, &delivery("a"), 100, at)), Some(ONLY_READY));
    let stale = pb::SettledMessage { id: "a".into(), attempt: 2, ..Default::default() };
    assert_eq!(rule(model.settle(&stale, true, at)), Some(LEASE_HOLDER));
    model.advance(Duration::from_secs(1));
    assert_eq!(rule(model.check_job("a", Some(&delivery("a")))), Some(JOB_STATE));
}
