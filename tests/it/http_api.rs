// The HTTP port is as `/openapi.json` describes it, and offers the whole work queue.

use crate::harness::binary::http;
use duramen::testing::{TestNode, until};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A client that holds each answer against the description.
struct Api {
    node: TestNode,
    description: Value,
}

impl Api {
    fn start() -> Self {
        let mut api = Self { node: TestNode::builder().start(), description: Value::Null };
        api.description = api.call("GET", "/openapi.json", "").1;
        api
    }

    fn with_namespace(shards: u32) -> Self {
        let api = Self::start();
        assert_eq!(api.ok("/ns", json!({"name": "work", "shards": shards}))["shards"], shards);
        until("all shards serve", || api.post("/queue/purge", of("q", json!({}))).0 == 200);
        api
    }

    fn call(&self, method: &str, target: &str, body: &str) -> (u16, Value) {
        let (status, text) = http(&self.node.http_addr().to_string(), method, target, body);
        (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    /// `path`: that in the description.
    fn checked(&self, method: &str, path: &str, target: &str, body: &str) -> (u16, Value) {
        let (status, answer) = self.call(method, target, body);
        let responses = &self.description["paths"][path][method.to_lowercase()]["responses"];
        let response = responses.get(status.to_string()).unwrap_or(&responses["default"]);
        let schema = &self.resolved(response)["content"]["application/json"]["schema"];
        assert!(
            self.fits(&answer, schema),
            "{method} {target}: {status} {answer}\nis not {schema}"
        );
        (status, answer)
    }

    fn post(&self, path: &str, body: Value) -> (u16, Value) {
        self.checked("POST", path, path, &body.to_string())
    }

    fn ok(&self, path: &str, body: Value) -> Value {
        let (status, answer) = self.post(path, body);
        assert!(status < 300, "{path}: {status} {answer}");
        answer
    }

    fn take(&self, topic: &str) -> Value {
        self.ok("/message/dequeue", of(topic, json!({"limit": 1})))["messages"][0].take()
    }

    fn resolved<'a>(&'a self, part: &'a Value) -> &'a Value {
        part["$ref"].as_str().map_or(part, |to| self.description.pointer(&to[1..]).unwrap())
    }

    /// Whether a value has the schema's type and required fields, and no field that it does not name.
    fn fits(&self, value: &Value, schema: &Value) -> bool {
        let schema = self.resolved(schema);
        if let Some(choices) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
            return choices.iter().any(|choice| self.fits(value, choice));
        }
        let is =
            |kind: &str| schema["type"] == kind || list(&schema["type"]).any(|one| one == kind);
        match value {
            Value::Null => is("null"),
            Value::Bool(_) => is("boolean"),
            Value::Number(_) => is("integer"),
            Value::String(_) => is("string"),
            Value::Array(all) => is("array") && all.iter().all(|v| self.fits(v, &schema["items"])),
            Value::Object(fields) => {
                let is_named = |known: &Value| fields.iter().all(|(k, v)| self.fits(v, &known[k]));
                is("object")
                    && list(&schema["required"]).all(|k| fields.contains_key(k.as_str().unwrap()))
                    && schema.get("properties").is_none_or(is_named)
            }
        }
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn with(mut request: Value, more: Value) -> Value {
    request.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    request
}

/// A request for a queue of the namespace `work`.
fn of(topic: &str, more: Value) -> Value {
    with(json!({"namespace": "work", "topic": topic}), more)
}

/// The served paths, as OpenAPI spells them.
fn served_paths() -> BTreeSet<&'static str> {
    let routes =
        [duramen_frontends::http::route_paths(), duramen_admin::http::route_paths()].concat();
    let mut paths: BTreeSet<_> = routes.into_iter().collect();
    assert!(paths.remove("/observe/{*report}"));
    let reports = include_str!("../../crates/admin/src/http/reports.rs").split('"');
    paths.extend(reports.filter(|text| text.starts_with("/observe/") && !text.ends_with('/')));
    assert!(paths.remove("/v1/topics/{topic}/keys/{*key}"));
    paths.extend(["/observe/crashes/{name}", "/console/{file}", "/v1/topics/{topic}/keys/{key}"]);
    paths
}

#[test]
fn the_description_has_exactly_the_paths_and_methods_that_are_served() {
    let api = Api::start();
    assert_eq!(api.description["info"]["version"], env!("CARGO_PKG_VERSION"));
    let paths = api.description["paths"].as_object().unwrap();
    assert_eq!(paths.keys().map(String::as_str).collect::<BTreeSet<_>>(), served_paths());
    for (path, methods) in paths {
        let target = path.replace("{topic}", "log").replace("{file}", "main.js");
        let target = target.replace("{name}", "latest").replace("{key}", "k");
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let (status, answer) = api.call(method, &target, "");
            let is_served = status != 405 && answer != "404 page not found\n";
            assert_eq!(methods.get(method.to_lowercase()).is_some(), is_served, "{method} {path}");
            if is_served && answer.is_object() {
                api.checked(method, path, &target, "");
            }
        }
    }
    for query in ["", "?partition=key"] {
        let path = "/v1/topics/{topic}/records";
        let body = r#"{"records":[{"value":"v"}]}"#;
        let target = format!("/v1/topics/log/records{query}");
        until("it is stored", || api.checked("POST", path, &target, body).0 == 200);
        api.checked("GET", path, "/v1/topics/log/records", "");
    }
}

#[test]
fn a_job_is_extended_returned_and_says_why_it_is_dead() {
    let api = Api::with_namespace(1);
    let job = of("q", json!({"uniqueKey": "u", "fairnessKey": "f", "attempts": 2}));
    let added = api.ok("/message/enqueue", json!([job, job]));
    let id = &added["msgIds"][0];
    assert_eq!(added, json!({"status": "created", "msgIds": [id, id], "existed": [false, true]}));
    assert_eq!(api.ok("/message/enqueue", job)["existed"], true);

    let ok = json!({"status": "ok"});
    let release = json!([{"id": api.take("q")["id"], "ack": false, "release": true}]);
    assert_eq!(api.ok("/message/ack", release), ok);
    let first = api.take("q");
    assert_eq!((&first["attempt"], &first["fairnessKey"]), (&json!(1), &json!("f")));
    let extend = json!([with(first.clone(), json!({"leaseSeconds": 3600}))]);
    assert_eq!(api.ok("/message/extend", extend.clone()), ok, "a delivery can be sent back");
    let leased = api.ok("/queue/list", of("q", json!({"state": "leased"})));
    let end = |delivery: &Value| delivery["leaseEndsMs"].as_i64().unwrap();
    assert!(end(&leased["messages"][0]) > end(&first) + 3_000_000, "{leased}");

    let fail = |job: Value, error: &str| {
        api.ok("/message/ack", json!([with(job, json!({"ack": false, "error": error}))]))
    };
    assert_eq!(fail(first, "first"), ok);
    let second = api.take("q");
    assert_eq!(second["lastFailure"]["error"], "first");
    assert_eq!(api.ok("/message/extend", extend)["withoutEffect"], json!([id]));
    assert_eq!(fail(second, "second"), ok);
    let dead = api.ok("/queue/peek", of("q.dead", json!({})))["messages"][0]["dead"].take();
    assert_eq!((&dead["attempts"], &dead["error"]), (&json!(2), &json!("second")));
    assert_eq!(api.ok("/message/get", json!({"id": id}))["currentTopic"], "q.dead");
    assert_eq!(api.ok("/message/redrive", json!({"id": id}))["count"], 1);

    let result = json!({"ack": true, "produce": {"topic": "log", "value": "done"}});
    assert_eq!(api.ok("/message/ack", json!([with(api.take("q"), result)])), ok);
    until("the result is appended", || {
        api.call("GET", "/v1/topics/log/records", "").1["records"][0]["value"] == "done"
    });
    assert_eq!(api.post("/message/get", json!({"id": id})).0, 404);
}

#[test]
fn delayed_messages_are_listed_page_by_page_and_removed() {
    let api = Api::with_namespace(2);
    let late = of("q", json!({"deliverAfterSeconds": 7200, "ttlSeconds": 3600}));
    assert!(api.ok("/message/enqueue", late)["warnings"][0].is_string());
    let id = api.ok("/message/enqueue", of("q", json!({})))["msgId"].take();
    assert_eq!(api.take("q")["id"], id);
    api.ok("/message/ack", json!([{"id": id, "ack": false, "delaySeconds": 600}]));
    let stats = api.ok("/queue/stats", json!({"namespace": "work"}));
    assert_eq!((&stats["queues"][0]["delayed"], list(&stats["shards"]).count()), (&json!(2), 2));
    let mut listed = 0;
    let mut from = Value::Null;
    until("the last page is read", || {
        let request = of("q", json!({"state": "delayed", "limit": 1, "from": from}));
        let page = api.ok("/queue/list", request);
        listed += list(&page["messages"]).count();
        from = page["next"].clone();
        from.is_null()
    });
    assert_eq!(listed, 2);

    for (path, mistake) in [
        ("/queue/purge", of("q", json!({"id": id}))),
        ("/queue/list", of("q", json!({"state": "leased", "from": "1"}))),
        ("/message/enqueue", json!([of("q", json!({})), {"namespace": "other", "topic": "q"}])),
        ("/message/ack", json!([{"id": id, "ack": true, "release": true}])),
        ("/message/ack", json!([{"id": id, "ack": false, "produce": {"topic": "log"}}])),
    ] {
        assert_eq!(api.post(path, mistake.clone()).0, 400, "{path} {mistake}");
    }
    assert_eq!(api.ok("/message/delete", json!({"id": id}))["count"], 1);
    assert_eq!(api.ok("/queue/purge", of("q", json!({})))["count"], 1);
    assert_eq!(api.ok("/queue/redrive", of("q.dead", json!({})))["count"], 0);
    assert_eq!(api.ok("/ns/resize", json!({"namespace": "work", "shards": 3}))["shards"], 3);
    api.ok("/ns/delete", json!({"namespace": "work"}));
    assert_eq!(api.post("/queue/stats", json!({"namespace": "work"})).0, 404);
}

#[test]
fn requests_of_earlier_versions_keep_their_meaning() {
    let api = Api::with_namespace(1);
    let id = api.ok("/message/enqueue", json!(["work", "q", 0, "p", "", 0, 0]))["msgId"].take();
    assert_eq!(api.take("q")["payload"], "p");
    assert_eq!(api.post("/message/ack", json!([{"id": id, "ack": true, "error": "none"}])).0, 400);
    assert_eq!(api.ok("/message/ack", json!([{"id": id, "ack": true}])), json!({"status": "ok"}));
}
