//! Recognises requests that an HTTP proxy has forwarded. A proxy on the server's machine connects from a local address,
//! but its clients must not get the rights of local ones.

use http::HeaderMap;

/// Headers that a proxy adds when it forwards a request for another client.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// The extension that marks a request as forwarded by a proxy.
#[derive(Debug, Clone, Copy)]
pub struct ProxiedRequest;

/// Returns whether the headers show that a proxy has forwarded the request.
pub fn is_proxied(headers: &HeaderMap) -> bool {
    PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}
