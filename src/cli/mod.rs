//! The command line of the `duramen` binary, and the subcommands that need the engine or a front end. The other
//! subcommands are in the crates `duramen-commands` and `duramen-data-commands`.
//!
//! Start reading at `run`, which parses the arguments and dispatches to a subcommand. `serve/` runs a node.

mod allocator;
mod backup;
mod edge;
mod examples;
mod help;
mod manual;
mod mirror;
mod resolver;
mod restore;
mod segment;
mod serve;
mod store_flags;
#[cfg(test)]
mod tests;

use clap::{Args, CommandFactory, Parser, Subcommand};
use duramen_commands::support::{path, stdout};
use duramen_commands::{
    Failure, FailureClass, acl, actor, alerts, apply, audit, clients, cluster, config, crash,
    describe, dns, explain, export, fault, getservers, group, health, limit, log, man, mcp, node,
    partition, plugin, ps, quota, schema, service, tap, tls, token, top, topic, transaction, user,
    version,
};
use duramen_data_commands::{bench, consume, keys, produce, queue};
use duramen_model::escape;
use std::borrow::Cow;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// A durable commit log in one binary. Without a command it runs `duramen serve`.
#[derive(Debug, Parser)]
#[command(name = "duramen", version = duramen_ops::build_info::VERSION_AND_COMMIT)]
#[command(args_conflicts_with_subcommands = true, args_override_self = true)]
#[command(override_usage = "duramen [COMMAND] [--help] [--version]")]
#[command(
    after_help = "Exit codes: 0 ok, 1 failed, 2 wrong usage, 3 drift, 64 bad input, 65 conflict, \
                  66 no such key, 69 node unreachable, 73 unusable data directory, 74 I/O error, \
                  75 try again, 77 not permitted, 78 configuration, 130 and 143 a signal."
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: serve::ServeArgs,
}

/// The subset of [`Cli`] that starts a node. Building the full command tree touches many pages of the binary, which
/// then stay resident, so nodes avoid building it.
#[derive(Debug, Parser)]
#[command(name = "duramen", args_override_self = true)]
enum ServeOnlyCommand {
    /// Run a node: gRPC on 127.0.0.1:8400, HTTP :8080, Kafka :9092.
    Serve(Box<serve::ServeArgs>),
}

impl Cli {
    fn of(args: &[OsString]) -> Result<Self, clap::Error> {
        match args.get(1) {
            Some(first) if first == "serve" => {
                let ServeOnlyCommand::Serve(serve) = parse_args(args)?;
                Ok(Self { command: None, serve: *serve })
            }
            None => Ok(Self { command: None, serve: serve::ServeArgs::default() }),
            // Without a command, the flags are those of `serve`.
            Some(first) if first.as_encoded_bytes().starts_with(b"-") => {
                match parse_standalone(args) {
                    Some(serve) => Ok(Self { command: None, serve }),
                    None => parse_args(args),
                }
            }
            Some(_) => match data_command(&args[1..]) {
                Some(command) => {
                    Ok(Self { command: Some(command), serve: serve::ServeArgs::default() })
                }
                None => parse_args(args),
            },
        }
    }
}

/// Parses a command that handles records or jobs, without building clap's full command tree. Scripts call these
/// commands in loops, and building the tree would take longer than the request itself. `words` begins with the
/// command's name.
///
/// Returns `None` for other commands, for `--help` and for usage errors. The caller then uses the full parser.
fn data_command(words: &[OsString]) -> Option<Command> {
    match words.first()?.to_str()? {
        "produce" => parse_standalone(words).map(Command::Produce),
        "consume" => parse_standalone(words).map(Command::Consume),
        "get" => parse_standalone(words).map(Command::Get),
        "put" => parse_standalone(words).map(Command::Put),
        "delete" => parse_standalone(words).map(Command::Delete),
        "queue" => parse_standalone(words).map(Command::Queue),
        _ => None,
    }
}

fn parse_standalone<A: Args>(words: &[OsString]) -> Option<A> {
    let command = A::augment_args(clap::Command::new("duramen").args_override_self(true));
    let mut matches = command.try_get_matches_from(words).ok()?;
    A::from_arg_matches_mut(&mut matches).ok()
}

/// Returns the command definition as `--help` shows it: with headings and examples, and with a node's flags listed only
/// under `serve`.
fn with_help<P: Parser>() -> clap::Command {
    let command = P::command().mut_args(|flag| flag.hide(true));
    examples::add_examples(help::group_commands(command))
}

