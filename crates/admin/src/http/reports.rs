//! The JSON reports below `/observe/` that only the HTTP port offers: settings, crash reports and registered services.

use super::AdminHttpState;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use duramen_frontends::http::error::{HttpError, InvalidRequestLogText, no_such_path};
use http::{StatusCode, Uri, header};
use std::io;
use std::sync::Arc;

/// A report that a client can request.
#[derive(Debug)]
pub enum NodeReportKind {
    /// All settings of the node, each with the source of its value. Secret values are not shown.
    Settings,
    /// The list of crash reports.
    Crashes,
    /// The crash report with the given name.
    Crash(String),
    /// The addresses of registered services.
    Services,
}

/// Generates reports about the node.
pub trait NodeReportSource: Send + Sync {
    /// Returns a report as JSON. May block.
    ///
    /// # Errors
    /// Fails if the report does not exist (`NotFound`) or cannot be read.
    fn json(&self, report: NodeReportKind) -> io::Result<String>;
}

/// Serves `/observe/settings`, `/observe/crashes[/NAME]` and `/observe/services`.
pub(super) async fn serve(State(app): State<Arc<AdminHttpState>>, uri: Uri) -> Response {
    let report = match uri.path() {
        "/observe/settings" => Some(NodeReportKind::Settings),
        "/observe/crashes" => Some(NodeReportKind::Crashes),
        "/observe/services" => Some(NodeReportKind::Services),
        path => {
            path.strip_prefix("/observe/crashes/").map(|name| NodeReportKind::Crash(name.into()))
        }
    };
    let Some((report, reports)) = report.zip(app.reports.clone()) else {
        return no_such_path(&uri);
    };
    let generated = tokio::task::spawn_blocking(move || reports.json(report)).await;
    let error = match generated.unwrap_or_else(|error| Err(error.into())) {
        Ok(json) => return ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(error) => error,
    };
    let (status, code) = match error.kind() {
        io::ErrorKind::NotFound => (StatusCode::NOT_FOUND, "not_found"),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "unreadable"),
    };
    let error = HttpError::new(status, code, error.to_string());
    HttpError { log_text: InvalidRequestLogText::Nothing, ..error }.into_response()
}
