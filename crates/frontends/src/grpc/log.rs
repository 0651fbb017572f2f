//! The `duramen.v1.Log` service, with batches, keys, headers and flow-controlled streams.

use super::acks::{PrepareFuture, ProduceResponseStream, ProduceStreamProtocol};
use super::fetch::{FetchLimits, FetchPermissionsAndLimits, GrpcFetchState};
use super::message_limit::ClientMessageSizeLimit;
use super::pauses::Lane;
use super::{
    ConnectedClient, GrpcClusterDeps, GrpcResponseStream, GrpcResult, deadline, unbuffered,
};
use crate::calls::RequestMetricsRecorder;
use duramen_api::confirm::catch_up_if_unknown;
use duramen_api::current_topic::partition_by_id;
use duramen_api::partition::{
    Ack, Isolation, Partition, PartitionApi, PartitionStatus, PendingAck, ProduceError,
    ReplicaProgress,
};
use duramen_api::readiness::NodeInfo;
use duramen_api::tiering::TieringStatus;
use duramen_api::topics::ClusterTopology;
use duramen_client::wire::convert::{AUDIT_KEY, record_from_duramen};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::is_forwarded;
use duramen_cluster::refusal::{self, Refusal};
use duramen_cluster::route::{AppendPayload, PartitionRouter};
use duramen_cluster::view::{CATALOGUE_BEHIND, health, wait_briefly};
use duramen_metadata::access::{Action, Denied};
use duramen_model::{Clock, DetailedReason, partition_of_key};
use duramen_net::authenticator::{CachedPermissions, CallerAuthorizer};
use duramen_net::drain::GracefulShutdownSignal;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};

/// Serves `duramen.v1.Log`.
pub struct DuramenLogService {
    pub proposer: GrpcProduceHandler,
    pub node: Arc<NodeInfo>,
    /// The node's cluster components, or `None` if it has no cluster.
    pub cluster: Option<GrpcClusterDeps>,
    pub outstanding_max: usize,
    pub fetch_limits: FetchLimits,
    /// The maximum time that a unary call waits for its result.
    pub wait_max: Duration,
    pub drain: GracefulShutdownSignal,
    pub calls: Arc<RequestMetricsRecorder>,
}

impl DuramenLogService {
    async fn fetch_from(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<GrpcFetchState, Refusal> {
        let client = request.extensions().get::<ConnectedClient>().cloned();
        let mut permissions = CallerAuthorizer::of(request.extensions()).cached_permissions(false);
        let message = ClientMessageSizeLimit::of(request.metadata())?;
        let request = request.into_inner();
        permissions.check(Action::Consume, &request.topic)?;
        let route = &self.proposer.route;
        let partition = match pb::Consistency::try_from(request.consistency) {
            Ok(pb::Consistency::Committed) => {
                catch_up_if_unknown(&route.topics, &request.topic, request.partition).await?;
                route.readable(&request.topic, request.partition, permissions.auth())?
            }
            Ok(pb::Consistency::Linearizable) => {
                let time = self.wait_max;
                let isolation =
                    if request.uncommitted { Isolation::Everything } else { Isolation::Committed };
                route
                    .linearizable(
                        &request.topic,
                        request.partition,
                        permissions.auth(),
                        time,
                        isolation,
                    )
                    .await?
            }
            Err(_) => {
                let message = format!("consistency {} is unknown", request.consistency);
                return Err(Refusal::invalid(message));
            }
        };
        let topic_id = route.topics.topic_id(&request.topic, request.partition);
        let is_same = request.topic_id == topic_id || request.topic_id == 0 || topic_id == 0;
        if !is_same {
            let message = format!(
                "the topic {:?} that was read before was deleted, and another one has its name now",
                request.topic
            );
            return Err(
                Refusal::not_found(message).with_detailed_reason(DetailedReason::TopicDeleted)
            );
        }
        let drain = self.drain.clone();
        let quotas = route.quotas.clone();
        let context = FetchPermissionsAndLimits {
            client,
            permissions,
            quotas,
            topic_id,
            message_limit: message,
        };
        GrpcFetchState::begin(partition, request, self.fetch_limits.clone(), drain, context).await
    }
}

#[tonic::async_trait]
impl pb::log_server::Log for DuramenLogService {
    type ProduceStream = ProduceResponseStream<GrpcProduceHandler>;

