//! Regression scripts for tokens at a node that restarts and hears no peer.

use super::{Regression, TOPIC, batch, isolate, restart};
use crate::clocks::DAY_MS;
use crate::cluster::{Cluster, connect, status};
use crate::rights::{self, client_options};
use crate::story;
use duramen_client::wire::pb::duramen::v1::{ClusterStatusRequest, RemoveNodeRequest};
use duramen_client::{Admin, Bearer, Client, ClientError, ClientOptions, Target};
use duramen_metadata::access::{
    RequiredTokenClaims, SigningKeys, TokenSigningAlgorithm, new_token,
};
use duramen_model::{Clock, SystemClock, Timestamp};
use duramen_ops::settings::Settings;
use duramen_sim::{Machine, PowerCutDataLoss};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Code;

/// The node with the wrong date.
const WRONG: usize = 3;
const PRODUCER: &str = "producer";
const VALIDITY: Duration = Duration::from_secs(3600);

pub static ALL: &[Regression] = &[
    Regression {
        name: "token-at-a-node-that-starts-with-a-wrong-date",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(valid_token_at_a_clock_that_is_ahead(cluster)),
    },
    Regression {
        name: "expired-token-at-a-clock-that-is-behind",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(expired_token_at_a_clock_that_is_behind(cluster)),
    },
    Regression {
        name: "expired-token-after-a-crash-during-growth",
        nodes: 0,
        seeds: 1..=2,
        script: |cluster, seed| Box::pin(expired_token_after_a_crash_during_growth(cluster, seed)),
    },
    Regression {
        name: "token-after-a-failed-join",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(token_after_a_failed_join(cluster)),
    },
];

/// Until a restarted node has heard the time from its peers, it must not tell a client that a valid token has expired.
async fn valid_token_at_a_clock_that_is_ahead(cluster: &Cluster) {
    let key = start_nodes(cluster, 3, |_| {}).await;
    let error_at_age = async |days: i64| {
        let mut admin = connect_with_token(WRONG, &key, rights::ADMIN, days).await?.admin();
        let status = admin.cluster_status(ClusterStatusRequest {}).await;
        Ok(code_of(status.err()))
    };
    restart_cut_off(cluster, WRONG, 2 * DAY_MS);
    for _ in 0..10 {
        let code = cluster.retry("the node responds", async || error_at_age(0).await).await;
        if code != Some(Code::Unavailable) {
            story::broken("a valid token gets a retriable error", format!("it got {code:?}"));
        }
        sleep(Duration::from_secs(1)).await;
    }
    isolate(cluster, WRONG, false);
    expect_right_results(cluster, error_at_age).await;
}

/// Policy files need no peer, so only the check of the clock keeps such a node from accepting an expired token.
async fn expired_token_at_a_clock_that_is_behind(cluster: &Cluster) {
    let key =
        start_nodes(cluster, 3, |settings| rights::use_policy_files(PRODUCER, settings)).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    restart_a_day_behind(cluster, WRONG, &key).await;
}

/// The saved catalogue of a node that crashed just after another got a vote still shows it as the only voter. Even
/// seeds also cut the power.
async fn expired_token_after_a_crash_during_growth(cluster: &Cluster, seed: u32) {
    let configure = |settings: &mut Settings| rights::use_policy_files(PRODUCER, settings);
    let key = start_nodes(cluster, 1, configure).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    cluster.add(configure);
    cluster.add(configure);
    while status(1).await.unwrap().nodes.iter().filter(|node| node.controller_voter).count() < 2 {
        sleep(Duration::from_millis(1)).await;
    }
    if seed.is_multiple_of(2) {
        Machine::new(1).cut_power(PowerCutDataLoss::Lost);
    }
    restart_a_day_behind(cluster, 1, &key).await;
}

