//! Renews and revokes certificates, and rotates the CA as `docs/operate/rotate-ca.md` describes.

use super::control_thread_stood_still;
use crate::cluster::{ANSWER_MAX, Cluster};
use crate::connection::{self, Stream};
use crate::kafka::frame_of;
use crate::node::{self, Port};
use crate::plan::up_to;
use crate::rights::{self, Ca, ROTATION_GRACE};
use crate::story;
use duramen::testing::Chance;
use duramen_client::ClientOptions;
use duramen_sim::elapsed;
use futures_util::future::join_all;
use kafka_protocol::messages::ApiVersionsRequest;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time within which the manual promises that nodes apply changed files.
const RELOAD_TIME: Duration = Duration::from_secs(2);
const RENEWAL_GAP_MAX: Duration = Duration::from_millis(500);

/// Renews each node's certificate, and waits until the connections with the old ones are closed.
pub async fn renew_all(cluster: &Cluster, chance: &mut Chance) {
    for node in cluster.nodes() {
        sleep(up_to(chance, RENEWAL_GAP_MAX)).await;
        rights::renew(node);
    }
    sleep(RELOAD_TIME + ROTATION_GRACE).await;
}

pub async fn revoke_client(cluster: &Cluster) {
    let client = rights::options_of("former");
    expect_lockout(cluster, &client, || rights::revoke(&cluster.nodes(), "former")).await;
}

pub async fn rotate_ca(cluster: &Cluster) {
    rights::set_trusted(&cluster.nodes(), &Ca::ALL);
    let client = rights::options_from(Ca::New, "early-adopter", &Ca::ALL);
    connect_to_all(cluster, &client, "every node trusts the new CA").await;

    rights::set_node_issuer(Ca::New);
    cluster.nodes().into_iter().for_each(rights::renew);
    sleep(RELOAD_TIME).await;
    let client = rights::options_from(Ca::New, "early-adopter", &[Ca::New]);
    connect_to_all(cluster, &client, "every node presents its new certificate").await;

    let client = rights::options_from(Ca::Old, "straggler", &Ca::ALL);
    let remove_old_ca = || rights::set_trusted(&cluster.nodes(), &[Ca::Clients, Ca::New]);
    expect_lockout(cluster, &client, remove_old_ca).await;
}

/// Checks that after `invalidate`, no node serves the client on either an open connection or a new one.
async fn expect_lockout(cluster: &Cluster, client: &ClientOptions, invalidate: impl FnOnce()) {
    let connections = connect_to_all(cluster, client, "a valid certificate is accepted").await;
    invalidate();
    story::say("a client's certificate is no longer valid");
    let since = elapsed();
    sleep(RELOAD_TIME).await;
    let checks = connections.into_iter().map(async |(node, mut connection)| {
        let is_served = ping(&mut connection).await.is_ok() || connect(node, client).await.is_ok();
        if is_served && !control_thread_stood_still(cluster, node, since) {
            story::broken("an invalid certificate is rejected", format!("n{node} responds"));
        }
    });
    let _ = timeout(ANSWER_MAX, join_all(checks)).await;
}

/// Waits until each node has served the client, and returns the connections.
async fn connect_to_all(
    cluster: &Cluster,
    client: &ClientOptions,
    what: &str,
) -> Vec<(usize, Box<dyn Stream>)> {
    let mut connections = Vec::new();
    for node in cluster.nodes() {
        let attempt = async || {
            if cluster.nodes().contains(&node) {
                let connection = connect(node, client).await;
                connections.push((node, connection.map_err(|error| format!("n{node}: {error}"))?));
            }
            Ok(())
        };
        cluster.retry(what, attempt).await;
    }
    story::say(what);
    connections
}

async fn connect(node: usize, client: &ClientOptions) -> std::io::Result<Box<dyn Stream>> {
    let mut connection = connection::open(node::address(node, Port::Kafka), client).await?;
    // With TLS 1.3, a client learns of a rejection only when it reads.
    ping(&mut connection).await?;
    Ok(connection)
}

/// Sends a request that needs no permission.
async fn ping(connection: &mut Box<dyn Stream>) -> std::io::Result<()> {
    connection::kafka(connection, &frame_of(0, &ApiVersionsRequest::default())).await.map(drop)
}
