//! The settings of the port for Kafka's clients.

use super::value::{TomlKind, Value};
use super::{HostPort, KafkaSettings, cluster};
use std::net::{Ipv4Addr, SocketAddr};

/// The maximum number of listeners in addition to `kafka.addr`. Each listener is announced to the cluster as a node
/// label, and a node can have only a limited number of labels.
const LISTENERS_MAX: usize = 4;
/// The maximum length of a listener's name, which must fit into the node label that announces the listener.
const NAME_BYTES_MAX: usize = 26;
/// The maximum length of a listener's advertised address, which must fit into the same node label.
const ADVERTISED_BYTES_MAX: usize = 255;

/// An additional listener for Kafka clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaListener {
    /// The listener's name, which is the same on all nodes.
    pub name: String,
    /// The address to listen on. Port 0 selects a free port.
    pub addr: SocketAddr,
    /// The address that clients connect to, or `None` to advertise the listening address.
    pub advertised: Option<HostPort>,
}

/// The address of the Kafka front end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaAddr {
    /// Listen at [`KafkaAddr::DEFAULT`], or on a free port if that one is taken.
    Auto,
    /// Listen at exactly this address. Port 0 selects a free port.
    At(SocketAddr),
    /// Do not listen.
    Off,
}

impl KafkaAddr {
    /// The default listening address, which is also where Kafka clients connect by default.
    pub const DEFAULT: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 9092);

    /// Returns the address to bind first, or `None` if the front end is off.
    pub fn wanted(self) -> Option<SocketAddr> {
        match self {
            Self::Auto => Some(Self::DEFAULT),
            Self::At(addr) => Some(addr),
            Self::Off => None,
        }
    }
}

impl KafkaSettings {
    /// Returns whether topics are created automatically when a producer first requests them.
    pub fn creates_topics(&self) -> bool {
        let is_local = || {
            self.addr.wanted().is_some_and(|addr| addr.ip().is_loopback())
                && self.listeners.iter().all(|listener| listener.addr.ip().is_loopback())
        };
        self.auto_create_topics.unwrap_or_else(is_local)
    }
}

impl Value for KafkaAddr {
    const EXPECTED: &'static str =
        "auto, none, or an address with a port, such as \"127.0.0.1:9092\"";

    fn read(text: &str) -> Option<Self> {
        match text {
            "auto" => Some(Self::Auto),
            "none" => Some(Self::Off),
            text => SocketAddr::read(text).map(Self::At),
        }
    }

    fn show(&self) -> String {
        match self {
            Self::Auto => "auto".into(),
            Self::At(addr) => addr.to_string(),
            Self::Off => "none".into(),
        }
    }
}

impl KafkaListener {
    fn read(text: &str) -> Option<Self> {
        let (name, addresses) = text.split_once('=')?;
        let (addr, advertised) = match addresses.split_once('@') {
            Some((_, advertised)) if advertised.len() > ADVERTISED_BYTES_MAX => return None,
            Some((addr, advertised)) => (addr, Some(HostPort::read(advertised)?)),
            None => (addresses, None),
        };
        let is_of_name = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_of_name);
        is_name.then_some(Self { name: name.into(), addr: SocketAddr::read(addr)?, advertised })
    }

    fn show(&self) -> String {
        let Self { name, addr, advertised } = self;
        advertised.as_ref().map_or(format!("{name}={addr}"), |at| format!("{name}={addr}@{at}"))
    }
}

impl Value for Vec<KafkaListener> {
    const TOML: TomlKind = TomlKind::List;
    const EXPECTED: &'static str = "at most 4 listeners, each as NAME=ADDRESS or \
        NAME=ADDRESS@ADVERTISED with a name of up to 26 lower-case letters, digits, '-' and '_', such \
        as [\"inside=0.0.0.0:9093\", \"outside=0.0.0.0:9094@localhost:19092\"]";

    fn read(text: &str) -> Option<Self> {
        let all: Self =
            cluster::split_list(text).map(KafkaListener::read).collect::<Option<_>>()?;
        (all.len() <= LISTENERS_MAX).then_some(all)
    }

