//! Tests of Confluent's Schema Registry API against an in-memory registry.

mod lookup;
mod protobuf;

use super::error::RegistryApiError;
use super::request::RegistryRequest;
use super::work::RegistryRequestHandler;
use duramen_api::schemas::RegistryState;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_net::authenticator::CallerAuthorizer;
use serde_json::{Value, json};

#[derive(Default)]
struct RegistryFixture {
    registry: RegistryState,
    restores: u64,
}

/// Returns a request body with an Avro record that has the named `int` fields. A `?` after a name gives the field a
/// default.
fn record(fields: &str) -> Value {
    let field = |name: &str| match name.strip_suffix('?') {
        Some(name) => json!({"name": name, "type": "int", "default": 0}),
        None => json!({"name": name, "type": "int"}),
    };
    let fields: Vec<_> = fields.split_whitespace().map(field).collect();
    json!({"schema": json!({"type": "record", "name": "R", "fields": fields}).to_string()})
}

impl RegistryFixture {
    /// Sends a request, and returns the response or the error code.
    fn send(&mut self, line: &str, body: &Value) -> Result<Value, u32> {
        let (method, target) = line.split_once(' ').unwrap();
        let asked = pb::SchemaRequest {
            method: method.into(),
            target: target.into(),
            body: body.to_string().into(),
        };
        let auth = CallerAuthorizer::of(&http::Extensions::new());
        let restores = self.restores;
        let worked = RegistryRequest::parse(&asked).and_then(|request| {
            RegistryRequestHandler {
                registry: &self.registry,
                auth: &auth,
                request: &request,
                restores,
                is_abandoned: &|| false,
            }
            .run()
        });
        match worked {
            Ok(outcome) => {
                assert_eq!(
                    outcome.edits.is_empty(),
                    outcome.change.is_empty(),
                    "each change is audited"
                );
                outcome.edits.into_iter().for_each(|edit| self.registry.apply(edit));
                Ok(serde_json::from_str(&outcome.body).unwrap())
            }
            Err(RegistryApiError::Coded { code, .. }) => Err(code),
            Err(denied) => panic!("{denied:?}"),
        }
    }

    /// Sends requests without a body, and checks each one's response or error code.
    fn expect(&mut self, table: &[(&str, Value)]) {
        for (line, expected) in table {
            assert_eq!(
                self.send(line, &Value::Null).unwrap_or_else(|code| code.into()),
                *expected,
                "{line}"
            );
        }
    }

    fn look_up(&mut self, target: &str, body: &Value) -> Result<u64, u32> {
        Ok(self.send(&format!("POST /subjects/{target}"), body)?["id"].as_u64().unwrap())
    }

    fn register(&mut self, subject: &str, body: &Value) -> Result<u64, u32> {
        Ok(self.send(&format!("POST /subjects/{subject}/versions"), body)?["id"].as_u64().unwrap())
    }
}

#[test]
fn a_schema_has_one_id_and_each_subject_its_versions() {
    let mut api = RegistryFixture::default();
    let ids = [("a", "x"), ("a", "x y?"), ("b%2Fc", "x y?"), ("a", "x")]
        .map(|(to, it)| api.register(to, &record(it)));
    assert_eq!(ids, [Ok(1), Ok(2), Ok(2), Ok(1)]);
    let text = record("x y?")["schema"].clone();
    let second =
        json!({"subject": "a", "version": 2, "id": 2, "schemaType": "AVRO", "schema": text});
    assert_eq!(api.send("POST /subjects/a?normalize=True", &record("x y?")), Ok(second.clone()));
    assert_eq!(
        (api.send("POST /subjects/a", &record("z")), api.send("POST /subjects/z", &record("z"))),
        (Err(40403), Err(40401))
    );
    api.expect(&[
        ("GET /subjects/", json!(["a", "b/c"])),
        ("GET /subjects?subjectPrefix=b", json!(["b/c"])),
        ("GET /subjects?offset=0&limit=1", json!(["a"])),
        ("GET /subjects/:.:a/versions", json!([1, 2])),
        ("GET /subjects/a/versions/latest", second.clone()),
        ("GET /schemas?latestOnly=true&subjectPrefix=a", json!([second])),
        (
            "GET /schemas/ids/2?fetchMaxId=true",
            json!({"schemaType": "AVRO", "schema": text, "maxId": 2}),
        ),
        ("GET /schemas/ids/2/schema", serde_json::from_str(text.as_str().unwrap()).unwrap()),
        ("GET /schemas/ids/2/subjects", json!(["a", "b/c"])),
        ("GET /schemas/ids/1/versions", json!([{"subject": "a", "version": 1}])),
        ("GET /schemas/types", json!(["AVRO", "JSON", "PROTOBUF"])),
        ("GET /schemas/ids/3", json!(40403)),
        ("GET /subjects/a/versions/3", json!(40402)),
        ("GET /subjects/a/versions/0", json!(42202)),
        ("GET /subjects/z/versions", json!(40401)),
    ]);
}

