//! The `duramen.v1.Peer` service, which accepts messages from other nodes of the cluster. It verifies the sending
//! node's identity first, and then delivers that node's messages in order.
//!
//! A peer's frames are handled one at a time. The next frame is read only after the previous one has been delivered.

use super::peer_processes::{PeerProcesses, ProcessAdmission, StreamRequest, process_id};
use super::peer_transactions::{self, RunningFrameCalls};
use super::{ConnectedClient, GrpcResponseStream, GrpcResult};
use duramen_api::addresses::{AddressChanges, Addresses, LocalIdentity, MemberState};
use duramen_api::control::{
    Answered, ControlApi, ControlError, Joined, KnownMember, NodeJoinRequest,
};
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::GroupsApi;
use duramen_api::groups::TopicPartition;
use duramen_api::live::LiveCluster;
use duramen_api::presence::Duplicate;
use duramen_api::replicas::PeerMessageInbox;
use duramen_api::transactions::TransactionsApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{
    COMMAND_BYTES_MAX, ENTRIES_HEADER, FLOW_CONTROL_HEADER, FRAME_BYTES_MAX, MessageAssembler,
    PROTOCOL_MAX, PROTOCOL_MIN, commit_from_pb, heartbeat_from_pb, message_from_pb,
};
use duramen_cluster::groups::highest_offsets::highest_offsets;
use duramen_cluster::peers::renewal::ReconnectSignal;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::storage::compaction::CompactionApi;
use duramen_cluster::storage::integrity::IntegrityApi;
use duramen_metadata::cluster::view::NodeStatusReport;
use duramen_metadata::cluster::{NodeReport, Rejection, RejectionKind};
use duramen_model::{
    Clock, DetailedReason, GroupId, NodeId, Offset, ReplicaId, Term, TopicId, TopicName,
};
use duramen_net::authenticator::{CachedPermissions, CallerAuthorizer, RequiredAccess};
use duramen_net::drain::GracefulShutdownSignal;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use pb::peer_server::{Peer, PeerServer};
use slog::{Logger, debug, info, warn};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::{Extensions, Request, Response, Status, Streaming};

/// How long a connecting node may take to send its first frame, which identifies it.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which received frames are acknowledged, unless one asks for it sooner. Acknowledging each frame
/// would double the number of messages.
const ACK_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum interval between log messages about the same rejected node.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of rejected nodes tracked for log throttling.
const REJECTED_NODES_MAX: usize = 64;
/// The maximum length of a node's uuid, name, address or label.
const TEXT_BYTES_MAX: usize = 1024;
/// The maximum number of labels accepted from a node.
const LABELS_MAX: usize = 64;

/// The `duramen.v1.Peer` service. Clones share their state.
#[derive(Clone)]
pub struct PeerService {
    deps: Arc<PeerServiceDeps>,
    rejected_nodes: Arc<Mutex<PeerRejectionLogLimiter>>,
    processes: Arc<PeerProcesses>,
}

#[derive(Default)]
struct PeerRejectionLogLimiter {
    /// The time at which each node's rejection was last logged, by node id.
    last_logged_at: BTreeMap<u32, Duration>,
    unlogged: u64,
}

/// The components that the peer service uses.
pub struct PeerServiceDeps {
    /// This node's identity. It is set once the node has become a member of a cluster.
    pub me: Arc<OnceLock<LocalIdentity>>,
    /// Delivers messages to replicas.
    pub inbox: Arc<dyn PeerMessageInbox>,
    /// The known leaders of Raft groups, which are updated from the peers' frames.
    pub live: Arc<LiveCluster>,
    /// The nodes of the cluster and their addresses.
    pub addresses: Arc<Addresses>,
    /// The API for reading and changing the catalogue.
    pub control: Arc<dyn ControlApi>,
    /// Provides the end offsets of the partitions that this node leads.
    pub end_offsets: Arc<dyn EndOffsetsApi>,
    /// Provides the compaction status of this node's replicas, and their cold files (the immutable files that replace
    /// closed segments).
    pub compaction: Option<Arc<dyn CompactionApi>>,
    /// Checks the integrity of the replicas' files.
    pub integrity: Option<Arc<dyn IntegrityApi>>,
    /// The coordinators of transactions, and their participants.
    pub transactions: Option<Arc<dyn TransactionsApi>>,
    /// The coordinators of share groups.
    pub groups: Option<Arc<dyn GroupsApi>>,
    /// The clock used to throttle log entries about rejected nodes.
    pub clock: Arc<dyn Clock>,
    /// The logger for diagnostics.
    pub logger: Logger,
}

