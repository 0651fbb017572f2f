//! Calls that end before they are complete, as bytes on an HTTP/2 connection: its other calls go on.

use super::limits::rpc_limits;
use super::server::Server;
use duramen_frontends::grpc::RpcLimits;
use std::collections::BTreeSet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The error code of a client that no longer wants a response.
const CANCEL: [u8; 4] = [0, 0, 0, 8];
/// As many calls as a connection may have open (`rpc.streams_max`).
const CALLS: u32 = 128;
const CHECK: &str = "/grpc.health.v1.Health/Check";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// The headers of a call, each as a literal that is put into no table.
fn head(stream: u32, path: &str) -> Vec<u8> {
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    frame(HEADERS, END_HEADERS, stream, &block)
}

/// An empty message and the end of the call.
fn rest(stream: u32) -> Vec<u8> {
    frame(DATA, END_STREAM, stream, &[0; 5])
}

/// Reads until each of these calls has an answer's head, or the node ends the connection with a reason.
async fn answered(connection: &mut TcpStream, mut calls: BTreeSet<u32>) -> Result<(), String> {
    while !calls.is_empty() {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.expect("the connection is open");
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let mut payload = vec![0; length];
        connection.read_exact(&mut payload).await.unwrap();
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        match head[3] {
            GOAWAY => return Err(String::from_utf8_lossy(&payload[8..]).into_owned()),
            HEADERS => calls.remove(&stream),
            _ => false,
        };
    }
    Ok(())
}

async fn connected(server: &Server) -> TcpStream {
    let mut connection = TcpStream::connect(server.address).await.unwrap();
    connection.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.unwrap();
    connection
}

#[tokio::test]
async fn cancelling_many_calls_at_once_leaves_the_other_calls_of_the_connection_alone() {
    let calls = (0..CALLS).map(|call| 2 * call + 1);
    let cancelled = calls.flat_map(|call| {
        [head(call, "/duramen.v1.Log/Describe"), frame(RST_STREAM, 0, call, &CANCEL)].concat()
    });
    let other = 2 * CALLS + 1;
    let bytes = [cancelled.collect(), head(other, CHECK), rest(other)].concat();
    let answer = async |limits: RpcLimits| {
        let server = Server::start_with(limits).await;
        let mut connection = connected(&server).await;
        connection.write_all(&bytes).await.unwrap();
        answered(&mut connection, [other].into()).await
    };
    assert_eq!(answer(rpc_limits()).await, Ok(()));
    // The control: the library's default limit.
    let limits = RpcLimits { cancelled_max: 20, ..rpc_limits() };
    assert_eq!(answer(limits).await, Err("too_many_resets".into()));
}

#[tokio::test]
async fn messages_that_come_behind_the_refusal_of_their_calls_leave_the_connection_alone() {
    let server = Server::start().await;
    let mut connection = connected(&server).await;
    let mut next = 1;
    // Well beyond the thousand late messages that h2 accepts over the life of a connection.
    for _ in 0..12 {
        let calls: BTreeSet<u32> = (0..CALLS).map(|call| next + 2 * call).collect();
        next += 2 * CALLS;
        let heads: Vec<u8> = calls.iter().flat_map(|call| head(*call, "/no.such/Call")).collect();
        connection.write_all(&heads).await.unwrap();
        answered(&mut connection, calls.clone()).await.unwrap();
        let late: Vec<u8> = calls.iter().flat_map(|call| rest(*call)).collect();
        connection.write_all(&late).await.unwrap();
    }
    connection.write_all(&[head(next, CHECK), rest(next)].concat()).await.unwrap();
    answered(&mut connection, [next].into()).await.unwrap();
}
