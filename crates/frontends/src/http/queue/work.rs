//! The calls of a worker: `POST /message/dequeue`, `/message/ack` and `/message/extend`.

use super::call::{self, LIMIT_DEFAULT, NamespaceKey, QueueHttpRequest, QueueHttpResult, millis};
use super::delivery::{self, MessageListResponseBody};
use crate::http::error::HttpError;
use crate::http::json::TextOrBase64Bytes;
use duramen_api::queue::LEASE_DEFAULT;
use duramen_client::wire::pb::duramen::v1 as pb;
use http::StatusCode;
use pb::settled_message::Verdict;
use serde::{Deserialize, Serialize};

/// The default time to wait for a message, in seconds.
const WAIT_DEFAULT: f64 = 30.0;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DequeueRequestBody {
    namespace: NamespaceKey,
    topic: String,
    limit: Option<u32>,
    timeout_seconds: Option<f64>,
    lease_seconds: Option<f64>,
}

pub async fn dequeue(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
) -> QueueHttpResult {
    let args: DequeueRequestBody = call::parse_one(&body)?;
    drop(body);
    let request = pb::DequeueRequest {
        namespace: args.namespace.into(),
        queue: args.topic,
        limit: args.limit.unwrap_or(LIMIT_DEFAULT),
        wait_ms: millis(Some(args.timeout_seconds.unwrap_or(WAIT_DEFAULT)))?,
        lease_ms: millis(args.lease_seconds)?,
        ..Default::default()
    };
    let messages = route.dequeue(request, &mut client).await?.messages;
    let status = if messages.is_empty() { StatusCode::NOT_FOUND } else { StatusCode::OK };
    Ok(call::respond(status, MessageListResponseBody::new(messages, None)))
}

/// A worker's acknowledgement of a message. Clients may also send it as the JSON array `[id, ack]`, so the fields that
/// were added later need defaults.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AckRequestBody {
    id: String,
    ack: bool,
    #[serde(default)]
    attempt: Option<u32>,
    #[serde(default)]
    delay_seconds: Option<f64>,
    #[serde(default)]
    error: Option<String>,
    #[serde(default)]
    release: Option<bool>,
    #[serde(default)]
    produce: Option<JobResultRecordJson>,
    #[serde(default)]
    force: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobResultRecordJson {
    topic: String,
    partition: Option<u32>,
    key: Option<TextOrBase64Bytes>,
    value: Option<TextOrBase64Bytes>,
}

impl AckRequestBody {
    fn into_settled_message(self) -> Result<pb::SettledMessage, HttpError> {
        let Self { id, ack, attempt, delay_seconds, error, release, produce, force } = self;
        let describes_failure = delay_seconds.is_some() || error.is_some();
        if !ack && produce.is_some() {
            return Err(HttpError::invalid(r#"produce needs "ack": true"#));
        }
        let (verdict, error) = match (ack, release.unwrap_or_default()) {
            (true, false) if describes_failure => {
                return Err(HttpError::invalid(r#"delaySeconds and error need "ack": false"#));
            }
            (true, false) => (Verdict::Done(true), None),
            (false, false) => (Verdict::ReturnAfterMs(millis(delay_seconds)?), error),
            (false, true) if !describes_failure => (Verdict::Release(true), None),
            (_, true) => {
                let message = r#"release needs "ack": false, without delaySeconds and error"#;
                return Err(HttpError::invalid(message));
            }
        };
        let bytes = |text: Option<TextOrBase64Bytes>| text.map(|text| text.0.0);
        let produce = produce.map(|JobResultRecordJson { topic, partition, key, value }| {
            pb::ProducedResult { topic, partition, key: bytes(key), value: bytes(value) }
        });
        let attempt = attempt.unwrap_or_default();
        let error = error.unwrap_or_default();
        let force = force.unwrap_or_default();
        Ok(pb::SettledMessage { id, attempt, verdict: Some(verdict), produce, error, force })
    }
}

/// Parses the acknowledgements in a body of `/message/ack`.
pub fn read_acks(body: &[u8]) -> Result<Vec<pb::SettledMessage>, HttpError> {
    let request: Vec<AckRequestBody> = call::list(body, &delivery::FIELDS)?;
    request.into_iter().map(AckRequestBody::into_settled_message).collect()
}

pub async fn ack(call: QueueHttpRequest) -> QueueHttpResult {
    let messages = read_acks(&call.body)?;
    settle(call, messages).await
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExtendRequestBody {
    id: String,
    attempt: Option<u32>,
    lease_seconds: Option<f64>,
}

pub async fn extend(call: QueueHttpRequest) -> QueueHttpResult {
    let request: Vec<ExtendRequestBody> = call::list(&call.body, &delivery::FIELDS)?;
    let mut messages = Vec::new();
    for ExtendRequestBody { id, attempt, lease_seconds } in request {
        let lease_ms = Some(millis(lease_seconds)?).filter(|ms| *ms > 0);
        let verdict = Some(Verdict::ExtendMs(lease_ms.unwrap_or(LEASE_DEFAULT.as_millis() as u64)));
        let attempt = attempt.unwrap_or_default();
        messages.push(pb::SettledMessage { id, attempt, verdict, ..Default::default() });
    }
    settle(call, messages).await
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AckOrExtendResponseBody {
    status: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    without_effect: Vec<String>,
}

async fn settle(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
    messages: Vec<pb::SettledMessage>,
) -> QueueHttpResult {
    drop(body);
    let ids: Vec<String> = messages.iter().map(|message| message.id.clone()).collect();
    let pb::SettleResponse { settled, .. } =
        route.settle(pb::SettleRequest { messages }, &mut client).await?;
    let without_effect = ids.into_iter().zip(settled).filter(|(_, settled)| !settled);
    let without_effect = without_effect.map(|(id, _)| id).collect();
    Ok(call::respond(StatusCode::OK, AckOrExtendResponseBody { status: "ok", without_effect }))
}
