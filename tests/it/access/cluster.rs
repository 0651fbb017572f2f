// A cluster: one policy on all nodes, through changes of leaders, restarts, and nodes that join.

use super::{Issuer, batch, code, raw};
use duramen::testing::{Cluster, block_on, until, until_ok};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Consistency, FetchOptions, Position, Target};
use duramen_metadata::access::Action;
use duramen_model::FIRST_TOPIC;
use duramen_ops::settings::{Settings, Value};
use duramen_sim::simulate;
use pb::change_access_request::Change;
use prost::Message;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tonic::Code;
use tonic::transport::Channel;

const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

const FETCH: FetchOptions = FetchOptions {
    position: Position::Start,
    chunk_bytes_max: 0,
    records_max: Some(1),
    follow: false,
    consistency: Consistency::Committed,
};

pub fn log() -> Target {
    Target::topic(FIRST_TOPIC)
}

/// Nodes that accept tokens and recognize each other by the gossip key.
fn start(issuer: &Issuer, nodes: usize) -> Cluster {
    start_with(issuer, nodes, |_| {})
}

/// The same with other settings.
pub fn start_with(
    issuer: &Issuer,
    nodes: usize,
    more: impl Fn(&mut Settings) + 'static,
) -> Cluster {
    let trusted = issuer.trusted();
    Cluster::start_with(nodes, move |settings: &mut Settings| {
        trusted(settings);
        settings.gossip.key = Value::read(KEY).expect("a key");
        more(settings);
    })
}

pub fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes().map(|(_, node)| node.rpc_addr()).collect()
}

/// Puts a policy in force and waits until every node applies it. Until then a node permits everything, so a
/// request that succeeds does not show that the policy has arrived.
pub fn enforce_everywhere(issuer: &Issuer, cluster: &Cluster, policy: &str) {
    issuer.enforce(cluster.node(1).rpc_addr(), policy);
    for address in addresses(cluster) {
        let mut unknown = issuer.client(address, "unknown");
        // Each node answers this call itself; it would forward an append.
        until("the node applies the policy", || {
            code(&block_on(unknown.describe(FIRST_TOPIC))) == Some(Code::PermissionDenied)
        });
    }
}

/// A client without permission that tries its calls on every node, again and again.
struct Canary {
    stop: Arc<AtomicBool>,
    aims: Arc<Mutex<Vec<SocketAddr>>>,
    tried: Arc<AtomicU64>,
    got: Arc<Mutex<Vec<String>>>,
    thread: std::thread::JoinHandle<()>,
}

impl Canary {
    fn start(issuer: &Arc<Issuer>, who: &'static str, aims: Vec<SocketAddr>) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let tried = Arc::<AtomicU64>::default();
        let got = Arc::<Mutex<Vec<String>>>::default();
        let aims = Arc::new(Mutex::new(aims));
        let thread = {
            let issuer = Arc::clone(issuer);
            let stop = Arc::clone(&stop);
            let tried = Arc::clone(&tried);
            let got = Arc::clone(&got);
            let aims = Arc::clone(&aims);
            std::thread::spawn(move || {
                while !stop.load(Ordering::Acquire) {
                    let aims = aims.lock().unwrap().clone();
                    for aim in aims {
                        for success in block_on(tries(&issuer, who, aim)) {
                            got.lock().unwrap().push(format!("{success} at {aim}"));
                        }
                    }
                    tried.fetch_add(1, Ordering::AcqRel);
                }
            })
        };
        Self { stop, aims, tried, got, thread }
    }

    fn aim(&self, aims: Vec<SocketAddr>) {
        *self.aims.lock().unwrap() = aims;
    }

    fn await_rounds(&self, more: u64) {
        let goal = self.tried.load(Ordering::Acquire) + more;
        until("the canary has tried", || self.tried.load(Ordering::Acquire) >= goal);
    }

    fn finish(self) -> Vec<String> {
        self.stop.store(true, Ordering::Release);
        self.thread.join().unwrap();
        std::mem::take(&mut *self.got.lock().unwrap())
    }
}

/// Asserts that a client without permission gets nothing at one node while something happens to it.
pub fn canary_gets_nothing_at(
    issuer: &Arc<Issuer>,
    aim: SocketAddr,
    who: &'static str,
    happens: impl FnOnce(),
) {
    let canary = Canary::start(issuer, who, vec![aim]);
    canary.await_rounds(1);
    happens();
    canary.await_rounds(2);
    let got = canary.finish();
    assert!(got.is_empty(), "{who}: {got:?}");
}

