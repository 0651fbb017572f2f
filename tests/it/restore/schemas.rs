//! Topics with schemas that are restored into a running cluster.

use super::{ask, ends, typed};
use crate::access::{Issuer, change};
use crate::harness::binary::http;
use crate::schemas::{ORDERS, fill, printed};
use crate::tls::{Pki, options};
use duramen::testing::{Cluster, TestNode, block_on, until, until_ok};
use duramen_client::Client;
use duramen_client::wire::pb::duramen::v1::change_access_request::Change;
use serde_json::{Value, json};
use std::rc::Rc;
use tempfile::TempDir;

const PARCEL: &str = "{\"grams\":750}\n";

fn record(name: &str, field: &str) -> String {
    json!({"type": "record", "name": name, "fields": [{"name": field, "type": "long"}]}).to_string()
}

fn request(node: &TestNode, line: &str, body: &str) -> Value {
    let (method, target) = line.split_once(' ').unwrap();
    serde_json::from_str(&http(&node.http_addr().to_string(), method, target, body).1).unwrap()
}

fn add(node: &TestNode, subject: &str, schema: &str) -> Value {
    let added = printed(node, &format!("schema add {subject} - --type avro"), schema);
    serde_json::from_str::<Value>(&added).unwrap()["id"].take()
}

