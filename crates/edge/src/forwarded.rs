//! The forwarding headers, which tell the origin about the client and the address that it requested. This module does
//! no I/O.

use http::header::{FORWARDED, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION, VIA};
use http::request::Parts;
use http::{Method, Uri, Version};
use std::net::IpAddr;

/// The addresses of the client and of the proxies in front of the edge.
pub const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: &str = "x-forwarded-host";
const X_FORWARDED_PROTO: &str = "x-forwarded-proto";
/// The headers, besides `Forwarded`, from which web frameworks build links and redirects. Few frameworks list them in
/// `Vary`, so the cache always keeps separate responses for different values.
const PUBLIC_NAME_HEADERS: [&str; 8] = [
    X_FORWARDED_HOST,
    X_FORWARDED_PROTO,
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
];

/// The address under which a client sees the site (host, protocol, port and prefix), as the forwarding headers report
/// it to the origin. Requests share cached responses only if this address is the same.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct PublicSiteAddress(Vec<u8>);

impl PublicSiteAddress {
    /// Reads the site's public address from request headers that have passed through [`add_forwarding_headers`].
    pub fn of(headers: &HeaderMap) -> Self {
        // Line feeds and zero bytes are safe separators, because a header value contains neither.
        let mut text = Vec::new();
        for name in PUBLIC_NAME_HEADERS {
            for line in headers.get_all(name) {
                text.extend_from_slice(line.as_bytes());
                text.push(b'\n');
            }
            text.push(0);
        }
        for line in headers.get_all(FORWARDED) {
            for pair in line.as_bytes().split_inclusive(|byte| b",;".contains(byte)) {
                match pair.split_last() {
                    Some((end @ (b',' | b';'), _)) if names_a_machine(pair) => text.push(*end),
                    _ if names_a_machine(pair) => {}
                    _ => text.extend_from_slice(pair),
                }
            }
            text.push(b'\n');
        }
        Self(text)
    }

    /// Returns the host, as printable ASCII.
    pub fn host(&self) -> String {
        let host = self.0.split(|byte| matches!(byte, b'\n' | 0)).next();
        host.unwrap_or_default().escape_ascii().to_string()
    }

    /// Returns the memory that the address occupies, in bytes.
    pub fn len_bytes(&self) -> usize {
        self.0.capacity()
    }
}

/// Adds `Via` and the `X-Forwarded-` headers to the request of the client at `peer`. Existing `X-Forwarded-Host` and
/// `X-Forwarded-Proto` headers are kept, because the edge has no TLS and often runs behind a proxy that sets them.
pub fn add_forwarding_headers(request: &mut Parts, peer: IpAddr) {
    let misspelled: Vec<_> =
        request.headers.keys().filter(|name| resembles_forwarding_header(name)).cloned().collect();
    for name in misspelled {
        request.headers.remove(name);
    }
    let via = if request.version == Version::HTTP_10 { "1.0 duramen" } else { "1.1 duramen" };
    append(&mut request.headers, VIA, via);
    append(&mut request.headers, X_FORWARDED_FOR, &peer.to_canonical().to_string());
    // An absolute URL in the request line overrides `Host` (RFC 9112, 3.2.2).
    let host = request.uri.authority().map(|host| host.as_str().as_bytes());
    let host = host.or_else(|| request.headers.get(HOST).map(HeaderValue::as_bytes));
    let host = host.and_then(|host| HeaderValue::from_bytes(&host.to_ascii_lowercase()).ok());
    if let Some(host) = host {
        request.headers.entry(X_FORWARDED_HOST).or_insert(host);
    }
    request.headers.entry(X_FORWARDED_PROTO).or_insert(HeaderValue::from_static("http"));
}

/// Replaces the origin's address in `Location` with the address that the client requested. This is needed for origins
/// that build redirects from `Host` alone.
pub fn rewrite_location(response: &mut HeaderMap, request: &Parts, origin: &Uri) {
    let location = response.get(LOCATION).and_then(|old| public_location(old, request, origin));
    if let Some(location) = location {
        response.insert(LOCATION, location);
    }
}

