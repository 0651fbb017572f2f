//! The history of the acknowledgements that finish jobs. Each carries its own number as the job's result, so the topic of
//! results shows which of them took effect.

use crate::workloads::{CheckResult, ensure};
use std::collections::BTreeMap;
use std::time::Duration;

const AT_MOST_ONCE: &str = "a job has at most one result";
const ONLY_EFFECTIVE: &str = "only the acknowledgement that finishes a job appends its result";
const IN_ORDER: &str = "the results of a shard are appended in order";
const NOT_LOST: &str = "no job is lost or finished twice";

#[derive(Debug)]
struct Acknowledgement {
    id: String,
    partition: u32,
    sent_at: Duration,
    /// `None` without a response.
    had_effect: Option<bool>,
}

#[derive(Debug, Default)]
struct JobHistory {
    is_enqueued: bool,
    /// The job may have expired, or been deleted or purged.
    may_be_removed: bool,
    /// When the first response to an acknowledgement arrived.
    finished_at: Option<Duration>,
    acknowledgements: Vec<usize>,
}

#[derive(Debug, Default)]
pub struct ResultHistory {
    jobs: BTreeMap<String, JobHistory>,
    acknowledgements: Vec<Acknowledgement>,
}

impl ResultHistory {
    fn job(&mut self, id: &str) -> &mut JobHistory {
        self.jobs.entry(id.into()).or_default()
    }

    pub fn enqueued(&mut self, id: &str) -> CheckResult {
        let is_reused = std::mem::replace(&mut self.job(id).is_enqueued, true);
        ensure(!is_reused, "no two jobs have the same id", || id.into())
    }

    pub fn allow_removal(&mut self, id: &str) {
        self.job(id).may_be_removed = true;
    }

    pub fn is_finished_before(&self, id: &str, time: Duration) -> bool {
        self.jobs.get(id).and_then(|job| job.finished_at).is_some_and(|at| at < time)
    }

    pub fn has_acknowledgement(&self, id: &str) -> bool {
        self.jobs.get(id).is_some_and(|job| !job.acknowledgements.is_empty())
    }

    pub fn ids(&self) -> Vec<String> {
        self.jobs.keys().cloned().collect()
    }

    /// Records an acknowledgement before it is sent, and returns its number.
    pub fn begin(&mut self, id: &str, partition: u32, sent_at: Duration) -> usize {
        let number = self.acknowledgements.len();
        self.job(id).acknowledgements.push(number);
        let id = id.into();
        self.acknowledgements.push(Acknowledgement { id, partition, sent_at, had_effect: None });
        number
    }

    /// Records the response to an acknowledgement.
    pub fn end(&mut self, number: usize, had_effect: bool, now: Duration) -> CheckResult {
        self.acknowledgements[number].had_effect = Some(had_effect);
        let id = self.acknowledgements[number].id.clone();
        self.job(&id).finished_at.get_or_insert(now);
        let job = &self.jobs[&id];
        let is_explained = match self.count_outcomes(job, Some(true)) {
            0 => job.may_be_removed || self.count_outcomes(job, None) > 0,
            effective => effective == 1,
        };
        ensure(is_explained, NOT_LOST, || format!("finishing {id} returned {had_effect}: {job:?}"))
    }

    fn count_outcomes(&self, job: &JobHistory, had_effect: Option<bool>) -> usize {
        let all = job.acknowledgements.iter().map(|number| &self.acknowledgements[*number]);
        all.filter(|acknowledgement| acknowledgement.had_effect == had_effect).count()
    }

    /// Returns a finished job whose result is not among these. `results` has the numbers in each partition.
    pub fn find_missing(&self, results: &[Vec<usize>]) -> Option<&String> {
        let numbers = results.concat();
        let is_missing = |job: &JobHistory| {
            job.finished_at.is_some()
                && (!job.may_be_removed || self.count_outcomes(job, Some(true)) > 0)
                && !job.acknowledgements.iter().any(|number| numbers.contains(number))
        };
        self.jobs.iter().find(|(_, job)| is_missing(job)).map(|(id, _)| id)
    }

    /// Checks the results that have been appended so far.
    pub fn check(&self, results: &[Vec<usize>]) -> CheckResult {
        let mut by_job = BTreeMap::new();
        for (partition, numbers) in (0..).zip(results) {
            let mut last_sent_by_shard = BTreeMap::new();
            for number in numbers {
                let source = &self.acknowledgements[*number];
                let detail = || format!("partition {partition} has the result of {source:?}");
                ensure(by_job.insert(&source.id, number).is_none(), AT_MOST_ONCE, detail)?;
                let is_effective = source.had_effect != Some(false);
                ensure(is_effective && source.partition == partition, ONLY_EFFECTIVE, detail)?;
                let shard = source.id.split('-').next();
                let last_sent = last_sent_by_shard.entry(shard).or_insert(source.sent_at);
                ensure(!self.is_finished_before(&source.id, *last_sent), IN_ORDER, detail)?;
                *last_sent = source.sent_at.max(*last_sent);
            }
        }
        Ok(())
    }
}

/// Shows that each rule can fail.
pub fn prove() {
    let rule = |result: CheckResult| result.err().map(|(rule, _)| rule);
    let mut history = ResultHistory::default();
    let mut finish = |id: &str, second, had_effect| {
        let time = Duration::from_secs(second);
        let number = history.begin(id, 0, time);
        rule(history.end(number, had_effect, time))
    };
    assert_eq!(finish("1-a", 1, true), None);
    assert_eq!(finish("1-b", 2, true), None);
    assert_eq!(finish("1-b", 3, false), None);
    assert_eq!(finish("1-c", 4, false), Some(NOT_LOST));
    assert_eq!(rule(history.check(&[vec![0, 1]])), None);
    assert_eq!(rule(history.check(&[vec![0, 0]])), Some(AT_MOST_ONCE));
    assert_eq!(rule(history.check(&[vec![0, 2]])), Some(ONLY_EFFECTIVE));
    assert_eq!(rule(history.check(&[vec![1, 0]])), Some(IN_ORDER));
    assert_eq!(history.find_missing(&[vec![0]]).unwrap(), "1-b");
}
