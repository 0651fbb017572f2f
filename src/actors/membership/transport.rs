//! Wraps memberlist's UDP and TCP transport with the gate. A packet is passed on once it has been checked, and a
//! connection once its only message has arrived completely.
//!
//! Reading is limited in bytes, time and connections. At the limit the oldest connection is closed. That
//! harms no real node: it sends its message within milliseconds, however many other connections are idle.

use super::MembershipOptions;
use super::gate::{Channel, Gate, Id};
use super::rounds::Rounds;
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

/// The capacity of each packet queue, before and after the gate.
const PACKETS_WAITING_MAX: usize = 64;
/// How many bytes are read at a time.
const READ_BYTES: usize = 8 << 10;

type Resolver = SocketAddrResolver<TokioRuntime>;
type Layer = Tcp<TokioRuntime>;
type Inner = NetTransport<Id, Resolver, Layer, TokioRuntime>;
type InnerStream = TcpStream<TokioRuntime>;
type Failure = NetTransportError<Resolver>;

/// The options of the gated transport: the sockets to open, and the gate.
pub struct GatedOptions {
    net: NetTransportOptions<Id, Resolver, Layer>,
    rounds: Option<SocketAddr>,
    gate: Arc<Gate>,
}

impl GatedOptions {
    /// Creates the options for the node `id`.
    pub fn new(id: Id, options: &MembershipOptions, gate: Arc<Gate>) -> Self {
        let mut net = NetTransportOptions::new(id).with_packet_buffer_size(PACKETS_WAITING_MAX);
        net.add_bind_address(options.addr);
        if let Some(advertise) = options.advertise {
            net = net.with_advertise_address(advertise);
        }
        Self { net, rounds: options.multicast_rounds, gate }
    }
}

pub struct Gated {
    inner: Inner,
    rounds: Option<Arc<Rounds>>,
    gate: Arc<Gate>,
    packets: PacketSubscriber<SocketAddr, Instant>,
    streams: StreamSubscriber<SocketAddr, GatedStream>,
}

async fn pass_packets(
    gate: Arc<Gate>,
    come: PacketSubscriber<SocketAddr, Instant>,
    rounds: Option<Arc<Rounds>>,
    go: PacketProducer<SocketAddr, Instant>,
) {
    loop {
        let round = OptionFuture::from(rounds.as_deref().map(Rounds::receive));
        let (packet, channel) = tokio::select! {
            Some(packet) = round => (packet, Channel::Round),
            come = come.recv() => match come {
                Ok(packet) => (packet, Channel::Packet),
                Err(_) => return,
            },
        };
        let from = *packet.from();
        if gate.takes_packet(from, packet.payload(), channel).await && go.try_send(packet).is_err()
        {
            gate.refuse(GossipRefused::Rate, from);
        }
    }
}

async fn pass_streams(
    gate: Arc<Gate>,
    come: StreamSubscriber<SocketAddr, InnerStream>,
    go: StreamProducer<SocketAddr, GatedStream>,
) {
    let answering = Arc::new(Semaphore::new(gate.connections_max));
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
        if !gate.takes_connection(from.ip()) {
            gate.refuse(GossipRefused::Rate, from);
            continue;
        }
        by_age.retain(|(one, _)| !one.is_finished());
        if by_age.len() >= gate.connections_max
            && let Some((oldest, its)) = by_age.pop_front()
        {
            oldest.abort();
            gate.refuse(GossipRefused::Crowded, its);
        }
        let (gate, answering, go) = (Arc::clone(&gate), Arc::clone(&answering), go.clone());
        let one = reading.spawn(async move {
            let mut stream = GatedStream::new(stream);
            let read = tokio::time::timeout(gate.message_timeout, stream.reader.fill(&gate));
            let read = read.await.unwrap_or(Err(Unread::Refused(GossipRefused::Late)));
            let permit = read.and_then(|()| {
                let permit = answering.try_acquire_owned();
                permit.map_err(|_| Unread::Refused(GossipRefused::Crowded))
            });
            match permit {
                Ok(permit) => {
                    stream.writer.permit = Some(permit);
                    // An error means that gossip has shut down.
                    drop(go.send(from, stream).await);
                }
                Err(Unread::Refused(why)) => gate.refuse(why, from),
                Err(Unread::Lost(_)) => gate.refuse(GossipRefused::Unreadable, from),
            }
        });
        by_age.push_back((one, from));
    }
}

impl Transport for Gated {
    type Error = Failure;
    type Id = Id;
    type Address = SocketAddr;
    type ResolvedAddress = SocketAddr;
    type Resolver = Resolver;
    type Connection = GatedStream;
    type Runtime = TokioRuntime;
    type Options = GatedOptions;

