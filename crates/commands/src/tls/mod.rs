//! `duramen tls`: creates, shows, checks and revokes certificates for nodes and clients.

mod copy;
mod inspect;
pub(crate) mod issue;

use crate::support::path::{path, path_or};
use crate::support::shape::OutputFormatArgs;
use crate::{Failure, FailureClass};
use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// The default directory for certificates.
const DIR_DEFAULT: &str = "./duramen-tls";

/// Returns a parser for a directory argument. An empty value, such as from an empty environment variable, means the
/// default.
fn directory() -> impl TypedValueParser<Value = PathBuf> {
    path_or(DIR_DEFAULT)
}

/// Arguments of `duramen tls`.
#[derive(Debug, Args)]
#[command(after_help = "\
A node that requires certificates, and a client with one:
  duramen tls init
  duramen serve --tls-dir ./duramen-tls
  echo hello | duramen produce log --tls-dir ./duramen-tls
  duramen consume log                                         (is rejected)
Anyone with ca-key.pem can create certificates: do not keep it on a node.")]
pub struct TlsArgs {
    #[command(subcommand)]
    command: TlsCommand,
}

#[derive(Debug, Subcommand)]
enum TlsCommand {
    /// Create a CA, and certificates for a node and a first client.
    Init(InitArgs),
    /// Create a client certificate, in a directory to copy to the client.
    Client(ClientArgs),
    /// Create a node certificate, in a directory to use as the node's --tls-dir.
    Node(NodeArgs),
    /// Show certificates, or a certificate revocation list (CRL).
    Show(ShowArgs),
    /// Check that certificates, keys and revocation lists match each other and are currently valid.
    Verify(VerifyArgs),
    /// Revoke certificates: nodes reject them and close their connections.
    Revoke(RevokeArgs),
    /// Copy a node's TLS files to another directory, for the Helm chart.
    #[command(hide = true)]
    Copy(copy::CopyArgs),
}

#[derive(Debug, Args)]
struct IssueArgs {
    /// The directory that holds the CA and receives the new files.
    #[arg(
        long, value_name = "DIR", env = "DURAMEN_TLS_DIR",
        default_value = DIR_DEFAULT, value_parser = directory()
    )]
    dir: PathBuf,
    /// Days until the new certificates expire.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

#[derive(Debug, Args)]
struct InitArgs {
    #[command(flatten)]
    made: IssueArgs,
    /// The node's name, the same as its --node-name [default: the host's name].
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// A host name or IP address of the node, besides localhost, 127.0.0.1 and ::1; can be
    /// repeated.
    #[arg(long, value_name = "HOST")]
    host: Vec<String>,
    /// The first client's name.
    #[arg(long, value_name = "NAME", default_value = "root")]
    client: String,
}

#[derive(Debug, Args)]
struct ClientArgs {
    /// The client's name, which is its principal in ACLs.
    name: String,
    #[command(flatten)]
    made: IssueArgs,
}

#[derive(Debug, Args)]
struct NodeArgs {
    /// The node's name, the same as its --node-name.
    name: String,
    /// A host name or IP address of the node, besides localhost, 127.0.0.1 and ::1; can be
    /// repeated.
    #[arg(long, value_name = "HOST")]
    host: Vec<String>,
    /// Make the certificate valid as a client certificate too. A mirror needs one to connect to its source cluster.
    #[arg(long)]
    client: bool,
    #[command(flatten)]
    made: IssueArgs,
}

#[derive(Debug, Args)]
struct ShowArgs {
    /// A PEM file, or a directory with such files.
    #[arg(
        value_name = "FILE|DIR", env = "DURAMEN_TLS_DIR",
        default_value = DIR_DEFAULT, value_parser = directory()
    )]
    path: PathBuf,
    #[command(flatten)]
    output_format: OutputFormatArgs,
}

#[derive(Debug, Args)]
struct VerifyArgs {
    /// The directory of a node or a client.
    #[arg(env = "DURAMEN_TLS_DIR", default_value = DIR_DEFAULT, value_parser = directory())]
    dir: PathBuf,
}

#[derive(Debug, Args)]
struct RevokeArgs {
    /// The certificates to revoke, as PEM files.
    #[arg(value_name = "FILE", required = true, value_parser = path())]
    files: Vec<PathBuf>,
    /// The CA directory. Its crl.pem is updated, as is the crl.pem in each node directory below it.
    #[arg(
        long, value_name = "DIR", env = "DURAMEN_TLS_DIR",
        default_value = DIR_DEFAULT, value_parser = directory()
    )]
    dir: PathBuf,
}

/// Runs the subcommand.
pub fn run(args: TlsArgs) -> Result<(), Failure> {
    match args.command {
        TlsCommand::Init(args) => issue::init(args),
        TlsCommand::Client(args) => issue::client(args),
        TlsCommand::Node(args) => issue::node(args),
        TlsCommand::Revoke(args) => issue::revoke(&args),
        TlsCommand::Copy(args) => copy::run(&args),
        TlsCommand::Show(args) => inspect::show(&args),
        TlsCommand::Verify(args) => inspect::verify(&args),
    }
}
