//! `duramen serve`: runs a node with its settings and logger, until a signal stops it.

mod greeting;
mod joining;
mod reload;

use super::exit::Class;
use super::path::path;
use super::{Failure, allocator};
use clap::Args;
use duramen::api::partition::PartitionState;
use duramen::model::SystemClock;
use duramen::node::{MirrorPlan, Node, Surroundings};
use duramen::ops::logger::{self, LoggerHandle};
use duramen::ops::notify::Notifier;
use duramen::ops::settings::fields::addresses;
use duramen::ops::settings::{Flag, Loaded, Settings, Sources, show_duration};
use duramen::ops::signals::{Request, Signals, StopSignal};
use reload::Reloader;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use slog::{Logger, crit, error, info, warn};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The multicast group of --discover.
const MULTICAST_GROUP: &str = "239.255.84.0:8402";
/// How often the progress of recovery is reported to the service manager.
const RECOVERY_NOTICE_INTERVAL: Duration = Duration::from_secs(3);
/// Arguments of `duramen serve`. Each is also a setting: see `duramen config sample`.
#[derive(Debug, Default, Args)]
pub struct ServeArgs {
    /// The directory for all data of the node [default: ./duramen-data].
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<String>,
    /// Address of the gRPC port; port 0 chooses a free one [default: 127.0.0.1:8400].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) rpc_addr: Option<String>,
    /// Address of the HTTP port; port 0 chooses a free one [default: 127.0.0.1:8080].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) http_addr: Option<String>,
    /// Address of the port for Kafka's clients; none: no such port [default: 127.0.0.1:9092, or a free port
    /// if that one is taken].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) kafka_addr: Option<String>,
    /// Answer DNS queries at this address, by UDP and TCP; port 0 chooses a free one [default: none].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) dns_addr: Option<String>,
    /// A file with DNS records, one a line, for example db.example.net. 10.0.0.7.
    #[arg(long, value_name = "FILE")]
    pub(super) dns_records: Option<String>,
    /// The DNS server that is asked for all names that the node does not know.
    #[arg(long, value_name = "IP:PORT")]
    pub(super) dns_upstream: Option<String>,
    /// Address for gossip between nodes; port 0 chooses a free port [default: 127.0.0.1:8401].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) gossip_addr: Option<String>,
    /// Join the cluster of these nodes, given by their gossip addresses, if the data directory is
    /// empty.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(super) join: Vec<String>,
    /// Find other nodes on the local network by multicast, while none is known. Start the first
    /// node of a cluster once without this flag.
    #[arg(long)]
    pub(super) discover: bool,
    /// A file with the key that encrypts gossip: 32 bytes as base64 or hexadecimal.
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(super) gossip_key_file: Option<PathBuf>,
    /// The node's name [default: the host's name].
    #[arg(long, value_name = "NAME")]
    pub(super) node_name: Option<String>,
    /// The address at which clients and other nodes reach this node [default: the gRPC address].
    #[arg(long, visible_alias = "advertise-rpc", value_name = "HOST:PORT")]
    pub(super) peer_addr: Option<String>,
    /// A label of this node, for example rack=a; can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub(super) label: Vec<String>,
    /// Accept access tokens that are signed with the keys in this file, a set of JSON Web Keys.
    #[arg(long, value_name = "FILE")]
    pub(super) token_keys_file: Option<String>,
    /// A casbin model for access control on this node; needs --acl-policy-file.
    #[arg(long, value_name = "FILE")]
    pub(super) acl_model_file: Option<String>,
    /// The casbin policy for --acl-model-file.
    #[arg(long, value_name = "FILE")]
    pub(super) acl_policy_file: Option<String>,
    /// The configuration file, TOML or YAML [default: the one that DURAMEN_CONFIG names].
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(super) config: Option<PathBuf>,
    /// How safe a record is when it is acknowledged: fsync, interval or os [default: fsync].
    #[arg(long, value_name = "LEVEL")]
    pub(super) durability: Option<String>,
    /// Log levels, for example info,partitions/*/log:trace,*/Append:debug [default: info].
    #[arg(long, value_name = "SPEC")]
    pub(super) log: Option<String>,
    /// Format of log lines: auto, text, json or logfmt [default: auto].
    #[arg(long, value_name = "FORMAT")]
    pub(super) log_format: Option<String>,
    /// Forward records to the node that leads their partition: true or false [default: true].
    #[arg(long, value_name = "BOOL")]
    pub(super) forward: Option<String>,
    /// Use TLS and require a certificate from every client, with ca.pem, node.pem and node-key.pem
    /// from this directory (see `duramen tls init`).
    #[arg(long, value_name = "DIR")]
    pub(super) tls_dir: Option<String>,
    /// The node's certificate [default: node.pem of --tls-dir].
    #[arg(long, value_name = "FILE")]
    pub(super) server_tls_cert_file: Option<String>,
    /// The key of the node's certificate [default: node-key.pem of --tls-dir].
    #[arg(long, value_name = "FILE")]
    pub(super) server_tls_key_file: Option<String>,
    /// The CA that signed the certificates of clients and nodes [default: ca.pem of --tls-dir].
    #[arg(long, value_name = "FILE")]
    pub(super) server_tls_ca_file: Option<String>,
    /// The certificate for connections to other nodes [default: the node's certificate].
    #[arg(long, value_name = "FILE")]
    pub(super) peer_tls_cert_file: Option<String>,
    /// The key of --peer-tls-cert-file.
    #[arg(long, value_name = "FILE")]
    pub(super) peer_tls_key_file: Option<String>,
    /// The CA that signed the certificates of nodes that this one connects to [default: that of
    /// --server-tls-ca-file].
    #[arg(long, value_name = "FILE")]
    pub(super) peer_tls_ca_file: Option<String>,
    /// Allow addresses that other machines can reach, without encryption or authentication.
    #[arg(long)]
    pub(super) insecure_listen: bool,
    /// Write metrics, and traces of all requests, to files in the system's temporary directory:
    /// metrics-*.log and traces-*.log.
    #[arg(long)]
    pub(super) debug: bool,
    /// Check settings, data directory, certificates and access control files as a start would, then
    /// exit. Changes nothing and opens no port.
    #[arg(long)]
    pub(super) dry_run: bool,
}

