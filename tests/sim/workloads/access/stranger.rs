//! A client without any ACL calls random methods, including those that have no probe. None may succeed.

use super::credentials::Credential;
use super::session::Session;
use super::{NEEDS_PERMISSION, TOPIC, raw};
use crate::cluster::{ANSWER_MAX, Cluster};
use crate::plan::pick;
use crate::story;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use prost::Message;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CALLS_PER_ROUND: usize = 8;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const HTTP_REQUESTS: [(&str, &str); 3] =
    [("POST /", r#"{"record":{"value":"MA=="}}"#), ("GET /metrics", ""), ("GET /observe/tree", "")];

pub async fn run(cluster: &Cluster, mut chance: Chance) {
    let session = Session::new(Credential::certificate("stranger"));
    let methods = raw::methods();
    let mut paths: Vec<&str> = methods.iter().map(String::as_str).collect();
    // A produce stream reports denials inside its responses.
    paths.retain(|path| !raw::OPEN_TO_THE_KNOWN.contains(path) && !path.ends_with("/Produce"));
    loop {
        sleep(ROUND_INTERVAL).await;
        cluster.pause(&mut chance).await;
        let node = cluster.any_node();
        if let Ok(Some(call)) =
            timeout(ANSWER_MAX, first_success(&session, node, &paths, &mut chance)).await
        {
            story::broken(NEEDS_PERMISSION, format!("n{node} serves {call} to a stranger"));
        }
    }
}

async fn first_success<'a>(
    session: &Session,
    node: usize,
    paths: &[&'a str],
    chance: &mut Chance,
) -> Option<&'a str> {
    for _ in 0..CALLS_PER_ROUND {
        let path = pick(chance, paths);
        if let Ok(Some(_)) = session.call(node, path, message(path).into()).await {
            return Some(path);
        }
    }
    let (line, body) = pick(chance, &HTTP_REQUESTS);
    (session.send_http(node, line, body).await? == 200).then_some(line)
}

/// Returns a request for something that exists, so that only access control rejects it.
fn message(path: &str) -> Vec<u8> {
    let topic = String::from(TOPIC);
    if path == "/duramen.v1.Groups/CommitPositions" {
        let positions = vec![pb::PartitionPosition { topic, partition: 0, offset: Some(0) }];
        pb::CommitPositionsRequest { group: "stranger".into(), positions, ..Default::default() }
            .encode_to_vec()
    } else if path.starts_with("/duramen.v1.Log/") || path.ends_with("Topic") {
        // The topic is the first field of all these messages.
        pb::FetchRequest { topic, ..Default::default() }.encode_to_vec()
    } else {
        Vec::new()
    }
}
