//! `duramen serve`: runs a node with its settings and logger, until a signal stops it.

pub(super) mod failure;
mod flags;
mod greeting;
mod joining;
mod moved_data;
mod reload;
mod running;
mod temporary;

use clap::Args;
use duramen::node::{MirrorPlan, Node};
use duramen_commands::support::path::path;
use duramen_commands::{Failure, FailureClass};
use duramen_model::SystemClock;
use duramen_ops::logger;
use duramen_ops::settings::fields::addresses;
use duramen_ops::settings::{Loaded, SettingSources, Settings};
use reload::ConfigReloader;
use running::serve;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use slog::{Logger, error, info, warn};
use std::path::PathBuf;
use std::sync::Arc;
use temporary::{StdinWatcher, TemporaryNodeArgs, TemporaryNodeStartupPlan};

/// Arguments of `duramen serve`. Most are also a setting: see `duramen config sample`.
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
    /// Address of the Kafka port, or `none` to disable it [default: 127.0.0.1:9092, or a free port if that one is
    /// taken].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) kafka_addr: Option<String>,
    /// An additional Kafka listener, for example outside=0.0.0.0:9094@localhost:19092; can be repeated.
    #[arg(long, value_name = "NAME=HOST:PORT[@ADVERTISED]")]
    pub(super) kafka_listener: Vec<String>,
    /// Serve DNS over UDP and TCP at this address; port 0 chooses a free port [default: none].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) dns_addr: Option<String>,
    /// A file with one DNS record per line, for example db.example.net. 10.0.0.7.
    #[arg(long, value_name = "FILE")]
    pub(super) dns_records: Option<String>,
    /// The upstream DNS server, to which queries for unknown names are forwarded.
    #[arg(long, value_name = "IP:PORT")]
    pub(super) dns_upstream: Option<String>,
    /// Address for gossip between nodes; port 0 chooses a free port [default: 127.0.0.1:8401].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) gossip_addr: Option<String>,
    /// Gossip addresses of nodes whose cluster this node joins if its data directory is empty.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(super) join: Vec<String>,
    /// Find the cluster by multicast on the local network, instead of with --join. Omit this flag on the first start
    /// of a new cluster's first node.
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
    /// Accept access tokens signed with the keys in this JSON Web Key Set (JWKS) file.
    #[arg(long, value_name = "FILE")]
    pub(super) token_keys_file: Option<String>,
    /// The model file for an additional access policy on this node, in the format of the Casbin authorization library.
    /// Requires --acl-policy-file.
    #[arg(long, value_name = "FILE")]
    pub(super) acl_model_file: Option<String>,
    /// The casbin policy for --acl-model-file.
    #[arg(long, value_name = "FILE")]
    pub(super) acl_policy_file: Option<String>,
    /// The configuration file, TOML or YAML [default: the file named by DURAMEN_CONFIG].
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(super) config: Option<PathBuf>,
    /// Durability of acknowledged records: fsync, interval or os [default: fsync].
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
    /// The CA that signed the certificates of the nodes that this node connects to [default: same as
    /// --server-tls-ca-file].
    #[arg(long, value_name = "FILE")]
    pub(super) peer_tls_ca_file: Option<String>,
    /// Allow listening on addresses that other machines can reach, without encryption or authentication.
    #[arg(long)]
    pub(super) insecure_listen: bool,
    /// Write metrics, and traces of all requests, to files in the system's temporary directory:
    /// metrics-*.log and traces-*.log.
    #[arg(long)]
    pub(super) debug: bool,
    /// Run the startup checks of settings, data directory, certificates and access control files, then exit. Changes
    /// nothing and opens no ports.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Allow `duramen fault add` to inject failures into Kafka requests.
    #[arg(long, help_heading = "For tests")]
    pub(super) allow_faults: bool,
    #[command(flatten)]
    pub(super) temporary: TemporaryNodeArgs,
}