impl ServeArgs {
    fn flags(&self) -> Result<Vec<Flag>, Failure> {
        let insecure = self.insecure_listen.then(|| "true".to_owned());
        let debug_dir = self.debug.then(|| std::env::temp_dir().display().to_string());
        let debug_ratio = self.debug.then(|| "1".to_owned());
        let list = |parts: &[String]| (!parts.is_empty()).then(|| parts.join(","));
        let discover = self.discover.then(|| MULTICAST_GROUP.to_owned());
        let gossip_key = self.gossip_key_file.as_deref().map(read_key).transpose()?;
        // An empty name means none, as in the book *Distributed Services with Go*.
        let named = |file: &Option<String>| {
            file.clone().map(|file| if file.is_empty() { "none".to_owned() } else { file })
        };
        let flags = [
            ("--data-dir", "data_dir", &self.data_dir),
            ("--rpc-addr", "rpc.addr", &self.rpc_addr),
            ("--http-addr", "http.addr", &self.http_addr),
            ("--kafka-addr", "kafka.addr", &self.kafka_addr),
            ("--dns-addr", "dns.addr", &self.dns_addr),
            ("--dns-records", "dns.records", &self.dns_records),
            ("--dns-upstream", "dns.upstream", &self.dns_upstream),
            ("--gossip-addr", "gossip.addr", &self.gossip_addr),
            ("--join", "gossip.join", &list(&self.join)),
            ("--discover", "gossip.multicast", &discover),
            ("--gossip-key-file", "gossip.key", &gossip_key),
            ("--node-name", "node.name", &self.node_name),
            ("--peer-addr", "cluster.advertise_rpc", &self.peer_addr),
            ("--label", "node.labels", &list(&self.label)),
            ("--forward", "rpc.forward", &self.forward),
            ("--token-keys-file", "access.token_keys_file", &self.token_keys_file),
            ("--acl-model-file", "access.model_file", &named(&self.acl_model_file)),
            ("--acl-policy-file", "access.policy_file", &named(&self.acl_policy_file)),
            ("--durability", "log.durability", &self.durability),
            ("--log", "logger.spec", &self.log),
            ("--log-format", "logger.format", &self.log_format),
            ("--debug", "telemetry.debug_dir", &debug_dir),
            ("--debug", "telemetry.traces_ratio", &debug_ratio),
            ("--tls-dir", "tls.dir", &self.tls_dir),
            ("--server-tls-cert-file", "tls.cert_file", &named(&self.server_tls_cert_file)),
            ("--server-tls-key-file", "tls.key_file", &named(&self.server_tls_key_file)),
            ("--server-tls-ca-file", "tls.ca_file", &named(&self.server_tls_ca_file)),
            ("--peer-tls-cert-file", "tls.peer_cert_file", &named(&self.peer_tls_cert_file)),
            ("--peer-tls-key-file", "tls.peer_key_file", &named(&self.peer_tls_key_file)),
            ("--peer-tls-ca-file", "tls.peer_ca_file", &named(&self.peer_tls_ca_file)),
            ("--insecure-listen", "insecure_listen", &insecure),
        ];
        let given = flags.into_iter();
        Ok(given
            .filter_map(|(name, key, value)| Some(Flag { name, key, value: value.clone()? }))
            .collect())
    }
}

