//! Parses the `NAME=HOST` arguments that describe the nodes of a new cluster, and derives their addresses.

use super::ADMIN_DIR;
use crate::{Failure, FailureClass};
use duramen_guards::tls::Host;
use duramen_ops::lookup::HostAddresses;
use duramen_ops::settings::{HostPort, Value};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The name and host of one node of a new cluster, parsed from a `NAME=HOST` argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewNodeNameAndHost {
    pub name: String,
    host: Host,
    /// The IP addresses that the host name resolves to. Loopback addresses are left out, because they do not show how
    /// other machines reach the host.
    resolved: Vec<IpAddr>,
}

/// Parses the arguments and checks that the nodes can form a cluster. `resolve` resolves host names.
pub fn read_all(
    arguments: &[String],
    resolve: impl FnOnce(Vec<&str>) -> HostAddresses,
) -> Result<Vec<NewNodeNameAndHost>, Failure> {
    let wrong = |text: &str, reason: &str| {
        Failure::new(FailureClass::BadInput, format!("{}: {reason}", text.escape_debug()))
            .advice("duramen cluster init n1=a.example.net n2=b.example.net n3=c.example.net")
    };
    let all = arguments
        .iter()
        .map(|text| NewNodeNameAndHost::read(text).map_err(|reason| wrong(text, reason)));
    let mut all = all.collect::<Result<Vec<NewNodeNameAndHost>, Failure>>()?;
    let names = resolve(all.iter().filter_map(NewNodeNameAndHost::host_name).collect());
    for machine in &mut all {
        let addresses = machine.host_name().and_then(|name| names.get(name)).into_iter().flatten();
        machine.resolved = addresses.copied().filter(|ip| !ip.is_loopback()).collect();
    }
    for (at, (machine, text)) in all.iter().zip(arguments).enumerate() {
        if let Some(reason) = all[..at].iter().find_map(|other| machine.conflict_with(other)) {
            return Err(wrong(text, &reason));
        }
    }
    Ok(all)
}

/// Returns whether `ip` is an address of this machine. The check sends no packets.
pub fn is_own_address(ip: IpAddr) -> bool {
    let bound = std::net::UdpSocket::bind((ip, 0));
    !bound.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

impl NewNodeNameAndHost {
    fn read(text: &str) -> Result<Self, &'static str> {
        let (name, host) = text.split_once('=').ok_or("expected NAME=HOST")?;
        let is_name = <Option<String>>::read(name).flatten().is_some()
            && name.starts_with(|first: char| first.is_ascii_alphanumeric());
        if !is_name || name.eq_ignore_ascii_case(ADMIN_DIR) {
            return Err("a name has 1 to 63 letters, digits, '.', '_' and '-', begins with a \
                        letter or digit, and is neither admin nor none");
        }
        if name.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err("commands would confuse this name with a node id; add a letter");
        }
        let no_host = "expected a host's name or IP address, without a port";
        let host = match host.parse().map_err(|_| no_host)? {
            Host::Name(name) if name == "localhost" => Host::Address(Ipv4Addr::LOCALHOST.into()),
            Host::Address(ip) => Host::Address(ip.to_canonical()),
            name @ Host::Name(_) => name,
        };
        let machine = Self { name: name.into(), host, resolved: Vec::new() };
        match machine.ip() {
            Some(ip) if ip.is_unspecified() || ip.is_multicast() => {
                Err("clients cannot connect to this address; use the machine's own address")
            }
            Some(IpAddr::V6(ip)) if ip.is_unicast_link_local() => {
                Err("a link-local address needs its interface; give another address")
            }
            _ => HostPort::read(&machine.address(1)).map(|_| machine).ok_or(no_host),
        }
    }

    fn conflict_with(&self, other: &Self) -> Option<String> {
        let name = &other.name;
        let lack_common_family = self.has_only(IpAddr::is_ipv4) && other.has_only(IpAddr::is_ipv6)
            || self.has_only(IpAddr::is_ipv6) && other.has_only(IpAddr::is_ipv4);
        // Names must differ by more than case, because each node gets a directory and some file systems ignore case.
        Some(if self.name.eq_ignore_ascii_case(name) {
            format!("another node is called {name} too")
        } else if self.host == other.host {
            format!(
                "{name} has the same host; on one machine, use 127.0.0.1, 127.0.0.2 and so on (on \
                 macOS after `sudo ifconfig lo0 alias 127.0.0.2 up`)"
            )
        } else if self.is_loopback() != other.is_loopback() {
            format!(
                "only one of this node and {name} has a loopback address, which the other cannot \
                 reach"
            )
        } else if lack_common_family {
            format!("one of this node and {name} has an IPv4 address, the other IPv6; use one kind")
        } else {
            return None;
        })
    }

    /// Returns the host's IP address, or `None` if the host was given by name.
    pub fn ip(&self) -> Option<IpAddr> {
        match self.host {
            Host::Address(ip) => Some(ip),
            Host::Name(_) => None,
        }
    }

    fn host_name(&self) -> Option<&str> {
        match &self.host {
            Host::Address(_) => None,
            Host::Name(name) => Some(name),
        }
    }

    /// Returns whether the host's addresses are known and all belong to the given address family.
    fn has_only(&self, is_of_family: fn(&IpAddr) -> bool) -> bool {
        match self.ip() {
            Some(ip) => is_of_family(&ip),
            None => !self.resolved.is_empty() && self.resolved.iter().all(is_of_family),
        }
    }

    pub fn is_loopback(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Returns instructions for adding the node's loopback address, if this machine lacks it. macOS has only 127.0.0.1
    /// by default.
    pub fn alias_note(&self, exists: impl Fn(IpAddr) -> bool) -> Option<String> {
        let ip = self.ip().filter(|ip| ip.is_loopback() && ip.is_ipv4() && !exists(*ip))?;
        Some(format!(
            "{} cannot start until this machine has the address {ip}; on macOS, after each reboot: \
             sudo ifconfig lo0 alias {ip} up",
            self.name
        ))
    }

    /// Returns the host as it appears in a certificate.
    pub fn host(&self) -> String {
        match &self.host {
            Host::Address(ip) => ip.to_string(),
            Host::Name(name) => name.clone(),
        }
    }

    /// Returns the address at which other machines reach `port` on this node.
    pub fn address(&self, port: u16) -> String {
        match &self.host {
            Host::Address(ip) => SocketAddr::new(*ip, port).to_string(),
            Host::Name(name) => format!("{name}:{port}"),
        }
    }

    /// Returns the address to listen on.
    ///
    /// This is normally the wildcard address, because behind NAT the host's address is not one of the machine's own.
    /// Nodes with loopback addresses share a machine, so each listens on its own address.
    pub fn listens_on(&self, all: &[Self]) -> IpAddr {
        match self.ip() {
            Some(ip) if ip.is_loopback() => ip,
            _ if all.iter().any(|machine| machine.has_only(IpAddr::is_ipv6)) => {
                Ipv6Addr::UNSPECIFIED.into()
            }
            _ => Ipv4Addr::UNSPECIFIED.into(),
        }
    }
}

