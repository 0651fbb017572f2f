//! Sends encoded batches to the cluster, and records their outcome in a `ProduceAckTracker`.

use super::encode::EncodedInputChunk;
use super::tracker::{FailedInputChunk, InFlightInputChunk, ProduceAckTracker};
use duramen_client::{ClientError, ClusterProducer, Delivered, Partitioning};
use duramen_commands::support::progress::ProgressLine;
use duramen_commands::{Failure, FailureClass};
use duramen_model::DetailedReason;
use duramen_ops::signals::StopSignal;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use tokio::sync::mpsc;
use tonic::Code;

/// The maximum number of `EncodedInputChunk` values that have been sent and await their outcome. This is only a backstop,
/// because the partitions' limits on in-flight batches are lower.
const IN_FLIGHT_BATCH_GROUPS_MAX: usize = 1024;

/// The batches to send.
pub type EncodedRunReceiver = mpsc::Receiver<Result<EncodedInputChunk, Failure>>;

/// The state of one `produce` command, from the first batch to the last response.
#[derive(Debug)]
pub struct ProduceCommandState {
    /// The partition for batches that do not name one, or `None` for round-robin.
    pub partition: Option<u32>,
    /// Whether the input could not be read to its end or converted to records.
    pub is_input_bad: bool,
    /// Tracks which input lines have been acknowledged.
    pub tracker: ProduceAckTracker,
    /// The progress display.
    pub progress: ProgressLine,
}

impl ProduceCommandState {
    /// Sends all batches. Afterwards `tracker` shows which were acknowledged, even if this method fails.
    pub async fn run(
        &mut self,
        producer: &mut ClusterProducer,
        batches: &mut EncodedRunReceiver,
    ) -> Result<(), Failure> {
        let work = self.send_all(producer, batches);
        tokio::select! {
            outcome = work => outcome,
            _ = tokio::signal::ctrl_c() => {
                Err(Failure::new(FailureClass::Signal(StopSignal::Interrupt), "interrupted"))
            }
        }
    }

    /// Sends batches until the input is exhausted or a batch fails, and waits for every response. An input error is
    /// returned only after the responses for everything before it have arrived.
    async fn send_all(
        &mut self,
        producer: &mut ClusterProducer,
        batches: &mut EncodedRunReceiver,
    ) -> Result<(), Failure> {
        let mut open = FuturesOrdered::new();
        let mut input = Ok(true);
        loop {
            let accepts_input = matches!(input, Ok(true)) && !self.tracker.has_failed();
            if !accepts_input && open.is_empty() {
                break;
            }
            tokio::select! {
                biased;
                Some((sent, outcomes)) = open.next() => self.record_outcome(sent, outcomes),
                next = batches.recv(), if accepts_input && open.len() < IN_FLIGHT_BATCH_GROUPS_MAX => match next {
                    None => input = Ok(false),
                    Some(Err(failure)) => {
                        self.is_input_bad = true;
                        input = Err(failure);
                    }
                    Some(Ok(encoded)) => {
                        let sent = self.tracker.record_sent(&encoded);
                        let mut receipts = Vec::new();
                        for (chosen, batch) in encoded.batches {
                            let partition = chosen.or(self.partition);
                            let place = partition.map_or(Partitioning::Any, Partitioning::Partition);
                            receipts.push(producer.send(place, batch).await);
                        }
                        open.push_back(async move {
                            let mut outcomes = Vec::new();
                            for receipt in receipts {
                                outcomes.push(match receipt {
                                    Ok(receipt) => receipt.await,
                                    Err(error) => Err(error),
                                });
                            }
                            (sent, outcomes)
                        });
                    }
                },
            }
        }
        if let Some(FailedInputChunk { error, is_overtaken, largest }) = self.tracker.take_failure()
        {
            let is_too_large = is_too_large(&error);
            let mut failure = Failure::from(error);
            if is_too_large {
                self.is_input_bad = true;
                failure.error = format!("line {} is too large for a record", largest.line);
                failure.advice = Some("split or leave out that line".into());
            }
            if !is_overtaken {
                return Err(failure);
            }
            let error = "the node rejected a batch, but stored a later one";
            return Err(Failure { error: error.into(), ..failure });
        }
        input.map(|_| ())
    }

    fn record_outcome(
        &mut self,
        sent: InFlightInputChunk,
        outcomes: Vec<Result<Delivered, ClientError>>,
    ) {
        if let Some((records, bytes)) = self.tracker.record_outcome(sent, outcomes) {
            self.progress.advance(records, bytes);
        }
    }
}

/// Returns whether the node rejected a record as too large. The node's limit can be lower than the limit that the
/// encoder checks.
fn is_too_large(error: &ClientError) -> bool {
    error.code() == Some(Code::InvalidArgument) && error.has_reason(DetailedReason::RecordTooLarge)
}
