// Fake nodes whose behaviour a test scripts. Each runs its server on its own thread, so that stopping a node breaks its
// connections.

use super::super::stamp::tests::stamped;
use super::*;
use crate::cluster::stamp::sequences;
use bytes::Bytes;
use pb::admin_server::{Admin as AdminService, AdminServer};
use pb::log_server::{Log, LogServer};
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use tokio::sync::oneshot;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_types::{ErrorDetails, StatusExt};

type ScriptedResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The fault to inject into the next append that a leader receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendFault {
    /// No fault.
    None,
    /// The given node becomes the leader just before this append is handled.
    Lead(u32),
    /// The batch is stored, and the stream ends without a response.
    StoreAndEnd,
    /// The batch is stored, and no response is ever sent.
    StoreAndHang,
    /// The batch is refused with a retry delay.
    Later,
    /// The batch is refused permanently.
    Invalid,
}

#[derive(Default)]
pub struct ScriptedClusterState {
    pub leader: u32,
    pub term: u64,
    pub faults: VecDeque<AppendFault>,
    /// The simulated election in progress, if any. The first value is how many more requests are refused for lack of a
    /// leader, and the second is the node that then becomes the leader.
    pub election: Option<(u32, u32)>,
    /// The batches that the scripted cluster has stored, each with its base offset.
    pub stored: Vec<(Bytes, u64)>,
    /// For each producer id, the next expected sequence number and the offset stored for each earlier sequence number.
    producers: BTreeMap<i64, (i32, BTreeMap<i32, u64>)>,
    pub duplicates: u32,
    /// The ids of the nodes to which the client has opened a produce stream.
    pub produce_stream_nodes: Vec<u32>,
    /// A client's clock, and how far it advances while each produce stream opens.
    pub stream_opening_time: Option<(Arc<ManualClock>, Duration)>,
    /// The number of batches that a node sends to a reader before the stream fails.
    pub cut_reads_after: Option<usize>,
    /// The number of upcoming reads that will be rejected with a retry delay.
    pub busy_reads: u32,
    /// The node and start offset of each read request.
    pub reads: Vec<(u32, u64)>,
    /// The node of each request that resolves a position.
    pub lookups: Vec<u32>,
    pub rejects_linearizable_reads: bool,
    /// Whether the node that all name as the leader lags too.
    pub is_leader_deposed: bool,
    /// The number of batches by which a follower lags behind.
    pub lag: usize,
    /// A follower that does not lag.
    pub current_follower: Option<u32>,
    /// The topic id, which is 0 unless a test sets it.
    pub topic_id: u32,
    /// Whether the topic has been deleted.
    pub is_deleted: bool,
    /// Notifying this ends the stream of every reader that is waiting at the log end, with a retriable error.
    pub stopping: Arc<tokio::sync::Notify>,
    /// The number of times that a new topic will still be described as having no leader.
    pub polls_until_leader: u32,
    /// The addresses that the nodes advertise.
    pub addresses: Vec<String>,
    /// Bound sockets that prevent other tests from taking the port of a stopped node.
    ports: Vec<tokio::net::TcpSocket>,
}

/// The stop signal and the thread of a running node.
type ScriptedNodeHandle = (oneshot::Sender<()>, std::thread::JoinHandle<()>);

#[derive(Clone)]
pub struct ScriptedCluster {
    pub state: Arc<Mutex<ScriptedClusterState>>,
    stops: Arc<Mutex<BTreeMap<u32, ScriptedNodeHandle>>>,
}

impl ScriptedCluster {
    pub fn start(nodes: u32) -> Self {
        let world = Self { state: Arc::default(), stops: Arc::default() };
        world.lock().term = 1;
        for node in 1..=nodes {
            let (socket, address) = crate::tests::reserved_port();
            world.lock().ports.push(socket);
            world.lock().addresses.push(address);
            world.restart(node);
        }
        world
    }

