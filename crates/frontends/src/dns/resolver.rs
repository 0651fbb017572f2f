//! Resolves one query from the first source that knows the name: the record file, the cluster or the upstream server.

use super::PROTOCOL;
use super::faults::{DnsFaultKind, DnsFaults};
use super::members::{self, ClusterDnsName, ClusterDnsZone, soa};
use super::records::{self, DnsRecordFile};
use super::remote_directory::RemoteDirectory;
use super::system_resolver::SystemResolver;
use super::upstream::{UDP_BYTES_MAX, UpstreamResolver};
use crate::calls::{CallMethodAndTraceContext, RequestMetricsRecorder};
use arc_swap::ArcSwap;
use duramen_metadata::access::{ANYONE, Action};
use duramen_model::{Caller, Chance, Clock, LogThrottle};
use duramen_net::authenticator::{Authenticator, Credentials};
use duramen_net::quota::{ClientQuotaIdentity, QuotaUsageByClient};
use duramen_observe::metrics::Outcome;
use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use parking_lot::Mutex;
use slog::{Logger, warn};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum number of aliases (CNAME) followed for one query.
const ALIASES_MAX: usize = 8;
/// The minimum interval between warnings about names that cannot be resolved externally.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The transport over which a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsTransportProtocol {
    Udp,
    Tcp,
}

pub struct Resolver {
    pub records: Arc<ArcSwap<DnsRecordFile>>,
    pub cluster_zone: ClusterDnsZone,
    pub remote_directory: RemoteDirectory,
    /// The upstream server for names that this node does not serve. If `None`, queries for such names are refused.
    pub upstream: Option<UpstreamResolver>,
    pub system_resolver: SystemResolver,
    /// Whether clients on other machines may also have arbitrary names resolved upstream.
    pub open_recursion: bool,
    /// The number of responses so far, used to vary the order of records.
    pub response_count: AtomicU64,
    pub faults: DnsFaults,
    /// The query quota usage of each remote machine.
    pub usage: Mutex<QuotaUsageByClient>,
    pub authenticator: Arc<Authenticator>,
    pub calls: Arc<RequestMetricsRecorder>,
    pub clock: Arc<dyn Clock>,
    /// Throttles the warning about names that cannot be resolved externally.
    pub warning_throttle: Mutex<LogThrottle>,
    pub logger: Logger,
}

/// The result of looking up a name locally.
enum LocalDnsLookupResult {
    Records(Vec<Record>),
    /// This node is authoritative for the name, and the name does not exist.
    Absent,
    /// The client is not permitted to look up the name.
    Refused,
    /// This node has not learned all of the cluster's names yet, so it cannot tell whether the name exists. Another
    /// node may know the name.
    NotKnownYet,
    /// The name can only be resolved by another server.
    NotAuthoritative,
}

