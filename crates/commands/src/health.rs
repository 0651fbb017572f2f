//! `duramen health`: checks whether a node is ready, for container probes and scripts.

use crate::support::stdout;
use crate::{ClusterAddress, Failure, FailureClass, block_on};
use clap::Args;

/// Arguments of `duramen health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// Succeed if the node responds at all, even if it is not ready. Intended for liveness probes.
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    node: ClusterAddress,
}

/// Checks whether the node is ready and prints the result.
pub fn run(args: &HealthArgs) -> Result<(), Failure> {
    let is_ready = block_on(async { Ok(args.node.first().await?.is_ready().await?) })?;
    if is_ready {
        return stdout::write_text("ready\n");
    }
    if args.live {
        return stdout::write_text("alive, but not ready\n");
    }
    let failure = Failure::new(FailureClass::Temporary, "the node is not ready");
    Err(failure.advice("`duramen explain node` shows what it is waiting for"))
}
