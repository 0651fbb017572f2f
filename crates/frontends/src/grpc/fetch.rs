//! Serves a fetch: finds its starting offset, limits the size of each response, and decides when to wait or finish.

use super::count_back::count_back;
use super::cursor::{PartitionReadCursor, end_for};
use super::deleted::without_deleted;
use super::holes::before_hole;
use super::key_filter::KeyFilter;
use super::message_limit::ClientMessageSizeLimit;
use super::{ConnectedClient, GrpcResponseStream};
use duramen_api::confirm::catch_up_to;
use duramen_api::partition::{Isolation, Partition, PartitionApi, ReadError};
use duramen_api::readers::ReaderWait;
use duramen_client::wire::convert::record_to_duramen;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_model::{Offset, Timestamp};
use duramen_net::authenticator::CachedPermissions;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::quota::ClientQuotaEnforcer;
use pb::fetch_request::Position;
use prost::Message;
use std::time::Duration;

/// The pause before retrying a read that made no progress although the partition has more records. It prevents a busy
/// loop.
pub const EMPTY_READ_PAUSE: Duration = Duration::from_millis(1);

/// The maximum number of decoded records in one response.
const RESPONSE_RECORDS_MAX: u64 = 16 << 10;

/// The size limits of a fetch response.
#[derive(Debug, Clone)]
pub struct FetchLimits {
    /// The size limit if the client specifies none, in bytes.
    pub bytes_default: usize,
    /// The largest size limit that a client can request, in bytes.
    pub bytes_max: usize,
}

/// The permissions, quotas and size limit that apply to a client's fetch request.
pub struct FetchPermissionsAndLimits {
    /// The client that sent the request.
    pub client: Option<ConnectedClient>,
    /// The client's cached permissions, which are checked again before each response.
    pub permissions: CachedPermissions,
    /// The quotas that limit how much the client reads.
    pub quotas: ClientQuotaEnforcer,
    /// The topic's id, sent with each response, or 0 if it is unknown.
    pub topic_id: u32,
    /// The largest message that the client accepts.
    pub message_limit: ClientMessageSizeLimit,
}

/// A fetch in progress: its position in the partition, and what it still has to read.
pub struct GrpcFetchState {
    cursor: PartitionReadCursor,
    format: pb::FetchFormat,
    filter: Option<KeyFilter>,
    /// Whether the client can handle holes, which are offsets without a record.
    accepts_holes: bool,
    /// The offset at which a fetch without `follow` stops, which is the log's end when the fetch began.
    end: Option<Offset>,
    /// The number of records still wanted, or `None` if there is no limit.
    remaining_records: Option<u64>,
    /// How the client can continue to count records, if its position before the end was only estimated.
    remaining_count: Option<pb::RemainingCount>,
    bytes_max: usize,
    topic_id: u32,
    message_limit: ClientMessageSizeLimit,
}

impl GrpcFetchState {
    /// Starts a fetch by resolving its first offset. The caller must already have validated the topic and partition.
    pub async fn begin(
        partition: Partition,
        request: pb::FetchRequest,
        limits: FetchLimits,
        drain: GracefulShutdownSignal,
        requested: FetchPermissionsAndLimits,
    ) -> Result<Self, Refusal> {
        let FetchPermissionsAndLimits {
            client,
            permissions: pass,
            quotas,
            topic_id,
            message_limit: message,
        } = requested;
        let format = pb::FetchFormat::try_from(request.format)
            .map_err(|_| Refusal::invalid(format!("fetch format {} is unknown", request.format)))?;
        let isolation = match (request.uncommitted, request.holes, format) {
            (false, ..) => Isolation::Committed,
            (true, true, pb::FetchFormat::Batches) => Isolation::Everything,
            _ => return Err(Refusal::invalid("uncommitted needs FETCH_FORMAT_BATCHES and holes")),
        };
        let filter = KeyFilter::of(&request)?;
        partition.readable()?;
        partition.until_deferred_commits_arrive().await;
        if let Some(Position::Offset(offset)) = request.position {
            catch_up_to(&partition, Offset(offset)).await?;
        }
        if let Some(offset) = request.count_before {
            catch_up_to(&partition, Offset(offset)).await?;
        }
        let start = partition.start_offset();
        let end = end_for(&partition, isolation);
        let mut remaining_count = None;
        let next = match request.position {
            None | Some(Position::Start(_)) => partition.known_start()?,
            Some(Position::End(_)) => end.max(start),
            Some(Position::BeforeEnd(count)) => {
                let before = request.count_before.map_or(end, |offset| Offset(offset).min(end));
                let (offset, remaining) = count_back(&partition, start..before, count).await?;
                remaining_count = remaining;
                offset
            }
            Some(Position::TimestampMs(at)) => partition.find_time(Timestamp(at)).await?,
            Some(Position::Offset(offset)) => {
                let offset = Offset(offset);
                let end = partition.high_watermark();
                if offset < start || offset > end {
                    return Err(ReadError::OutOfRange { offset, start, end }.into());
                }
                offset
            }
        };
        let bytes_max = match request.max_bytes as usize {
            0 => limits.bytes_default,
            requested => requested.min(limits.bytes_max),
        };
        let wanted = (request.max_records > 0).then_some(request.max_records);
        let end = (!request.follow).then_some(end);
        let has_holes = request.holes;
        let mut cursor =
            PartitionReadCursor::new(partition, request.topic, next, client, pass, quotas, drain);
        cursor.isolation = isolation;
        Ok(Self {
            cursor,
            format,
            filter,
            accepts_holes: has_holes,
            end,
            remaining_records: wanted,
            remaining_count,
            bytes_max,
            topic_id,
            message_limit: message,
        })
    }

