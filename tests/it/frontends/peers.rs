//! What nodes may rely on when they talk to each other: replicators on one side, the real gRPC front
//! end on the other, over loopback. Only the replicas behind them are scripted.

use super::limits::rpc_limits;
use super::peer_nodes::*;
use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use duramen::log::disk::RealDisk;
use duramen::log::{Entry, EntryPayload, Log, LogOptions};
use duramen::testing::{PATIENCE, until_async};
use duramen_actors::partition::peers::{Outgoing, PeerPost};
use duramen_actors::replicator::{OutboxLimits, ReplicatorOptions};
use duramen_api::addresses::{Addresses, LocalIdentity, MemberState, NodeLocation};
use duramen_api::control::ControlApi;
use duramen_api::presence::{PresenceBoard, Present, Seen};
use duramen_client::ClientError;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{PeerClient, PeerRequestRejection};
use duramen_frontends::grpc::RpcLimits;
use duramen_metadata::cluster::NodeState;
use duramen_model::{
    CommitNotice, GroupId, PeerEntry, PeerKind, PeerMessage, PeerPayload, RaftIndex, Record,
    ReplicaId, SystemClock, Term, Timestamp,
};
use duramen_raft::Membership;
use duramen_sim::simulate;
use duramen_supervision::Fault;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

#[test]
fn messages_and_news_of_leaders_arrive_whole_and_in_order() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let receiver = Receiver::start(identity(N2), &controller);
        let sender = Sender::start(&controller, quick(), N2).await;
        let me = ReplicaId::new(N1, 1);
        sender.live.leaders.leads_here(GroupId::LOG, Term(3), me, Arc::new(Membership::lone(me)));
        let sent: Vec<PeerMessage> = (0..300).map(append).collect();
        for message in &sent {
            sender.post(N2, message).await;
        }
        until_async("all arrived", async || receiver.arrived.count() == sent.len()).await;
        assert_eq!(receiver.arrived.all(), sent);
        let leader = || receiver.live.leaders.of(GroupId::LOG).and_then(|known| known.leader);
        until_async("the leader is known", async || leader() == Some(me)).await;
        let me = ReplicaId::new(N1, 9);
        sender.live.leaders.leads_here(GroupId::LOG, Term(4), me, Arc::new(Membership::lone(me)));
        until_async("the next one is, too", async || leader() == Some(me)).await;
        until_async("nothing waits", async || {
            sender.reading("duramen_peer_queue_messages", N2) == 0
        })
        .await;
        assert_eq!(sender.reading("duramen_peer_queue_bytes", N2), 0);
        assert!(!sender.peers.post(N3, vec![]), "nobody leads there");
    });
}

#[test]
fn the_heartbeats_of_a_thousand_groups_are_a_few_frames() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let receiver = Receiver::start(identity(N2), &controller);
        let sender = Sender::start(&controller, quick(), N2).await;
        sender.post(N2, &beat(0)).await;
        until_async("there is a connection", async || receiver.arrived.count() == 1).await;
        let frames = || sender.reading("duramen_peer_frames_total", N2);
        let before = frames();
        for partition in 0..1000 {
            let messages = vec![Outgoing { message: beat(partition), log: None }];
            assert!(sender.peers.post(N2, messages));
        }
        until_async("all arrived", async || receiver.arrived.count() == 1001).await;
        assert_eq!(sender.reading("duramen_peer_messages_total", N2), 1001);
        assert!(frames() - before <= 10, "{} frames", frames() - before);
        // The control: with pauses between them, each message gets its own frame.
        let before = frames();
        for partition in 0..20 {
            let count = receiver.arrived.count();
            sender.post(N2, &beat(partition)).await;
            until_async("it arrived", async || receiver.arrived.count() > count).await;
        }
        assert_eq!(frames() - before, 20);
    });
}

