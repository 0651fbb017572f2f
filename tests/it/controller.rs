//! The controller over a real log: changes reach the catalogue and survive a restart, and nodes found and
//! join clusters. Two nodes read one log, as if it were replicated, and call each other within the process.

use duramen::node::controller::spawn_controller;
use duramen::testing::{PATIENCE, TestNode, until_async, until_ok_async};
use duramen_actors::controller::{
    Control, ControlParts, Formation, FormationHost, FormationOptions, MaintenanceOptions,
    PeerCalls, ReplicaControl,
};
use duramen_actors::handle::PartitionHandle;
use duramen_api::control::{
    Answered, Answering, ControlApi, ControlError, Joined, KnownMember, NodeJoinRequest,
};
use duramen_api::live::LiveCluster;
use duramen_api::partition::PartitionApi;
use duramen_api::presence::{Presence, PresenceBoard, Present, Seen};
use duramen_metadata::cluster::{
    Catalogue, Command, NodeReport, NodeState, Outcome, RejectionKind, ReplicaState, TopicSettings,
};
use duramen_model::{GroupId, NodeId, Record, ReplicaId, SystemClock, Term, Timestamp, TopicName};
use duramen_observe::{Hub, HubLimits};
use duramen_raft::Membership;
use duramen_supervision::{
    Environment, Exhausted, Strategy, Supervisor, SupervisorSpec, TreeHandle,
};
use slog::{Logger, o};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The nodes by address.
#[derive(Debug, Default)]
struct Network(Mutex<BTreeMap<String, Control>>);

impl Network {
    fn at(&self, addr: &str) -> Result<Control, ControlError> {
        let known = self.0.lock().unwrap().get(addr).cloned();
        known.ok_or_else(|| ControlError::Unavailable {
            message: format!("nobody listens at {addr}"),
            retry_after: Duration::from_millis(10),
        })
    }
}

#[derive(Debug)]
struct Calls(Arc<Network>);

impl PeerCalls for Calls {
    fn change(
        &self,
        addr: String,
        _: String,
        _: NodeId,
        command: bytes::Bytes,
    ) -> Answering<Answered<bytes::Bytes>> {
        let there = self.0.at(&addr);
        Box::pin(async move { there?.change_here(command).await })
    }

    fn join(&self, addr: String, request: NodeJoinRequest) -> Answering<Answered<Joined>> {
        let there = self.0.at(&addr);
        Box::pin(async move { there?.join_here(request).await })
    }
}

/// The replicas that group 0 was told to have.
#[derive(Debug, Default)]
struct Acts(Mutex<Vec<ReplicaId>>);

impl ReplicaControl for Acts {
    fn desire(&self, group: GroupId, replicas: Vec<ReplicaId>) -> Result<(), String> {
        assert_eq!(group, GroupId::CONTROLLER);
        *self.0.lock().unwrap() = replicas;
        Ok(())
    }

    fn transfer(&self, _: GroupId, _: Option<ReplicaId>) -> Result<(), String> {
        Err("nobody asks for it here".into())
    }
}

/// A data directory in memory, with a replica of group 0 that exists already.
#[derive(Debug)]
struct Directory {
    cluster: Mutex<Option<(String, NodeId)>>,
    planted: Mutex<Vec<(ReplicaId, Formation)>>,
    handle: PartitionHandle,
}

impl FormationHost for Directory {
    fn meet(&self, _: &[KnownMember]) {}

    fn cluster(&self) -> Option<(String, NodeId)> {
        self.cluster.lock().unwrap().clone()
    }

    fn set_cluster(&self, cluster_id: &str, node: NodeId) -> Result<(), String> {
        *self.cluster.lock().unwrap() = Some((cluster_id.into(), node));
        Ok(())
    }

    fn plant(&self, me: ReplicaId, birth: Formation) -> PartitionHandle {
        self.planted.lock().unwrap().push((me, birth));
        self.handle.clone()
    }
}

