//! Carries a queue shard's job results to a model of their partition, which rejects some of them. Reports to the shard
//! get lost, or arrive again later. Every other result must be appended once, and in order.

use super::{Driver, ModelRun, expect_equal, pick_recent};
use duramen::testing::Chance;
use duramen_api::queue::{
    JobResultRecord, LeasedMessageAction, MessageId, NewMessage, SettleMessageRequest,
};
use duramen_services::queue::JobResultRejectionCause::{self, Fenced, OutOfSequence, Rejected};
use duramen_services::queue::{
    JobResultDeliveryReport, OutgoingJobResult, QueueShard, QueueShardRequest, QueueShardResponse,
    RejectedJobResult, ResultPartition,
};

const TARGET: ResultPartition = (1, 0);
/// A partition recognises so many of a producer's last batches when they are sent again.
const REMEMBERED_BATCHES: i32 = 5;
/// The partition rejects the results of this client.
const DENIED_CLIENT: &str = "denied";

#[derive(Default)]
struct Partition {
    epoch: u32,
    next_sequence: i32,
    results: Vec<MessageId>,
}

impl Partition {
    fn append(&mut self, result: &OutgoingJobResult) -> Result<(), JobResultRejectionCause> {
        if result.produce.on_behalf_of == DENIED_CLIENT {
            return Err(Rejected);
        }
        if result.epoch < self.epoch {
            return Err(Fenced);
        }
        let expected = if result.epoch == self.epoch { self.next_sequence } else { 0 };
        if result.sequence != expected {
            let is_duplicate = (expected - REMEMBERED_BATCHES..expected).contains(&result.sequence);
            return if is_duplicate { Ok(()) } else { Err(OutOfSequence) };
        }
        self.epoch = result.epoch;
        self.next_sequence = expected + 1;
        self.results.push(result.id);
        Ok(())
    }
}

pub struct JobResultsRun {
    driver: Driver<QueueShard>,
    chance: Chance,
    partition: Partition,
    expected: Vec<MessageId>,
    reports: Vec<JobResultDeliveryReport>,
}

impl ModelRun for JobResultsRun {
    fn new(chance: Chance) -> Self {
        let driver = Driver::new(|seed| QueueShard::new(0, seed));
        Self {
            driver,
            chance,
            partition: Partition::default(),
            expected: Vec::new(),
            reports: Vec::new(),
        }
    }

    fn step(&mut self) {
        match self.chance.below(12) {
            0 => self.driver.fail_over(),
            1 | 2 => {
                if let Some(late) = pick_recent(&mut self.chance, &self.reports) {
                    self.report(late);
                }
            }
            3 | 4 => _ = self.append(),
            5..=7 => _ = self.append_and_report(),
            _ => self.finish_job(),
        }
    }

    fn finish(&mut self) {
        for _ in 0..2 * super::STEPS_PER_RUN {
            if !self.append_and_report() {
                break;
            }
        }
        expect_equal(
            "each accepted result is appended once, in order",
            &self.partition.results,
            &self.expected,
        );
    }
}

impl JobResultsRun {
    fn finish_job(&mut self) {
        let response = self.driver.call(QueueShardRequest::Enqueue(vec![NewMessage::default()], 0));
        let QueueShardResponse::Enqueued(Ok(jobs)) = response else { panic!("{response:?}") };
        let id = jobs[0].id;
        let is_denied = self.chance.below(6) == 0;
        let result = JobResultRecord {
            topic: TARGET.0,
            partition: TARGET.1,
            key: Some("key".into()),
            value: Some("value".into()),
            on_behalf_of: if is_denied { DENIED_CLIENT } else { "worker" }.into(),
        };
        let settle = SettleMessageRequest {
            id,
            attempt: None,
            action: LeasedMessageAction::Done,
            produce: Some(result),
            error: String::new(),
        };
        self.driver.call(QueueShardRequest::Settle(vec![settle]));
        if !is_denied {
            self.expected.push(id);
        }
    }

    /// Returns the next results.
    fn report(&mut self, report: JobResultDeliveryReport) -> Vec<OutgoingJobResult> {
        match self.driver.call(QueueShardRequest::Appended(report)) {
            QueueShardResponse::Outgoing(next) => next,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the next results to the partition, and returns the report for the shard.
    fn append(&mut self) -> JobResultDeliveryReport {
        let mut report = JobResultDeliveryReport { target: TARGET, ..Default::default() };
        for result in self.report(report.clone()) {
            let id = result.id.xid;
            if let Err(cause) = self.partition.append(&result) {
                let rejected = RejectedJobResult { id, epoch: result.epoch, cause };
                report.rejected = report.appended.is_empty().then_some(rejected);
                break;
            }
            report.appended.push(id);
        }
        self.reports.push(report.clone());
        report
    }

    /// Returns whether results are left.
    fn append_and_report(&mut self) -> bool {
        let report = self.append();
        !self.report(report).is_empty()
    }
}