/// Reads the key from its file: on the command line everyone on the machine could see it.
#[allow(clippy::disallowed_methods, reason = "the edge where the file of the key is read")]
fn read_key(file: &Path) -> Result<String, Failure> {
    let what = format!("cannot read the gossip key from {}", file.display());
    let text = std::fs::read(file).and_then(duramen::model::text_of);
    text.map_err(|error| Failure::io(&what, &error))
}

/// Serves until a signal or a failure that the node cannot contain. Blocks.
pub fn run(args: ServeArgs) -> Result<(), Failure> {
    run_as(args, None)
}

/// As [`run`], or as a mirror if `mirror` is given. Blocks.
pub(super) fn run_as(args: ServeArgs, mirror: Option<MirrorPlan>) -> Result<(), Failure> {
    let flags = args.flags()?;
    let loaded = Sources::gather(flags.clone(), args.config.as_deref())?.layer()?;
    if args.dry_run {
        return dry_run(&loaded);
    }
    let (logger, handle) = logger::start(&loaded.settings.logger, Arc::new(SystemClock::new()));
    // The libraries have no logger yet: this is the first of the process.
    handle.control().install_for_libraries(logger.clone());
    first_lines(&logger, &loaded);
    raise_open_files(&logger);
    let reloader = Reloader::new(flags, args.config, loaded);
    let outcome = actix_rt::System::new().block_on(serve(reloader, mirror, &logger, &handle));
    if let Err(failure) = &outcome {
        error!(logger, "duramen ends"; "error" => &failure.error, "cause" => &failure.cause);
    }
    // Write the last log lines before the failure is printed.
    drop(handle);
    outcome
}

/// Checks what a start checks, and changes nothing.
fn dry_run(loaded: &Loaded) -> Result<(), Failure> {
    let settings = &loaded.settings;
    let (logger, handle) = logger::start(&settings.logger, Arc::new(SystemClock::new()));
    warnings(&logger, loaded);
    let denied = Node::rehearse(settings, &logger);
    // Write the warnings before the result is printed.
    drop(handle);
    let denied = denied?;
    if !denied.is_empty() {
        let error = "a node would start, but reject clients or requests";
        let advice = "check certificates with `duramen tls verify DIR`; correct the access \
                      control files, or remove their settings from section [access]";
        return Err(Failure::new(Class::Config, error).cause(denied.join("\n")).advice(advice));
    }
    let directory = settings.data_dir.display();
    eprintln!("the configuration is valid, and a node can start on {directory}");
    Ok(())
}

