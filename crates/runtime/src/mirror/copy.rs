//! Copies one partition in whole batches and in order, starting at the end of the local log.
//!
//! The local log assigns offsets without gaps, so each batch gets the same offsets as at the source, and the copier
//! verifies that it did. `holes.rs` takes over at a gap in the source's offsets.

use super::{MirrorError, TopicMirrorTask, holes};
use bytes::Bytes;
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::{Ack, PartitionApi, PartitionState, ProduceError};
use duramen_client::{
    Chunk, ClientError, ClusterClient, Consistency, FetchOptions, Position, Target,
};
use duramen_guards::{RetryPolicy, chance_of_machine};
use duramen_log::batch::{self, Marker};
use duramen_log::cold::ColdFileEncoder;
use duramen_model::{Chance, Offset};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use slog::warn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of bytes per partition that have been received but not yet stored.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a fetched chunk, in bytes.
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// The timeout for a response from any node of the source.
pub(super) const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the local partition is polled until it is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many consecutive attempts must find the source's end offset below the mirror's before the source counts as
/// having lost records. One is not enough, because a new leader of the source may not know yet how much is committed.
const SOURCE_BEHIND_ATTEMPTS_MAX: u32 = 10;
/// The backoff between retries.
const RETRY_POLICY: RetryPolicy = RetryPolicy {
    retries_max: u32::MAX,
    initial: Duration::from_millis(100),
    factor: 2.0,
    pause_max: Duration::from_secs(10),
    jitter: 0.2,
};

/// Copies one partition until an error requires an operator's action, and returns the reason.
pub(super) async fn run(
    mirror: Arc<TopicMirrorTask>,
    client: ClusterClient,
    partition: u32,
) -> String {
    let topic = mirror.plan.topic.to_string();
    let target = Target { topic, partition };
    let mut copy = PartitionCopier {
        mirror,
        client,
        target,
        required_restarts: 0,
        source_behind_attempts: 0,
        rng: chance_of_machine(),
    };
    let mut failures = 0;
    let mut reached = Offset(0);
    loop {
        let failure = match copy.follow().await {
            CopyInterruption::Hole => Box::pin(copy.cross_hole()).await.err(),
            CopyInterruption::Failed(failure) => Some(failure),
        };
        let Some(failure) = failure else { continue };
        let now = copy.copied_offset();
        if now > reached {
            failures = 0;
            reached = now;
        }
        match failure {
            MirrorError::Fatal(reason) => {
                let Target { topic, partition } = &copy.target;
                return format!("{topic}/{partition}: {reason}");
            }
            MirrorError::Transient(reason) => {
                let pause = RETRY_POLICY.pause(failures, copy.rng.fraction());
                warn!(copy.mirror.logger, "copying is interrupted"; "partition" => partition,
                    "reason" => reason, "again_in_ms" => pause.as_millis() as u64);
                tokio::time::sleep(pause).await;
                failures = failures.saturating_add(1);
            }
        }
    }
}

/// The reason why a mirror has stopped appending its source's batches.
enum CopyInterruption {
    /// The source has no record at one of the next offsets.
    Hole,
    Failed(MirrorError),
}

impl From<MirrorError> for CopyInterruption {
    fn from(error: MirrorError) -> Self {
        Self::Failed(error)
    }
}

/// The fetched chunks that are being appended to the local partition, in offset order.
struct InFlightMirrorAppends {
    appends: FuturesOrdered<Pin<Box<dyn Future<Output = MirrorAppendOutcome>>>>,
    bytes: usize,
    /// The first offset of the next chunk.
    next: Offset,
}

/// The outcome of appending a fetched chunk to the local partition.
struct MirrorAppendOutcome {
    /// The chunk's first offset at the source.
    base: Offset,
    bytes: usize,
    records: u64,
    acked: Result<Ack, ProduceError>,
}

/// The batches of a fetched chunk before its first gap in the offsets.
struct BatchesBeforeOffsetGap {
    bytes: usize,
    next: Offset,
}

impl BatchesBeforeOffsetGap {
    fn of(chunk: &Chunk) -> Self {
        let mut dense = Self { bytes: 0, next: chunk.base };
        for one in batch::batches(&chunk.batches) {
            // Pass damaged batches on, so that the partition rejects them with a proper error.
            let Ok((header, bytes)) = one else {
                return Self { bytes: chunk.batches.len(), next: chunk.next };
            };
            let next = dense.next.plus(header.record_count.into());
            // A restore's end marker may have taken the offset of the marker that committed the preceding records.
            let is_end_marker = Marker::of(&header, &bytes) == Some(ColdFileEncoder::END_MARKER);
            if header.base_offset != dense.next || header.next_offset() != next || is_end_marker {
                break;
            }
            dense.bytes += header.length_bytes;
            dense.next = next;
        }
        dense
    }
}

