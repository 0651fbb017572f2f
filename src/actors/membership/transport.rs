//! Wraps memberlist's UDP and TCP transport with the gossip filter. A packet reaches memberlist only after the filter
//! has checked it. A connection carries one incoming message, and reaches memberlist only after all of it has arrived.
//!
//! The message size, the read time and the number of connections are limited. At the connection limit, the oldest
//! connection is closed. Idle connections therefore cannot lock out a real node, which sends its message within
//! milliseconds.

use super::MembershipOptions;
use super::gate::{GossipFilter, GossipNodeId, GossipTransportKind};
use super::rounds::MulticastSocket;
use duramen_observe::metrics::GossipRefused;
use futures_util::future::OptionFuture;
use memberlist::agnostic::tokio::TokioRuntime;
use memberlist::bytes::{Buf, Bytes, BytesMut};
use memberlist::net::error::NetTransportError;
use memberlist::net::resolver::socket_addr::SocketAddrResolver;
use memberlist::net::stream_layer::tcp::{Tcp, TcpStream};
use memberlist::net::{NetTransport, NetTransportOptions};
use memberlist::proto::{Payload, ProtoReader, ProtoWriter};
use memberlist::transport::{
    Connection, PacketProducer, PacketSubscriber, StreamProducer, StreamSubscriber, Transport,
    packet_stream, promised_stream,
};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

/// The capacity of each packet queue, before and after the gossip filter.
const PACKETS_WAITING_MAX: usize = 64;
/// The number of bytes that are read from a gossip TCP connection at a time.
const READ_BYTES: usize = 8 << 10;

type Resolver = SocketAddrResolver<TokioRuntime>;
type Layer = Tcp<TokioRuntime>;
type InnerTransport = NetTransport<GossipNodeId, Resolver, Layer, TokioRuntime>;
type InnerStream = TcpStream<TokioRuntime>;
type GossipTransportError = NetTransportError<Resolver>;

/// The options of the filtered transport: the sockets to open, and the gossip filter.
pub struct GossipTransportOptions {
    net: NetTransportOptions<GossipNodeId, Resolver, Layer>,
    rounds: Option<SocketAddr>,
    filter: Arc<GossipFilter>,
}

impl GossipTransportOptions {
    /// Creates the options for the node `id`.
    pub fn new(id: GossipNodeId, options: &MembershipOptions, filter: Arc<GossipFilter>) -> Self {
        let mut net = NetTransportOptions::new(id).with_packet_buffer_size(PACKETS_WAITING_MAX);
        net.add_bind_address(options.addr);
        if let Some(advertise) = options.advertise {
            net = net.with_advertise_address(advertise);
        }
        Self { net, rounds: options.multicast_rounds, filter }
    }
}

pub struct FilteredGossipTransport {
    inner: InnerTransport,
    rounds: Option<Arc<MulticastSocket>>,
    filter: Arc<GossipFilter>,
    packets: PacketSubscriber<SocketAddr, Instant>,
    streams: StreamSubscriber<SocketAddr, GossipTcpStream>,
}

async fn forward_packets(
    filter: Arc<GossipFilter>,
    come: PacketSubscriber<SocketAddr, Instant>,
    rounds: Option<Arc<MulticastSocket>>,
    go: PacketProducer<SocketAddr, Instant>,
) {
    loop {
        let round = OptionFuture::from(rounds.as_deref().map(MulticastSocket::receive));
        let (packet, channel) = tokio::select! {
            Some(packet) = round => (packet, GossipTransportKind::Multicast),
            come = come.recv() => match come {
                Ok(packet) => (packet, GossipTransportKind::Packet),
                Err(_) => return,
            },
        };
        let from = *packet.from();
        if filter.accepts_packet(from, packet.payload(), channel).await
            && go.try_send(packet).is_err()
        {
            filter.record_rejection(GossipRefused::Rate, from);
        }
    }
}