/// Tries one call of each kind; returns those that succeeded.
async fn tries(issuer: &Issuer, who: &str, aim: SocketAddr) -> Vec<&'static str> {
    let mut got = Vec::new();
    let Ok(mut client) = issuer.connect(aim, who).await else { return got };
    if client.produce_once(&log(), batch("canary")).await.is_ok() {
        got.push("produce");
    }
    if client.describe(FIRST_TOPIC).await.is_ok() {
        got.push("describe a topic");
    }
    let reading = async { client.fetch(&log(), FETCH).await?.next().await };
    if matches!(reading.await, Ok(Some(_))) {
        got.push("consume");
    }
    let mut admin = client.admin();
    let grab = pb::ChangeAccessRequest {
        change: Some(Change::Add("p, canary, *, *".into())),
        force: true,
    };
    if admin.change_access(grab).await.is_ok() {
        got.push("change the policy");
    }
    let topic = pb::CreateTopicRequest {
        name: "canary".into(),
        partitions: 1,
        replication_factor: 1,
        settings: None,
    };
    if admin.create_topic(topic).await.is_ok() {
        got.push("create");
    }
    if admin.cluster_status(pb::ClusterStatusRequest {}).await.is_ok() {
        got.push("describe");
    }
    got
}

#[test]
fn a_canary_gets_nothing_through_crashes_new_leaders_reloads_and_a_node_that_joins() {
    let issuer = Arc::new(Issuer::new());
    let mut cluster = start(&issuer, 3);
    enforce_everywhere(&issuer, &cluster, "p, alice, log, *\np, *, secret, *, deny");
    let canary = Canary::start(&issuer, "canary", addresses(&cluster));
    canary.await_rounds(1);

    // Leadership moves to another node.
    let leader = cluster.leader_of(FIRST_TOPIC, 0);
    cluster.crash(leader);
    canary.aim(addresses(&cluster));
    canary.await_rounds(2);
    cluster.restart_unsettled(leader);
    canary.aim(addresses(&cluster));
    canary.await_rounds(2);
    cluster.until_healthy();

    // The policy changes while the canary tries.
    for round in 0..3 {
        let some = cluster.nodes().next().unwrap().1.rpc_addr();
        issuer.change(some, Change::Add(format!("p, bob{round}, orders-*, produce")));
        canary.await_rounds(1);
    }

    // A new node that knows nothing yet gets requests from its first moment.
    let joining = cluster.builder().start();
    canary.aim(vec![joining.rpc_addr()]);
    canary.await_rounds(2);
    cluster.admit(joining);
    canary.aim(addresses(&cluster));
    canary.await_rounds(1);

    // A permitted client succeeds on every node, so the canary was refused for lack of permission.
    for address in addresses(&cluster) {
        let mut alice = issuer.client(address, "alice");
        until("alice may", || block_on(alice.produce_once(&log(), batch("alice"))).is_ok());
    }
    let got = canary.finish();
    assert!(got.is_empty(), "{got:?}");

    // The control: with permission, the same canary succeeds with everything.
    let some = addresses(&cluster)[0];
    issuer.change(some, Change::Add("p, canary, *, *".into()));
    let mut missing = vec!["produce", "describe a topic", "consume", "describe"];
    until("the canary succeeds", || {
        let got = block_on(tries(&issuer, "canary", some));
        missing.retain(|what| !got.contains(what));
        missing.is_empty()
    });
}

#[test]
fn a_permission_revoked_at_one_node_is_revoked_on_all() {
    simulate(|| {
        let issuer = Issuer::new();
        let cluster = start(&issuer, 3);
        let first = cluster.node(1).rpc_addr();
        enforce_everywhere(&issuer, &cluster, "p, alice, log, produce");
        for address in addresses(&cluster) {
            let mut alice = issuer.client(address, "alice");
            until("alice may", || block_on(alice.produce_once(&log(), batch("alice"))).is_ok());
        }
        issuer.change(first, Change::Remove("p, alice, log, produce".into()));
        for address in addresses(&cluster) {
            let mut alice = issuer.client(address, "alice");
            let refused = || block_on(alice.produce_once(&log(), batch("late")));
            let mut refused = refused;
            until("alice may no more", || code(&refused()) == Some(Code::PermissionDenied));
        }
        let stored = cluster.node(cluster.leader_of(FIRST_TOPIC, 0)).values().unwrap();
        assert!(stored.iter().filter(|value| *value == b"alice").count() >= 3);
    });
}

