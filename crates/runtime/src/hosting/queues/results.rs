//! Appends the results of finished work queue messages to their target topics, exactly once. A queue shard's leader
//! acts as an idempotent producer, and stores the sequence numbers in the shard's log. A result that is resent after a
//! crash is therefore recognised as a duplicate.
//!
//! While results are waiting, each pair of a shard and a target partition has its own task, so a hung partition does
//! not delay the others.

use super::failures::{ConsecutiveAppendFailures, JobResultAppendFailures};
use crate::hosting::hosts::PerPartitionServiceActors;
use duramen_api::control::ControlApi;
use duramen_api::partition::{PendingAck, ProduceError, SequenceFault};
use duramen_api::queue::TimeOrderedUniqueId;
use duramen_cluster::route::{AppendPayload, PartitionRouter, RoutedAppendError};
use duramen_log::batch::BatchBuilder;
use duramen_metadata::cluster::Catalogue;
use duramen_model::{Clock, Record, TopicId, TopicName, with_causes};
use duramen_services::host::ServiceHandle;
use duramen_services::queue::{
    JobResultDeliveryReport, JobResultRejectionCause, OutgoingJobResult, QueueShard,
    QueueShardRequest, REJECTED_RESULTS_QUEUE, RejectedJobResult, ResultPartition,
};
use futures_util::future::join_all;
use slog::{Logger, warn};
use std::borrow::Cow;
use std::collections::HashSet;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The interval at which a queue shard's leader checks for job results left by an earlier leader, and retries failed
/// appends.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for appending a result to its partition. After a timeout, it is resent with the same sequence number.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent requests that result appenders send to queue shards. The limit leaves room for
/// client requests, which use the same mailboxes.
const SHARD_REQUESTS_MAX: usize = 1_000;

#[derive(Clone)]
pub struct JobResultDeliveryTask {
    pub hosts: Arc<PerPartitionServiceActors<QueueShard>>,
    pub route: PartitionRouter,
    pub control: Arc<dyn ControlApi>,
    /// Notified when a worker finishes a message with a job result that must be appended to a topic.
    pub results_pending: Arc<Notify>,
    pub failures: Arc<JobResultAppendFailures>,
    pub clock: Arc<dyn Clock>,
    pub logger: Logger,
}

/// Appends the job results of one queue shard to one target partition.
struct JobResultAppender {
    results: JobResultDeliveryTask,
    host: ServiceHandle<QueueShard>,
    request_permits: Arc<Semaphore>,
    shard: u32,
    target: ResultPartition,
}

/// An error that prevented a job result from being appended to its target topic.
#[derive(Debug, thiserror::Error)]
enum JobResultAppendError {
    #[error("its topic was deleted")]
    TopicDeleted,
    #[error("this node does not know its topic yet")]
    TopicNotKnownYet,
    #[error("it is too large for a record")]
    TooLarge,
    #[error(transparent)]
    Append(#[from] RoutedAppendError),
}

impl JobResultAppendError {
    fn is_invalid_timestamp(&self) -> bool {
        matches!(
            self,
            Self::Append(RoutedAppendError::Produce(ProduceError::InvalidTimestamp { .. }))
        )
    }

