//! Requests that are never finished: their memory is limited for the whole port, and no
//! other client has to wait for them.

use super::http_server::{HttpServer, read_answer};
use super::limits::{http_limits, rpc_limits};
use super::server::Server;
use crate::harness::binary::{Binary, signal_to};
use bytes::Bytes;
use duramen::testing::{PATIENCE, until_async};
use duramen_frontends::grpc::RpcLimits;
use duramen_frontends::http::HttpLimits;
use duramen_net::request_body::BodyMemoryBudget;
use futures_channel::mpsc::{UnboundedSender, unbounded};
use futures_util::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::net::TcpStream as StdStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

const MIB: usize = 1 << 20;

/// Starts a call whose message is announced as 4 MiB; returns its `grpc-status` in the end.
async fn begun(server: &Server, bytes: usize) -> (UnboundedSender<Bytes>, JoinHandle<String>) {
    let stream = TcpStream::connect(server.address).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);
    let (body, pieces) = unbounded::<Bytes>();
    let pieces = pieces.map(|piece| Ok::<_, std::io::Error>(Frame::data(piece)));
    let request =
        hyper::Request::post(format!("http://{}/duramen.v1.Log/ProduceOnce", server.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(StreamBody::new(pieces))
            .unwrap();
    let announced = [&[0][..], &(4 * MIB as u32).to_be_bytes()].concat();
    body.unbounded_send(announced.into()).unwrap();
    body.unbounded_send(vec![0; bytes].into()).unwrap();
    let status = tokio::spawn(async move {
        let reply = sender.send_request(request).await.unwrap();
        let head = reply.headers().get("grpc-status").cloned();
        let trailers = reply.into_body().collect().await.unwrap().trailers().cloned();
        let status = head.or_else(|| trailers?.get("grpc-status").cloned());
        status.unwrap().to_str().unwrap().to_owned()
    });
    (body, status)
}

#[tokio::test]
async fn incomplete_messages_share_a_budget_and_the_oldest_is_dropped() {
    // Room for twice the largest message of either interface: 8 MiB.
    let limits = RpcLimits {
        message_bytes_max: 4 * MIB,
        request_budget: BodyMemoryBudget::new(8 * MIB),
        ..rpc_limits()
    };
    let server = Server::start_with(limits).await;
    let (_oldest_body, oldest) = begun(&server, 3 * MIB).await;
    let (body, second) = begun(&server, 3 * MIB).await;
    until_async("both have come", async || received(&server) >= 6 * MIB as u64).await;
    let (_third_body, third) = begun(&server, 3 * MIB).await;
    assert_eq!(oldest.await.unwrap(), "8", "it gave way: RESOURCE_EXHAUSTED");
    assert!(!second.is_finished() && !third.is_finished(), "there is room for two");
    // A request that was not dropped is read to its end, and judged by its content.
    body.unbounded_send(vec![0; MIB].into()).unwrap();
    drop(body);
    assert_ne!(second.await.unwrap(), "8");
}

fn received(server: &Server) -> u64 {
    server.metrics.received.get()
}

#[tokio::test]
async fn incomplete_bodies_share_a_budget_and_the_oldest_is_dropped() {
    let limits = HttpLimits {
        body_bytes_max: 100_000,
        request_budget: BodyMemoryBudget::new(200_000),
        ..http_limits()
    };
    let server = HttpServer::start_with(limits).await;
    let begun = || async {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let head = "POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\nexpect: 100-continue\r\n\
            content-length: 90001\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        // From here on the body is read.
        let mut told = [0; 25];
        stream.read_exact(&mut told).await.unwrap();
        assert!(told.starts_with(b"HTTP/1.1 100"));
        stream.write_all(&[b' '; 90_000]).await.unwrap();
        stream
    };
    let oldest = begun().await;
    let mut second = begun().await;
    let _third = begun().await;
    assert_eq!(read_answer(oldest).await.status, 429);
    // A request that was not dropped is read to its end, and judged by its content.
    second.write_all(b" ").await.unwrap();
    assert_eq!(read_answer(second).await.status, 400);
}

#[test]
fn a_burst_of_connections_waits_and_none_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let node = Binary::start(dir.path());
    // The node accepts nothing for a while; the system queues its connections.
    signal_to(node.pid(), "STOP");
    for address in [&node.rpc, &node.http] {
        let address = address.parse().unwrap();
        // The system sends a dropped connection again, and drops it again while the node is stopped.
        let connect = |number| {
            StdStream::connect_timeout(&address, PATIENCE)
                .unwrap_or_else(|error| panic!("connection {number} to {address}: {error}"))
        };
        let _waiting: Vec<_> = (0..400).map(connect).collect();
    }
    signal_to(node.pid(), "CONT");
}
