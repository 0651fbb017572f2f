//! Records that HTTP spreads over partitions: where they go, and what the answer says when only some are stored.

use super::http_server::HttpServer;
use super::memory::MemoryPartition;
use duramen_api::partition::ProduceError;
use duramen_client::partition_of_key;
use serde_json::{Value, json};
use std::time::Duration;

const BY_KEY: &str = "/v1/topics/orders/records?partition=key";

/// A server with the topic `orders`, and a key for each of its partitions.
async fn start() -> (HttpServer, [MemoryPartition; 3], [String; 3]) {
    let server = HttpServer::start().await;
    let partitions = [0, 1, 2].map(|number| {
        let partition = MemoryPartition::new();
        server.topics.put("orders", number, Some(&partition));
        partition
    });
    let keys = [0, 1, 2].map(|number| {
        let mut keys = (0..).map(|key: u32| key.to_string());
        keys.find(|key| partition_of_key(key.as_bytes(), 3) == number).unwrap()
    });
    (server, partitions, keys)
}

/// Records whose values are their places.
fn records(keys: &[&String]) -> String {
    let all = keys.iter().zip(0..).map(|(key, at)| json!({"key": key, "value": format!("{at}")}));
    json!({"records": all.collect::<Vec<_>>()}).to_string()
}

fn of_parts(answer: &Value, field: &str) -> Value {
    answer["partitions"].as_array().unwrap().iter().map(|part| part[field].clone()).collect()
}

#[tokio::test]
async fn keys_choose_the_partition_unless_the_request_names_one() {
    let (server, partitions, [_, one, two]) = start().await;
    let body = records(&[&two, &one, &two]);
    let answer = server.send("POST", BY_KEY, &body).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert_eq!(of_parts(&answer.json(), "partition"), json!([1, 2]));
    assert_eq!(of_parts(&answer.json(), "records"), json!([[1], [0, 2]]));
    assert_eq!(of_parts(&answer.json(), "count"), json!([1, 2]));
    server.send("POST", "/v1/topics/orders/records", &body).await;
    server.send("POST", "/v1/topics/orders/records?partition=0", &body).await;
    assert_eq!(partitions.map(|one| one.values().concat()), ["012", "11", "0202"]);
}

#[tokio::test]
async fn requests_without_keys_use_the_partitions_in_turn() {
    let (server, partitions, [zero, ..]) = start().await;
    for _ in 0..3 {
        server.send("POST", BY_KEY, r#"{"records":[{"value":"a"},{"value":"b"}]}"#).await;
    }
    for _ in 0..3 {
        server.send("POST", &BY_KEY.replace("key", "any"), &records(&[&zero])).await;
    }
    assert_eq!(partitions.map(|one| one.values().concat()), ["ab0"; 3]);
}

#[tokio::test]
async fn the_status_invites_a_retry_only_if_nothing_is_stored() {
    let (server, partitions, [zero, one, _]) = start().await;
    let retry_after = Duration::from_secs(1);
    let busy = ProduceError::Overloaded { message: "busy".into(), retry_after };
    for (second, status, code, outcome) in [
        (None, 500, "partly_stored", "stored"),
        (Some(busy.clone()), 429, "overloaded", "rejected"),
        (Some(ProduceError::Deadline), 504, "deadline", "unknown"),
    ] {
        partitions[0].refuse_next(busy.clone());
        if let Some(error) = second {
            partitions[1].refuse_next(error);
        }
        let answer = server.send("POST", BY_KEY, &records(&[&zero, &one])).await;
        let body = answer.json();
        assert_eq!((answer.status, &body["error"]["code"]), (status, &json!(code)));
        assert_eq!(answer.header("retry-after").is_some(), status == 429);
        assert_eq!(of_parts(&body, "outcome"), json!(["rejected", outcome]));
        assert_eq!(body["partitions"][0]["error"]["retry_after_ms"], 1000);
    }
    assert_eq!(partitions.map(|one| one.values().concat()), ["", "1", ""]);
}