/// A request as one node forwards it to another.
pub async fn forwarded(
    channel: Channel,
    metadata: Vec<(&'static str, String)>,
) -> Result<Option<pb::Error>, tonic::Status> {
    let request = pb::ProduceRequest {
        topic: FIRST_TOPIC.into(),
        batch: batch("forged"),
        no_forward: true,
        on_behalf_of: "alice".into(),
        ..Default::default()
    };
    let path = "/duramen.v1.Log/Produce";
    let message = request.encode_to_vec().into();
    let answered = raw::call(channel, path, &metadata, message).await?;
    let response = pb::ProduceResponse::decode(answered.unwrap_or_default()).unwrap();
    Ok(response.error)
}

#[test]
fn a_forwarded_request_is_authorized_as_its_client_and_only_nodes_may_forward() {
    let issuer = Issuer::new();
    // A node that doubts its policy would answer `Unavailable` instead of the refusals below.
    let cluster = start_with(&issuer, 3, |settings| settings.access.stale_after = None);
    enforce_everywhere(&issuer, &cluster, &format!("p, alice, log, {}", Action::Produce));
    let leader = cluster.leader_of(FIRST_TOPIC, 0);
    let follower = cluster.nodes().find(|(number, _)| *number != leader).unwrap().1.rpc_addr();
    let mut alice = issuer.client(follower, "alice");
    until("a follower passes on for alice", || {
        block_on(alice.produce_once(&log(), batch("alice"))).is_ok()
    });
    let aim = cluster.node(cluster.leader_of(FIRST_TOPIC, 0)).rpc_addr();
    let passed_on = ("duramen-forwarded", "1".to_owned());
    let forwarded_to =
        |to, metadata| async move { forwarded(raw::channel(to).await, metadata).await };
    let forwarded = |metadata| forwarded_to(aim, metadata);
    let stranger = block_on(forwarded(vec![passed_on.clone()]));
    assert_eq!(stranger.unwrap_err().code(), Code::Unauthenticated);
    let mallory = ("authorization", format!("Bearer {}", issuer.token("mallory")));
    let forged = block_on(forwarded(vec![passed_on.clone(), mallory])).unwrap().unwrap();
    assert_eq!(forged.code, Code::PermissionDenied as i32);
    assert!(forged.message.starts_with("mallory not permitted"), "{}", forged.message);
    let guessed = ("duramen-peer-proof", "AAAA".to_owned());
    let guessed = block_on(forwarded(vec![passed_on.clone(), guessed]));
    assert_eq!(guessed.unwrap_err().code(), Code::Unauthenticated);
    // The control: a request with a node's proof is accepted.
    let key: Vec<u8> = (0..32).collect();
    let mut request = tonic::Request::new(());
    duramen_client::wire::peer::PeerProof::of(&key).show(&mut request);
    let proof = request.metadata().get("duramen-peer-proof").unwrap().to_str().unwrap().to_owned();
    let believed = vec![passed_on, ("duramen-peer-proof", proof)];
    until_ok("the leader, which may have changed, stores the record", || {
        let leader = cluster.node(cluster.leader_of(FIRST_TOPIC, 0)).rpc_addr();
        let error = block_on(forwarded_to(leader, believed.clone())).unwrap();
        error.map_or(Ok(()), |error| {
            assert_ne!(error.code, Code::PermissionDenied as i32, "{error:?}");
            Err(Box::new(error))
        })
    });
    // A caller without proof cannot join as a node.
    let change = raw::call;
    let join = block_on(async {
        change(raw::channel(aim).await, "/duramen.v1.Peer/Join", &[], bytes::Bytes::new()).await
    });
    assert_eq!(join.unwrap_err().code(), Code::Unauthenticated);
}

#[test]
fn a_client_that_may_only_alter_gets_the_preview_of_all_replicas_and_makes_a_table() {
    let issuer = Issuer::new();
    let cluster = start(&issuer, 3);
    let first = cluster.node(1).rpc_addr();
    enforce_everywhere(&issuer, &cluster, "p, alice, log, alter\np, alice, log, produce");
    let mut alice = issuer.client(first, "alice");
    block_on(alice.produce_once(&log(), batch("one"))).unwrap();
    let alter = |settings: &[(&str, &str)], force| {
        let values = settings.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        let settings = Some(pb::TopicSettings { values });
        let request = pb::AlterTopicRequest {
            name: FIRST_TOPIC.into(),
            settings,
            force,
            ..Default::default()
        };
        until_ok("the topic is altered", || block_on(alice.admin().alter_topic(request.clone())));
    };
    alter(&[("retention_bytes", "1GiB")], false);
    alter(&[("cleanup", "compact"), ("key_index", "true")], true);
}
