//! Nodes that talk to each other: the real replicators and the real gRPC front end, a
//! scripted controller, and replicas that only record what they receive.

use super::limits::rpc_limits;
use super::server::Server;
use bytes::Bytes;
use duramen::node::peers::spawn_replicators;
use duramen::testing::{PATIENCE, until_async};
use duramen_actors::groups::Undelivered;
use duramen_actors::partition::peers::{Outgoing, PeerPost};
use duramen_actors::replicator::{
    PeerEvents, PeerMessageInbox, Peers, PeersParts, ReplicatorOptions,
};
use duramen_api::addresses::{Addresses, LocalIdentity};
use duramen_api::control::{
    Answered, Answering, ControlApi, ControlError, Joined, KnownMember, NodeJoinRequest,
};
use duramen_api::end_offsets::{EndOffsetsApi, EndOffsetsFuture};
use duramen_api::groups::TopicPartition;
use duramen_api::image::ImageChannel;
use duramen_api::live::LiveCluster;
use duramen_api::presence::PresenceBoard;
use duramen_frontends::grpc::{PeerService, PeerServiceDeps, RpcLimits};
use duramen_metadata::cluster::{
    Catalogue, Command, Node, NodeState, OnBehalf, Outcome, Rejection, RejectionKind,
};
use duramen_model::{
    CommitNotice, GroupId, NodeId, Offset, PeerEntry, PeerKind, PeerMessage, PeerPayload,
    RaftIndex, ReplicaId, SystemClock, Term, TopicId,
};
use duramen_observe::metrics::Snapshot;
use duramen_observe::{Hub, HubLimits};
use duramen_supervision::{
    ActorThread, Environment, Exhausted, Strategy, Supervisor, SupervisorSpec, TreeHandle,
};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

pub const N1: NodeId = NodeId(1);
pub const N2: NodeId = NodeId(2);
pub const N3: NodeId = NodeId(3);

pub fn logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

/// The catalogue as all nodes of a test have it.
#[derive(Debug, Clone)]
pub struct Controller(pub ImageChannel);

impl Controller {
    pub fn of_nodes(nodes: &[NodeId]) -> Self {
        let node = |id: &NodeId| Node {
            uuid: uuid(*id),
            name: id.to_string(),
            rpc_addr: String::new(),
            gossip_addr: String::new(),
            version: String::new(),
            protocol_max: duramen_model::PROTOCOL,
            labels: BTreeMap::new(),
            state: NodeState::Active,
        };
        let catalogue = Catalogue {
            cluster_id: "birch".into(),
            protocol: duramen_model::PROTOCOL,
            nodes: nodes.iter().map(|id| (*id, node(id))).collect(),
            ..Catalogue::default()
        };
        let images = ImageChannel::default();
        images.publish_own(catalogue, N1);
        Self(images)
    }

    pub fn alter(&self, alter: impl FnOnce(&mut Catalogue)) {
        let mut catalogue = Catalogue::clone(&self.0.now());
        alter(&mut catalogue);
        self.0.publish_own(catalogue, N1);
    }

    pub fn moved(&self, node: NodeId, address: SocketAddr) {
        self.alter(|c| c.nodes.get_mut(&node).unwrap().rpc_addr = address.to_string());
    }
}

impl ControlApi for Controller {
    fn images(&self) -> &ImageChannel {
        &self.0
    }

    fn leader(&self) -> Option<NodeId> {
        Some(N1)
    }

    fn change_for(&self, _: Option<OnBehalf>, _: Command) -> Answering<Outcome> {
        unreachable!("nobody here changes the catalogue by itself")
    }

    /// Echoes a command, except for these first bytes: `n` is refused, `?` has an unknown outcome, `>` is redirected.
    fn change_here(&self, command: Bytes) -> Answering<Answered<Bytes>> {
        let message = "because".to_owned();
        let answer = match command.first() {
            Some(b'n') => Err(Rejection::new(RejectionKind::NotNow, message.clone()).into()),
            Some(b'?') => Err(ControlError::Unknown { message }),
            Some(b'>') => Ok(Answered::AskAt("there:1".into())),
            _ => Ok(Answered::Here(command)),
        };
        Box::pin(async { answer })
    }

