//! The producer's task for one partition. It sends the partition's batches over a stream to the leader, and opens a new
//! stream to the next leader when that stream ends. [`InFlightWindow`] tracks the batches' state, and this module does
//! the I/O.

use super::producer::{Delivered, ProducerOptions, QuotaExceededCallback};
use super::window::InFlightWindow;
use super::{AppendTargetNode, ClusterClient};
use crate::{Acks, Answer, ClientError, ProducerSink, Refusal, Target};
use bytes::Bytes;
use duramen_guards::{Classify, ErrorClass, chance_of_machine};
use duramen_model::Chance;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tonic::Code;

/// The maximum number of consecutive leader redirects that are followed without a backoff. Any further redirects
/// suggest that the nodes disagree about who the leader is.
const IMMEDIATE_REDIRECTS_MAX: u32 = 3;

type DeliveryReplySender = oneshot::Sender<Result<Delivered, ClientError>>;

/// A batch that a producer has passed to the task that sends to its partition.
#[derive(Debug)]
pub struct SubmittedBatch {
    /// The bytes of exactly one encoded record batch.
    pub batch: Bytes,
    /// The number of records in the batch.
    pub records: u32,
    /// The channel on which the batch's outcome is reported.
    pub reply: DeliveryReplySender,
}

/// The reason that a produce stream to a node ended.
enum ProduceStreamEndReason {
    /// The stream ended without an error.
    Completed,
    /// The stream broke, could not be opened, or timed out.
    Broken(ClientError),
    /// The deadline of the oldest unacknowledged batch passed.
    Expired,
}

#[derive(Debug)]
pub struct PartitionSender {
    cluster: ClusterClient,
    target: Target,
    options: ProducerOptions,
    /// The callback for batches that are rejected because of a quota. If a callback is set, time spent throttled does
    /// not count towards the batches' deadlines.
    quota_listener: Option<QuotaExceededCallback>,
    incoming: mpsc::Receiver<SubmittedBatch>,
    window: InFlightWindow<DeliveryReplySender>,
    rng: Chance,
    /// Whether the producer has closed its channel, so that no more batches will be submitted.
    is_closed: bool,
    /// Whether a batch has failed with `stop_at_failure` set, so that later batches must not be stored.
    is_stopped: bool,
    /// Whether a batch was stored on the current stream although an older batch was refused.
    is_overtaken: bool,
    /// The number of consecutive produce streams that ended without storing any batch.
    failed_streams: u32,
    last_error: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl PartitionSender {
    pub fn new(
        cluster: ClusterClient,
        target: Target,
        options: ProducerOptions,
        quota_listener: Option<QuotaExceededCallback>,
        incoming: mpsc::Receiver<SubmittedBatch>,
    ) -> Self {
        let mut rng = chance_of_machine();
        let window = InFlightWindow::new(options.idempotent.then(|| producer_id(&mut rng)));
        Self {
            cluster,
            target,
            options,
            quota_listener,
            incoming,
            window,
            rng,
            is_closed: false,
            is_stopped: false,
            is_overtaken: false,
            failed_streams: 0,
            last_error: None,
        }
    }

    /// Sends the submitted batches. Returns once the producer has closed its channel and the outcome of every batch has
    /// been reported.
    pub async fn run(mut self) {
        loop {
            if self.window.is_empty() {
                match self.incoming.recv().await {
                    Some(submitted) => self.accept(submitted),
                    None => return,
                }
                continue;
            }
            self.window.begin();
            self.is_overtaken = false;
            let destination = if self.options.follow_leader {
                self.before_deadline(self.cluster.clone().destination_of(&self.target.clone()))
                    .await
            } else {
                self.before_deadline(self.cluster.clone().only_destination()).await
            };
            let (node_address, end) = match destination {
                Some(Ok(destination)) => {
                    let node_address = destination.client.address().to_owned();
                    let end = self.stream(destination).await;
                    if self.failed_streams == 0 || self.window.refusal().is_some() {
                        self.cluster.record_accepted(&node_address);
                    }
                    (node_address, end)
                }
                Some(Err(error)) => (String::new(), ProduceStreamEndReason::Broken(error)),
                None => (String::new(), ProduceStreamEndReason::Expired),
            };
            let pause = self.handle_stream_end(&node_address, end);
            if !self.window.is_empty() {
                let left = self.time_remaining().unwrap_or_default();
                tokio::time::sleep(pause.min(left)).await;
            }
        }
    }

    fn accept(&mut self, submitted: SubmittedBatch) {
        let SubmittedBatch { batch, records, reply } = submitted;
        if self.is_stopped {
            respond(reply, Err(earlier_batch_failed_error()));
        } else {
            let deadline = self.cluster.now() + self.options.deadline;
            self.window.push(batch, records, deadline, reply);
        }
    }

    /// Returns the time until the deadline of the oldest unacknowledged batch, or `None` if there is no such batch.
    fn time_remaining(&self) -> Option<Duration> {
        Some(self.window.deadline()?.saturating_sub(self.cluster.now()))
    }

    /// Returns whether the deadline of the oldest unacknowledged batch has passed.
    fn is_expired(&self) -> bool {
        self.time_remaining().is_some_and(|left| left.is_zero())
    }

    /// Returns the result of `work`, or `None` if the deadline of the oldest batch passes first.
    async fn before_deadline<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let left = self.time_remaining().unwrap_or(self.options.deadline);
        tokio::time::timeout(left, work).await.ok()
    }

