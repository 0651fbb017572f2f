//! Serves the web console, whose files are in `console/`. The files are identical for all clients and reveal nothing
//! about the node, so they need no permission. The page prompts for a password or token, and then uses the public APIs.

use axum::response::{IntoResponse, Response};
use duramen_client::wire::pb::DESCRIPTORS;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName, Method, Request, header};
use prost::Message;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{LazyLock, OnceLock};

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

struct ServedFile {
    content: &'static [u8],
    /// The content in gzip, once a browser has requested it.
    compressed: OnceLock<Option<Vec<u8>>>,
}

static SERVED: LazyLock<BTreeMap<&str, ServedFile>> = LazyLock::new(|| {
    let all = FILES.iter().copied().chain(API.as_deref().map(|api| ("descriptors.bin", api)));
    all.map(|(name, content)| (name, ServedFile { content, compressed: OnceLock::new() })).collect()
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
    let file = SERVED.get(name)?;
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
    if accepts(request.headers(), header::ACCEPT_ENCODING, "gzip") {
        let compressed = file.compressed.get_or_init(|| compress(file.content)).as_deref()?;
        return Some((headers, [(header::CONTENT_ENCODING, "gzip")], compressed).into_response());
    }
    Some((headers, file.content).into_response())
}

fn compress(content: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(content).and_then(|()| encoder.finish()).ok()
}

/// Returns whether the request comes from a browser that is opening a page. Such a request accepts `text/html`, whereas
/// API clients accept `*/*` or JSON.
fn is_browser_navigation(headers: &HeaderMap) -> bool {
    accepts(headers, header::ACCEPT, "text/html")
}

/// Returns whether the list in the header `name` has `wanted`.
fn accepts(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    let accepted = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|kind| {
        let kind = kind.split(';').next().unwrap_or_default();
        kind.trim().eq_ignore_ascii_case(wanted)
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