/// Runs a node until it receives a signal or hits a fatal failure. This function blocks.
pub fn run(args: ServeArgs) -> Result<(), Failure> {
    match args.temporary.children() {
        Some(count) => temporary::cluster::run(&args, count),
        None => run_as(args, None),
    }
}

/// Runs a single node in this process, as a mirror if `mirror` is given. This function blocks.
pub(super) fn run_as(args: ServeArgs, mirror: Option<MirrorPlan>) -> Result<(), Failure> {
    let mut sources = SettingSources::gather(args.flags()?, args.config.as_deref())?;
    let startup = args.temporary.is_on.then(|| TemporaryNodeStartupPlan::of(&args.temporary));
    // The temporary directory is removed at the end of this function, after the node's threads have exited.
    let ((_directory, ignored), input) = if args.temporary.is_on {
        (temporary::isolate(&args, &mut sources)?, StdinWatcher::watch()?)
    } else {
        ((None, Vec::new()), StdinWatcher::IGNORED)
    };
    let mut loaded = sources.merge_and_validate()?;
    loaded.warnings.extend(ignored);
    moved_data::check(&sources, &loaded.settings.data_dir)?;
    if args.dry_run {
        return dry_run(&loaded);
    }
    let (logger, handle) = logger::start(&loaded.settings.logger, Arc::new(SystemClock::new()));
    // Route the log messages of third-party libraries to this logger, which is the first in the process.
    handle.control().install_for_libraries(logger.clone());
    log_startup(&logger, &loaded);
    raise_open_files(&logger);
    let reloader = ConfigReloader::new(sources.flags, args.config, loaded);
    let served = serve(reloader, mirror, startup, input, &logger, &handle);
    let outcome = actix_rt::System::new().block_on(served);
    if let Err(failure) = &outcome {
        error!(logger, "duramen ends"; "error" => &failure.error, "cause" => &failure.cause);
    }
    // Flush the logger, so that its last lines appear before the failure is printed.
    drop(handle);
    outcome
}

/// Runs the startup checks without changing anything.
fn dry_run(loaded: &Loaded) -> Result<(), Failure> {
    let settings = &loaded.settings;
    let (logger, handle) = logger::start(&settings.logger, Arc::new(SystemClock::new()));
    log_warnings(&logger, loaded);
    let denied = Node::rehearse(settings, &logger);
    // Flush the logger, so that the warnings appear before the result.
    drop(handle);
    let denied = denied.map_err(failure::not_started)?;
    if !denied.is_empty() {
        let error = "a node would start, but reject clients or requests";
        let advice = "check certificates with `duramen tls verify DIR`, or issue another with \
                      `duramen tls node NAME --host HOST`; correct the access \
                      control files, or remove their settings from section [access]";
        return Err(Failure::new(FailureClass::Config, error)
            .cause(denied.join("\n"))
            .advice(advice));
    }
    let directory = settings.data_dir.display();
    eprintln!("the configuration is valid, and a node can start on {directory}");
    Ok(())
}

fn log_startup(logger: &Logger, loaded: &Loaded) {
    let Settings { data_dir, rpc, http, gossip, log, .. } = &loaded.settings;
    let config = loaded.file.as_ref().map_or("none".into(), |file| file.display().to_string());
    info!(logger, "duramen starts"; "version" => env!("CARGO_PKG_VERSION"),
        "commit" => duramen_ops::build_info::COMMIT, "config" => config, "data_dir" => %data_dir.display(),
        "rpc" => %rpc.addr, "http" => %http.addr, "gossip" => %gossip.addr,
        "durability" => %log.durability);
    log_warnings(logger, loaded);
}

fn log_warnings(logger: &Logger, loaded: &Loaded) {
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

/// Raises the soft limit on open files to the hard limit. Every partition and connection needs file descriptors, and
/// the usual soft limit of 1,024 is a relic of `select`.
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