    /// Returns the rejection to report to the queue shard, or `None` if the append can be retried unchanged.
    fn cause(&self) -> Option<JobResultRejectionCause> {
        use ProduceError::{Denied, Invalid, RejectedByPlugin, Sequence, TooLarge, Transaction};
        match self {
            Self::TopicDeleted => Some(JobResultRejectionCause::Deleted),
            Self::TooLarge => Some(JobResultRejectionCause::Rejected),
            Self::Append(RoutedAppendError::Produce(error)) => match error {
                Denied { .. }
                | Invalid { .. }
                | RejectedByPlugin { .. }
                | TooLarge { .. }
                | Transaction { .. } => Some(JobResultRejectionCause::Rejected),
                Sequence { fault: SequenceFault::Fenced, .. } => {
                    Some(JobResultRejectionCause::Fenced)
                }
                Sequence { .. } => Some(JobResultRejectionCause::OutOfSequence),
                _ => None,
            },
            Self::TopicNotKnownYet | Self::Append(_) => None,
        }
    }
}

impl JobResultDeliveryTask {
    /// Appends job results to their target topics for as long as the node runs.
    pub async fn run(self) {
        let mut tasks = JoinSet::new();
        let mut running = HashSet::new();
        let request_permits = Arc::new(Semaphore::new(SHARD_REQUESTS_MAX));
        loop {
            let hosts = self.hosts.all();
            let responses =
                join_all(hosts.iter().map(|host| {
                    host.call::<(u32, Vec<ResultPartition>)>(QueueShardRequest::Targets)
                }))
                .await;
            for (host, response) in hosts.into_iter().zip(responses) {
                // An error means that another node leads the shard.
                let Ok((shard, targets)) = response else { continue };
                for target in targets.into_iter().filter(|target| running.insert((shard, *target)))
                {
                    let results = self.clone();
                    let host = host.clone();
                    let request_permits = Arc::clone(&request_permits);
                    tasks.spawn(async move {
                        JobResultAppender { results, host, request_permits, shard, target }
                            .run()
                            .await;
                        (shard, target)
                    });
                }
            }
            let first = tokio::select! {
                // Look for results again when an appender exits, because it may have missed one that arrived just then.
                Some(ended) = tasks.join_next() => Some(ended),
                () = self.results_pending.notified() => None,
                () = sleep(POLL_INTERVAL) => None,
            };
            for ended in first.into_iter().chain(std::iter::from_fn(|| tasks.try_join_next())) {
                match ended {
                    Ok(task) => drop(running.remove(&task)),
                    Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                    Err(_) => return,
                }
            }
        }
    }
}

impl JobResultAppender {
    /// Appends results until none are waiting or the queue shard stops responding.
    async fn run(self) {
        let JobResultDeliveryTask { failures, clock, logger, .. } = &self.results;
        let mut appended = Vec::new();
        let mut refused = None;
        let mut series = None::<ConsecutiveAppendFailures>;
        let mut is_renumbered = false;
        loop {
            let next = self.advance(std::mem::take(&mut appended), refused.take()).await;
            let Some(next) = next else { return sleep(POLL_INTERVAL).await };
            let Some(first) = next.first() else { return };
            let started_at = clock.monotonic();
            let error = match self.append_some(&next).await {
                Ok(count) => {
                    appended = next[..count].iter().map(|outgoing| outgoing.id.xid).collect();
                    series = None;
                    is_renumbered = false;
                    continue;
                }
                Err(error) => error,
            };
            let cause = error.cause();
            let error = with_causes(&error);
            let reason = format!("partition {}: {error}", self.partition());
            let renumbers = matches!(
                cause,
                Some(JobResultRejectionCause::OutOfSequence | JobResultRejectionCause::Fenced)
            );
            if cause == Some(JobResultRejectionCause::Rejected) {
                warn!(logger, "the result of a message becomes a dead letter";
                    "queue" => REJECTED_RESULTS_QUEUE,
                    "partition" => self.partition(), "message" => %first.id, "error" => error);
                series = None;
            } else if cause == Some(JobResultRejectionCause::Deleted) {
                warn!(logger, "the results that wait for a partition become dead letters";
                    "queue" => REJECTED_RESULTS_QUEUE,
                    "partition" => self.partition(), "first" => %first.id, "error" => error);
                series = None;
            } else if !renumbers || is_renumbered {
                let begin = || failures.begin((self.shard, self.target), started_at);
                series.get_or_insert_with(begin).add(
                    self.partition(),
                    error,
                    clock.monotonic(),
                    logger,
                );
                sleep(POLL_INTERVAL).await;
            }
            is_renumbered = renumbers;
            refused = cause.map(|cause| {
                (RejectedJobResult { id: first.id.xid, epoch: first.epoch, cause }, reason)
            });
        }
    }

    /// Tells the queue shard which results were appended or rejected, and returns the next results to append. Returns
    /// `None` if the shard does not respond.
    async fn advance(
        &self,
        appended: Vec<TimeOrderedUniqueId>,
        refused: Option<(RejectedJobResult, String)>,
    ) -> Option<Vec<OutgoingJobResult>> {
        let _permit = self.request_permits.acquire().await.ok()?;
        let (rejected, error) = refused.unzip();
        let progress = JobResultDeliveryReport {
            target: self.target,
            appended,
            rejected,
            error: error.unwrap_or_default(),
        };
        self.host.call(QueueShardRequest::Appended(progress)).await.ok()
    }

