//! Serves `POST /message/enqueue`, which adds one message or a list of messages to the work queue.

use super::call::{self, NamespaceKey, QueueHttpRequest, QueueHttpResult, millis};
use crate::http::error::HttpError;
use crate::http::json::TextOrBase64Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use http::StatusCode;
use serde::{Deserialize, Serialize};

/// A message to enqueue. Clients may also send it as a JSON array of its first seven field values, so the fields that
/// were added later need defaults.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MessageToEnqueue {
    namespace: NamespaceKey,
    topic: String,
    priority: Option<i32>,
    payload: Option<TextOrBase64Bytes>,
    metadata: Option<TextOrBase64Bytes>,
    deliver_after_seconds: Option<f64>,
    ttl_seconds: Option<f64>,
    #[serde(default)]
    unique_key: Option<String>,
    #[serde(default)]
    fairness_key: Option<String>,
    #[serde(default)]
    attempts: Option<u16>,
    #[serde(default)]
    traceparent: Option<String>,
}

#[derive(Serialize)]
struct EnqueueResponseBody {
    status: &'static str,
    #[serde(flatten)]
    ids: EnqueuedMessageIds,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// The ids of the enqueued messages. `existed` is omitted unless a unique key was already in use.
#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum EnqueuedMessageIds {
    One {
        msg_id: String,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        existed: bool,
    },
    List {
        msg_ids: Vec<String>,
        #[serde(skip_serializing_if = "is_all_new")]
        existed: Vec<bool>,
    },
}

fn is_all_new(existed: &[bool]) -> bool {
    !existed.contains(&true)
}

pub async fn enqueue(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
) -> QueueHttpResult {
    let is_list = is_list(&body);
    let request = read(&body)?;
    // Free the body's memory before waiting for the disk.
    drop(body);
    let pb::EnqueueResponse { mut messages, warnings } = if request.messages.is_empty() {
        pb::EnqueueResponse::default()
    } else {
        route.enqueue(request, &mut client).await?
    };
    let ids = if is_list {
        let (msg_ids, existed) =
            messages.into_iter().map(|entry| (entry.id, entry.existed)).unzip();
        EnqueuedMessageIds::List { msg_ids, existed }
    } else {
        let message = messages.pop().unwrap_or_default();
        EnqueuedMessageIds::One { msg_id: message.id, existed: message.existed }
    };
    Ok(call::respond(StatusCode::CREATED, EnqueueResponseBody { status: "created", ids, warnings }))
}

/// Returns whether a body is a list of messages. A single message may also be an array, of its field values, but that
/// array begins with a namespace rather than an object.
fn is_list(body: &[u8]) -> bool {
    let rest = body.trim_ascii_start().strip_prefix(b"[");
    rest.is_some_and(|rest| matches!(rest.trim_ascii_start().first(), Some(b'{' | b']')))
}

/// Parses the messages in a body.
pub fn read(body: &[u8]) -> Result<pb::EnqueueRequest, HttpError> {
    let all: Vec<MessageToEnqueue> =
        if is_list(body) { call::list(body, &[])? } else { vec![call::parse_one(body)?] };
    let mut request = pb::EnqueueRequest::default();
    let bytes = |text: Option<TextOrBase64Bytes>| text.map(|text| text.0.0).unwrap_or_default();
    for new_message in all {
        let namespace = String::from(new_message.namespace);
        if !request.messages.is_empty() && namespace != request.namespace {
            return Err(HttpError::invalid(
                "the messages of a list must have the same namespace: send a request for each \
                 namespace",
            ));
        }
        request.namespace = namespace;
        request.messages.push(pb::QueueMessage {
            queue: new_message.topic,
            priority: new_message.priority.unwrap_or_default(),
            payload: bytes(new_message.payload),
            metadata: bytes(new_message.metadata),
            delay_ms: millis(new_message.deliver_after_seconds)?,
            lifetime_ms: millis(new_message.ttl_seconds)?,
            attempts_max: new_message.attempts.unwrap_or_default().into(),
            unique_key: new_message.unique_key.unwrap_or_default(),
            fairness_key: new_message.fairness_key.unwrap_or_default(),
            traceparent: new_message.traceparent.unwrap_or_default(),
        });
    }
    Ok(request)
}
