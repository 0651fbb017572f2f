//! `/v1/faults`: lists, adds and removes the faults injected into Kafka requests on this node.

use super::AdminHttpState;
use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::http::body;
use duramen_frontends::http::error::HttpError;
use duramen_net::authenticator::CallerAuthorizer;
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddFaultBody {
    request: String,
    /// The name or numeric code of a Kafka error.
    error: Option<Value>,
    delay_ms: Option<u64>,
    lose_answer: Option<bool>,
    disconnect: Option<bool>,
    times: Option<u32>,
    topic: Option<String>,
    client_id: Option<String>,
}

/// Serves `GET /v1/faults`.
pub(super) async fn list(
    State(app): State<Arc<AdminHttpState>>,
) -> Result<Json<pb::KafkaFaults>, HttpError> {
    Ok(Json(app.backend.kafka_faults.list()?))
}

/// Serves `POST /v1/faults`.
pub(super) async fn add(
    State(app): State<Arc<AdminHttpState>>,
    Extension(auth): Extension<CallerAuthorizer>,
    body: Body,
) -> Result<Json<pb::KafkaFaults>, HttpError> {
    let body = body::read(body, &app.limits).await?;
    let AddFaultBody { request, error, delay_ms, lose_answer, disconnect, times, topic, client_id } =
        serde_json::from_slice(&body).map_err(|error| HttpError::malformed(&error))?;
    let fault = pb::KafkaFault {
        request,
        error: error.map(|error| error.as_str().map_or_else(|| error.to_string(), str::to_owned)),
        delay_ms,
        lose_answer,
        disconnect,
        times,
        topic,
        client_id,
        fired: 0,
    };
    Ok(Json(app.backend.kafka_faults.add(fault, &auth)?))
}

/// Serves `DELETE /v1/faults`.
pub(super) async fn clear(
    State(app): State<Arc<AdminHttpState>>,
    Extension(auth): Extension<CallerAuthorizer>,
) -> Result<Json<pb::KafkaFaults>, HttpError> {
    Ok(Json(app.backend.kafka_faults.clear(&auth)?))
}
