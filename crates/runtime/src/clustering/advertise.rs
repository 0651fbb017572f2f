//! Chooses the address to advertise for a node that listens on a wildcard address (`0.0.0.0` or `[::]`). It uses the
//! local address from which this machine would reach the hosts in the settings. Nothing is sent to those hosts.

use super::membership::advertised_rpc;
use duramen_cluster::kafka_labels::{self, KAFKA_ADVERTISED_LABEL, KAFKA_LABEL, listener_label};
use duramen_ops::lookup::{self, HostAddresses};
use duramen_ops::settings::{HostPort, Settings};
use slog::{Logger, info, warn};
use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The machine's addresses, routes and name resolution.
trait HostAddressLookup {
    /// Returns the local address that the machine would use to reach `other`.
    fn local_address_for(&self, other: SocketAddr) -> Option<IpAddr>;

    /// Returns all local addresses, starting with those of the default route.
    fn local_addresses(&self) -> Vec<IpAddr>;

    /// Resolves the host names in the settings.
    fn resolve(&self, settings: &Settings) -> HostAddresses;
}

/// Returns the settings with the advertised addresses filled in.
///
/// `cluster.advertise_rpc` and `gossip.advertise` are filled in if they are unset and the node listens on all
/// addresses. The labels that announce this node's addresses for Kafka clients are added too. `ports` has the same
/// entries as `ports.json`.
pub fn with_advertised_addresses(
    settings: &Settings,
    rpc_addr: SocketAddr,
    ports: &BTreeMap<&str, SocketAddr>,
    logger: &Logger,
) -> Settings {
    let machine = RealHostNetwork::default();
    let completed = fill_advertised(settings, rpc_addr, &machine);
    if let Cow::Owned(new) = &completed {
        let rpc = new.cluster.advertise_rpc.as_ref().map(HostPort::to_string);
        let gossip = new.gossip.advertise.map(|addr| addr.to_string());
        let is_lonely = rpc.iter().chain(&gossip).any(|addr| is_loopback(addr));
        let advice = "set cluster.advertise_rpc and gossip.advertise if others reach it elsewhere";
        if is_lonely && settings.gossip.joins() {
            warn!(logger, "this machine has no address that others could reach"; "rpc" => rpc,
                "gossip" => gossip, "advice" => advice);
        } else {
            info!(logger, "addresses that this node advertises"; "rpc" => rpc, "gossip" => gossip,
                "advice" => advice);
        }
    }
    let mut completed = completed.into_owned();
    for listener in &settings.kafka.listeners {
        let label = listener_label(&listener.name);
        let Some(&listens) = ports.get(label.as_str()) else { continue };
        let advertised = listener.advertised.as_ref().map(HostPort::to_string);
        let address =
            advertised.unwrap_or_else(|| default_advertised_address(settings, listens, &machine));
        completed.node.labels.0.insert(label, address);
    }
    if let Some(&listens) = ports.get("kafka") {
        let kafka = kafka_address(&completed, listens, &machine);
        if completed.kafka.advertised_addr.is_some() && kafka_labels::is_loopback(&kafka) {
            completed.node.labels.0.insert(KAFKA_ADVERTISED_LABEL.into(), "true".into());
        } else if is_loopback(&kafka) && !is_loopback(&advertised_rpc(&completed, rpc_addr)) {
            info!(logger, "Kafka clients on other machines cannot reach this node";
                "kafka" => &kafka, "advice" => "set kafka.addr to an address that they reach");
        }
        completed.node.labels.0.entry(KAFKA_LABEL.into()).or_insert(kafka);
    }
    completed
}

/// Returns the gRPC address that a node would advertise if it started with these settings. May block on name lookups.
pub fn expected_rpc_address(settings: &Settings) -> String {
    let completed = fill_advertised(settings, settings.rpc.addr, &RealHostNetwork::default());
    advertised_rpc(&completed, settings.rpc.addr)
}

/// Returns the address to which other nodes direct Kafka clients of this node.
fn kafka_address(
    settings: &Settings,
    listens: SocketAddr,
    routes: &dyn HostAddressLookup,
) -> String {
    let advertised = settings.kafka.advertised_addr.as_ref().map(HostPort::to_string);
    advertised.unwrap_or_else(|| default_advertised_address(settings, listens, routes))
}