fn first_lines(logger: &Logger, loaded: &Loaded) {
    let Settings { data_dir, rpc, http, gossip, log, .. } = &loaded.settings;
    let config = loaded.file.as_ref().map_or("none".into(), |file| file.display().to_string());
    info!(logger, "duramen starts"; "version" => env!("CARGO_PKG_VERSION"),
        "commit" => duramen::ops::build_info::COMMIT, "config" => config, "data_dir" => %data_dir.display(),
        "rpc" => %rpc.addr, "http" => %http.addr, "gossip" => %gossip.addr,
        "durability" => %log.durability);
    warnings(logger, loaded);
}

fn warnings(logger: &Logger, loaded: &Loaded) {
    let Settings { gossip, tls, .. } = &loaded.settings;
    for warning in &loaded.warnings {
        warn!(logger, "{warning}");
    }
    for (key, address) in addresses(&loaded.settings) {
        let can_use_tls = !matches!(key, "gossip.addr" | "dns.addr");
        if can_use_tls && !address.ip().is_loopback() && !tls.is_on() {
            warn!(logger, "other machines can reach an address that nothing protects";
                "key" => key, "address" => %address);
        }
    }
    if !gossip.addr.ip().is_loopback() && gossip.key.is_none() {
        warn!(logger, "other machines can gossip with this node, and nothing is encrypted";
            "key" => "gossip.addr", "address" => %gossip.addr, "advice" => "set gossip.key");
    }
}

/// Segments and connections are files; the soft limit of 1,024 is a relic of `select`.
pub(super) fn raise_open_files(logger: &Logger) {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        warn!(logger, "cannot raise the limit of open files"; "error" => %error);
    }
}

/// Runs a node from its start to its end. Needs an actix system.
async fn serve(
    reloader: Reloader,
    mirror: Option<MirrorPlan>,
    logger: &Logger,
    handle: &LoggerHandle,
) -> Result<(), Failure> {
    // Listen first: a signal during the start must not kill the process before it can stop in order.
    let mut signals =
        Signals::listen().map_err(|error| Failure::io("cannot listen for signals", &error))?;
    let settings = reloader.settings().clone();
    let grace = settings.shutdown.grace;
    let notifier = Notifier::new(logger.clone());
    let log_control = Some(handle.control());
    let surroundings = Surroundings { log_control, mirror, ..Surroundings::of(logger.clone()) };
    let node = Node::start_with(&settings, surroundings)?;
    node.show_settings(reloader.loaded());
    let mut life = Life { node: &node, settings, reloader, notifier, logger, handle };
    let ended = life.until_its_end(&mut signals).await;
    life.notifier.stopping();
    node.data_dir().remove_ports();
    tokio::select! {
        () = node.shutdown(grace) => {
            info!(logger, "duramen has stopped");
            ended
        }
        signal = second_stop(&mut signals) => {
            Err(Failure::new(Class::Signal(signal), "stopped before everything was closed")
                .cause(format!("it received a second signal ({signal})"))
                .advice("nothing: acknowledged records are stored, and the next start recovers \
                         them"))
        }
    }
}

/// Waits for a second signal to stop.
async fn second_stop(signals: &mut Signals) -> StopSignal {
    loop {
        if let Request::Drain(signal) | Request::LeaveNow(signal) = signals.next().await {
            return signal;
        }
    }
}

struct Life<'n> {
    node: &'n Node,
    settings: Settings,
    reloader: Reloader,
    notifier: Notifier,
    logger: &'n Logger,
    handle: &'n LoggerHandle,
}

