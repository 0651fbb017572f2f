//! Tests the admin service against an in-memory catalogue that applies each command immediately.

use super::*;
use bytes::Bytes;
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::control::{
    Answered, Answering, ControlApi, ControlError, Joined, NodeJoinRequest,
};
use duramen_api::end_offsets::EndOffsetsFuture;
use duramen_api::groups::TopicPartition;
use duramen_api::image::ImageChannel;
use duramen_api::live::LiveCluster;
use duramen_api::presence::{Connections, Presence, PresenceBoard, Present, Seen};
use duramen_client::wire::pb::duramen::v1::admin_server::Admin;
use duramen_frontends::grpc::ConnectedClient;
use duramen_metadata::cluster::PROTOCOL;
use duramen_metadata::cluster::{Catalogue, NodeReport, NodeState, OnBehalf};
use duramen_model::{Caller, GroupId, ManualClock, NodeId, ReplicaId, Term};
use duramen_model::{Offset, PREVIOUS_PROTOCOL};
use duramen_net::connections::ConnectionActivityTracker;
use duramen_observe::InvalidRequestLog;
use parking_lot::Mutex;
use slog::{Logger, o};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Code;

#[derive(Debug)]
struct AlwaysHealthy;

impl HealthApi for AlwaysHealthy {
    fn is_sick(&self) -> bool {
        false
    }

    fn problems(&self) -> Vec<pb::NodeProblem> {
        Vec::new()
    }
}

#[derive(Debug)]
struct InMemoryController(ImageChannel);

impl InMemoryController {
    fn apply(&self, command: &Command) -> Result<Outcome, ControlError> {
        let mut catalogue = Catalogue::clone(&self.0.now());
        let outcome = catalogue.apply(command)?;
        self.0.publish_own(catalogue, NodeId(1));
        Ok(outcome)
    }
}

impl ControlApi for InMemoryController {
    fn images(&self) -> &ImageChannel {
        &self.0
    }

    fn leader(&self) -> Option<NodeId> {
        Some(NodeId(1))
    }

    fn change_for(&self, _: Option<OnBehalf>, command: Command) -> Answering<Outcome> {
        let outcome = self.apply(&command);
        Box::pin(async move { outcome })
    }

    fn change_here(&self, _: Bytes) -> Answering<Answered<Bytes>> {
        unreachable!("for nodes")
    }

    fn join_here(&self, _: NodeJoinRequest) -> Answering<Answered<Joined>> {
        unreachable!("for nodes")
    }
}

#[derive(Debug, Default)]
struct LeaderTransferRecorder(Mutex<Vec<(GroupId, Option<ReplicaId>)>>);

impl ReplicaControl for LeaderTransferRecorder {
    fn desire(&self, _: GroupId, _: Vec<ReplicaId>) -> Result<(), String> {
        unreachable!("the controller's own affair")
    }

    fn transfer(&self, group: GroupId, to: Option<ReplicaId>) -> Result<(), String> {
        self.0.lock().push((group, to));
        Ok(())
    }
}

/// The nodes to which the node under test has no connection.
#[derive(Debug, Default)]
struct UnreachableNodeSet(Mutex<BTreeSet<NodeId>>);

impl Connections for UnreachableNodeSet {
    fn reaches(&self, node: NodeId) -> bool {
        !self.misses(node)
    }

    fn misses(&self, node: NodeId) -> bool {
        self.0.lock().contains(&node)
    }
}

fn node_self(number: u32) -> NodeReport {
    NodeReport {
        uuid: format!("uuid-{number}"),
        name: format!("name-{number}"),
        rpc_addr: format!("127.0.0.1:{number}"),
        gossip_addr: String::new(),
        version: "1.0.0".into(),
        protocol_min: 1,
        protocol_max: PREVIOUS_PROTOCOL,
        labels: BTreeMap::new(),
    }
}

struct AdminServiceFixture {
    service: AdminService,
    control: Arc<InMemoryController>,
    acts: Arc<LeaderTransferRecorder>,
    missed: Arc<UnreachableNodeSet>,
}

