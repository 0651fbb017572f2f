//! The cluster's own names, such as `n1.node.duramen.`, `orders.topic.duramen.` and `_kafka._tcp.duramen.`. Only
//! reachable nodes are included.

use duramen_api::control::ControlApi;
use duramen_api::directory::DirectoryApi;
use duramen_api::topics::{NodeEndpoint, Topics};
use duramen_cluster::kafka_labels::KAFKA_LABEL;
use hickory_proto::rr::rdata::{CNAME, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The TTL of the cluster's DNS records, in seconds. It is short because the records change when a node fails.
pub const TTL: u32 = 5;
const ZONE: &str = "duramen";

/// A parsed domain name in the cluster's DNS zone, `duramen.`
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterDnsName {
    /// `NAME.node.duramen.`: the node's gRPC address.
    Node(String),
    /// `NAME.kafka.duramen.`: the node's Kafka address.
    Broker(String),
    /// `NAME.topic.duramen.`: the leaders of the topic's partitions.
    Topic(String),
    /// `NAME.service.duramen.`: the addresses that are registered for a service.
    Service(String),
    /// `10-0-0-7.host.duramen.`: the IP address encoded in the name. These names exist because services register IP
    /// addresses, while the target of an SRV record must be a name.
    Host(IpAddr),
    /// `_kafka._tcp.duramen.`: all nodes that serve Kafka clients.
    Brokers,
    /// `duramen.` itself.
    Apex,
    /// An intermediate name, such as `node.duramen.`, which has subdomains but no records of its own.
    Branch,
    /// A name that has no meaning in the zone.
    Unknown,
}

impl ClusterDnsName {
    /// Parses a name. Returns `None` if it is outside the zone.
    pub fn of(name: &Name) -> Option<Self> {
        let labels: Vec<_> = name.iter().map(String::from_utf8_lossy).collect();
        let (_, below) = labels.split_last().filter(|(zone, _)| zone.eq_ignore_ascii_case(ZONE))?;
        let Some((kind, of)) = below.split_last() else { return Some(Self::Apex) };
        let of = of.join(".");
        Some(match kind.to_ascii_lowercase().as_str() {
            "node" | "kafka" | "topic" | "service" | "host" | "_tcp" if of.is_empty() => {
                Self::Branch
            }
            "node" => Self::Node(of),
            "kafka" => Self::Broker(of),
            "topic" => Self::Topic(of),
            "service" => Self::Service(of.to_ascii_lowercase()),
            "host" => address_in(&of).map_or(Self::Unknown, Self::Host),
            "_tcp" if of.eq_ignore_ascii_case("_kafka") => Self::Brokers,
            _ => Self::Unknown,
        })
    }
}

#[derive(Debug)]
pub struct ClusterDnsZone {
    pub topics: Topics,
    pub control: Arc<dyn ControlApi>,
    /// The service directory, or `None` if there are no services.
    pub directory: Option<Arc<dyn DirectoryApi>>,
}

impl ClusterDnsZone {
    /// Returns the DNS records for a domain name, or `None` if the node or topic that it names does not exist.
    pub fn records(&self, name: &Name, zone_name: &ClusterDnsName) -> Option<Vec<Record>> {
        let data: Vec<RData> = match zone_name {
            ClusterDnsName::Apex => return Some(vec![soa(name.clone(), TTL)]),
            ClusterDnsName::Branch => return Some(Vec::new()),
            ClusterDnsName::Unknown => return None,
            ClusterDnsName::Node(node) => {
                self.nodes_named(node).filter_map(|node| host(&node.rpc_addr)).collect()
            }
            ClusterDnsName::Broker(node) => {
                self.nodes_named(node).filter_map(|node| host(&self.kafka_addr(&node)?)).collect()
            }
            ClusterDnsName::Topic(topic) => self.leaders(topic)?,
            ClusterDnsName::Host(ip) => vec![(*ip).into()],
            ClusterDnsName::Service(service) => {
                return service_records(name, self.directory.as_ref()?.find(service)?);
            }
            ClusterDnsName::Brokers => {
                let nodes = self.nodes();
                nodes
                    .filter_map(|node| node_srv_record(&node, "kafka", &self.kafka_addr(&node)?))
                    .collect()
            }
        };
        let is_list = matches!(zone_name, ClusterDnsName::Topic(_) | ClusterDnsName::Brokers);
        let records = data.into_iter().map(|data| Record::from_rdata(name.clone(), TTL, data));
        (is_list || records.len() > 0).then(|| records.collect())
    }

    /// Returns whether `zone_name` has subdomains in the cluster's zone. For example, a topic called `orders.v2` gives
    /// `v2.topic.duramen.` a subdomain.
    pub fn is_branch(&self, zone_name: &ClusterDnsName) -> bool {
        let is_below = |name: &str, branch: &str| {
            let mut ends = name.match_indices('.').map(|(at, _)| &name[at + 1..]);
            ends.any(|end| end.eq_ignore_ascii_case(branch))
        };
        match zone_name {
            ClusterDnsName::Node(branch) | ClusterDnsName::Broker(branch) => {
                self.nodes().any(|node| is_below(&node.name, branch))
            }
            ClusterDnsName::Topic(branch) => {
                self.control.catalogue().topics.keys().any(|name| is_below(name.as_str(), branch))
            }
            _ => false,
        }
    }

    /// Returns whether this node knows enough to report that `zone_name` does not exist. A node that has just started may
    /// not have loaded all nodes, topics and services yet.
    pub fn is_complete(&self, zone_name: &ClusterDnsName) -> bool {
        let is_known = match (zone_name, &self.directory) {
            (ClusterDnsName::Service(name), Some(directory)) => directory.find(name).is_some(),
            _ => true,
        };
        is_known && self.control.image().has_loaded()
    }

    fn nodes(&self) -> impl Iterator<Item = NodeEndpoint> {
        self.topics.nodes().into_iter().filter(|node| node.is_there)
    }

    fn nodes_named(&self, name: &str) -> impl Iterator<Item = NodeEndpoint> {
        self.nodes().filter(move |node| node.name.eq_ignore_ascii_case(name))
    }

    fn kafka_addr(&self, node: &NodeEndpoint) -> Option<String> {
        self.control.catalogue().nodes.get(&node.id)?.labels.get(KAFKA_LABEL).cloned()
    }

    /// Returns an SRV record for each node that leads a partition of the topic. The topic name is also matched
    /// case-insensitively, because resolvers may change the case of a name.
    fn leaders(&self, topic: &str) -> Option<Vec<RData>> {
        let view = self.topics.topic(topic).or_else(|| {
            let catalogue = self.control.catalogue();
            let mut names = catalogue.topics.keys();
            self.topics
                .topic(names.find(|name| name.as_str().eq_ignore_ascii_case(topic))?.as_str())
        })?;
        let leaders: BTreeSet<_> =
            view.partitions.iter().filter_map(|found| found.leader).collect();
        let nodes = self.nodes().filter(|node| leaders.contains(&node.id));
        Some(nodes.filter_map(|node| node_srv_record(&node, "node", &node.rpc_addr)).collect())
    }
}

/// Returns the DNS records of a service with these addresses, or `None` if it has none.
pub fn service_records(name: &Name, addresses: Vec<SocketAddr>) -> Option<Vec<Record>> {
    if addresses.is_empty() {
        return None;
    }
    // Deduplicate the IP addresses, because a service may be registered on several ports of one host.
    let distinct: BTreeSet<_> = addresses.iter().map(SocketAddr::ip).collect();
    let hosts = distinct.into_iter().map(RData::from);
    let data = addresses.into_iter().filter_map(registered_srv_record).chain(hosts);
    Some(data.map(|data| Record::from_rdata(name.clone(), TTL, data)).collect())
}

/// Returns whether the name is the zone apex, `duramen.`
pub fn is_apex(name: &Name) -> bool {
    name.iter().len() == 1 && name.iter().all(|label| label.eq_ignore_ascii_case(ZONE.as_bytes()))
}

/// Builds a SOA record that tells clients how long to cache a negative response. Its other fields only matter for zone
/// transfers, which are not supported.
pub fn soa(zone: Name, ttl: u32) -> Record {
    let contact = zone.prepend_label("hostmaster").unwrap_or_else(|_| zone.clone());
    let data = SOA::new(zone.clone(), contact, 1, 3600, 600, 86_400, ttl);
    Record::from_rdata(zone, ttl, RData::SOA(data))
}

/// Returns an address record for the host in `address`, or a CNAME if the host is a name.
fn host(address: &str) -> Option<RData> {
    let (host, _) = split(address)?;
    match host.parse::<IpAddr>() {
        Ok(ip) => Some(ip.into()),
        Err(_) => {
            let mut name = Name::from_ascii(host).ok()?;
            name.set_fqdn(true);
            Some(RData::CNAME(CNAME(name)))
        }
    }
}

/// Returns the SRV record for an address that is registered in the service directory.
fn registered_srv_record(address: SocketAddr) -> Option<RData> {
    let label = match address.ip() {
        IpAddr::V4(ip) => ip.octets().map(|part| part.to_string()).join("-"),
        IpAddr::V6(ip) => ip.segments().map(|part| format!("{part:x}")).join("-"),
    };
    let target = Name::from_labels([label.as_bytes(), b"host", ZONE.as_bytes()]).ok();
    target.map(|target| RData::SRV(SRV::new(0, 0, address.port(), target)))
}

/// Parses the IP address in a label such as `10-0-0-7`.
fn address_in(label: &str) -> Option<IpAddr> {
    let v6 = || label.replace('-', ":").parse().ok();
    label.replace('-', ".").parse().ok().or_else(v6)
}

/// Returns the SRV record for a node's port, with the target `NAME.KIND.duramen.`
fn node_srv_record(node: &NodeEndpoint, kind: &str, address: &str) -> Option<RData> {
    let (_, port) = split(address)?;
    let labels = node.name.split('.').chain([kind, ZONE]);
    let target = Name::from_labels(labels.map(str::as_bytes)).ok()?;
    Some(RData::SRV(SRV::new(0, 0, port, target)))
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_the_zone_are_parsed_in_any_case_and_others_are_ignored() {
        let of = |name: &str| ClusterDnsName::of(&Name::from_ascii(name).unwrap());
        assert_eq!(of("N1.example.Node.DURAMEN."), Some(ClusterDnsName::Node("N1.example".into())));
        assert_eq!(of("orders.v2.topic.duramen."), Some(ClusterDnsName::Topic("orders.v2".into())));
        assert_eq!(of("_Kafka._tcp.duramen."), Some(ClusterDnsName::Brokers));
        assert_eq!(of("Duramen."), Some(ClusterDnsName::Apex));
        for branch in ["node.duramen.", "_tcp.duramen."] {
            assert_eq!(of(branch), Some(ClusterDnsName::Branch), "{branch}");
        }
        assert_eq!(of("_http._tcp.duramen."), Some(ClusterDnsName::Unknown));
        assert_eq!((of("."), of("duramen.example."), of("node.")), (None, None, None));
    }

    #[test]
    fn the_port_of_a_service_is_at_a_name_for_its_address() {
        for address in ["10.0.0.7:80", "[2001:db8::7]:80"] {
            let address: SocketAddr = address.parse().unwrap();
            let Some(RData::SRV(service)) = registered_srv_record(address) else {
                panic!("{address}")
            };
            assert_eq!(
                ClusterDnsName::of(&service.target),
                Some(ClusterDnsName::Host(address.ip()))
            );
            assert_eq!(service.port, 80);
        }
    }
}
