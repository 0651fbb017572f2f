//! The value types of cluster settings: host addresses, address lists, node labels, and the gossip encryption key.

use super::value::{TomlKind, Value};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use data_encoding::HEXLOWER_PERMISSIVE;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

/// The maximum number of addresses in a setting that takes a list of addresses.
const ADDRESSES_MAX: usize = 64;
/// The maximum number of labels of one node. The labels must fit into the node's gossip metadata of 512 bytes.
const LABELS_MAX: usize = 8;

/// A host (address or name) with a port. Names are resolved when they are used.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort(Box<str>);

impl HostPort {
    /// Returns the `host:port` text exactly as it was configured.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the host is a loopback address or `localhost`.
    pub fn is_loopback(&self) -> bool {
        let address = self.0.parse::<SocketAddr>();
        address.map_or(self.0.starts_with("localhost:"), |address| address.ip().is_loopback())
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self(address.to_string().into())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Value for HostPort {
    const EXPECTED: &'static str =
        "a host with a port, such as \"10.0.0.7:8401\" or \"node-2.example.net:8401\"";

    fn read(text: &str) -> Option<Self> {
        if text.parse::<SocketAddr>().is_ok_and(|address| address.port() != 0) {
            return Some(Self(text.into()));
        }
        let (host, port) = text.rsplit_once(':')?;
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        let is_name = (1..=253).contains(&host.len()) && host.bytes().all(allowed);
        // Require a letter, so that a malformed IP address is not accepted as a host name.
        let has_letter = host.bytes().any(|byte| byte.is_ascii_alphabetic());
        let has_port = port.parse::<u16>().is_ok_and(|port| port != 0);
        (is_name && has_letter && has_port).then(|| Self(text.into()))
    }

    fn show(&self) -> String {
        self.0.to_string()
    }
}

impl Value for Vec<HostPort> {
    const TOML: TomlKind = TomlKind::List;
    const EXPECTED: &'static str = "a list of at most 64 hosts with ports, such as \
        [\"10.0.0.7:8401\", \"node-2.example.net:8401\"]";

    fn read(text: &str) -> Option<Self> {
        let hosts: Self = split_list(text).map(HostPort::read).collect::<Option<_>>()?;
        (hosts.len() <= ADDRESSES_MAX).then_some(hosts)
    }

    fn show(&self) -> String {
        self.iter().map(HostPort::as_str).collect::<Vec<_>>().join(",")
    }
}

/// The labels of a node, such as `rack=a`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Labels(pub BTreeMap<String, String>);

impl Value for Labels {
    const TOML: TomlKind = TomlKind::List;
    const EXPECTED: &'static str = "at most 8 labels, each of at most 32 letters, digits, '.', '_' \
        and '-' on both sides, such as [\"rack=a\", \"zone=eu-1\"]";

    fn read(text: &str) -> Option<Self> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let is_sound = |part: &str| (1..=32).contains(&part.len()) && part.chars().all(allowed);
        let mut labels = BTreeMap::new();
        for part in split_list(text) {
            let (name, value) = part.split_once('=')?;
            (is_sound(name) && is_sound(value)).then_some(())?;
            labels.insert(name.to_owned(), value.to_owned()).is_none().then_some(())?;
        }
        (labels.len() <= LABELS_MAX).then_some(Self(labels))
    }

    fn show(&self) -> String {
        let shown: Vec<String> = self.0.iter().map(|(k, v)| format!("{k}={v}")).collect();
        shown.join(",")
    }
}

pub(super) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// The key that all nodes of a cluster share. It encrypts
/// gossip, and gossip that is not encrypted with it is ignored.
#[derive(Clone, PartialEq, Eq)]
pub struct GossipKey([u8; 32]);

impl GossipKey {
    pub fn bytes(&self) -> [u8; 32] {
        self.0
    }
}

/// Hides the key, because settings are printed in logs and crash reports.
impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey(not shown)")
    }
}

impl Value for Option<GossipKey> {
    const EXPECTED: &'static str = "\"none\", or 32 bytes as 64 hexadecimal digits or as base64; \
        make one with: openssl rand -base64 32";

    fn read(text: &str) -> Option<Self> {
        let text = text.trim();
        if text == "none" {
            return Some(None);
        }
        let bytes = match text.len() {
            64 => HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?,
            _ => BASE64.decode(text).ok()?,
        };
        Some(Some(GossipKey(bytes.try_into().ok()?)))
    }

    fn show(&self) -> String {
        self.as_ref().map_or_else(|| "none".into(), |key| BASE64.encode(key.0))
    }
}