/// Parses arguments as [`Parser::try_parse_from`] does.
fn parse_args<P: Parser>(args: &[OsString]) -> Result<P, clap::Error> {
    let mut command = with_help::<P>();
    let mut matches = command.try_get_matches_from_mut(args)?;
    P::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node: gRPC on 127.0.0.1:8400, HTTP :8080, Kafka :9092.
    Serve(Box<serve::ServeArgs>),
    /// Serve a read-only copy of a topic from another cluster.
    Mirror(Box<mirror::MirrorArgs>),
    /// Cache the responses of an HTTP server.
    Edge(Box<edge::EdgeArgs>),
    /// Append records: the lines of a file or of standard input.
    Produce(produce::ProduceArgs),
    /// Print records.
    Consume(consume::ConsumeArgs),
    /// Print the newest record of a key.
    Get(keys::get::GetArgs),
    /// Write a key's value, optionally with compare-and-set.
    Put(keys::write::PutArgs),
    /// Delete a key.
    Delete(keys::write::DeleteArgs),
    /// Show the state of a topic's partitions.
    Describe(describe::DescribeArgs),
    /// Create, list, describe, alter and delete topics.
    Topic(topic::TopicArgs),
    /// Move replicas, check them for damaged files, and repair them.
    Partition(partition::PartitionArgs),
    /// List, describe, reset and delete consumer groups.
    Group(group::GroupArgs),
    /// List, show, add, check, delete and import schemas.
    Schema(Box<schema::SchemaArgs>),
    /// List, describe and abort Kafka transactions.
    Transaction(transaction::TransactionArgs),
    /// Enqueue, dequeue and acknowledge messages of the work queue.
    Queue(queue::QueueArgs),
    /// Register, list and deregister services for DNS clients.
    Service(service::ServiceArgs),
    /// Inject faults into Kafka requests, to test clients.
    Fault(fault::FaultArgs),
    /// Inject faults into DNS responses, to test clients.
    Dns(dns::DnsArgs),
    /// List and call the plugins of a running node.
    Plugin(plugin::PluginArgs),
    /// Set up a cluster, show its state, or finish an upgrade.
    Cluster(cluster::ClusterArgs),
    /// Show, change and test access control lists (ACLs).
    Acl(acl::AclArgs),
    /// Add, list and delete password-authenticated users.
    User(user::UserArgs),
    /// Limit the traffic of users, client ids and replica copies.
    Quota(quota::QuotaArgs),
    /// Limit the topics that a prefix of names may have.
    Limit(limit::LimitArgs),
    /// Make topics, users, ACLs, quotas and limits match files.
    Apply(apply::ApplyArgs),
    /// Print the cluster's topics, users and more as a file for apply.
    Export(export::ExportArgs),
    /// Create access tokens, and the keys that sign and verify them.
    Token(token::TokenCommandArgs),
    /// Show and verify the audit log of denials and admin actions.
    Audit(audit::AuditArgs),
    /// List, maintain, remove and replace the nodes of a cluster.
    Node(node::NodeArgs),
    /// Create, list, verify and delete backups.
    Backup(Box<backup::BackupArgs>),
    /// Restore a backup: as a new node, a standby, or single topics.
    Restore(Box<restore::RestoreArgs>),
    /// Rebuild a cluster from a surviving node after quorum loss.
    Recover(Box<restore::RecoverArgs>),
    /// Check whether a node is ready; exits with 0 if it is.
    Health(health::HealthArgs),
    /// Print the names and addresses of a cluster's nodes.
    Getservers(getservers::GetserversArgs),
    /// List a node's actors, with state, restarts and messages.
    Ps(ps::PsArgs),
    /// Watch a node's busiest actors, until Ctrl-C.
    Top(top::TopArgs),
    /// Print the messages between a node's actors.
    Tap(tap::TapArgs),
    /// Diagnose why something is stalled, and suggest a fix.
    Explain(explain::ExplainArgs),
    /// Show alerts of all nodes: lost quorum, full disk, stuck group.
    Alerts(alerts::AlertsArgs),
    /// List the connected clients, with their traffic.
    Clients(clients::ClientsArgs),
    /// Restart, quarantine or release an actor.
    Actor(actor::ActorArgs),
    /// Show or change the log levels of a running node.
    Log(log::LogArgs),
    /// List and show crash reports, even if the node is stopped.
    Crash(crash::CrashArgs),
    /// Dump or verify a log's files, even if the node is stopped.
    Segment(segment::SegmentArgs),
    /// Serve tools for AI agents over the Model Context Protocol.
    Mcp(Box<mcp::McpArgs>),
    /// Create, show, check and revoke certificates.
    Tls(tls::TlsArgs),
    /// Show or check settings.
    Config(config::ConfigArgs),
    /// Measure the performance of a node.
    Bench(bench::Args),
    /// Print a shell completion script.
    Completions {
        /// bash, zsh, fish, elvish or powershell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands to a directory.
    Man {
        /// The output directory; it is created if it does not exist.
        #[arg(value_parser = path::path())]
        directory: PathBuf,
    },
    /// Print the version and build information.
    Version(version::VersionArgs),
}

/// Like [`run`], but for a statically linked binary.
pub fn run_static() -> ExitCode {
    resolver::use_builtin_name_services();
    run()
}

/// Parses the arguments of the process, runs the command, and returns the exit code.
pub fn run() -> ExitCode {
    allocator::keep_little();
    let args = as_getservers(std::env::args_os().collect());
    let cli = Cli::of(&args).unwrap_or_else(|error| {
        // Escape the error text, because it quotes arguments that may contain control characters.
        let rendered = error.render().to_string();
        match escape::lines(&rendered) {
            Cow::Owned(plain) if error.use_stderr() => {
                eprintln!("{plain}");
                std::process::exit(error.exit_code())
            }
            _ => error.exit(),
        }
    });
    let is_server = matches!(
        cli.command,
        None | Some(Command::Serve(_) | Command::Mirror(_) | Command::Edge(_))
    );
    match dispatch(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // A server, or a process stopped by a signal, must exit even if nobody reads its standard error. Other
            // commands may block on the write, because their reader may be a pager.
            if is_server || matches!(failure.class, FailureClass::Signal(_)) {
                duramen_ops::output::print_last_error(failure.to_string());
            } else {
                eprintln!("{failure}");
            }
            ExitCode::from(failure.class.code())
        }
    }
}

