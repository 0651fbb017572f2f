// Schemas and records that f550718c stored (tests/fixtures/write-schemas) keep their ids, texts and meaning.

use super::storage::{start_alone, start_cluster};
use super::{ask, fixture, lines};
use crate::harness::binary::Binary;
use duramen::testing::until_ok;
use serde_json::{Value, json};
use std::path::Path;

const TOPICS: [&str; 4] = ["shipments", "events", "counts", "profiles"];
/// The fixture has soft-deleted this subject.
const DELETED_SUBJECT: &str = "counts-draft";

fn read(fixture: &Path, name: &str) -> Vec<u8> {
    std::fs::read(fixture.join("expected").join(name)).unwrap()
}

/// Returns the response to a request that must succeed, once the registry has a leader.
fn request(node: &Binary, method: &str, target: &str, body: &str) -> Value {
    let (status, text) = until_ok("the registry has a leader", || {
        let (status, text) = node.http(method, target, body);
        if matches!(status, 503 | 504) { Err(text) } else { Ok((status, text)) }
    });
    assert_eq!(status, 200, "{method} {target}: {text}");
    serde_json::from_str(&text).unwrap()
}

fn all_versions(node: &Binary) -> Value {
    request(node, "GET", "/schemas?deleted=true", "")
}

fn assert_records_decode_as_before(node: &Binary, fixture: &Path) {
    for topic in TOPICS {
        let flags = ["--decode", "--consistency", "linearizable", "--format", "%k %v%n"];
        let decoded = ask(node, &[&["consume", topic][..], &flags].concat());
        let expected = read(fixture, &format!("decoded-{topic}.txt"));
        assert_eq!(String::from_utf8_lossy(&decoded), String::from_utf8_lossy(&expected));
    }
}

/// Looks up and registers each schema again, as it was first sent and as it is served.
fn assert_same_ids(node: &Binary, fixture: &Path) {
    let registrations = lines(&read(fixture, "registrations.jsonl"));
    assert_eq!(registrations.len(), 10);
    for registration in registrations {
        let subject = registration["subject"].as_str().unwrap();
        let expected = json!([registration["id"], registration["version"]]);
        let served = request(node, "GET", &format!("/schemas/ids/{}", registration["id"]), "");
        let mut targets = vec![
            format!("/subjects/{subject}?deleted=true"),
            format!("/subjects/{subject}?deleted=true&normalize=true"),
        ];
        if subject != DELETED_SUBJECT {
            targets.push(format!("/subjects/{subject}/versions"));
        }
        for body in [&registration["request"], &served] {
            for target in &targets {
                let found = request(node, "POST", target, &body.to_string());
                assert_eq!(json!([found["id"], found["version"]]), expected, "{target}: {body}");
            }
        }
    }
}

/// Imports the released requests and texts over the stored ones. A changed id or text would be rejected.
fn assert_import_agrees(node: &Binary, fixture: &Path) {
    request(node, "PUT", "/mode?force=true", r#"{"mode":"IMPORT"}"#);
    for registration in lines(&read(fixture, "registrations.jsonl")) {
        let subject = registration["subject"].as_str().unwrap();
        let mut body = registration["request"].clone();
        body["id"] = registration["id"].clone();
        body["version"] = registration["version"].clone();
        body["deleted"] = (subject == DELETED_SUBJECT).into();
        let found =
            request(node, "POST", &format!("/subjects/{subject}/versions"), &body.to_string());
        assert_eq!(found, json!({"id": body["id"], "version": body["version"]}));
    }
    request(node, "PUT", "/mode", r#"{"mode":"READWRITE"}"#);
}

#[track_caller]
pub(super) fn assert_schemas_are_kept(node: &Binary, fixture: &Path) {
    let stored = lines(&read(fixture, "schemas.json")).remove(0);
    assert_eq!(all_versions(node), stored);
    assert_records_decode_as_before(node, fixture);
    assert_same_ids(node, fixture);
    assert_import_agrees(node, fixture);
    assert_eq!(all_versions(node), stored, "no request has added a version");
}

#[test]
fn schemas_of_f550718c_are_kept_at_every_node() {
    let fixture = fixture("f550718c/cluster");
    for node in &start_cluster(fixture.path()) {
        assert_schemas_are_kept(node, fixture.path());
    }
}

#[test]
fn schemas_of_f550718c_keep_their_ids_through_an_import_in_both_directions() {
    let fixture = fixture("f550718c/alone");
    let upgraded = start_alone(fixture.path());
    let stored = all_versions(&upgraded);
    let fresh = Binary::start(&fixture.path().join("fresh"));
    ask(&fresh, &["schema", "import", "--from", &format!("http://{}", upgraded.http)]);
    assert_eq!(all_versions(&fresh), stored);
    assert_same_ids(&fresh, fixture.path());
    ask(&upgraded, &["schema", "import", "--from", &format!("http://{}", fresh.http)]);
    assert_schemas_are_kept(&upgraded, fixture.path());
}

#[test]
fn topics_in_a_backup_of_f550718c_bring_their_schemas_into_another_cluster() {
    let fixture = fixture("f550718c/cluster");
    let backup = fixture.path().join("backup");
    let node = Binary::start(&fixture.path().join("other"));
    for topic in TOPICS {
        ask(&node, &["restore", backup.to_str().unwrap(), "--into-cluster", "--topic", topic]);
    }
    assert_records_decode_as_before(&node, fixture.path());
}