/// Checks that the node accepts no token while it is cut off, and only valid ones afterwards.
async fn restart_a_day_behind(cluster: &Cluster, node: usize, key: &SigningKeys) {
    restart_cut_off(cluster, node, -DAY_MS);
    // A node that is cut off cannot append in any case, so the reason tells whether it has accepted the token.
    let is_for_the_clock = async || match produce(node, key, 1).await? {
        Some(error) if error.to_string().contains("has not heard the time") => Ok(()),
        other => Err(format!("an expired token got {other:?}")),
    };
    cluster.retry("the node does not trust its clock", is_for_the_clock).await;
    isolate(cluster, node, false);
    let error_at_age = async |days| Ok(code_of(produce(node, key, days).await?));
    expect_right_results(cluster, error_at_age).await;
}

/// A node that has a quorum by itself must not wait to hear the time from one that died before it had a vote.
async fn token_after_a_failed_join(cluster: &Cluster) {
    let configure = |settings: &mut Settings| rights::use_policy_files(PRODUCER, settings);
    let key = start_nodes(cluster, 1, configure).await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let joining = cluster.add(configure);
    while status(1).await.unwrap().nodes.len() < 2 {
        sleep(Duration::from_millis(1)).await;
    }
    cluster.retire(joining);
    restart(cluster, 1);
    let error_at_age = async |days| Ok(code_of(produce(1, &key, days).await?));
    expect_right_results(cluster, error_at_age).await;
    let request = RemoveNodeRequest { node: format!("n{joining}"), force: false };
    let remove = async |mut admin: Admin| admin.remove_node(request.clone()).await.map(drop);
    cluster.administer("the dead node is removed", remove).await;
}

/// Starts nodes that accept tokens, and returns the key that signs them.
async fn start_nodes(
    cluster: &Cluster,
    count: usize,
    configure: impl Fn(&mut Settings),
) -> SigningKeys {
    rights::secure();
    let key = SigningKeys::generate(TokenSigningAlgorithm::Hs256, "simulated").unwrap();
    rights::set_token_keys(&key.for_nodes());
    for _ in 0..count {
        cluster.add(&configure);
    }
    cluster.until_whole().await;
    key
}

fn restart_cut_off(cluster: &Cluster, node: usize, clock_offset_ms: i64) {
    isolate(cluster, node, true);
    Machine::new(node).set_clock_offset(clock_offset_ms);
    restart(cluster, node);
}

async fn connect_with_token(
    node: usize,
    key: &SigningKeys,
    subject: &str,
    age_days: i64,
) -> Result<Client, String> {
    let issued_at = Timestamp(SystemClock::new().wall().0 - age_days * DAY_MS);
    let token = new_token(key, subject, &RequiredTokenClaims::default(), issued_at, VALIDITY);
    let token = Bearer::new(&token.unwrap()).unwrap();
    connect(node, ClientOptions { token, ..client_options() }).await
}

/// Produces once with a token that is `days` old, and returns the node's error, if any.
async fn produce(node: usize, key: &SigningKeys, days: i64) -> Result<Option<ClientError>, String> {
    let mut client = connect_with_token(node, key, PRODUCER, days).await?;
    Ok(client.produce_once(&Target::topic(TOPIC), batch(10)).await.err())
}

fn code_of(error: Option<ClientError>) -> Option<Code> {
    error.map(|error| error.code().unwrap_or(Code::Unknown))
}

/// Waits until the node accepts a new token, and gives a final error for one that is a day old.
async fn expect_right_results(
    cluster: &Cluster,
    error_at_age: impl AsyncFn(i64) -> Result<Option<Code>, String>,
) {
    for (days, expected) in [(0, None), (1, Some(Code::Unauthenticated))] {
        let is_judged = async || match error_at_age(days).await? {
            code if code == expected => Ok(()),
            code => Err(format!("a token of {days} days got {code:?}")),
        };
        cluster.retry("the node judges tokens by the cluster's time", is_judged).await;
    }
}
