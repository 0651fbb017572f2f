//! Handles `ListOffsets`, which finds a partition's start, its end or the first record since a time, and
//! `OffsetForLeaderEpoch`, which validates a consumer's position after a leader change.

use super::errors::{Code, OK, read_error_code};
use super::fetch::isolation_of;
use super::leader::ConfirmedLeader;
use super::metadata::epoch;
use super::session::KafkaSession;
use duramen_api::partition::{Isolation, Partition, PartitionApi, ReadError};
use duramen_model::Durability;
use duramen_model::batch::BatchHeader;
use duramen_model::batch::{self, BatchLimits};
use duramen_model::{Offset, Timestamp};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
};
use std::time::Duration;

/// The special timestamp that requests a partition's end offset. Like the other negative timestamps, it names a
/// position in the log rather than a time.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// The special timestamp that requests the first offset on the node's local disk.
const EARLIEST_LOCAL: i64 = -4;
/// The special timestamp that requests the last offset in the object store.
const LATEST_TIERED: i64 = -5;
/// The result when no record matches.
const NONE: FoundOffset = FoundOffset { timestamp: -1, offset: -1, epoch: -1 };
/// The first version of `ListOffsets` whose response has a leader epoch.
const EPOCH_SINCE: i16 = 4;
/// The first version of `ListOffsets` whose clients know `OFFSET_NOT_AVAILABLE`.
const NOT_AVAILABLE_SINCE: i16 = 5;

/// The result of a lookup. As in Kafka's response, -1 stands for an unknown value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FoundOffset {
    timestamp: i64,
    offset: i64,
    /// The leader epoch of the record at `offset`. A later epoch must never be reported: librdkafka compares positions
    /// by epoch first, and would commit none of the records that follow.
    epoch: i32,
}

impl FoundOffset {
    fn unread(offset: Offset) -> Self {
        Self { offset: offset.0.cast_signed(), ..NONE }
    }
}

pub async fn handle_list_offsets(
    session: &mut KafkaSession,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let isolation = isolation_of(request.isolation_level);
    let time = session.app.limits.request_deadline;
    let named = request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|it| (topic.name.as_str(), it.partition_index, it.current_leader_epoch))
    });
    let named = named.collect();
    let mut leaders = session.confirmed_leaders(named).await.into_iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        // A search by time reads batches. One search at a time keeps only one batch in memory.
        for (partition, leader) in topic.partitions.into_iter().zip(&mut leaders) {
            let index = partition.partition_index;
            let found = async { find_offset(leader?, partition.timestamp, isolation, time).await };
            let found = found.await.map_err(|code| match code {
                Code::OffsetNotAvailable if session.version < NOT_AVAILABLE_SINCE => {
                    Code::LeaderNotAvailable
                }
                other => other,
            });
            let response = ListOffsetsPartitionResponse::default().with_partition_index(index);
            partitions.push(match found {
                Ok(NONE) => response,
                Ok(FoundOffset { timestamp, offset, epoch }) => response
                    .with_error_code(OK)
                    .with_timestamp(timestamp)
                    .with_offset(offset)
                    .with_leader_epoch(if session.version < EPOCH_SINCE { -1 } else { epoch }),
                Err(code) => response.with_error_code(code.code()),
            });
        }
        let response = ListOffsetsTopicResponse::default();
        topics.push(response.with_name(topic.name).with_partitions(partitions));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

