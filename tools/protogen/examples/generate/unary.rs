//! Makes the unary methods in tonic's output call the client crate's `wire/unary.rs`, which explains why.
//!
//! Only bodies change; the public types and signatures remain tonic's.

use crate::Result;
use regex::{Captures, Regex};

/// Methods that carry records or jobs keep tonic's own code, which saves a few allocations for each call.
const DATA_PATH: &[&str] = &[
    "/log.v1.Log/Produce",
    "/log.v1.Log/Consume",
    "/duramen.v1.Log/ProduceOnce",
    "/duramen.v1.Log/FetchOnce",
    "/duramen.v1.Queue/Enqueue",
    "/duramen.v1.Queue/Dequeue",
    "/duramen.v1.Queue/Settle",
    "/duramen.v1.Keys/GetKeys",
    "/duramen.v1.Keys/PutKey",
    "/duramen.plugin.v1.Plugin/Transform",
];

/// The body of a client's method.
const CLIENT_BODY: &str = r#"(?sx)
    self\.inner\s*\.ready\(\) .*?
    from_static\(\s*"(?<path>/(?<service>[\w.]+)/(?<method>\w+))" .*?
    self\.inner\.(?<kind>\w+)\(req,\ path,\ codec\)\.await"#;

/// The match arm of a method in a server.
const SERVER_ARM: &str = r#"(?sx)
    "(?<path>/[\w.]+/\w+)"\ =>\ \{ .*?
    (?<function><T\ as\ \w+>::[\w\#]+)\( .*?
    grpc\.(?<kind>\w+)\(method,\ req\) .*?
    Box::pin\(fut\)\s*\}"#;

/// Rewrites the clients and servers of one generated file.
pub fn use_shared_code(source: &str) -> Result<String> {
    let source = rewrite(source, CLIENT_BODY, "GrpcMethod::new(", client_body)?;
    rewrite(&source, SERVER_ARM, "tonic::server::Grpc::new(", server_arm)
}

/// Replaces the matches of `pattern`. `marker` occurs once for each method, and shows whether the pattern found all.
fn rewrite(
    source: &str,
    pattern: &str,
    marker: &str,
    replacement: fn(&Captures) -> String,
) -> Result<String> {
    let pattern = Regex::new(pattern)?;
    if pattern.find_iter(source).count() != source.matches(marker).count() {
        return Err(format!("tonic's output has changed; adapt the patterns in {}", file!()).into());
    }
    let rewritten = pattern.replace_all(source, |found: &Captures| {
        if &found["kind"] == "unary" && !DATA_PATH.contains(&&found["path"]) {
            replacement(found)
        } else {
            found[0].to_owned()
        }
    });
    Ok(rewritten.into_owned())
}

fn client_body(found: &Captures) -> String {
    let path = &found["path"];
    let service = &found["service"];
    let method = &found["method"];
    format!(
        r#"let request = crate::wire::unary::erase(request.into_request());
            let path = "{path}";
            let method = GrpcMethod::new("{service}", "{method}");
            let response = crate::wire::unary::call(&mut self.inner, request, path, method).await;
            crate::wire::unary::decode_response(response)"#
    )
}

fn server_arm(found: &Captures) -> String {
    let path = &found["path"];
    let function = &found["function"];
    format!(
        r#""{path}" => {{
                    let handler = crate::wire::unary::UnaryMethodHandler::new(
                        self.inner.clone(),
                        |service, request| {function}(service, request),
                    );
                    let options = crate::wire::unary::ServerOptions {{
                        accept_compression: self.accept_compression_encodings,
                        send_compression: self.send_compression_encodings,
                        request_bytes_max: self.max_decoding_message_size,
                        response_bytes_max: self.max_encoding_message_size,
                    }};
                    crate::wire::unary::serve(handler, options, req)
                }}"#
    )
}
