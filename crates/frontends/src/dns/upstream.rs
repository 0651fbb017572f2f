//! Queries the upstream DNS server, and caches its responses for their TTL.

use crate::cache::Cache;
use duramen_model::Clock;
use hickory_proto::ProtoError;
use hickory_proto::op::{Edns, Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// The capacity of the response cache, in bytes.
const CACHE_BYTES_MAX: u64 = 16 << 20;
/// The memory overhead of a cache entry in addition to its key and packet, in bytes.
const ENTRY_BYTES: usize = 512;
/// The maximum time a response is cached, regardless of its TTL.
const LIFETIME_MAX: Duration = Duration::from_secs(86_400);
/// The time without a response after which a query is sent again, since packets can be lost.
const RESEND_AFTER: Duration = Duration::from_millis(1500);
/// The timeout of all attempts together. It is below the five seconds after which DNS clients retry.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// The largest packet size, in bytes, that avoids fragmentation on any path.
pub const UDP_BYTES_MAX: u16 = 1232;

#[derive(Debug)]
pub struct UpstreamResolver {
    addr: SocketAddr,
    cache: Cache<Arc<CachedDnsResponse>>,
    clock: Arc<dyn Clock>,
}

/// The reason an upstream query failed.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamQueryError {
    /// The server did not respond in time.
    #[error("the query timed out")]
    TimedOut,
    /// The server cannot be reached.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The query could not be encoded, or the response could not be decoded.
    #[error(transparent)]
    Query(#[from] ProtoError),
}

/// A cached upstream response. It is stored encoded, because decoded records take over ten times the memory.
#[derive(Debug)]
struct CachedDnsResponse {
    packet: Box<[u8]>,
    /// The monotonic time at which the response arrived.
    received_at: Duration,
    lifetime: Duration,
}

impl CachedDnsResponse {
    /// Creates a cache entry. A negative response may be cached for as long as the zone's SOA record allows. A failure
    /// expires at once, even if it carries records.
    fn new(response: &Message, packet: &[u8], at: Duration) -> Self {
        let answer_ttls = response.answers.iter().map(|record| record.ttl);
        let of_absence = response.authorities.iter().filter_map(|record| match &record.data {
            RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
            _ => None,
        });
        let least = answer_ttls.chain(of_absence).min().unwrap_or(0);
        let seconds = if is_failure(response) { 0 } else { least };
        let lifetime = Duration::from_secs(seconds.into()).min(LIFETIME_MAX);
        Self { packet: packet.into(), received_at: at, lifetime }
    }

    fn is_expired(&self, now: Duration) -> bool {
        now >= self.received_at + self.lifetime
    }

    /// Decodes the response, with its TTLs reduced by the time it has spent in the cache.
    fn decode_with_remaining_ttl(&self, now: Duration) -> Result<Message, ProtoError> {
        let age = u32::try_from(now.saturating_sub(self.received_at).as_secs()).unwrap_or(u32::MAX);
        let mut response = Message::from_vec(&self.packet)?;
        for record in response.answers.iter_mut().chain(&mut response.authorities) {
            record.decrement_ttl(age);
        }
        Ok(response)
    }
}

impl UpstreamResolver {
    /// Creates a client of the server at `addr`.
    pub fn new(addr: SocketAddr, clock: Arc<dyn Clock>) -> Self {
        let bytes_of = |found: &Arc<CachedDnsResponse>| ENTRY_BYTES + found.packet.len();
        Self { addr, cache: Cache::new(CACHE_BYTES_MAX, LIFETIME_MAX, bytes_of), clock }
    }

    /// Returns the cached response, or queries the server. Concurrent identical queries share one request.
    pub async fn resolve(
        &self,
        name: &Name,
        kind: RecordType,
    ) -> Result<Message, Arc<UpstreamQueryError>> {
        // Put the record type's number into the cache key, because the DNS library formats all unknown types alike.
        let key = format!("{} {}", u16::from(kind), name.to_ascii().to_ascii_lowercase());
        let cached = self.cache.get(&key).await;
        if cached.is_some_and(|cached| cached.is_expired(self.clock.monotonic())) {
            self.cache.delete(&key).await;
        }
        let fetch = async {
            let question = Query::query(name.clone(), kind);
            match tokio::time::timeout(QUERY_TIMEOUT, self.fetch(question)).await {
                Ok(outcome) => outcome.map(Some),
                Err(_) => Err(UpstreamQueryError::TimedOut),
            }
        };
        let found = self.cache.get_or_fetch(&key, fetch).await?;
        let found = found.ok_or(UpstreamQueryError::TimedOut)?;
        Ok(found
            .decode_with_remaining_ttl(self.clock.monotonic())
            .map_err(UpstreamQueryError::from)?)
    }

    /// Queries the server, and once more without EDNS if the server does not understand it (RFC 6891, 6.2.2).
    async fn fetch(&self, question: Query) -> Result<Arc<CachedDnsResponse>, UpstreamQueryError> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_BYTES_MAX);
        query.add_query(question).set_edns(edns);
        let (code, entry) = self.exchange(&query, &query.to_vec()?).await?;
        if !matches!(code, ResponseCode::FormErr | ResponseCode::NotImp) {
            return Ok(Arc::new(entry));
        }
        query.edns = None;
        let (_, entry) = self.exchange(&query, &query.to_vec()?).await?;
        Ok(Arc::new(entry))
    }

    /// Sends a query over UDP, and again over TCP if the response is too large. Each query uses a new source port,
    /// which an attacker would have to guess to forge the response.
    async fn exchange(
        &self,
        query: &Message,
        packet: &[u8],
    ) -> io::Result<(ResponseCode, CachedDnsResponse)> {
        let found = |packet: &[u8]| {
            let response = decode_response_to(query, packet)?;
            let entry = CachedDnsResponse::new(&response, packet, self.clock.monotonic());
            Some((response.metadata.response_code, entry))
        };
        let any: SocketAddr = match self.addr {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(self.addr).await?;
        socket.send(packet).await?;
        // Allocate one extra byte to detect a response above `UDP_BYTES_MAX`, which `recv` would silently truncate.
        let mut buffer = vec![0; usize::from(UDP_BYTES_MAX) + 1];
        loop {
            let Ok(received) = tokio::time::timeout(RESEND_AFTER, socket.recv(&mut buffer)).await
            else {
                // Keep the socket, because the response to the earlier packet may still arrive.
                socket.send(packet).await?;
                continue;
            };
            let len = received?;
            if is_truncated_response_to(query, &buffer[..len]) {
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

/// Returns whether a packet is a truncated response to `query`. Only the header is parsed, because the packet may end
/// in the middle of a record.
fn is_truncated_response_to(query: &Message, packet: &[u8]) -> bool {
    Header::read(&mut BinDecoder::new(packet)).is_ok_and(|Header { metadata, .. }| {
        let is_cut = metadata.truncation || packet.len() > UDP_BYTES_MAX.into();
        is_cut && metadata.id == query.metadata.id && metadata.message_type == MessageType::Response
    })
}

/// Decodes a packet, provided that it is a response with the id and the questions of `query`. Some servers omit the
/// questions when they report a failure.
fn decode_response_to(query: &Message, packet: &[u8]) -> Option<Message> {
    let response = Message::from_vec(packet).ok()?;
    let is_response = response.metadata.message_type == MessageType::Response;
    let is_bare_failure = response.queries.is_empty() && is_failure(&response);
    let matches_question = response.queries == query.queries || is_bare_failure;
    (is_response && response.metadata.id == query.metadata.id && matches_question)
        .then_some(response)
}

/// Returns whether the server failed to say if the name exists.
fn is_failure(response: &Message) -> bool {
    !matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
}

/// Reads a length-prefixed packet from a TCP connection.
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

    fn found(responses: &[u32], absence: Option<(u32, u32)>) -> CachedDnsResponse {
        let record = |ttl, data| Record::from_rdata(Name::root(), ttl, data);
        let mut response = Message::new(1, MessageType::Response, OpCode::Query);
        for ttl in responses {
            response.add_answer(record(*ttl, RData::A(Ipv4Addr::LOCALHOST.into())));
        }
        if let Some((ttl, minimum)) = absence {
            let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum);
            response.add_authority(record(ttl, RData::SOA(soa)));
        }
        CachedDnsResponse::new(&response, &response.to_vec().unwrap(), Duration::from_secs(1000))
    }

    #[test]
    fn a_failure_is_not_kept_even_if_it_carries_records() {
        let mut response = Message::from_vec(&found(&[3600], None).packet).unwrap();
        response.metadata.response_code = ResponseCode::ServFail;
        assert!(CachedDnsResponse::new(&response, &[], Duration::ZERO).is_expired(Duration::ZERO));
    }

    #[test]
    fn an_echo_is_no_response_and_only_a_failure_may_omit_the_question() {
        let mut query = Message::query();
        query.add_query(Query::query(Name::root(), RecordType::A));
        let is_accepted =
            |message: &Message| decode_response_to(&query, &message.to_vec().unwrap()).is_some();
        assert!(!is_accepted(&query));
        let mut bare = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
        assert!(!is_accepted(&bare));
        bare.metadata.response_code = ResponseCode::Refused;
        assert!(is_accepted(&bare));
    }

    async fn receive(socket: &UdpSocket) -> (Message, SocketAddr) {
        let mut buffer = [0; 512];
        let (len, client) = socket.recv_from(&mut buffer).await.unwrap();
        (Message::from_vec(&buffer[..len]).unwrap(), client)
    }

    /// Queries a server that runs `serve` in a loop, and returns the response code.
    async fn code_from(serve: impl AsyncFn(&UdpSocket)) -> ResponseCode {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let clock = Arc::new(duramen_model::SystemClock::new());
        let resolver = UpstreamResolver::new(socket.local_addr().unwrap(), clock);
        let fetch = resolver.fetch(Query::query(Name::root(), RecordType::A));
        let mut fetch = std::pin::pin!(tokio::time::timeout(Duration::from_secs(30), fetch));
        let entry = loop {
            tokio::select! {
                outcome = &mut fetch => break outcome.unwrap().unwrap(),
                () = serve(&socket) => {}
            }
        };
        Message::from_vec(&entry.packet).unwrap().metadata.response_code
    }

    #[tokio::test]
    async fn a_response_that_arrives_after_the_query_was_resent_is_accepted() {
        let serve = async |socket: &UdpSocket| {
            let (first, client) = receive(socket).await;
            receive(socket).await;
            socket.send_to(&first.into_response().to_vec().unwrap(), client).await.unwrap();
        };
        assert_eq!(code_from(serve).await, ResponseCode::NoError);
    }

    #[tokio::test]
    async fn a_server_that_rejects_edns_is_queried_without_it() {
        let serve = async |socket: &UdpSocket| {
            let (query, client) = receive(socket).await;
            let mut response = query.into_response();
            if response.edns.take().is_some() {
                response.metadata.response_code = ResponseCode::FormErr;
            }
            socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        };
        assert_eq!(code_from(serve).await, ResponseCode::NoError);
    }

    #[test]
    fn an_answer_is_kept_as_long_as_all_its_records_allow_and_clients_see_what_remains() {
        let at = Duration::from_secs;
        let both = found(&[300, 60], None);
        assert!(!both.is_expired(at(1059)) && both.is_expired(at(1060)));
        let ttls: Vec<u32> = both
            .decode_with_remaining_ttl(at(1045))
            .unwrap()
            .answers
            .iter()
            .map(|one| one.ttl)
            .collect();
        assert_eq!(ttls, [255, 15]);
        assert!(found(&[], Some((900, 30))).is_expired(at(1030)), "the SOA record's minimum");
        assert!(!found(&[], Some((30, 900))).is_expired(at(1029)));
        assert!(found(&[], None).is_expired(at(1000)), "it does not say how long");
        assert_eq!(found(&[u32::MAX], None).lifetime, LIFETIME_MAX);
    }
}