    pub fn lock(&self) -> MutexGuard<'_, ScriptedClusterState> {
        self.state.lock()
    }

    pub fn lead(&self, node: u32) {
        let mut state = self.lock();
        state.leader = node;
        state.term += 1;
    }

    pub fn faults(&self, faults: &[AppendFault]) {
        self.lock().faults.extend(faults);
    }

    pub fn address(&self, node: u32) -> String {
        self.lock().addresses[node as usize - 1].clone()
    }

    pub async fn client(&self, seeds: &[u32]) -> ClusterClient {
        let seeds: Vec<String> = seeds.iter().map(|node| self.address(*node)).collect();
        ClusterClient::connect(&seeds, ClusterOptions::default(), None).await.unwrap()
    }

    /// Stops a node, which breaks its connections.
    pub fn stop(&self, node: u32) {
        let (stop, thread) = self.stops.lock().remove(&node).unwrap();
        stop.send(()).unwrap();
        thread.join().unwrap();
    }

    pub fn restart(&self, node: u32) {
        self.run(node, std::net::TcpListener::bind(self.address(node)).unwrap());
    }

    fn run(&self, node: u32, listener: std::net::TcpListener) {
        listener.set_nonblocking(true).unwrap();
        let (stop, stopped) = oneshot::channel();
        let served = ScriptedClusterNode { node, world: self.clone() };
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.unwrap();
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                let server = tonic::transport::Server::builder()
                    .add_service(LogServer::new(served.clone()))
                    .add_service(AdminServer::new(served))
                    .serve_with_incoming(TcpListenerStream::new(listener));
                tokio::select! {
                    ended = server => panic!("the server ended: {ended:?}"),
                    _ = stopped => {}
                }
            });
        });
        self.stops.lock().insert(node, (stop, thread));
    }
}

impl ScriptedClusterState {
    /// Returns the batches that a node has, and their end offset.
    fn log_at(&self, node: u32) -> (&[(Bytes, u64)], u64) {
        let is_current =
            self.leader == node && !self.is_leader_deposed || self.current_follower == Some(node);
        let count = self.stored.len() - if is_current { 0 } else { self.lag };
        (&self.stored[..count], self.stored.get(count).map_or(self.end(), |(_, base)| *base))
    }

    fn leader(&self) -> Option<pb::Leader> {
        let rpc_addr = self.addresses.get((self.leader as usize).checked_sub(1)?)?.clone();
        Some(pb::Leader { node: self.leader, rpc_addr, term: self.term })
    }

    /// Stores a batch unless it is a duplicate, and returns its offset.
    fn store(&mut self, batch: Bytes) -> Result<u64, &'static str> {
        let records = sequences(&batch).unwrap();
        let end = self.end();
        let (producer, sequence) = stamped(&batch);
        if producer >= 0 {
            if sequence != 0 && !self.producers.contains_key(&producer) {
                return Err("unknown producer");
            }
            let (due, offsets) = self.producers.entry(producer).or_default();
            if let Some(offset) = offsets.get(&sequence) {
                self.duplicates += 1;
                return Ok(*offset);
            }
            if sequence != *due {
                return Err("out of order");
            }
            *due += records as i32;
            offsets.insert(sequence, end);
        }
        self.stored.push((batch, end));
        Ok(end)
    }

    fn check_topic(&self, request: &pb::FetchRequest) -> Result<(), Status> {
        let is_another = ![0, self.topic_id].contains(&request.topic_id);
        if self.is_deleted || is_another { Err(Status::not_found("deleted")) } else { Ok(()) }
    }

    pub fn forget_producers(&mut self) {
        self.producers.clear();
    }

    pub fn end(&self) -> u64 {
        self.stored.last().map_or(0, |(batch, base)| base + u64::from(sequences(batch).unwrap()))
    }

    /// Returns the text that follows the header of each stored batch.
    pub fn bodies(&self) -> Vec<String> {
        let body = |batch: &Bytes| String::from_utf8(batch[61..].to_vec()).unwrap();
        self.stored.iter().map(|(batch, _)| body(batch)).collect()
    }
}

#[derive(Clone)]
struct ScriptedClusterNode {
    node: u32,
    world: ScriptedCluster,
}

enum ScriptedProduceAction {
    Answer(pb::ProduceResponse),
    End,
    Hang,
}