/// Handles `OffsetForLeaderEpoch`, with which a consumer checks whether the log was truncated below its position.
///
/// Consumers only see committed records. At the durability `fsync` those are never replaced, so the response has the
/// partition's end. At a weaker level a power cut can lose them, so it has the offset at which a later epoch begins.
pub async fn handle_offset_for_leader_epoch(
    session: &mut KafkaSession,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let time = session.app.limits.request_deadline;
    let named = request.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|it| (topic.topic.as_str(), it.partition, it.current_leader_epoch))
    });
    let named = named.collect();
    let mut leaders = session.confirmed_leaders(named).await.into_iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (partition, leader) in topic.partitions.into_iter().zip(&mut leaders) {
            let index = partition.partition;
            let end = async { end_of_epoch(leader?, partition.leader_epoch, time).await }.await;
            let response = EpochEndOffset::default().with_partition(index);
            partitions.push(match end {
                Ok(end) => response.with_leader_epoch(partition.leader_epoch).with_end_offset(end),
                Err(Code::OffsetNotAvailable) => {
                    response.with_error_code(Code::NotLeaderOrFollower.code())
                }
                Err(code) => response.with_error_code(code.code()),
            });
        }
        let response = OffsetForLeaderTopicResult::default();
        topics.push(response.with_topic(topic.topic).with_partitions(partitions));
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}

/// Returns the offset of the first batch below `end` whose leader epoch is above `epoch`, or `end` if there is none.
async fn first_offset_after_epoch(
    here: &Partition,
    epoch: i32,
    end: Offset,
) -> Result<Offset, ReadError> {
    // All batches that begin below `low` are old, and the batch at or after `high` is `found`.
    let (mut low, mut high, mut found) = (here.known_start()?, end, end);
    // Search backwards in growing steps, because the answer is usually recent, and old records may be in the store.
    let mut step = 1;
    while low < high {
        let at = Offset(high.0 - step.min((high.0 - low.0).div_ceil(2)));
        step = step.saturating_mul(2);
        let mut from = at;
        let header = loop {
            let chunk = here.read_isolated(from, 1, Isolation::Everything).await?;
            match BatchHeader::parse(&chunk.batches) {
                Err(_) if from < chunk.next && chunk.next < high => from = chunk.next,
                header => break header.ok().map(|header| (header, chunk.next)),
            }
        };
        match header {
            Some((header, next)) if header.leader_epoch.cast_signed() <= epoch => {
                low = next.max(at.next())
            }
            Some((header, _)) => {
                (high, found) = (at.min(header.base_offset), header.base_offset.min(found))
            }
            None => high = at,
        }
    }
    Ok(found)
}

/// Returns the offset at which a leader epoch ends.
async fn end_of_epoch(leader: ConfirmedLeader, epoch: i32, time: Duration) -> Result<i64, Code> {
    let ConfirmedLeader { replica, end, .. } = leader;
    if replica.describe().durability == Durability::Fsync || epoch < 0 {
        return Ok(end.0.cast_signed());
    }
    let found = tokio::time::timeout(time, first_offset_after_epoch(&replica, epoch, end)).await;
    let found = found.ok().and_then(Result::ok).ok_or(Code::OffsetNotAvailable)?;
    Ok(found.0.cast_signed())
}

/// Looks up one partition of a `ListOffsets` request. `at` is either a time or a special timestamp such as `LATEST`.
async fn find_offset(
    leader: ConfirmedLeader,
    at: i64,
    isolation: Isolation,
    time: Duration,
) -> Result<FoundOffset, Code> {
    let ConfirmedLeader { replica: here, end, term } = leader;
    let found = async {
        // Only the records from the end on are sure to have the current epoch.
        let position = |offset: Offset| FoundOffset {
            epoch: term.filter(|_| offset >= end).map_or(-1, epoch),
            ..FoundOffset::unread(offset)
        };
        let is_committed_only = isolation != Isolation::Everything;
        let end = if is_committed_only { end.min(here.stable_offset()) } else { end };
        let seen = |found: Result<FoundOffset, ReadError>| match found {
            Ok(found) if is_committed_only && found.offset >= end.0 as i64 => Ok(NONE),
            // Retention or a deletion has overtaken the search. Clients do not retry after "out of range".
            Err(ReadError::OutOfRange { .. }) => Err(Code::OffsetNotAvailable),
            found => found.map_err(|error| read_error_code(&error)),
        };
        match at {
            EARLIEST => here.known_start().map(position).map_err(|error| read_error_code(&error)),
            EARLIEST_LOCAL => {
                let local = here.tiering().map_or(Offset(0), |tiering| tiering.local_start);
                Ok(position(here.start_offset().max(local)))
            }
            LATEST_TIERED => latest_tiered(&here).map_err(|rejection| read_error_code(&rejection)),
            LATEST => Ok(position(end)),
            MAX_TIMESTAMP => seen(find_max_timestamp(&here).await),
            time @ 0.. => seen(first_at_or_after(&here, Timestamp(time)).await),
            _ => Err(Code::UnsupportedVersion),
        }
    };
    let found = tokio::time::timeout(time, found).await;
    found.unwrap_or(Err(Code::OffsetNotAvailable))
}