async fn forward_streams(
    filter: Arc<GossipFilter>,
    come: StreamSubscriber<SocketAddr, InnerStream>,
    go: StreamProducer<SocketAddr, GossipTcpStream>,
) {
    let response_permits = Arc::new(Semaphore::new(filter.connections_max));
    let mut reading = JoinSet::new();
    let mut by_age = VecDeque::<(AbortHandle, SocketAddr)>::new();
    loop {
        let (from, stream) = tokio::select! {
            come = come.recv() => match come {
                Ok(come) => come,
                Err(_) => return,
            },
            Some(_) = reading.join_next(), if !reading.is_empty() => continue,
        };
        if !filter.accepts_connection(from.ip()) {
            filter.record_rejection(GossipRefused::Rate, from);
            continue;
        }
        by_age.retain(|(task, _)| !task.is_finished());
        if by_age.len() >= filter.connections_max
            && let Some((oldest, its)) = by_age.pop_front()
        {
            oldest.abort();
            filter.record_rejection(GossipRefused::Crowded, its);
        }
        let filter = Arc::clone(&filter);
        let response_permits = Arc::clone(&response_permits);
        let go = go.clone();
        let task = reading.spawn(async move {
            let mut stream = GossipTcpStream::new(stream);
            let read = tokio::time::timeout(filter.message_timeout, stream.reader.fill(&filter));
            let read = read.await.unwrap_or(Err(GossipReadError::Refused(GossipRefused::Late)));
            let permit = read.and_then(|()| {
                let permit = response_permits.try_acquire_owned();
                permit.map_err(|_| GossipReadError::Refused(GossipRefused::Crowded))
            });
            match permit {
                Ok(permit) => {
                    stream.writer.permit = Some(permit);
                    // An error means that gossip has shut down.
                    drop(go.send(from, stream).await);
                }
                Err(GossipReadError::Refused(reason)) => filter.record_rejection(reason, from),
                Err(GossipReadError::Lost(_)) => {
                    filter.record_rejection(GossipRefused::Unreadable, from)
                }
            }
        });
        by_age.push_back((task, from));
    }
}

impl Transport for FilteredGossipTransport {
    type Error = GossipTransportError;
    type Id = GossipNodeId;
    type Address = SocketAddr;
    type ResolvedAddress = SocketAddr;
    type Resolver = Resolver;
    type Connection = GossipTcpStream;
    type Runtime = TokioRuntime;
    type Options = GossipTransportOptions;

    #[allow(clippy::disallowed_methods, reason = "ends with the transport of one gossip actor")]
    async fn new(
        GossipTransportOptions { net, rounds, filter }: GossipTransportOptions,
    ) -> Result<Self, GossipTransportError> {
        let inner = InnerTransport::new(net).await?;
        let rounds = rounds.map(|group| MulticastSocket::open(group, *inner.advertise_address()));
        let rounds = rounds.transpose()?.map(Arc::new);
        let (packets_in, packets) = packet_stream::<Self>(PACKETS_WAITING_MAX);
        let (streams_in, streams) = promised_stream::<Self>();
        // Both forwarding tasks exit when the wrapped transport shuts down.
        tokio::spawn(forward_packets(
            Arc::clone(&filter),
            inner.packet(),
            rounds.clone(),
            packets_in,
        ));
        tokio::spawn(forward_streams(Arc::clone(&filter), inner.stream(), streams_in));
        Ok(Self { inner, rounds, filter, packets, streams })
    }

    async fn resolve(&self, addr: &SocketAddr) -> Result<SocketAddr, GossipTransportError> {
        self.inner.resolve(addr).await
    }

    fn local_id(&self) -> &GossipNodeId {
        self.inner.local_id()
    }

    fn local_address(&self) -> &SocketAddr {
        self.inner.local_address()
    }

    fn advertise_address(&self) -> &SocketAddr {
        self.inner.advertise_address()
    }

    fn max_packet_size(&self) -> usize {
        self.inner.max_packet_size()
    }

    fn header_overhead(&self) -> usize {
        self.inner.header_overhead()
    }

    fn blocked_address(&self, addr: &SocketAddr) -> Result<(), GossipTransportError> {
        self.inner.blocked_address(addr)
    }

    /// Reads the message of a connection that this node opened. The message of an incoming connection was already read
    /// before memberlist got the connection.
    async fn read(
        &self,
        _: &SocketAddr,
        reader: &mut GossipStreamReader,
    ) -> Result<usize, GossipTransportError> {
        match reader.fill(&self.filter).await {
            Ok(()) => Ok(0),
            Err(GossipReadError::Lost(error)) => Err(error.into()),
            Err(GossipReadError::Refused(reason)) => {
                let reason = format!("the response was rejected ({})", reason.name());
                Err(GossipTransportError::Custom(reason.into()))
            }
        }
    }

    async fn send_to(
        &self,
        addr: &SocketAddr,
        packet: Payload,
    ) -> Result<(usize, Instant), GossipTransportError> {
        if let Some(rounds) = &self.rounds
            && self
                .filter
                .validate_bytes(packet.as_slice(), GossipTransportKind::Multicast)
                .await
                .is_ok()
        {
            return Ok((rounds.send(packet.as_slice()).await?, Instant::now()));
        }
        if !self.filter.may_respond(*addr, packet.as_slice().len()) {
            // Treat the packet as lost, which gossip must tolerate anyway.
            return Ok((0, Instant::now()));
        }
        self.inner.send_to(addr, packet).await
    }

    async fn open(
        &self,
        addr: &SocketAddr,
        deadline: Instant,
    ) -> Result<GossipTcpStream, GossipTransportError> {
        self.inner.open(addr, deadline).await.map(GossipTcpStream::new)
    }