impl ScriptedClusterNode {
    fn append(&self, request: &pb::ProduceRequest) -> ScriptedProduceAction {
        let mut state = self.world.lock();
        let refused = |code: Code, message: &str, retry_after_ms, leader| {
            let message = message.to_owned();
            let definite = true;
            let code = code.into();
            let error = Some(pb::Error {
                code,
                message,
                retry_after_ms,
                definite,
                leader,
                ..Default::default()
            });
            let correlation_id = request.correlation_id;
            ScriptedProduceAction::Answer(pb::ProduceResponse {
                correlation_id,
                error,
                ..Default::default()
            })
        };
        if let Some((left, elected)) = state.election {
            if left > 0 {
                state.election = Some((left - 1, elected));
                return refused(Code::Unavailable, "nobody leads", 5, None);
            }
            state.election = None;
            state.leader = elected;
            state.term += 1;
        }
        let leads = state.leader == self.node;
        let fault = if leads { state.faults.pop_front() } else { None };
        if let Some(AppendFault::Lead(node)) = fault {
            state.leader = node;
            state.term += 1;
        }
        if state.leader == 0 {
            return refused(Code::Unavailable, "nobody leads", 5, None);
        }
        if state.leader != self.node && request.no_forward {
            return refused(Code::FailedPrecondition, "not the leader", 0, state.leader());
        }
        match fault {
            Some(AppendFault::Later) => return refused(Code::ResourceExhausted, "full", 5, None),
            Some(AppendFault::Invalid) => return refused(Code::InvalidArgument, "bad", 0, None),
            _ => {}
        }
        let base_offset = match state.store(request.batch.clone()) {
            Ok(offset) => offset,
            Err(reason) => return refused(Code::FailedPrecondition, reason, 0, None),
        };
        match fault {
            Some(AppendFault::StoreAndEnd) => ScriptedProduceAction::End,
            Some(AppendFault::StoreAndHang) => ScriptedProduceAction::Hang,
            _ => ScriptedProduceAction::Answer(pb::ProduceResponse {
                correlation_id: request.correlation_id,
                base_offset,
                record_count: sequences(&request.batch).unwrap(),
                durability: pb::Durability::Fsync.into(),
                ..Default::default()
            }),
        }
    }
}

#[tonic::async_trait]
impl Log for ScriptedClusterNode {
    type ProduceStream = ScriptedResponseStream<pb::ProduceResponse>;
    type FetchStream = ScriptedResponseStream<pb::FetchResponse>;