/// A resolver for tests.
#[cfg(test)]
pub fn known_hosts(_: Vec<&str>) -> HostAddresses {
    let hosts = [("four", "10.0.0.4"), ("six", "fd00::6"), ("both", "10.0.0.5 fd00::5")];
    let parse = |addresses: &str| addresses.split(' ').map(|ip| ip.parse().unwrap()).collect();
    hosts.map(|(name, addresses)| (name.to_owned(), parse(addresses))).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_that_the_machine_lacks_gets_the_command_that_adds_it() {
        let as_on_macos = |ip: IpAddr| ip == Ipv4Addr::LOCALHOST;
        let note = |text| NewNodeNameAndHost::read(text).unwrap().alias_note(as_on_macos);
        assert!(note("n2=127.0.0.2").unwrap().ends_with("sudo ifconfig lo0 alias 127.0.0.2 up"));
        assert_eq!(["n1=localhost", "n1=10.0.0.1", "n1=a"].map(note), [None, None, None]);
    }

    #[test]
    fn nodes_that_cannot_form_a_cluster_are_rejected_with_the_reason() {
        for (line, reason) in [
            ("n1", "expected NAME=HOST"),
            ("=a", "a name has"),
            ("../x=a", "a name has"),
            ("-x=a", "a name has"),
            ("Admin=a", "a name has"),
            ("none=a", "a name has"),
            ("2=a", "a node id"),
            ("n1=", "without a port"),
            ("n1=a:8400", "without a port"),
            ("n1=*.example.net", "without a port"),
            ("n1=10.0.0.256", "without a port"),
            ("n1=a\"b", "without a port"),
            ("n1=0.0.0.0", "clients cannot connect"),
            ("n1=fe80::1", "link-local"),
            ("n1=a N1=b", "called n1 too"),
            ("n1=a n2=A", "n1 has the same host"),
            ("n1=localhost n2=127.0.0.1", "n1 has the same host"),
            ("n1=127.0.0.1 n2=b", "loopback"),
            ("n1=10.0.0.1 n2=b n3=fd00::3", "use one kind"),
            ("n1=four n2=six", "use one kind"),
            ("n1=a..b", "without a port"),
            ("n1=a n2=a.", "n1 has the same host"),
        ] {
            let arguments: Vec<String> = line.split(' ').map(Into::into).collect();
            let failure = read_all(&arguments, known_hosts).unwrap_err();
            assert!(failure.error.contains(reason), "{line}: {failure}");
            assert_eq!(failure.class, FailureClass::BadInput);
        }
    }
}
