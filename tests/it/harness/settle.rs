//! Waits for what tests assume of nodes in other processes, and what a node lacks for a moment after it is ready.

use duramen::testing::until_ok;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, ClientOptions};
use duramen_metadata::cluster::PROTOCOL;
use duramen_ops::settings::SettingSources;
use std::path::Path;
use std::process::Command;
use tonic::Code;

/// Why a node is not settled.
#[derive(Debug)]
enum Pending {
    State(String),
    Call(ClientError),
}

/// Waits until the nodes at these gRPC addresses, which are a whole cluster, are settled: all are members, the
/// catalogue has their version, every partition has its replicas and a leader, and queue shards, group coordinators
/// and the directory of services answer. Nothing is expected of a node that demands credentials.
pub fn until_settled(addresses: &[&str]) {
    let wait = || {
        // The connections are closed with this runtime, before the test counts the node's connections.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for address in addresses {
            until_ok(&format!("the node at {address} is settled"), || {
                match runtime.block_on(check(address, addresses.len())) {
                    Ok(()) => Ok(()),
                    Err(Pending::Call(error)) if is_denial(&error) => Ok(()),
                    Err(Pending::Call(error)) => Err(error.to_string()),
                    Err(Pending::State(state)) => Err(state),
                }
            });
        }
    };
    // The caller's thread may run a runtime already.
    std::thread::scope(|scope| scope.spawn(wait).join().unwrap());
}

/// Whether a node with this command line settles without other nodes, and shows that to any client. A node with TLS
/// or access control is not asked: it would log and audit the attempt, and tests check those entries.
pub fn settles_alone(command: &Command) -> bool {
    const PREVENTING: [&str; 5] = ["join", "discover", "tls", "acl", "access"];
    let arguments: Vec<_> = command.get_args().filter_map(|argument| argument.to_str()).collect();
    let flags =
        arguments.iter().filter_map(|argument| argument.strip_prefix("--")?.split('=').next());
    let variables = command.get_envs().filter_map(|(name, _)| name.to_str());
    let mut words = flags.chain(variables).flat_map(|name| name.split(['-', '_']));
    if words.any(|word| word == "token" || PREVENTING.contains(&word.to_lowercase().as_str())) {
        return false;
    }
    let Some(pair) = arguments.windows(2).find(|pair| pair[0] == "--config") else { return true };
    let loaded = SettingSources::gather(Vec::new(), Some(Path::new(pair[1])))
        .and_then(|all| all.merge_and_validate());
    let settings = loaded.expect("the node has started with this file").settings;
    !settings.gossip.joins() && !settings.tls.is_on() && !settings.access.enabled
}

fn is_denial(error: &ClientError) -> bool {
    matches!(error.code(), Some(Code::Unauthenticated | Code::PermissionDenied))
}

async fn check(address: &str, nodes: usize) -> Result<(), Pending> {
    let client = Client::connect(address, ClientOptions::default()).await?;
    let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await?;
    let active = || status.nodes.iter().filter(|node| node.state == "active");
    let voters = active().filter(|node| node.controller_voter).count();
    let is_formed = active().count() == nodes && (nodes == 1 || voters >= nodes.min(3));
    let is_upgraded = status.protocol_available == PROTOCOL
        && active().all(|node| node.version == env!("CARGO_PKG_VERSION"));
    if !(status.healthy && is_formed && is_upgraded) {
        return Err(Pending::State(format!("{status:?}")));
    }
    for topic in &status.topics {
        let service = topic.settings.as_ref().and_then(|settings| settings.values.get("internal"));
        match service.map(String::as_str) {
            Some("queue") => check_shards(&client, &topic.name).await?,
            Some("groups") => drop(client.groups().list().await?),
            Some("transactions") => {
                let request = pb::ListTransactionsRequest::default();
                client.transactions().list_transactions(request).await?;
            }
            Some("directory") => {
                client.admin().list_services(pb::ListServicesRequest::default()).await?;
            }
            _ => {}
        }
    }
    Ok(())
}

async fn check_shards(client: &Client, namespace: &str) -> Result<(), Pending> {
    let request = pb::DescribeQueuesRequest { namespace: namespace.into() };
    let described = client.queue().describe_queues(request).await?;
    match described.shards.iter().find(|shard| !shard.error.is_empty()) {
        Some(shard) => Err(Pending::State(format!("{namespace}: {shard:?}"))),
        None => Ok(()),
    }
}

impl From<ClientError> for Pending {
    fn from(error: ClientError) -> Self {
        Self::Call(error)
    }
}