    async fn produce(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> GrpcResult<Self::ProduceStream> {
        let client = request.extensions().get::<ConnectedClient>().cloned();
        let is_forwarded = is_forwarded(request.metadata().as_ref());
        let permissions =
            Some(CallerAuthorizer::of(request.extensions()).cached_permissions(is_forwarded));
        let is_audited = request.metadata().contains_key(AUDIT_KEY);
        let dialect = GrpcProduceHandler {
            client,
            is_forwarded,
            is_audited,
            permissions,
            route: self.proposer.route.for_new_stream(),
            ..self.proposer.clone()
        };
        let acks = ProduceResponseStream::new(
            dialect,
            request,
            self.outstanding_max,
            &self.drain,
            &self.calls,
        );
        Ok(Response::new(acks))
    }

    async fn produce_once(
        &self,
        request: Request<pb::ProduceRequest>,
    ) -> GrpcResult<pb::ProduceResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let call = request.extensions().get().copied().unwrap_or_default();
        let is_forwarded = is_forwarded(request.metadata().as_ref());
        let mut permissions =
            CallerAuthorizer::of(request.extensions()).cached_permissions(is_forwarded);
        let is_audited = request.metadata().contains_key(AUDIT_KEY);
        let request = request.into_inner();
        let correlation_id = request.correlation_id;
        if let Some(learning) = self.proposer.catalogue_catch_up(&request, &permissions) {
            learning.await?;
        }
        let proposed = {
            let _for_it = self.calls.enter(call);
            self.proposer.try_propose(request, is_forwarded, is_audited, &mut permissions)?
        };
        let ack = deadline::within(time, proposed, || ProduceError::Deadline).await;
        let ack = ack.map_err(|error| Refusal::from(self.proposer.route.with_address(error)))?;
        Ok(Response::new(response(correlation_id, ack)))
    }

    type FetchStream = GrpcResponseStream<pb::FetchResponse>;

    async fn fetch(&self, request: Request<pb::FetchRequest>) -> GrpcResult<Self::FetchStream> {
        Ok(unbuffered::response(self.fetch_from(request).await?.into_stream()))
    }

