//! The health probes. `/livez` reports that the process responds, and `/readyz` that the node can serve requests.
//! Both respond even while a shard thread hangs.

use super::serve::HttpAppState;
use crate::grpc::ConnectedClient;
use axum::extract::{Extension, RawQuery, State};
use axum::response::{IntoResponse, Response};
use duramen_api::readiness::{SubsystemReadiness, SubsystemStatus};
use duramen_model::Proof;
use http::StatusCode;
use std::fmt::Write;
use std::sync::Arc;

/// Serves `/livez`.
pub async fn livez() -> &'static str {
    "ok\n"
}

/// Serves `/readyz[?verbose]`. The status is 503 only when a component does not work at all. A degraded component, such
/// as a quarantined partition that can still be read, only appears in the verbose form, because taking the node out of
/// service would not help. With `caught_up`, the node must also have caught up since it started.
pub async fn readyz(
    State(app): State<Arc<HttpAppState>>,
    Extension(client): Extension<ConnectedClient>,
    RawQuery(query): RawQuery,
) -> Response {
    let query = query.unwrap_or_default();
    let mut parts = app.backend.readiness.readiness();
    if has_parameter(&query, "caught_up")
        && let Err(reason) = app.backend.readiness.check_caught_up().await
    {
        let subsystem = "replicas".into();
        parts.push(SubsystemStatus { subsystem, condition: SubsystemReadiness::NotReady, reason });
    }
    if app.drain.has_begun() {
        let subsystem = "node".into();
        let reason = "the node is stopping".into();
        parts.push(SubsystemStatus { subsystem, condition: SubsystemReadiness::NotReady, reason });
    }
    let worst = parts.iter().map(|part| part.condition).max().unwrap_or(SubsystemReadiness::Ready);
    let status = match worst {
        SubsystemReadiness::Ready | SubsystemReadiness::Degraded => StatusCode::OK,
        SubsystemReadiness::NotReady => StatusCode::SERVICE_UNAVAILABLE,
    };
    // Hide the details from TLS clients without a certificate. The details include topic names, and a port with
    // optional client certificates may be open to everybody.
    let is_unauthenticated = app.backend.tls.is_some() && client.caller.proof == Proof::None;
    let verbose = !is_unauthenticated && has_parameter(&query, "verbose");
    // Without `verbose`, a degraded node is reported as ready.
    let word = if worst == SubsystemReadiness::NotReady { "not ready" } else { "ok" };
    let node = &app.backend.node.node_id;
    let text = if verbose { describe(&parts, worst, node) } else { format!("{word}\n") };
    (status, text).into_response()
}

fn has_parameter(query: &str, name: &str) -> bool {
    query.split('&').any(|pair| pair.split('=').next() == Some(name))
}

fn describe(parts: &[SubsystemStatus], worst: SubsystemReadiness, node_id: &str) -> String {
    let mut text = String::new();
    for part in parts {
        let mark = match part.condition {
            SubsystemReadiness::Ready => '+',
            SubsystemReadiness::Degraded => '~',
            SubsystemReadiness::NotReady => '-',
        };
        let separator = if part.reason.is_empty() { "" } else { ": " };
        let subsystem = &part.subsystem;
        let word = part.condition.name();
        let reason = &part.reason;
        let line = writeln!(text, "[{mark}] {subsystem} {word}{separator}{reason}");
        line.expect("writing to a String cannot fail");
    }
    writeln!(text, "node {node_id} {}", worst.name()).expect("writing to a String cannot fail");
    text
}