fn skip_ids_up_to(node: &TestNode, id: u32) {
    let target = format!("PUT /mode?reserveIds={id}");
    until("the ids are reserved", || {
        request(node, &target, r#"{"mode":"READWRITE"}"#)["mode"] == "READWRITE"
    });
}

/// Creates the topic `parcels` with one record, whose schema is in this subject.
fn write_parcel(node: &TestNode, subject: &str) {
    ask(node, "topic create parcels");
    add(node, subject, &record("Parcel", "grams"));
    printed(node, &format!("produce parcels --encode --subject {subject}"), PARCEL);
}

struct Backup(TempDir);

impl Backup {
    fn of(node: &TestNode) -> Self {
        let directory = tempfile::tempdir().unwrap();
        ask(node, &format!("backup create {}", directory.path().display()));
        Self(directory)
    }

    #[track_caller]
    fn restore(&self, node: &TestNode, flags: &str, code: i32, words: &str) {
        let url = self.0.path().display();
        ends(
            &format!("restore {url} --into-cluster {flags} --addr {}", node.rpc_addr()),
            code,
            words,
        );
    }
}

#[test]
fn topics_bring_their_schemas_one_after_the_other_and_later_ids_are_higher() {
    let old = TestNode::start();
    write_parcel(&old, "shop.Parcel");
    fill(&old);
    ask(&old, "schema level orders-value --set FULL");
    assert_eq!(add(&old, "unrelated", r#""float""#), 5);
    let backup = Backup::of(&old);

    let new = TestNode::start();
    backup.restore(&new, "--topic orders --as sales", 0, "schemas added to the registry: 3");
    assert_eq!(ask(&new, "consume sales --decode"), ORDERS);
    assert_eq!(request(&new, "GET /subjects", ""), json!(["money", "sales-key", "sales-value"]));
    assert_eq!(request(&new, "GET /config/sales-value", "")["compatibilityLevel"], "FULL");
    printed(&new, "produce sales --encode", "{\"id\":3,\"price\":1}\n");
    assert_eq!(add(&new, "own", r#""double""#), 6);
    // Its id is now below the counter, and its subject is not named after the topic.
    backup.restore(&new, "--topic parcels", 0, "schemas added to the registry: 1");
    assert_eq!(ask(&new, "consume parcels --decode"), PARCEL);
}

#[test]
fn an_id_that_means_or_meant_another_schema_stops_the_restore_before_any_change() {
    let old = TestNode::start();
    write_parcel(&old, "shop.Parcel");
    add(&old, "parcels-key", r#""string""#);
    ask(&old, "topic create plain");
    ask(&old, "produce plain text");
    // A long whose first five bytes look like the schema id 1.
    printed(&old, "produce plain", "\0\0\0\0\x01abc\n");
    let backup = Backup::of(&old);

    let new = TestNode::start();
    add(&new, "staff-value", &record("Employee", "salary"));
    let before = request(&new, "GET /schemas?deleted=true", "");
    backup.restore(&new, "--all-topics", 65, "schema id 1, but it is another schema here");
    assert_eq!(request(&new, "GET /schemas?deleted=true", ""), before);
    assert!(!typed(&format!("cluster health --addr {}", new.rpc_addr())).1.contains("restored"));
    backup.restore(&new, "--topic plain", 0, "plain is restored");

    ask(&new, "schema delete staff-value --permanent --yes");
    backup.restore(&new, "--topic parcels", 65, "deleted permanently");
    backup.restore(&new, "--topic parcels", 65, "--no-schemas");
    backup.restore(&new, "--topic parcels --no-schemas", 0, "records 1");
    assert_eq!(request(&new, "GET /subjects?deleted=true", ""), json!([]));
}

#[test]
fn existing_subjects_keep_their_latest_versions_and_references_keep_their_meaning() {
    let old = TestNode::start();
    skip_ids_up_to(&old, 100);
    fill(&old);
    let backup = Backup::of(&old);

    let new = TestNode::start();
    add(&new, "money", r#"{"type":"fixed","name":"Money","size":4}"#);
    add(&new, "orders-value", &record("Order", "number"));
    let latest = || {
        ["money", "orders-value"]
            .map(|subject| request(&new, &format!("GET /subjects/{subject}/versions/latest"), ""))
    };
    let before = latest();
    request(&new, "PUT /mode/money", r#"{"mode":"READONLY"}"#);
    backup.restore(&new, "--topic orders", 65, "read-only");
    request(&new, "DELETE /mode/money", "");
    backup.restore(&new, "--topic orders", 0, "schemas added to the registry: 3");
    assert_eq!(latest(), before);
    assert_eq!(ask(&new, "consume orders --decode"), ORDERS);
    backup.restore(&new, "--topic orders --as again", 0, "is restored as again");
    assert_eq!(ask(&new, "consume again --decode"), ORDERS);
}

#[test]
fn an_equal_text_whose_reference_differs_is_another_schema() {
    let [old, new] = ["grams", "cents"].map(|field| {
        let node = TestNode::start();
        add(&node, "amount", &record("Amount", field));
        printed(&node, "schema add parcels-value - --reference Amount=amount", r#"["Amount"]"#);
        node
    });
    ask(&old, "topic create parcels");
    printed(&old, "produce parcels --encode", PARCEL);
    Backup::of(&old).restore(&new, "--topic parcels", 65, "schema id 2");
}

#[test]
fn a_subject_that_needs_several_requests_arrives_whole() {
    let old = TestNode::start();
    ask(&old, "topic create large");
    for size in 1..=4 {
        let schema =
            json!({"type": "fixed", "name": "F", "size": 1, "doc": "x".repeat(size * 100_000)});
        add(&old, "large-value", &schema.to_string());
    }
    let new = TestNode::start();
    Backup::of(&old).restore(&new, "--topic large", 0, "schemas added to the registry: 4");
    assert_eq!(request(&new, "GET /subjects/large-value/versions", ""), json!([1, 2, 3, 4]));
}

#[test]
fn the_backups_own_cluster_gets_back_only_schemas_that_records_lack() {
    let node = TestNode::start();
    write_parcel(&node, "parcels-value");
    let backup = Backup::of(&node);
    backup.restore(&node, "--topic parcels --as copy", 0, "is restored as copy");
    assert_eq!(request(&node, "GET /subjects", ""), json!(["copy-value", "parcels-value"]));
    ask(&node, "topic delete parcels --yes");
    ask(&node, "schema delete copy-value --permanent --yes");
    ask(&node, "schema delete parcels-value --permanent --yes");
    backup.restore(&node, "--topic parcels", 0, "schemas added to the registry: 1");
    assert_eq!(ask(&node, "consume parcels --decode"), PARCEL);
}

#[test]
fn with_tls_and_access_control_an_admin_restores_schemas_at_any_node_and_readers_see_them() {
    let old = TestNode::start();
    fill(&old);
    let backup = Backup::of(&old);

    let pki = Rc::new(Pki::new());
    let issuer = Issuer::new();
    let trusted = issuer.trusted();
    let of_nodes = Rc::clone(&pki);
    let cluster = Cluster::start_with(3, move |settings| {
        trusted(settings);
        settings.tls.dir = Some(of_nodes.node(settings.node.name.as_ref().unwrap()));
        settings.access.enabled = true;
    });
    let [root, operator, reader] = ["root", "operator", "reader"].map(|name| pki.client(name));
    let address = |node: usize| cluster.node(node).rpc_addr().to_string();
    let client = block_on(Client::connect(&address(1), options(&root))).unwrap();
    let policy = "p, root, *, *\np, operator, *, admin\np, reader, copy*, consume\n";
    change(&mut client.admin(), Change::Load(policy.into()));

    for node in 1..=3 {
        let url = backup.0.path().display();
        let at = format!("--addr {} --tls-dir", address(node));
        let succeeds = |line: String| {
            let (code, text) = typed(&line);
            if code == 0 { Ok(text) } else { Err(text) }
        };
        for other in 1..=3 {
            until_ok("the node has the policy", || {
                let flags = format!("--addr {} --tls-dir {}", address(other), reader.display());
                succeeds(format!("schema list {flags}"))
            });
        }
        let restore = format!("restore {url} --into-cluster --topic orders --as copy{node} {at}");
        ends(&format!("{restore} {}", operator.display()), 0, "is restored");
        let decoded = until_ok("the node shows the topic", || {
            succeeds(format!("consume copy{node} --decode {at} {}", reader.display()))
        });
        assert_eq!(decoded, ORDERS);
        let subject = format!("schema show copy{node}-value {at} {}", reader.display());
        ends(&subject, 0, "Order");
    }
    let client = block_on(Client::connect(&address(2), options(&reader))).unwrap();
    let request = duramen_client::wire::pb::duramen::v1::SchemaRequest {
        method: "POST".into(),
        target: duramen_api::schemas::RESTORE_PATH.into(),
        body: "{}".into(),
    };
    let denied = block_on(client.schemas(request)).unwrap_err();
    assert_eq!(denied.code(), Some(tonic::Code::PermissionDenied));
}
