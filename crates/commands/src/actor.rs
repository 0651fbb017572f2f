//! `duramen actor`: restarts, quarantines or releases an actor of a running node, and prints what happens next.

use crate::support::observer::{NodeCommonArgs, await_response, connect};
use crate::support::table::align;
use crate::{Failure, block_on};
use clap::{Args, Subcommand};
use duramen_client::wire::pb::duramen::v1::{Action, CommandResponse};
use duramen_model::escape::one_line;

/// Arguments of `duramen actor`.
#[derive(Debug, Args)]
pub struct ActorArgs {
    #[command(subcommand)]
    action: ActorCommand,
}

#[derive(Debug, Subcommand)]
enum ActorCommand {
    /// Restart an actor, and the actors that depend on it.
    Restart(ActorTargetArgs),
    /// Take an actor and its fault domain out of service, until you release it.
    Quarantine(ActorTargetArgs),
    /// Bring an actor and its fault domain back into service.
    Release(ActorTargetArgs),
}

#[derive(Debug, Args)]
struct ActorTargetArgs {
    /// The actor's path, or an unambiguous suffix of it; `duramen ps` lists all paths.
    path: String,
    /// The reason to record in the node's log and show in `duramen explain`.
    #[arg(long, value_name = "TEXT", default_value = "an operator asked for it")]
    reason: String,
    #[command(flatten)]
    common: NodeCommonArgs,
}

/// Sends the command to the node and prints the response.
pub fn run(args: ActorArgs) -> Result<(), Failure> {
    let (action, on) = match args.action {
        ActorCommand::Restart(on) => (Action::Restart, on),
        ActorCommand::Quarantine(on) => (Action::Quarantine, on),
        ActorCommand::Release(on) => (Action::Release, on),
    };
    let ActorTargetArgs { path, reason, common: NodeCommonArgs { output_format, node } } = on;
    node.require_single_address()?;
    let response = block_on(async {
        let mut observer = connect(&node).await?;
        await_response(&node, observer.act(action, &path, &reason)).await
    })?;
    output_format.print(&response, as_text)
}

fn as_text(response: &CommandResponse) -> String {
    let CommandResponse { path, affected, next } = response;
    let rows: Vec<_> =
        affected.iter().map(|place| vec![place.path.clone(), place.state.clone()]).collect();
    format!("{path}: {}\n\n{}", one_line(next), align(&rows))
}
