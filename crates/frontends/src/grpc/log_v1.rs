//! `log.v1`, the API of proglog, the final program of *Distributed Services with Go*. Its server is the reference
//! implementation, and its clients work unmodified.

use super::acks::{ProduceResponseStream, ProduceStreamProtocol};
use super::cursor::PartitionReadCursor;
use super::message_limit::ClientMessageSizeLimit;
use super::pauses::Lane;
use super::{ConnectedClient, GrpcResponseStream, GrpcResult, deadline, reply};
use crate::calls::RequestMetricsRecorder;
use duramen_api::partition::{Ack, Partition, PartitionApi, PendingAck, ProduceError, ReadError};
use duramen_api::readers::ReaderWait;
use duramen_client::wire::convert::{record_from_book, record_to_book};
use duramen_client::wire::pb::log::v1 as pb;
use duramen_cluster::peers::connection_pool::is_forwarded;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::route::{
    AppendPayload, PartitionRouter, RoutedAppendError, wait_for_recovery,
};
use duramen_cluster::view::{CATALOGUE_BEHIND, wait_briefly};
use duramen_metadata::access::{Action, Denied};
use duramen_model::{Clock, FIRST_TOPIC, Offset, Record};
use duramen_net::authenticator::{CachedPermissions, CallerAuthorizer};
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::response_memory::ResponseCharge;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};

/// The maximum number of records that a consume stream reads ahead.
const READ_AHEAD_RECORDS: usize = 1024;
/// The maximum total size of the records that a consume stream reads ahead, in bytes.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// Serves `log.v1.Log`. That API has a single log, which maps to partition 0 of the topic `log`.
pub struct LogV1Service {
    pub route: PartitionRouter,
    pub clock: Arc<dyn Clock>,
    pub outstanding_max: usize,
    /// The maximum time that a unary call waits for its result.
    pub wait_max: Duration,
    pub drain: GracefulShutdownSignal,
    pub calls: Arc<RequestMetricsRecorder>,
}

impl LogV1Service {
    async fn readable(&self, client: &CallerAuthorizer) -> Result<Partition, Status> {
        let partition = self.route.readable(FIRST_TOPIC, 0, client).map_err(Refusal::from)?;
        wait_for_recovery(&partition).await;
        partition.readable().map_err(status)?;
        partition.until_deferred_commits_arrive().await;
        Ok(partition)
    }
}

/// Proposes a record to the leader, on this node or another.
fn propose(
    route: &PartitionRouter,
    record: Record,
    is_forwarded: bool,
    permissions: &mut CachedPermissions,
) -> Result<PendingAck, Refusal> {
    let auth =
        permissions.check_for("", Action::Produce, FIRST_TOPIC).map_err(denial_to_rejection)?;
    let what = AppendPayload::Records(vec![record]);
    let forward_for = (!is_forwarded).then_some(&*auth);
    let appended = route.append(FIRST_TOPIC, None, 0, what, forward_for, permissions.client());
    appended.map_err(|error| match error {
        RoutedAppendError::Produce(error) => produce_rejection(error),
        other => other.into(),
    })
}

/// Converts an authorization denial to the form used by proglog, the reference server of `log.v1`. That server has a
/// single log, which it calls `*`.
fn denial_to_rejection(denied: Denied) -> Refusal {
    denied.of_the_book().into()
}

/// Converts a produce error for a `log.v1` client. `NotLeader` becomes the one error with which followers reject all
/// writes in proglog, the reference server of that API.
fn produce_rejection(error: ProduceError) -> Refusal {
    match error {
        ProduceError::NotLeader { .. } => Refusal::log_v1_not_leader(),
        other => other.into(),
    }
}

