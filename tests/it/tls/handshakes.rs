// TLS handshakes do not run on the thread that serves.

use super::{LoggedNode, Pki, Port, issued, knock};
use duramen::testing::{block_on, runtime, until};
use duramen_api::partition::PartitionApi;
use duramen_model::{Record, Timestamp};
use duramen_observe::{MessageFault, Outcome};
use duramen_sim::simulate;
use rustls::pki_types::ServerName;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const RAFT: &str = "node/partitions/log/0/raft";

/// Goal: handshakes take no time of a partition's thread. Method: clients make handshakes
/// while that thread sleeps within a message, which is still being handled when they are done.
/// For a client a handshake is done when the node has presented and signed its certificate.
#[test]
fn clients_shake_hands_while_the_thread_that_serves_hangs() {
    let pki = Pki::new();
    let dir = pki.node("n1");
    let told = LoggedNode::start(&dir, |settings| {
        settings.supervision.hang_after = Duration::from_secs(3600)
    });
    told.node.ready();
    let ada = issued(&pki.client("ada"), "client");
    let shake = || async {
        let config = pki.config(Some(&ada), Port::Grpc.protocol());
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let tcp = TcpStream::connect(told.node.rpc_addr()).await.unwrap();
        TlsConnector::from(config).connect(name, tcp).await.unwrap()
    };
    // The port is served.
    block_on(shake());
    let hangs = || {
        let ring = told.node.recorder(RAFT).ring();
        ring.iter().any(|entry| entry.message == "Propose" && entry.outcome == Outcome::Handling)
    };
    // A hang that ends before the handshakes shows nothing, so each is twice as long as the one before.
    let mut hang = Duration::from_millis(250);
    until("handshakes end during a hang", || {
        hang *= 2;
        told.node.on_message(RAFT, "Propose", 1, MessageFault::Delay(hang));
        let record = Record::of_value("held up", Timestamp(0));
        let stored = runtime().spawn(told.node.log().propose_records(vec![record]).unwrap());
        until("the handler runs", || hangs() || stored.is_finished());
        for _ in 0..3 {
            block_on(shake());
        }
        let hung_throughout = hangs();
        block_on(stored).unwrap().unwrap();
        hung_throughout
    });
}

#[test]
fn the_handshake_thread_of_a_replaced_listener_keeps_no_clients() {
    simulate(|| {
        let pki = Pki::new();
        let logged = LoggedNode::start(&pki.node("n1"), |settings| {
            settings.supervision.hang_after = Duration::from_secs(2);
            settings.supervision.restarts_max = 100;
        });
        let node = &logged.node;
        let ada = issued(&pki.client("ada"), "client");
        let config = pki.config(Some(&ada), Port::Grpc.protocol());
        let connect = || block_on(knock(Port::Grpc, node.rpc_addr(), config.clone()));
        connect().unwrap();

        node.on_message(RAFT, "Propose", 1, MessageFault::Delay(Duration::from_secs(3600)));
        let record = Record::of_value("held up", Timestamp(0));
        let _held = node.log().propose_records(vec![record]).unwrap();
        node.await_message(RAFT, "Propose", Outcome::Handling);
        assert_ne!(connect().unwrap_err().kind(), ErrorKind::TimedOut);
        for _ in 0..4 {
            connect().unwrap();
        }
    });
}
