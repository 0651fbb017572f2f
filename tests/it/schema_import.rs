// `duramen schema import` from registries that truncate lists, limit requests, or hold what duramen cannot parse.

use crate::harness::binary::{http, run};
use crate::schemas::printed;
use duramen::testing::TestNode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

/// Two enums of one file cannot have a value of the same name.
const INVALID_PROTO: &str =
    "syntax = \"proto3\";\nenum A { NONE = 0; }\nenum B { NONE = 0; }\nmessage M { A a = 1; }\n";

type Hook = Box<dyn FnMut(&str) -> Option<(u16, Value)> + Send>;

/// Another registry, on loopback. It does not report its highest id.
struct Source {
    /// Each has `subject`, `version`, `id` and `schema`, and may have `deleted`. Without a subject it has only its id.
    versions: Vec<Value>,
    list_entries_max: usize,
    has_paging: bool,
    /// Whether it tells which versions have an id.
    has_uses: bool,
    /// May respond to a request's target in the registry's place.
    hook: Hook,
}

fn version(subject: &str, number: i32, id: u32) -> Value {
    let schema = json!({"type": "fixed", "name": format!("F{id}"), "size": 1}).to_string();
    json!({"subject": subject, "version": number, "id": id, "schema": schema})
}

impl Source {
    fn of(versions: Vec<Value>) -> Self {
        let hook = Box::new(|_: &str| None);
        Self { versions, list_entries_max: usize::MAX, has_paging: true, has_uses: true, hook }
    }

    /// Returns its URL.
    fn start(mut self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let Some(target) = head.first().and_then(|line| line.split(' ').nth(1)) else {
                    continue;
                };
                let found = (self.hook)(target).or_else(|| Some((200, self.page(target)?)));
                let missing = || (404, json!({"error_code": 40401, "message": "not found"}));
                let (status, body) = found.unwrap_or_else(missing);
                let retry_after = if status == 429 { "retry-after: 1\r\n" } else { "" };
                let body = body.to_string();
                let response = format!(
                    "HTTP/1.1 {status} X\r\nconnection: close\r\n{retry_after}content-length: {}\r\n\r\n{body}",
                    body.len()
                );
                // The command's outcome shows whether it has arrived.
                let _ = (&stream).write_all(response.as_bytes());
            }
        });
        url
    }

    fn page(&self, target: &str) -> Option<Value> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: BTreeMap<_, _> = query.split('&').filter_map(|it| it.split_once('=')).collect();
        let offset = match query.get("offset") {
            Some(offset) if self.has_paging => offset.parse().unwrap(),
            _ => 0,
        };
        let list = |mut entries: Vec<Value>| -> Value {
            entries.dedup();
            entries.into_iter().skip(offset).take(self.list_entries_max).collect()
        };
        let with_deleted = query.get("deleted") == Some(&"true");
        let mut shown = self
            .versions
            .iter()
            .filter(|it| it["subject"].is_string() && (with_deleted || it["deleted"] != true));
        let number = |text: &str| text.parse::<i64>().unwrap();
        let parts: Vec<_> = path[1..].split('/').collect();
        match parts[..] {
            ["subjects"] => Some(list(shown.map(|it| it["subject"].clone()).collect())),
            ["subjects", name, "versions"] => {
                let name = name.replace("%3A", ":");
                let own = shown.filter(|it| it["subject"] == name);
                Some(list(own.map(|it| it["version"].clone()).collect()))
            }
            ["subjects", name, "versions", at] => {
                let name = name.replace("%3A", ":");
                shown.find(|it| it["subject"] == name && it["version"] == number(at)).cloned()
            }
            ["schemas", "ids", id] => {
                self.versions.iter().find(|it| it["id"] == number(id)).cloned()
            }
            ["schemas", "ids", id, "versions"] if self.has_uses => {
                Some(shown.filter(|it| it["id"] == number(id)).cloned().collect())
            }
            _ => None,
        }
    }
}

/// Returns the exit code of a command, and its standard error.
fn command(node: &TestNode, line: &str, input: &str) -> (i32, String) {
    let line = format!("{line} --addr {}", node.rpc_addr());
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), input.as_bytes());
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Asserts the exit code of an import, and returns its standard error.
#[track_caller]
fn import(node: &TestNode, source: Source, code: i32) -> String {
    let (found, errors) = command(node, &format!("schema import --from {}", source.start()), "");
    assert_eq!(found, code, "{errors}");
    errors
}

fn revive(node: &TestNode, source: Source) -> String {
    let line = format!("schema import --revive-deleted --from {}", source.start());
    let (code, notes) = command(node, &line, "");
    assert_eq!(code, 0, "{notes}");
    notes
}

