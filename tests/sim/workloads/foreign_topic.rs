//! For the workload `restores`: a backup of another cluster, with a topic whose record has a schema.

use super::schemas::send;
use crate::cluster::{Cluster, connect, rpc_address, unless_it_exists};
use crate::rights::client_options;
use crate::story;
use duramen::log::batch::BatchBuilder;
use duramen_backup::{self as backup, ClusterBackupOptions, Manifest, ProgressReporter};
use duramen_client::Target;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::Machine;
use duramen_store::Store;
use serde_json::json;

pub const TOPIC: &str = "foreign";
/// No other workload uses this machine.
const MACHINE: usize = 15;
/// Above all ids that the workload `schemas` gets before the restore.
const SCHEMA_ID: u32 = 500_001;
const SCHEMA: &str = r#"{"type":"fixed","name":"Foreign","size":1}"#;

/// Runs a cluster of one node until it has written its backup.
pub async fn back_up(cluster: &Cluster) -> (Store, Manifest) {
    cluster.start_alone(MACHINE);
    let requests = [
        (format!("PUT /mode?reserveIds={}", SCHEMA_ID - 1), json!({"mode": "READWRITE"})),
        (format!("POST /subjects/{TOPIC}-value/versions"), json!({"schema": SCHEMA})),
    ];
    for (request, body) in requests {
        let attempt = async || send(MACHINE, &request, &body.to_string()).await;
        let response = cluster.retry("the other cluster registers a schema", attempt).await;
        assert!(response["error_code"].is_null(), "{request}: {response}");
    }
    cluster.retry("the other cluster stores a record", async || append().await).await;
    let store = Store::in_memory().0;
    let source = ClusterBackupOptions {
        addresses: vec![rpc_address(MACHINE)],
        options: client_options(),
        is_full: false,
        run: Default::default(),
    };
    let attempt = async || {
        let meter = ProgressReporter::default();
        Box::pin(backup::create(&store, &source, &meter)).await.map_err(|error| error.to_string())
    };
    let manifest = cluster.retry("the other cluster is backed up", attempt).await;
    Machine::new(MACHINE).wipe();
    (store, manifest)
}

async fn append() -> Result<(), String> {
    let mut client = connect(MACHINE, client_options()).await?;
    let request = pb::CreateTopicRequest {
        name: TOPIC.into(),
        partitions: 1,
        replication_factor: 3,
        settings: None,
    };
    unless_it_exists(client.admin().create_topic(request).await).map_err(|it| it.to_string())?;
    let value = [&[0][..], &SCHEMA_ID.to_be_bytes(), b"x"].concat();
    let mut builder = BatchBuilder::new();
    builder.push(&Record::of_value(value, SystemClock::new().wall())).unwrap();
    let batch = builder.finish().unwrap().into_bytes();
    let stored = client.produce_once(&Target::topic(TOPIC), batch).await;
    stored.map(drop).map_err(|error| error.to_string())
}

/// Once a client sees the topic, its subject must have the record's schema.
pub async fn check_schema(cluster: &Cluster) {
    let request = format!("GET /subjects/{TOPIC}-value/versions/latest");
    let attempt = async || send(cluster.next_node(), &request, "").await;
    let found = cluster.retry("the restored schema is read", attempt).await;
    if found["id"] != SCHEMA_ID || found["schema"] != SCHEMA {
        story::broken("a restored topic has its schemas", found);
    }
}
