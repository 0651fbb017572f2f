//! `duramen mirror`: a node that copies a topic of another cluster and serves it for reading.

use super::serve::{self, ServeArgs};
use clap::Args;
use duramen::node::MirrorPlan;
use duramen_commands::Failure;
use duramen_commands::support::path::path;
use duramen_commands::support::secure::TokenArgs;
use duramen_model::TopicName;
use std::path::PathBuf;

/// Arguments of `duramen mirror`.
#[derive(Debug, Args)]
#[command(
    after_help = "A mirror copies all partitions with their offsets, and serves them for reading \
                  only. After a restart it continues where it stopped. It logs a warning and skips \
                  records that the source has deleted before they were copied. It stops copying \
                  if the topic was deleted and created again."
)]
pub struct MirrorArgs {
    /// gRPC addresses of one or more nodes of the source cluster; the other nodes are discovered automatically.
    #[arg(long, value_name = "HOST:PORT[,HOST:PORT...]", value_delimiter = ',', required = true)]
    from: Vec<String>,
    /// The topic to mirror.
    #[arg(long, value_name = "TOPIC", default_value = "log", value_parser = topic)]
    topic: TopicName,
    /// The directory for the copy; it must not belong to a node [default: ./duramen-data].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Address of the gRPC port; port 0 chooses a free one [default: 127.0.0.1:8400].
    #[arg(long, value_name = "HOST:PORT")]
    rpc_addr: Option<String>,
    /// Address of the HTTP port; port 0 chooses a free one [default: 127.0.0.1:8080].
    #[arg(long, value_name = "HOST:PORT")]
    http_addr: Option<String>,
    /// The configuration file, TOML or YAML [default: the file named by DURAMEN_CONFIG].
    #[arg(long, value_name = "FILE", value_parser = path())]
    config: Option<PathBuf>,
    /// Log levels, for example info,node/mirror/*:debug [default: info].
    #[arg(long, value_name = "SPEC")]
    log: Option<String>,
    /// Format of log lines: auto, text, json or logfmt [default: auto].
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Use TLS for connections from clients and to the source cluster, with ca.pem, node.pem and node-key.pem from this
    /// directory. The mirror needs a client certificate to connect to the source, so either set tls.peer_cert_file or
    /// create node.pem with `duramen tls node NAME --client`.
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<String>,
    #[command(flatten)]
    token: TokenArgs,
    /// Allow listening on addresses that other machines can reach, without encryption or authentication.
    #[arg(long)]
    insecure_listen: bool,
    /// Serve every client even if the source has access control on. Otherwise such a mirror admits only the clients of
    /// its own access.admins or access.policy_file.
    #[arg(long)]
    no_access_control: bool,
}

fn topic(text: &str) -> Result<TopicName, String> {
    TopicName::new(text).map_err(|error| error.to_string())
}

/// Runs a mirror until it receives a signal. This function blocks.
pub fn run(args: MirrorArgs) -> Result<(), Failure> {
    let MirrorArgs { from, topic, data_dir, rpc_addr, http_addr, config, log, log_format, .. } =
        args;
    let served = ServeArgs {
        data_dir,
        rpc_addr,
        http_addr,
        config,
        log,
        log_format,
        tls_dir: args.tls_dir,
        insecure_listen: args.insecure_listen,
        ..ServeArgs::default()
    };
    let token = args.token.bearer()?;
    serve::run_as(served, Some(MirrorPlan { from, topic, token, is_open: args.no_access_control }))
}