#[test]
fn commits_travel_in_lists() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let receiver = Receiver::start(identity(N2), &controller);
        let sender = Sender::start(&controller, quick(), N2).await;
        let notice = |partition, commit| {
            let PeerMessage { group, from, to, term, .. } = beat(partition);
            CommitNotice { group, from, to, term, commit: RaftIndex(commit) }
        };
        let has = |wanted| receiver.arrived.1.lock().unwrap().contains(&wanted);
        until_async("a list arrives", async || {
            sender.peers.announce(notice(0, 2));
            has(notice(0, 2))
        })
        .await;
        let messages = || sender.reading("duramen_peer_messages_total", N2);
        let before = messages();
        (1..=100)
            .for_each(|at| [3, 4].into_iter().for_each(|to| sender.peers.announce(notice(at, to))));
        until_async("all arrived", async || (1..=100).all(|at| has(notice(at, 4)))).await;
        assert!(messages() - before < 50, "{} messages", messages() - before);
    });
}

#[test]
fn a_peer_that_dies_and_comes_back_elsewhere_is_found_by_catalogue_and_by_gossip() {
    simulate(|| {
        on_system(async {
            let controller = Controller::of_nodes(&[N1, N2]);
            let receiver = Receiver::start(identity(N2), &controller);
            let sender = Sender::start(&controller, quick(), N2).await;
            sender.post(N2, &append(1)).await;
            until_async("it arrived", async || receiver.arrived.count() == 1).await;
            receiver.die();
            until_async("the loss is told", async || sender.lost.count() == 1).await;
            let receiver = Receiver::start(identity(N2), &controller);
            sender.bring(N2, &append(2), &receiver.arrived).await;
            assert_eq!(
                *sender.lost.0.lock().unwrap(),
                [N2],
                "told once, however often it was tried"
            );

            // The catalogue has a wrong address from now on; gossip knows the right one.
            receiver.die();
            let receiver = Receiver::start(identity(N2), &controller);
            let address = receiver.server.address.to_string();
            controller.moved(N2, "127.0.0.1:1".parse().unwrap());
            let present = Present {
                uuid: uuid(N2),
                node: Some(N2),
                cluster_id: "birch".into(),
                name: "n2".into(),
                rpc_addr: address,
                gossip_addr: String::new(),
                protocol_max: duramen_model::PROTOCOL,
                labels: Default::default(),
                told: Default::default(),
                seen: Seen::Alive,
                since: Duration::ZERO,
            };
            sender.presence.tell(BTreeMap::from([(uuid(N2), present)]));
            sender.bring(N2, &append(3), &receiver.arrived).await;
            assert!(sender.reading("duramen_peer_connections_total", N2) >= 3);
        });
    });
}

#[test]
fn a_crash_of_a_replicator_costs_a_connection() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let receiver = Receiver::start(identity(N2), &controller);
        let sender = Sender::start(&controller, quick(), N2).await;
        sender.post(N2, &append(1)).await;
        until_async("it arrived", async || receiver.arrived.count() == 1).await;
        let actor = sender.peers.actor(N2).unwrap();
        sender.tree.inject(actor.path(), Fault::Panic("test".into())).await.unwrap();
        until_async("it is back", async || actor.generation() == 2).await;
        sender.bring(N2, &append(2), &receiver.arrived).await;
        assert_eq!(sender.reading("duramen_peer_connections_total", N2), 2);
    });
}

fn introduction() -> pb::Introduction {
    pb::Introduction {
        cluster_id: "birch".into(),
        node: 1,
        uuid: uuid(N1),
        to: 2,
        to_uuid: uuid(N2),
        protocol_min: 1,
        protocol_max: duramen_model::PROTOCOL,
        version: "9.9.9".into(),
    }
}

/// Opens an exchange with a node, with any introduction.
async fn introduce(
    address: SocketAddr,
    introduction: pb::Introduction,
) -> Result<(mpsc::Sender<pb::PeerFrame>, duramen_client::wire::peer::FrameAckStream), ClientError>
{
    let mut client = PeerClient::connect(&address.to_string(), PATIENCE, None).await.unwrap();
    let (frames, receiver) = mpsc::channel(1);
    client.exchange(introduction, receiver).await.map(|notices| (frames, notices))
}

