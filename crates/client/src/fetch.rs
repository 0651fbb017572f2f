//! Streaming reads of stored batches. The client checks that consecutive chunks leave no gap.

use super::{Client, ClientError, Target};
use crate::wire::convert::MESSAGE_BYTES_MAX_KEY;
use crate::wire::pb::duramen::v1 as pb;
use bytes::Bytes;
use duramen_model::batch::{self, BatchBuilder, BatchError, BatchLimits};
use duramen_model::{Offset, Timestamp};
use pb::fetch_request::Position as WirePosition;
use tonic::{Request, Streaming};

/// The position at which a read begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The oldest record.
    Start,
    /// The offset after the newest readable record.
    End,
    /// The record at the given offset.
    Offset(Offset),
    /// The position this many records before the end of the log, or the start of the log if it has fewer records.
    BeforeEnd(u64),
    /// The first record at or after this time.
    Time(Timestamp),
}

/// The options of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchOptions {
    /// The start position. The first batch may contain earlier records.
    pub position: Position,
    /// The maximum size of a chunk in bytes, or 0 for the node's default.
    pub chunk_bytes_max: u32,
    /// The number of records after which the read completes, or `None` for no limit. A few more may be returned,
    /// because batches are returned whole.
    pub records_max: Option<u64>,
    /// Whether the read waits for more records at the end of the log.
    pub follow: bool,
    /// The consistency level of the read.
    pub consistency: Consistency,
}

/// A filter for the records that a node sends. The default selects all committed records.
#[derive(Debug, Clone, Default)]
pub struct FetchFilter {
    /// Whether to include transaction markers and the records of open and aborted transactions.
    pub is_uncommitted: bool,
    /// If not empty, the node may omit records with other keys.
    pub keys: Vec<Bytes>,
    /// Whether the key filter also keeps records whose key may be in Confluent's wire format.
    pub has_encoded_keys: bool,
}

/// The consistency level, which determines the records that a read is guaranteed to see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The records that the serving replica knows to be committed. A follower may lag slightly behind.
    #[default]
    Committed,
    /// All records that were acknowledged before the request.
    Linearizable,
}

/// Whole record batches in their stored form. They hold all committed records in the offset range `base..next`.
///
/// Compaction and transactions leave offsets without a record, so take each record's offset from
/// [`crate::batch::records`]. A chunk that covers only such offsets has no batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The first offset that the chunk covers.
    pub base: Offset,
    /// The offset at which the next chunk begins.
    pub next: Offset,
    /// The end of the readable records. This is the first offset of the oldest open transaction or, if none is open,
    /// the offset after the newest committed record.
    pub high_watermark: Offset,
    /// The batches, one after another. The caller must verify their checksums.
    pub batches: Bytes,
}

/// A stream of chunks, in log order.
#[derive(Debug)]
pub struct Chunks {
    address: String,
    renews_token: bool,
    responses: Streaming<pb::FetchResponse>,
    next: Option<Offset>,
    topic_id: u32,
}

/// The offset that a start position was resolved to, with the id of the topic that it belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ResolvedStartOffset {
    pub offset: Offset,
    /// The end of the readable records at the replica that responded.
    pub end: Offset,
    /// The topic id, or 0 if the node is too old to send it.
    pub topic_id: u32,
    /// Set if `offset` is only an upper bound, because the node has not counted all of the last N records yet.
    pub remaining_count: Option<pb::RemainingCount>,
}

impl From<Position> for WirePosition {
    fn from(position: Position) -> Self {
        match position {
            Position::Start => Self::Start(true),
            Position::End => Self::End(true),
            Position::Offset(offset) => Self::Offset(offset.0),
            Position::BeforeEnd(count) => Self::BeforeEnd(count),
            Position::Time(at) => Self::TimestampMs(at.0),
        }
    }
}

impl From<Consistency> for pb::Consistency {
    fn from(consistency: Consistency) -> Self {
        match consistency {
            Consistency::Committed => Self::Committed,
            Consistency::Linearizable => Self::Linearizable,
        }
    }
}

