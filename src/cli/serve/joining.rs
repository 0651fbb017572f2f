//! Detects a node that would wait forever to join, because none of the given addresses is a gossip port.

use duramen::node::Node;
use duramen_commands::Failure;
use duramen_commands::support::wrong_port;
use duramen_ops::settings::GossipSettings;
use std::time::Duration;

/// The time for which a node tries to join before it checks whether the `--join` addresses are gossip ports at all. The
/// delay doubles after each check.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(2);

/// Completes with a failure if none of the `--join` addresses is a gossip port, so that the node could never join.
pub async fn no_node_to_join(node: &Node, gossip: GossipSettings) -> Failure {
    let GossipSettings { join, multicast, .. } = gossip;
    let mut pause = FIRST_CHECK_DELAY;
    while !join.is_empty() && multicast.is_none() && node.data_dir().cluster().is_none() {
        tokio::time::sleep(pause).await;
        pause *= 2;
        if node.data_dir().cluster().is_none()
            && let Some(failure) = wrong_port::no_gossip(&join).await
        {
            return failure;
        }
    }
    std::future::pending().await
}
