//! Keeps other web pages from using the port. A browser sends their requests from its user's machine and with its
//! user's certificate, but it names the page in `Origin`. Programs send no such header.

use super::error::HttpError;
use http::uri::Authority;
use http::{HeaderMap, StatusCode, header};
use std::net::IpAddr;

/// Checks that a request comes from a program, or from a page of this port.
///
/// `trusts_machine`: the client gets in only because it is on the node's machine. Then the page's host must not be a
/// name, whose owner could first serve a page and then point the name to this machine (DNS rebinding).
pub fn check(headers: &HeaderMap, trusts_machine: impl FnOnce() -> bool) -> Result<(), HttpError> {
    let Some(origin) = headers.get(header::ORIGIN) else { return Ok(()) };
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    let page = page.and_then(|(_, authority)| authority.parse::<Authority>().ok());
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let message = match page.filter(|page| host.is_some_and(|host| page == host)) {
        None => {
            "requests of other web pages are rejected: Origin differs from Host. A proxy must \
             pass the Host header on unchanged"
        }
        Some(page) if is_in_dns(page.host()) && trusts_machine() => {
            "without TLS or access control, a browser on the node's machine must use localhost or \
             an IP address: any other name could be that of another web site"
        }
        Some(_) => return Ok(()),
    };
    Err(HttpError::new(StatusCode::FORBIDDEN, "foreign_origin", message))
}

/// Whether a browser asks DNS for the address of this host.
fn is_in_dns(host: &str) -> bool {
    host.rsplit('.').next() != Some("localhost")
        && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_of_the_port_itself_pass() {
        for (origin, host, [authenticated, trusted]) in [
            ("http://127.0.0.1:8080", "127.0.0.1:8080", [true, true]),
            ("http://[::1]:8080", "[::1]:8080", [true, true]),
            ("http://localhost:8080", "LOCALHOST:8080", [true, true]),
            ("https://n1.example", "n1.example", [true, false]),
            ("http://localhost.example", "localhost.example", [true, false]),
            ("http://127.0.0.1:3000", "127.0.0.1:8080", [false, false]),
            ("https://other.example", "127.0.0.1:8080", [false, false]),
            ("null", "null", [false, false]),
        ] {
            let headers = [(header::ORIGIN, origin), (header::HOST, host)];
            let headers = headers.map(|(name, value)| (name, value.parse().unwrap()));
            let headers = HeaderMap::from_iter(headers);
            assert_eq!(check(&headers, || false).is_ok(), authenticated, "{origin}");
            assert_eq!(check(&headers, || true).is_ok(), trusted, "{origin}");
        }
    }
}