struct PartitionCopier {
    mirror: Arc<TopicMirrorTask>,
    client: ClusterClient,
    target: Target,
    /// The restart count that the local partition must reach before copying resumes. After a write with an unknown
    /// outcome, the log's end offset cannot be trusted until the partition has restarted.
    required_restarts: u32,
    /// The number of consecutive attempts that found the source's end offset below the mirror's.
    source_behind_attempts: u32,
    rng: Chance,
}

impl PartitionCopier {
    /// Returns the source's end offset, as last reported in a topic description or with a chunk.
    fn source_end(&self) -> Option<Offset> {
        let copies = self.mirror.progress.partitions();
        copies.get(&self.target.partition).map(|known| known.end)
    }

    fn copied_offset(&self) -> Offset {
        let copies = self.mirror.progress.partitions();
        copies.get(&self.target.partition).map_or(Offset(0), |known| known.copied)
    }

    /// Waits until the local partition is serving and its whole log is committed.
    async fn wait_until_ready(&self) -> PartitionHandle {
        let Target { topic, partition } = &self.target;
        let partitions = &self.mirror.partitions;
        loop {
            if partitions.is_left_stopped(topic, *partition) {
                // A failure is retried in the next round.
                let _ = partitions.while_stopped(&self.mirror.plan.topic, *partition, |_| ()).await;
            } else if let Some(here) = partitions.get(topic, *partition) {
                let status = here.describe();
                let is_up = status.state == PartitionState::Serving
                    && status.restarts >= self.required_restarts;
                let view = here.published().view();
                let end = view.map(|view| view.next_offset());
                if is_up && here.readable().is_ok() && end == Some(here.high_watermark()) {
                    return here;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn follow(&mut self) -> CopyInterruption {
        let here = self.wait_until_ready().await;
        let next = here.high_watermark();
        if let Some(end) = self.source_end() {
            here.published().source_ends(end);
        }
        self.mirror.progress.update_offsets(self.target.partition, Some(next), None);
        let options = FetchOptions {
            position: Position::Offset(next),
            chunk_bytes_max: self.chunk_bytes_max() as u32,
            records_max: None,
            follow: true,
            consistency: Consistency::Committed,
        };
        let mut chunks =
            match self.client.fetch_uncommitted(&self.target, options, SOURCE_TIMEOUT).await {
                Ok(chunks) => chunks,
                Err(error) => return self.diagnose_fetch_error(next, error).await,
            };
        let mut open = InFlightMirrorAppends { appends: FuturesOrdered::new(), bytes: 0, next };
        let failure = loop {
            let step = tokio::select! {
                biased;
                Some(stored) = open.appends.next() => {
                    open.bytes -= stored.bytes;
                    self.note_stored(&here, stored).map_err(CopyInterruption::Failed)
                }
                chunk = chunks.next(), if open.bytes < IN_FLIGHT_BYTES_MAX => match chunk {
                    Ok(Some(chunk)) => self.store(&here, chunk, &mut open).await,
                    Ok(None) => Err(MirrorError::Transient("the source ended the read".into()).into()),
                    Err(error) => Err(self.diagnose_fetch_error(open.next, error).await),
                },
            };
            if let Err(failure) = step {
                break failure;
            }
        };
        // Wait for all pending writes before reading the end of the local log again.
        while let Some(MirrorAppendOutcome { acked, .. }) = open.appends.next().await {
            if let Err(error) = acked {
                self.handle_append_error(&here, &error);
            }
        }
        failure
    }

    /// Appends a chunk that was fetched from the source cluster to the local partition.
    async fn store(
        &mut self,
        here: &PartitionHandle,
        chunk: Chunk,
        open: &mut InFlightMirrorAppends,
    ) -> Result<(), CopyInterruption> {
        if chunk.base != open.next {
            return Err(MirrorError::Fatal(format!(
                "the source sends records from offset {} on where {} was due: its batches are not \
                 those that were copied; move the mirror's data directory away and start again",
                chunk.base, open.next
            ))
            .into());
        }
        self.mirror.progress.update_offsets(
            self.target.partition,
            None,
            Some(chunk.high_watermark),
        );
        here.published().source_ends(chunk.high_watermark);
        let BatchesBeforeOffsetGap { bytes, next } = BatchesBeforeOffsetGap::of(&chunk);
        if bytes > 0 {
            self.append(here, chunk.batches.slice(..bytes), next, open).await?;
        }
        if open.next < chunk.next { Err(CopyInterruption::Hole) } else { Ok(()) }
    }

    async fn cross_hole(&mut self) -> Result<(), MirrorError> {
        let here = self.wait_until_ready().await;
        let hole = here.high_watermark();
        let source_start = self.source_offsets().await?.start;
        // The partition may be started anew, which resets its count of restarts.
        self.required_restarts = 0;
        holes::cross(&self.mirror, &here, &self.client, &self.target, source_start).await?;
        if source_start > hole {
            warn!(self.mirror.logger, "the source has deleted records before they were copied";
                "partition" => self.target.partition, "from" => hole.0, "to" => source_start.0 - 1);
        }
        Ok(())
    }

    fn chunk_bytes_max(&self) -> usize {
        CHUNK_BYTES_MAX.min(self.mirror.context.settings.log.batch_bytes_max.len())
    }

    async fn source_offsets(&self) -> Result<Range<Offset>, MirrorError> {
        let described = self.client.describe(&self.target.topic).await?;
        let source = described.partitions.iter().find(|known| known.id == self.target.partition);
        let unknown = || MirrorError::Transient("the source does not report this partition".into());
        source.map(|it| Offset(it.start_offset)..Offset(it.high_watermark)).ok_or_else(unknown)
    }

    /// Starts appending `batches`, which cover the offsets from `open.next` up to `next`, to the local partition.
    async fn append(
        &mut self,
        here: &PartitionHandle,
        batches: Bytes,
        next: Offset,
        open: &mut InFlightMirrorAppends,
    ) -> Result<(), MirrorError> {
        let base = open.next;
        let bytes = batches.len();
        let records = next.0 - open.next.0;
        let pending =
            here.copy_batches(batches).map_err(|error| self.handle_append_error(here, &error))?;
        open.bytes += bytes;
        open.next = next;
        open.appends.push_back(Box::pin(async move {
            MirrorAppendOutcome { base, bytes, records, acked: pending.await }
        }));
        Ok(())
    }

    /// Verifies that a chunk got the same offsets as at the source, and records it as copied.
    fn note_stored(
        &mut self,
        here: &PartitionHandle,
        stored: MirrorAppendOutcome,
    ) -> Result<(), MirrorError> {
        let MirrorAppendOutcome { base, records, acked, .. } = stored;
        let ack = acked.map_err(|error| self.handle_append_error(here, &error))?;
        if ack.base_offset != base {
            return Err(MirrorError::Fatal(format!(
                "records of offset {base} at the source got offset {} here: somebody else has written \
                 to this mirror; move its data directory away and start again",
                ack.base_offset
            )));
        }
        self.source_behind_attempts = 0;
        self.mirror.progress.update_offsets(self.target.partition, Some(base.plus(records)), None);
        Ok(())
    }

    /// Handles a batch that the local partition rejected or failed to store.
    fn handle_append_error(&mut self, here: &PartitionHandle, error: &ProduceError) -> MirrorError {
        match error {
            ProduceError::Invalid { message } | ProduceError::TooLarge { message, .. } => {
                MirrorError::Fatal(format!("this node rejects a batch of the source: {message}"))
            }
            error => {
                if !error.is_definite() {
                    // The write's outcome is unknown, and the actor that handled it has stopped or is about to. Resume
                    // copying only after the partition has restarted.
                    let is_up = here.state().0 == PartitionState::Serving;
                    self.required_restarts = here.describe().restarts + u32::from(is_up);
                }
                MirrorError::Transient(error.to_string())
            }
        }
    }

    /// Finds out why the source did not send the records from `next` on.
    async fn diagnose_fetch_error(&mut self, next: Offset, error: ClientError) -> CopyInterruption {
        if !error.is_out_of_range() {
            return MirrorError::transient(error).into();
        }
        let Range { start, end } = match self.source_offsets().await {
            Ok(offsets) => offsets,
            Err(error) => return error.into(),
        };
        if start > next {
            return CopyInterruption::Hole;
        }
        self.source_behind_attempts += 1;
        if end < next && self.source_behind_attempts >= SOURCE_BEHIND_ATTEMPTS_MAX {
            return CopyInterruption::Failed(MirrorError::Fatal(format!(
                "the source ends at offset {end}, before what was copied from it ({next}): it has \
                 lost records; what is here may be all that is left of them"
            )));
        }
        MirrorError::transient(error).into()
    }
}