    #[allow(clippy::disallowed_methods, reason = "ends with the transport of one gossip actor")]
    async fn new(GatedOptions { net, rounds, gate }: GatedOptions) -> Result<Self, Failure> {
        let inner = Inner::new(net).await?;
        let rounds = rounds.map(|group| Rounds::open(group, *inner.advertise_address()));
        let rounds = rounds.transpose()?.map(Arc::new);
        let (packets_in, packets) = packet_stream::<Self>(PACKETS_WAITING_MAX);
        let (streams_in, streams) = promised_stream::<Self>();
        // Both tasks exit with the inner transport.
        tokio::spawn(pass_packets(Arc::clone(&gate), inner.packet(), rounds.clone(), packets_in));
        tokio::spawn(pass_streams(Arc::clone(&gate), inner.stream(), streams_in));
        Ok(Self { inner, rounds, gate, packets, streams })
    }

    async fn resolve(&self, addr: &SocketAddr) -> Result<SocketAddr, Failure> {
        self.inner.resolve(addr).await
    }

    fn local_id(&self) -> &Id {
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

    fn blocked_address(&self, addr: &SocketAddr) -> Result<(), Failure> {
        self.inner.blocked_address(addr)
    }

    /// An incoming connection was read before it was passed on. One that this node opened is read now.
    async fn read(&self, _: &SocketAddr, reader: &mut Reader) -> Result<usize, Failure> {
        match reader.fill(&self.gate).await {
            Ok(()) => Ok(0),
            Err(Unread::Lost(error)) => Err(error.into()),
            Err(Unread::Refused(why)) => {
                let why = format!("the answer is not accepted ({})", why.name());
                Err(Failure::Custom(why.into()))
            }
        }
    }

    async fn send_to(
        &self,
        addr: &SocketAddr,
        packet: Payload,
    ) -> Result<(usize, Instant), Failure> {
        if let Some(rounds) = &self.rounds
            && self.gate.look_through(packet.as_slice(), Channel::Round).await.is_ok()
        {
            return Ok((rounds.send(packet.as_slice()).await?, Instant::now()));
        }
        if !self.gate.may_answer(*addr, packet.as_slice().len()) {
            // Treat the packet as lost, which gossip must tolerate anyway.
            return Ok((0, Instant::now()));
        }
        self.inner.send_to(addr, packet).await
    }

    async fn open(&self, addr: &SocketAddr, deadline: Instant) -> Result<GatedStream, Failure> {
        self.inner.open(addr, deadline).await.map(GatedStream::new)
    }

    fn packet(&self) -> PacketSubscriber<SocketAddr, Instant> {
        self.packets.clone()
    }

    fn stream(&self) -> StreamSubscriber<SocketAddr, GatedStream> {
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

    async fn shutdown(&self) -> Result<(), Failure> {
        self.inner.shutdown().await
    }
}

/// The reason why no message was read.
enum Unread {
    Refused(GossipRefused),
    Lost(io::Error),
}

impl From<GossipRefused> for Unread {
    fn from(why: GossipRefused) -> Self {
        Self::Refused(why)
    }
}

/// A connection: it receives one message, and sends one or none.
pub struct GatedStream {
    reader: Reader,
    writer: Writer,
}

impl GatedStream {
    fn new(stream: InnerStream) -> Self {
        let (reader, writer) = stream.split();
        let reader = Reader { inner: reader, message: Bytes::new(), is_filled: false };
        Self { reader, writer: Writer { inner: writer, permit: None } }
    }
}

/// The read half of a connection. It yields the message only once it is complete, and nothing after it.
pub struct Reader {
    inner: <InnerStream as Connection>::Reader,
    message: Bytes,
    is_filled: bool,
}

impl Reader {
    async fn fill(&mut self, gate: &Gate) -> Result<(), Unread> {
        if self.is_filled {
            return Ok(());
        }
        let (mut bytes, mut buffer) = (BytesMut::new(), vec![0; READ_BYTES]);
        let len = loop {
            match gate.frame_len(&bytes)? {
                Some(len) if bytes.len() >= len => break len,
                _ => {}
            }
            match self.inner.read(&mut buffer).await.map_err(Unread::Lost)? {
                0 => return Err(Unread::Lost(io::ErrorKind::UnexpectedEof.into())),
                count => bytes.extend_from_slice(&buffer[..count]),
            }
        };
        bytes.truncate(len);
        gate.look_through(&bytes, Channel::Stream).await?;
        (self.message, self.is_filled) = (bytes.freeze(), true);
        Ok(())
    }

    fn peeked(&self, buffer: &mut [u8]) -> usize {
        let count = buffer.len().min(self.message.len());
        buffer[..count].copy_from_slice(&self.message[..count]);
        count
    }

    fn whole(count: usize, buffer: &[u8]) -> io::Result<()> {
        if count == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

impl ProtoReader for Reader {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.peeked(buffer);
        self.message.advance(count);
        Ok(count)
    }

    async fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let count = self.read(buffer).await?;
        Self::whole(count, buffer)
    }

    async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.peeked(buffer))
    }

    async fn peek_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        Self::whole(self.peeked(buffer), buffer)
    }
}

/// The write half of a connection. It counts against the limit of connections being responded to until it is closed or
/// dropped.
pub struct Writer {
    inner: <InnerStream as Connection>::Writer,
    permit: Option<OwnedSemaphorePermit>,
}

impl ProtoWriter for Writer {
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

impl Connection for GatedStream {
    type Reader = Reader;
    type Writer = Writer;

    fn split(self) -> (Reader, Writer) {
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
