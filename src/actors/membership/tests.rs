//! Tests of gossip with real sockets on the loopback interface. Each node has its own supervision tree and thread, so
//! that a test can kill it without the node announcing its departure.

#[path = "../../../tests/harness/skip.rs"]
mod skip;

use super::*;
use duramen_api::image::ImageChannel;
use duramen_api::presence::presence_checksum;
use duramen_metadata::cluster::{Catalogue, Node};
use duramen_model::{Clock, NodeId, SystemClock, Timestamp};
use duramen_observe::{Hub, HubLimits};
use duramen_supervision::{
    ActorThread, Environment, Exhausted, Intensity, Strategy, Supervisor, SupervisorSpec,
};
use parking_lot::Mutex;
use slog::{Drain, Logger, OwnedKVList, Record, o};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::AtomicU64;
use std::thread::JoinHandle;
use tokio::sync::oneshot;

/// The timeout of a test's waits. It is generous, because the machine may be busy.
const DEADLINE: Duration = Duration::from_secs(90);

/// A log drain that collects the text of a node's log messages, without their key-value fields.
#[derive(Clone, Default)]
struct LoggedMessages(Arc<std::panic::AssertUnwindSafe<Mutex<Vec<String>>>>);

impl Drain for LoggedMessages {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), slog::Never> {
        self.0.lock().push(record.msg().to_string());
        Ok(())
    }
}

impl LoggedMessages {
    async fn logged(&self, line: &str) {
        until(&format!("the line {line:?}"), || self.0.lock().iter().any(|l| l == line)).await;
    }
}

/// The machine's clock, with the wall time set back to long ago.
#[derive(Debug)]
struct BackdatedClock(SystemClock);

impl Clock for BackdatedClock {
    fn wall(&self) -> Timestamp {
        Timestamp(1_000)
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
}

#[derive(Clone)]
struct GossipNodeSpec {
    known: Option<(String, NodeId)>,
    uuid: &'static str,
    options: MembershipOptions,
    clock: fn() -> Arc<dyn Clock>,
}

fn plan(uuid: &'static str, join: &[String]) -> GossipNodeSpec {
    let ms = Duration::from_millis;
    let options = MembershipOptions {
        addr: "127.0.0.1:0".parse().unwrap(),
        advertise: None,
        join: join.to_vec(),
        key: None,
        multicast: None,
        multicast_rounds: None,
        intervals: GossipIntervals {
            probe: ms(100),
            probe_timeout: ms(50),
            gossip: ms(20),
            rejoin: ms(50),
        },
        connections_max: 32,
        message_bytes_max: 1 << 20,
        message_timeout: Duration::from_secs(5),
        metrics: Arc::default(),
        panics: || 0,
    };
    GossipNodeSpec { known: None, uuid, options, clock: || Arc::new(SystemClock::new()) }
}

fn node(uuid: &str, gossip_addr: String) -> Node {
    Node {
        uuid: uuid.into(),
        name: uuid.into(),
        rpc_addr: "127.0.0.1:8400".into(),
        gossip_addr,
        version: String::new(),
        protocol_max: 1,
        labels: BTreeMap::new(),
        state: NodeState::Active,
    }
}

struct RunningGossipNode {
    uuid: &'static str,
    board: PresenceBoard,
    catalogue: ImageChannel,
    lines: LoggedMessages,
    /// The stop signal. Sending on it makes the node announce its departure, and dropping it stops the node silently.
    end: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

fn start(plan: GossipNodeSpec) -> RunningGossipNode {
    let board = PresenceBoard::default();
    let lines = LoggedMessages::default();
    let catalogue = ImageChannel::default();
    let watched = catalogue.watch();
    let (end, ended) = oneshot::channel();
    let board_inside = board.clone();
    let lines_inside = lines.clone();
    let uuid = plan.uuid;
    let life = async move {
        let clock = (plan.clock)();
        let logger = Logger::root(lines_inside, o!());
        let hub = Hub::new(logger.clone(), None, HubLimits::default());
        let intensity = Intensity { restarts_max: 1000, window: Duration::from_secs(60) };
        let spec = SupervisorSpec {
            intensity,
            ..SupervisorSpec::new("node", Strategy::OneForOne, Exhausted::Escalate)
        };
        let root =
            Supervisor::new(spec, Environment { clock, seed: 7, logger, hub, crashes: None });
        let options = Arc::new(plan.options);
        let me = LocalNodeInfo {
            uuid: uuid.into(),
            name: uuid.into(),
            rpc_addr: "127.0.0.1:8400".into(),
            protocol_max: 1,
            labels: BTreeMap::from([("rack".into(), "a".into())]),
            known: plan.known,
        };
        root.child(super::spec(), ActorThread::Control, move |_, env| {
            let options = Arc::clone(&options);
            MembershipActor::new(env, options, me.clone(), board_inside.clone(), watched.clone())
        });
        let tree = root.start();
        if ended.await.is_ok() {
            tree.shutdown().await.unwrap();
        }
    };
    let thread = std::thread::spawn(move || actix_rt::System::new().block_on(life));
    RunningGossipNode { uuid, board, catalogue, lines, end: Some(end), thread: Some(thread) }
}

impl RunningGossipNode {
    async fn addr(&self) -> String {
        until(&format!("{} gossips", self.uuid), || self.board.now().contains_key(self.uuid)).await;
        self.board.now()[self.uuid].gossip_addr.clone()
    }