impl Resolver {
    /// Returns the response to a packet, or `None` if no response should be sent.
    pub async fn handle_packet(
        &self,
        packet: &[u8],
        client: SocketAddr,
        transport: DnsTransportProtocol,
    ) -> Option<Vec<u8>> {
        if !self.admits(client.ip()) {
            return None;
        }
        let Ok(query) = Message::from_vec(packet) else { return format_error_response(packet) };
        if query.metadata.message_type != MessageType::Query {
            // Replying to a response could make two servers reply to each other forever.
            return None;
        }
        let name = query.queries.first().map(|question| question.name.clone()).unwrap_or_default();
        let call =
            self.calls.open(CallMethodAndTraceContext { method: self.method(&name), trace: None });
        let mut response = self.build_response(&query, client).await;
        match self.faults.draw(&name) {
            Some(DnsFaultKind::Delay(time)) => tokio::time::sleep(time).await,
            Some(DnsFaultKind::Drop) => return None,
            Some(DnsFaultKind::Truncate) if transport == DnsTransportProtocol::Udp => {
                response = response.truncate()
            }
            Some(DnsFaultKind::Fail) => {
                response.take_all_sections().for_each(drop);
                response.metadata.response_code = ResponseCode::ServFail;
            }
            Some(DnsFaultKind::Truncate) | None => {}
        }
        let outcome = match response.metadata.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => Outcome::Ok,
            ResponseCode::Refused => Outcome::Refused,
            ResponseCode::ServFail => Outcome::Failed,
            _ => Outcome::Invalid,
        };
        let bytes_max = match transport {
            DnsTransportProtocol::Udp => query.max_payload().min(UDP_BYTES_MAX).into(),
            DnsTransportProtocol::Tcp => u16::MAX.into(),
        };
        let packet = encode_or_truncate(response, bytes_max);
        call.finish(outcome, || "see the response code".into());
        packet
    }

    /// Returns whether the client is within its quota of DNS queries. Loopback clients are exempt.
    fn admits(&self, client: IpAddr) -> bool {
        if client.to_canonical().is_loopback() {
            return true;
        }
        let now = self.clock.monotonic();
        let mut usage = self.usage.lock();
        usage.admit(ClientQuotaIdentity::at(client), None, 0, now).is_ok()
    }

    /// Returns the index of the method label under which metrics count queries for `name`.
    fn method(&self, name: &Name) -> usize {
        PROTOCOL.method(match ClusterDnsName::of(name) {
            _ if self.records.load().lookup(name).is_some() => "record",
            Some(_) => "member",
            None => "forward",
        })
    }

    async fn build_response(&self, query: &Message, client: SocketAddr) -> Message {
        let query_header = &query.metadata;
        let mut reply = Message::response(query_header.id, query_header.op_code);
        reply.queries.clone_from(&query.queries);
        reply.metadata.recursion_desired = query_header.recursion_desired;
        reply.metadata.recursion_available = self.upstream_for(client.ip()).is_some();
        if query.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(UDP_BYTES_MAX);
            reply.set_edns(edns);
        }
        reply.metadata.response_code = match &query.queries[..] {
            _ if query_header.op_code != OpCode::Query => ResponseCode::NotImp,
            _ if query.version() > 0 => ResponseCode::BADVERS,
            [question] if question.query_class != DNSClass::IN => ResponseCode::Refused,
            [question] => {
                let code = self.resolve(question, client, &mut reply).await;
                without_alias_of_node(&mut reply, question.query_type, code)
            }
            _ => ResponseCode::FormErr,
        };
        // Rotate the records by a random amount. With round-robin, a client that always queries both A and AAAA would
        // see only every second rotation of each.
        let rotation = Chance::new(self.response_count.fetch_add(1, Ordering::Relaxed)).next_u64();
        rotate(&mut reply.answers, rotation);
        reply
    }

    /// Adds the records of a name to the response, following aliases.
    async fn resolve(
        &self,
        question: &Query,
        client: SocketAddr,
        response: &mut Message,
    ) -> ResponseCode {
        let mut name = question.name.clone();
        let kind = question.query_type;
        for _ in 0..ALIASES_MAX {
            let records = match self.look_up_in_cluster(&name, client).await {
                LocalDnsLookupResult::Records(records) => records,
                LocalDnsLookupResult::Absent => {
                    response.metadata.authoritative = true;
                    response.add_authority(self.negative_soa(&name));
                    return ResponseCode::NXDomain;
                }
                LocalDnsLookupResult::Refused => return ResponseCode::Refused,
                LocalDnsLookupResult::NotKnownYet => return ResponseCode::ServFail,
                LocalDnsLookupResult::NotAuthoritative => {
                    return self.forward(&name, kind, client, response).await;
                }
            };
            response.metadata.authoritative = true;
            let alias = records.iter().find_map(|record| match &record.data {
                RData::CNAME(target) if kind != RecordType::CNAME => Some(target.0.clone()),
                _ => None,
            });
            let is_wanted = |record: &Record| {
                [kind, RecordType::CNAME].contains(&record.record_type()) || kind == RecordType::ANY
            };
            let aliases = response.answers.len();
            response.answers.extend(records.into_iter().filter(is_wanted));
            let Some(target) = alias else {
                if response.answers.len() == aliases {
                    response.add_authority(self.negative_soa(&name));
                }
                self.add_addresses(client, response);
                return ResponseCode::NoError;
            };
            name = target;
        }
        ResponseCode::ServFail
    }

    /// Like [`Resolver::look_up_locally`], but calls another node for a service that this node cannot know.
    async fn look_up_in_cluster(&self, name: &Name, client: SocketAddr) -> LocalDnsLookupResult {
        let local = self.look_up_locally(name, client);
        if !matches!(local, LocalDnsLookupResult::NotKnownYet) {
            return local;
        }
        let Some(ClusterDnsName::Service(service)) = ClusterDnsName::of(name) else { return local };
        let Some(addresses) = self.remote_directory.find(&service).await else { return local };
        match members::service_records(name, addresses) {
            Some(records) => LocalDnsLookupResult::Records(records),
            None if self.records.load().is_branch(name) => {
                LocalDnsLookupResult::Records(Vec::new())
            }
            None => LocalDnsLookupResult::Absent,
        }
    }

    fn look_up_locally(&self, name: &Name, client: SocketAddr) -> LocalDnsLookupResult {
        let file = self.records.load();
        if let Some(records) = file.lookup(name) {
            // Wildcard records carry the wildcard's name, so replace it with the queried name.
            let named = |candidate: &Record| {
                Record::from_rdata(name.clone(), candidate.ttl, candidate.data.clone())
            };
            return LocalDnsLookupResult::Records(records.iter().map(named).collect());
        }
        let Some(zone_name) = ClusterDnsName::of(name) else {
            return if file.zone_above(name).is_some() {
                LocalDnsLookupResult::Absent
            } else {
                LocalDnsLookupResult::NotAuthoritative
            };
        };
        if !self.may_look_up(client, &zone_name) {
            return LocalDnsLookupResult::Refused;
        }
        match self.cluster_zone.records(name, &zone_name) {
            Some(records) => LocalDnsLookupResult::Records(records),
            None if !self.cluster_zone.is_complete(&zone_name) => LocalDnsLookupResult::NotKnownYet,
            None if file.is_branch(name) || self.cluster_zone.is_branch(&zone_name) => {
                LocalDnsLookupResult::Records(Vec::new())
            }
            None => LocalDnsLookupResult::Absent,
        }
    }

    /// Returns the SOA record for a negative response, when the name or the record type does not exist (RFC 2308,
    /// section 3).
    fn negative_soa(&self, name: &Name) -> Record {
        let file = self.records.load();
        match file.soa(name) {
            Some(record @ Record { data: RData::SOA(soa), .. }) => {
                let ttl = record.ttl.min(soa.minimum);
                Record::from_rdata(record.name.clone(), ttl, record.data.clone())
            }
            _ if ClusterDnsName::of(name).is_some() => soa(name.trim_to(1), members::TTL),
            _ => soa(file.zone_above(name).unwrap_or_else(|| name.clone()), records::TTL),
        }
    }

    /// Returns whether the client may look up this name in the cluster's zone. DNS cannot authenticate clients, so all
    /// such lookups are denied while access control is on. Denials are neither counted in metrics nor audited, because
    /// anyone can forge a query's source address.
    fn may_look_up(&self, client: SocketAddr, zone_name: &ClusterDnsName) -> bool {
        let nobody = Caller::nobody();
        let call = (&PROTOCOL, "DNS");
        let auth = self.authenticator.authenticate(Credentials::default(), &nobody, client, call);
        let object = if let ClusterDnsName::Topic(topic) = zone_name { topic } else { ANYONE };
        auth.is_ok_and(|auth| auth.may(Action::Describe, object))
    }

    /// Adds the addresses of the response's SRV targets, which the client would query next.
    fn add_addresses(&self, client: SocketAddr, response: &mut Message) {
        let services = response.answers.iter().filter_map(|record| match &record.data {
            RData::SRV(service) => Some(&service.target),
            _ => None,
        });
        let found = services.filter_map(|target| match self.look_up_locally(target, client) {
            LocalDnsLookupResult::Records(records) => Some(records),
            _ => None,
        });
        let is_address = |record: &Record| record.data.ip_addr().is_some();
        response.additionals = found.flatten().filter(is_address).collect();
    }

    fn upstream_for(&self, client: IpAddr) -> Option<&UpstreamResolver> {
        let is_served = self.open_recursion || client.to_canonical().is_loopback();
        if is_served { self.upstream.as_ref() } else { None }
    }

    /// Resolves a name that belongs to neither the record file nor the cluster, and adds its records to the response.
    ///
    /// The target of an alias (CNAME) is resolved even for clients that may not look up arbitrary names, because the
    /// glibc and Go resolvers do not follow aliases themselves. That is safe because an operator chose the target.
    async fn forward(
        &self,
        name: &Name,
        kind: RecordType,
        client: SocketAddr,
        response: &mut Message,
    ) -> ResponseCode {
        let has_alias = !response.answers.is_empty();
        let is_of_node = response.answers.last().is_some_and(|alias| is_node(&alias.name));
        let is_wanted = response.metadata.recursion_desired || is_of_node;
        let upstream =
            if has_alias { self.upstream.as_ref() } else { self.upstream_for(client.ip()) };
        // Look up a node's host name with the system resolver, because that is how the nodes find each other.
        let uses_system_resolver = is_of_node || has_alias && is_wanted && upstream.is_none();
        if uses_system_resolver && kind.is_ip_addr() {
            // Many machines resolve their own name to a loopback address, which is useless to remote clients.
            let is_for_others = is_of_node && !client.ip().to_canonical().is_loopback();
            match self.query_system_resolver(name, kind, is_for_others, response).await {
                Ok(()) => return ResponseCode::NoError,
                Err(_) if upstream.is_some() => {}
                Err(error) if self.may_log_failure() => {
                    warn!(self.logger, "the target of an alias has no address on this machine";
                        "name" => %name, "error" => error,
                        "advice" => "add it to the file dns.records, or set dns.upstream");
                }
                Err(_) => {}
            }
        }
        let upstream = if is_wanted { upstream } else { None };
        let Some(upstream) = upstream else {
            // A response with only the alias (CNAME) is still useful, because the client's resolver can query another
            // server for the alias target.
            return if has_alias { ResponseCode::NoError } else { ResponseCode::Refused };
        };
        match upstream.resolve(name, kind).await {
            Ok(found) => {
                response.answers.extend(found.answers);
                response.authorities = found.authorities;
                found.metadata.response_code
            }
            Err(error) => {
                if self.may_log_failure() {
                    warn!(self.logger, "the upstream DNS server does not respond";
                        "error" => %error, "advice" => "check the setting dns.upstream");
                }
                ResponseCode::ServFail
            }
        }
    }

    /// Adds the addresses of one record type that the system resolver returns for a name.
    async fn query_system_resolver(
        &self,
        name: &Name,
        kind: RecordType,
        is_for_others: bool,
        response: &mut Message,
    ) -> Result<(), String> {
        let mut addresses = self.system_resolver.addresses(name).await?;
        addresses.retain(|address| !(is_for_others && address.is_loopback()));
        if addresses.is_empty() {
            return Err("it has only loopback addresses".into());
        }
        let record =
            |address: IpAddr| Record::from_rdata(name.clone(), members::TTL, address.into());
        let records = addresses.into_iter().map(record);
        let wanted: Vec<Record> =
            records.filter(|candidate: &Record| candidate.record_type() == kind).collect();
        if wanted.is_empty() {
            response.add_authority(soa(name.clone(), members::TTL));
        }
        response.answers.extend(wanted);
        Ok(())
    }

    fn may_log_failure(&self) -> bool {
        let mut throttle = self.warning_throttle.lock();
        throttle.take(self.clock.monotonic(), WARNING_INTERVAL)
    }
}

