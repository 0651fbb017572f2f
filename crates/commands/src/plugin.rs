//! `duramen plugin`: lists and calls the plugins of a running node.

use crate::support::observer::{NodeCommonArgs, await_response, connect, diagnose_client_error};
use crate::support::stdout;
use crate::support::table::{align, dash};
use crate::{Failure, FailureClass, NodeAddress, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{ListPluginsResponse, PluginText};
use duramen_client::{ClientError, Observer};
use tonic::Code;

/// Arguments of `duramen plugin`.
#[derive(Debug, Args)]
pub struct PluginArgs {
    #[command(subcommand)]
    command: PluginCommand,
}

#[derive(Debug, Subcommand)]
enum PluginCommand {
    /// List a node's plugins, and how they have handled produce requests.
    List(NodeCommonArgs),
    /// Call a plugin, and print its response.
    Call {
        /// The plugin.
        name: String,
        /// Arguments for the plugin; after `--` they may begin with a hyphen.
        arguments: Vec<String>,
        #[command(flatten)]
        node: NodeAddress,
    },
    /// Print the documentation of a plugin.
    #[command(alias = "docs")]
    Doc {
        /// The plugin.
        name: String,
        #[command(flatten)]
        node: NodeAddress,
    },
}

/// Sends the request to the node and prints the response.
pub fn run(args: PluginArgs) -> Result<(), Failure> {
    match args.command {
        PluginCommand::List(NodeCommonArgs { output_format, node }) => {
            let all =
                block_on(async { await_response(&node, connect(&node).await?.plugins()).await })?;
            output_format.print(&all, as_text)
        }
        PluginCommand::Call { name, arguments, node } => {
            print(&node, async |to| to.call_plugin(name, arguments).await)
        }
        PluginCommand::Doc { name, node } => print(&node, async |to| to.plugin_docs(name).await),
    }
}

fn print(
    node: &NodeAddress,
    request: impl AsyncFnOnce(&mut Observer) -> Result<PluginText, ClientError>,
) -> Result<(), Failure> {
    let PluginText { text } = block_on(async {
        match request(&mut connect(node).await?).await {
            Ok(response) => Ok(response),
            Err(error)
                if matches!(error.code(), Some(Code::NotFound | Code::FailedPrecondition)) =>
            {
                let failure = Failure { class: FailureClass::Runtime, ..error.into() };
                Err(failure.advice("`duramen plugin list` shows all plugins, `duramen plugin doc NAME` how to use one"))
            }
            Err(error) => Err(diagnose_client_error(node, error).await),
        }
    })?;
    stdout::write_text(&format!("{}\n", text.trim_end_matches('\n')))
}

fn as_text(all: &ListPluginsResponse) -> String {
    if all.plugins.is_empty() {
        return "this node has no plugins: the setting plugins.programs declares them\n".into();
    }
    let head = ["NAME", "STATE", "ADDRESS", "PID", "ACCEPTED", "REJECTED", "UNAVAILABLE"];
    let mut rows = vec![head.map(String::from).to_vec()];
    for plugin in &all.plugins {
        rows.push(vec![
            plugin.name.clone(),
            plugin.state.clone(),
            plugin.address.clone().unwrap_or_else(dash),
            plugin.pid.map_or_else(dash, |pid| pid.to_string()),
            plugin.accepted.to_string(),
            plugin.rejected.to_string(),
            plugin.unavailable.to_string(),
        ]);
    }
    align(&rows)
}
