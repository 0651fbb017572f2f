// The schema registry and its commands, on whole nodes. `crates/admin/src/schemas/tests/` has the API.

use crate::harness::binary::{http, http_with, run};
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use serde_json::{Value, json};

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
    {"name":"price","type":"Money"},{"name":"note","type":["null","string"],"default":null}]}"#;
const MONEY: &str =
    r#"{"type":"fixed","name":"Money","size":4,"logicalType":"decimal","precision":8,"scale":2}"#;

pub fn body(schema: &str) -> String {
    json!({"schema": schema}).to_string()
}

/// The exit code, standard output and standard error of a command.
fn typed(node: &TestNode, line: &str, input: &str) -> (i32, String, String) {
    let line = format!("{line} --addr {}", node.rpc_addr());
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), input.as_bytes());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

pub fn printed(node: &TestNode, line: &str, input: &str) -> String {
    let (code, output, errors) = typed(node, line, input);
    assert_eq!(code, 0, "{line}: {errors}");
    output
}

/// A topic `orders` with two records whose schema has a reference, and keys with a schema.
pub fn fill(node: &TestNode) {
    printed(node, "topic create orders", "");
    printed(node, "schema add money -", MONEY);
    printed(node, "schema add orders-value - --reference Money=money", ORDER);
    printed(node, "schema add orders-key -", r#""string""#);
    let orders =
        "\u{feff}{\"id\":1,\"price\":9.5,\"note\":\"=paid\"}\r\n{\"id\":2,\"price\":\"0.10\"}\r\n";
    printed(node, "produce orders --encode --encode-key --key-field id", orders);
}

pub const ORDERS: &str = "{\"id\":1,\"price\":\"9.50\",\"note\":\"=paid\"}\n{\"id\":2,\"price\":\"0.10\",\"note\":null}\n";

#[test]
fn records_are_encoded_and_decoded_and_filters_see_their_text() {
    let node = TestNode::builder().start();
    fill(&node);
    let consumed = |flags: &str| printed(&node, &format!("consume orders --decode {flags}"), "");
    assert_eq!(consumed(""), ORDERS);
    assert_eq!(consumed("--where-key 2 --format %k:%o"), "2:1");
    assert_eq!(
        consumed("--grep paid --format csv --columns id,price,note"),
        "id,price,note\n1,9.50,'=paid\n"
    );
    assert_eq!(consumed(&format!("--registry http://{}/", node.http_addr())), ORDERS);
    let first: Value = serde_json::from_str(&consumed("--format json -n 1")).unwrap();
    assert_eq!(
        (&first["key"], &first["value"]["price"], &first["value_schema_id"]),
        (&json!("1"), &json!("9.50"), &json!(2))
    );

    let (code, _, errors) = typed(
        &node,
        "produce orders --encode",
        "{\"id\":3,\"price\":1}\n\n{\"id\":4,\"price\":true}\n",
    );
    assert!(
        code == 64 && errors.contains("line 3 does not fit") && errors.contains("field price"),
        "{errors}"
    );
    printed(&node, "produce orders", "plain\n\0\0\0\0\x09x\n\0\0\0\0\x02\n");
    let (code, output, notes) = typed(&node, "consume orders --decode --format json -o 2", "");
    let records: Vec<Value> =
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(
        (code, records.len(), &records[0]["value"]["id"], &records[1]["value"]),
        (0, 4, &json!(3), &json!("plain"))
    );
    assert_eq!(
        (&records[2]["value"], &records[2]["value_error"]),
        (&json!("\0\0\0\0\tx"), &json!("Schema 9 not found"))
    );
    assert!(notes.lines().count() == 3 && notes.contains("offset 5 of partition 0"), "{notes}");
}

#[test]
fn encode_reads_the_strings_and_arrays_that_decode_prints_and_the_numbers_of_csv() {
    let node = TestNode::builder().start();
    let create = |topic: &str, schema: &str| {
        printed(&node, &format!("topic create {topic}"), "");
        printed(&node, &format!("schema add {topic}-value -"), schema);
    };
    for (topic, schema, lines) in [
        ("words", r#"["long","string"]"#, " a word\n12\n\"12\"\n\"\"\n\"two\\nlines\"\n[1]\n"),
        ("lists", r#"["null",{"type":"array","items":"int"}]"#, "[1,2]\n"),
    ] {
        create(topic, schema);
        printed(&node, &format!("produce {topic} --encode"), lines);
        assert_eq!(printed(&node, &format!("consume {topic} --decode"), ""), lines);
    }
    assert_eq!(printed(&node, "consume words --decode --format raw -o 4 -n 1", ""), "two\nlines\n");
    assert_eq!(typed(&node, "produce words --encode --input jsonl", "a word\n").0, 64);

    let fields = r#"[{"name":"id","type":"long"},{"name":"größe","type":["null","double"]}]"#;
    create(
        "rows",
        &format!("// Sizes\n{{\"type\":\"record\",\"name\":\"Row\",\"fields\":{fields}}}"),
    );
    printed(&node, "produce rows --encode --input csv", "id,größe\n1,1.5\n2.0,\n");
    assert_eq!(
        printed(&node, "consume rows --decode", ""),
        "{\"id\":1,\"größe\":1.5}\n{\"id\":2,\"größe\":null}\n"
    );
}

#[test]
fn the_commands_report_an_ambiguous_message_index() {
    let node = TestNode::builder().start();
    let address = node.http_addr().to_string();
    let nested = "message Paid { int64 paid = 1; } message Refunded { int64 refunded = 1; }";
    let map = "map<string, string> tags = 1;";
    let file = |body: String| format!("syntax = \"proto3\"; message Event {{ {body} }}");
    // The first change creates the registry's topic, which can take longer than a request waits for a leader.
    until("the mode is set", || http(&address, "PUT", "/mode", r#"{"mode":"IMPORT"}"#).0 == 200);
    let import = json!({
        "id": 1, "schemaType": "PROTOBUF", "schema": file(format!("{map} {nested}")), "ambiguousIndexes": true
    });
    assert_eq!(
        http(&address, "POST", "/subjects/events-value/versions", &import.to_string()).0,
        200
    );
    assert_eq!(http(&address, "PUT", "/mode", r#"{"mode":"READWRITE"}"#).0, 200);
    printed(&node, "topic create events", "");

    let encode = "produce events --encode --message Event.Refunded";
    let (code, _, errors) = typed(&node, encode, r#"{"refunded":9}"#);
    assert!(code == 64 && errors.contains("ambiguous"), "{errors}");
    printed(&node, "produce events", "\0\0\0\0\x01\x04\0\x02\x08\x07\n");
    let (_, _, notes) = typed(&node, "consume events --decode", "");
    assert!(notes.contains("means Event.Refunded for Java"), "{notes}");

    let copy = TestNode::builder().start();
    printed(&copy, &format!("schema import --from http://{address}"), "");
    let through_copy = format!("consume events --decode --registry http://{}", copy.http_addr());
    assert_eq!(typed(&node, &through_copy, "").2, notes);

    printed(&node, "schema add events-value -", &file(format!("{nested} {map}")));
    printed(&node, encode, r#"{"refunded":9}"#);
    assert_eq!(printed(&node, "consume events --decode -o 1", ""), "{\"refunded\":9}\n");
}

#[test]
fn a_registry_client_gets_an_empty_object_at_the_root() {
    let node = TestNode::builder().start();
    let address = node.http_addr().to_string();
    let accept = "accept: application/vnd.schemaregistry.v1+json, application/json\r\n";
    assert_eq!(http_with(&address, "GET", "/", accept, ""), (200, "{}".into()));
    assert_eq!(http_with(&address, "GET", "/", accept, r#"{"offset":0}"#).0, 404);
    assert_eq!(http(&address, "GET", "/", "").0, 400);
}

#[test]
fn check_names_the_field_and_a_permanent_deletion_forgets_the_schema() {
    let node = TestNode::builder().start();
    fill(&node);
    let check = "schema check orders-value - --reference Money=money:1";
    let changed = ORDER.replace("long", "int");
    let (code, _, errors) = typed(&node, check, &changed);
    assert!(code == 1 && errors.contains("field Order.id: long cannot be read as int"), "{errors}");
    assert_eq!(typed(&node, check, "{").0, 64);
    printed(&node, "schema level orders-value --set forward", "");
    printed(&node, check, &changed);
    assert!(
        printed(&node, "schema list --table", "")
            .contains("orders-value  AVRO    1        2   FORWARD")
    );
    let shown: Value =
        serde_json::from_str(&printed(&node, "schema show money --raw", "")).unwrap();
    assert_eq!(shown["scale"], 2);
    printed(&node, "schema delete orders-value", "");
    assert_eq!(printed(&node, "consume orders --decode", ""), ORDERS);
    printed(&node, "schema delete orders-value --permanent --yes", "");
    assert_eq!(typed(&node, "schema show --id 2", "").0, 64);
    let audited = printed_audit(&node);
    assert!(audited.contains("permanently delete the subject orders-value"), "{audited}");
}

fn printed_audit(node: &TestNode) -> String {
    let line = ["audit", "tail", "--data-dir", node.data_dir().to_str().unwrap()];
    let read = || String::from_utf8(run(&line, b"").stdout).unwrap();
    until("the audit log has it", || read().contains("permanently"));
    read()
}

#[test]
fn an_import_keeps_ids_levels_and_deletions_and_can_be_repeated() {
    let old = TestNode::builder().start();
    let new = TestNode::builder().start();
    fill(&old);
    printed(&old, "schema add gone -", r#""int""#);
    printed(&old, "schema delete gone", "");
    printed(&old, "schema add forgotten -", r#""long""#);
    printed(&old, "schema delete forgotten --permanent --yes", "");
    printed(&old, "schema level money --set FULL", "");
    let import = format!("schema import --from http://user:secret@{}", old.http_addr());
    for _ in 0..2 {
        assert_eq!(printed(&new, &import, ""), "{\"subjects\":4,\"versions\":4}\n");
        assert_eq!(
            printed(&new, "schema list --deleted", ""),
            printed(&old, "schema list --deleted", "")
        );
    }
    assert_eq!(
        printed(
            &old,
            &format!("consume orders --decode --registry http://{}", new.http_addr()),
            ""
        ),
        ORDERS
    );
    assert!(printed(&new, "schema add own -", r#""float""#).contains("\"id\":6"));
    printed(&new, "schema level --set FORWARD", "");
    printed(&old, "schema add late -", r#""double""#);
    let (code, _, errors) = typed(&new, &import, "");
    assert!(
        code == 1
            && errors.contains("the id 6 belongs to another schema")
            && !errors.contains("secret"),
        "{errors}"
    );
    assert!(
        printed(&new, "schema level", "").contains("FORWARD") && errors.contains("stays FORWARD")
    );
    printed(&new, "schema add still-writable -", r#""float""#);
}

#[test]
fn any_node_answers_and_the_registry_survives_its_leader() {
    duramen_sim::simulate(|| {
        let mut cluster = Cluster::start(3);
        let ask = |cluster: &Cluster, node: usize, method, path: &str, body: &str| {
            http(&cluster.node(node).http_addr().to_string(), method, path, body)
        };
        assert_eq!(ask(&cluster, 2, "GET", "/subjects", ""), (200, "[]".into()));
        let register = |cluster: &Cluster, node: usize| {
            let schema = body(&format!(r#"{{"type":"fixed","name":"F","size":{node}}}"#));
            ask(cluster, node, "POST", &format!("/subjects/s{node}/versions"), &schema)
        };
        for node in 1..=3 {
            assert_eq!(register(&cluster, node), (200, format!(r#"{{"id":{node},"version":1}}"#)));
        }
        cluster.until_settled();
        let leader = cluster.leader_of("__duramen_schemas", 0);
        cluster.crash(leader);
        let other = leader % 3 + 1;
        assert!(ask(&cluster, other, "GET", "/schemas/ids/3", "").1.contains(r#"size\":3"#));
        cluster.crash(other % 3 + 1);
        let (status, text) = ask(&cluster, other, "GET", "/schemas/ids/4", "");
        assert!(status == 503 && text.contains("50004"), "not known is not \"not found\": {text}");
    });
}

#[test]
fn a_program_that_would_cut_the_schemas_too_early_cannot_back_up() {
    let cluster = Cluster::start(1);
    let step = || {
        block_on(async { cluster.admin(1).hold().await?.step(pb::HoldRequest::default()).await })
    };
    step().unwrap();
    printed(cluster.node(1), "schema add a -", r#""int""#);
    assert!(step().unwrap_err().to_string().contains("upgrade it"));
}
