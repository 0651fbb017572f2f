//! Tests which equivalent texts of a Protobuf schema share a schema id. Also tests that the message indexes at the
//! start of a record select the right message type.

use super::RegistryFixture;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_api::schemas::{
    BackedUpSubjectVersion, RESTORE_PATH, RegistryEdit, RestoreRequest, RestoreResponse,
    SchemaIdCounter, SubjectVersion,
};
use serde_json::{Value, json};
use std::sync::Arc;

const MAP: &str = "map<string, string> tags = 1;";
const SPELLED_MAP: &str = "repeated TagsEntry tags = 1; \
    message TagsEntry { option map_entry = true; string key = 1; string value = 2; }";
const NESTED: &str = "message Paid { int64 paid = 1; } message Refunded { int64 refunded = 1; }";
/// The digest that the release built from commit f550718c stores for `MAP` or `SPELLED_MAP` followed by `NESTED`.
const RELEASED_DIGEST: &str = "1yW6H/ZCwokHqYexbQaYbM5M1Rr7Lka1j1xJxKYMVo4=";

/// Builds a request body whose Protobuf schema has one message, `M`, which contains the declarations in `parts`.
fn event(parts: &[&str]) -> Value {
    let schema = format!("syntax = \"proto3\"; message M {{ {} }}", parts.join(" "));
    json!({"schemaType": "PROTOBUF", "schema": schema})
}

impl RegistryFixture {
    /// Returns a registry in which an earlier release (commit f550718c) has registered a schema with the declarations
    /// `MAP` and `NESTED`. The schema has id 1 and belongs to the subject `s`.
    fn with_released_event() -> Self {
        let mut stored = event(&[MAP, NESTED]);
        stored["digest"] = RELEASED_DIGEST.into();
        let mut api = Self::default();
        api.registry.apply(RegistryEdit::Schema(
            1,
            Some(Arc::new(serde_json::from_value(stored).unwrap())),
        ));
        api.registry.apply(RegistryEdit::Version(
            "s".into(),
            1,
            Some(SubjectVersion { id: 1, deleted: false }),
        ));
        api.registry.apply(RegistryEdit::Counter(SchemaIdCounter { last_id: 1, restores: 0 }));
        api
    }

    /// Decodes a sample record that has the schema id `id`, and whose type is the nested message at index 1. Returns
    /// the decoded JSON or the error message.
    fn decode_index_1(&mut self, id: u8) -> String {
        let record = STANDARD.encode([0, 0, 0, 0, id, 4, 0, 2, 8, 9]);
        let decoded = &self.send("POST /v1/schemas/decode", &json!([record])).unwrap()[0];
        decoded["json"].as_str().or(decoded["error"].as_str()).unwrap().to_owned()
    }

    fn is_ambiguous(&mut self, id: u8) -> bool {
        let schema = self.send(&format!("GET /schemas/ids/{id}?checkIndexes=true"), &Value::Null);
        schema.unwrap()["ambiguousIndexes"].as_bool().unwrap()
    }
}