impl AdminServiceFixture {
    /// Creates a cluster of three nodes with the given gossip states. Each node has a replica of the topic `log`, and
    /// node 1 serves the requests.
    fn of(seen: [Seen; 3]) -> Self {
        let control = Arc::new(InMemoryController(ImageChannel::default()));
        let presence = PresenceBoard::default();
        let mut board = Presence::new();
        let found = Command::Found { cluster_id: "c1".into(), node: node_self(1) };
        control.apply(&found).unwrap();
        for (number, seen) in (1..).zip(seen) {
            control.apply(&Command::Register(node_self(number))).unwrap();
            let NodeReport { uuid, name, rpc_addr, gossip_addr, protocol_max, .. } =
                node_self(number);
            let node = Some(NodeId(number));
            let cluster_id = "c1".into();
            let since = Duration::ZERO;
            let present = Present {
                uuid: uuid.clone(),
                node,
                cluster_id,
                name,
                rpc_addr,
                gossip_addr,
                protocol_max,
                labels: Default::default(),
                told: Default::default(),
                seen,
                since,
            };
            board.insert(uuid, present);
        }
        presence.tell(board);
        let group = GroupId::LOG.raw();
        let mut voters = vec![ReplicaId::FIRST];
        for node in [NodeId(2), NodeId(3)] {
            let given = control.apply(&Command::AddReplica { group, node }).unwrap();
            let Outcome::Replica(replica) = given else { panic!("{given:?}") };
            voters.push(replica);
        }
        for (group, voters) in [(group, voters), (0, (1..=3).map(first_of).collect())] {
            let learners = Vec::new();
            control.apply(&Command::GroupIs { group, term: Term(1), voters, learners }).unwrap();
        }
        let live = Arc::new(LiveCluster::default());
        live.leaders.learn(GroupId::LOG, Term(1), Some(ReplicaId::FIRST));
        live.leaders.learn(GroupId::CONTROLLER, Term(1), Some(ReplicaId::FIRST));
        for node in [2, 3] {
            live.conditions.learn_status(NodeId(node), Default::default());
        }
        let acts = Arc::new(LeaderTransferRecorder::default());
        let gate = duramen_metadata::access::Gate::default();
        let missed = Arc::new(UnreachableNodeSet::default());
        let dead = (1..).zip(seen).filter(|(_, seen)| *seen == Seen::Dead);
        missed.0.lock().extend(dead.map(|(number, _)| NodeId(number)));
        let peers = missed.clone() as _;
        let view = ClusterView { control: control.clone() as _, live, presence, peers, gate };
        let service = AdminService {
            topic_defaults: TopicDefaults::default(),
            plugins: Arc::default(),
            topics: None,
            end_offsets: Arc::new(NoLeaders),
            transactions: None,
            groups: None,
            links: PeerConnectionPool::new(None, Default::default()),
            health: Arc::new(AlwaysHealthy),
            view,
            replica_control: acts.clone() as _,
            allows_anonymous_admin: false,
            wait_max: Duration::from_secs(10),
            replication_default: 2,
            setting_to_store: |_, value| Ok(value.into()),
            directory: None,
            schemas: None,
            compaction: None,
            integrity: None,
            backups: None,
        };
        Self { service, control, acts, missed }
    }

    fn status(&self) -> pb::ClusterStatus {
        self.service.view.status()
    }
}