struct Member {
    control: Control,
    live: Arc<LiveCluster>,
    presence: PresenceBoard,
    acts: Arc<Acts>,
    home: Arc<Directory>,
    tree: TreeHandle,
}

fn node_report(number: u32) -> NodeReport {
    NodeReport {
        uuid: format!("uuid-{number}"),
        name: format!("name-{number}"),
        rpc_addr: format!("127.0.0.1:{number}"),
        gossip_addr: String::new(),
        version: "1.0.0".into(),
        protocol_min: 1,
        protocol_max: duramen_model::PROTOCOL,
        labels: BTreeMap::new(),
    }
}

fn join_request(node: NodeReport) -> NodeJoinRequest {
    NodeJoinRequest { node, cluster_id: String::new() }
}

impl Member {
    fn start(
        node: &TestNode,
        network: &Arc<Network>,
        me: NodeReport,
        joins: bool,
        cluster: Option<(String, NodeId)>,
    ) -> Self {
        let logger = Logger::root(slog::Discard, o!());
        let live = Arc::new(LiveCluster::default());
        let presence = PresenceBoard::default();
        let acts = Arc::new(Acts::default());
        let clock = Arc::new(SystemClock::new());
        let control = Control::new(ControlParts {
            live: Arc::clone(&live),
            presence: presence.clone(),
            calls: Arc::new(Calls(Arc::clone(network))),
            acts: Arc::clone(&acts) as _,
            clock: clock.clone(),
            logger: logger.clone(),
        });
        network.0.lock().unwrap().insert(me.rpc_addr.clone(), control.clone());
        let home = Arc::new(Directory {
            cluster: Mutex::new(cluster),
            planted: Mutex::default(),
            handle: node.log().clone(),
        });
        let limits = HubLimits { entries_max: 16, lines_per_second_max: 0 };
        let root = Supervisor::new(
            SupervisorSpec::new("controller", Strategy::OneForOne, Exhausted::Quarantine),
            Environment {
                clock,
                seed: 1,
                logger: logger.clone(),
                hub: Hub::new(logger, None, limits),
                crashes: None,
            },
        );
        let addrs = if joins { vec!["127.0.0.1:1".into()] } else { Vec::new() };
        let formation = FormationOptions::new(me, joins, addrs, "cluster-1".into());
        let dir = Arc::clone(&home) as Arc<dyn FormationHost>;
        spawn_controller(&root, &control, dir, formation, MaintenanceOptions::default());
        Self { control, live, presence, acts, home, tree: root.start() }
    }

    /// The first node of a cluster, leading its controller.
    fn founder(node: &TestNode, network: &Arc<Network>) -> Self {
        let member = Self::start(node, network, node_report(1), false, None);
        let members = Arc::new(Membership::lone(ReplicaId::FIRST));
        member.live.leaders.leads_here(GroupId::CONTROLLER, Term(1), ReplicaId::FIRST, members);
        member
    }

    fn joiner(node: &TestNode, network: &Arc<Network>, me: NodeReport) -> Self {
        let member = Self::start(node, network, me, true, None);
        member.live.leaders.learn(GroupId::CONTROLLER, Term(1), Some(ReplicaId::FIRST));
        member
    }

    async fn catalogue_when(
        &self,
        what: &str,
        holds: impl Fn(&Catalogue) -> bool,
    ) -> Arc<Catalogue> {
        until_ok_async(what, async || {
            let catalogue = self.control.catalogue();
            if holds(&catalogue) { Ok(catalogue) } else { Err(catalogue) }
        })
        .await
    }

    async fn change(&self, command: Command) -> Result<Outcome, ControlError> {
        tokio::time::timeout(PATIENCE, self.control.change(command)).await.unwrap()
    }

    async fn end(self) {
        let ended = tokio::time::timeout(PATIENCE, self.tree.shutdown()).await;
        ended.expect("it ends in time").expect("nothing escalates");
    }
}

fn create(name: &str, partitions: u32) -> Command {
    Command::CreateTopic {
        name: TopicName::new(name).unwrap(),
        partitions,
        replication_factor: 3,
        settings: TopicSettings::default(),
    }
}

