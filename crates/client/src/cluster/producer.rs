//! Appends to the partitions of a topic. Each batch is stored once and in order, even if leaders change.

use super::ClusterClient;
use super::partition_sender::{self, PartitionSender, SubmittedBatch};
use super::stamp::sequences;
use crate::{Ack, ClientError, Refusal, Target};
use bytes::Bytes;
use duramen_guards::Limiter;
use std::collections::HashMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tonic::Code;

/// The maximum number of in-flight batches per partition for an idempotent producer. A server can recognise only this
/// many of a producer's recent batches as duplicates.
const IDEMPOTENT_IN_FLIGHT_MAX: usize = 5;

/// Options for appends.
#[derive(Debug, Clone)]
pub struct ProducerOptions {
    /// Whether batches carry sequence numbers, so that unacknowledged batches can be resent and are still stored once.
    /// Without sequence numbers, the caller must find out whether an unacknowledged batch was stored. Default: true.
    pub idempotent: bool,
    /// The maximum number of in-flight batches per partition. It is capped at 5 for an idempotent producer.
    pub outstanding_max: usize,
    /// The maximum time to deliver a batch, including retries. Default: 30 s.
    pub deadline: Duration,
    /// The time that an idempotent producer waits for a response before it tries another node. Default: 5 s.
    pub answer_max: Duration,
    /// Whether the producer finds each partition's leader and sends batches there. If false, all batches go to the node
    /// at the first seed address, which refuses those for partitions that it does not lead. Default: true.
    pub follow_leader: bool,
    /// Whether a failed batch also fails all later batches for its partition, so that no batch is stored after a
    /// missing one. Default: false.
    pub stop_at_failure: bool,
    /// Limits the rate of batches. Default: no limit.
    pub limiter: Option<Limiter>,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            idempotent: true,
            outstanding_max: IDEMPOTENT_IN_FLIGHT_MAX,
            deadline: Duration::from_secs(30),
            answer_max: Duration::from_secs(5),
            follow_leader: true,
            stop_at_failure: false,
            limiter: None,
        }
    }
}

/// The strategy that chooses a batch's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partitioning<'k> {
    /// The partition with this number.
    Partition(u32),
    /// The partition of this key, as Kafka's Java client chooses it.
    Key(&'k [u8]),
    /// Round-robin over all partitions.
    Any,
}

/// The location of a stored batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivered {
    /// The partition.
    pub partition: u32,
    /// The batch's offset and durability level.
    pub ack: Ack,
}

/// A future that resolves to the outcome of a submitted batch. Dropping the future does not cancel the batch.
#[derive(Debug)]
pub struct Receipt(oneshot::Receiver<Result<Delivered, ClientError>>);

impl Future for Receipt {
    type Output = Result<Delivered, ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|outcome| {
            outcome.unwrap_or_else(|_| Err(partition_sender::producer_stopped_error()))
        })
    }
}

/// A callback that is invoked whenever a producer pauses because it has exceeded its quota.
#[derive(Clone)]
pub(super) struct QuotaExceededCallback(pub Arc<dyn Fn(&Refusal) + Send + Sync>);

impl fmt::Debug for QuotaExceededCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("QuotaExceededCallback")
    }
}

/// A producer that appends to the partitions of a topic. Each batch is stored once and in order, even if leaders
/// change. Submitted batches are still sent after the producer is dropped, as long as the runtime lives.
#[derive(Debug)]
pub struct ClusterProducer {
    cluster: ClusterClient,
    topic: String,
    options: ProducerOptions,
    partition_senders: HashMap<u32, mpsc::Sender<SubmittedBatch>>,
    next_partition: u32,
    quota_listener: Option<QuotaExceededCallback>,
}

impl ClusterProducer {
    pub(super) fn new(cluster: ClusterClient, topic: &str, options: ProducerOptions) -> Self {
        Self {
            cluster,
            topic: topic.into(),
            options,
            partition_senders: HashMap::new(),
            next_partition: 0,
            quota_listener: None,
        }
    }

    /// Makes the producer wait instead of timing out when it exceeds its quota. After each pause that the node demands,
    /// the waiting batches get their full timeout again. `listener` is called before each such pause.
    #[must_use]
    pub fn waiting_for_quotas(self, listener: impl Fn(&Refusal) + Send + Sync + 'static) -> Self {
        Self { quota_listener: Some(QuotaExceededCallback(Arc::new(listener))), ..self }
    }

    /// Submits one encoded batch, and waits if the partition's send queue is full. The batches of one partition are
    /// stored in the order in which they are submitted.
    ///
    /// # Errors
    /// Fails if `batch` is not exactly one record batch. All other errors are reported by the returned `Receipt`.
    pub async fn send(
        &mut self,
        partitioning: Partitioning<'_>,
        batch: Bytes,
    ) -> Result<Receipt, ClientError> {
        let records = sequences(&batch).map_err(|error| {
            ClientError::Refused(Refusal::new(Code::InvalidArgument, error.to_string()))
        })?;
        if let Some(limiter) = &self.options.limiter {
            limiter.wait().await;
        }
        let (reply, receipt) = oneshot::channel();
        let partition = match partitioning {
            Partitioning::Partition(partition) => partition,
            // Wait for the real partition count. A guess could send this key to another partition than its earlier
            // records.
            Partitioning::Key(bytes) => {
                match self.cluster.partitions_within(&self.topic, self.options.deadline).await {
                    Ok(count) => duramen_model::partition_of_key(bytes, count.unwrap_or(1).max(1)),
                    Err(error) => {
                        // Sending cannot fail, because the receiver is still in scope.
                        let _ = reply.send(Err(error));
                        return Ok(Receipt(receipt));
                    }
                }
            }
            Partitioning::Any => {
                self.next_partition = self.next_partition.wrapping_add(1);
                self.next_partition % self.partitions().await
            }
        };
        // Ignore a failed send. The partition's task exits only when the runtime shuts down, and in that case the
        // receipt reports the error.
        let _ended =
            self.partition_sender(partition).send(SubmittedBatch { batch, records, reply }).await;
        Ok(Receipt(receipt))
    }

    /// Returns the topic's partition count, or 1 if the count is unknown.
    async fn partitions(&self) -> u32 {
        self.cluster.partitions(&self.topic).await.unwrap_or(1).max(1)
    }

    #[allow(clippy::disallowed_methods, reason = "a client has no supervision tree")]
    fn partition_sender(&mut self, partition: u32) -> &mpsc::Sender<SubmittedBatch> {
        self.partition_senders.entry(partition).or_insert_with(|| {
            let (sender, incoming) = mpsc::channel(1);
            let mut options = self.options.clone();
            if options.idempotent {
                options.outstanding_max = options.outstanding_max.min(IDEMPOTENT_IN_FLIGHT_MAX);
            }
            let target = Target { topic: self.topic.clone(), partition };
            let listener = self.quota_listener.clone();
            tokio::spawn(
                PartitionSender::new(self.cluster.clone(), target, options, listener, incoming)
                    .run(),
            );
            sender
        })
    }
}