/// Returns the last offset known to be in the object store, or `NONE` if the store has no record of the partition.
fn latest_tiered(partition: &Partition) -> Result<FoundOffset, ReadError> {
    // The start offset is only known once the object store has been listed.
    let start = partition.known_start()?;
    let end = partition.tiering().map(|tiering| tiering.stored_end).filter(|end| *end > start);
    Ok(end.map_or(NONE, |end| FoundOffset::unread(Offset(end.0 - 1))))
}

/// Finds the first record at or after a time. As in Kafka, the result may be a transaction marker or an aborted record.
/// A consumer that starts at such an offset receives the next record that is visible to it.
async fn first_at_or_after(partition: &Partition, at: Timestamp) -> Result<FoundOffset, ReadError> {
    // A search without a match returns the high watermark, where a record with any timestamp may be appended meanwhile.
    let end = partition.high_watermark();
    let mut previous = None;
    loop {
        let found = partition.find_time(at).await?;
        if found >= end {
            return Ok(NONE);
        }
        // If compaction has removed the match meanwhile, the next record may be older. Search again in that case.
        let first = first_from(partition, found).await?;
        if first.timestamp >= at.0 || previous == Some(found) {
            return Ok(first);
        }
        previous = Some(found);
    }
}

/// Returns the first record or transaction marker at or after `from`.
async fn first_from(partition: &Partition, mut from: Offset) -> Result<FoundOffset, ReadError> {
    loop {
        let chunk = partition.read_isolated(from, 1, Isolation::Everything).await?;
        let header = BatchHeader::parse(&chunk.batches);
        let epoch = header.map_or(-1, |header| header.leader_epoch.cast_signed());
        for decoded in batch::records(chunk.batches, BatchLimits::STORED) {
            let (offset, record) = decoded.map_err(|error| ReadError::Corrupt {
                message: format!("the batch at offset {from} cannot be decoded: {error}"),
            })?;
            if offset >= from {
                let timestamp = record.timestamp.0;
                return Ok(FoundOffset { timestamp, epoch, ..FoundOffset::unread(offset) });
            }
        }
        if chunk.next <= from {
            return Ok(NONE);
        }
        from = chunk.next;
    }
}

/// Finds the first record with the maximum timestamp. The last record usually has that timestamp, and otherwise it is
/// found by bisection.
async fn find_max_timestamp(partition: &Partition) -> Result<FoundOffset, ReadError> {
    let end = partition.high_watermark();
    if end <= partition.start_offset() {
        return Ok(NONE);
    }
    let mut known = first_from(partition, Offset(end.0 - 1)).await?.timestamp;
    let mut tried = known.saturating_add(1);
    let mut at_most = i64::MAX;
    while known < at_most {
        match first_at_or_after(partition, Timestamp(tried)).await? {
            FoundOffset { timestamp, offset: 0.., .. } if timestamp >= tried => known = timestamp,
            _ => at_most = tried - 1,
        }
        tried = known.midpoint(at_most).max(known.saturating_add(1));
    }
    first_at_or_after(partition, Timestamp(known)).await
}
