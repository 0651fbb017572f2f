//! Fuzzes the headers that the edge cache parses: a client's `Forwarded` and `X-Forwarded-*`, and the origin's
//! `Location`.

use ::http::header::{FORWARDED, HOST, HeaderName, HeaderValue};
use ::http::request::Parts;
use ::http::{Request, Uri};
use duramen_edge::fuzz::{forward, redirect};
use std::net::{IpAddr, Ipv4Addr};

const KINDS: u8 = 3;
/// The HTTP server rejects requests with more headers than this.
const HEADERS_MAX: usize = 100;
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const OTHER_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
const ORIGINS: [&str; 2] = ["http://app", "https://app:8443"];

pub(super) fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = super::choice(bytes, KINDS) else { return };
    match kind {
        0 => forwarded(bytes),
        1 => headers(bytes),
        _ => location(bytes),
    }
}

fn request() -> Parts {
    let request = Request::get("/a").header(HOST, "shop.example").body(());
    request.expect("a valid request").into_parts().0
}

/// Splits `bytes` at the first `separator`, and returns the parts before and after it.
fn split(bytes: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == separator);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// Checks that the edge cache keeps the responses for different hosts apart, but shares responses between clients.
///
/// The cache separates responses by the name that `forward` returns. Changing `host=` in the `Forwarded` header must
/// change that name, and changing the client address in `for=` must not. The input supplies the rest of the header,
/// and its first line feed marks where `host=` is inserted.
fn forwarded(bytes: &[u8]) {
    let (before, after) = split(bytes, b'\n');
    let name = |client: &str, host: &str| {
        let value = [client.as_bytes(), before, host.as_bytes(), after].concat();
        let mut request = request();
        request.headers.insert(FORWARDED, HeaderValue::from_bytes(&value).ok()?);
        Some(forward(&mut request, CLIENT).0)
    };
    if name("", "").is_none() {
        return;
    }
    assert_ne!(name("", "host=one"), name("", "host=two"), "two hosts share their responses");
    assert_eq!(name("for=192.0.2.1,", ""), name("For=\"[2001:db8::1]\",", ""), "two clients");
}

/// Checks that the origin learns the client's address and that a redirect keeps its path, whatever headers the client
/// sends. The input has one header per line.
fn headers(bytes: &[u8]) {
    let mut request = request();
    for line in bytes.split(|byte| *byte == b'\n').take(HEADERS_MAX) {
        let (name, value) = split(line, b':');
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value))
        {
            request.headers.append(name, value);
        }
    }
    let (other_name, _) = forward(&mut request.clone(), OTHER_CLIENT);
    let (name, host) = forward(&mut request, CLIENT);
    assert_eq!(name, other_name, "the name depends on the client");
    assert!(host.bytes().all(|byte| matches!(byte, b' '..=b'~')), "not printable: {host:?}");
    let lines: Vec<_> = request.headers.get_all("x-forwarded-for").iter().collect();
    assert!(matches!(lines[..], [line] if line.as_bytes().ends_with(b"192.0.2.1")), "{lines:?}");
    let location = HeaderValue::from_static("http://app/b");
    let public = redirect(location, &request, &Uri::from_static(ORIGINS[0]));
    assert!(public.as_bytes().ends_with(b"/b"), "{public:?}");
}

/// Checks that rewriting a `Location` header either changes nothing, or only replaces the origin with the public name.
fn location(bytes: &[u8]) {
    let Ok(location) = HeaderValue::from_bytes(bytes) else { return };
    let mut request = request();
    forward(&mut request, CLIENT);
    for origin in ORIGINS.map(Uri::from_static) {
        let public = redirect(location.clone(), &request, &origin);
        if public == location {
            continue;
        }
        let path = public.as_bytes().strip_prefix(b"http://shop.example").expect("the public name");
        assert!(path.first().is_none_or(|byte| b"/?#".contains(byte)), "another host: {public:?}");
        assert!(bytes.ends_with(path), "another path: {public:?}");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        (0, "for=192.0.2.60;proto=https;\n;by=203.0.113.43"),
        (0, "For=\"[2001:db8::1]:4711\", for=unknown;\n"),
        (0, "for=\"a;\n\",by= =;;,"),
        (
            1,
            "x-forwarded-host:a.example, b.example\nx-forwarded-proto:https\nx-forwarded-for:10.0.0.1",
        ),
        (1, "x_forwarded_host:a.example\nx.forwarded.for:1\nvia:1.0 proxy\nforwarded:for=a;host=b"),
        (2, "http://app/b?c#d"),
        (2, "HTTP://App:80"),
        (2, "https://user@app:8443//other.example"),
        (2, "/b?to=http://app/"),
        (2, "http://[::1]:80/a"),
    ];
    texts.map(|(kind, text)| super::of_kind(kind, text)).to_vec()
}