    /// Appends results in order, and returns how many were stored. An error describes only the first result. The
    /// outcome of the others is then unknown, and a later call sends them again.
    async fn append_some(&self, next: &[OutgoingJobResult]) -> Result<usize, JobResultAppendError> {
        let mut outcome = self.append_together(next).await;
        let mut next = Cow::Borrowed(next);
        // If the topic rejects the results' timestamps as too old, retry with the current time. This creates no
        // duplicates, because a stored result is recognised by its sequence number.
        if outcome.as_ref().is_err_and(JobResultAppendError::is_invalid_timestamp) {
            let now = self.results.clock.wall();
            for outgoing in next.to_mut() {
                outgoing.at = now;
            }
            outcome = self.append_together(&next).await;
        }
        match outcome {
            // The rejection may apply to another result in the same write, so retry the first one alone.
            Err(error)
                if next.len() > 1 && error.cause() == Some(JobResultRejectionCause::Rejected) =>
            {
                self.append_together(&next[..1]).await
            }
            outcome => outcome,
        }
    }

    async fn append_together(
        &self,
        next: &[OutgoingJobResult],
    ) -> Result<usize, JobResultAppendError> {
        let topic = self.topic()?;
        let mut pending = Vec::new();
        for outgoing in next {
            match self.begin(&topic, outgoing) {
                Ok(ack) => pending.push(timeout(RESPONSE_TIMEOUT, ack)),
                Err(error) if pending.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        let mut stored = 0;
        for response in join_all(pending).await {
            match response.unwrap_or(Err(ProduceError::Deadline)) {
                Ok(_) => stored += 1,
                Err(error) if stored == 0 => return Err(RoutedAppendError::from(error).into()),
                Err(_) => break,
            }
        }
        Ok(stored)
    }

    fn begin(
        &self,
        topic: &TopicName,
        outgoing: &OutgoingJobResult,
    ) -> Result<PendingAck, JobResultAppendError> {
        let OutgoingJobResult { produce, at, sequence, .. } = outgoing;
        let (_, epoch) = outgoing.producer();
        let mut batch = BatchBuilder::new().with_producer(outgoing.producer_id(), epoch, *sequence);
        let record = Record {
            key: produce.key.clone(),
            value: produce.value.clone(),
            timestamp: *at,
            headers: Vec::new(),
        };
        let batch = batch.push(&record).ok().and_then(|()| batch.finish());
        let what =
            AppendPayload::Batches(batch.ok_or(JobResultAppendError::TooLarge)?.into_bytes());
        let forward_for = Some(produce.on_behalf_of.as_str());
        Ok(self.results.route.append(
            topic.as_str(),
            None,
            produce.partition,
            what,
            forward_for,
            None,
        )?)
    }

    fn topic(&self) -> Result<TopicName, JobResultAppendError> {
        topic_with_id(&self.results.control.catalogue(), self.target.0)
    }

    /// Returns a human-readable name of the target partition.
    fn partition(&self) -> String {
        let (topic, partition) = self.target;
        match self.topic() {
            Ok(name) => format!("{name}/{partition}"),
            Err(_) => format!("{partition} of topic id {topic}"),
        }
    }
}

fn topic_with_id(catalogue: &Catalogue, number: u32) -> Result<TopicName, JobResultAppendError> {
    match catalogue.topics.by_id(TopicId(number)) {
        Some((name, _)) => Ok(name.clone()),
        // Topic ids are assigned in order and never reused, so a missing id up to `last_topic` has been deleted.
        None if number <= catalogue.last_topic => Err(JobResultAppendError::TopicDeleted),
        None => Err(JobResultAppendError::TopicNotKnownYet),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_not_dropped_for_a_topic_that_is_newer_than_the_catalogue() {
        let catalogue = Catalogue { last_topic: 6, ..Catalogue::default() };
        assert!(matches!(topic_with_id(&catalogue, 6), Err(JobResultAppendError::TopicDeleted)));
        assert!(matches!(
            topic_with_id(&catalogue, 7),
            Err(JobResultAppendError::TopicNotKnownYet)
        ));
    }
}