#[test]
fn spellings_with_other_indexes_get_other_ids() {
    let mut api = RegistryFixture::default();
    let short = event(&[MAP, NESTED]);
    let spelled = event(&[SPELLED_MAP, NESTED]);
    for subject in ["s", "s", "t"] {
        assert_eq!(api.register(subject, &short), Ok(1));
        assert_eq!(api.register(subject, &spelled), Ok(2));
    }
    assert_eq!(api.decode_index_1(1), r#"{"refunded":9}"#);
    assert_eq!(api.decode_index_1(2), r#"{"paid":9}"#);
    assert!(!api.is_ambiguous(1) && !api.is_ambiguous(2));
    assert_eq!(api.look_up("s?normalize=true", &spelled), Ok(1));
    assert_eq!(api.look_up("s", &event(&[NESTED, MAP])), Ok(1));
    let ids_for_old_leaders = Vec::from_iter(api.registry.ids(&RELEASED_DIGEST.into()));
    assert_eq!(ids_for_old_leaders, [2]);
}

#[test]
fn normalizing_drops_the_map_entries_from_the_stored_text() {
    let mut api = RegistryFixture::default();
    let spelled = event(&[SPELLED_MAP, NESTED]);
    api.send("POST /subjects/s/versions?normalize=true", &spelled).unwrap();
    let stored = api.send("GET /schemas/ids/1", &Value::Null).unwrap();
    assert!(!stored["schema"].as_str().unwrap().contains("TagsEntry"), "{stored}");
    assert_eq!(api.decode_index_1(1), r#"{"refunded":9}"#);
    assert_eq!(api.look_up("s", &spelled), Err(40403));
}

#[test]
fn an_id_of_an_earlier_release_is_kept_and_reported_as_ambiguous() {
    let mut api = RegistryFixture::with_released_event();
    let short = event(&[MAP, NESTED]);
    let spelled = event(&[SPELLED_MAP, NESTED]);
    assert_eq!(api.look_up("s", &short), Ok(1));
    assert_eq!(api.look_up("s", &spelled), Ok(1));
    assert_eq!(api.look_up("s?normalize=true", &spelled), Ok(1));
    assert_eq!(api.register("s", &short), Ok(1));
    assert_eq!(api.register("t", &short), Ok(1));
    assert!(api.is_ambiguous(1));
    let error = api.decode_index_1(1);
    assert!(error.contains("ambiguous") && error.contains("before its map fields"), "{error}");

    assert_eq!(api.register("s", &spelled), Ok(2));
    assert_eq!(api.look_up("s", &spelled), Ok(2));
    assert_eq!(api.register("s", &event(&[NESTED, MAP])), Ok(3));
    assert_eq!(api.decode_index_1(3), r#"{"refunded":9}"#);
}

#[test]
fn an_import_keeps_the_text_and_the_ambiguity_of_an_id() {
    let mut api = RegistryFixture::with_released_event();
    api.send("PUT /mode?force=true", &json!({"mode": "IMPORT"})).unwrap();
    let mut import = |id: u32, map: &str, is_ambiguous: bool| {
        let mut body = event(&[map, NESTED]);
        body["id"] = id.into();
        body["version"] = id.into();
        body["ambiguousIndexes"] = is_ambiguous.into();
        api.send("POST /subjects/s/versions?normalize=true", &body).map(|_| ())
    };
    assert_eq!(import(1, MAP, false), Ok(()));
    assert_eq!(import(1, SPELLED_MAP, false), Err(42205));
    assert_eq!(import(2, MAP, true), Ok(()));
    assert_eq!(import(3, MAP, false), Ok(()));
    assert_eq!(import(3, MAP, true), Err(42205));
    assert_eq!(import(4, SPELLED_MAP, false), Ok(()));
    assert_eq!([1, 2, 3].map(|id| api.is_ambiguous(id)), [true, true, false]);
    assert_eq!(api.decode_index_1(4), r#"{"paid":9}"#);
}

#[test]
fn a_lookup_finds_a_moved_oneof_and_with_normalize_any_order_of_fields() {
    let mut api = RegistryFixture::default();
    let [total, tender, note] =
        ["int64 total = 1;", "oneof tender { string card = 2; }", "string note = 3;"];
    assert_eq!(api.register("s", &event(&[total, tender, note])), Ok(1));
    assert_eq!(api.look_up("s", &event(&[total, note, tender])), Ok(1));
    assert_eq!(api.register("s", &event(&[total, note, tender])), Ok(1));
    assert_eq!(api.look_up("s", &event(&[note, tender, total])), Err(40403));
    assert_eq!(api.look_up("s?normalize=true", &event(&[note, tender, total])), Ok(1));
}

#[test]
fn the_setting_normalize_never_changes_the_indexes_of_a_clients_schema() {
    let mut api = RegistryFixture::default();
    api.send("PUT /config/s", &json!({"normalize": true})).unwrap();
    assert_eq!(api.register("s", &event(&[MAP, NESTED])), Ok(1));
    assert_eq!(api.register("s", &event(&[SPELLED_MAP, NESTED])), Ok(2));
    assert_eq!(api.decode_index_1(2), r#"{"paid":9}"#);
}

#[test]
fn an_ambiguous_id_of_a_backup_conflicts_with_the_same_text_under_a_new_id() {
    let version = BackedUpSubjectVersion {
        subject: "s".into(),
        new_subject: "s".into(),
        number: 1,
        id: 1,
        is_deleted: false,
        is_required: true,
        level: None,
        schema: RegistryFixture::with_released_event().registry.schema(1).unwrap().clone(),
    };
    let request = json!(RestoreRequest {
        cluster_id: "other".into(),
        is_same_cluster: false,
        last_id: 1,
        is_dry_run: true,
        versions: vec![version],
    });
    let conflicts = |mut api: RegistryFixture| {
        let response = api.send(&format!("POST {RESTORE_PATH}"), &request).unwrap();
        serde_json::from_value::<RestoreResponse>(response).unwrap().conflicts
    };
    assert!(conflicts(RegistryFixture::with_released_event()).is_empty());
    let mut api = RegistryFixture::default();
    assert_eq!(api.register("s", &event(&[MAP, NESTED])), Ok(1));
    assert!(conflicts(api)[&1].contains("two spellings of a map"));
}