fn is_node(name: &Name) -> bool {
    matches!(ClusterDnsName::of(name), Some(ClusterDnsName::Node(_) | ClusterDnsName::Broker(_)))
}

/// Replaces a node's CNAME record in the response with the addresses that it resolves to. A node has such a record if
/// it advertises a host name. If the host was not found, the CNAME is kept.
///
/// This is needed because SRV records point to node names, and an SRV target must not be an alias (RFC 2782). Other
/// resolvers may also not know the host.
fn without_alias_of_node(
    response: &mut Message,
    kind: RecordType,
    code: ResponseCode,
) -> ResponseCode {
    let is_alias = |record: &Record| record.record_type() == RecordType::CNAME;
    let Some(at) = response
        .answers
        .iter()
        .position(|candidate| is_alias(candidate) && is_node(&candidate.name))
    else {
        return code;
    };
    let is_found = code == ResponseCode::NoError
        && !(response.authorities.is_empty() && response.answers.iter().all(is_alias));
    if [RecordType::CNAME, RecordType::ANY].contains(&kind) || kind.is_ip_addr() && !is_found {
        return code;
    }
    let of_host = response.answers.split_off(at);
    let node = &of_host[0].name;
    let addresses = of_host.iter().filter_map(|record| record.data.ip_addr());
    let record = |address: IpAddr| Record::from_rdata(node.clone(), members::TTL, address.into());
    response.answers.extend(addresses.map(record));
    response.authorities.clear();
    if response.answers.len() == at {
        response.add_authority(soa(node.trim_to(1), members::TTL));
    }
    ResponseCode::NoError
}

