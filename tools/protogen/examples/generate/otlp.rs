//! OpenTelemetry's protocol. The crate `opentelemetry-proto` has the same types, but depends on the whole SDK.

use crate::{Files, Result, compile};

const FILES: [&str; 2] = [
    "opentelemetry/proto/collector/metrics/v1/metrics_service.proto",
    "opentelemetry/proto/collector/trace/v1/trace_service.proto",
];

const CREDIT: &str =
    "// The definitions are copyright The OpenTelemetry Authors, under the Apache License 2.0.";

pub fn generate() -> Result<Files> {
    let mut descriptors = protox::compile(FILES, ["tools/protogen/third_party"])?;
    // The comments are not written for rustdoc, which would take parts of them for links and tests.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    let mut files = Files::new();
    for (name, source) in compile(tonic_prost_build::configure(), descriptors)? {
        let source = source.replacen('\n', &format!("\n{CREDIT}\n"), 1);
        files.insert(name, source.into_bytes());
    }
    Ok(files)
}