    #[allow(clippy::disallowed_methods, reason = "a task of a test")]
    async fn produce(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        self.world.lock().produce_stream_nodes.push(self.node);
        if let Some((clock, time)) = &self.world.lock().stream_opening_time {
            clock.advance(*time);
        }
        let node = self.clone();
        let (responses, result) = tokio::sync::mpsc::channel(100);
        let mut requests = request.into_inner();
        tokio::spawn(async move {
            while let Some(Ok(request)) = requests.next().await {
                match node.append(&request) {
                    ScriptedProduceAction::Answer(response) => {
                        responses.send(Ok(response)).await.unwrap_or(())
                    }
                    ScriptedProduceAction::End => return,
                    ScriptedProduceAction::Hang => std::future::pending().await,
                }
            }
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(result))))
    }

    async fn produce_once(
        &self,
        _: Request<pb::ProduceRequest>,
    ) -> Result<Response<pb::ProduceResponse>, Status> {
        Err(Status::unimplemented("not part of the script"))
    }

    async fn fetch(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let mut state = self.world.lock();
        let request = request.into_inner();
        state.check_topic(&request)?;
        if let Some(left) = state.busy_reads.checked_sub(1) {
            state.busy_reads = left;
            let details = ErrorDetails::with_retry_info(Some(Duration::from_millis(5)));
            return Err(Status::with_error_details(Code::ResourceExhausted, "quota", details));
        }
        let from = match request.position {
            Some(pb::fetch_request::Position::Offset(offset)) => offset,
            Some(pb::fetch_request::Position::End(_)) => state.end(),
            _ => 0,
        };
        state.reads.push((self.node, from));
        let (visible, end) = state.log_at(self.node);
        if from > end {
            return Err(Status::out_of_range("beyond the end"));
        }
        let mut chunks: Vec<Result<pb::FetchResponse, Status>> = Vec::new();
        for (batch, base) in visible {
            let next = base + u64::from(sequences(batch).unwrap());
            if next > from {
                chunks.push(Ok(pb::FetchResponse {
                    base_offset: *base,
                    next_offset: next,
                    high_watermark: end,
                    batches: batch.clone(),
                    topic_id: state.topic_id,
                    ..Default::default()
                }));
            }
        }
        if let Some(count) = state.cut_reads_after.take() {
            chunks.truncate(count);
            chunks.push(Err(Status::unavailable("stopping")));
        }
        let chunks = tokio_stream::iter(chunks);
        if !request.follow {
            return Ok(Response::new(Box::pin(chunks)));
        }
        let world = self.world.clone();
        let stopping = Arc::clone(&state.stopping);
        let waits = futures_util::stream::once(async move {
            stopping.notified().await;
            world.lock().check_topic(&pb::FetchRequest::default())?;
            Err(Status::unavailable("the node is stopping"))
        });
        Ok(Response::new(Box::pin(chunks.chain(waits))))
    }

    /// Resolves the request's position, such as the end of the log, to an offset. The response contains no records.
    async fn fetch_once(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<Response<pb::FetchResponse>, Status> {
        let mut state = self.world.lock();
        let request = request.into_inner();
        state.check_topic(&request)?;
        state.lookups.push(self.node);
        if state.rejects_linearizable_reads
            && request.consistency() == pb::Consistency::Linearizable
        {
            return Err(Status::unavailable("a transaction is open"));
        }
        let high_watermark = state.log_at(self.node).1;
        let base_offset = match request.position {
            Some(pb::fetch_request::Position::Start(_)) => 0,
            Some(pb::fetch_request::Position::End(_)) => high_watermark,
            Some(pb::fetch_request::Position::BeforeEnd(count)) => high_watermark - count,
            // A record's timestamp is its offset.
            Some(pb::fetch_request::Position::TimestampMs(at)) => high_watermark.min(at as u64),
            other => return Err(Status::unimplemented(format!("{other:?} is not in the script"))),
        };
        let topic_id = state.topic_id;
        let response =
            pb::FetchResponse { base_offset, high_watermark, topic_id, ..Default::default() };
        Ok(Response::new(response))
    }

    async fn describe(
        &self,
        request: Request<pb::DescribeRequest>,
    ) -> Result<Response<pb::DescribeResponse>, Status> {
        let role = if self.world.lock().leader == self.node { "leader" } else { "follower" };
        let partition = pb::Partition { role: role.into(), ..Default::default() };
        Ok(Response::new(pb::DescribeResponse {
            topic: request.into_inner().topic,
            partitions: vec![partition],
            node_id: self.node.to_string(),
            ..Default::default()
        }))
    }

    async fn metadata(
        &self,
        _: Request<pb::MetadataRequest>,
    ) -> Result<Response<pb::MetadataResponse>, Status> {
        let state = self.world.lock();
        let nodes = state.addresses.iter().zip(1..).map(|(address, id)| pb::MetadataNode {
            id,
            rpc_addr: address.clone(),
            ..Default::default()
        });
        let nodes: Vec<_> = nodes.collect();
        let replicas = nodes.iter().map(|node| node.id).collect();
        let leader = state.leader;
        let term = state.term;
        let partitions = vec![pb::MetadataPartition { partition: 0, leader, term, replicas }];
        let topics = vec![pb::MetadataTopic { name: "log".into(), id: 1, partitions }];
        Ok(Response::new(pb::MetadataResponse { nodes, topics, ..Default::default() }))
    }
}

/// Returns the description of a topic that has one partition with the given leader.
fn described(name: String, leader: u32) -> pb::TopicDescription {
    let partitions = vec![pb::PartitionPlacement { leader, ..Default::default() }];
    pb::TopicDescription { name, partitions, ..Default::default() }
}