/// Spreads the load by rotating each set of address or SRV records, because most clients use the first record.
fn rotate(records: &mut [Record], rotation: u64) {
    let is_same_set =
        |a: &Record, b: &Record| a.record_type() == b.record_type() && a.name == b.name;
    for set in records.chunk_by_mut(is_same_set) {
        if matches!(set[0].data, RData::A(_) | RData::AAAA(_) | RData::SRV(_)) {
            set.rotate_left((rotation % set.len() as u64) as usize);
        }
    }
}

/// Returns a format error for an unparsable packet, provided that it has at least a query header.
fn format_error_response(packet: &[u8]) -> Option<Vec<u8>> {
    let header = Header::read(&mut BinDecoder::new(packet)).ok()?.metadata;
    if header.message_type != MessageType::Query {
        return None;
    }
    let response = Message::error_msg(header.id, header.op_code, ResponseCode::FormErr);
    response.to_vec().ok()
}

/// Encodes a response. If it is too large, a truncated response is returned instead, and the client retries over TCP.
fn encode_or_truncate(mut response: Message, bytes_max: usize) -> Option<Vec<u8>> {
    let packet = response.to_vec().ok().filter(|packet| packet.len() <= bytes_max);
    if packet.is_some() {
        return packet;
    }
    // The additional records are optional, so drop them first.
    response.additionals.clear();
    let packet = response.to_vec().ok().filter(|packet| packet.len() <= bytes_max);
    packet.or_else(|| response.truncate().to_vec().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn answer(addresses: u32) -> Message {
        let mut reply = Message::response(7, OpCode::Query);
        for at in 0..addresses {
            let data = RData::A(Ipv4Addr::from_bits(at).into());
            reply.add_answer(Record::from_rdata(Name::root(), 5, data));
        }
        reply
    }

    #[test]
    fn an_answer_that_is_too_large_first_loses_what_clients_can_do_without() {
        let mut large = answer(20);
        large.additionals = answer(20).answers;
        let sent = |bytes_max| {
            let packet = encode_or_truncate(large.clone(), bytes_max).unwrap();
            assert!(packet.len() <= bytes_max);
            let sent = Message::from_vec(&packet).unwrap();
            (sent.answers.len(), sent.additionals.len(), sent.metadata.truncation)
        };
        assert_eq!(sent(1232), (20, 20, false));
        assert_eq!(sent(512), (20, 0, false));
        assert_eq!(sent(200), (0, 0, true));
    }

    #[test]
    fn a_malformed_query_gets_an_error_and_anything_else_gets_nothing() {
        let mut packet = Message::query().to_vec().unwrap();
        packet[5] = 1; // Set the question count to 1.
        let error = Message::from_vec(&format_error_response(&packet).unwrap()).unwrap();
        assert_eq!(error.metadata.response_code, ResponseCode::FormErr);
        packet[2] |= 0x80; // Mark the packet as a response.
        assert_eq!(
            (format_error_response(&packet), format_error_response(&packet[..11])),
            (None, None)
        );
    }
}
