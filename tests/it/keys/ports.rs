//! Keys in HTTP and on the command line.

use super::*;
use crate::harness::binary::run;
use serde_json::{Value, json};
use std::io::{Read, Write};

/// The status, the head in lower case, and the body.
fn http(node: &TestNode, line: &str, header: &str, body: &[u8]) -> (u16, String, Vec<u8>) {
    let mut stream = std::net::TcpStream::connect(node.http_addr()).unwrap();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {}\r\n",
        body.len()
    );
    let header = if header.is_empty() { String::new() } else { format!("{header}\r\n") };
    stream.write_all(&[head.as_bytes(), header.as_bytes(), b"\r\n", body].concat()).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let end = answer.windows(4).position(|it| it == b"\r\n\r\n").unwrap();
    let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();
    (head[9..12].parse().unwrap(), head, answer[end + 4..].to_vec())
}

fn etag(head: &str) -> Option<&str> {
    head.lines().find_map(|line| line.strip_prefix("etag: "))
}

#[test]
fn in_http_the_body_is_the_value_and_the_version_its_etag() {
    let node = node_with(2, TABLE);
    let ask = |method: &str, header: &str, body: &[u8]| {
        http(&node, &format!("{method} /v1/topics/t/keys/a/b%ff"), header, body)
    };
    let (status, _, missing) = ask("GET", "", b"");
    assert_eq!(
        (status, &serde_json::from_slice::<Value>(&missing).unwrap()["error"]["code"]),
        (404, &json!("no_such_key"))
    );
    let page = b"\xef\xbb\xbf<script>alert(1)</script>\xff";
    let (status, head, _) = ask("PUT", "if-none-match: *\r\ncontent-type: text/html", page);
    let first = etag(&head).unwrap();
    let (read, head, body) = ask("GET", "", b"");
    assert_eq!((status, read, etag(&head), &body[..]), (200, 200, Some(first), &page[..]));
    for header in [
        "content-type: application/octet-stream",
        "x-content-type-options: nosniff",
        "content-security-policy: sandbox",
    ] {
        assert!(head.contains(header), "{head}");
    }
    assert!(block_on(keys(&node).get(&b"a/b\xff"[..])).unwrap().is_some());
    assert_eq!(ask("GET", &format!("if-none-match: \"x\", W/{first}"), b"").0, 304);
    let (status, head, _) = ask("PUT", &format!("if-match: {first}"), b"");
    let second = etag(&head).unwrap();
    assert_eq!((status, ask("GET", "", b"").2), (200, Vec::new()), "an empty value is a value");
    for (method, header) in [
        ("PUT", format!("if-match: {first}")),
        ("DELETE", format!("if-match: W/{second}")),
        ("GET", format!("if-match: {first}")),
    ] {
        let (status, head, _) = ask(method, &header, b"");
        assert_eq!((status, etag(&head)), (412, Some(second)), "{method} {header}");
    }
    assert_eq!(ask("DELETE", &format!("if-match: {second}"), b"").0, 200);
    assert_eq!(
        (ask("GET", "", b"").0, ask("DELETE", "if-match: *", b"").0, ask("POST", "", b"").0),
        (404, 412, 405)
    );
    assert_eq!(http(&node, "PUT /v1/topics/t/keys/k?if_absent=true", "", b"").0, 400);
}