    async fn fetch_once(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> GrpcResult<pb::FetchResponse> {
        let time = deadline::at_most(self.wait_max, request.metadata());
        let mut fetch = self.fetch_from(request).await?;
        let found = deadline::within(time, fetch.next(), Refusal::read_deadline).await?;
        Ok(Response::new(found.unwrap_or_else(|| fetch.empty_response())))
    }

    async fn describe(
        &self,
        request: Request<pb::DescribeRequest>,
    ) -> GrpcResult<pb::DescribeResponse> {
        let auth = CallerAuthorizer::of(request.extensions());
        let topic = request.into_inner().topic;
        auth.check(Action::Describe, &topic).map_err(Refusal::from)?;
        let topics = &self.proposer.route.topics;
        catch_up_if_unknown(topics, &topic, 0).await.map_err(Refusal::from)?;
        let here = topics.local_partitions(&topic).map_err(Refusal::from)?;
        let partitions = here.into_iter().map(|(id, status)| {
            let leader = topics.leader(&topic, id).map(refusal::to_pb);
            let compaction =
                topics.compaction(&topic, id).map(duramen_cluster::storage::compaction::to_pb);
            let described = pb::Partition { compaction, ..partition(id, status, leader) };
            match topics.partition(&topic, id) {
                Ok(duramen_api::topics::LocalOrRemotePartition::Here(here)) => {
                    let tiering = here.tiering().map(tiering);
                    pb::Partition { tiering, ..with_transactions(described, &here) }
                }
                _ => described,
            }
        });
        Ok(Response::new(pb::DescribeResponse {
            partitions: partitions.collect(),
            topic,
            node_id: self.node.node_id.clone(),
            node_name: self.node.name.clone(),
            version: self.node.version.clone(),
        }))
    }

    async fn metadata(
        &self,
        request: Request<pb::MetadataRequest>,
    ) -> GrpcResult<pb::MetadataResponse> {
        let auth = CallerAuthorizer::of(request.extensions());
        let pb::MetadataRequest { topics: names, probe, nodes_only } = request.into_inner();
        let wants_topics = !probe && !nodes_only;
        let requested_topics: BTreeSet<_> = names.into_iter().filter(|_| wants_topics).collect();
        let topics = &self.proposer.route.topics;
        // Respond even if the catalogue is still stale after this wait, because clients can read committed records
        // while the cluster has no majority.
        let mut is_current = wait_briefly(topics.wait_until(&|| topics.is_current())).await;
        let may_use =
            |name: &str| CallerAuthorizer::TOPIC_ACTIONS.iter().any(|it| auth.may(*it, name));
        if let Some(name) =
            requested_topics.iter().find(|name| topics.may_be_stale_for(name, 0) && may_use(name))
        {
            is_current = catch_up_if_unknown(topics, name, 0).await.is_ok();
        }
        let wants_all = wants_topics && requested_topics.is_empty();
        let mut view =
            if wants_all { topics.cluster() } else { topics.cluster_with(&requested_topics) };
        let all = std::mem::take(&mut view.topics);
        let visible = auth
            .filter_permitted(&CallerAuthorizer::TOPIC_ACTIONS, all, |topic| topic.name.as_str());
        view.topics = visible.map_err(Refusal::from)?;
        if !is_current && (view.nodes.is_empty() || view.topics.len() < requested_topics.len()) {
            return Err(Refusal::unavailable(CATALOGUE_BEHIND).into());
        }
        let mut fitness = None;
        if probe && let Some(cluster) = &self.cluster {
            auth.check_policy_known().map_err(Refusal::from)?;
            fitness = Some(health::check_fitness(&cluster.view, &*cluster.health).await);
        }
        let node = self.cluster.as_ref().and_then(|cluster| cluster.view.control.node());
        Ok(Response::new(pb::MetadataResponse {
            incomplete: !is_current,
            node: node.map_or(0, |node| node.0),
            fitness,
            access_control: Some(auth.is_access_control_on()),
            ..metadata(view)
        }))
    }
}

fn partition(id: u32, status: PartitionStatus, leader: Option<pb::Leader>) -> pb::Partition {
    pb::Partition {
        id,
        source_end: status.source_end.map(|end| end.0),
        compaction: None,
        tiering: None,
        stable_offset: None,
        oldest_transaction: None,
        state: status.state.name().into(),
        reason: status.reason,
        start_offset: status.start.0,
        high_watermark: status.high_watermark.0,
        size_bytes: status.size_bytes,
        segments: status.segments,
        term: status.term.0,
        durability: pb::Durability::from(status.durability) as i32,
        flushes: status.flushes,
        refused: status.refused,
        restarts: status.restarts,
        role: status.role.name().into(),
        leader,
        replicas: status.replicas.into_iter().map(progress).collect(),
    }
}

fn tiering(status: TieringStatus) -> pb::Tiering {
    pb::Tiering {
        state: status.state.code().into(),
        reason: status.reason,
        start_known: status.is_start_known,
        local_start: status.local_start.0,
        stored_end: status.stored_end.0,
        stored_bytes: status.stored_bytes,
        pending_bytes: status.pending_bytes,
    }
}

fn with_transactions(described: pb::Partition, replica: &Partition) -> pb::Partition {
    let stable_offset = Some(replica.stable_offset().0.min(described.high_watermark));
    let oldest_transaction =
        replica.transactions_to_report().first().map(|open| pb::OldestTransaction {
            producer_id: open.producer_id,
            producer_epoch: open.epoch.into(),
            first_offset: open.first_offset.0,
            since_ms: open.since.0,
        });
    pb::Partition { stable_offset, oldest_transaction, ..described }
}

fn progress(of: ReplicaProgress) -> pb::ReplicaProgress {
    pb::ReplicaProgress {
        node: of.replica.node().0,
        incarnation: of.replica.incarnation(),
        role: if of.is_learner { "learner" } else { "voter" }.into(),
        matched: of.matched.0,
        lag: of.lag,
        active: of.is_active,
    }
}

/// Builds a response with the nodes, and the leaders and replicas of the topics in `requested_topics`. An empty `requested_topics` means all
/// topics.
fn metadata(view: ClusterTopology) -> pb::MetadataResponse {
    let ClusterTopology { cluster_id, nodes, topics, controller_leader } = view;
    let nodes = nodes.into_iter().map(|node| pb::MetadataNode {
        id: node.id.0,
        name: node.name,
        rpc_addr: node.rpc_addr,
    });
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|known| pb::MetadataPartition {
            partition: known.partition,
            leader: known.leader.map_or(0, |node| node.0),
            term: known.term.0,
            replicas: known.replicas.into_iter().map(|node| node.0).collect(),
        });
        pb::MetadataTopic { name: topic.name, id: topic.id, partitions: partitions.collect() }
    });
    pb::MetadataResponse {
        cluster_id,
        nodes: nodes.collect(),
        topics: topics.collect(),
        controller_leader: controller_leader.map_or(0, |node| node.0),
        ..pb::MetadataResponse::default()
    }
}