impl PeerService {
    /// Creates the service.
    pub fn new(parts: PeerServiceDeps) -> Self {
        Self { deps: Arc::new(parts), rejected_nodes: Arc::default(), processes: Arc::default() }
    }

    /// Wraps the service for the gRPC port. It serves until graceful shutdown begins.
    pub(super) fn serve(self, drain: GracefulShutdownSignal) -> PeerServer<DrainablePeerService> {
        PeerServer::new(DrainablePeerService { service: self, drain })
            .max_decoding_message_size(FRAME_BYTES_MAX)
            .max_encoding_message_size(FRAME_BYTES_MAX)
    }

    /// Returns this node's identity, or an error if it is not a cluster member yet.
    fn local_identity(&self) -> Result<&LocalIdentity, Status> {
        self.deps.me.get().ok_or_else(|| {
            Status::unavailable("this node is not a member of a cluster yet; try again later")
        })
    }

    /// Returns the human-readable name of a node of this cluster.
    fn name(&self, node: NodeId) -> String {
        node.named(&self.deps.addresses.name_of(node).unwrap_or_default())
    }

    /// Validates the first frame of a peer's stream, in which the peer identifies itself. Returns the sender's node id
    /// and this node's identity.
    fn admit(&self, introduction: &pb::Introduction) -> Result<(NodeId, &LocalIdentity), Status> {
        let me = self.local_identity()?;
        let node = NodeId(introduction.node);
        if introduction.cluster_id != me.cluster_id {
            let cluster = sanitize_text(&introduction.cluster_id).to_string();
            self.deps
                .addresses
                .presence()
                .note_other_cluster(|other| other.calling = Some(cluster));
            return Err(Status::permission_denied(format!(
                "node {node} belongs to another cluster ({}); this is {} of cluster {}: start it \
                 with the --join addresses of its own cluster, or on an empty directory to join \
                 this one",
                sanitize_text(&introduction.cluster_id),
                self.name(me.node),
                me.cluster_id
            )));
        }
        if (introduction.to, introduction.to_uuid.as_str()) != (me.node.0, me.uuid.as_str()) {
            return Err(Status::failed_precondition(format!(
                "{} looks for {} with the directory {}, and this is {} with the \
                 directory {}: an address was given to another node, or a directory was wiped or \
                 copied; `duramen node list` shows all addresses",
                self.name(node),
                self.name(NodeId(introduction.to)),
                sanitize_text(&introduction.to_uuid),
                self.name(me.node),
                me.uuid
            )));
        }
        let uuid = self.member_uuid(node, me)?;
        if uuid != introduction.uuid {
            return Err(Status::permission_denied(format!(
                "the directory of {} differs from the one that the cluster knows (uuid {}, \
                 expected {uuid}): a wiped directory must not vote; restore the old directory, or \
                 run `duramen node replace`",
                self.name(node),
                sanitize_text(&introduction.uuid)
            )));
        }
        self.check_protocol(node, introduction).map(|()| (node, me))
    }

    /// Rejects a second process of a node. Returns `None` for a peer that does not identify its process.
    async fn admit_process(
        &self,
        node: NodeId,
        process: Option<u32>,
    ) -> Result<Option<ProcessAdmission>, Status> {
        let Some(process) = process else { return Ok(None) };
        let admission = self.processes.admit(node, process).await;
        admission.map(Some).ok_or_else(|| second_process_status(&self.name(node)))
    }

    /// Returns a node's uuid, or an error if it is not a member.
    fn member_uuid(&self, node: NodeId, me: &LocalIdentity) -> Result<String, Status> {
        match self.deps.addresses.standing(node) {
            MemberState::Member { uuid } => Ok(uuid),
            MemberState::Removed => Err(self.removed_node_status(node)),
            MemberState::Unknown => Err(Status::unavailable(format!(
                "{} does not know a node {node} yet; try again later",
                self.name(me.node)
            ))),
        }
    }