fn on_control_thread(work: impl Future<Output = ()> + 'static) {
    actix_rt::System::new().block_on(work);
}

#[test]
fn a_lone_node_founds_a_cluster_and_finds_it_again_after_a_restart() {
    let node = TestNode::start();
    on_control_thread(async move {
        let network = Arc::new(Network::default());
        let member = Member::founder(&node, &network);
        member.catalogue_when("founded", Catalogue::is_founded).await;
        assert_eq!(member.change(create("orders", 3)).await, Ok(Outcome::Done));
        let twice = member.change(create("orders", 3)).await.unwrap_err();
        assert!(matches!(&twice, ControlError::Rejected(no) if no.kind == RejectionKind::Exists));
        let before = member
            .catalogue_when("its members are reported", |c| {
                c.controller.voters == [ReplicaId::FIRST]
            })
            .await;
        until_async("group 0 is told whom it consists of", async || {
            *member.acts.0.lock().unwrap() == [ReplicaId::FIRST]
        })
        .await;
        until_async("it is written down", async || member.home.cluster().is_some()).await;
        assert_eq!(member.home.cluster(), Some(("cluster-1".into(), NodeId(1))));
        member.end().await;

        let node = node.stop().start();
        let known = Some(("cluster-1".into(), NodeId(1)));
        let moved = NodeReport { rpc_addr: "127.0.0.1:77".into(), ..node_report(1) };
        let member = Member::start(&node, &network, moved, false, known);
        let after = member.catalogue_when("read again", |c| c.topics.len() == 2).await;
        assert_eq!(after.topics, before.topics);
        assert_eq!(*member.home.planted.lock().unwrap(), [(ReplicaId::FIRST, Formation::Known)]);
        let members = Arc::new(Membership::lone(ReplicaId::FIRST));
        member.live.leaders.leads_here(GroupId::CONTROLLER, Term(2), ReplicaId::FIRST, members);
        let moved = |c: &Catalogue| c.nodes[&NodeId(1)].rpc_addr == "127.0.0.1:77";
        member.catalogue_when("the new address is known", moved).await;
        member.end().await;
    });
}

#[test]
fn a_request_before_the_cluster_is_founded_is_answered_afterwards() {
    let node = TestNode::start();
    on_control_thread(async move {
        let member = Member::founder(&node, &Arc::new(Network::default()));
        // As if the cluster were half formed: there is a log to write to, and it is empty.
        member.control.open(NodeId(1), node.log().clone());
        assert_eq!(member.change(create("early", 1)).await, Ok(Outcome::Done));
        assert!(member.control.catalogue().topics.contains_key("early"));
        member.end().await;
    });
}

#[test]
fn a_node_joins_gets_replicas_and_changes_the_catalogue_through_the_leader() {
    let node = TestNode::start();
    on_control_thread(async move {
        let network = Arc::new(Network::default());
        let second = Member::joiner(&node, &network, node_report(2));
        let first = Member::founder(&node, &network);
        second.catalogue_when("it knows the catalogue", |c| c.nodes.contains_key(&NodeId(2))).await;
        until_async("it is written down", async || second.home.cluster().is_some()).await;
        assert_eq!(second.home.cluster(), Some(("cluster-1".into(), NodeId(2))));
        let me = ReplicaId::new(NodeId(2), 1);
        assert_eq!(*second.home.planted.lock().unwrap(), [(me, Formation::Join)]);
        let wanted = [ReplicaId::FIRST, me];
        until_async("group 0 is told of it", async || *first.acts.0.lock().unwrap() == wanted)
            .await;

        let spread = first
            .catalogue_when("the first topic is spread", |c| {
                c.placement(GroupId::LOG).is_some_and(|p| p.replicas.len() == 2)
            })
            .await;
        let replica = spread.placement(GroupId::LOG).unwrap().replicas[1];
        assert_eq!(replica.state, ReplicaState::Joining);
        let voters = BTreeSet::from([ReplicaId::FIRST, replica.id]);
        let members = Arc::new(Membership { voters, ..Membership::default() });
        first.live.leaders.leads_here(GroupId::LOG, Term(1), ReplicaId::FIRST, members);
        second
            .catalogue_when("what the group's leader tells is known everywhere", |c| {
                let replicas = &c.placement(GroupId::LOG).unwrap().replicas;
                replicas.get(1).is_some_and(|replica| replica.state == ReplicaState::Member)
            })
            .await;

        assert_eq!(second.change(create("orders", 2)).await, Ok(Outcome::Done));
        let here = second.control.catalogue();
        assert!(here.topics.contains_key(&TopicName::new("orders").unwrap()), "applied here too");
        let twice = second.change(create("orders", 2)).await.unwrap_err();
        assert!(matches!(&twice, ControlError::Rejected(no) if no.kind == RejectionKind::Exists));
        first.end().await;
        second.end().await;
    });
}