    fn show(&self) -> String {
        self.iter().map(KafkaListener::show).collect::<Vec<_>>().join(",")
    }
}

/// Validates `kafka.listeners`, and adds any violations to `violations`. The rules for all addresses are in `rules.rs`.
pub(super) fn check_listeners(
    settings: &super::Settings,
    violations: &mut Vec<(&'static str, String)>,
) {
    let KafkaSettings { addr, listeners, .. } = &settings.kafka;
    let mut report = |message: String| violations.push(("kafka.listeners", message));
    if *addr == KafkaAddr::Off && !listeners.is_empty() {
        report("kafka.addr is none, which turns all listeners off: give it an address".into());
    }
    for (at, KafkaListener { name, advertised, .. }) in listeners.iter().enumerate() {
        if listeners[..at].iter().any(|earlier| earlier.name == *name) {
            report(format!("two listeners have the name {name}: rename one"));
        }
        if settings.node.labels.0.contains_key(&format!("kafka.{name}")) {
            report(format!(
                "the label kafka.{name} announces this listener: remove it from node.labels"
            ));
        }
        let advertised = advertised.as_ref().and_then(|at| at.as_str().parse::<SocketAddr>().ok());
        if advertised.is_some_and(|advertised| advertised.ip().is_unspecified()) {
            report(format!(
                "no client can connect to the address that {name} advertises: name a host after \
                 the @"
            ));
        }
    }
}

impl Value for Option<bool> {
    const EXPECTED: &'static str = "auto, true or false";

    fn read(text: &str) -> Option<Self> {
        if text == "auto" { Some(None) } else { bool::read(text).map(Some) }
    }

    fn show(&self) -> String {
        self.map_or_else(|| "auto".into(), |is_on| is_on.to_string())
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::{Loaded, SettingSources, SettingsError};

    fn read(text: &str) -> Result<Loaded, SettingsError> {
        SettingSources {
            file: Some(("node.toml".into(), text.into())),
            ..SettingSources::default()
        }
        .merge_and_validate()
    }

    #[test]
    fn listeners_are_read_and_shown_alike_and_turn_off_creation_on_use_if_others_reach_them() {
        let listed = ["a=127.0.0.1:9093", "b-2=[::]:0@n1.example.net:19092"];
        let loaded = read(&format!("insecure_listen = true\nkafka.listeners = {listed:?}"));
        let kafka = loaded.unwrap().settings.kafka;
        assert_eq!(super::Value::show(&kafka.listeners), listed.join(","));
        assert!(!kafka.creates_topics());
    }

    #[test]
    fn listeners_that_could_not_work_or_would_be_open_are_rejected() {
        let five: Vec<_> = (1..=5).map(|at| format!("l{at}=127.0.0.1:{at}")).collect();
        for (listeners, more, reason) in [
            (&*five.join("\", \""), "", "at most 4"),
            ("OUTSIDE=127.0.0.1:1", "", "lower-case"),
            ("a=127.0.0.1:1@host", "", "NAME=ADDRESS@ADVERTISED"),
            ("a=127.0.0.1:1\", \"a=127.0.0.1:2", "", "two listeners"),
            ("a=127.0.0.1:1@0.0.0.0:1", "", "no client can connect"),
            ("a=127.0.0.1:8400", "", "rpc.addr is the same"),
            ("a=0.0.0.0:1", "", "insecure"),
            ("a=127.0.0.1:1", "kafka.addr = \"none\"", "turns all listeners off"),
            ("a=127.0.0.1:1", "node.labels = [\"kafka.a=b\"]", "node.labels"),
        ] {
            let error = read(&format!("kafka.listeners = [\"{listeners}\"]\n{more}")).unwrap_err();
            assert!(error.to_string().contains(reason), "{listeners}: {error}");
        }
    }

    #[test]
    fn a_switch_with_auto_takes_a_boolean_in_a_file() {
        let loaded = read("kafka.auto_create_topics = false").unwrap();
        assert_eq!(loaded.settings.kafka.auto_create_topics, Some(false));
        assert!(read("node.name = false").is_err());
    }
}
