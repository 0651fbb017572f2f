//! `duramen mcp`: serves the Model Context Protocol on standard input and output.
//!
//! Each tool runs a subcommand of this program in a child process and returns its JSON output, so the tool has that
//! subcommand's checks, errors and permissions. Start reading at `session`, which handles JSON-RPC, and `tool`, which
//! runs a call.

mod error;
mod manual;
mod parameters;
mod program;
mod read_tools;
mod records;
mod response;
mod server;
mod session;
mod tool;
mod write_tools;

pub use manual::ManualPages;

use crate::support::{address, secure};
use crate::{DataDirectoryArgs, Failure, block_on};
use clap::Args;
use program::SubcommandLauncher;
use server::McpServer;
use std::io::{ErrorKind, IsTerminal};

/// Arguments of `duramen mcp`.
#[derive(Debug, Args)]
pub struct McpArgs {
    /// Also expose the tools that make changes: produce, create a topic, reset a group, requeue dead letters, restart
    /// an actor, transfer leadership. No tool deletes anything.
    #[arg(long)]
    allow_changes: bool,
    /// gRPC addresses of one or more nodes of the cluster; the others are found automatically
    /// [env: DURAMEN_ADDR] [default: 127.0.0.1:8400].
    #[arg(long, value_name = "HOST:PORT[,HOST:PORT...]", value_delimiter = ',')]
    addr: Vec<String>,
    #[command(flatten)]
    secure: secure::ClientArgs,
    #[command(flatten)]
    crash_reports: DataDirectoryArgs,
}

/// Serves one client until it closes standard input. No node is contacted before a tool is called.
pub fn run(args: McpArgs, manual: ManualPages) -> Result<(), Failure> {
    let program = SubcommandLauncher {
        // Resolve the executable's path at startup, because the lookup stops working once an upgrade replaces the file.
        path: std::env::current_exe()
            .map_err(|error| Failure::io("cannot find the path of this executable", &error))?,
        addresses: address::addresses(&args.addr).join(","),
        credentials: args.secure.for_children()?,
        data_dir: args.crash_reports.data_dir,
    };
    if std::io::stdin().is_terminal() {
        eprintln!(
            "note: waiting for messages of the Model Context Protocol. This command is meant to \
             be started by an MCP client; see `duramen mcp --help`"
        );
    }
    block_on(async {
        match session::serve(McpServer::new(program, args.allow_changes, manual)).await {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => {
                Err(Failure::io("the session with the client failed", &error))
            }
            _ => Ok(()),
        }
    })
}