#[test]
fn the_commands_tell_a_missing_key_and_a_conflict_by_their_exit_codes() {
    let node = node_with(2, TABLE);
    let address = node.rpc_addr().to_string();
    let typed = |line: &str, input: &[u8]| {
        let output = run(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>(), input);
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    let (code, version) = typed("put t a -1 --if-absent", b"");
    let version = version.trim();
    assert_eq!((code, typed("put t b", b"two\nlines").0), (0, 0));
    assert_eq!(typed("get t b none a", b""), (66, "two\nlines\n-1\n".into()));
    assert_eq!(typed("get t a --with-version", b""), (0, format!("{version} -1\n")));
    let lines: Vec<Value> =
        typed("get t a none --json", b"").1.lines().map(|it| it.parse().unwrap()).collect();
    assert_eq!(
        (&lines[0]["value"], &lines[0]["version"], &lines[0]["found"]),
        (&json!("-1"), &json!(version), &json!(true))
    );
    assert_eq!(lines[1], json!({"key": "none", "found": false}));
    let (code, conflict) = typed("put t a 2 --if-absent --json", b"");
    assert_eq!(
        (code, conflict.parse::<Value>().unwrap()),
        (65, json!({"stored": false, "version": version}))
    );
    assert_eq!(typed(&format!("delete t a --if-version {version}"), b""), (0, String::new()));
    assert_eq!((typed("delete t a --if-present", b"").0, typed("get missing a", b"").0), (65, 64));
    assert_eq!(typed("consume t --where-key b", b""), (0, "two\nlines\n".into()));
}

#[test]
fn conditional_requests_follow_rfc_9110() {
    let node = node_with(1, TABLE);
    let request = |method: &str, header: &str, body: &[u8]| {
        http(&node, &format!("{method} /v1/topics/t/keys/k"), header, body)
    };
    let (_, head, _) = request("PUT", "", b"first");
    let tag = etag(&head).unwrap();
    let unquoted = tag.trim_matches('"');
    assert_eq!(request("GET", &format!("if-match: {unquoted}"), b"").0, 200);
    for method in ["GET", "HEAD"] {
        let (status, head, body) = request(method, &format!("if-none-match: {unquoted},"), b"");
        assert_eq!((status, body), (304, Vec::new()));
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        assert!(matches!(length, None | Some("5")), "{head}");
        assert!(head.contains("cross-origin-resource-policy: same-origin"), "{head}");
    }
    assert_eq!(request("PUT", "if-match: ", b"lost").0, 400);
    let date = "if-unmodified-since: Mon, 28 Dec 2026 08:00:00 GMT";
    assert_eq!(request("PUT", &format!("if-match: {tag},\r\n{date}"), b"second").0, 200);
    assert_eq!(request("GET", "", b"").2, b"second");
}

#[test]
fn the_commands_say_that_keys_with_a_schema_do_not_match_their_text() {
    let node = node_with(1, TABLE);
    let address = node.rpc_addr().to_string();
    let typed = |line: &str| {
        let output = run(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>(), b"");
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(typed("delete t ada"), (0, String::new()));
    assert!(!typed("get t ada").1.contains("schema"));

    let schema = br#"{"schema": "\"string\""}"#;
    let json = "content-type: application/json";
    assert_eq!(http(&node, "POST /subjects/t-key/versions", json, schema).0, 200);
    for (line, code, advice) in
        [("get t ada", 66, "--where-key"), ("delete t ada", 0, "--encode-key")]
    {
        // On a busy machine the registry may respond later than the command waits for its hint.
        node.until("the command gives the hint", |_| {
            let (exit_code, stderr) = typed(line);
            assert_eq!(exit_code, code, "{stderr}");
            stderr.contains("the subject t-key exists") && stderr.contains(advice)
        });
    }
}

#[test]
fn a_repeated_http_write_with_a_producer_id_does_not_conflict_with_itself() {
    let node = node_with(2, TABLE);
    let create_key = |producer_id: u32| {
        let line = format!("PUT /v1/topics/t/keys/k?producer_id={producer_id}&sequence=0");
        let (status, _, body) = http(&node, &line, "if-none-match: *", b"v");
        (status, serde_json::from_slice::<Value>(&body).unwrap())
    };
    let first = create_key(7);
    assert_eq!((first.0, &first.1["partitions"]), (200, &json!(2)));
    assert_eq!(create_key(7), first);
    assert_eq!(create_key(8).0, 412);
}