/// Builds a request whose metadata states the largest message that this client accepts.
fn request(client: &Client, message: pb::FetchRequest) -> Request<pb::FetchRequest> {
    let mut request = client.request(message);
    let bytes_max = client.message_bytes_max as u64;
    request.metadata_mut().insert(MESSAGE_BYTES_MAX_KEY, bytes_max.into());
    request
}

/// Opens a streaming read. To resume an earlier read, pass that read's `topic_id`, so that the read fails if the topic
/// has been recreated since. For a new read, pass 0.
pub(super) async fn open(
    client: &mut Client,
    target: &Target,
    options: FetchOptions,
    topic_id: u32,
    selection: &FetchFilter,
) -> Result<Chunks, ClientError> {
    let message = pb::FetchRequest {
        topic: target.topic.clone(),
        partition: target.partition,
        consistency: pb::Consistency::from(options.consistency).into(),
        position: Some(options.position.into()),
        max_bytes: options.chunk_bytes_max,
        max_records: options.records_max.unwrap_or(0),
        follow: options.follow,
        format: pb::FetchFormat::Batches.into(),
        topic_id,
        holes: true,
        uncommitted: selection.is_uncommitted,
        keys: selection.keys.clone(),
        encoded_keys: selection.has_encoded_keys,
        count_before: None,
    };
    let address = client.address.clone();
    let opened = client.grpc.fetch(request(client, message)).await;
    let responses = opened.map_err(|status| ClientError::of(status, &address))?.into_inner();
    Ok(Chunks { address, renews_token: client.renews_token(), responses, next: None, topic_id })
}

/// Resolves a position to its current offset. Never waits for records. If `earlier` has a remaining count, the node
/// continues that count instead.
pub(super) async fn locate(
    client: &mut Client,
    target: &Target,
    position: Position,
    consistency: Consistency,
    earlier: Option<ResolvedStartOffset>,
) -> Result<ResolvedStartOffset, ClientError> {
    let remaining = earlier.and_then(|earlier| earlier.remaining_count);
    let position = remaining.map_or(position, |count| Position::BeforeEnd(count.before_end));
    let message = pb::FetchRequest {
        topic: target.topic.clone(),
        partition: target.partition,
        consistency: pb::Consistency::from(consistency).into(),
        position: Some(position.into()),
        count_before: remaining.map(|count| count.count_before),
        topic_id: earlier.map_or(0, |earlier| earlier.topic_id),
        max_bytes: 1,
        max_records: 1,
        format: pb::FetchFormat::Records.into(),
        holes: true,
        ..Default::default()
    };
    let result = client.grpc.fetch_once(request(client, message)).await;
    let response = result.map_err(|status| ClientError::of(status, &client.address))?;
    let pb::FetchResponse { base_offset, high_watermark, topic_id, remaining_count, .. } =
        response.into_inner();
    let end = Offset(high_watermark);
    Ok(ResolvedStartOffset { offset: Offset(base_offset), end, topic_id, remaining_count })
}

/// Returns once the node's replica has all records that were acknowledged before the call. Unlike a linearizable read
/// of committed records, this does not wait for open transactions.
pub(super) async fn confirm_complete(
    client: &mut Client,
    target: &Target,
) -> Result<(), ClientError> {
    let message = pb::FetchRequest {
        topic: target.topic.clone(),
        partition: target.partition,
        consistency: pb::Consistency::Linearizable.into(),
        position: Some(Position::End.into()),
        max_bytes: 1,
        format: pb::FetchFormat::Batches.into(),
        holes: true,
        uncommitted: true,
        ..Default::default()
    };
    let result = client.grpc.fetch_once(request(client, message)).await;
    result.map(drop).map_err(|status| ClientError::of(status, &client.address))
}

impl Chunk {
    /// Removes the records before the offset `from`, which must lie inside the chunk. If `from` is in the middle of a
    /// batch, the rest of that batch is re-encoded. This can happen after a failover, because replicas compact at
    /// different times and can have different batch boundaries.
    pub(super) fn starting_at(self, from: Offset) -> Result<Self, ClientError> {
        let broken = |error: BatchError| ClientError::Protocol { what: error.to_string() };
        let mut rebuilt = Vec::new();
        let mut dropped = 0;
        for item in batch::batches(&self.batches) {
            let (header, item) = item.map_err(broken)?;
            if header.base_offset >= from {
                break;
            }
            dropped += item.len();
            if header.next_offset() > from {
                rebuilt = rest_of(item, from).map_err(broken)?;
            }
        }
        let mut batches = self.batches.slice(dropped..);
        if !rebuilt.is_empty() {
            rebuilt.extend_from_slice(&batches);
            batches = rebuilt.into();
        }
        Ok(Self { base: from, batches, ..self })
    }
}