    /// Returns the next response, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<pb::FetchResponse>, Refusal> {
        while self.remaining_records != Some(0) {
            if self.end.is_some_and(|end| self.cursor.next >= end) {
                return Ok(None);
            }
            self.cursor.set_wait_reason(ReaderWait::Records);
            self.wait().await?;
            self.cursor.set_wait_reason(ReaderWait::Node);
            let memory = self.cursor.reserve_memory(self.bytes_max).await?;
            self.cursor.check()?;
            let read = match self.format {
                pb::FetchFormat::Records => {
                    self.read_records(memory.bytes_max).await.map(|read| (read, 0))
                }
                pb::FetchFormat::Batches => self.read_batches(memory.bytes_max).await,
            };
            if read.is_err() {
                // Check for deletion before looking at the result. Reading a deleted topic's files may fail, and that
                // must be reported as a deletion rather than as corruption.
                self.cursor.check_partition_exists()?;
            }
            let (mut response, in_batches) = read?;
            self.message_limit.fit(&mut response)?;
            if response.next_offset <= self.cursor.next.0 {
                tokio::time::sleep(EMPTY_READ_PAUSE).await;
                continue;
            }
            self.cursor.next = Offset(response.next_offset);
            if response.records.is_empty() && response.batches.is_empty() && !self.accepts_holes {
                // Reading through a long range of offsets without records never waits, so yield to the other tasks on
                // this thread.
                tokio::task::yield_now().await;
                continue;
            }
            self.cursor.charge_quota(response.encoded_len());
            let sent = in_batches + response.records.len() as u64;
            self.remaining_records =
                self.remaining_records.map(|wanted| wanted.saturating_sub(sent));
            self.cursor.set_wait_reason(ReaderWait::Client);
            return Ok(Some(response));
        }
        Ok(None)
    }

    /// Returns an empty response that reports the reader's position.
    pub fn empty_response(&self) -> pb::FetchResponse {
        pb::FetchResponse {
            base_offset: self.cursor.next.0,
            next_offset: self.cursor.next.0,
            high_watermark: self.cursor.end().0,
            topic_id: self.topic_id,
            remaining_count: self.remaining_count,
            ..Default::default()
        }
    }

    /// Converts the fetch into a stream of responses.
    pub fn into_stream(self) -> GrpcResponseStream<pb::FetchResponse> {
        Box::pin(futures_util::stream::try_unfold(self, |mut fetch| async move {
            Ok(fetch.next().await?.map(|response| (response, fetch)))
        }))
    }

    /// Waits until there is something that the client can read, and its quota allows it to continue.
    async fn wait(&mut self) -> Result<(), Refusal> {
        let cursor = &mut self.cursor;
        cursor.check_partition_exists()?;
        if cursor.drain.has_begun() && self.end.is_none() {
            return Err(Refusal::draining());
        }
        if cursor.end() > cursor.next {
            return cursor.wait_for_quota().await;
        }
        while !cursor.wait_for_record().await? {
            cursor.check()?;
        }
        Ok(())
    }

    async fn read_records(&self, bytes_max: usize) -> Result<pb::FetchResponse, Refusal> {
        let from = self.cursor.next;
        let end = self.end.unwrap_or(Offset(u64::MAX));
        let wanted = self.remaining_records.unwrap_or(u64::MAX).min(RESPONSE_RECORDS_MAX);
        let count =
            if self.filter.is_some() { RESPONSE_RECORDS_MAX } else { wanted }.min(end.0 - from.0);
        let mut page = self.cursor.partition.read_page(from, count as usize, bytes_max).await?;
        page.records.truncate(page.records.partition_point(|(offset, _)| *offset < end));
        if let Some(filter) = &self.filter {
            page.records.retain(|(_, record)| filter.accepts(record.key.as_deref()));
            page.next = page.records.get(wanted as usize).map_or(page.next, |(offset, _)| *offset);
            page.records.truncate(wanted as usize);
        }
        let mut response = self.empty_response();
        response.next_offset = page.next.min(end).0;
        if !self.accepts_holes
            && let Some((first, _)) = page.records.first()
        {
            response.base_offset = first.0;
        }
        let records = page.records.into_iter();
        response.records = records.map(|(at, record)| record_to_duramen(at, record)).collect();
        Ok(response)
    }

    /// Reads stored batches into a response. Also returns the number of records from the cursor onward, since the first
    /// batch may begin earlier. That count may be too low if a batch has gaps in its offsets.
    async fn read_batches(&self, bytes_max: usize) -> Result<(pb::FetchResponse, u64), Refusal> {
        let from = self.cursor.next;
        let bytes_max = bytes_max.min(self.message_limit.batches_bytes_max());
        let mut chunk =
            self.cursor.partition.read_isolated(from, bytes_max, self.cursor.isolation).await?;
        if chunk.base < from {
            chunk = without_deleted(chunk, self.cursor.partition.start_offset().min(from))?;
        }
        if !self.accepts_holes {
            chunk = before_hole(chunk, from)?;
        }
        if let Some(filter) = &self.filter {
            chunk = filter.apply(chunk)?;
            // A fetch with a key filter sends too little to be paused by flow control, so yield explicitly to the other
            // tasks on this thread.
            tokio::task::yield_now().await;
        }
        let base = chunk.base.min(from);
        let response = pb::FetchResponse {
            base_offset: base.0,
            next_offset: chunk.next.0,
            batches: chunk.batches,
            ..self.empty_response()
        };
        Ok((response, chunk.records.saturating_sub(from.0 - base.0)))
    }
}