#[test]
fn what_is_not_supported_is_rejected() {
    let mut api = RegistryFixture::default();
    api.expect(&[
        ("GET /associations/resources/-/orders", json!(404)),
        ("PUT /subjects", json!(405)),
        ("GET /subjects/:.dev:a/versions", json!(42208)),
        ("GET /subjects/a%0A/versions", json!(42208)),
        ("GET /schemas/ids/1?format=resolved", json!(422)),
        ("GET /schemas?aliases=false", json!([])),
        ("GET /schemas?ruleType=ENCRYPT", json!(422)),
        ("DELETE /mode?recursive=true", json!(422)),
        ("PUT /mode/:.dev:", json!(42208)),
    ]);
    let with = |name: &str, value| json!({"schema": "\"int\"", name: value});
    assert_eq!(api.register("a", &with("ruleSet", json!({"domainRules": [{}]}))), Err(42210));
    assert_eq!(api.register("a", &with("metadata", json!({"properties": {"a": "b"}}))), Err(42201));
    assert_eq!(api.register("a", &with("schemaType", json!("XML"))), Err(42201));
    assert_eq!(api.register("a", &json!({"schema": "x".repeat(2 << 20)})), Err(42209));
    assert_eq!(
        api.send("PUT /config", &json!({"compatibility": "FULL", "alias": "b"})),
        Err(42205)
    );
    assert_eq!(api.send("PUT /config", &json!({"compatibility": "ALL"})), Err(42203));
    assert_eq!(api.register("a", &with("ruleSet", json!({"domainRules": null}))), Ok(1));
}

#[test]
fn unknown_parameters_are_ignored_but_another_context_is_not() {
    let mut api = RegistryFixture::default();
    api.register("a", &json!({"schema": "\"int\""})).unwrap();
    let schema = json!({"schemaType": "AVRO", "schema": "\"int\""});
    api.expect(&[
        ("GET /schemas/ids/1?_=1700000000&future=true", schema.clone()),
        ("GET /schemas/ids/1?subject=a", schema.clone()),
        ("GET /schemas/ids/1?subject=:.:a", schema),
        (
            "GET /schemas/ids/1?includeSubjects=True",
            json!({"schemaType": "AVRO", "schema": "\"int\"", "subjects": ["a"]}),
        ),
        ("GET /schemas/ids/1?subject=:.dev:a", json!(42208)),
        ("GET /schemas/ids/1/versions?subject=%3A.dev%3A", json!(42208)),
        ("GET /subjects?deleted=maybe", json!(422)),
    ]);
}

#[test]
fn the_settings_of_the_default_context_are_the_global_ones() {
    let mut api = RegistryFixture::default();
    api.send("PUT /config/:.:", &json!({"compatibility": "FULL"})).unwrap();
    api.send("PUT /mode/%3A.%3A", &json!({"mode": "READONLY"})).unwrap();
    api.expect(&[
        ("GET /config", json!({"compatibilityLevel": "FULL"})),
        ("GET /mode", json!({"mode": "READONLY"})),
        ("GET /mode/:.:", json!({"mode": "READONLY"})),
    ]);
}