/// Re-encodes the records of a batch from offset `from` on. Each record gets its own batch, because their offsets may
/// have gaps.
fn rest_of(whole: Bytes, from: Offset) -> Result<Vec<u8>, BatchError> {
    let limits = BatchLimits::STORED;
    let epoch = batch::verify_crc(&whole)?.leader_epoch;
    let mut rest = Vec::new();
    let mut builder = BatchBuilder::new().with_limits(limits);
    for item in batch::records(whole, limits) {
        let (offset, record) = item?;
        if offset >= from {
            builder.push(&record)?;
            let built = builder.finish().ok_or(BatchError::Empty)?;
            rest.extend_from_slice(built.stamped(offset, epoch).bytes());
        }
    }
    Ok(rest)
}

impl Chunks {
    /// Creates a chunk stream from the responses to a fetch. The first chunk must begin at the offset `from`.
    pub(super) fn starting(
        client: &Client,
        responses: Streaming<pb::FetchResponse>,
        from: Offset,
    ) -> Self {
        Self {
            address: client.address.clone(),
            renews_token: client.renews_token(),
            responses,
            next: Some(from),
            topic_id: 0,
        }
    }

    /// Returns the topic id, or 0 until a node has sent it.
    pub(super) fn topic_id(&self) -> u32 {
        self.topic_id
    }

    /// Returns the next chunk, or `None` at the end of a read that does not follow the log.
    ///
    /// # Errors
    /// Fails if the read was refused or interrupted, or the chunks are not contiguous.
    pub async fn next(&mut self) -> Result<Option<Chunk>, ClientError> {
        loop {
            let received = self.responses.message().await;
            let response = received.map_err(|status| {
                ClientError::of_stream(status, &self.address, self.renews_token)
            })?;
            let Some(response) = response else { return Ok(None) };
            if response.topic_id != 0 {
                self.topic_id = response.topic_id;
            }
            if response.batches.is_empty() && response.next_offset <= response.base_offset {
                continue;
            }
            let mut chunk = Chunk {
                base: Offset(response.base_offset),
                next: Offset(response.next_offset),
                high_watermark: Offset(response.high_watermark),
                batches: response.batches,
            };
            if let Some(next) = self.next.filter(|next| chunk.base < *next && *next < chunk.next) {
                chunk = chunk.starting_at(next)?;
            }
            let joins = self.next.is_none_or(|next| next == chunk.base);
            if !joins || chunk.next <= chunk.base {
                let what = format!(
                    "received records {}..{}, expected {:?}",
                    chunk.base, chunk.next, self.next
                );
                return Err(ClientError::Protocol { what });
            }
            self.next = Some(chunk.next);
            return Ok(Some(chunk));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Record;

    #[test]
    fn a_chunk_is_cut_between_batches_or_inside_one() {
        let batch = |base| {
            let mut builder = BatchBuilder::new();
            (0..3).for_each(|_| builder.push(&Record::of_value("v", Timestamp(1))).unwrap());
            builder.finish().unwrap().stamped(Offset(base), 1).into_bytes()
        };
        let batches = [0, 5].into_iter().flat_map(batch).collect();
        let chunk = Chunk { base: Offset(0), next: Offset(9), high_watermark: Offset(9), batches };
        for from in 1..9 {
            let cut = chunk.clone().starting_at(Offset(from)).unwrap();
            let left = batch::records(cut.batches, BatchLimits::default());
            let left: Vec<_> = left.map(|record| record.unwrap().0.0).collect();
            let expected: Vec<_> =
                [0, 1, 2, 5, 6, 7].into_iter().filter(|at| *at >= from).collect();
            assert_eq!((cut.base.0, left), (from, expected));
        }
    }
}
