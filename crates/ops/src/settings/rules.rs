//! Validates parsed settings: the limits of single values, and constraints between values.

use super::fields::{FIELDS, addresses};
use super::{ByteSize, ClientCertificates, KafkaAddr, Settings};
use duramen_metadata::access::is_subject;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The room for framing that a batch needs on top of its largest record, and a segment on top of its largest batch.
const BATCH_OVERHEAD: ByteSize = ByteSize(4 << 10);
/// The room for framing that a gRPC message needs on top of one batch of the maximum size.
const MESSAGE_OVERHEAD: ByteSize = ByteSize(64 << 10);

/// Returns every violated rule, as the key to change and a description of what is allowed.
pub fn find_violations(settings: &Settings) -> Vec<(&'static str, String)> {
    let mut violations: Vec<(&'static str, String)> = FIELDS
        .iter()
        .filter(|field| !(field.within_limits)(settings))
        .map(|field| {
            (field.key, format!("the allowed range is {}", (field.limits)().unwrap_or_default()))
        })
        .collect();
    check_sizes(settings, &mut violations);
    check_addresses(settings, &mut violations);
    super::kafka::check_listeners(settings, &mut violations);
    check_plugins(settings, &mut violations);
    check_cluster(settings, &mut violations);
    check_certificates(settings, &mut violations);
    check_access(settings, &mut violations);
    super::oidc::check_oidc(&settings.access, &mut violations);
    super::store::check_store(&settings.store, &mut violations);
    violations
}

fn check_plugins(settings: &Settings, violations: &mut Vec<(&'static str, String)>) {
    let programs = &settings.plugins.programs.0;
    let servers = &settings.plugins.servers.0;
    if let Some(name) = servers.keys().find(|name| programs.contains_key(*name)) {
        violations
            .push(("plugins.servers", format!("plugins.programs has {name} too; rename one")));
    }
    let is_unknown = |name: &&String| !programs.contains_key(*name) && !servers.contains_key(*name);
    if let Some(name) = settings.log.plugins.iter().find(is_unknown) {
        violations.push((
            "log.plugins",
            format!("declare {name} in plugins.programs or plugins.servers"),
        ));
    }
}

fn check_sizes(settings: &Settings, violations: &mut Vec<(&'static str, String)>) {
    let Settings { log, rpc, http, admission, .. } = settings;
    if (1..1 << 20).contains(&log.journal_bytes.0) {
        violations.push(("log.journal_bytes", "must be 0B, or at least 1MiB".into()));
    }
    let mut must_hold = |key, size: ByteSize, what: &str, held: ByteSize, overhead: ByteSize| {
        let needed = ByteSize(held.0.saturating_add(overhead.0));
        if size < needed {
            violations.push((key, format!("must be at least {needed} to hold {what} ({held})")));
        }
    };
    must_hold(
        "log.batch_bytes_max",
        log.batch_bytes_max,
        "log.record_bytes_max",
        log.record_bytes_max,
        BATCH_OVERHEAD,
    );
    let batch = ("log.batch_bytes_max", log.batch_bytes_max);
    must_hold("log.segment_bytes_max", log.segment_bytes_max, batch.0, batch.1, BATCH_OVERHEAD);
    must_hold("rpc.message_bytes_max", rpc.message_bytes_max, batch.0, batch.1, MESSAGE_OVERHEAD);
    must_hold("admission.bytes_max", admission.bytes_max, batch.0, batch.1, ByteSize(0));
    for (what, held) in [
        ("rpc.message_bytes_max", rpc.message_bytes_max),
        ("http.body_bytes_max", http.body_bytes_max),
    ] {
        let incoming = admission.incoming_bytes_max;
        must_hold("admission.incoming_bytes_max", incoming, what, held, MESSAGE_OVERHEAD);
    }
    let queue = settings.replicator.queue_bytes_max;
    must_hold("replicator.queue_bytes_max", queue, batch.0, batch.1, MESSAGE_OVERHEAD);
}

/// Checks every address on which the node listens. A non-loopback address generally requires TLS, but some ports, such
/// as gossip and DNS, have their own requirements.
fn check_addresses(settings: &Settings, violations: &mut Vec<(&'static str, String)>) {
    let Settings { dns, gossip, tls, insecure_listen, .. } = settings;
    let mut taken = BTreeMap::new();
    for (key, addr) in addresses(settings) {
        let exposed = match key {
            _ if addr.ip().is_loopback() || *insecure_listen => None,
            "gossip.addr" => gossip.key.is_none().then(|| exposed_gossip_message(addr)),
            "dns.addr" => (!dns.insecure_listen).then(|| exposed_dns_message(addr)),
            _ => (!tls.is_on()).then(|| exposed_port_message(addr)),
        };
        violations.extend(exposed.map(|needed| (key, needed)));
        if let Some(other) = taken.insert(addr, key)
            && addr.port() != 0
        {
            let other = if other == key { "the address of two listeners" } else { other };
            violations.push((key, format!("{other} is the same; each needs a port of its own")));
        }
    }
    if settings.kafka.addr == KafkaAddr::Auto && dns.addr == Some(KafkaAddr::DEFAULT) {
        violations
            .push(("dns.addr", "kafka.addr is the same; each needs a port of its own".into()));
    }
    let is_of_name = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if let Some(name) = settings.http.host_names.iter().find(|name| !name.chars().all(is_of_name)) {
        let needed = "write each name in full, as in duramen.example.net, without http:// and port";
        violations.push(("http.host_names", format!("{name:?} is not a host name: {needed}")));
    }
    if dns.addr.is_some() && dns.upstream == dns.addr {
        violations.push(("dns.upstream", "it is dns.addr: the node would query itself".into()));
    }
}

fn check_cluster(settings: &Settings, violations: &mut Vec<(&'static str, String)>) {
    let Settings { gossip, cluster, .. } = settings;
    if cluster.election_ticks <= cluster.heartbeat_ticks {
        let needed =
            format!("must be more than cluster.heartbeat_ticks ({})", cluster.heartbeat_ticks);
        violations.push(("cluster.election_ticks", needed));
    }
    if gossip.multicast.is_some_and(|group| !group.ip().is_multicast() || group.port() == 0) {
        let group = "must be a multicast group with a port, such as 239.255.84.0:8402";
        violations.push(("gossip.multicast", group.into()));
    }
    let is_group =
        |addr: SocketAddr| addr.is_ipv4() && addr.ip().is_multicast() && addr.port() != 0;
    if gossip.multicast_rounds.is_some_and(|addr| !is_group(addr) || gossip.multicast == Some(addr))
    {
        let group = "must be an IPv4 multicast group with a port, such as 239.255.84.0:8403, and \
                     differ from gossip.multicast";
        violations.push(("gossip.multicast_rounds", group.into()));
    }
    if !cluster.founders.is_empty() && !gossip.joins() {
        let needed =
            "needs gossip.join or gossip.multicast, so that the initial nodes can find each other";
        violations.push(("cluster.founders", needed.into()));
    }
    if gossip.advertise.is_some_and(|addr| addr.ip().is_unspecified() || addr.port() == 0) {
        violations
            .push(("gossip.advertise", "must be an address that other nodes can reach".into()));
    }
}

fn check_certificates(settings: &Settings, violations: &mut Vec<(&'static str, String)>) {
    let tls = &settings.tls;
    let own = [
        ("tls.ca_file", &tls.ca_file),
        ("tls.cert_file", &tls.cert_file),
        ("tls.key_file", &tls.key_file),
    ];
    if tls.is_on() && tls.dir.is_none() {
        for (key, _) in own.into_iter().filter(|(_, file)| file.is_none()) {
            let needed = "TLS needs tls.ca_file, tls.cert_file and tls.key_file, or tls.dir with \
                          all of them (duramen tls init)";
            violations.push((key, needed.into()));
        }
    }
    if tls.cert_file.is_some() != tls.key_file.is_some() && tls.dir.is_some() {
        violations.push(("tls.key_file", "a certificate requires its key: set both".into()));
    }
    if tls.peer_cert_file.is_some() != tls.peer_key_file.is_some() {
        violations.push(("tls.peer_key_file", "a certificate requires its key: set both".into()));
    }
    if tls.client_certificates == ClientCertificates::Optional {
        let needed = match (tls.is_on(), settings.access.enabled) {
            (false, _) => Some("it needs TLS: set tls.dir (duramen tls init)"),
            (true, false) => Some(
                "anyone could use the node while access control is off: set access.enabled = true, \
                 and on a new cluster access.admins = [\"root\"] to write the first ACLs",
            ),
            (true, true) => None,
        };
        violations.extend(needed.map(|needed| ("tls.client_certificates", needed.into())));
    }
    if !tls.is_on() {
        let other = [
            ("tls.crl_file", &tls.crl_file),
            ("tls.peer_ca_file", &tls.peer_ca_file),
            ("tls.peer_cert_file", &tls.peer_cert_file),
        ];
        for (key, _) in other.into_iter().filter(|(_, file)| file.is_some()) {
            violations
                .push((key, "it would protect nothing without tls.dir or tls.cert_file".into()));
        }
    }
}

fn check_access(settings: &Settings, violations: &mut Vec<(&'static str, String)>) {
    let access = &settings.access;
    if access.model_file.is_some() != access.policy_file.is_some() {
        let (key, other) = match access.model_file {
            Some(_) => ("access.model_file", "access.policy_file"),
            None => ("access.policy_file", "access.model_file"),
        };
        violations.push((key, format!("requires {other}: set both, or neither")));
    }
    // Reject an invalid name in `access.admins`, or the operator would wrongly believe that it grants access.
    if let Some(invalid_name) = access.admins.iter().find(|subject| !is_subject(subject)) {
        let needed = format!(
            "{invalid_name:?} is not a valid client name: list each client individually, without * and \
             role:NAME"
        );
        violations.push(("access.admins", needed));
    }
}

fn exposed_dns_message(address: SocketAddr) -> String {
    format!(
        "other machines can reach {}, and DNS is neither encrypted nor authenticated; use a loopback address \
         such as 127.0.0.1:{}, or allow it with dns.insecure_listen",
        address.ip(),
        address.port()
    )
}

fn exposed_gossip_message(address: SocketAddr) -> String {
    format!(
        "other machines can reach {}, and without gossip.key anyone there can pose as a node; \
         set gossip.key (DURAMEN_GOSSIP_KEY) to the output of `openssl rand -hex 32`, or allow it \
         with --insecure-listen",
        address.ip()
    )
}

fn exposed_port_message(address: SocketAddr) -> String {
    format!(
        "other machines can reach {}, and nothing on it is encrypted or authenticated; make \
         certificates (duramen tls init, --tls-dir), use a loopback address such as 127.0.0.1:{}, \
         or allow it with --insecure-listen",
        address.ip(),
        address.port()
    )
}