#[test]
fn a_leaving_node_hands_over_and_is_taken_out() {
    let node = TestNode::start();
    on_control_thread(async move {
        let network = Arc::new(Network::default());
        let first = Member::founder(&node, &network);
        first.catalogue_when("founded", Catalogue::is_founded).await;
        let second = Member::joiner(&node, &network, node_report(2));
        first.catalogue_when("it has a replica", |c| c.hosted_by(NodeId(2)).next().is_some()).await;
        first.change(Command::Leave { node: NodeId(2) }).await.unwrap();
        // The group's leader still reports only itself: the other replica never became a voter.
        let members = Arc::new(Membership::lone(ReplicaId::FIRST));
        first.live.leaders.leads_here(GroupId::LOG, Term(1), ReplicaId::FIRST, members);
        first
            .catalogue_when("it is out", |c| c.nodes[&NodeId(2)].state == NodeState::Removed)
            .await;
        let back = second.change(Command::Leave { node: NodeId(9) }).await.unwrap_err();
        assert!(matches!(back, ControlError::Rejected(_)), "{back:?}");
        first.end().await;
        second.end().await;
    });
}

#[test]
fn a_node_of_another_cluster_does_not_join() {
    let node = TestNode::start();
    on_control_thread(async move {
        let network = Arc::new(Network::default());
        let first = Member::founder(&node, &network);
        first.catalogue_when("founded", Catalogue::is_founded).await;
        let refused = async |request: NodeJoinRequest| {
            let refused = first.control.join_here(request).await.unwrap_err();
            let ControlError::Rejected(no) = refused else { panic!("{refused:?}") };
            assert_eq!(no.kind, RejectionKind::Foreign);
            no.message
        };
        let other =
            refused(NodeJoinRequest { cluster_id: "other".into(), ..join_request(node_report(2)) })
                .await;
        assert!(other.contains("belongs to another cluster (other)"), "{other}");
        let wiped =
            refused(join_request(NodeReport { uuid: "fresh".into(), ..node_report(1) })).await;
        assert!(wiped.contains("duramen node replace name-1"), "{wiped}");
        let newer = refused(join_request(NodeReport {
            protocol_min: 90,
            protocol_max: 90,
            ..node_report(2)
        }))
        .await;
        assert!(newer.contains("speaks protocols 90 to 90, the cluster 1"), "{newer}");
        assert_eq!(first.control.catalogue().nodes.len(), 1);
        first.end().await;
    });
}