macro_rules! unscripted {
    ($($name:ident: $request:ident -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl AdminService for ScriptedClusterNode {
            type HoldStream = ScriptedResponseStream<pb::HoldResponse>;
            type ReadCutStream = ScriptedResponseStream<pb::FetchResponse>;

            async fn hold(
                &self,
                _: Request<tonic::Streaming<pb::HoldRequest>>,
            ) -> Result<Response<Self::HoldStream>, Status> {
                Err(Status::unimplemented("not part of the script"))
            }

            async fn read_cut(
                &self,
                _: Request<pb::ReadCutRequest>,
            ) -> Result<Response<Self::ReadCutStream>, Status> {
                Err(Status::unimplemented("not part of the script"))
            }

            async fn create_topic(
                &self,
                request: Request<pb::CreateTopicRequest>,
            ) -> Result<Response<pb::TopicDescription>, Status> {
                Ok(Response::new(described(request.into_inner().name, 0)))
            }

            async fn describe_topic(
                &self,
                request: Request<pb::DescribeTopicRequest>,
            ) -> Result<Response<pb::TopicDescription>, Status> {
                let mut state = self.world.lock();
                let left = state.polls_until_leader.checked_sub(1);
                state.polls_until_leader = left.unwrap_or_default();
                let leader = if left.is_none() { state.leader } else { 0 };
                Ok(Response::new(described(request.into_inner().name, leader)))
            }

            async fn delete_topic(
                &self,
                request: Request<pb::DeleteTopicRequest>,
            ) -> Result<Response<pb::DeleteTopicResponse>, Status> {
                Err(Status::not_found(request.into_inner().name))
            }

            $(async fn $name(
                &self,
                _: Request<pb::$request>,
            ) -> Result<Response<pb::$response>, Status> {
                Err(Status::unimplemented("not part of the script"))
            })*
        }
    };
}

unscripted! {
    alter_topic: AlterTopicRequest -> TopicDescription;
    list_topics: ListTopicsRequest -> ListTopicsResponse;
    compact_topic: CompactTopicRequest -> TopicCompaction;
    describe_compaction: DescribeCompactionRequest -> TopicCompaction;
    cluster_status: ClusterStatusRequest -> ClusterStatus;
    leave_node: LeaveNodeRequest -> NodeActionResponse;
    replace_node: ReplaceNodeRequest -> NodeActionResponse;
    remove_node: RemoveNodeRequest -> NodeActionResponse;
    transfer_leader: TransferLeaderRequest -> TransferLeaderResponse;
    check_replicas: CheckReplicasRequest -> ReplicaChecks;
    repair_replica: RepairReplicaRequest -> RepairReplicaResponse;
    finish_upgrade: FinishUpgradeRequest -> FinishUpgradeResponse;
    check_upgrade: CheckUpgradeRequest -> UpgradeCheck;
    list_access_uses: ListAccessUsesRequest -> AccessUses;
    list_replica_extents: DescribeTopicRequest -> ReplicaExtents;
    get_access: GetAccessRequest -> AccessState;
    change_access: ChangeAccessRequest -> AccessState;
    test_access: TestAccessRequest -> TestAccessResponse;
    set_user: SetUserRequest -> SetUserResponse;
    delete_user: DeleteUserRequest -> DeleteUserResponse;
    list_users: ListUsersRequest -> ListUsersResponse;
    set_quota: SetQuotaRequest -> UserQuota;
    delete_quota: DeleteQuotaRequest -> DeleteQuotaResponse;
    list_quotas: ListQuotasRequest -> ListQuotasResponse;
    set_limits: PrefixLimits -> PrefixLimits;
    delete_limits: DeleteLimitsRequest -> DeleteLimitsResponse;
    purge_topic: PurgeTopicRequest -> PurgeTopicResponse;
    undelete_topic: UndeleteTopicRequest -> TopicDescription;
    list_deleted_topics: ListDeletedTopicsRequest -> ListDeletedTopicsResponse;
    set_deletion_grace: DeletionGrace -> DeletionGrace;
    list_limits: ListLimitsRequest -> ListLimitsResponse;
    register_service: RegisterServiceRequest -> RegisterServiceResponse;
    deregister_service: DeregisterServiceRequest -> ServiceRegistrations;
    list_services: ListServicesRequest -> ServiceRegistrations;
}
