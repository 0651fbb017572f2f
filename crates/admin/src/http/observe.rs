//! `/observe/tree`, `/observe/explain` and `/observe/alerts`: the node's internal state as read-only JSON. The control
//! thread serves the HTTP port, so these routes respond even while a shard thread hangs.

use super::AdminHttpState;
use crate::observe as convert;
use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use duramen_api::observe::{ObserveApi, Subject};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::http::error::{HttpError, InvalidRequestLogText};
use duramen_observe::Pattern;
use http::StatusCode;
use serde::Deserialize;
use std::sync::Arc;

/// The query of `/observe/tree`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ActorTreeQueryParams {
    pattern: Option<String>,
}

/// The query parameters of `/observe/explain`, which name the partition or actor to explain. If both are absent, the
/// whole node is explained.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExplainQueryParams {
    partition: Option<String>,
    actor: Option<String>,
}

/// Serves `/observe/tree[?pattern=GLOB]`.
pub(super) async fn tree(
    State(app): State<Arc<AdminHttpState>>,
    query: Result<Query<ActorTreeQueryParams>, QueryRejection>,
) -> Result<Json<pb::TreeResponse>, HttpError> {
    let Query(ActorTreeQueryParams { pattern }) = query.map_err(invalid_query_error)?;
    let pattern = pattern
        .map(|text| Pattern::new(&text).ok_or_else(|| HttpError::invalid("the pattern is empty")));
    let pattern = pattern.transpose()?;
    let report = observer(&app)?.tree(pattern.as_ref())?;
    Ok(Json(convert::tree(report, &observer(&app)?.shards(), &app.backend.node)))
}

/// Serves `/observe/explain[?partition=NAME|actor=PATH]`.
pub(super) async fn explain(
    State(app): State<Arc<AdminHttpState>>,
    query: Result<Query<ExplainQueryParams>, QueryRejection>,
) -> Result<Json<pb::Explanation>, HttpError> {
    let Query(ExplainQueryParams { partition, actor }) = query.map_err(invalid_query_error)?;
    let subject = match (partition, actor) {
        (None, None) => Subject::Node,
        (Some(name), None) => Subject::Partition(name),
        (None, Some(path)) => Subject::Actor(path),
        (Some(_), Some(_)) => {
            return Err(HttpError::invalid("give either a partition or an actor"));
        }
    };
    Ok(Json(convert::explanation(observer(&app)?.explain(subject)?)))
}

/// Serves `/observe/alerts`.
pub(super) async fn alerts(
    State(app): State<Arc<AdminHttpState>>,
) -> Result<Json<pb::AlertsResponse>, HttpError> {
    Ok(Json(convert::alerts(observer(&app)?)))
}

fn observer(app: &AdminHttpState) -> Result<&dyn ObserveApi, HttpError> {
    app.backend.observer.as_deref().ok_or_else(|| {
        let message = "this port does not expose the node's internal state";
        HttpError::new(StatusCode::NOT_FOUND, "no_such_path", message)
    })
}

fn invalid_query_error(rejection: QueryRejection) -> HttpError {
    HttpError { log_text: InvalidRequestLogText::Nothing, ..HttpError::query(&rejection) }
}