    async fn stream(&mut self, destination: AppendTargetNode) -> ProduceStreamEndReason {
        let AppendTargetNode { mut client, no_forward } = destination;
        let opening = client.produce_stream(self.target.clone(), self.options.outstanding_max);
        let opened = match self
            .before_deadline(tokio::time::timeout(self.options.answer_max, opening))
            .await
        {
            None => return ProduceStreamEndReason::Expired,
            Some(Err(_)) => {
                return ProduceStreamEndReason::Broken(unresponsive_node_error(client.address()));
            }
            Some(Ok(Err(error))) => return ProduceStreamEndReason::Broken(error),
            Some(Ok(Ok(opened))) => opened,
        };
        if self.is_expired() {
            // A timeout yields to work that is ready. Nobody would wait for the response to a batch that is sent now,
            // so a definite failure would become an unknown outcome.
            return ProduceStreamEndReason::Expired;
        }
        let (sink, acks) = opened;
        self.drive_stream(sink.no_forward(no_forward), acks, client.address()).await
    }

    /// Sends batches and reads responses until the stream ends or no batch is left. After a batch is refused, nothing
    /// more is sent on this stream.
    async fn drive_stream(
        &mut self,
        sink: ProducerSink,
        mut acks: Acks,
        address: &str,
    ) -> ProduceStreamEndReason {
        let mut sink = Some(sink);
        let mut last_response_at = self.cluster.now();
        loop {
            while let Some(open) = &mut sink
                && let Some(batch) = self.window.send()
            {
                if open.send(batch).await.is_err() {
                    // Sending fails if the stream has ended. The response stream then reports the reason.
                    sink = None;
                }
            }
            if self.is_closed && self.window.is_empty() {
                return ProduceStreamEndReason::Completed;
            }
            let now = self.cluster.now();
            if !self.window.is_waiting() {
                last_response_at = now;
            }
            let mut wait_max = self.time_remaining();
            if self.options.idempotent && self.window.is_waiting() {
                let quiet = (last_response_at + self.options.answer_max).saturating_sub(now);
                wait_max = wait_max.map(|left| left.min(quiet));
            }
            let has_room = sink.is_some() && !self.is_closed;
            let has_room = has_room && self.window.len() < self.options.outstanding_max;
            tokio::select! {
                biased;
                response = acks.next() => {
                    last_response_at = self.cluster.now();
                    match response {
                        Ok(Some(Answer::Ack(ack))) => {
                            self.failed_streams = 0;
                            self.is_overtaken |= self.window.refusal().is_some();
                            if let Some(reply) = self.window.stored() {
                                let partition = self.target.partition;
                                respond(reply, Ok(Delivered { partition, ack }));
                            }
                        }
                        Ok(Some(Answer::Refused { refusal, .. })) => {
                            if acks.is_over_quota() && self.window.refusal().is_none() {
                                self.allow_for_quota(&refusal);
                            }
                            self.window.refused(refusal);
                            // No later batch may overtake the refused one, so read the remaining responses and then
                            // resend everything.
                            sink = None;
                        }
                        Ok(None) => return ProduceStreamEndReason::Completed,
                        Err(error) => return ProduceStreamEndReason::Broken(error),
                    }
                }
                submitted = self.incoming.recv(), if has_room => match submitted {
                    Some(submitted) => self.accept(submitted),
                    None => self.is_closed = true,
                },
                () = sleep(wait_max) => {
                    return if self.is_expired() {
                        ProduceStreamEndReason::Expired
                    } else {
                        ProduceStreamEndReason::Broken(unresponsive_node_error(address))
                    };
                }
            }
        }
    }

    /// Extends the batches' deadlines so that time spent throttled by a quota does not count against them. Does nothing
    /// unless the producer has a quota listener.
    fn allow_for_quota(&mut self, refusal: &Refusal) {
        let Some(QuotaExceededCallback(listener)) = &self.quota_listener else { return };
        let Some(pause) = refusal.retry_after else { return };
        listener(refusal);
        self.window.postpone_deadlines(self.cluster.now() + pause + self.options.deadline);
    }

