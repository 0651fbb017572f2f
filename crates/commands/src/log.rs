//! `duramen log`: shows or changes the log levels of a running node.

use crate::support::observer::{NodeCommonArgs, await_response, connect};
use crate::{Failure, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::LogLevels;
use duramen_ops::logger::LevelSpec;

/// Arguments of `duramen log`.
#[derive(Debug, Args)]
pub struct LogArgs {
    #[command(subcommand)]
    command: LogLevelCommand,
}

#[derive(Debug, Subcommand)]
enum LogLevelCommand {
    /// Show the log levels.
    Show {
        #[command(flatten)]
        common: NodeCommonArgs,
    },
    /// Change the log levels, until the node stops or reloads its settings (SIGHUP).
    Set {
        /// The default level, followed by overrides for actors and messages, for example
        /// info,partitions/**/log:trace,*/Append:debug.
        spec: LevelSpec,
        #[command(flatten)]
        common: NodeCommonArgs,
    },
}

/// Gets or sets the log levels, and prints them.
pub fn run(args: LogArgs) -> Result<(), Failure> {
    let (spec, NodeCommonArgs { output_format, node }) = match args.command {
        LogLevelCommand::Show { common } => (None, common),
        LogLevelCommand::Set { spec, common } => (Some(spec.to_string()), common),
    };
    if spec.is_some() {
        node.require_single_address()?;
    }
    let levels = block_on(async {
        let mut observer = connect(&node).await?;
        match spec {
            None => await_response(&node, observer.log_levels()).await,
            Some(spec) => await_response(&node, observer.set_log_levels(&spec)).await,
        }
    })?;
    output_format.print(&levels, as_text)
}

fn as_text(levels: &LogLevels) -> String {
    let LogLevels { spec, before, dropped } = levels;
    let was = if before == spec { String::new() } else { format!(" (was {before})") };
    let lost = match dropped {
        0 => String::new(),
        dropped => format!("\n{dropped} lines were dropped: standard error is read too slowly"),
    };
    format!("{spec}{was}{lost}\n")
}