fn public_location(location: &HeaderValue, request: &Parts, origin: &Uri) -> Option<HeaderValue> {
    let location = location.as_bytes();
    let slashes = location.windows(3).position(|three| three == b"://")? + 3;
    let host_bytes = location[slashes..].iter().take_while(|byte| !b"/?#".contains(byte)).count();
    let (server, path) = location.split_at(slashes + host_bytes);
    let server = Uri::try_from(server).ok()?;
    // In a list, the first entry is from the proxy nearest to the client.
    let first = |name: &str| {
        let list = request.headers.get(name)?.as_bytes();
        list.split(|byte| *byte == b',').next().map(<[u8]>::trim_ascii)
    };
    let protocol = first(X_FORWARDED_PROTO)?;
    // An origin may build the redirect from the client's scheme and its own `Host` header. A missing port therefore
    // means the default port of the origin's scheme, even if the redirect has another scheme.
    let usual_port = if origin.scheme_str() == Some("https") { 443 } else { 80 };
    let port = |uri: &Uri| uri.port_u16().unwrap_or(usual_port);
    let is_origin = (server.scheme() == origin.scheme()
        || server.scheme_str()?.as_bytes().eq_ignore_ascii_case(protocol))
        && server.host()?.eq_ignore_ascii_case(origin.host()?)
        && port(&server) == port(origin);
    // If a redirect keeps the path, it changes only the host or protocol. Rewriting such a redirect would create a
    // loop.
    let is_same_url = matches!(request.method, Method::GET | Method::HEAD)
        && request.uri.path_and_query().is_some_and(|request| request.as_str().as_bytes() == path);
    if !is_origin || is_same_url {
        return None;
    }
    let public = [protocol, &b"://"[..], first(X_FORWARDED_HOST)?, path];
    HeaderValue::from_bytes(&public.concat()).ok()
}

/// Returns whether an origin could mistake this header for a forwarding header. CGI and WSGI do not distinguish `_`
/// from `-`, and PHP treats `.` the same way.
fn resembles_forwarding_header(name: &HeaderName) -> bool {
    const LIKE_A_HYPHEN: [char; 2] = ['_', '.'];
    name.as_str().contains(LIKE_A_HYPHEN) && {
        let read = name.as_str().replace(LIKE_A_HYPHEN, "-");
        PUBLIC_NAME_HEADERS.contains(&read.as_str()) || read == X_FORWARDED_FOR.as_str()
    }
}

/// Returns whether a parameter of the `Forwarded` header is a plain `for=` or `by=`, which only identifies a client or
/// a proxy. A second `=` disqualifies it, because a lenient origin could read that as a further parameter.
fn names_a_machine(pair: &[u8]) -> bool {
    let mut parts = pair.split(|byte| *byte == b'=');
    let key = parts.next().unwrap_or_default().trim_ascii();
    (key.eq_ignore_ascii_case(b"for") || key.eq_ignore_ascii_case(b"by")) && parts.count() == 1
}

/// Appends an entry to a comma-separated header. The result is a single header line, because many servers read only
/// one.
fn append(headers: &mut HeaderMap, name: HeaderName, entry: &str) {
    let mut list: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
    list.push(entry.as_bytes());
    if let Ok(list) = HeaderValue::from_bytes(&list.join(&b", "[..])) {
        headers.insert(name, list);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;
    use proptest::prelude::*;

    fn asked(lines: &[(&str, &str)]) -> Parts {
        let mut request = Request::get("/a").header(HOST, "Shop.example");
        for (name, value) in lines {
            request = request.header(*name, *value);
        }
        let (mut asked, ()) = request.body(()).unwrap().into_parts();
        add_forwarding_headers(&mut asked, [192, 0, 2, 1].into());
        asked
    }

    fn rewritten(location: &str, origin: &str) -> String {
        let mut response = HeaderMap::new();
        response.insert(LOCATION, location.parse().unwrap());
        rewrite_location(&mut response, &asked(&[]), &origin.parse().unwrap());
        String::from_utf8_lossy(response[LOCATION].as_bytes()).into_owned()
    }

    #[test]
    fn only_redirects_to_the_origin_are_rewritten() {
        for (location, public) in [
            ("http://app/b?c#d", "http://shop.example/b?c#d"),
            ("HTTP://App:80", "http://shop.example"),
            ("http://app//other.example", "http://shop.example//other.example"),
        ] {
            assert_eq!(rewritten(location, "http://app"), public);
        }
        for other in
            ["/b?to=http://app/", "https://app/b", "http://app:81/b", "http://app.example/b"]
        {
            assert_eq!(rewritten(other, "http://app"), other);
        }
        assert_eq!(rewritten("https://app/a", "https://app"), "https://app/a", "no loop");
    }

    #[test]
    fn the_name_does_not_depend_on_the_client() {
        let name = |forwarded| PublicSiteAddress::of(&asked(&[("forwarded", forwarded)]).headers);
        assert_eq!(name("for=192.0.2.2;host=a"), name("For=\"[2001:db8::1]\";host=a"));
        assert_eq!(name("host=a;for=192.0.2.2").host(), "shop.example");
    }

    proptest! {
        #[test]
        fn a_host_anywhere_in_forwarded_is_part_of_the_name(
            before in "(for|by|[=;, \"a])*",
            after in "(for|by|[=;, \"a])*",
        ) {
            let name = |host: &str| {
                let forwarded = format!("{before}host={host}{after}");
                PublicSiteAddress::of(&asked(&[("forwarded", &forwarded)]).headers)
            };
            prop_assert_ne!(name("one"), name("two"));
        }

        #[test]
        fn any_location_stays_or_gets_the_public_name(location in "(http://|app|[:/?#@8é])*") {
            let new = rewritten(&location, "http://app");
            prop_assert!(new == location || new.starts_with("http://shop.example"), "{}", new);
        }
    }
}