impl Life<'_> {
    /// Handles signals until one asks to stop (`Ok`) or the node fails.
    async fn until_its_end(&mut self, signals: &mut Signals) -> Result<(), Failure> {
        let (node, notifier) = (self.node, self.notifier.clone());
        let mut announced =
            pin!(announce(node, self.settings.clone(), notifier.clone(), self.logger.clone()));
        let mut failed = pin!(node.failed());
        let mut watched = pin!(notifier.feed_watchdog(async || !node.tree().status().is_empty()));
        let mut given_back = pin!(allocator::give_back());
        let mut nobody_to_join = pin!(joining::nobody_to_join(node, self.settings.gossip.clone()));
        let (mut is_announced, mut is_watched) = (false, true);
        loop {
            tokio::select! {
                request = signals.next() => match request {
                    Request::Drain(signal) | Request::LeaveNow(signal) => {
                        info!(self.logger, "draining"; "signal" => %signal,
                            "grace" => show_duration(self.settings.shutdown.grace));
                        return Ok(());
                    }
                    Request::Reload => self.reload(is_announced),
                    Request::DumpTree => self.dump_tree(),
                    Request::ReopenFiles => info!(self.logger, "there are no log files to reopen"),
                },
                reason = &mut failed => {
                    crit!(self.logger, "the node gives up"; "reason" => &reason);
                    return Err(Failure::new(Class::Runtime, "the node gave up").cause(reason)
                        .advice("the log lines above show the cause; a restart recovers from disk"));
                }
                failure = &mut nobody_to_join => return Err(failure),
                () = &mut announced, if !is_announced => is_announced = true,
                () = &mut watched, if is_watched => is_watched = false,
                never = &mut given_back => match never {},
            }
        }
    }

    fn reload(&mut self, is_announced: bool) {
        self.notifier.reloading();
        self.node.reload_certificates();
        self.reloader.reload(self.handle, self.logger);
        self.node.show_settings(self.reloader.loaded());
        self.node.advertise_kafka(self.reloader.settings().kafka.advertised_addr.as_ref());
        // This notice also says "ready": send it only when that is true.
        if is_announced {
            self.notifier.ready("serving");
        }
    }

    fn dump_tree(&self) {
        let root = self.node.tree().status();
        let mut places = vec![&root];
        while let Some(place) = places.pop() {
            info!(self.logger, "tree"; "actor" => %place.path, "state" => %place.state,
                "life" => place.generation, "restarts" => place.restarts,
                "in_flight" => place.in_flight, "refused" => place.refused);
            places.extend(place.children.iter().rev());
        }
    }
}