/// Converts a gRPC produce request into a proposal to append records, and the proposal's outcome into a response.
#[derive(Clone)]
pub struct GrpcProduceHandler {
    pub route: PartitionRouter,
    pub clock: Arc<dyn Clock>,
    /// The stream's client, used to log its invalid requests. The dispatcher cannot log them, because a rejected
    /// request does not affect the stream's gRPC status.
    pub client: Option<ConnectedClient>,
    /// Whether another node forwarded the stream's requests.
    pub is_forwarded: bool,
    /// Whether the client requested an audit log entry for each request.
    pub is_audited: bool,
    /// The cached permissions of the client of a streaming call, or `None` if the request is not part of a stream.
    pub permissions: Option<CachedPermissions>,
}

impl GrpcProduceHandler {
    /// Returns a future that waits for this node's catalogue to catch up, if the requested partition may be missing
    /// from it. Unauthorized clients never wait, so that they cannot infer from the delay whether a topic exists.
    fn catalogue_catch_up(
        &self,
        request: &pb::ProduceRequest,
        permissions: &CachedPermissions,
    ) -> Option<PrepareFuture> {
        let topics = &self.route.topics;
        let topic = &request.topic;
        let partition = request.partition();
        if !topics.may_be_stale_for(topic, partition)
            || !permissions.auth().may(Action::Produce, topic)
        {
            return None;
        }
        let topics = topics.clone();
        let topic = topic.clone();
        Some(Box::pin(async move { Ok(catch_up_if_unknown(&topics, &topic, partition).await?) }))
    }

    fn check_keys_belong_to_first_partition(
        &self,
        request: &pb::ProduceRequest,
    ) -> Result<(), Refusal> {
        let mut keys = request.records.iter().filter_map(|record| record.key.as_deref()).peekable();
        if keys.peek().is_none() {
            return Ok(());
        }
        let count = self.route.partition_count(&request.topic);
        match keys.map(|key| partition_of_key(key, count)).find(|partition| *partition != 0) {
            None => Ok(()),
            Some(partition) => Err(Refusal::invalid(format!(
                "the request names no partition, and one of its keys belongs to partition \
                 {partition} of {count}: set `partition`, with stubs from the current log.proto"
            ))),
        }
    }