    /// Returns the error for a node that was removed from the cluster. No other failure of `Peer.Exchange` may use the
    /// code `NOT_FOUND`, because the peer interprets that code as its removal.
    fn removed_node_status(&self, node: NodeId) -> Status {
        let name = self.name(node);
        if self.deps.control.catalogue().recoveries.lost.contains_key(&node) {
            let refusal = Refusal::not_found(format!("{name} was given up as lost"));
            return refusal.with_detailed_reason(DetailedReason::NodeGivenUp).into();
        }
        Status::not_found(format!(
            "{name} was removed from the cluster: start it on an empty directory to join again"
        ))
    }

    fn check_protocol(&self, node: NodeId, introduction: &pb::Introduction) -> Result<(), Status> {
        let theirs = introduction.protocol_min..=introduction.protocol_max;
        // Nodes migrate an older cluster together, so its protocol is no reason to reject them.
        let spoken = self.deps.addresses.protocol().map(|protocol| protocol.max(PROTOCOL_MIN));
        let overlap = theirs.start().max(&PROTOCOL_MIN) <= theirs.end().min(&PROTOCOL_MAX);
        if overlap && spoken.is_none_or(|protocol| theirs.contains(&protocol)) {
            return Ok(());
        }
        let spoken = spoken.map_or(String::new(), |p| format!(", its cluster protocol {p}"));
        Err(Status::failed_precondition(format!(
            "{} with version {} speaks protocols {} to {}, this node {PROTOCOL_MIN} to \
             {PROTOCOL_MAX}{spoken}: upgrade the older one",
            self.name(node),
            sanitize_text(&introduction.version),
            introduction.protocol_min,
            introduction.protocol_max
        )))
    }

    /// Reports a rejected node in the log, at most once a second for each node.
    fn log_rejected_node(
        &self,
        introduction: &pb::Introduction,
        from: Option<SocketAddr>,
        status: &Status,
    ) {
        let now = self.deps.clock.monotonic();
        let mut strangers = self.rejected_nodes.lock();
        let PeerRejectionLogLimiter { last_logged_at: logged, unlogged } = &mut *strangers;
        let is_recent = |at: &Duration| now.saturating_sub(*at) < LOG_INTERVAL;
        logged.retain(|_, at| is_recent(at));
        if logged.contains_key(&introduction.node) || logged.len() >= REJECTED_NODES_MAX {
            *unlogged += 1;
            return;
        }
        logged.insert(introduction.node, now);
        let unlogged = std::mem::take(unlogged);
        drop(strangers);
        warn!(self.deps.logger, "a node was rejected"; "node" => %NodeId(introduction.node),
            "from" => from.map(|from| from.to_string()), "reason" => status.message(),
            "untold_before" => unlogged);
    }

    /// Passes the Raft messages and status updates in a peer's frame to the components of this node that handle them.
    fn deliver_frame(
        &self,
        from: NodeId,
        me: NodeId,
        frame: pb::PeerFrame,
        status: &mut NodeStatusReport,
    ) -> Result<(), Status> {
        let wrong =
            |what: String| Status::invalid_argument(format!("{} sent {what}", self.name(from)));
        if let Some(clock) = frame.clock {
            self.deps.live.time.learn(from, super::peer_condition::clock_from_pb(clock));
        }
        if let Some(report) = frame.condition {
            self.deps.live.conditions.learn(from, super::peer_condition::from_pb(report));
        }
        if let Some(change) = frame.status {
            for group in super::peer_condition::apply_status_change(status, change) {
                self.deps.live.leaders.learn_withdrawal(group, from);
            }
            self.deps.live.conditions.learn_status(from, status.clone());
        }
        if let Some(heartbeat) = frame.heartbeat {
            let heartbeat =
                heartbeat_from_pb(heartbeat).map_err(|error| wrong(error.to_string()))?;
            self.deps.inbox.deliver_heartbeat(from, heartbeat);
        }
        for leads in frame.leads {
            let group = GroupId::from_raw(leads.group);
            let replica = ReplicaId::from_raw(leads.replica).filter(|r| r.node() == from);
            let (Some(group), Some(replica)) = (group, replica) else {
                return Err(wrong("a leader announcement for a replica on another node".into()));
            };
            self.deps.live.leaders.learn(group, Term(leads.term), Some(replica));
        }
        for message in frame.messages {
            let message = message_from_pb(message).map_err(|error| wrong(error.to_string()))?;
            if (message.from.node(), message.to.node()) != (from, me) {
                return Err(wrong(format!("a message from {} to {}", message.from, message.to)));
            }
            let group = message.group;
            let to = message.to;
            if let Err(status) = self.deps.inbox.deliver(message) {
                debug!(self.deps.logger, "a peer's message was not delivered"; "peer" => %from,
                    "peer_name" => self.deps.addresses.name_of(from), "group" => %group, "to" => %to, "why" => ?status);
            }
        }
        for notice in frame.commits {
            let notice = commit_from_pb(notice).map_err(|error| wrong(error.to_string()))?;
            if (notice.from.node(), notice.to.node()) != (from, me) {
                return Err(wrong(format!("a commit from {} to {}", notice.from, notice.to)));
            }
            self.deps.inbox.deliver_commit(notice);
        }
        Ok(())
    }
}

