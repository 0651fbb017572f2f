//! `duramen health`: checks whether a node is ready, for container probes and scripts.

use crate::support::stdout;
use crate::{ClusterAddress, Failure, FailureClass, block_on};
use clap::Args;
use clap::builder::FalseyValueParser;
use duramen_client::wire::CAUGHT_UP_SERVICE;

/// Arguments of `duramen health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// Succeed if the node responds at all, even if it is not ready. Intended for liveness probes.
    #[arg(long)]
    live: bool,
    /// Also require that the node's replicas have caught up since it started. Intended for rolling restarts.
    #[arg(long, env = "DURAMEN_HEALTH_CAUGHT_UP", value_parser = FalseyValueParser::new())]
    caught_up: bool,
    #[command(flatten)]
    node: ClusterAddress,
}

/// Checks whether the node is ready and prints the result.
pub fn run(args: &HealthArgs) -> Result<(), Failure> {
    let service = if args.caught_up && !args.live { CAUGHT_UP_SERVICE } else { "" };
    let node = args.node.clone().allowing_node_certificate();
    let is_ready = block_on(async { Ok(node.first().await?.is_serving(service).await?) })?;
    if is_ready {
        return stdout::write_text("ready\n");
    }
    if args.live {
        return stdout::write_text("alive, but not ready\n");
    }
    if args.caught_up {
        let failure =
            Failure::new(FailureClass::Temporary, "the node is not ready, or has not caught up");
        return Err(
            failure.advice("`duramen cluster health` shows which nodes and replicas are missing")
        );
    }
    let failure = Failure::new(FailureClass::Temporary, "the node is not ready");
    Err(failure.advice("`duramen explain node` shows what it is waiting for"))
}