#[test]
fn unknown_peers_are_rejected_with_the_reason() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let receiver = Receiver::start(identity(N2), &controller);
        let address = receiver.server.address;
        assert!(introduce(address, introduction()).await.is_ok(), "a member is let in");
        type Alter = fn(&mut pb::Introduction);
        let cases: [(Alter, PeerRequestRejection, &str); 6] = [
            (
                |i| i.cluster_id = "oak".into(),
                PeerRequestRejection::Foreign,
                "node 1 belongs to another cluster (oak)",
            ),
            (
                |i| i.uuid = "wiped".into(),
                PeerRequestRejection::Foreign,
                "a wiped directory must not vote",
            ),
            (
                |i| i.to = 3,
                PeerRequestRejection::NotNow,
                "1 (node 1) looks for node 3 with the directory uuid-of-2, and this is 2 (node 2)",
            ),
            (
                |i| i.to_uuid = "old".into(),
                PeerRequestRejection::NotNow,
                "with the directory old, and this is 2 (node 2)",
            ),
            (
                |i| (i.protocol_min, i.protocol_max) = (1, 16),
                PeerRequestRejection::NotNow,
                "speaks protocols 1 to 16, this node 17 to",
            ),
            (|i| i.node = 7, PeerRequestRejection::Unavailable, "does not know a node 7 yet"),
        ];
        for (alter, denial, text) in cases {
            let mut said = introduction();
            alter(&mut said);
            let Err(ClientError::Refused(refusal)) = introduce(address, said).await else {
                panic!("let in: {text}")
            };
            assert!(refusal.message.contains(text), "{} is not: {text}", refusal.message);
            assert_eq!(PeerRequestRejection::of(&refusal), denial, "{text}");
        }
        controller.alter(|c| c.nodes.get_mut(&N1).unwrap().state = NodeState::Removed);
        let Err(ClientError::Refused(refusal)) = introduce(address, introduction()).await else {
            panic!("a removed node was let in")
        };
        assert!(refusal.message.contains("1 (node 1) was removed from the cluster"), "{refusal}");
    });
}

#[test]
fn a_replicator_of_another_cluster_delivers_nothing_and_notifies_its_replicas() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let of_oak = LocalIdentity { cluster_id: "oak".into(), ..identity(N2) };
        let receiver = Receiver::start(of_oak, &controller);
        let sender = Sender::start(&controller, quick(), N2).await;
        until_async("the refusal is told", async || sender.lost.count() == 1).await;
        assert_eq!(sender.reading("duramen_peer_connections_total", N2), 0);
        assert_eq!(receiver.arrived.count(), 0);
    });
}

#[test]
fn a_member_that_speaks_for_another_node_is_cut_off() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2, N3]);
        let receiver = Receiver::start(identity(N2), &controller);
        let frame = |from| pb::PeerFrame {
            messages: vec![pb::GroupMessage {
                kind: pb::PeerKind::Vote as i32,
                from: ReplicaId::new(from, 1).raw(),
                to: ReplicaId::new(N2, 2).raw(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let (frames, mut notices) =
            introduce(receiver.server.address, introduction()).await.unwrap();
        frames.send(frame(N1)).await.unwrap();
        assert_eq!(notices.next().await.unwrap().unwrap().frames, 1, "its own word is taken");
        frames.send(frame(N3)).await.unwrap();
        let Err(ClientError::Refused(refusal)) = notices.next().await else { panic!("taken") };
        assert_eq!(refusal.message, "1 (node 1) sent a message from n3#1 to n2#2");
        assert_eq!(receiver.arrived.count(), 1);
    });
}

#[test]
fn a_member_that_announces_the_commit_of_another_node_is_cut_off() {
    on_system(async {
        let receiver = Receiver::start(identity(N2), &Controller::of_nodes(&[N1, N2, N3]));
        let from = ReplicaId::new(N3, 1).raw();
        let to = ReplicaId::new(N2, 2).raw();
        let commits = vec![pb::CommitNotice { from, to, ..Default::default() }];
        let (frames, mut notices) =
            introduce(receiver.server.address, introduction()).await.unwrap();
        frames.send(pb::PeerFrame { commits, ..Default::default() }).await.unwrap();
        let Err(ClientError::Refused(refusal)) = notices.next().await else { panic!("taken") };
        assert_eq!(refusal.message, "1 (node 1) sent a commit from n3#1 to n2#2");
        assert!(receiver.arrived.1.lock().unwrap().is_empty());
    });
}

#[test]
fn the_queue_for_a_silent_peer_is_bounded_and_refused_messages_are_counted() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        // A node that accepts connections and never responds.
        let mute = TcpListener::bind("127.0.0.1:0").unwrap();
        controller.moved(N2, mute.local_addr().unwrap());
        let outbox = OutboxLimits { messages_max: 50, bytes_max: 20_000 };
        let options = ReplicatorOptions { outbox, ..quick() };
        let sender = Sender::start(&controller, options, N2).await;
        sender.post(N2, &beat(0)).await;
        let dropped = || sender.reading("duramen_peer_dropped_messages_total", N2);
        let before = dropped();
        let post = |message| sender.peers.post(N2, vec![Outgoing { message, log: None }]);
        let taken = (0..100).filter(|index| post(append(*index))).count();
        assert!((10..20).contains(&taken), "{taken} messages of 1000 bytes fit 20,000 bytes");
        assert_eq!(dropped() - before, 100 - taken as u64);
        assert!(sender.reading("duramen_peer_queue_bytes", N2) <= 20_000);
        assert!(sender.reading("duramen_peer_queue_messages", N2) <= 50);
    });
}