    fn try_propose(
        &self,
        request: pb::ProduceRequest,
        is_forwarded: bool,
        is_audited: bool,
        permissions: &mut CachedPermissions,
    ) -> Result<PendingAck, Refusal> {
        let auth = permissions.check_for(&request.on_behalf_of, Action::Produce, &request.topic)?;
        // A node of 0.5.0 leaves out partition 0 when it forwards a request.
        if request.partition.is_none() && !is_forwarded {
            self.check_keys_belong_to_first_partition(&request)?;
        }
        let partition = request.partition();
        let topic = request.topic;
        let topic_id = (request.topic_id != 0).then_some(request.topic_id);
        if let Some(id) = topic_id {
            partition_by_id(&self.route.topics, &topic, id, partition)?;
        }
        let what = match (request.records.is_empty(), request.batch.is_empty()) {
            (false, true) => {
                let arrival = self.clock.wall();
                let records = request.records.into_iter();
                let records = records.map(|record| record_from_duramen(record, arrival)).collect();
                AppendPayload::Records(records)
            }
            (true, false) => AppendPayload::Batches(request.batch),
            (true, true) => {
                let message = "the request holds no records: set either records or batch";
                return Err(Refusal::invalid(message));
            }
            (false, false) => {
                let message = "the request sets both records and batch: set only one of them";
                return Err(Refusal::invalid(message));
            }
        };
        let may_forward = !is_forwarded && !request.no_forward;
        let forward_for = may_forward.then_some(&*auth);
        let client = permissions.client();
        let pending = self.route.append(&topic, topic_id, partition, what, forward_for, client)?;
        if is_audited {
            permissions
                .auth()
                .audit_client_change(format!("append to the topic {topic}"), "requested".into());
        }
        Ok(pending)
    }
}

impl ProduceStreamProtocol for GrpcProduceHandler {
    type Request = pb::ProduceRequest;
    type Response = pb::ProduceResponse;
    /// The correlation id.
    type Tag = u64;

    fn tag(&self, request: &pb::ProduceRequest) -> u64 {
        request.correlation_id
    }

    fn lane(&self, request: &pb::ProduceRequest) -> Lane {
        // A simple, non-cryptographic hash (FNV-1a) suffices, because topic names are short and a client gains nothing
        // from causing a collision.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let hash = request.topic.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
        let key = request.partition().to_be_bytes().into_iter().fold(hash, mix);
        match (self.is_forwarded, request.client_stream) {
            (false, _) => Lane::Client(key),
            (true, 0) => Lane::ForwardedCalls(key),
            (true, stream) => {
                Lane::ForwardedStream(stream.to_be_bytes().into_iter().fold(key, mix))
            }
        }
    }

    fn prepare(&self, request: &pb::ProduceRequest) -> Option<PrepareFuture> {
        self.catalogue_catch_up(request, self.permissions.as_ref()?)
    }

    fn propose(&mut self, request: pb::ProduceRequest) -> Result<PendingAck, Refusal> {
        // `permissions` is always set for a stream. Should it ever be missing, fail closed and deny the request.
        let Some(mut permissions) = self.permissions.take() else {
            return Err(Denied::nobody().into());
        };
        let proposed =
            self.try_propose(request, self.is_forwarded, self.is_audited, &mut permissions);
        self.permissions = Some(permissions);
        proposed
    }

    fn to_rejection(&self, error: ProduceError) -> Refusal {
        self.route.with_address(error).into()
    }

    /// Builds the response to a produce request. A rejection is sent as an ordinary response instead of a gRPC error,
    /// so that the stream stays open.
    fn build_response(
        &self,
        correlation_id: u64,
        outcome: Result<Ack, Refusal>,
    ) -> Result<pb::ProduceResponse, Status> {
        Ok(match outcome {
            Ok(ack) => response(correlation_id, ack),
            Err(refusal) => {
                if let (Some(client), Some(mistake)) =
                    (&self.client, refusal.invalid_request_message())
                {
                    client.invalid_requests.note(client.peer, mistake);
                }
                let error = Some(refusal.into_pb());
                pb::ProduceResponse { correlation_id, error, ..Default::default() }
            }
        })
    }
}

fn response(correlation_id: u64, ack: Ack) -> pb::ProduceResponse {
    pb::ProduceResponse {
        correlation_id,
        base_offset: ack.base_offset.0,
        record_count: ack.records,
        timestamp_ms: ack.timestamp.0,
        durability: pb::Durability::from(ack.durability) as i32,
        error: None,
    }
}