/// Returns the address to advertise for a listener that has none configured.
fn default_advertised_address(
    settings: &Settings,
    listens: SocketAddr,
    routes: &dyn HostAddressLookup,
) -> String {
    let ip = match listens.ip() {
        any if any.is_unspecified() => most_reachable_ip(any, settings, routes),
        ip => ip,
    };
    SocketAddr::new(ip, listens.port()).to_string()
}

/// Returns the host name of `addr`, or `None` if the host is an IP address.
fn host_name(addr: &HostPort) -> Option<&str> {
    let (host, _) = addr.as_str().rsplit_once(':')?;
    addr.as_str().parse::<SocketAddr>().is_err().then_some(host)
}

/// Returns the addresses of a host, starting with those of the address family that the node listens on.
fn addresses_of(addr: &HostPort, names: &HostAddresses, listens: IpAddr) -> Vec<SocketAddr> {
    /// An arbitrary port, because routes do not depend on the port.
    const ANY_PORT: u16 = 9;
    let Some(name) = host_name(addr) else { return addr.as_str().parse().into_iter().collect() };
    let mut ips = names.get(name).cloned().unwrap_or_default();
    ips.sort_by_key(|ip| ip.is_ipv6() != listens.is_ipv6());
    ips.into_iter().map(|ip| SocketAddr::new(ip, ANY_PORT)).collect()
}

/// Returns whether `addr` is a loopback socket address.
pub fn is_loopback(addr: &str) -> bool {
    addr.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_loopback())
}

fn fill_advertised<'s>(
    settings: &'s Settings,
    rpc_addr: SocketAddr,
    routes: &dyn HostAddressLookup,
) -> Cow<'s, Settings> {
    let gossip = &settings.gossip;
    let fills_rpc = rpc_addr.ip().is_unspecified() && settings.cluster.advertise_rpc.is_none();
    // With port 0, the port is chosen later, and gossip then determines its own address.
    let fills_gossip =
        gossip.addr.ip().is_unspecified() && gossip.addr.port() != 0 && gossip.advertise.is_none();
    if !fills_rpc && !fills_gossip {
        return Cow::Borrowed(settings);
    }
    let at = |listens: SocketAddr| {
        SocketAddr::new(most_reachable_ip(listens.ip(), settings, routes), listens.port())
    };
    let mut completed = settings.clone();
    if fills_rpc {
        completed.cluster.advertise_rpc = Some(at(rpc_addr).into());
    }
    if fills_gossip {
        completed.gossip.advertise = Some(at(gossip.addr));
    }
    Cow::Owned(completed)
}

/// Returns the local address that other machines are most likely to reach, in this order of preference:
///
/// - The address on the route to a seed that is given as an IP address.
/// - The local address that the node's advertised host resolves to.
/// - The address on the route to a seed that is given by name.
/// - The address on the default route, and then any other address.
/// - The loopback address, if the machine has no other address.
fn most_reachable_ip(
    listens: IpAddr,
    settings: &Settings,
    routes: &dyn HostAddressLookup,
) -> IpAddr {
    let suits = |own: &IpAddr| {
        let is_link_local = match own {
            IpAddr::V4(own) => own.is_link_local(),
            IpAddr::V6(own) => own.is_unicast_link_local(), // of no use without its interface
        };
        let is_listened_on = own.is_ipv4() || listens.is_ipv6();
        is_listened_on && !own.is_loopback() && !own.is_unspecified() && !is_link_local
    };
    let towards_seed = |names: &HostAddresses| {
        let seeds = settings.gossip.join.iter().flat_map(|seed| addresses_of(seed, names, listens));
        // Skip loopback seeds, because the route to them says nothing about how other machines reach this one.
        let seeds = seeds.filter(|seed| !seed.ip().is_loopback());
        seeds.filter_map(|seed| routes.local_address_for(seed)).find(suits)
    };
    let by_name = || {
        let names = routes.resolve(settings);
        let advertised = settings.cluster.advertise_rpc.iter();
        let advertised = advertised.flat_map(|addr| addresses_of(addr, &names, listens));
        let local = advertised.filter(|addr| routes.local_address_for(*addr) == Some(addr.ip()));
        local.map(|addr| addr.ip()).find(suits).or_else(|| towards_seed(&names))
    };
    let found = towards_seed(&HostAddresses::new()).or_else(by_name);
    found.or_else(|| routes.local_addresses().into_iter().find(suits)).unwrap_or(match listens {
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    })
}