#[test]
fn a_peer_that_accepts_and_takes_nothing_is_given_up_and_tried_again() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        controller.moved(N2, listener.local_addr().unwrap());
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        let serving = tonic::transport::Server::builder()
            .add_service(pb::peer_server::PeerServer::new(Listless))
            .serve_with_incoming(incoming);
        let serving = tokio::spawn(serving);
        let options = ReplicatorOptions { silence_max: Duration::from_millis(50), ..quick() };
        let sender = Sender::start(&controller, options, N2).await;
        sender.post(N2, &append(1)).await;
        until_async("it is given up", async || sender.lost.count() >= 1).await;
        let connections = || sender.reading("duramen_peer_connections_total", N2);
        until_async("it is tried again", async || connections() >= 2).await;
        serving.abort();
    });
}

/// Accepts every introduction, and reads no frame.
struct Listless;

#[tonic::async_trait]
impl pb::peer_server::Peer for Listless {
    type ExchangeStream = tokio_stream::Pending<Result<pb::PeerNotice, tonic::Status>>;

    async fn exchange(
        &self,
        _: tonic::Request<tonic::Streaming<pb::PeerFrame>>,
    ) -> Result<tonic::Response<Self::ExchangeStream>, tonic::Status> {
        Ok(tonic::Response::new(tokio_stream::pending()))
    }

    async fn join(
        &self,
        _: tonic::Request<pb::JoinRequest>,
    ) -> Result<tonic::Response<pb::JoinResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn change(
        &self,
        _: tonic::Request<pb::ChangeRequest>,
    ) -> Result<tonic::Response<pb::ChangeResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn read_cold(
        &self,
        _: tonic::Request<pb::ReadColdRequest>,
    ) -> Result<tonic::Response<pb::ReadColdResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn check(
        &self,
        _: tonic::Request<pb::CheckRequest>,
    ) -> Result<tonic::Response<pb::CheckResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn compact(
        &self,
        _: tonic::Request<pb::CompactRequest>,
    ) -> Result<tonic::Response<pb::CompactResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn share(
        &self,
        _: tonic::Request<pb::ShareRequest>,
    ) -> Result<tonic::Response<pb::ShareResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn enlist(
        &self,
        _: tonic::Request<pb::EnlistRequest>,
    ) -> Result<tonic::Response<pb::EnlistResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn mark(
        &self,
        _: tonic::Request<pb::MarkRequest>,
    ) -> Result<tonic::Response<pb::MarkResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }

    async fn ends(
        &self,
        _: tonic::Request<pb::EndsRequest>,
    ) -> Result<tonic::Response<pb::EndsResponse>, tonic::Status> {
        Err(tonic::Status::unimplemented("not part of the script"))
    }
}

