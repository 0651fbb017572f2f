//! Serves the web console, whose files are in `console/`. The files are identical for all clients and reveal nothing
//! about the node, so they need no permission. The page prompts for a password or token, and then uses the public APIs.

use axum::response::{IntoResponse, Response};
use duramen_client::wire::pb::DESCRIPTORS;
use http::{HeaderMap, Method, Request, header};
use prost::Message;
use std::sync::LazyLock;

/// The name and the content of each file; `build.rs` lists them.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

/// The encoded Protobuf descriptors of the gRPC API, as served to the console. Source comments are stripped, because
/// they make up most of the size and the console does not use them.
static API: LazyLock<Option<Vec<u8>>> = LazyLock::new(|| {
    let mut set = prost_types::FileDescriptorSet::decode(DESCRIPTORS).ok()?;
    for file in &mut set.file {
        file.source_code_info = None;
    }
    Some(set.encode_to_vec())
});

/// The console's content security policy. The page may run only its own scripts, may connect only to the node that
/// served it, and may not insert strings into the document as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// Returns the requested console file, or `None` if the request is not for a console file.
pub fn file(request: &Request<impl http_body::Body>) -> Option<Response> {
    if request.method() != Method::GET || !request.body().is_end_stream() {
        return None;
    }
    let name = match request.uri().path() {
        "/" if is_browser_navigation(request.headers()) => "index.html",
        path => path.strip_prefix("/console/").filter(|name| *name != "index.html")?,
    };
    let content = match name {
        "descriptors.bin" => API.as_deref()?,
        name => FILES.iter().find(|(known, _)| *known == name)?.1,
    };
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("md") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Some((headers, content).into_response())
}

/// Returns whether the request comes from a browser that is opening a page. Such a request accepts `text/html`, whereas
/// API clients accept `*/*` or JSON.
fn is_browser_navigation(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|kind| {
        let kind = kind.split(';').next().unwrap_or_default();
        kind.trim().eq_ignore_ascii_case("text/html")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_asks_for_html_is_a_browser() {
        let is_for = |accept: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, accept.parse().unwrap());
            super::is_browser_navigation(&headers)
        };
        assert!(is_for("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"));
        assert!(is_for("application/json, Text/HTML;q=0.5"));
        for program in ["*/*", "application/json", "text/*", "text/plain"] {
            assert!(!is_for(program), "{program}");
        }
        assert!(!super::is_browser_navigation(&HeaderMap::new()));
    }
}
