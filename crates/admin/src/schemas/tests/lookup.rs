//! Tests looking up and registering a schema whose text differs from, but is equivalent to, a registered one.

use super::{RegistryFixture, record};
use duramen_api::schemas::{RegistryEdit, StoredSchema, SubjectVersion};
use serde_json::{Value, json};
use std::sync::Arc;

const PLACE: &str = r#"{"type":"fixed","name":"Place","size":1}"#;

fn holder(field: &str) -> Value {
    json!({"schema": format!(r#"{{"type":"record","name":"Trip","fields":[{{"name":"to",{field}}}]}}"#)})
}

fn referring(subject: &str) -> Value {
    let mut body = holder(r#""type":"Place""#);
    body["references"] = json!([{"name": "Place", "subject": subject, "version": 1}]);
    body
}

fn written_out() -> Value {
    holder(&format!(r#""type":{PLACE}"#))
}

impl RegistryFixture {
    /// Inserts a schema version directly into the registry, with the digest that an earlier release stored for it.
    fn load(&mut self, subject: &str, number: i32, id: u32, mut body: Value, digest: &str) {
        body["digest"] = digest.into();
        let stored: StoredSchema = serde_json::from_value(body).unwrap();
        self.registry.apply(RegistryEdit::Schema(id, Some(Arc::new(stored))));
        self.registry.apply(RegistryEdit::Version(
            subject.into(),
            number,
            Some(SubjectVersion { id, deleted: false }),
        ));
    }
}

#[test]
fn an_avro_schema_is_found_with_its_references_written_out() {
    let mut api = RegistryFixture::default();
    for subject in ["place", "copy"] {
        api.register(subject, &json!({"schema": PLACE})).unwrap();
    }
    assert_eq!(api.register("trips", &referring("place")), Ok(2));
    assert_eq!(api.look_up("trips", &written_out()), Ok(2));
    assert_eq!(api.register("trips", &written_out()), Ok(2));
    assert_eq!(api.look_up("trips", &referring("copy")), Err(40403), "other references count");
    api.expect(&[
        ("GET /subjects/trips/versions", json!([1])),
        ("DELETE /subjects/trips", json!([1])),
    ]);
    assert_eq!(api.look_up("trips?deleted=true", &written_out()), Ok(2));
    assert_eq!(api.register("trips", &written_out()), Ok(3));
}

#[test]
fn normalize_holds_for_a_request_a_subject_or_all() {
    let mut api = RegistryFixture::default();
    api.register("a", &holder(r#""type":"double","default":0"#)).unwrap();
    let respelled = holder(r#""type":"double","default":0.0"#);
    assert_eq!(api.look_up("a", &respelled), Err(40403));
    assert_eq!(api.look_up("a?normalize=true", &respelled), Ok(1));
    let normalize = |flag: bool| json!({"normalize": flag});
    assert_eq!(api.send("PUT /config", &normalize(true)), Ok(normalize(true)));
    assert_eq!(api.register("a", &respelled), Ok(1));
    assert_eq!(api.send("PUT /config/a", &normalize(false)), Ok(normalize(false)));
    assert_eq!(api.look_up("a", &respelled), Err(40403));
    api.expect(&[
        ("GET /config", json!({"compatibilityLevel": "BACKWARD", "normalize": true})),
        ("DELETE /config/a", normalize(false)),
    ]);
    assert_eq!(api.look_up("a", &respelled), Ok(1));
}

#[test]
fn in_a_large_subject_a_lookup_says_that_it_gave_up_and_a_registration_searches_on() {
    let mut api = RegistryFixture::default();
    api.load("a", 1, 1, json!({"schema": r#"{"type":"int","doc":"d"}"#}), "first");
    let wanted = json!({"schema": r#""int""#});
    assert_eq!(api.look_up("a", &wanted), Ok(1));
    for number in 2..=10 {
        let large = format!("\"long\"{}", " ".repeat(1_000_000));
        api.load("a", number, number as u32, json!({"schema": large}), "large");
    }
    assert_eq!(api.look_up("a", &wanted), Err(40403));
    let error = super::super::lookup::SchemaSearchResult::GaveUpAt(2).into_result().unwrap_err();
    assert!(error.message().contains("version 2 and older"));
    assert_eq!(api.register("a", &wanted), Ok(1));
}

#[test]
fn a_name_with_a_hyphen_can_be_imported_and_found_but_not_registered_anew() {
    let mut api = RegistryFixture::default();
    assert_eq!(api.register("a", &record("reply-to")), Err(42201));
    assert_eq!(
        api.send("POST /compatibility/subjects/a/versions", &record("reply-to")),
        Err(42201)
    );
    api.send("PUT /mode/a", &json!({"mode": "IMPORT"})).unwrap();
    assert_eq!(api.register("a", &json!({"schema": record("reply-to")["schema"], "id": 7})), Ok(7));
    assert_eq!(api.look_up("a", &record("reply-to")), Ok(7));
    assert_eq!(api.register("b", &record("reply-to")), Ok(7));
    assert_eq!(api.register("c", &record("größe")), Ok(8));
}

/// Returns subjects, versions and digests as the last release stored them. That release registered the two equivalent
/// texts of `Trip` as separate versions.
fn released() -> [(&'static str, i32, Value, &'static str); 4] {
    [
        ("place", 1, json!({"schema": PLACE}), "Vr/THatYvSztBzqlAZuCgdcrjTlaFDrjuG4RF2u9oiI="),
        ("trips", 1, referring("place"), "cgqsSTimTW0sOaVoxJQeCcbCDMnm0PFKdiBuOz0fQmI="),
        ("trips", 2, written_out(), "HKX2KYtY6N+beAuSWIM1mqJ/KOp+fSpNj67LzPzQPQs="),
        (
            "json",
            1,
            json!({"schemaType": "JSON", "schema": r#"{"type":"number","minimum":1.0}"#}),
            "rolQJiilYgnfSDnjPTyfVLh6C2p7o7iPepV9lXipOk8=",
        ),
    ]
}

#[test]
fn what_a_release_stored_keeps_its_ids() {
    let mut api = RegistryFixture::default();
    for (id, (subject, number, body, digest)) in (1..).zip(released()) {
        api.load(subject, number, id, body, digest);
    }
    for (id, (subject, number, mut body, _)) in (1..).zip(released()) {
        assert_eq!(api.look_up(&format!("{subject}?normalize=true"), &body), Ok(id));
        assert_eq!(api.register(subject, &body), Ok(id));
        assert_eq!(api.register(&format!("other{id}"), &body), Ok(id));
        api.send("PUT /mode/imported?force=true", &json!({"mode": "IMPORT"})).unwrap();
        body["id"] = id.into();
        assert_eq!(api.register("imported", &body), Ok(id));
        body["version"] = number.into();
        assert_eq!(api.register(subject, &body), Ok(id));
    }
}

/// The digests must not change, because in a mixed-version cluster a node of the last release finds schemas only by
/// digest.
#[test]
fn new_schemas_get_the_digests_of_the_last_release() {
    let mut api = RegistryFixture::default();
    for (subject, number, body, digest) in released() {
        let subject = if number == 1 { subject } else { "separate" };
        let id = api.register(subject, &body).unwrap();
        assert_eq!(&*api.registry.schema(id as u32).unwrap().digest, digest);
    }
}