    fn join_here(&self, asked: NodeJoinRequest) -> Answering<Answered<Joined>> {
        let rpc_addr = format!("{} of {}", asked.node.name, asked.node.labels["rack"]);
        let members = vec![KnownMember { node: N1, uuid: uuid(N1), rpc_addr, name: "n1".into() }];
        let joined = Joined { cluster_id: "birch".into(), node: N3, members };
        Box::pin(async { Ok(Answered::Here(joined)) })
    }
}

pub fn uuid(node: NodeId) -> String {
    format!("uuid-of-{node}")
}

pub fn identity(node: NodeId) -> LocalIdentity {
    LocalIdentity { cluster_id: "birch".into(), node, uuid: uuid(node) }
}

/// The messages that arrived, for replicas of any group.
#[derive(Debug, Default)]
pub struct Arrived(pub Mutex<Vec<PeerMessage>>, pub Mutex<Vec<CommitNotice>>);

impl PeerMessageInbox for Arrived {
    fn deliver(&self, message: PeerMessage) -> Result<(), Undelivered> {
        self.0.lock().unwrap().push(message);
        Ok(())
    }

    fn deliver_commit(&self, notice: CommitNotice) {
        self.1.lock().unwrap().push(notice);
    }
}

impl Arrived {
    pub fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    /// All messages that arrived.
    pub fn all(&self) -> Vec<PeerMessage> {
        self.0.lock().unwrap().clone()
    }
}

#[derive(Default)]
pub struct Unreachable(pub Mutex<Vec<NodeId>>);

impl PeerEvents for Unreachable {
    fn unreachable(&self, node: NodeId) {
        self.0.lock().unwrap().push(node);
    }

    fn reachable(&self, _: NodeId) {}
}

impl Unreachable {
    pub fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

/// Leads no partition.
#[derive(Debug)]
struct Nowhere;

impl EndOffsetsApi for Nowhere {
    fn local_end_offsets(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
        vec![None; partitions.len()]
    }

    fn end_offsets(&self, partitions: Vec<TopicPartition>) -> EndOffsetsFuture {
        Box::pin(ready(self.local_end_offsets(&partitions)))
    }
}

/// A node that receives messages.
pub struct Receiver {
    pub server: Server,
    pub arrived: Arc<Arrived>,
    pub live: Arc<LiveCluster>,
}

impl Receiver {
    pub fn start(me: LocalIdentity, controller: &Controller) -> Self {
        Self::start_with(me, controller, rpc_limits())
    }

    pub fn start_with(me: LocalIdentity, controller: &Controller, limits: RpcLimits) -> Self {
        let arrived = Arc::<Arrived>::default();
        let live = Arc::<LiveCluster>::default();
        let control: Arc<dyn ControlApi> = Arc::new(controller.clone());
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = me.node;
        let peer = PeerService::new(PeerServiceDeps {
            me: Arc::new(OnceLock::from(me)),
            inbox: Arc::clone(&arrived) as Arc<dyn PeerMessageInbox>,
            live: Arc::clone(&live),
            addresses: Arc::new(Addresses::new(Arc::clone(&control), PresenceBoard::default())),
            control,
            end_offsets: Arc::new(Nowhere),
            transactions: None,
            groups: None,
            compaction: None,
            integrity: None,
            clock: Arc::new(SystemClock::new()),
            logger: logger(),
        });
        let server = Server::start_on(socket, limits, Some(peer));
        controller.moved(node, server.address);
        Self { server, arrived, live }
    }