    /// Decides whether to retry or fail the oldest batch after a stream has ended. Returns the backoff.
    fn handle_stream_end(&mut self, node_address: &str, end: ProduceStreamEndReason) -> Duration {
        self.failed_streams = self.failed_streams.saturating_add(1);
        let pause = self.cluster.0.options.pauses;
        let pause = pause.pause(self.failed_streams - 1, self.rng.fraction());
        if self.window.is_empty() {
            return Duration::ZERO;
        }
        let error = match (self.window.refusal().cloned(), end) {
            (_, ProduceStreamEndReason::Expired) => {
                let after = self.options.deadline;
                let definite = !self.window.is_unknown();
                let source = self.last_error.take();
                self.cluster.drop_connection(node_address);
                self.give_up(ClientError::Deadline { after, definite, source });
                return Duration::ZERO;
            }
            (Some(refusal), _) => ClientError::Refused(refusal),
            (None, ProduceStreamEndReason::Broken(error)) => error,
            (None, ProduceStreamEndReason::Completed) => {
                let source = "the stream closed with requests in flight".into();
                ClientError::Lost { address: node_address.into(), source }
            }
        };
        if let Some(error) = self.cluster.fatal_error_after(&error, self.window.is_unknown()) {
            self.give_up(error);
            return Duration::ZERO;
        }
        if !self.may_resend(&error) {
            self.give_up(error);
            return Duration::ZERO;
        }
        self.last_error = Some(match &error {
            ClientError::Refused(refusal) => ClientError::Refused(refusal.clone()).into(),
            error => duramen_model::with_causes(error).into(),
        });
        if self.is_expired() {
            // If every attempt fails immediately, no wait ever times out, so the deadline must be checked here too.
            return self.handle_stream_end(node_address, ProduceStreamEndReason::Expired);
        }
        match &error {
            ClientError::Refused(Refusal { leader: Some(leader), .. })
                if leader.address != node_address =>
            {
                let is_news = self.cluster.record_leader(&self.target, leader);
                if is_news && self.failed_streams <= IMMEDIATE_REDIRECTS_MAX {
                    Duration::ZERO
                } else {
                    pause
                }
            }
            ClientError::Refused(refusal) => {
                // Forget the cached leader if the node is unavailable, or if it refused the batch while naming itself
                // as the leader. Other nodes may know a newer leader.
                if refusal.code == Code::Unavailable || refusal.leader.is_some() {
                    self.cluster.forget_leader(&self.target);
                }
                refusal.retry_after.map_or(pause, |after| after.max(pause))
            }
            _ => {
                self.cluster.drop_connection(node_address);
                self.cluster.forget_leader(&self.target);
                pause
            }
        }
    }

    /// Returns whether the oldest batch may be resent after this error.
    fn may_resend(&self, error: &ClientError) -> bool {
        let is_safe = self.options.idempotent || !self.window.is_unknown() && !self.is_overtaken;
        let may_pass = match error {
            ClientError::Refused(refusal) if refusal.leader.is_some() => self.options.follow_leader,
            // A refusal without a retry delay is retried only if another replica can take over.
            ClientError::Refused(refusal) if refusal.retry_after.is_none() && refusal.definite => {
                refusal.code == Code::Unavailable
                    && self.options.follow_leader
                    && self.cluster.routes().replicas(&self.target).len() > 1
            }
            ClientError::Refused(refusal) if !refusal.definite => true,
            // This node rejected the TLS connection, but other nodes may accept this client.
            error if error.turned_away().is_some() => self.options.follow_leader,
            error => error.class() == ErrorClass::Retryable,
        };
        is_safe && may_pass
    }

    fn give_up(&mut self, error: ClientError) {
        let after = self.options.deadline;
        let mut error = Some(match error {
            ClientError::Refused(refusal) => {
                let definite = refusal.definite && !self.window.is_unknown();
                let mut message = refusal.message;
                if self.is_overtaken {
                    message += " (and a later batch is stored)";
                }
                ClientError::Refused(Refusal { definite, message, ..refusal })
            }
            error => error,
        });
        for given_up in self.window.give_up(producer_id(&mut self.rng)) {
            let source = Some("a batch before it failed".into());
            let behind = ClientError::Deadline { after, definite: !given_up.is_unknown, source };
            respond(given_up.reply, Err(error.take().unwrap_or(behind)));
        }
        self.failed_streams = 0;
        if self.options.stop_at_failure {
            self.is_stopped = true;
            while !self.window.is_empty() {
                for given_up in self.window.give_up(0) {
                    respond(given_up.reply, Err(earlier_batch_failed_error()));
                }
            }
        }
    }
}

fn respond(reply: DeliveryReplySender, outcome: Result<Delivered, ClientError>) {
    // Sending fails if the receipt was dropped, in which case nobody needs the outcome.
    let _unwanted = reply.send(outcome);
}

async fn sleep(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// Returns a producer id of 63 random bits, which makes a collision unlikely within the lifetime of a cluster.
fn producer_id(rng: &mut Chance) -> i64 {
    (rng.next_u64() >> 1) as i64
}

/// Returns the error for a node that is connected but does not respond.
fn unresponsive_node_error(address: &str) -> ClientError {
    ClientError::Lost { address: address.into(), source: "the node does not respond".into() }
}

fn earlier_batch_failed_error() -> ClientError {
    ClientError::Refused(Refusal::new(Code::Aborted, "not sent, because a batch before it failed"))
}

/// Returns the error for a producer whose runtime has shut down.
pub fn producer_stopped_error() -> ClientError {
    ClientError::Lost { address: String::new(), source: "the producer has stopped".into() }
}