/// Checks that the node name in the caller's certificate, if there is one, equals `name`. This does not require a node
/// certificate, because the authenticator has already checked whether one is needed.
fn check_name(extensions: &Extensions, name: Option<&str>) -> Result<(), Status> {
    let proved =
        extensions.get::<ConnectedClient>().and_then(|client| client.caller.peer.as_deref());
    match proved.zip(name) {
        Some((proved, name)) if name != proved => Err(Status::permission_denied(format!(
            "the certificate is that of the node {}, but the caller is {}: a node's name is in \
             its certificate, and cannot change (duramen tls node {}, or --node-name)",
            sanitize_text(proved),
            sanitize_text(name),
            sanitize_text(name)
        ))),
        _ => Ok(()),
    }
}

/// Returns the error for a process whose node is connected already. It is retriable, because the other may be exiting.
fn second_process_status(name: &str) -> Status {
    Status::unavailable(format!(
        "another process is connected as {name}, so one of the two has a copy of the other's data \
         directory: {}",
        Duplicate::ADVICE
    ))
}

/// Sanitizes and truncates text from an untrusted node, so that it is safe to include in a message.
fn sanitize_text(text: &str) -> String {
    let short: String = text.chars().filter(|c| c.is_ascii_graphic()).take(64).collect();
    if short.is_empty() { "none".into() } else { short }
}

/// The peer service together with its port's shutdown signal.
pub(super) struct DrainablePeerService {
    service: PeerService,
    drain: GracefulShutdownSignal,
}

/// The receiving end of the stream on which another node sends frames of Raft messages to this node.
struct InboundPeerFrameStream {
    service: PeerService,
    drain: GracefulShutdownSignal,
    /// Set if the connection uses TLS.
    reconnect: Option<GracefulShutdownSignal>,
    /// The peer's cached permissions, which are checked again whenever the access policy changes.
    permissions: CachedPermissions,
    admission: Option<ProcessAdmission>,
    frames: Streaming<pb::PeerFrame>,
    changes: AddressChanges,
    from: NodeId,
    me: NodeId,
    /// The peer's status, which is the sum of the changes on this stream.
    status: NodeStatusReport,
    assembler: MessageAssembler,
    calls: RunningFrameCalls,
    frames_received: u64,
    /// The number of frames that this node has acknowledged to the peer so far.
    acknowledged: u64,
    next_ack_at: Instant,
}

