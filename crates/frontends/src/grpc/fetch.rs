//! A fetch: where it begins, how much one response holds, when it ends or waits.

use super::Answers;
use super::cursor::Cursor;
use super::dispatch::Client;
use super::message_limit::MessageLimit;
use crate::net::authenticator::StreamPass;
use crate::net::drain::Drain;
use crate::net::quota::Quotas;
use crate::refusal::Refusal;
use duramen_client::wire::convert::record_to_duramen;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Timestamp};
use duramen_state::api::confirm::catch_up_to;
use duramen_state::api::partition::{PartitionApi, ReadError};
use duramen_state::api::readers::ReaderWait;
use pb::fetch_request::Position;
use prost::Message;
use std::time::Duration;

/// How long a reader pauses when a read does not find the records that the watermark promised.
pub const EMPTY_READ_PAUSE: Duration = Duration::from_millis(1);

/// The most decoded records in one response.
const RESPONSE_RECORDS_MAX: u64 = 16 << 10;

/// How much one response may hold.
#[derive(Debug, Clone)]
pub struct FetchLimits {
    /// If the client does not say (unit: bytes).
    pub bytes_default: usize,
    /// At most (unit: bytes).
    pub bytes_max: usize,
}

/// What is known of a fetch request beside its message.
pub struct FetchContext {
    /// The client that sent it.
    pub client: Option<Client>,
    /// The client's permission, checked before each response.
    pub pass: StreamPass,
    /// Limits what the client reads.
    pub quotas: Quotas,
    /// The topic's number, sent with each response; 0: not known.
    pub topic_id: u32,
    /// The largest message that the client accepts.
    pub message: MessageLimit,
}

/// A fetch in progress: its position in the partition, and what it still has to read.
pub struct Fetch<P> {
    cursor: Cursor<P>,
    format: pb::FetchFormat,
    /// Where a fetch without `follow` ends: the log's end when it began.
    end: Option<Offset>,
    /// How many records are still wanted; `None`: all.
    wanted: Option<u64>,
    bytes_max: usize,
    topic_id: u32,
    message: MessageLimit,
}

impl<P: PartitionApi> Fetch<P> {
    /// Finds where to begin. Topic and partition have been checked.
    pub async fn begin(
        partition: P,
        request: pb::FetchRequest,
        limits: FetchLimits,
        drain: Drain,
        asked: FetchContext,
    ) -> Result<Self, Refusal> {
        let FetchContext { client, pass, quotas, topic_id, message } = asked;
        let format = pb::FetchFormat::try_from(request.format)
            .map_err(|_| Refusal::invalid(format!("fetch format {} is unknown", request.format)))?;
        partition.readable()?;
        if let Some(Position::Offset(offset)) = request.position {
            catch_up_to(&partition, Offset(offset)).await?;
        }
        let (start, end) = (partition.start_offset(), partition.high_watermark());
        let next = match request.position {
            None | Some(Position::Start(_)) => start,
            Some(Position::End(_)) => end,
            Some(Position::BeforeEnd(count)) => Offset(end.0.saturating_sub(count)).max(start),
            Some(Position::TimestampMs(at)) => partition.find_time(Timestamp(at)).await?,
            Some(Position::Offset(offset)) => {
                let offset = Offset(offset);
                if offset < start || offset > end {
                    return Err(ReadError::OutOfRange { offset, start, end }.into());
                }
                offset
            }
        };
        let bytes_max = match request.max_bytes as usize {
            0 => limits.bytes_default,
            asked => asked.min(limits.bytes_max),
        };
        let wanted = (request.max_records > 0).then_some(request.max_records);
        let end = (!request.follow).then_some(end);
        let peer = client.map(|client| client.peer);
        let cursor = Cursor::new(partition, request.topic, next, peer, pass, quotas, drain);
        Ok(Self { cursor, format, end, wanted, bytes_max, topic_id, message })
    }

    /// The next response; `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<pb::FetchResponse>, Refusal> {
        while self.wanted != Some(0) {
            if self.end.is_some_and(|end| self.cursor.next >= end) {
                return Ok(None);
            }
            self.cursor.waits(ReaderWait::Records);
            self.wait().await?;
            self.cursor.waits(ReaderWait::Node);
            self.cursor.check()?;
            let read = match self.format {
                pb::FetchFormat::Records => self.read_records(self.bytes_max).await,
                pb::FetchFormat::Batches => self.read_batches(self.bytes_max).await,
            };
            if read.is_err() {
                // A read of a deleted topic's files may fail: report the deletion, not damage.
                self.cursor.still_there()?;
            }
            let mut response = read?;
            self.message.fit(&mut response)?;
            if response.next_offset > self.cursor.next.0 {
                self.cursor.count(|| response.encoded_len());
                let covered = response.next_offset - response.base_offset.max(self.cursor.next.0);
                self.wanted = self.wanted.map(|wanted| wanted.saturating_sub(covered));
                self.cursor.next = Offset(response.next_offset);
                self.cursor.waits(ReaderWait::Client);
                return Ok(Some(response));
            }
            tokio::time::sleep(EMPTY_READ_PAUSE).await;
        }
        Ok(None)
    }

    /// A response without records that gives the reader's position.
    pub fn nothing(&self) -> pb::FetchResponse {
        pb::FetchResponse {
            base_offset: self.cursor.next.0,
            next_offset: self.cursor.next.0,
            high_watermark: self.cursor.partition.high_watermark().0,
            topic_id: self.topic_id,
            ..Default::default()
        }
    }

    /// All responses, as a stream.
    pub fn into_stream(self) -> Answers<pb::FetchResponse> {
        Box::pin(futures_util::stream::try_unfold(self, |mut fetch| async move {
            Ok(fetch.next().await?.map(|response| (response, fetch)))
        }))
    }

    /// Waits until there is a record at the cursor.
    async fn wait(&mut self) -> Result<(), Refusal> {
        let cursor = &mut self.cursor;
        cursor.still_there()?;
        if cursor.drain.has_begun() && self.end.is_none() {
            return Err(Refusal::draining());
        }
        if cursor.partition.high_watermark() > cursor.next {
            return Ok(());
        }
        while !cursor.record().await? {
            cursor.check()?;
        }
        Ok(())
    }

    async fn read_records(&self, bytes_max: usize) -> Result<pb::FetchResponse, Refusal> {
        let left = self.end.map_or(u64::MAX, |end| end.0 - self.cursor.next.0);
        let count = self.wanted.unwrap_or(u64::MAX).min(RESPONSE_RECORDS_MAX).min(left) as usize;
        let found = self.cursor.partition.read_records(self.cursor.next, count, bytes_max).await?;
        let mut response = self.nothing();
        if let (Some((first, _)), Some((last, _))) = (found.first(), found.last()) {
            response.base_offset = first.0;
            response.next_offset = last.next().0;
        }
        let records = found.into_iter().map(|(offset, record)| record_to_duramen(offset, record));
        response.records = records.collect();
        Ok(response)
    }

    async fn read_batches(&self, bytes_max: usize) -> Result<pb::FetchResponse, Refusal> {
        let chunk = self.cursor.partition.read_batches(self.cursor.next, bytes_max).await?;
        let mut response = self.nothing();
        if chunk.records > 0 {
            response.base_offset = chunk.base.0;
            response.next_offset = chunk.next.0;
            response.batches = chunk.batches;
        }
        Ok(response)
    }
}