#[test]
fn each_level_checks_its_direction_and_its_versions() {
    // Each row has a new schema and two pairs of signs. The first pair says whether the schema is backward and forward
    // compatible with version 1 (`+` means yes). The second pair says the same for version 2.
    let new = [
        ("a b c?", "-+ ++"),
        ("a? b", "-+ ++"),
        ("b?", "+- ++"),
        ("a b? c", "-+ -+"),
        ("a c?", "++ +-"),
    ];
    for level in [
        "NONE",
        "BACKWARD",
        "FORWARD",
        "FULL",
        "BACKWARD_TRANSITIVE",
        "FORWARD_TRANSITIVE",
        "FULL_TRANSITIVE",
    ] {
        for (fields, fits) in new.into_iter().chain([("b", "-- ++")]) {
            let mut api = RegistryFixture::default();
            api.send("PUT /config", &json!({"compatibility": "none"})).unwrap();
            for fields in ["a", "a? b"] {
                api.register("s", &record(fields)).unwrap();
            }
            api.send("PUT /config/s", &json!({"compatibility": level})).unwrap();
            let directions = [["BACK", "FULL"], ["FORW", "FULL"]]
                .map(|of| of.iter().any(|it| level.starts_with(it)));
            let holds = |with: &str| {
                with.chars().zip(directions).all(|(sign, counts)| sign == '+' || !counts)
            };
            let is_known = fields == "a? b";
            let expected = is_known
                || holds(&fits[3..]) && (holds(&fits[..2]) || !level.ends_with("TRANSITIVE"));
            let checked = api
                .send("POST /compatibility/subjects/s/versions?verbose=true", &record(fields))
                .unwrap();
            assert_eq!(checked["is_compatible"], expected, "{level}, {fields}: {checked}");
            assert_eq!(
                api.register("s", &record(fields)).err(),
                (!expected).then_some(409),
                "{level}, {fields}"
            );
        }
    }
}

#[test]
fn a_deletion_is_soft_first_and_spares_what_is_referred_to() {
    let mut api = RegistryFixture::default();
    let referring =
        json!({"schema": r#"["R"]"#, "references": [{"name": "R", "subject": "a", "version": -1}]});
    assert_eq!(api.register("b", &referring), Err(42201));
    assert_eq!((api.register("a", &record("x")), api.register("b", &referring)), (Ok(1), Ok(2)));
    api.expect(&[
        ("GET /subjects/a/versions/1/referencedby", json!([2])),
        ("DELETE /subjects/a", json!(42206)),
        ("DELETE /subjects/b?permanent=true", json!(40405)),
        ("DELETE /subjects/b/versions/1?permanent=true", json!(40407)),
        ("DELETE /subjects/b/versions/latest", json!(1)),
        ("DELETE /subjects/b/versions/1", json!(40406)),
        ("DELETE /subjects/b", json!(40404)),
        ("GET /subjects", json!(["a"])),
        ("GET /subjects?deletedOnly=true", json!(["b"])),
        ("GET /subjects/b/versions", json!(40401)),
        ("GET /schemas/ids/2/schema", json!(["R"])),
        ("DELETE /subjects/a", json!([1])),
        ("DELETE /subjects/a?permanent=true", json!(42206)),
        ("DELETE /subjects/b?permanent=true", json!([1])),
        ("GET /schemas/ids/2", json!(40403)),
    ]);
    assert_eq!(
        api.send("POST /subjects/a/versions", &record("x")),
        Ok(json!({"id": 1, "version": 2}))
    );
    assert_eq!(api.register("b", &referring), Ok(3), "no id is given again");
}

#[test]
fn modes_decide_what_is_accepted_and_a_restore_leaves_out_ids() {
    let mut api = RegistryFixture::default();
    let with_id = |fields, id: i32, version: i32| json!({"schema": record(fields)["schema"], "id": id, "version": version});
    let mode = |mode| json!({"mode": mode});
    assert_eq!(
        (api.register("a", &with_id("x", -1, -1)), api.register("b", &with_id("y", 9, 1))),
        (Ok(1), Err(42205))
    );
    assert_eq!(api.send("PUT /mode", &mode("IMPORT")), Err(42205));
    assert_eq!(api.send("PUT /mode?force=true", &mode("IMPORT")), Ok(mode("IMPORT")));
    let imported = [("y", 9, 4), ("y", 9, 4), ("z", 9, 5), ("z", 8, 4), ("z", 0, 0), ("x", 5, 2)];
    let imported =
        imported.map(|(fields, id, version)| api.register("b", &with_id(fields, id, version)));
    assert_eq!(imported, [Ok(9), Ok(9), Err(42205), Err(42205), Err(42205), Ok(5)]);
    api.send("PUT /mode/a", &mode("READONLY")).unwrap();
    api.expect(&[
        ("DELETE /mode", mode("IMPORT")),
        ("GET /mode/b", json!(40409)),
        ("DELETE /subjects/a", json!(42205)),
    ]);
    assert_eq!(
        [("a", "x"), ("a", "x w?"), ("c", "w")].map(|(to, it)| api.register(to, &record(it))),
        [Ok(1), Err(42205), Ok(10)]
    );
    api.restores = 1;
    assert_eq!(
        (api.register("d", &record("v")), api.register("e", &record("u"))),
        (Ok(1_000_011), Ok(1_000_012))
    );
}