fn request(node: &TestNode, line: &str, body: &Value) -> Value {
    let (method, target) = line.split_once(' ').unwrap();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    serde_json::from_str(&http(&node.http_addr().to_string(), method, target, &body).1).unwrap()
}

fn get(node: &TestNode, target: &str) -> Value {
    request(node, &format!("GET {target}"), &Value::Null)
}

fn summary(versions: &[Value]) -> Vec<Value> {
    let row = |it: &Value| json!([it["subject"], it["version"], it["id"], it["deleted"] == true]);
    versions.iter().map(row).collect()
}

/// More subjects and versions than a list of two holds. The last subject has only an id that the first has too.
fn beyond_two() -> Vec<Value> {
    let mut versions = vec![
        version("a", 1, 1),
        version("a", 2, 2),
        version("a", 3, 3),
        version("a", 4, 4),
        version("b", 1, 7),
        version("c", 1, 5),
        version("d", 1, 12),
        version("e", 1, 1),
    ];
    versions[2]["deleted"] = true.into();
    versions
}

#[test]
fn truncated_lists_are_completed_by_paging_or_by_the_ids() {
    for has_paging in [true, false] {
        let node = TestNode::start();
        let source = Source {
            list_entries_max: 2,
            has_paging,
            has_uses: !has_paging,
            ..Source::of(beyond_two())
        };
        import(&node, source, 0);
        let imported = get(&node, "/schemas?deleted=true");
        assert_eq!(summary(imported.as_array().unwrap()), summary(&beyond_two()), "{has_paging}");
        let next = request(&node, "POST /subjects/new/versions", &json!({"schema": "\"int\""}));
        assert_eq!(next["id"], 1_000_013, "the source may have deleted higher ids");
    }
}

#[test]
fn a_list_that_cannot_be_completed_fails_the_import_but_its_ids_are_served() {
    let node = TestNode::start();
    let source = Source {
        list_entries_max: 2,
        has_paging: false,
        has_uses: false,
        ..Source::of(beyond_two())
    };
    let errors = import(&node, source, 1);
    assert!(errors.contains("lists 2 subjects, but has more schemas"), "{errors}");
    assert_eq!(get(&node, "/schemas/ids/12")["schema"], version("d", 1, 12)["schema"]);
}

#[test]
fn an_id_without_a_subject_is_served_too() {
    let node = TestNode::start();
    let orphan = json!({"id": 2, "schema": "\"long\""});
    let notes = import(&node, Source::of(vec![version("a", 1, 1), orphan]), 0);
    assert!(notes.contains("the id 2 without a subject"), "{notes}");
    assert_eq!(get(&node, "/schemas/ids/2")["schema"], "\"long\"");
    assert_eq!(get(&node, "/subjects"), json!(["a"]));
}

#[test]
fn reads_are_repeated_after_the_pause_that_the_source_asks_for() {
    let node = TestNode::start();
    let mut requests = 0;
    let mut limited_at: Option<Instant> = None;
    let hook = Box::new(move |_: &str| {
        requests += 1;
        let is_early = limited_at.is_some_and(|at| at.elapsed() < Duration::from_secs(1));
        let status = match requests {
            _ if is_early => 400,
            1 | 2 => 503,
            5 => {
                limited_at = Some(Instant::now());
                429
            }
            _ => return None,
        };
        Some((status, json!({"error_code": status, "message": "not now"})))
    });
    let versions = vec![version("a", 1, 1), version("b", 1, 2)];
    import(&node, Source { hook, ..Source::of(versions) }, 0);
    assert_eq!(get(&node, "/subjects"), json!(["a", "b"]));
}

#[test]
fn a_schema_that_cannot_be_parsed_is_served_and_found_and_its_other_uses_say_why_they_fail() {
    let node = TestNode::start();
    let invalid = json!({"subject": "log-value", "version": 1, "id": 1, "schemaType": "PROTOBUF",
        "schema": INVALID_PROTO, "references": null});
    let dangling = json!({"subject": "other", "version": 1, "id": 2, "schema": "[\"Gone\"]",
        "references": [{"name": "Gone", "subject": "gone", "version": 1}]});
    let notes = import(&node, Source::of(vec![invalid.clone(), dangling.clone()]), 0);
    assert!(
        notes.contains("version 1 of log-value is served") && notes.contains("NONE"),
        "{notes}"
    );
    import(&node, Source::of(vec![invalid, dangling]), 0);
    assert_eq!(get(&node, "/schemas/ids/1")["schema"], INVALID_PROTO);
    assert_eq!(get(&node, "/schemas/ids/2")["references"][0]["subject"], "gone");

    let body = json!({"schemaType": "PROTOBUF", "schema": INVALID_PROTO});
    assert_eq!(request(&node, "POST /subjects/log-value", &body)["id"], 1);
    assert_eq!(request(&node, "POST /subjects/log-value/versions", &body)["id"], 1);
    let unknown = json!({"schemaType": "PROTOBUF", "schema": INVALID_PROTO.replace('M', "N")});
    assert_eq!(request(&node, "POST /subjects/new/versions", &unknown)["error_code"], 42201);

    printed(&node, "produce log", "\0\0\0\0\x01\0\n");
    let (code, errors) = command(&node, "consume log --decode", "");
    assert!(code == 0 && errors.contains("not decoded") && errors.contains("NONE"), "{errors}");
    let next = "syntax = \"proto3\"; message M { int32 a = 1; }";
    let add = "schema add log-value - --type protobuf";
    let (code, errors) = command(&node, add, next);
    assert!(code == 1 && errors.contains("version 1 cannot be parsed"), "{errors}");
    printed(&node, "schema level log-value --set NONE", "");
    printed(&node, add, next);
}