/// A log of three entries in term 3: a no-op, and two with a record each.
fn a_log(directory: &std::path::Path) -> Log {
    let options = LogOptions::default();
    let clock = Arc::new(SystemClock::new());
    let disk = Arc::new(RealDisk);
    let (mut log, _) = Log::open(disk, clock, directory, options, &mut |_, _| {}).unwrap();
    let entry = |index, payload| Entry { term: Term(3), index: RaftIndex(index), payload };
    let data = |text: &[u8]| {
        let mut builder = BatchBuilder::new();
        builder.push(&Record::of_value(text.to_vec(), Timestamp(1))).unwrap();
        EntryPayload::Data(vec![builder.finish().unwrap()])
    };
    let noop = EntryPayload::Internal(Bytes::from_static(b"noop"));
    log.append(&[entry(1, noop), entry(2, data(b"two")), entry(3, data(b"three"))]).unwrap();
    drop(log.sync().unwrap());
    log
}

#[test]
fn entries_that_only_lie_in_the_log_are_read_there_and_keep_their_order() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let receiver = Receiver::start(identity(N2), &controller);
        let sender = Sender::start(&controller, quick(), N2).await;
        let directory = tempfile::tempdir().unwrap();
        let log = a_log(directory.path());
        let view = log.view();
        let stored = |index: u64, term: u64| PeerEntry {
            term: Term(term),
            index: RaftIndex(index),
            payload: PeerPayload::Stored,
        };
        let mut pointing = message(GroupId::LOG, PeerKind::Append, 0);
        pointing.entries = vec![stored(1, 3), stored(2, 3), stored(3, 3)];
        // An entry whose term is not the log's there: the log was overwritten since.
        let mut stale = message(GroupId::LOG, PeerKind::Append, 1);
        stale.entries = vec![stored(2, 2)];
        sender.post(N2, &beat(9)).await;
        until_async("there is a connection", async || receiver.arrived.count() == 1).await;
        let dropped = || sender.reading("duramen_peer_dropped_messages_total", N2);
        let before = dropped();
        let log = || Some(Arc::clone(&view));
        assert!(sender.peers.post(
            N2,
            vec![
                Outgoing { message: pointing, log: log() },
                Outgoing { message: stale, log: log() },
                Outgoing { message: append(3), log: None },
            ]
        ));
        until_async("two arrived", async || receiver.arrived.count() == 3).await;
        let arrived = receiver.arrived.all();
        let filled: Vec<_> = arrived[1].entries.iter().map(|entry| &entry.payload).collect();
        let PeerPayload::Internal(noop) = filled[0] else { panic!("{filled:?}") };
        assert_eq!(noop, &Bytes::from_static(b"noop"));
        for (payload, index) in filled[1..].iter().zip([2, 3]) {
            let PeerPayload::Data(groups) = payload else { panic!("{payload:?}") };
            assert_eq!(groups, &[view.entry(RaftIndex(index)).unwrap().payload]);
        }
        assert_eq!(arrived[2], append(3), "what was appended behind it came behind it");
        assert_eq!(dropped() - before, 1, "the stale one");
        until_async("nothing waits", async || {
            sender.reading("duramen_peer_queue_messages", N2) == 0
        })
        .await;
    });
}

