//! The smallest protocol, built as docs/dev/recipes.md says: each line from a client is appended,
//! and echoed with its offset once it is stored.

use crate::harness::{self, binary::http, on_a_system, silent};
use duramen::node::{Node, Surroundings};
use duramen::ports::{BoundFrontendPort, FrontendPortDefinition, NodeBackend};
use duramen_api::partition::PartitionApi;
use duramen_api::topics::LocalOrRemotePartition;
use duramen_metadata::access::Action;
use duramen_model::Record;
use duramen_net::authenticator::Credentials;
use duramen_net::counted::with_byte_counts;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::listener::AcceptedConnection;
use duramen_observe::metrics::{Outcome, Protocol};
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

static PROTOCOL: Protocol = Protocol { name: "echo", methods: &[("line", "echo/line")] };

const CONNECTIONS_MAX: u32 = 1;
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The protocol's row. A real one takes its address and limits from its own section of the settings.
static PORT: FrontendPortDefinition = FrontendPortDefinition {
    section: "echo",
    title: "echo",
    protocol: &PROTOCOL,
    serves_probes: false,
    connections_max: |_| Some(CONNECTIONS_MAX),
    open: |_| {
        let socket = PORT.listen(([127, 0, 0, 1], 0).into())?;
        Ok(Some(BoundFrontendPort::new(socket, |_, backend| backend, serve)))
    },
};

async fn serve(
    backend: NodeBackend,
    socket: TcpListener,
    drain: GracefulShutdownSignal,
) -> io::Result<()> {
    let secured = backend.tls_config("", WAIT_MAX, WAIT_MAX);
    let listener = backend.listener(socket, secured, CONNECTIONS_MAX as usize, &drain, WAIT_MAX);
    let converse = |admitted| {
        let conversation = converse(backend.clone(), admitted);
        async move { drop(conversation.await) }
    };
    listener.run(converse).await
}

/// Serves one connection until its client has no more lines.
async fn converse(backend: NodeBackend, admitted: AcceptedConnection) -> io::Result<()> {
    let NodeBackend { topics, instruments, authenticator, clock, .. } = backend;
    let AcceptedConnection { stream, slot, caller, peer, .. } = admitted;
    let auth =
        authenticator.authenticate(Credentials::default(), &caller, peer, (&PROTOCOL, "line"));
    let auth = auth.map_err(io::Error::other)?;
    let metrics = instruments.metrics.protocol(&PROTOCOL);
    let stream = with_byte_counts(stream, Arc::clone(&metrics), slot.clone());
    let (reading, mut writing) = tokio::io::split(stream);
    let mut lines = BufReader::new(reading).lines();
    while let Some(line) = lines.next_line().await? {
        if let Err(denied) = auth.check(Action::Produce, "log") {
            return writing.write_all(format!("{denied}\n").as_bytes()).await;
        }
        let _call = slot.call().authorized();
        let begun = instruments.begin(PROTOCOL.method("line"), None);
        let Ok(LocalOrRemotePartition::Here(partition)) = topics.partition("log", 0) else {
            return writing.write_all(b"not here\n").await;
        };
        let record = Record::of_value(line.clone().into_bytes(), clock.wall());
        let stored = match partition.propose_records(vec![record]) {
            Ok(pending) => pending.await,
            Err(refused) => Err(refused),
        };
        let answer = match stored {
            Ok(ack) => format!("{} {line}\n", ack.base_offset),
            Err(error) => format!("error: {error}\n"),
        };
        writing.write_all(answer.as_bytes()).await?;
        instruments.finish(&metrics, &begun, Outcome::Ok, String::new);
    }
    Ok(())
}

#[test]
fn a_node_serves_a_new_protocol_from_one_row() {
    let directory = tempfile::tempdir().unwrap();
    let settings = harness::settings(directory.path());
    on_a_system(async {
        let node = Node::start_with_ports(&settings, Surroundings::of(silent()), &[&PORT]).unwrap();
        node.ready().await;
        let address = node.ports().addr("echo").unwrap();
        // At the limit the connection without a call is closed for the next one.
        let mut idle = TcpStream::connect(address).await.unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        assert_eq!(idle.read(&mut [0]).await.unwrap_or(0), 0);
        client.write_all(b"hello\nworld\n").await.unwrap();
        client.shutdown().await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "0 hello\n1 world\n");
        let http_addr = node.http_addr().to_string();
        let asked = tokio::task::spawn_blocking(move || http(&http_addr, "GET", "/metrics", ""));
        let (_, shown) = asked.await.unwrap();
        for line in [
            r#"duramen_requests_total{protocol="echo",method="line",outcome="ok"} 2"#,
            r#"duramen_network_received_bytes_total{protocol="echo"} 12"#,
            r#"duramen_connections_accepted_total{protocol="echo"} 2"#,
            r#"restarts_total{actor="echo"} 0"#,
        ] {
            assert!(shown.contains(line), "{line} is not in\n{shown}");
        }
        node.shutdown(WAIT_MAX).await;
    });
}