/// The `HostAddressLookup` of the real machine.
#[derive(Default)]
struct RealHostNetwork {
    /// The addresses of the hosts in the settings, which are resolved once, on first use.
    names: OnceCell<HostAddresses>,
}

impl HostAddressLookup for RealHostNetwork {
    fn local_address_for(&self, other: SocketAddr) -> Option<IpAddr> {
        let any: IpAddr = match other {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // For UDP, `connect` only chooses the route and sends nothing.
        socket.connect(other).ok()?;
        Some(socket.local_addr().ok()?.ip())
    }

    fn local_addresses(&self) -> Vec<IpAddr> {
        // Ignore a failed lookup, because one of the other lookups may still provide an address.
        let four = getifs::best_local_ipv4_addrs().into_iter().flatten();
        let six = getifs::best_local_ipv6_addrs().into_iter().flatten();
        let all = getifs::interface_addrs().into_iter().flatten().map(|net| net.addr());
        let best = four.map(|net| net.addr().into()).chain(six.map(|net| net.addr().into()));
        best.chain(all).collect()
    }

    fn resolve(&self, settings: &Settings) -> HostAddresses {
        let hosts = settings.cluster.advertise_rpc.iter().chain(&settings.gossip.join);
        self.names.get_or_init(|| lookup::resolve(hosts.filter_map(host_name))).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_ops::settings::Value;

    /// A fake machine with the given local addresses. It reaches 10.1.0.0/16 from the last of them.
    struct FakeNetwork(&'static [&'static str]);

    impl HostAddressLookup for FakeNetwork {
        fn local_address_for(&self, other: SocketAddr) -> Option<IpAddr> {
            if self.local_addresses().contains(&other.ip()) {
                return Some(other.ip());
            }
            other.to_string().starts_with("10.1.").then(|| self.local_addresses().pop()).flatten()
        }

        fn local_addresses(&self) -> Vec<IpAddr> {
            self.0.iter().map(|ip| ip.parse().unwrap()).collect()
        }

        fn resolve(&self, _: &Settings) -> HostAddresses {
            let hosts = [("me", "172.16.0.2"), ("peer", "10.1.0.9"), ("debian", "127.0.1.1")];
            hosts.map(|(name, ip)| (name.to_owned(), vec![ip.parse().unwrap()])).into()
        }
    }

    fn advertised(listens: &str, joins: &str, machine: &FakeNetwork) -> (String, String) {
        let mut settings = Settings::default();
        settings.gossip.addr = format!("{listens}:8401").parse().unwrap();
        let join = joins.split_terminator(',').map(|seed| seed.parse::<SocketAddr>().unwrap());
        settings.gossip.join = join.map(HostPort::from).collect();
        let rpc_addr = format!("{listens}:8400").parse().unwrap();
        let completed = fill_advertised(&settings, rpc_addr, machine);
        let rpc = &completed.cluster.advertise_rpc;
        let gossip = completed.gossip.advertise;
        (rpc.as_ref().unwrap().to_string(), gossip.unwrap().to_string())
    }

    #[test]
    fn a_node_that_listens_on_all_addresses_advertises_a_reachable_one() {
        let machine = FakeNetwork(&[
            "127.0.0.1",
            "169.254.1.1",
            "192.168.0.2",
            "fe80::1",
            "2001:db8::2",
            "10.1.0.2",
        ]);
        for (listens, joins, expected) in [
            ("0.0.0.0", "", "192.168.0.2"),
            ("0.0.0.0", "127.0.0.1:8401", "192.168.0.2"),
            ("0.0.0.0", "127.0.0.1:8401,10.1.0.9:8401", "10.1.0.2"),
            ("[::]", "", "192.168.0.2"),
        ] {
            let addresses = (format!("{expected}:8400"), format!("{expected}:8401"));
            assert_eq!(advertised(listens, joins, &machine), addresses, "{listens}, {joins}");
        }
        let six = FakeNetwork(&["::1", "fe80::1", "2001:db8::2"]);
        assert_eq!(advertised("[::]", "", &six).0, "[2001:db8::2]:8400");
        assert_eq!(advertised("0.0.0.0", "", &six).0, "127.0.0.1:8400", "it does not hear IPv6");
        assert_eq!(
            advertised("[::]", "", &FakeNetwork(&[])).1,
            "[::1]:8401",
            "nobody else can reach it"
        );
    }

    #[test]
    fn host_names_lead_to_the_network_that_the_nodes_share() {
        let machine = FakeNetwork(&["192.168.0.2", "172.16.0.2", "10.1.0.2"]);
        for (own, join, expected) in [
            ("me", "peer", "172.16.0.2:8401"),
            ("debian", "peer", "10.1.0.2:8401"),
            ("unknown", "peer", "10.1.0.2:8401"),
            ("peer", "unknown", "192.168.0.2:8401"),
        ] {
            let mut settings = Settings::default();
            settings.gossip.addr = "0.0.0.0:8401".parse().unwrap();
            settings.gossip.join = vec![HostPort::read(&format!("{join}:8401")).unwrap()];
            settings.cluster.advertise_rpc = HostPort::read(&format!("{own}:8400"));
            let completed = fill_advertised(&settings, "0.0.0.0:8400".parse().unwrap(), &machine);
            assert_eq!(completed.gossip.advertise.unwrap().to_string(), expected, "{own}, {join}");
        }
    }

    #[test]
    fn kafkas_clients_are_sent_to_an_address_that_leads_to_the_node() {
        let machine = FakeNetwork(&["127.0.0.1", "192.168.0.2"]);
        let mut settings = Settings::default();
        let advertised = |settings: &Settings, listens: &str| {
            kafka_address(settings, listens.parse().unwrap(), &machine)
        };
        assert_eq!(advertised(&settings, "0.0.0.0:9092"), "192.168.0.2:9092");
        assert_eq!(advertised(&settings, "127.0.0.1:9092"), "127.0.0.1:9092");
        settings.kafka.advertised_addr = Some("10.0.0.7:80".parse::<SocketAddr>().unwrap().into());
        assert_eq!(advertised(&settings, "0.0.0.0:9092"), "10.0.0.7:80");
    }

    #[test]
    fn configured_and_specific_addresses_are_advertised_unchanged() {
        let machine = FakeNetwork(&["192.168.0.2"]);
        let mut settings = Settings::default();
        let own = "10.0.0.7:8400".parse().unwrap();
        assert!(matches!(fill_advertised(&settings, own, &machine), Cow::Borrowed(_)));
        settings.cluster.advertise_rpc = Some(own.into());
        settings.gossip.addr = "0.0.0.0:8401".parse().unwrap();
        let completed = fill_advertised(&settings, "0.0.0.0:8400".parse().unwrap(), &machine);
        assert_eq!(completed.cluster.advertise_rpc, settings.cluster.advertise_rpc);
        assert_eq!(completed.gossip.advertise, Some("192.168.0.2:8401".parse().unwrap()));
    }

    #[test]
    fn the_machine_has_a_route_to_itself() {
        let other = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let towards = RealHostNetwork::default().local_address_for(other.local_addr().unwrap());
        assert_eq!(towards, Some(Ipv4Addr::LOCALHOST.into()));
        assert!(RealHostNetwork::default().local_addresses().contains(&Ipv4Addr::LOCALHOST.into()));
    }

    /// Returns the longest list of generated items that the setting accepts.
    fn most<V: Value>(item: fn(usize) -> String) -> V {
        let list = |count| (0..count).map(item).collect::<Vec<_>>().join(",");
        (1..100).map_while(|count| V::read(&list(count))).last().unwrap()
    }

    #[test]
    fn the_most_labels_and_listeners_leave_room_for_the_labels_of_a_slow_and_a_damaged_disk() {
        let mut settings = Settings::default();
        let addr = "127.0.0.1:1".parse().unwrap();
        settings.node.labels = most(|at| format!("l{at}=a"));
        settings.kafka.listeners = most(|at| format!("l{at}=127.0.0.1:1"));
        settings.kafka.advertised_addr = HostPort::read("localhost:1");
        let keys: Vec<_> =
            settings.kafka.listeners.iter().map(|it| listener_label(&it.name)).collect();
        let ports = keys.iter().map(String::as_str).chain(["kafka"]).map(|key| (key, addr));
        let logger = Logger::root(slog::Discard, slog::o!());
        let labels =
            with_advertised_addresses(&settings, addr, &ports.collect(), &logger).node.labels.0;
        assert_eq!(labels.len() + 2, duramen_metadata::cluster::LABELS_MAX);
    }
}
