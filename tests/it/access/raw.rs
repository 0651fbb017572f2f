// Calls any method by its path, with any bytes as messages, like a client that follows no rules.

use bytes::{Buf, BufMut, Bytes};
use duramen::testing::{block_on, until};
use duramen_client::Groups;
use duramen_client::wire::dial;
use duramen_client::wire::pb::DESCRIPTORS;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_guards::tls::ClientTls;
use prost::Message;
use tokio_stream::Stream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

/// Any authenticated client may call these, as in proglog and in Kafka. It sees only topics that it has a permission
/// for.
pub const OPEN_TO_THE_KNOWN: [&str; 11] = [
    "/log.v1.Log/GetServers",
    "/duramen.v1.Log/Metadata",
    "/duramen.v1.Admin/ListTopics",
    "/duramen.v1.Admin/ListDeletedTopics",
    "/duramen.v1.Admin/ListLimits",
    "/duramen.v1.Manifests/Plan",
    "/duramen.v1.Manifests/Export",
    "/duramen.v1.Groups/ListGroups",
    "/duramen.v1.Queue/ListNamespaces",
    "/duramen.v1.Queue/Settle",
    "/duramen.v1.Transactions/ListTransactions",
];

/// Returns whether only nodes may call the method.
pub fn is_for_nodes(path: &str) -> bool {
    path.starts_with("/duramen.v1.Peer/")
        || ["/duramen.v1.Admin/ListAccessUses", "/duramen.v1.Admin/ListReplicaExtents"]
            .contains(&path)
}

/// Gives the group `other` a position in the topic `log`.
pub fn create_group(mut groups: Groups) {
    let position = pb::PartitionPosition { topic: "log".into(), partition: 0, offset: Some(0) };
    until("the group has its position", || {
        block_on(groups.commit("other", vec![position.clone()])).is_ok()
    });
}

/// Changes that are refused, but are in the controller's log all the same. They are so
/// many and so long that the leader writes a new snapshot of the catalogue.
pub fn refused_topics() -> Vec<pb::CreateTopicRequest> {
    let request = |number: usize| {
        let bytes = if number < 12 { 3_000 } else { 1 };
        let settings = (0..32).map(|number| (format!("ballast-{number}"), "9".repeat(bytes)));
        pb::CreateTopicRequest {
            name: "refused".into(),
            partitions: 1,
            replication_factor: 1,
            settings: Some(pb::TopicSettings { values: settings.collect() }),
        }
    };
    (0..110).map(request).collect()
}

/// All methods of the port's own services.
pub fn methods() -> Vec<String> {
    let set = prost_types::FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let mut found = Vec::new();
    for file in &set.file {
        for service in &file.service {
            for method in &service.method {
                let package = file.package();
                let service = service.name();
                let method = method.name();
                found.push(format!("/{package}.{service}/{method}"));
            }
        }
    }
    assert!(found.len() > 25, "{found:?}");
    found
}

#[derive(Debug, Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

pub async fn channel(address: std::net::SocketAddr) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

/// A connection within TLS, with this certificate.
pub async fn secured(address: std::net::SocketAddr, tls: &ClientTls) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    dial::connect(endpoint, &address.to_string(), Some(tls)).await.unwrap()
}

/// Calls a method with one message; returns the first response or the error.
pub async fn call(
    channel: Channel,
    path: &str,
    metadata: &[(&'static str, String)],
    message: Bytes,
) -> Result<Option<Bytes>, Status> {
    open(channel, path, metadata, message).await?.message().await
}

/// The same, but returns when the node has accepted the call. The responses are still to be read.
pub async fn open(
    channel: Channel,
    path: &str,
    metadata: &[(&'static str, String)],
    message: Bytes,
) -> Result<Streaming<Bytes>, Status> {
    stream(channel, path, metadata, tokio_stream::once(message)).await
}

/// The same with a stream of messages.
pub async fn stream(
    channel: Channel,
    path: &str,
    metadata: &[(&'static str, String)],
    messages: impl Stream<Item = Bytes> + Send + 'static,
) -> Result<Streaming<Bytes>, Status> {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut request = Request::new(messages);
    for (name, value) in metadata {
        request.metadata_mut().insert(*name, value.parse().unwrap());
    }
    let path = path.parse().unwrap();
    Ok(grpc.streaming(request, path, Raw).await?.into_inner())
}