/// Reports the progress of recovery, then announces that the node is ready.
async fn announce(node: &Node, settings: Settings, notifier: Notifier, logger: Logger) {
    let mut ready = pin!(node.ready());
    let mut recovering = tokio::time::interval(RECOVERY_NOTICE_INTERVAL);
    let state = loop {
        tokio::select! {
            biased;
            state = &mut ready => break state,
            _ = recovering.tick() => {
                notifier.extend_start(RECOVERY_NOTICE_INTERVAL * 10);
                let all = node.partitions().list();
                let handles =
                    all.iter().filter_map(|(topic, n, _)| node.partitions().get(topic.as_str(), *n));
                let mut states = handles.map(|partition| partition.state());
                if let Some((state, reason)) =
                    states.find(|(state, _)| *state != PartitionState::Serving)
                {
                    notifier.status(&format!("{} {reason}", state.name()));
                }
            }
        }
    };
    let addresses = node.ports().listening().map(|(port, addr)| (port.section, addr));
    if let Err(error) = node.data_dir().write_addresses(addresses.collect()) {
        // The disk may be full. The node serves all the same, and its addresses are logged below.
        warn!(logger, "cannot write ports.json to the data directory"; "error" => %error);
    }
    if !node.data_dir().keeps_names() {
        warn!(
            logger,
            "the file system of the data directory cannot sync directories (shared folders, 9p \
            and old CIFS): after a power cut of the host files may be missing; keep data on a local disk"
        );
    }
    notifier.ready(state.name());
    info!(logger, "ready"; "state" => state.name(), "node_id" => node.node_id(), node.ports());
    greeting::print(node, &settings);
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test writes the file of a key")]
mod tests {
    use super::*;
    use clap::Parser;
    use duramen::ops::settings::{GossipKey, HostPort};

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        serve: ServeArgs,
    }

    fn flags(line: &[&str]) -> Result<Vec<Flag>, Failure> {
        let line = ["duramen"].iter().chain(line);
        Line::try_parse_from(line).unwrap().serve.flags()
    }

    #[test]
    fn the_flags_of_a_cluster_are_settings() {
        let key = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(key.path(), format!("{}\n", "07".repeat(32))).unwrap();
        let key_file = key.path().display().to_string();
        let flags = flags(&[
            "--gossip-addr=127.0.0.1:1",
            "--join=10.0.0.7:8401,n2.example.net:8401",
            "--join=n3.example.net:8401",
            "--node-name=n9",
            "--peer-addr=n9.example.net:8400",
            "--label=rack=a",
            "--label=zone=b",
            "--discover",
            "--gossip-key-file",
            &key_file,
        ]);
        let loaded = Sources { flags: flags.unwrap(), ..Sources::default() }.layer().unwrap();
        let Settings { gossip, node, cluster, .. } = &loaded.settings;
        assert_eq!(gossip.addr, "127.0.0.1:1".parse().unwrap());
        assert_eq!(gossip.join.len(), 3);
        assert_eq!(gossip.key.as_ref().map(GossipKey::bytes), Some([7; 32]));
        assert_eq!(gossip.multicast, Some(MULTICAST_GROUP.parse().unwrap()));
        assert_eq!(node.shown_name(), "n9");
        assert_eq!((node.labels.0["rack"].as_str(), node.labels.0["zone"].as_str()), ("a", "b"));
        let peer_addr = cluster.advertise_rpc.as_ref().map(HostPort::as_str);
        assert_eq!(peer_addr, Some("n9.example.net:8400"));
    }

    const BOOKS: [&str; 8] = [
        "server-tls-cert-file",
        "server-tls-key-file",
        "server-tls-ca-file",
        "peer-tls-cert-file",
        "peer-tls-key-file",
        "peer-tls-ca-file",
        "acl-model-file",
        "acl-policy-file",
    ];

    /// A configuration file with the book's names, each with a path of its own below `dir`.
    fn books_file(dir: &str) -> Option<(PathBuf, String)> {
        let lines = BOOKS.map(|name| format!("{name}: {dir}/{name}\n"));
        Some(("config.yaml".into(), lines.concat()))
    }

    #[test]
    fn flags_with_the_books_names_set_what_its_file_sets() {
        let line = BOOKS.map(|name| format!("--{name}=/etc/{name}"));
        let flags = flags(&line.each_ref().map(String::as_str)).unwrap();
        let of_flags = Sources { flags, ..Sources::default() }.layer().unwrap();
        let of_file = Sources { file: books_file("/etc"), ..Sources::default() }.layer().unwrap();
        assert_eq!(of_flags.settings, of_file.settings);
        assert!(of_flags.settings.tls.is_on());
    }

    #[test]
    fn a_flag_with_the_books_name_goes_before_the_environment_and_the_file() {
        let given = flags(&["--server-tls-cert-file=/flag", "--peer-tls-ca-file="]).unwrap();
        let environment = ["CERT_FILE", "KEY_FILE", "PEER_CA_FILE"]
            .map(|key| (format!("DURAMEN_TLS_{key}"), "/environment".to_owned()));
        let (flags, environment, file) = (given, environment.into(), books_file("/file"));
        let sources = Sources { flags, environment, file, ..Sources::default() };
        let loaded = sources.layer().unwrap();
        let tls = &loaded.settings.tls;
        assert_eq!(tls.cert_file.as_deref(), Some(Path::new("/flag")));
        assert_eq!(tls.key_file.as_deref(), Some(Path::new("/environment")));
        assert_eq!(tls.ca_file.as_deref(), Some(Path::new("/file/server-tls-ca-file")));
        assert_eq!(tls.peer_ca_file, None, "an empty name is none, as in the book");
        assert_eq!(loaded.origin("tls.cert_file").to_string(), "--server-tls-cert-file");
    }

    #[test]
    fn a_file_of_a_key_that_is_not_there_is_named() {
        let failure = flags(&["--gossip-key-file=/nowhere/key"]).unwrap_err();
        assert!(failure.to_string().contains("/nowhere/key"), "{failure}");
    }
}