#[test]
fn a_node_asks_to_join_and_to_change_and_learns_the_kind_of_each_refusal() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let receiver = Receiver::start(identity(N2), &controller);
        let address = receiver.server.address.to_string();
        let mut client = PeerClient::connect(&address, PATIENCE, None).await.unwrap();
        let mut stranger = PeerClient::connect(&address, PATIENCE, None).await.unwrap();
        let asked = pb::JoinRequest {
            name: "n3".into(),
            labels: [("rack".to_owned(), "a".to_owned())].into(),
            ..Default::default()
        };
        let joined = client.join(asked).await.unwrap();
        assert_eq!((joined.node, joined.members[0].rpc_addr.as_str()), (3, "n3 of a"));
        let mut change = async |command: &'static str, cluster_id: &str| {
            let command = Bytes::from_static(command.as_bytes());
            let cluster_id = cluster_id.to_owned();
            client.change(pb::ChangeRequest { cluster_id, from: 1, command }).await
        };
        assert_eq!(change("do", "birch").await.unwrap().outcome, Bytes::from_static(b"do"));
        assert_eq!(change(">", "birch").await.unwrap().ask_addr, "there:1");
        let command = Bytes::from_static(b"do");
        let of_nobody = pb::ChangeRequest { cluster_id: "birch".into(), from: 9, command };
        let refused = stranger.change(of_nobody).await;
        let Err(ClientError::Refused(refusal)) = refused else { panic!("{refused:?}") };
        assert!(refusal.message.contains("does not know a node 9"), "{refusal}");
        for (command, cluster, denial, definite) in [
            ("no", "birch", PeerRequestRejection::NotNow, true),
            ("?", "birch", PeerRequestRejection::Unknown, false),
            ("do", "oak", PeerRequestRejection::Foreign, true),
        ] {
            let Err(ClientError::Refused(refusal)) = change(command, cluster).await else {
                panic!("{command} was done")
            };
            assert_eq!(
                (PeerRequestRejection::of(&refusal), refusal.definite),
                (denial, definite),
                "{refusal}"
            );
        }
    });
}

#[test]
fn clients_however_many_lock_no_node_out() {
    on_system(async {
        let controller = Controller::of_nodes(&[N1, N2]);
        let limits = RpcLimits { connections_max: 1, ..rpc_limits() };
        let receiver = Receiver::start_with(identity(N2), &controller, limits);
        let describe = pb::DescribeRequest { topic: "log".into() };
        let mut first = receiver.server.duramen().await;
        first.describe(describe.clone()).await.unwrap();
        for _ in 0..200 {
            let mut one_too_many = receiver.server.duramen().await;
            let refused = one_too_many.describe(describe.clone()).await.unwrap_err();
            assert!(refused.message().contains("too many connections"), "{refused}");
        }
        let mut probe =
            tonic_health::pb::health_client::HealthClient::new(receiver.server.channel().await);
        probe.check(tonic_health::pb::HealthCheckRequest::default()).await.unwrap();
        assert!(introduce(receiver.server.address, introduction()).await.is_ok());
        first.describe(describe).await.unwrap();
    });
}

#[test]
fn a_node_uses_the_reported_address_of_a_peer_that_the_catalogue_lacks() {
    let controller = Controller(Default::default());
    let addresses = Addresses::new(Arc::new(controller.clone()), PresenceBoard::default());
    assert!(addresses.members().is_empty() && addresses.of(N1).is_none());
    let place = |node| NodeLocation {
        uuid: uuid(node),
        rpc_addr: format!("host-{node}:1"),
        name: String::new(),
    };
    addresses.set_listed([N1, N2].map(|node| (node, place(node))));
    assert_eq!(addresses.of(N1), Some(place(N1)));
    assert_eq!(addresses.standing(N1), MemberState::Member { uuid: uuid(N1) });
    assert_eq!(addresses.standing(N3), MemberState::Unknown);
    // The beginning of the catalogue, as a node reads it again after a start.
    let catalogue = Controller::of_nodes(&[N2]).catalogue();
    controller.alter(|known| *known = (*catalogue).clone());
    controller.moved(N2, "127.0.0.1:7".parse().unwrap());
    assert_eq!(addresses.of(N2).unwrap().rpc_addr, "127.0.0.1:7", "what it says is the last word");
    assert_eq!(addresses.of(N1), Some(place(N1)));
    let catalogue = Controller::of_nodes(&[N1, N2]).catalogue();
    controller.alter(|known| *known = (*catalogue).clone());
    controller.alter(|known| known.nodes.get_mut(&N1).unwrap().state = NodeState::Removed);
    assert_eq!((addresses.of(N1), addresses.standing(N1)), (None, MemberState::Removed));
}
