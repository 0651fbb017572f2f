//! `ListOffsets`: where a partition begins and ends, and the first record since a time. `OffsetForLeaderEpoch`: whether
//! a consumer's position is still valid after a change of leaders.

use super::errors::{Code, OK, of_read};
use super::leader::confirmed_end;
use super::metadata::epoch;
use super::session::Session;
use duramen_model::{Offset, Timestamp};
use duramen_state::api::confirm::Unconfirmed;
use duramen_state::api::partition::{PartitionApi, ReadError};
use duramen_state::api::topics::TopicsApi;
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

/// Stand for places in the log where a time is asked for.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NEWEST_TIME: i64 = -3;
/// Of what lies on the node itself: here that is everything.
const EARLIEST_LOCAL: i64 = -4;
/// What is found where no record is that new.
const NONE: (i64, i64) = (-1, -1);
/// The first version of `ListOffsets` whose clients know `OFFSET_NOT_AVAILABLE`.
const NOT_AVAILABLE_SINCE: i16 = 5;

pub async fn answer<T: TopicsApi>(
    session: &mut Session<T>,
    asked: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(asked.topics.len());
    for topic in asked.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let (index, at) = (partition.partition_index, partition.timestamp);
            let found = session.find_offset(&topic.name, index, partition.current_leader_epoch, at);
            let found = found.await.map_err(|code| match code {
                Code::OffsetNotAvailable if session.version < NOT_AVAILABLE_SINCE => {
                    Code::LeaderNotAvailable
                }
                other => other,
            });
            let answer = ListOffsetsPartitionResponse::default().with_partition_index(index);
            partitions.push(match found {
                Ok((timestamp, offset)) => answer
                    .with_error_code(OK)
                    .with_timestamp(timestamp)
                    .with_offset(offset)
                    .with_leader_epoch(session.epoch(&topic.name, index)),
                Err(code) => answer.with_error_code(code.code()),
            });
        }
        let answer = ListOffsetsTopicResponse::default();
        topics.push(answer.with_name(topic.name).with_partitions(partitions));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

/// Answers with the end of the partition, whatever epoch is asked for. Consumers read on if they are not beyond it: no
/// record that could be read is ever replaced.
pub async fn epoch_ends<T: TopicsApi>(
    session: &mut Session<T>,
    asked: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::with_capacity(asked.topics.len());
    for topic in asked.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let index = partition.partition;
            let end = session
                .find_offset(&topic.topic, index, partition.current_leader_epoch, LATEST)
                .await;
            let answer = EpochEndOffset::default().with_partition(index);
            partitions.push(match end {
                Ok((_, end)) => {
                    answer.with_leader_epoch(partition.leader_epoch).with_end_offset(end)
                }
                Err(Code::OffsetNotAvailable) => {
                    answer.with_error_code(Code::NotLeaderOrFollower.code())
                }
                Err(code) => answer.with_error_code(code.code()),
            });
        }
        let answer = OffsetForLeaderTopicResult::default();
        topics.push(answer.with_topic(topic.topic).with_partitions(partitions));
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}

impl<T: TopicsApi> Session<T> {
    /// The leader epoch for clients that know of such; -1 where no leader is known.
    fn epoch(&self, topic: &str, partition: i32) -> i32 {
        if self.version < 4 {
            return -1;
        }
        let leader = self.app.topics.leader(topic, partition as u32);
        leader.map_or(-1, |leader| epoch(leader.term))
    }

    /// The time and the offset of what was asked for.
    async fn find_offset(
        &mut self,
        topic: &str,
        partition: i32,
        known_epoch: i32,
        at: i64,
    ) -> Result<(i64, i64), Code> {
        let here = self.leader_to_read(topic, partition, known_epoch)?;
        let time = self.app.limits.request_deadline;
        let found = async {
            // A new leader does not know at once what an earlier one acknowledged, nor an old one that it is replaced.
            let end = confirmed_end(&here, time).await.map_err(|why| match why {
                Unconfirmed::NotLeader => Code::NotLeaderOrFollower,
                Unconfirmed::NotYet => Code::OffsetNotAvailable,
            })?;
            match at {
                EARLIEST | EARLIEST_LOCAL => Ok((-1, here.start_offset().0 as i64)),
                LATEST => Ok((-1, end.0 as i64)),
                NEWEST_TIME => newest(&here).await.map_err(|error| of_read(&error)),
                time @ 0.. => since(&here, Timestamp(time)).await.map_err(|error| of_read(&error)),
                _ => Err(Code::UnsupportedVersion),
            }
        };
        let found = tokio::time::timeout(time, found).await;
        found.unwrap_or(Err(Code::OffsetNotAvailable))
    }
}

/// The first record at or after a time.
async fn since<P: PartitionApi>(partition: &P, at: Timestamp) -> Result<(i64, i64), ReadError> {
    let offset = partition.find_time(at).await?;
    let found = partition.read_records(offset, 1, 1).await?;
    Ok(found.first().map_or(NONE, |(offset, record)| (record.timestamp.0, offset.0 as i64)))
}

/// The first record with the newest time. The last record mostly has it.
async fn newest<P: PartitionApi>(partition: &P) -> Result<(i64, i64), ReadError> {
    let end = partition.high_watermark();
    if end <= partition.start_offset() {
        return Ok(NONE);
    }
    let last = partition.read_records(Offset(end.0 - 1), 1, 1).await?;
    let mut newest = last.first().map_or(i64::MIN, |(_, record)| record.timestamp.0);
    loop {
        match since(partition, Timestamp(newest.saturating_add(1))).await? {
            (later, _) if later > newest => newest = later,
            _ => return since(partition, Timestamp(newest)).await,
        }
    }
}
