//! `duramen getservers`: lists the servers of a cluster in the output format of proglog, from *Distributed Services
//! with Go*.

use crate::support::stdout;
use crate::{ClusterAddress, Failure, block_on};
use clap::Args;
use duramen_client::wire::pb::log::v1::Server;
use duramen_model::escape::one_line;

/// Arguments of `duramen getservers`.
#[derive(Debug, Args)]
pub struct GetserversArgs {
    #[command(flatten)]
    cluster: ClusterAddress,
}

/// Requests the list of servers and prints it.
pub fn run(args: &GetserversArgs) -> Result<(), Failure> {
    let servers =
        block_on(async { Ok(args.cluster.connect(None).await?.any().await?.servers().await?) })?;
    stdout::write_text(&as_text(&servers))
}

/// Formats one line per server, the way Go prints the Protobuf message.
pub(crate) fn as_text(servers: &[Server]) -> String {
    let line = |server: &Server| {
        let leads = if server.is_leader { " is_leader:true" } else { "" };
        let id = one_line(&server.id);
        let addr = one_line(&server.rpc_addr);
        format!("\t- id:\"{id}\" rpc_addr:\"{addr}\"{leads}\n")
    };
    format!("servers:\n{}", servers.iter().map(line).collect::<String>())
}
