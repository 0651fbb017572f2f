//! `duramen clients`: lists the clients of all nodes, with their traffic.

mod listing;

use crate::support::members::ClusterMembersClient;
use crate::support::observer::{NodeCommonArgs, await_response};
use crate::{Failure, NodeAddress, block_on};
use clap::Args;
use duramen_client::{Client, ClientOptions};
use listing::{ClientListing, Order};

/// The number of rows in the table, unless `--top` is given.
const ROWS_DEFAULT: usize = 20;

/// Arguments of `duramen clients`.
#[derive(Debug, Args)]
pub struct ClientsArgs {
    /// List only the clients whose user, client id, address, protocol, software or one of whose busiest topics contains
    /// this text, in any letter case.
    #[arg(value_name = "TEXT")]
    filter: Option<String>,
    /// What to sort by, the highest first.
    #[arg(long, value_enum, default_value = "bytes")]
    sort: Order,
    /// List at most this many clients [default: 20 in the table, and all in JSON].
    #[arg(long, value_name = "NUMBER")]
    top: Option<usize>,
    #[command(flatten)]
    common: NodeCommonArgs,
}

/// Collects the clients of all members and prints them.
pub fn run(ClientsArgs { filter, sort, top, common }: ClientsArgs) -> Result<(), Failure> {
    let options = common.node.options()?;
    let gathered = common.node.at_first_usable(async |node| gather(node, &options).await);
    let mut listing = block_on(gathered)?;
    listing.select(&filter.unwrap_or_default(), sort);
    let text = listing.as_text(top.unwrap_or(ROWS_DEFAULT));
    listing.clients.truncate(top.unwrap_or(usize::MAX));
    common.output_format.print(&listing, |_| text)
}

async fn gather(node: &NodeAddress, options: &ClientOptions) -> Result<ClientListing, Failure> {
    let entry = node.client_with(options).await?;
    // This request explains a missing permission once, instead of once for each member.
    await_response(node, entry.observer().clients()).await?;
    let members = await_response(node, ClusterMembersClient::list(entry, options.clone())).await?;
    let replies = members.request_all(async |client: Client| client.observer().clients().await);
    Ok(ClientListing::of(replies.await))
}