    fn packet(&self) -> PacketSubscriber<SocketAddr, Instant> {
        self.packets.clone()
    }

    fn stream(&self) -> StreamSubscriber<SocketAddr, GossipTcpStream> {
        self.streams.clone()
    }

    fn packet_reliable(&self) -> bool {
        self.inner.packet_reliable()
    }

    fn packet_secure(&self) -> bool {
        self.inner.packet_secure()
    }

    fn stream_secure(&self) -> bool {
        self.inner.stream_secure()
    }

    async fn shutdown(&self) -> Result<(), GossipTransportError> {
        self.inner.shutdown().await
    }
}

/// The reason why no gossip message could be read from a TCP connection.
enum GossipReadError {
    Refused(GossipRefused),
    Lost(io::Error),
}

impl From<GossipRefused> for GossipReadError {
    fn from(reason: GossipRefused) -> Self {
        Self::Refused(reason)
    }
}

/// A gossip TCP connection, which receives one message and sends at most one.
pub struct GossipTcpStream {
    reader: GossipStreamReader,
    writer: GossipStreamWriter,
}

impl GossipTcpStream {
    fn new(stream: InnerStream) -> Self {
        let (reader, writer) = stream.split();
        let reader = GossipStreamReader { inner: reader, message: Bytes::new(), is_filled: false };
        Self { reader, writer: GossipStreamWriter { inner: writer, permit: None } }
    }
}

/// The read half of a gossip TCP connection. It buffers one whole message before it yields any bytes, and yields
/// nothing beyond that message.
pub struct GossipStreamReader {
    inner: <InnerStream as Connection>::Reader,
    message: Bytes,
    is_filled: bool,
}

impl GossipStreamReader {
    async fn fill(&mut self, filter: &GossipFilter) -> Result<(), GossipReadError> {
        if self.is_filled {
            return Ok(());
        }
        let mut bytes = BytesMut::new();
        let mut buffer = vec![0; READ_BYTES];
        let len = loop {
            match filter.frame_len(&bytes)? {
                Some(len) if bytes.len() >= len => break len,
                _ => {}
            }
            match self.inner.read(&mut buffer).await.map_err(GossipReadError::Lost)? {
                0 => return Err(GossipReadError::Lost(io::ErrorKind::UnexpectedEof.into())),
                count => bytes.extend_from_slice(&buffer[..count]),
            }
        };
        bytes.truncate(len);
        filter.validate_bytes(&bytes, GossipTransportKind::Stream).await?;
        self.message = bytes.freeze();
        self.is_filled = true;
        Ok(())
    }

    fn copy_buffered(&self, buffer: &mut [u8]) -> usize {
        let count = buffer.len().min(self.message.len());
        buffer[..count].copy_from_slice(&self.message[..count]);
        count
    }

    fn check_complete(count: usize, buffer: &[u8]) -> io::Result<()> {
        if count == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

impl ProtoReader for GossipStreamReader {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.copy_buffered(buffer);
        self.message.advance(count);
        Ok(count)
    }

    async fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let count = self.read(buffer).await?;
        Self::check_complete(count, buffer)
    }

    async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.copy_buffered(buffer))
    }

    async fn peek_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        Self::check_complete(self.copy_buffered(buffer), buffer)
    }
}

/// The write half of a gossip connection. It counts against the limit on concurrent responses until it is closed or
/// dropped.
pub struct GossipStreamWriter {
    inner: <InnerStream as Connection>::Writer,
    permit: Option<OwnedSemaphorePermit>,
}

impl ProtoWriter for GossipStreamWriter {
    async fn close(&mut self) -> io::Result<()> {
        ProtoWriter::close(&mut self.inner).await?;
        self.permit = None;
        Ok(())
    }

    async fn write_all(&mut self, payload: &[u8]) -> io::Result<()> {
        ProtoWriter::write_all(&mut self.inner, payload).await
    }

    async fn flush(&mut self) -> io::Result<()> {
        ProtoWriter::flush(&mut self.inner).await
    }
}

impl Connection for GossipTcpStream {
    type Reader = GossipStreamReader;
    type Writer = GossipStreamWriter;

    fn split(self) -> (GossipStreamReader, GossipStreamWriter) {
        (self.reader, self.writer)
    }

    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).await
    }

    async fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.reader.read_exact(buffer).await
    }

    async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.peek(buffer).await
    }

    async fn peek_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.reader.peek_exact(buffer).await
    }

    async fn write_all(&mut self, payload: &[u8]) -> io::Result<()> {
        self.writer.write_all(payload).await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.writer.flush().await
    }

    async fn close(&mut self) -> io::Result<()> {
        self.writer.close().await
    }
}
