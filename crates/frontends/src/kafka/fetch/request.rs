//! The fields of a `Fetch` request.

use super::isolation_of;
use crate::kafka::fields::{FatalRequestError, KafkaFieldReader};
use crate::kafka::leader::NO_EPOCH;
use crate::kafka::topics::TopicUuid;
use duramen_api::partition::Isolation;
use duramen_model::Offset;
use std::sync::Arc;
use std::time::Duration;

/// The first version of `Fetch` that supports fetch sessions.
pub const SESSIONS_SINCE: i16 = 7;
/// The first version of `Fetch` in which a consumer can name its rack.
pub const RACK_SINCE: i16 = 11;
/// The first version of `Fetch` that identifies topics by id.
const IDS_SINCE: i16 = 13;

/// The session id in requests and responses without a session.
pub const NO_SESSION: i32 = 0;
/// The session epoch with which a full fetch requests a new fetch session.
pub const OPENING_EPOCH: i32 = 0;
/// The session epoch with which a full fetch declares that it wants no fetch session.
pub const CLOSING_EPOCH: i32 = -1;

#[derive(Debug)]
pub struct FetchRequest {
    pub wait: Duration,
    pub bytes_min: usize,
    pub bytes_max: usize,
    pub isolation: Isolation,
    pub session_id: i32,
    pub session_epoch: i32,
    pub has_ids: bool,
    pub topics: Vec<(TopicNameOrId, Vec<PartitionFetchParams>)>,
    /// The partitions that the client removes from its fetch session.
    pub forgotten: Vec<(TopicNameOrId, Vec<i32>)>,
    pub rack: Option<Box<str>>,
}

/// A topic's name or id, as given by the client. It is copied, because a session must not retain the request's buffer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicNameOrId {
    Name(Arc<str>),
    Id(TopicUuid),
}

/// The fetch parameters of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionFetchParams {
    pub index: i32,
    /// The leader epoch that the client knows.
    pub epoch: i32,
    pub offset: Offset,
    pub bytes_max: usize,
}

impl FetchRequest {
    pub fn read(mut message: KafkaFieldReader, version: i16) -> Result<Self, FatalRequestError> {
        if version <= 14 {
            // Skip the replica id, which only follower brokers set.
            message.i32()?;
        }
        let wait_ms = message.i32()?;
        let bytes_min = message.i32()?;
        let bytes_max = message.i32()?;
        let isolation = isolation_of(message.i8()?);
        let has_sessions = version >= SESSIONS_SINCE;
        let has_ids = version >= IDS_SINCE;
        let (session_id, session_epoch) = if has_sessions {
            (message.i32()?, message.i32()?)
        } else {
            (NO_SESSION, CLOSING_EPOCH)
        };
        let topics = read_topics(&mut message, has_ids, |message| {
            PartitionFetchParams::read(message, version)
        })?;
        let forgotten = if has_sessions {
            read_topics(&mut message, has_ids, KafkaFieldReader::i32)?
        } else {
            Vec::new()
        };
        let rack = if version >= RACK_SINCE { message.text()? } else { None };
        Ok(Self {
            wait: Duration::from_millis(positive(wait_ms) as u64),
            bytes_min: positive(bytes_min),
            bytes_max: positive(bytes_max),
            isolation,
            session_id,
            session_epoch,
            has_ids,
            topics,
            forgotten,
            rack: rack.filter(|rack| !rack.is_empty()).map(|rack| rack.as_str().into()),
        })
    }

    /// Returns whether this is a full fetch, which lists all its partitions.
    pub fn is_full(&self) -> bool {
        matches!(self.session_epoch, OPENING_EPOCH | CLOSING_EPOCH)
    }

    /// Returns the number of partitions listed.
    pub fn partitions(&self) -> usize {
        self.topics.iter().map(|(_, partitions)| partitions.len()).sum()
    }
}

impl PartitionFetchParams {
    fn read(message: &mut KafkaFieldReader, version: i16) -> Result<Self, FatalRequestError> {
        let index = message.i32()?;
        let epoch = if version >= 9 { message.i32()? } else { NO_EPOCH };
        // The cast turns a negative offset into one beyond the end of any log, so it is reported as out of range.
        let offset = Offset(message.i64()?.cast_unsigned());
        if version >= 12 {
            message.i32()?;
        }
        if version >= 5 {
            message.i64()?;
        }
        let bytes_max = positive(message.i32()?);
        message.skip_tagged_fields()?;
        Ok(Self { index, epoch, offset, bytes_max })
    }
}

fn read_topics<P>(
    message: &mut KafkaFieldReader,
    has_ids: bool,
    read_partition: impl Fn(&mut KafkaFieldReader) -> Result<P, FatalRequestError>,
) -> Result<Vec<(TopicNameOrId, Vec<P>)>, FatalRequestError> {
    let mut topics = Vec::new();
    for _ in 0..message.array_len()? {
        let topic = if has_ids {
            TopicNameOrId::Id(message.array()?)
        } else {
            TopicNameOrId::Name(message.text()?.unwrap_or_default().as_str().into())
        };
        let count = message.array_len()?;
        let mut partitions = Vec::with_capacity(count);
        for _ in 0..count {
            partitions.push(read_partition(message)?);
        }
        message.skip_tagged_fields()?;
        topics.push((topic, partitions));
    }
    Ok(topics)
}

fn positive(number: i32) -> usize {
    usize::try_from(number).unwrap_or(0)
}
