//! Kafka's protocol, for the workloads that speak it.

mod client;
pub mod requests;

pub use client::{Answered, Client, Reaction, Target};

use crate::connection::{self, Stream};
use crate::node::{self, Port};
use crate::rights::application_options;
use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{GroupId, RequestHeader, ResponseHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use std::io;
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub struct Connection(Box<dyn Stream>);

impl Connection {
    pub async fn open(node: usize) -> Option<Self> {
        let address = node::address(node, Port::Kafka);
        connection::open(address, &application_options()).await.ok().map(Self)
    }

    pub async fn exchange(&mut self, frame: &[u8]) -> io::Result<Bytes> {
        self.send(frame).await?;
        self.receive().await
    }

    /// Sends a request without waiting for its response.
    pub async fn send(&mut self, frame: &[u8]) -> io::Result<()> {
        self.0.write_all(frame).await?;
        self.0.flush().await
    }

    /// Reads the response to the oldest request in flight.
    pub async fn receive(&mut self) -> io::Result<Bytes> {
        let mut response = vec![0; self.0.read_u32().await? as usize];
        self.0.read_exact(&mut response).await?;
        Ok(response.into())
    }
}

/// The node that a broker's host stands for; none if the answer names no broker.
pub fn node_at(host: &str) -> Option<usize> {
    Some(host.parse::<Ipv4Addr>().ok()?.octets()[3].into())
}

pub fn topic_name(name: &str) -> TopicName {
    TopicName(name.to_owned().into())
}

pub fn group_id(name: &str) -> GroupId {
    GroupId(name.to_owned().into())
}

pub fn frame_of<Q: Request>(version: i16, request: &Q) -> Bytes {
    let header =
        RequestHeader::default().with_request_api_key(Q::KEY).with_request_api_version(version);
    let mut frame = BytesMut::zeroed(4);
    header.encode(&mut frame, Q::header_version(version)).unwrap();
    request.encode(&mut frame, version).unwrap();
    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame.freeze()
}

pub fn response_in<Q: Request>(version: i16, mut frame: Bytes) -> Q::Response {
    ResponseHeader::decode(&mut frame, Q::Response::header_version(version)).unwrap();
    Q::Response::decode(&mut frame, version).unwrap()
}

/// A consumer's subscription in version 0: one topic, and no user data.
pub fn subscription(topic: &str) -> Bytes {
    let mut subscription = BytesMut::new();
    subscription.put_i16(0);
    subscription.put_i32(1);
    subscription.put_i16(topic.len() as i16);
    subscription.put_slice(topic.as_bytes());
    subscription.put_i32(-1);
    subscription.freeze()
}