fn dispatch(cli: Cli) -> Result<(), Failure> {
    match cli.command {
        None => serve::run(cli.serve),
        Some(Command::Serve(args)) => serve::run(*args),
        Some(Command::Mirror(args)) => mirror::run(*args),
        Some(Command::Edge(args)) => edge::run(*args),
        Some(Command::Produce(args)) => produce::run(args),
        Some(Command::Consume(args)) => consume::run(args),
        Some(Command::Get(args)) => keys::get::run(args),
        Some(Command::Put(args)) => keys::write::put(args),
        Some(Command::Delete(args)) => keys::write::delete(args),
        Some(Command::Describe(args)) => describe::run(&args),
        Some(Command::Topic(args)) => topic::run(args),
        Some(Command::Partition(args)) => partition::run(args),
        Some(Command::Group(args)) => group::run(args),
        Some(Command::Schema(args)) => schema::run(*args),
        Some(Command::Transaction(args)) => transaction::run(args),
        Some(Command::Queue(args)) => queue::run(args),
        Some(Command::Service(args)) => service::run(args),
        Some(Command::Fault(args)) => fault::run(args),
        Some(Command::Dns(args)) => dns::run(args),
        Some(Command::Cluster(args)) => cluster::run(args),
        Some(Command::Acl(args)) => acl::run(args),
        Some(Command::User(args)) => user::run(args),
        Some(Command::Quota(args)) => quota::run(args),
        Some(Command::Limit(args)) => limit::run(args),
        Some(Command::Apply(args)) => apply::run(args),
        Some(Command::Export(args)) => export::run(args),
        Some(Command::Token(args)) => token::run(args),
        Some(Command::Audit(args)) => audit::run(args),
        Some(Command::Node(args)) => node::run(args),
        Some(Command::Backup(args)) => backup::run(*args),
        Some(Command::Restore(args)) => restore::run_restore(*args),
        Some(Command::Recover(args)) => restore::run_recover(*args),
        Some(Command::Health(args)) => health::run(&args),
        Some(Command::Getservers(args)) => getservers::run(&args),
        Some(Command::Ps(args)) => ps::run(&args),
        Some(Command::Top(args)) => top::run(&args),
        Some(Command::Tap(args)) => tap::run(&args),
        Some(Command::Explain(args)) => explain::run(args),
        Some(Command::Alerts(args)) => alerts::run(args),
        Some(Command::Clients(args)) => clients::run(args),
        Some(Command::Plugin(args)) => plugin::run(args),
        Some(Command::Actor(args)) => actor::run(args),
        Some(Command::Log(args)) => log::run(args),
        Some(Command::Crash(args)) => crash::run(&args),
        Some(Command::Segment(args)) => segment::run(args),
        Some(Command::Mcp(args)) => mcp::run(*args, manual::PAGES),
        Some(Command::Tls(args)) => tls::run(args),
        Some(Command::Config(args)) => config::run(args),
        Some(Command::Bench(args)) => bench::run(args),
        Some(Command::Completions { shell }) => completions(shell),
        Some(Command::Man { directory }) => {
            man::run(&directory, examples::add_examples(Cli::command()))
        }
        Some(Command::Version(args)) => version::run(&args),
    }
}

/// Emulates proglog's `getservers` tool if the binary was invoked under that name, by rewriting the arguments to those
/// of `duramen getservers`. That tool's flag has a single hyphen, as in `getservers -addr :8400`.
fn as_getservers(args: Vec<OsString>) -> Vec<OsString> {
    let name = args.first().and_then(|path| Path::new(path).file_stem());
    if name.is_none_or(|name| name != "getservers") {
        return args;
    }
    let with_hyphens = |arg: OsString| match arg.to_str().and_then(|arg| arg.strip_prefix("-addr"))
    {
        Some(value) => format!("--addr{value}").into(),
        None => arg,
    };
    let rest = args.into_iter().skip(1).map(with_hyphens);
    ["duramen".into(), "getservers".into()].into_iter().chain(rest).collect()
}

fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "duramen", &mut script);
    stdout::write(&script)
}