impl InboundPeerFrameStream {
    /// Receives frames until an acknowledgement or a reply is due, and returns the notice. Returns `None` when the peer
    /// has closed its stream, or should continue on a new connection.
    async fn next(&mut self) -> Result<Option<pb::PeerNotice>, Status> {
        loop {
            // A removed node receives no more catalogue records, so it learns of its removal from this error.
            if self.service.deps.addresses.standing(self.from) == MemberState::Removed {
                return Err(self.service.removed_node_status(self.from));
            }
            let reconnect = self.reconnect.clone().map(GracefulShutdownSignal::begun);
            let request = self.admission.as_mut().map(ProcessAdmission::next_request);
            let frame = tokio::select! {
                biased;
                () = self.permissions.wait_for_change() => {
                    self.permissions.check_required_access(RequiredAccess::Node).map_err(Refusal::from)?;
                    continue;
                }
                () = sleep_until(self.next_ack_at), if self.acknowledged < self.frames_received => break,
                Some(request) = OptionFuture::from(request) => return match request {
                    StreamRequest::Probe => Ok(Some(self.notice(Vec::new()))),
                    StreamRequest::Close => Err(second_process_status(&self.service.name(self.from))),
                },
                () = self.changes.next() => continue,
                () = self.drain.clone().begun() => return Err(shutting_down_status()),
                Some(()) = OptionFuture::from(reconnect) => return Ok(None),
                replies = self.calls.next_replies() => return Ok(Some(self.notice(replies))),
                frame = self.frames.message() => frame?,
            };
            let Some(mut frame) = frame else { return Ok(None) };
            self.assembler.assemble(&mut frame).map_err(|error| {
                Status::invalid_argument(format!("{} sent {error}", self.service.name(self.from)))
            })?;
            let wants_ack = frame.wants_ack;
            self.calls.start(&self.service.deps, std::mem::take(&mut frame.calls))?;
            self.service.deliver_frame(self.from, self.me, frame, &mut self.status)?;
            self.frames_received += 1;
            if let Some(admission) = &mut self.admission {
                admission.record_frame();
            }
            if wants_ack {
                break;
            }
        }
        self.acknowledged = self.frames_received;
        self.next_ack_at = Instant::now() + ACK_INTERVAL;
        Ok(Some(self.notice(Vec::new())))
    }

    fn notice(&self, replies: Vec<pb::FrameReply>) -> pb::PeerNotice {
        let frames = self.acknowledged;
        pb::PeerNotice { frames, takes_commits: true, takes_calls: true, replies }
    }

    fn into_stream(self) -> GrpcResponseStream<pb::PeerNotice> {
        Box::pin(futures_util::stream::try_unfold(self, |mut exchange| async move {
            Ok(exchange.next().await?.map(|notice| (notice, exchange)))
        }))
    }
}

fn shutting_down_status() -> Status {
    Status::unavailable("the node is stopping; try again later")
}

#[tonic::async_trait]
impl Peer for DrainablePeerService {
    type ExchangeStream = GrpcResponseStream<pb::PeerNotice>;