    /// Ends at once, with all its connections.
    pub fn die(self) -> Arc<Arrived> {
        self.server.serving.abort();
        self.arrived
    }
}

/// A node that sends messages.
pub struct Sender {
    pub peers: Arc<Peers>,
    pub lost: Arc<Unreachable>,
    pub live: Arc<LiveCluster>,
    pub presence: PresenceBoard,
    pub tree: TreeHandle,
}

impl Sender {
    pub async fn start(controller: &Controller, options: ReplicatorOptions, to: NodeId) -> Self {
        let hub = Hub::new(logger(), None, HubLimits::default());
        let clock = Arc::new(SystemClock::new());
        let root = Supervisor::new(
            SupervisorSpec::new("node", Strategy::OneForOne, Exhausted::Escalate),
            Environment { clock, seed: 7, logger: logger(), hub, crashes: None },
        );
        let above = spawn_replicators(&root);
        let tree = root.start();
        let lost = Arc::<Unreachable>::default();
        let live = Arc::<LiveCluster>::default();
        let presence = PresenceBoard::default();
        let control = Arc::new(controller.clone());
        let parts = PeersParts {
            me: identity(N1),
            addresses: Arc::new(Addresses::new(control, presence.clone())),
            live: Arc::clone(&live),
            events: Arc::clone(&lost) as Arc<dyn PeerEvents>,
            options,
            tls: None,
            seed: 1,
        };
        let peers = Arc::<Peers>::default();
        peers.set(&BTreeSet::from([to]), &above, &ActorThread::Control, &parts).await.unwrap();
        Self { peers, lost, live, presence, tree }
    }

    /// Posts until the message is accepted: a connection that is being opened accepts nothing at first.
    pub async fn post(&self, to: NodeId, message: &PeerMessage) {
        let taken = || {
            let messages = vec![Outgoing { message: message.clone(), log: None }];
            self.peers.post(to, messages)
        };
        until_async("the message is taken", async || taken()).await;
    }

    /// Posts again and again until the message arrives: it can be lost together with its connection.
    pub async fn bring(&self, to: NodeId, message: &PeerMessage, arrived: &Arrived) {
        let is_there = || {
            self.peers.post(to, vec![Outgoing { message: message.clone(), log: None }]);
            arrived.all().contains(message)
        };
        until_async("the message arrived", async || is_there()).await;
    }

    /// A counter or gauge of the connection to a node.
    pub fn reading(&self, name: &str, node: NodeId) -> u64 {
        let mut snapshot = Snapshot::default();
        self.peers.read(&mut snapshot);
        let text = snapshot.text();
        let start = format!("{name}{{node=\"{}\"}} ", node.label());
        let line = text.lines().find_map(|line| line.strip_prefix(&start));
        line.unwrap_or_else(|| panic!("no {start} in {text}")).parse::<f64>().unwrap() as u64
    }
}

pub fn quick() -> ReplicatorOptions {
    let mut options =
        ReplicatorOptions { connect_timeout: PATIENCE, ..ReplicatorOptions::default() };
    options.silence_max = PATIENCE;
    options.backoff.min = Duration::from_millis(1);
    options.backoff.max = Duration::from_millis(20);
    options
}

pub fn message(group: GroupId, kind: PeerKind, index: u64) -> PeerMessage {
    let from = ReplicaId::new(N1, 1);
    let to = ReplicaId::new(N2, 2);
    let mut message = PeerMessage::new(group, kind, from, to, Term(3));
    message.index = RaftIndex(index);
    message
}

pub fn beat(partition: u32) -> PeerMessage {
    message(GroupId::partition_of(TopicId(1), partition), PeerKind::Heartbeat, 0)
}

pub fn append(index: u64) -> PeerMessage {
    let mut message = message(GroupId::LOG, PeerKind::Append, index);
    let payload = PeerPayload::Data(vec![Bytes::from(vec![index as u8; 1000])]);
    message.entries = vec![PeerEntry { term: Term(3), index: RaftIndex(index + 1), payload }];
    message
}

pub fn on_system(test: impl Future<Output = ()> + 'static) {
    actix_rt::System::new().block_on(async {
        tokio::time::timeout(4 * PATIENCE, test).await.expect("the test ends");
    });
}