    fn seen(&self, seen: Seen) -> Vec<String> {
        let presence = self.board.now();
        presence.values().filter(|p| p.seen == seen).map(|p| p.uuid.clone()).collect()
    }

    async fn sees_alive(&self, wanted: &[&str]) {
        let what = format!("{} sees {wanted:?}", self.uuid);
        until(&what, || self.seen(Seen::Alive) == wanted).await;
    }

    fn kill(mut self) {
        drop(self.end.take());
        self.thread.take().unwrap().join().unwrap();
    }

    fn stop(mut self) {
        self.end.take().unwrap().send(()).unwrap();
        self.thread.take().unwrap().join().unwrap();
    }
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    assert!(tokio::time::timeout(DEADLINE, waiting).await.is_ok(), "not in {DEADLINE:?}: {what}");
}

#[tokio::test]
async fn six_nodes_learn_of_each_other_from_one_miss_two_and_see_them_come_back() {
    const ALL: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let seed = start(plan("a", &[]));
    let join = [seed.addr().await];
    let mut nodes = vec![seed];
    nodes.extend(ALL[1..].iter().map(|uuid| start(plan(uuid, &join))));
    for node in &nodes {
        node.sees_alive(&ALL).await;
    }
    let before = nodes[0].board.now();
    for lost in nodes.split_off(4) {
        lost.kill();
    }
    for node in &nodes {
        node.sees_alive(&ALL[..4]).await;
        assert_eq!(node.seen(Seen::Dead), ALL[4..], "they were lost, and did not leave");
    }
    nodes.extend(ALL[4..].iter().map(|uuid| start(plan(uuid, &join))));
    for node in &nodes {
        node.sees_alive(&ALL).await;
    }
    let views =
        || nodes.iter().map(|node| presence_checksum(&node.board.now())).collect::<BTreeSet<u32>>();
    until("all have the same view", || views().len() == 1).await;
    let after = nodes[0].board.now();
    for uuid in &ALL[4..] {
        assert!(after[*uuid].told.generation > before[*uuid].told.generation, "{uuid}");
        assert_ne!(after[*uuid].gossip_addr, before[*uuid].gossip_addr, "{uuid}");
    }
    assert_ne!(
        presence_checksum(&before),
        presence_checksum(&after),
        "a restart shows in the view"
    );
    nodes.into_iter().for_each(RunningGossipNode::kill);
}

#[tokio::test]
async fn a_member_without_its_catalogue_is_found_by_what_its_directory_says_of_it() {
    let other = start(plan("a", &[]));
    let known = Some(("c0ffee".to_owned(), NodeId(7)));
    let member = start(GossipNodeSpec { known, ..plan("b", &[other.addr().await]) });
    let beginning = Catalogue { cluster_id: "c0ffee".into(), ..Catalogue::default() };
    member.catalogue.update(|image| image.set_catalogue(Arc::new(beginning)));
    let listed = || other.board.now().get("b").map(|b| (b.cluster_id.clone(), b.node));
    until("it is found", || listed() == Some(("c0ffee".into(), Some(NodeId(7))))).await;
    // The membership in the catalogue takes precedence over the one saved in the data directory.
    let removed = Node { state: NodeState::Removed, ..node("b", String::new()) };
    let nodes = [(NodeId(7), removed)].into_iter().collect();
    let founded = Catalogue { cluster_id: "c0ffee".into(), nodes, ..Catalogue::default() };
    member.catalogue.update(|image| image.set_catalogue(Arc::new(founded)));
    until("it is no member", || listed() == Some((String::new(), None))).await;
    member.kill();
    other.kill();
}

#[tokio::test]
async fn a_node_is_a_duplicate_only_while_it_answers_at_two_addresses() {
    let seed = start(plan("a", &[]));
    let join = [seed.addr().await];
    let lost = start(plan("b", &join));
    seed.sees_alive(&["a", "b"]).await;
    // Restart the node at a new address before its peers notice that it was down.
    let old = lost.addr().await;
    lost.kill();
    let _not_reused = UdpSocket::bind(old);
    let moved = start(plan("b", &join));
    let new = moved.addr().await;
    until("it is seen there", || seed.board.now()["b"].gossip_addr == new).await;
    for node in [&seed, &moved] {
        assert!(!node.lines.0.lock().iter().any(|line| line.contains("runs twice")));
    }

    let copy = start(plan("b", &join));
    until("the copy is reported", || !seed.board.duplicates().is_empty()).await;
    copy.kill();
    seed.lines.logged("a node no longer runs twice").await;
    until("the report has ended", || seed.board.duplicates().is_empty()).await;
}

#[tokio::test]
async fn a_node_that_announces_leaving_has_left_and_was_not_lost() {
    let one = start(plan("a", &[]));
    let two = start(plan("b", &[one.addr().await]));
    one.sees_alive(&["a", "b"]).await;
    two.stop();
    until("b has left", || one.seen(Seen::Left) == ["b"]).await;
    one.lines.logged("member has left").await;
    one.stop();
}

#[tokio::test]
async fn a_node_without_the_key_cannot_join() {
    let with_key = |uuid, join: &[String], key: Option<u8>| {
        let mut plan = plan(uuid, join);
        plan.options.key = key.map(|byte| [byte; 32]);
        start(plan)
    };
    let one = with_key("a", &[], Some(7));
    let join = [one.addr().await];
    let other = with_key("x", &join, Some(8));
    let none = with_key("y", &join, None);
    other.lines.logged("cannot reach a node; retrying").await;
    none.lines.logged("cannot reach a node; retrying").await;
    let two = with_key("b", &join, Some(7));
    one.sees_alive(&["a", "b"]).await;
    two.sees_alive(&["a", "b"]).await;
    assert_eq!(other.seen(Seen::Alive), ["x"]);
    assert_eq!(none.seen(Seen::Alive), ["y"]);
    [one, two, other, none].into_iter().for_each(RunningGossipNode::kill);
}

#[tokio::test]
async fn a_member_of_the_catalogue_is_looked_for_and_reports_its_number() {
    let one = start(plan("a", &[]));
    let two = start(plan("b", &[]));
    let nodes =
        [(NodeId(1), node("a", one.addr().await)), (NodeId(2), node("b", two.addr().await))];
    let catalogue = Catalogue {
        cluster_id: "c0ffee".into(),
        nodes: nodes.into_iter().collect(),
        ..Catalogue::default()
    };
    assert_eq!(one.seen(Seen::Alive), ["a"], "it knows no other node");
    one.catalogue.update(|image| image.set_catalogue(Arc::new(catalogue.clone())));
    two.catalogue.update(|image| image.set_catalogue(Arc::new(catalogue)));
    until("b is seen as number 2", || one.board.of(NodeId(2)).is_some_and(|p| p.uuid == "b")).await;
    let present = one.board.of(NodeId(2)).unwrap();
    assert_eq!((present.cluster_id.as_str(), present.labels["rack"].as_str()), ("c0ffee", "a"));
    [one, two].into_iter().for_each(RunningGossipNode::kill);
}

#[tokio::test]
async fn a_port_that_is_taken_is_tried_again_until_it_is_free() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut plan = plan("a", &[]);
    plan.options.addr = taken.local_addr().unwrap();
    let addr = plan.options.addr.to_string();
    let node = start(plan);
    node.lines.logged("cannot gossip; retrying").await;
    assert!(node.board.now().is_empty());
    drop(taken);
    assert_eq!(node.addr().await, addr);
    node.kill();
}

#[tokio::test]
async fn a_node_that_ends_while_it_suspects_a_peer_releases_its_port() {
    let slowly = |mut plan: GossipNodeSpec| {
        plan.options.intervals.probe = Duration::from_millis(500);
        plan
    };
    let one = start(slowly(plan("a", &[])));
    let port = one.addr().await;
    let two = start(slowly(plan("b", std::slice::from_ref(&port))));
    one.sees_alive(&["a", "b"]).await;
    two.kill();
    // Wait until `one` suspects `two`. The suspicion begins after half a second, and two seconds later `two` would be
    // declared dead.
    tokio::time::sleep(Duration::from_millis(1200)).await;
    one.kill();
    for taken in [TcpListener::bind(&port).err(), UdpSocket::bind(&port).err()] {
        assert!(taken.is_none(), "{port}: {taken:?}");
    }
}

#[tokio::test]
async fn a_start_is_newer_than_the_last_one_although_the_clock_was_set_back() {
    let one = start(plan("a", &[]));
    let join = [one.addr().await];
    let two = start(plan("b", &join));
    one.sees_alive(&["a", "b"]).await;
    let before = one.board.now()["b"].told;
    two.kill();
    until("b is missed", || one.seen(Seen::Dead) == ["b"]).await;
    let again = start(GossipNodeSpec {
        clock: || Arc::new(BackdatedClock(SystemClock::new())),
        ..plan("b", &join)
    });
    let is_newer = || {
        let presence = one.board.now();
        presence["b"].seen == Seen::Alive && presence["b"].told.generation > before.generation
    };
    until("b is newer than before", is_newer).await;
    [one, again].into_iter().for_each(RunningGossipNode::kill);
}

#[tokio::test]
async fn a_panic_within_the_library_begins_gossip_anew() {
    static PANICS: AtomicU64 = AtomicU64::new(0);
    let one = start(plan("a", &[]));
    let mut hit = plan("b", &[one.addr().await]);
    hit.options.panics = || PANICS.load(Ordering::Relaxed);
    let two = start(hit);
    one.sees_alive(&["a", "b"]).await;
    let before = one.board.now()["b"].told.generation;
    PANICS.fetch_add(1, Ordering::Relaxed);
    let is_back = || {
        let presence = one.board.now();
        presence["b"].seen == Seen::Alive && presence["b"].told.generation > before
    };
    until("b is back", is_back).await;
    [one, two].into_iter().for_each(RunningGossipNode::kill);
}

#[tokio::test]
async fn two_nodes_without_an_address_find_each_other_by_multicast() {
    let port = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let group: SocketAddr = format!("239.255.84.0:{port}").parse().unwrap();
    if let Err(reason) = multicast_works(group).await {
        return skip::skip("multicast", &reason.to_string());
    }
    let looking = |uuid| {
        let mut plan = plan(uuid, &[]);
        plan.options.multicast = Some(group);
        start(plan)
    };
    let one = looking("a");
    let two = looking("b");
    let other = start(plan("x", &[]));
    one.sees_alive(&["a", "b"]).await;
    two.sees_alive(&["a", "b"]).await;
    other.addr().await;
    assert_eq!(other.seen(Seen::Alive), ["x"], "it does not look for nodes");
    [one, two, other].into_iter().for_each(RunningGossipNode::kill);
}

#[tokio::test]
async fn news_travels_by_multicast_alone_and_only_to_nodes_with_the_key() {
    let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let group: SocketAddr = format!("239.255.84.0:{port}").parse().unwrap();
    if let Err(reason) = multicast_works(group).await {
        return skip::skip("multicast", &reason.to_string());
    }
    let in_group = |uuid, join: &[String], key| {
        let mut plan = plan(uuid, join);
        plan.options.multicast_rounds = Some(group);
        plan.options.key = Some([key; 32]);
        start(plan)
    };
    // These two nodes can be discovered only by multicast, because they have no join address and no node knows them.
    let listener = in_group("l", &[], 7);
    let stranger = in_group("x", &[], 8);
    listener.addr().await;
    stranger.addr().await;
    let one = in_group("a", &[], 7);
    let two = in_group("b", &[one.addr().await], 7);
    listener.sees_alive(&["a", "b", "l"]).await;
    stranger.lines.logged("gossip was refused").await;
    assert_eq!(stranger.seen(Seen::Alive), ["x"]);
    two.kill();
    one.sees_alive(&["a", "l"]).await;
    [one, listener, stranger].into_iter().for_each(RunningGossipNode::kill);
}

#[tokio::test]
async fn new_nodes_that_see_only_each_other_keep_looking_for_their_cluster() {
    let mut late = plan("a", &[]);
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    late.options.addr = taken.local_addr().unwrap();
    let one = start(plan("b", &[]));
    let two = start(plan("c", &[late.options.addr.to_string(), one.addr().await]));
    two.lines.logged("reached a node").await;
    drop(taken);
    let late = start(late);
    late.sees_alive(&["a", "b", "c"]).await;
    [one, two, late].into_iter().for_each(RunningGossipNode::kill);
}

/// Checks that multicast packets reach another socket on the loopback interface.
async fn multicast_works(group: SocketAddr) -> Result<(), String> {
    let local: SocketAddr = "127.0.0.1:1".parse().unwrap();
    let open = || discovery::open(group, local).map_err(|error| error.to_string());
    let speaks = open()?;
    let hears = open()?;
    let mut buffer = [0; 16];
    for _ in 0..20 {
        speaks.send_to(b"anybody?", group).await.map_err(|error| error.to_string())?;
        let heard = tokio::time::timeout(Duration::from_millis(100), hears.recv_from(&mut buffer));
        if heard.await.is_ok() {
            return Ok(());
        }
    }
    Err("nothing that was sent was heard".into())
}

#[tokio::test]
async fn a_seed_that_is_reached_repeatedly_is_logged_as_a_repetition() {
    let seed = start(plan("a", &[]));
    // A seed that is given by name is contacted until a cluster member is seen.
    let node = start(plan("b", &[seed.addr().await.replace("127.0.0.1", "localhost")]));
    node.lines.logged("reached a node again").await;
    [seed, node].into_iter().for_each(RunningGossipNode::kill);
}