#[test]
fn a_member_that_is_silent_gets_nothing_new() {
    let node = TestNode::start();
    on_control_thread(async move {
        let network = Arc::new(Network::default());
        let first = Member::founder(&node, &network);
        first.catalogue_when("founded", Catalogue::is_founded).await;
        let present = |number: u32, seen| Present {
            uuid: format!("uuid-{number}"),
            node: Some(NodeId(number)),
            cluster_id: "cluster-1".into(),
            name: format!("name-{number}"),
            rpc_addr: format!("127.0.0.1:{number}"),
            gossip_addr: String::new(),
            protocol_max: duramen_model::PROTOCOL,
            labels: Default::default(),
            told: Default::default(),
            seen,
            since: Duration::ZERO,
        };
        let all = [present(1, Seen::Alive), present(2, Seen::Dead), present(3, Seen::Alive)];
        let all: Presence = all.into_iter().map(|one| (one.uuid.clone(), one)).collect();
        first.presence.tell(all);
        for number in [2, 3] {
            first.control.join_here(join_request(node_report(number))).await.unwrap();
        }
        // As voters of the controller, both have answered before. Only gossip tells them apart.
        let members = Membership::of([1, 2, 3].map(|node| ReplicaId::new(NodeId(node), 1)));
        first.live.leaders.leads_here(
            GroupId::CONTROLLER,
            Term(1),
            ReplicaId::FIRST,
            members.into(),
        );
        first.change(create("orders", 6)).await.unwrap();
        let catalogue = first.control.catalogue();
        let orders = &catalogue.topics[&TopicName::new("orders").unwrap()];
        for placement in &orders.partitions {
            assert!(placement.on(NodeId(2)).is_none(), "{placement:?}");
            assert_eq!(placement.replicas.len(), 2, "{placement:?}");
        }
        first.end().await;
    });
}

#[test]
fn an_eighth_node_that_never_responded_is_no_voter_of_a_new_topic() {
    let node = TestNode::start();
    on_control_thread(async move {
        let first = Member::founder(&node, &Arc::default());
        first.catalogue_when("founded", Catalogue::is_founded).await;
        for number in 2..=8 {
            first.control.join_here(join_request(node_report(number))).await.unwrap();
        }
        let members = Membership::of((1..=7).map(|node| ReplicaId::new(NodeId(node), 1)));
        first.live.leaders.leads_here(
            GroupId::CONTROLLER,
            Term(1),
            ReplicaId::FIRST,
            members.into(),
        );
        first.change(create("orders", 16)).await.unwrap();
        let catalogue = first.control.catalogue();
        let orders = &catalogue.topics[&TopicName::new("orders").unwrap()];
        let has_voter_on = |node| {
            let mut replicas = orders.partitions.iter().filter_map(|it| it.on(NodeId(node)));
            replicas.any(|replica| replica.state == ReplicaState::Member)
        };
        assert!(has_voter_on(7), "{orders:?}");
        assert!(!has_voter_on(8), "{orders:?}");
        first.end().await;
    });
}

#[test]
fn a_cluster_of_64_nodes_rejects_a_new_node_but_not_a_member() {
    let node = TestNode::start();
    on_control_thread(async move {
        let first = Member::founder(&node, &Arc::default());
        first.catalogue_when("founded", Catalogue::is_founded).await;
        for number in 2..=64 {
            first.control.join_here(join_request(node_report(number))).await.unwrap();
        }
        let error = first.control.join_here(join_request(node_report(65))).await.unwrap_err();
        assert!(error.to_string().contains("the maximum of 64 nodes"), "{error}");
        first.control.join_here(join_request(node_report(64))).await.unwrap();
        first.end().await;
    });
}

#[test]
fn a_record_of_a_newer_program_stops_the_catalogue_and_says_so() {
    let node = TestNode::start();
    on_control_thread(async move {
        let network = Arc::new(Network::default());
        let member = Member::founder(&node, &network);
        member.catalogue_when("founded", Catalogue::is_founded).await;
        let newer = Record::of_value(br#"{"v":9,"command":{}}"#.to_vec(), Timestamp(1));
        node.log().propose_records(vec![newer]).unwrap().await.unwrap();
        let refused = member.change(create("orders", 1)).await.unwrap_err();
        let text = refused.to_string();
        assert!(
            text.contains("reads format 1 of the catalogue, the cluster writes 9: upgrade"),
            "{text}"
        );
        assert!(member.control.catalogue().is_founded(), "what was known stays known");
        member.end().await;
    });
}