    async fn exchange(
        &self,
        request: Request<Streaming<pb::PeerFrame>>,
    ) -> GrpcResult<Self::ExchangeStream> {
        let peer = request.extensions().get::<ConnectedClient>().map(|client| client.peer);
        let extensions = request.extensions().clone();
        let permissions = CallerAuthorizer::of(&extensions).cached_permissions(false);
        // Check after subscribing to policy changes, so that no change is missed.
        permissions.check_required_access(RequiredAccess::Node).map_err(Refusal::from)?;
        let process = process_id(request.metadata());
        let is_control = !request.metadata().contains_key(ENTRIES_HEADER);
        let mut frames = request.into_inner();
        let first = tokio::select! {
            first = tokio::time::timeout(FIRST_FRAME_TIMEOUT, frames.message()) => first,
            () = self.drain.clone().begun() => return Err(shutting_down_status()),
        };
        let first =
            first.map_err(|_| Status::deadline_exceeded("the caller sent no introduction"))??;
        let introduction = first.and_then(|frame| frame.introduction);
        let introduction = introduction.ok_or_else(|| {
            Status::invalid_argument("the first frame must introduce the node that sends it")
        })?;
        let (from, me) = self
            .service
            .admit(&introduction)
            .and_then(|admitted| {
                let name = self.service.deps.addresses.name_of(admitted.0);
                check_name(&extensions, name.as_deref()).map(|()| admitted)
            })
            .inspect_err(|status| self.service.log_rejected_node(&introduction, peer, status))?;
        let admission =
            self.service.admit_process(from, process).await.inspect_err(|status| {
                self.service.log_rejected_node(&introduction, peer, status)
            })?;
        if is_control {
            info!(self.service.deps.logger, "a peer connected"; "peer" => %from,
                "peer_name" => self.service.deps.addresses.name_of(from),
                "from" => peer.map(|peer| peer.to_string()), "version" => sanitize_text(&introduction.version));
        }
        let service = self.service.clone();
        let me = me.node;
        let drain = self.drain.clone();
        let changes = service.deps.addresses.changes();
        let due = Instant::now();
        let exchange = InboundPeerFrameStream {
            service,
            drain,
            reconnect: ReconnectSignal::of(&extensions),
            permissions,
            admission,
            frames,
            changes,
            from,
            me,
            status: NodeStatusReport::default(),
            assembler: MessageAssembler::default(),
            calls: RunningFrameCalls::default(),
            frames_received: 0,
            acknowledged: 0,
            next_ack_at: due,
        };
        let mut response = Response::new(exchange.into_stream());
        response.metadata_mut().insert(FLOW_CONTROL_HEADER, 1u32.into());
        Ok(response)
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> GrpcResult<pb::JoinResponse> {
        let extensions = request.extensions().clone();
        let args = parse_join_request(request.into_inner())?;
        check_name(&extensions, Some(&args.node.name))?;
        // Accept joins only once this node has saved its own membership. Otherwise a node that bootstraps a cluster and
        // is killed before saving would forget the cluster that the other nodes have joined.
        self.service.local_identity()?;
        let response = self.service.deps.control.join_here(args).await.map_err(Refusal::from)?;
        Ok(Response::new(match response {
            Answered::AskAt(ask_addr) => pb::JoinResponse { ask_addr, ..Default::default() },
            Answered::Here(Joined { cluster_id, node, members }) => pb::JoinResponse {
                ask_addr: String::new(),
                cluster_id,
                node: node.0,
                members: members
                    .into_iter()
                    .map(|KnownMember { node, uuid, rpc_addr, name }| pb::Member {
                        node: node.0,
                        uuid,
                        rpc_addr,
                        name,
                    })
                    .collect(),
            },
        }))
    }

    async fn change(&self, request: Request<pb::ChangeRequest>) -> GrpcResult<pb::ChangeResponse> {
        let extensions = request.extensions().clone();
        let pb::ChangeRequest { cluster_id, from, command } = request.into_inner();
        let from = NodeId(from);
        check_name(&extensions, self.service.deps.addresses.name_of(from).as_deref())?;
        let me = self.service.local_identity()?;
        if cluster_id != me.cluster_id {
            let message = format!(
                "node {from} of another cluster ({}) may not change cluster {}",
                sanitize_text(&cluster_id),
                me.cluster_id
            );
            let rejection = Rejection::new(RejectionKind::Foreign, message);
            return Err(Refusal::from(ControlError::from(rejection)).into());
        }
        // Only a member may change the catalogue.
        self.service.member_uuid(from, me)?;
        if command.len() > COMMAND_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "a command of {} bytes; at most {COMMAND_BYTES_MAX} are accepted",
                command.len()
            )));
        }
        let response =
            self.service.deps.control.change_here(command).await.map_err(Refusal::from)?;
        Ok(Response::new(match response {
            Answered::AskAt(ask_addr) => pb::ChangeResponse { ask_addr, ..Default::default() },
            Answered::Here(outcome) => pb::ChangeResponse { ask_addr: String::new(), outcome },
        }))
    }

    async fn read_cold(
        &self,
        request: Request<pb::ReadColdRequest>,
    ) -> GrpcResult<pb::ReadColdResponse> {
        super::peer_cold::read(&self.service.deps, request.into_inner()).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactRequest>,
    ) -> GrpcResult<pb::CompactResponse> {
        super::peer_cold::compact(&self.service.deps, &request.into_inner()).await
    }

    async fn check(&self, request: Request<pb::CheckRequest>) -> GrpcResult<pb::CheckResponse> {
        super::peer_cold::check(&self.service.deps, &request.into_inner()).await
    }

    async fn share(&self, request: Request<pb::ShareRequest>) -> GrpcResult<pb::ShareResponse> {
        let parts = &self.service.deps;
        let args = request.into_inner();
        if parts.me.get().is_none_or(|me| me.cluster_id != args.cluster_id) {
            return Err(Status::permission_denied("this node is not a member of that cluster"));
        }
        let groups = parts
            .groups
            .as_deref()
            .ok_or_else(|| Status::unimplemented("this node has no group coordinator"))?;
        duramen_cluster::groups::shares::handle_share_request(groups, args).await.map(Response::new)
    }

    async fn enlist(&self, request: Request<pb::EnlistRequest>) -> GrpcResult<pb::EnlistResponse> {
        peer_transactions::enlist(&self.service.deps, request.into_inner()).await
    }

    async fn mark(&self, request: Request<pb::MarkRequest>) -> GrpcResult<pb::MarkResponse> {
        peer_transactions::mark(&self.service.deps, request.into_inner()).await
    }

    async fn ends(&self, request: Request<pb::EndsRequest>) -> GrpcResult<pb::EndsResponse> {
        let args = request.into_inner();
        if args.cluster_id != self.service.local_identity()?.cluster_id {
            return Err(Status::permission_denied("this node belongs to another cluster"));
        }
        if let Some(coordinator) = args.group_coordinator {
            let groups = self.service.deps.groups.as_deref();
            return highest_offsets(groups, coordinator, args.partitions).await.map(Response::new);
        }
        let partitions = args.partitions.iter().map(|named| {
            let topic = TopicName::new(&named.topic);
            let topic = topic.map_err(|error| Status::invalid_argument(error.to_string()))?;
            Ok((TopicPartition { topic, partition: named.partition }, named.time_of.map(Offset)))
        });
        let sought = partitions.collect::<Result<Vec<_>, Status>>()?;
        let ends = &self.service.deps.end_offsets;
        let topic_ids = || sought.iter().map(|(at, _)| ends.topic_id(&at.topic));
        // A topic can be deleted and recreated while its offsets are read, so check the topic ids both before and
        // after.
        let ids_before: Vec<_> = topic_ids().collect();
        let extents = ends.local_extents(sought.clone()).await;
        let ids_after: Vec<_> = topic_ids().collect();
        let number = |offset: Option<Offset>| offset.and_then(|at| at.0.try_into().ok());
        let mut response = pb::EndsResponse::default();
        for (index, extent) in extents.into_iter().enumerate() {
            let wanted = args.partitions[index].topic_id;
            let known = [ids_before[index], ids_after[index]];
            let is_same_topic = wanted == 0 || known == [Some(TopicId(wanted)); 2];
            let extent = if is_same_topic { extent } else { None };
            response.ends.push(number(extent.map(|known| known.end)).unwrap_or(-1));
            response.starts.push(number(extent.and_then(|known| known.start)).unwrap_or(-1));
            response.times_ms.push(extent.and_then(|known| known.time).map_or(-1, |time| time.0));
            let uncommitted_end = extent.and_then(|known| known.uncommitted_end);
            response.uncommitted_ends.push(number(uncommitted_end).unwrap_or(-1));
            let unreadable_before = extent.and_then(|known| known.unreadable_before);
            response.unreadable_before.push(number(unreadable_before).unwrap_or(-1));
        }
        Ok(Response::new(response))
    }
}

fn parse_join_request(request: pb::JoinRequest) -> Result<NodeJoinRequest, Status> {
    let pb::JoinRequest { uuid, name, rpc_addr, gossip_addr, version, .. } = request;
    let texts = [&uuid, &name, &rpc_addr, &gossip_addr, &version, &request.cluster_id];
    let labels = request.labels.iter().flat_map(|(key, value)| [key, value]);
    if request.labels.len() > LABELS_MAX {
        let message = format!("a node has at most {LABELS_MAX} labels");
        return Err(Status::invalid_argument(message));
    }
    if texts.into_iter().chain(labels).any(|text| text.len() > TEXT_BYTES_MAX) {
        let message = format!("a node's names and addresses have at most {TEXT_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(message));
    }
    let node = NodeReport {
        uuid,
        name,
        rpc_addr,
        gossip_addr,
        version,
        protocol_min: request.protocol_min,
        protocol_max: request.protocol_max,
        labels: request.labels.into_iter().collect(),
    };
    Ok(NodeJoinRequest { node, cluster_id: request.cluster_id })
}

impl fmt::Debug for PeerService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PeerService").field(&self.deps.me.get()).finish()
    }
}