fn first_of(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

fn all_alive() -> AdminServiceFixture {
    AdminServiceFixture::of([Seen::Alive; 3])
}

fn create(name: &str) -> Request<pb::CreateTopicRequest> {
    Request::new(pb::CreateTopicRequest { name: name.into(), ..Default::default() })
}

#[tokio::test]
async fn an_upgrade_is_finished_when_asked_and_once_all_nodes_run_the_new_version() {
    let cluster = all_alive();
    let finish = || Request::new(pb::FinishUpgradeRequest::default());
    let early = cluster.service.finish_upgrade(finish()).await.unwrap_err();
    for part in ["name-1 (node 1)", "name-2 (node 2)", "name-3 (node 3)", "upgrade them first"] {
        assert!(early.message().contains(part), "{}", early.message());
    }
    for number in 1..=3 {
        let upgraded = NodeReport { protocol_max: PROTOCOL, ..node_self(number) };
        cluster.control.apply(&Command::Register(upgraded)).unwrap();
    }
    let status = cluster.status();
    assert_eq!((status.protocol, status.protocol_available), (PREVIOUS_PROTOCOL, PROTOCOL));
    let done = cluster.service.finish_upgrade(finish()).await.unwrap().into_inner();
    assert_eq!(done.protocol, PROTOCOL);
    assert_eq!(cluster.status().protocol, PROTOCOL);
    let again = cluster.service.finish_upgrade(finish()).await.unwrap().into_inner();
    assert_eq!(again.protocol, PROTOCOL, "asking again changes nothing");
}

#[tokio::test]
async fn a_topic_is_created_described_altered_and_deleted() {
    let cluster = all_alive();
    let made = cluster.service.create_topic(create("orders")).await.unwrap().into_inner();
    assert_eq!((made.partitions.len(), made.replication_factor), (1, 2), "the defaults");
    let alter = pb::AlterTopicRequest {
        name: "orders".into(),
        partitions: 4,
        replication_factor: 0,
        settings: Some(pb::TopicSettings {
            values: [("retention_age".to_owned(), "7d".to_owned())].into(),
        }),
        force: true,
    };
    let altered = cluster.service.alter_topic(Request::new(alter)).await.unwrap().into_inner();
    assert_eq!((altered.partitions.len(), altered.replication_factor), (4, 2));
    assert_eq!(altered.settings.unwrap().values["retention_age"], "7d");
    let list = cluster.service.list_topics(Request::new(pb::ListTopicsRequest {})).await.unwrap();
    let names: Vec<_> = list.into_inner().topics.into_iter().map(|topic| topic.name).collect();
    assert_eq!(names, ["log", "orders"]);
    let delete = || Request::new(pb::DeleteTopicRequest { name: "orders".into() });
    cluster.service.delete_topic(delete()).await.unwrap();
    let gone = cluster.service.delete_topic(delete()).await.unwrap_err();
    assert_eq!(gone.code(), Code::NotFound);
    assert!(gone.message().contains("duramen topic create orders"), "{}", gone.message());
}

#[tokio::test]
async fn a_deletion_names_the_topic_that_existed_when_it_was_requested() {
    let cluster = all_alive();
    for number in 1..=3 {
        let upgraded = NodeReport { protocol_max: PROTOCOL, ..node_self(number) };
        cluster.control.apply(&Command::Register(upgraded)).unwrap();
    }
    cluster.control.apply(&Command::RaiseProtocol { protocol: PROTOCOL }).unwrap();
    cluster.service.create_topic(create("orders")).await.unwrap();
    let name = topic_name("orders").unwrap();
    let deletion = crate::topic_deletion::command(&*cluster.control, name, Duration::from_secs(10));
    let deletion = deletion.await.unwrap();
    cluster.control.apply(&deletion).unwrap();
    cluster.service.create_topic(create("orders")).await.unwrap();
    assert!(cluster.control.apply(&deletion).is_err(), "the new topic was deleted");
}

#[tokio::test]
async fn an_invalid_request_is_refused_with_advice() {
    let cluster = all_alive();
    let twice = cluster.service.create_topic(create("log")).await.unwrap_err();
    assert_eq!(twice.code(), Code::AlreadyExists);
    let name = cluster.service.create_topic(create("../log")).await.unwrap_err();
    assert_eq!(name.code(), Code::InvalidArgument);
    let asked = pb::DescribeTopicRequest { name: "lag".into() };
    let unknown = cluster.service.describe_topic(Request::new(asked)).await.unwrap_err();
    assert!(unknown.message().contains("duramen topic list"), "{}", unknown.message());
    let asked = pb::LeaveNodeRequest { node: "n9".into(), force: true };
    let unknown = cluster.service.leave_node(Request::new(asked)).await.unwrap_err();
    assert!(unknown.message().contains("name-2 (node 2)"), "{}", unknown.message());
}

#[tokio::test]
async fn by_default_only_callers_on_the_nodes_machine_change_the_cluster() {
    let mut cluster = all_alive();
    let stranger = || {
        let clock = Arc::new(ManualClock::default());
        let invalid_requests = InvalidRequestLog::new(clock, Logger::root(slog::Discard, o!()));
        let mut request = create("orders");
        let peer = "192.0.2.1:9".parse().unwrap();
        request.extensions_mut().insert(ConnectedClient {
            peer,
            caller: Caller::nobody(),
            invalid_requests,
            slot: ConnectionActivityTracker::default(),
            responses: Default::default(),
        });
        request
    };
    let refused = cluster.service.create_topic(stranger()).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert_eq!(cluster.control.catalogue().topics.len(), 1);
    cluster.service.allows_anonymous_admin = true;
    cluster.service.create_topic(stranger()).await.unwrap();
}

#[tokio::test]
async fn a_node_is_not_removed_where_a_group_needs_it_unless_forced() {
    let cluster = AdminServiceFixture::of([Seen::Alive, Seen::Alive, Seen::Dead]);
    let remove =
        |node: &str, force| Request::new(pb::RemoveNodeRequest { node: node.into(), force });
    let refused = cluster.service.remove_node(remove("name-2", false)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    for part in ["controller, log/0", "duramen node leave name-2", "--force"] {
        assert!(refused.message().contains(part), "{}", refused.message());
    }
    let dead = cluster.service.remove_node(remove("name-3", false)).await.unwrap().into_inner();
    assert!(dead.warnings.is_empty(), "{:?}", dead.warnings);
    let forced = cluster.service.remove_node(remove("name-2", true)).await.unwrap().into_inner();
    assert_eq!(forced.warnings.len(), 2, "no majority, and it is there: {:?}", forced.warnings);
    assert_eq!(cluster.control.catalogue().nodes[&NodeId(2)].state, NodeState::Removed);
    let problems = cluster.status().troubles.join("; ");
    assert!(problems.contains("log/0 has no leader that can commit: 1 of its 3"), "{problems}");
}

#[tokio::test]
async fn a_dead_node_is_not_advised_to_leave() {
    let cluster = AdminServiceFixture::of([Seen::Alive, Seen::Dead, Seen::Dead]);
    let request = Request::new(pb::RemoveNodeRequest { node: "name-3".into(), force: false });
    let refused = cluster.service.remove_node(request).await.unwrap_err();
    assert!(refused.message().contains("bring it or other members"), "{}", refused.message());
    assert!(!refused.message().contains("node leave"), "{}", refused.message());
}

#[tokio::test]
async fn n3_is_the_node_of_that_name_and_number_3_only_where_no_node_was_ever_called_so() {
    let cluster = all_alive();
    let named = |number: u32, name: &str| NodeReport { name: name.into(), ..node_self(number) };
    cluster.control.apply(&Command::Register(named(2, "n3"))).unwrap();
    let leave = |node: &str| Request::new(pb::LeaveNodeRequest { node: node.into(), force: true });
    let done = cluster.service.leave_node(leave("n3")).await.unwrap().into_inner();
    assert_eq!(done.node, 2, "{}", done.message);
    assert!(done.message.starts_with("n3 (node 2) hands over"), "{}", done.message);
    cluster.control.apply(&Command::Remove { node: NodeId(2) }).unwrap();
    let again = cluster.service.leave_node(leave("n3")).await.unwrap_err();
    assert_eq!(again.code(), Code::NotFound, "it is gone, and number 3 is another: {again}");
    assert_eq!(cluster.control.catalogue().nodes[&NodeId(3)].state, NodeState::Active);
    // No node was ever named `n1`, so the argument is taken as node id 1.
    assert_eq!(cluster.service.leave_node(leave("n1")).await.unwrap().into_inner().node, 1);
}

#[tokio::test]
async fn only_a_dead_node_is_replaced_and_its_replicas_go_to_the_named_node() {
    let cluster = AdminServiceFixture::of([Seen::Alive, Seen::Alive, Seen::Dead]);
    cluster.control.apply(&Command::Register(node_self(4))).unwrap();
    let replace = |dead: &str, replacement: &str| {
        let dead = dead.into();
        let replacement = replacement.into();
        Request::new(pb::ReplaceNodeRequest { dead, replacement })
    };
    let living = cluster.service.replace_node(replace("2", "4")).await.unwrap_err();
    assert_eq!(living.code(), Code::FailedPrecondition);
    let done = cluster.service.replace_node(replace("3", "name-4")).await.unwrap().into_inner();
    assert!(done.message.contains("1 of its replicas go to name-4 (node 4)"), "{}", done.message);
    let catalogue = cluster.control.catalogue();
    assert_eq!(catalogue.nodes[&NodeId(3)].state, NodeState::Leaving);
    assert!(catalogue.placement(GroupId::LOG).unwrap().on(NodeId(4)).is_some());
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_only_to_a_member_and_success_means_that_it_leads() {
    let cluster = all_alive();
    cluster.control.apply(&Command::Register(node_self(4))).unwrap();
    let transfer = |to: &str| {
        let topic = "log".into();
        let to = to.into();
        Request::new(pb::TransferLeaderRequest { topic, partition: 0, to })
    };
    let refused = cluster.service.transfer_leader(transfer("4")).await.unwrap_err();
    assert!(
        refused.message().contains("members are name-1 (node 1), name-2"),
        "{}",
        refused.message()
    );
    let live = &cluster.service.view.live;
    let stalled =
        NodeSelfReportedHealth { is_disk_stalled: true, ..NodeSelfReportedHealth::default() };
    live.conditions.learn(NodeId(2), stalled);
    let refused = cluster.service.transfer_leader(transfer("name-2")).await.unwrap_err();
    assert!(refused.message().contains("its disk has stalled"), "{}", refused.message());

    let placement = || cluster.control.catalogue().placement(GroupId::LOG).unwrap().clone();
    let preferred = placement().replicas[0].id;
    let unmoved = cluster.service.transfer_leader(transfer("")).await.unwrap_err();
    assert_eq!(unmoved.code(), Code::DeadlineExceeded, "{}", unmoved.message());
    let asked = cluster.acts.0.lock().clone();
    let target = placement().on(NodeId(3)).unwrap().id;
    assert_eq!(asked, [(GroupId::LOG, Some(target))]);
    assert_eq!(placement().replicas[0].id, preferred, "the timeout undoes the preference");

    let election = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        live.leaders.learn(GroupId::LOG, Term(2), Some(target));
    };
    let (moved, ()) = tokio::join!(cluster.service.transfer_leader(transfer("name-3")), election);
    assert_eq!(moved.unwrap().into_inner().leader, 3);
    assert_eq!(placement().replicas[0].id, target);
}

#[test]
fn a_status_lists_the_problems() {
    let well = all_alive().status();
    assert!(well.healthy, "{:?}", well.troubles);
    assert_eq!((well.controller_leader, well.nodes[2].replicas, well.nodes[0].leaders), (1, 1, 1));
    assert!(well.nodes.iter().all(|node| node.controller_voter));

    let cluster = AdminServiceFixture::of([Seen::Alive, Seen::Suspect, Seen::Dead]);
    let newer = NodeReport { version: "2.0.0".into(), ..node_self(2) };
    cluster.control.apply(&Command::Register(newer)).unwrap();
    cluster.control.apply(&Command::Leave { node: NodeId(3) }).unwrap();
    cluster.service.view.live.leaders.learn(GroupId::LOG, Term(9), None);
    cluster.control.apply(&Command::Register(node_self(4))).unwrap();
    let status = cluster.status();
    assert!(!status.healthy);
    let troubles = status.troubles.join("\n");
    for part in [
        "name-2 (node 2, 127.0.0.1:2) is not there: gossip sees it as suspect",
        "name-3 (node 3, 127.0.0.1:3) is not there: gossip sees it as dead",
        "name-4 (node 4, 127.0.0.1:4) is not there: gossip sees it as unknown",
        "partition log/0 has no leader",
        "partition log/0 has 2 of 3 replicas",
    ] {
        assert!(troubles.contains(part), "{part}\nis not in\n{troubles}");
    }
    let mixed = "the nodes run different versions: 1.0.0 (name-1, name-3, name-4), 2.0.0 (name-2)";
    let waiting = "the placement of log/0 is waiting: the nodes that could take another replica \
                   are down or in maintenance; bring them back, or add a node";
    assert_eq!(status.notes, [mixed, waiting]);
    assert!(!troubles.contains("versions"), "{troubles}");
    assert_eq!(status.nodes[2].state, "leaving");
    assert_eq!(status.nodes[2].progress, "1 replicas to hand over: log/0");
}

#[test]
fn a_lost_connection_is_reported_before_gossip_notices() {
    let cluster = all_alive();
    assert!(cluster.status().healthy);
    cluster.missed.0.lock().insert(NodeId(2));
    let status = cluster.status();
    assert!(!status.healthy);
    let expected = ["name-2 (node 2, 127.0.0.1:2) is not there: there is no connection to it"];
    assert_eq!(status.troubles, expected);
    assert_eq!(status.nodes[1].presence, "alive", "as gossip still sees it");
    cluster.missed.0.lock().clear();
    assert!(cluster.status().healthy);
}

#[test]
fn a_partition_without_a_majority_is_described_without_a_leader() {
    let cluster = all_alive();
    let view = &cluster.service.view;
    let voters =
        view.control.catalogue().placement(GroupId::LOG).unwrap().voters().collect::<Vec<_>>();
    let members = Arc::new(duramen_model::Membership::of(voters));
    view.live.leaders.leads_here(GroupId::LOG, Term(1), ReplicaId::FIRST, members);
    cluster.missed.0.lock().insert(NodeId(2));
    assert_eq!(cluster.status().topics[0].partitions[0].leader, 1);
    cluster.missed.0.lock().insert(NodeId(3));
    let status = cluster.status();
    assert_eq!(status.topics[0].partitions[0].leader, 0);
    assert_eq!(status.nodes[0].leaders, 0);
}

#[derive(Debug)]
struct NoLeaders;

impl EndOffsetsApi for NoLeaders {
    fn local_end_offsets(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
        vec![None; partitions.len()]
    }

    fn end_offsets(&self, partitions: Vec<TopicPartition>) -> EndOffsetsFuture {
        Box::pin(std::future::ready(self.local_end_offsets(&partitions)))
    }
}