#[tonic::async_trait]
impl pb::log_server::Log for LogV1Service {
    async fn produce(
        &self,
        request: Request<pb::ProduceRequest>,
    ) -> GrpcResult<pb::ProduceResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let call = request.extensions().get().copied().unwrap_or_default();
        let is_forwarded = is_forwarded(request.metadata().as_ref());
        let mut permissions = CallerAuthorizer::of(request.extensions()).cached_permissions(false);
        let record = record_from_book(request.into_inner().record, self.clock.wall());
        let pending = {
            let _for_it = self.calls.enter(call);
            propose(&self.route, record, is_forwarded, &mut permissions)?
        };
        let ack = deadline::within(time, pending, || ProduceError::Deadline).await;
        let ack = ack.map_err(produce_rejection)?;
        Ok(Response::new(pb::ProduceResponse { offset: ack.base_offset.0 }))
    }

    async fn consume(
        &self,
        request: Request<pb::ConsumeRequest>,
    ) -> GrpcResult<pb::ConsumeResponse> {
        let auth = CallerAuthorizer::of(request.extensions());
        auth.check(Action::Consume, FIRST_TOPIC).map_err(denial_to_rejection)?;
        let partition = self.readable(&auth).await?;
        let message = ClientMessageSizeLimit::of(request.metadata())?;
        let offset = request.into_inner().offset;
        let read = partition.read_records(Offset(offset), 1, READ_AHEAD_BYTES).await;
        let Some((offset, record)) = read.map_err(status)?.into_iter().next() else {
            return Err(reply::log_v1_out_of_range(offset));
        };
        self.route.quotas.count_read(Some(&auth), FIRST_TOPIC, record.len_bytes());
        let response = response(offset, record);
        message.check(offset.0, &response)?;
        Ok(Response::new(response))
    }

    type ConsumeStreamStream = GrpcResponseStream<pb::ConsumeResponse>;

    async fn consume_stream(
        &self,
        request: Request<pb::ConsumeRequest>,
    ) -> GrpcResult<Self::ConsumeStreamStream> {
        let mut permissions = CallerAuthorizer::of(request.extensions()).cached_permissions(false);
        permissions.check(Action::Consume, FIRST_TOPIC).map_err(denial_to_rejection)?;
        let partition = self.readable(permissions.auth()).await?;
        let client = request.extensions().get::<ConnectedClient>().cloned();
        let message = ClientMessageSizeLimit::of(request.metadata())?;
        let next = Offset(request.into_inner().offset);
        let topic = FIRST_TOPIC.to_owned();
        let drain = self.drain.clone();
        let quotas = self.route.quotas.clone();
        let cursor =
            PartitionReadCursor::new(partition, topic, next, client, permissions, quotas, drain);
        let follower = LogV1TailReader {
            cursor,
            read_ahead: VecDeque::new(),
            read_ahead_charge: None,
            message_limit: message,
        };
        let records = futures_util::stream::try_unfold(follower, |mut follower| async move {
            let (offset, record) = follower.next().await?;
            let response = response(offset, record);
            follower.message_limit.check(offset.0, &response)?;
            Ok::<_, Status>(Some((response, follower)))
        });
        Ok(Response::new(Box::pin(records)))
    }

    type ProduceStreamStream = ProduceResponseStream<LogV1ProduceStream>;

    async fn produce_stream(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> GrpcResult<Self::ProduceStreamStream> {
        let route = self.route.clone();
        let clock = Arc::clone(&self.clock);
        let is_forwarded = is_forwarded(request.metadata().as_ref());
        let permissions = CallerAuthorizer::of(request.extensions()).cached_permissions(false);
        let dialect = LogV1ProduceStream { route, clock, is_forwarded, permissions };
        let acks = ProduceResponseStream::new(
            dialect,
            request,
            self.outstanding_max,
            &self.drain,
            &self.calls,
        );
        Ok(Response::new(acks))
    }

    async fn get_servers(
        &self,
        _request: Request<pb::GetServersRequest>,
    ) -> GrpcResult<pb::GetServersResponse> {
        let topics = &self.route.topics;
        if !wait_briefly(topics.wait_until(&|| !topics.nodes().is_empty())).await {
            return Err(Refusal::unavailable(CATALOGUE_BEHIND).into());
        }
        let leader = topics.topic(FIRST_TOPIC).and_then(|topic| topic.partitions.first()?.leader);
        let servers = topics.nodes_for_clients().into_iter().map(|node| pb::Server {
            is_leader: Some(node.id) == leader,
            id: node.name,
            rpc_addr: node.rpc_addr,
        });
        let servers = servers.collect();
        Ok(Response::new(pb::GetServersResponse { servers }))
    }
}

