//! Asks another DNS server, and keeps its answers in memory for as long as it allows.

use crate::cache::Cache;
use duramen_model::Clock;
use hickory_proto::ProtoError;
use hickory_proto::op::{Edns, Header, Message, MessageType, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Memory for answers (unit: bytes).
const CACHE_BYTES_MAX: u64 = 16 << 20;
/// The memory that the cache needs for an answer beside its key and packet (unit: bytes).
const ENTRY_BYTES: usize = 512;
/// The longest that an answer is kept, whatever it allows.
const LIFETIME_MAX: Duration = Duration::from_secs(86_400);
/// How often a query is sent, as packets get lost.
const TRIES: u32 = 2;
/// How long each time waits for the answer. Clients ask again after five seconds.
const TRY_MAX: Duration = Duration::from_millis(1500);
/// The largest packet that is not divided on its way anywhere (unit: bytes).
pub const UDP_BYTES_MAX: u16 = 1232;

#[derive(Debug)]
pub struct Upstream {
    addr: SocketAddr,
    cache: Cache<Arc<Found>>,
    clock: Arc<dyn Clock>,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum Unanswered {
    /// The server did not answer in time.
    #[error("no answer in time")]
    Late,
    /// The server cannot be reached.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The query cannot be written, or the answer read.
    #[error(transparent)]
    Query(#[from] ProtoError),
}

/// An answer of the server. It is kept as its packet: decoded records take over ten times the memory.
#[derive(Debug)]
struct Found {
    packet: Box<[u8]>,
    /// When it came (monotonic time).
    at: Duration,
    lifetime: Duration,
}

impl Found {
    /// That there is no record may be kept for as long as the zone's SOA record says.
    fn new(answer: &Message, packet: &[u8], at: Duration) -> Self {
        let of_answers = answer.answers.iter().map(|record| record.ttl);
        let of_absence = answer.authorities.iter().filter_map(|record| match &record.data {
            RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
            _ => None,
        });
        let least = of_answers.chain(of_absence).min().unwrap_or(0);
        let lifetime = Duration::from_secs(least.into()).min(LIFETIME_MAX);
        Self { packet: packet.into(), at, lifetime }
    }

    fn is_over(&self, now: Duration) -> bool {
        now >= self.at + self.lifetime
    }

    /// The answer for a client, whose records may be kept only for the time that remains.
    fn remaining(&self, now: Duration) -> Result<Message, ProtoError> {
        let age = u32::try_from(now.saturating_sub(self.at).as_secs()).unwrap_or(u32::MAX);
        let mut answer = Message::from_vec(&self.packet)?;
        for record in answer.answers.iter_mut().chain(&mut answer.authorities) {
            record.decrement_ttl(age);
        }
        Ok(answer)
    }
}

impl Upstream {
    /// Asks the server at this address.
    pub fn new(addr: SocketAddr, clock: Arc<dyn Clock>) -> Self {
        let bytes_of = |found: &Arc<Found>| ENTRY_BYTES + found.packet.len();
        Self { addr, cache: Cache::new(CACHE_BYTES_MAX, LIFETIME_MAX, bytes_of), clock }
    }

    /// The answer from memory, or else from the server. Clients that ask the same at the same time share it.
    pub async fn ask(&self, name: &Name, kind: RecordType) -> Result<Message, Arc<Unanswered>> {
        // By its number: all types that the library does not know have the same name.
        let key = format!("{} {}", u16::from(kind), name.to_ascii().to_ascii_lowercase());
        let kept = self.cache.get(&key).await;
        if kept.is_some_and(|kept| kept.is_over(self.clock.monotonic())) {
            self.cache.delete(&key).await;
        }
        let fetch = async { self.fetch(Query::query(name.clone(), kind)).await.map(Some) };
        let found = self.cache.get_or_fetch(&key, fetch).await?;
        let found = found.ok_or(Unanswered::Late)?;
        Ok(found.remaining(self.clock.monotonic()).map_err(Unanswered::from)?)
    }

    async fn fetch(&self, question: Query) -> Result<Arc<Found>, Unanswered> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_BYTES_MAX);
        query.add_query(question).set_edns(edns);
        let packet = query.to_vec()?;
        let mut failed = Unanswered::Late;
        for _ in 0..TRIES {
            match tokio::time::timeout(TRY_MAX, self.exchange(&query, &packet)).await {
                Ok(Ok(found)) => return Ok(Arc::new(found)),
                Ok(Err(error)) => failed = error.into(),
                Err(_) => {}
            }
        }
        Err(failed)
    }

    /// Sends a query by UDP, and by TCP if the answer is too large for that. Each has a port of its own, which
    /// others would have to guess to forge the answer.
    async fn exchange(&self, query: &Message, packet: &[u8]) -> io::Result<Found> {
        let found = |packet: &[u8]| {
            answer_to(query, packet)
                .map(|answer| Found::new(&answer, packet, self.clock.monotonic()))
        };
        let any: SocketAddr = match self.addr {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(self.addr).await?;
        socket.send(packet).await?;
        // One byte more shows that a packet was longer than the query allows.
        let mut buffer = vec![0; usize::from(UDP_BYTES_MAX) + 1];
        loop {
            let len = socket.recv(&mut buffer).await?;
            if is_cut_answer_to(query, &buffer[..len]) {
                break;
            }
            if let Some(found) = found(&buffer[..len]) {
                return Ok(found);
            }
        }
        let mut stream = TcpStream::connect(self.addr).await?;
        write_packet(&mut stream, packet).await?;
        found(&read_packet(&mut stream).await?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

/// Whether a packet is only a part of the answer. Its header alone decides, as it can end within a record.
fn is_cut_answer_to(query: &Message, packet: &[u8]) -> bool {
    Header::read(&mut BinDecoder::new(packet)).is_ok_and(|Header { metadata, .. }| {
        let is_cut = metadata.truncation || packet.len() > UDP_BYTES_MAX.into();
        is_cut && metadata.id == query.metadata.id && metadata.message_type == MessageType::Response
    })
}

/// The packet as the answer to this query, and to no other.
fn answer_to(query: &Message, packet: &[u8]) -> Option<Message> {
    let answer = Message::from_vec(packet).ok()?;
    let is_it = answer.metadata.id == query.metadata.id && answer.queries == query.queries;
    is_it.then_some(answer)
}

/// Reads a packet from a TCP connection, where its length comes first.
pub async fn read_packet(stream: &mut (impl AsyncReadExt + Unpin)) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

/// Writes a packet to a TCP connection.
pub async fn write_packet(
    stream: &mut (impl AsyncWriteExt + Unpin),
    packet: &[u8],
) -> io::Result<()> {
    let len = u16::try_from(packet.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    stream.write_all(&[&len.to_be_bytes(), packet].concat()).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::SOA;

    fn found(answers: &[u32], absence: Option<(u32, u32)>) -> Found {
        let record = |ttl, data| Record::from_rdata(Name::root(), ttl, data);
        let mut answer = Message::new(1, MessageType::Response, OpCode::Query);
        for ttl in answers {
            answer.add_answer(record(*ttl, RData::A(Ipv4Addr::LOCALHOST.into())));
        }
        if let Some((ttl, minimum)) = absence {
            let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum);
            answer.add_authority(record(ttl, RData::SOA(soa)));
        }
        Found::new(&answer, &answer.to_vec().unwrap(), Duration::from_secs(1000))
    }

    #[test]
    fn an_answer_is_kept_as_long_as_all_its_records_allow_and_clients_see_what_remains() {
        let at = Duration::from_secs;
        let both = found(&[300, 60], None);
        assert!(!both.is_over(at(1059)) && both.is_over(at(1060)));
        let ttls: Vec<u32> =
            both.remaining(at(1045)).unwrap().answers.iter().map(|one| one.ttl).collect();
        assert_eq!(ttls, [255, 15]);
        assert!(found(&[], Some((900, 30))).is_over(at(1030)), "the SOA record's minimum");
        assert!(!found(&[], Some((30, 900))).is_over(at(1029)));
        assert!(found(&[], None).is_over(at(1000)), "it does not say how long");
        assert_eq!(found(&[u32::MAX], None).lifetime, LIFETIME_MAX);
    }
}
