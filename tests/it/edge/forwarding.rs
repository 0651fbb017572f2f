//! The origin learns who asked under which name, and its redirects lead to that name.

use super::{Edge, Origin, reply};
use crate::harness::binary::run;
use duramen::testing::until;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn the_origin_learns_the_client_and_the_public_name() {
    let origin = Origin::answering(|request, _| {
        let names = ["host", "via", "x-forwarded-for", "x-forwarded-proto", "x-forwarded-host"];
        reply(200, "", &names.map(|name| request.header(name).unwrap_or_default()).join(" | "))
    });
    let edge = Edge::alone(&origin);
    let of_a_proxy = "via: 1.1 front\r\nx-forwarded-for: 192.0.2.1\r\nx-forwarded-for: 192.0.2.2\r\n\
                      x-forwarded-proto: https\r\nx-forwarded-host: shop.example\r\n";
    let host = origin.address;
    for method in ["GET", "DELETE"] {
        let direct = format!("{host} | 1.1 duramen | 127.0.0.1 | http | edge");
        assert_eq!(edge.ask(method, "/", "").body, direct);
        assert_eq!(edge.ask(method, "/", "connection: x-forwarded-host, via\r\n").body, direct);
        let proxied = "1.1 front, 1.1 duramen | 192.0.2.1, 192.0.2.2, 127.0.0.1 | https";
        let proxied = format!("{host} | {proxied} | shop.example");
        assert_eq!(edge.ask(method, "/", of_a_proxy).body, proxied);
    }
    assert!(edge.ask("GET", "http://shop.example/", "").body.ends_with("| shop.example"));
}

#[test]
fn a_redirect_leads_to_the_name_that_each_visitor_used() {
    // An origin that reads the forwarding headers, and one that does not.
    for header in ["x-forwarded-host", "host"] {
        let origin = Origin::answering(move |request, _| {
            let host = request.header(header).unwrap_or_default();
            reply(302, &format!("location: http://{host}/in\r\ncache-control: max-age=600\r\n"), "")
        });
        let edge = Edge::alone(&origin);
        for source in ["miss", "hit"] {
            for (lines, host) in [
                ("host: shop.example\r\nx-forwarded-host: other.example", "other.example"),
                ("host: third.example", "third.example"),
                ("host: shop.example", "shop.example"),
            ] {
                let answer = edge.send(&format!("GET / HTTP/1.1\r\n{lines}\r\n"), "");
                assert_eq!(answer.header("location").unwrap(), format!("http://{host}/in"));
                assert_eq!(answer.header("x-cache").unwrap(), source);
            }
        }
        let listed = run(&["edge", "ls", "--listen", &edge.address], b"");
        let listed: serde_json::Value = serde_json::from_slice(&listed.stdout).unwrap();
        assert_eq!(listed["entries"][1]["host"], "shop.example");
        assert_eq!(edge.ask("DELETE", "/", "").header("location").unwrap(), "http://edge/in");
    }
}

#[test]
fn each_public_name_has_its_own_answer_and_a_purge_covers_all() {
    let origin = Origin::start("cache-control: max-age=600\r\n");
    let directory = tempfile::TempDir::new().unwrap();
    let node = super::Binary::start(directory.path());
    let edge = Edge::start(&origin.url(), &node.rpc, &[]);
    let names = [
        "",
        "x-forwarded-host: a\r\n",
        "x-forwarded-proto: https\r\n",
        "x-forwarded-port: 81\r\n",
        "x-forwarded-prefix: /a\r\n",
        "forwarded: for=192.0.2.1;host=a\r\n",
    ];
    let bodies = || names.map(|name| edge.ask("GET", "/", name).body);
    let before = bodies();
    assert_eq!(origin.asked(), names.len());
    assert!(run(&["edge", "purge", "http://a/", "--addr", &node.rpc], b"").status.success());
    until("all are new", || bodies().iter().all(|body| !before.contains(body)));
}

#[test]
fn the_chunked_body_of_a_get_reaches_the_origin() {
    let origin = Origin::answering(|request, _| reply(200, "", &request.body));
    let head = "GET /search HTTP/1.1\r\nhost: edge\r\ntransfer-encoding: chunked\r\n";
    let body = "1\r\nq\r\n0\r\n\r\n";
    assert_eq!(Edge::alone(&origin).send(head, body).body, body);
}

#[test]
fn other_spellings_of_forwarding_headers_do_not_reach_the_origin() {
    let origin = Origin::answering(|request, _| reply(200, "", &request.head));
    let edge = Edge::alone(&origin);
    let lines = "X_Forwarded_Host: junk\r\nx-forwarded_prefix: junk\r\nx_forwarded_for: junk\r\n\
                 x.forwarded.proto: junk\r\nx_other: kept\r\n";
    for method in ["GET", "DELETE"] {
        let seen = edge.ask(method, "/", lines).body;
        assert!(!seen.contains("junk") && seen.contains("x_other: kept"), "{seen}");
    }
}

#[test]
fn a_redirect_with_the_public_protocol_and_the_origins_host_is_rewritten() {
    let origin = Origin::answering(|request, _| {
        let host = request.header("host").unwrap_or_default();
        reply(302, &format!("location: https://{host}/login\r\n"), "")
    });
    let edge = Edge::alone(&origin);
    let location = |lines| edge.ask("GET", "/", lines).header("location").unwrap();
    assert_eq!(location("x-forwarded-proto: https\r\n"), "https://edge/login");
    assert_eq!(location(""), format!("https://{}/login", origin.address));
}

#[test]
fn a_request_does_not_wait_for_one_under_another_public_name() {
    let is_served = Arc::new(AtomicBool::new(false));
    let may_fail = Arc::clone(&is_served);
    let origin = Origin::answering(move |request, _| {
        if request.header("x-forwarded-host").as_deref() != Some("junk") {
            return reply(200, "", "page");
        }
        until("the other visitor is served", || may_fail.load(Ordering::SeqCst));
        String::new()
    });
    let edge = Edge::alone(&origin);
    std::thread::scope(|scope| {
        let junk = scope.spawn(|| edge.ask("GET", "/", "x-forwarded-host: junk\r\n"));
        until("the origin has the first request", || origin.asked() == 1);
        assert_eq!(edge.ask("GET", "/", "").body, "page");
        is_served.store(true, Ordering::SeqCst);
        assert_eq!(junk.join().unwrap().status(), "502");
    });
}
