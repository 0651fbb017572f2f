//! The JSON form of a delivered message.

use crate::http::json::TextOrBase64Bytes;
use duramen_api::queue::MessageId;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::Payload;
use serde::Serialize;

/// The field names of a [`QueueMessageJson`]. They are not rejected as unknown in a request, because a worker may send a
/// delivered message back unchanged to acknowledge it or to extend its lease.
pub const FIELDS: [&str; 15] = [
    "id",
    "topic",
    "namespace",
    "priority",
    "payload",
    "metadata",
    "attempt",
    "enqueuedMs",
    "leaseEndsMs",
    "delayEndsMs",
    "uniqueKey",
    "fairnessKey",
    "traceparent",
    "dead",
    "lastFailure",
];

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueMessageJson {
    id: String,
    topic: String,
    namespace: u32,
    priority: i32,
    payload: TextOrBase64Bytes,
    metadata: TextOrBase64Bytes,
    attempt: u32,
    enqueued_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ends_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_ends_ms: Option<i64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    unique_key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    fairness_key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    traceparent: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    dead: Option<DeliveryFailureJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<DeliveryFailureJson>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DeliveryFailureJson {
    attempts: u32,
    error: String,
    time_ms: i64,
}

impl From<pb::MessageFailure> for DeliveryFailureJson {
    fn from(failure: pb::MessageFailure) -> Self {
        Self { attempts: failure.attempts, error: failure.error, time_ms: failure.time_ms }
    }
}

impl From<pb::DeliveredMessage> for QueueMessageJson {
    fn from(delivered: pb::DeliveredMessage) -> Self {
        let message = delivered.message.unwrap_or_default();
        let time = |ms: i64| (ms != 0).then_some(ms);
        Self {
            namespace: delivered.id.parse::<MessageId>().map_or(0, |id| id.namespace()),
            id: delivered.id,
            topic: message.queue,
            priority: message.priority,
            payload: TextOrBase64Bytes(Payload(message.payload)),
            metadata: TextOrBase64Bytes(Payload(message.metadata)),
            attempt: delivered.attempt,
            enqueued_ms: delivered.enqueued_ms,
            lease_ends_ms: time(delivered.lease_ends_ms),
            delay_ends_ms: time(delivered.delay_ends_ms),
            unique_key: message.unique_key,
            fairness_key: message.fairness_key,
            traceparent: message.traceparent,
            dead: delivered.dead.map(DeliveryFailureJson::from),
            last_failure: delivered.last_failure.map(DeliveryFailureJson::from),
        }
    }
}

/// The JSON body of an HTTP response that returns queue messages.
#[derive(Serialize)]
pub struct MessageListResponseBody {
    messages: Vec<QueueMessageJson>,
    /// The cursor with which the client requests the next page of a message listing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl MessageListResponseBody {
    pub fn new(messages: Vec<pb::DeliveredMessage>, next: Option<String>) -> Self {
        Self { messages: messages.into_iter().map(QueueMessageJson::from).collect(), next }
    }
}