#[test]
fn a_repeated_import_follows_the_sources_deletions_and_notes_what_it_does_not_copy() {
    let node = TestNode::start();
    let mut versions = vec![version("a", 1, 1), version("a", 2, 2), version("b", 1, 3)];
    import(&node, Source::of(versions.clone()), 0);
    printed(&node, "schema delete a", "");
    versions[2]["deleted"] = true.into();
    let hook = Box::new(|target: &str| match target {
        "/mode/a" => Some((200, json!({"mode": "READONLY"}))),
        "/config/a" => Some((200, json!({"compatibilityLevel": "FULL", "alias": "b"}))),
        _ => None,
    });
    let notes = revive(&node, Source { hook, ..Source::of(versions.clone()) });
    assert_eq!(
        summary(get(&node, "/schemas?deleted=true").as_array().unwrap()),
        summary(&versions)
    );
    assert!(notes.contains("mode READONLY of a") && notes.contains("not copied: alias"), "{notes}");
}

#[test]
fn only_a_used_id_gets_the_advice_to_delete_and_no_reference_changes_its_meaning() {
    let node = TestNode::start();
    let errors = import(&node, Source::of(vec![version(":.dev:a", 1, 1), version("b", 1, 1)]), 1);
    assert!(errors.contains("contexts") && !errors.contains("--permanent"), "{errors}");

    let referring = json!({"subject": "c", "version": 1, "id": 3, "schema": "[\"F2\"]",
        "references": [{"name": "F2", "subject": "b", "version": 1}]});
    let errors = import(&node, Source::of(vec![version("b", 1, 2), referring]), 1);
    assert!(errors.contains("--permanent") && errors.contains("which was rejected"), "{errors}");
    assert_eq!(get(&node, "/schemas/ids/3")["error_code"], 40403);
}

#[test]
fn a_source_that_cannot_page_is_searched_by_its_ids_and_gets_a_note() {
    let versions = vec![version("a", 1, 1), version("b", 1, 2), version("c", 1, 1)];
    let node = TestNode::start();
    let source = Source { list_entries_max: 2, has_paging: false, ..Source::of(versions) };
    let notes = import(&node, source, 0);
    assert_eq!(get(&node, "/subjects"), json!(["a", "b", "c"]));
    assert!(notes.contains("nothing proves that it has only the 3 subjects"), "{notes}");
}

#[test]
fn a_source_that_rejects_the_limit_is_paged_by_offset() {
    let versions = vec![version("a", 1, 1), version("b", 1, 2), version("c", 1, 90)];
    let hook = Box::new(|target: &str| {
        target.contains("limit=").then(|| (400, json!({"error_code": 400, "message": "limit"})))
    });
    let node = TestNode::start();
    let notes = import(&node, Source { list_entries_max: 2, hook, ..Source::of(versions) }, 0);
    assert_eq!(get(&node, "/subjects"), json!(["a", "b", "c"]));
    assert!(!notes.contains("nothing proves"), "{notes}");
}

#[test]
fn a_repeated_import_keeps_local_deletions_and_warns_of_each_that_it_undoes() {
    let node = TestNode::start();
    let mut versions = vec![version("a", 1, 1), version("b", 1, 2)];
    import(&node, Source::of(versions.clone()), 0);
    printed(&node, "schema delete a", "");
    printed(&node, "schema delete b", "");
    versions.push(json!({"subject": "c", "version": 1, "id": 3, "schema": "[\"F2\"]",
        "references": [{"name": "F2", "subject": "b", "version": 1}]}));

    let url = Source::of(versions.clone()).start();
    let (code, notes) = command(&node, &format!("schema import --from {url}"), "");
    assert!(code == 0 && notes.contains("version 1 of b is active again"), "{notes}");
    assert_eq!(get(&node, "/subjects"), json!(["b", "c"]));

    let notes = revive(&node, Source::of(versions));
    assert!(notes.contains("version 1 of a is active again"), "{notes}");
}