fn response(offset: Offset, record: Record) -> pb::ConsumeResponse {
    pb::ConsumeResponse { record: Some(record_to_book(offset, record)) }
}

fn status(error: ReadError) -> Status {
    match error {
        ReadError::OutOfRange { offset, .. } => reply::log_v1_out_of_range(offset.0),
        other => Refusal::from(other).into(),
    }
}

/// A `log.v1` produce stream, which ends at the first rejected request.
pub struct LogV1ProduceStream {
    route: PartitionRouter,
    clock: Arc<dyn Clock>,
    is_forwarded: bool,
    permissions: CachedPermissions,
}

impl ProduceStreamProtocol for LogV1ProduceStream {
    type Request = pb::ProduceRequest;
    type Response = pb::ProduceResponse;
    type Tag = ();

    fn tag(&self, _: &pb::ProduceRequest) {}

    fn lane(&self, _: &pb::ProduceRequest) -> Lane {
        Lane::Client(0)
    }

    fn propose(&mut self, request: pb::ProduceRequest) -> Result<PendingAck, Refusal> {
        let record = record_from_book(request.record, self.clock.wall());
        propose(&self.route, record, self.is_forwarded, &mut self.permissions)
    }

    fn to_rejection(&self, error: ProduceError) -> Refusal {
        produce_rejection(error)
    }

    fn build_response(
        &self,
        (): (),
        outcome: Result<Ack, Refusal>,
    ) -> Result<pb::ProduceResponse, Status> {
        Ok(pb::ProduceResponse { offset: outcome?.base_offset.0 })
    }
}

/// Reads records indefinitely from an offset onward. Like proglog's server, the reader waits if the offset is beyond
/// the log's end.
struct LogV1TailReader {
    cursor: PartitionReadCursor,
    read_ahead: VecDeque<(Offset, Record)>,
    read_ahead_charge: Option<ResponseCharge>,
    /// The largest message that the client accepts.
    message_limit: ClientMessageSizeLimit,
}

impl LogV1TailReader {
    async fn next(&mut self) -> Result<(Offset, Record), Status> {
        let cursor = &mut self.cursor;
        loop {
            cursor.check().map_err(denial_to_rejection)?;
            if let Some(found) = self.read_ahead.pop_front() {
                return Ok(found);
            }
            drop(self.read_ahead_charge.take());
            cursor.set_wait_reason(ReaderWait::Records);
            if !cursor.wait_for_record().await? {
                continue;
            }
            let next = cursor.next;
            let records_max = READ_AHEAD_RECORDS;
            let memory = cursor.reserve_memory(READ_AHEAD_BYTES).await?;
            let read = cursor.partition.read_page(next, records_max, memory.bytes_max);
            let page = read.await.map_err(status)?;
            self.read_ahead = page.records.into();
            cursor.next = page.next;
            let bytes: usize = self.read_ahead.iter().map(|(_, record)| record.len_bytes()).sum();
            self.read_ahead_charge = Some(cursor.responses.hold(bytes));
            cursor.charge_quota(bytes);
            if !self.read_ahead.is_empty() {
                cursor.set_wait_reason(ReaderWait::Client);
            } else if page.next > next {
                // Reading through a long range of offsets without records never waits, so yield to the other tasks on
                // this thread.
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(super::fetch::EMPTY_READ_PAUSE).await;
            }
        }
    }
}
