//! Hints for users of `get`, `put` and `delete` on a topic whose keys are encoded with a schema. These commands compare
//! keys as raw bytes, so a key typed as plain text matches no record in such a topic.

use duramen_client::ClusterClient;
use duramen_client::wire::pb::duramen::v1 as pb;
use std::time::Duration;

/// The timeout of the registry lookup. The hint is optional, so a registry without a leader must not delay the command
/// for long.
const REGISTRY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether the cluster's registry has a key schema for the topic. False on any error, including a timeout.
pub async fn has_key_schema(cluster: &ClusterClient, topic: &str) -> bool {
    // A request for this topic has already succeeded, so its name is valid and needs no escaping in the URL.
    let target = format!("/subjects/{topic}-key/versions");
    let request = pb::SchemaRequest { method: "GET".into(), target, ..Default::default() };
    let lookup = async { cluster.any().await?.schemas(request).await };
    let response = tokio::time::timeout(REGISTRY_WAIT_MAX, lookup).await;
    matches!(response, Ok(Ok(response)) if response.status == 200)
}

/// Returns a hint that a plain-text key may not match, because the topic's keys are probably encoded with a schema.
pub fn cause(topic: &str) -> String {
    format!(
        "the subject {topic}-key exists, so the topic's keys are probably encoded with a schema, \
         and this command compares keys as plain bytes"
    )
}

/// Returns advice on how to find a record by its decoded key.
pub fn how_to_read(topic: &str) -> String {
    format!("find an encoded key with `duramen consume {topic} --decode --where-key KEY`")
}

/// Returns advice on how to write or delete a record whose key is encoded with a schema.
pub fn how_to_write(topic: &str) -> String {
    format!("write an encoded key with `duramen produce {topic} --encode-key`")
}
