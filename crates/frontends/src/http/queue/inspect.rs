//! Inspects, redrives and deletes messages without leasing them. Paths below `/queue/` act on a whole queue, and paths
//! below `/message/` on a single message.
//!
//! These requests reject unknown fields. Otherwise a user who passed an `id` to `/queue/purge`, expecting to delete one
//! message, would delete all of them.

use super::call::{
    self, LIMIT_DEFAULT, NamespaceKey, QueueHttpRequest, QueueHttpResult, with_timeout,
};
use super::delivery::{MessageListResponseBody, QueueMessageJson};
use super::namespaces::NamespaceParam;
use crate::http::error::HttpError;
use axum::Json;
use axum::response::{IntoResponse, Response};
use duramen_api::queue::BulkQueueAction;
use duramen_client::wire::pb::duramen::v1 as pb;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Serialize)]
struct StatsResponseBody {
    queues: Vec<QueueStats>,
    shards: Vec<pb::ShardStatus>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct QueueStats {
    topic: String,
    ready: u64,
    delayed: u64,
    leased: u64,
    waiting_workers: u64,
    ready_for_ms: Option<u64>,
    next_in_ms: Option<u64>,
}

pub async fn stats(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
) -> QueueHttpResult {
    let NamespaceParam { namespace } = call::object(&body)?;
    let request = pb::DescribeQueuesRequest { namespace: namespace.into() };
    let described = with_timeout(&route, route.describe(request, &mut client)).await?;
    let queues = described.queues.into_iter().map(|status| QueueStats {
        topic: status.queue,
        ready: status.ready,
        delayed: status.delayed,
        leased: status.leased,
        waiting_workers: status.waiting_workers,
        ready_for_ms: status.ready_for_ms,
        next_in_ms: status.next_in_ms,
    });
    Ok(Json(StatsResponseBody { queues: queues.collect(), shards: described.shards })
        .into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeekRequestBody {
    namespace: NamespaceKey,
    topic: String,
    limit: Option<u32>,
}

pub async fn peek(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
) -> QueueHttpResult {
    let PeekRequestBody { namespace, topic, limit } = call::object(&body)?;
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    let request = pb::PeekQueueRequest { namespace: namespace.into(), queue: topic, limit };
    let found = with_timeout(&route, route.peek(request, &mut client)).await?;
    Ok(Json(MessageListResponseBody::new(found.messages, None)).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListMessagesRequestBody {
    namespace: NamespaceKey,
    topic: String,
    state: MessageStateFilter,
    limit: Option<u32>,
    from: Option<String>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum MessageStateFilter {
    Delayed,
    Leased,
}

/// Parses the body of `/queue/list`.
pub fn read_list(body: &[u8]) -> Result<pb::ListMessagesRequest, HttpError> {
    let ListMessagesRequestBody { namespace, topic, state, limit, from } = call::object(body)?;
    let wrong = || {
        HttpError::invalid("`from` must be the `next` value of an earlier response, or be omitted")
    };
    Ok(pb::ListMessagesRequest {
        namespace: namespace.into(),
        queue: topic,
        leased: state == MessageStateFilter::Leased,
        limit: limit.unwrap_or(LIMIT_DEFAULT),
        from: from.map(|text| position(&text).ok_or_else(wrong)).transpose()?,
    })
}

pub async fn list(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
) -> QueueHttpResult {
    let request = read_list(&body)?;
    let found = with_timeout(&route, route.list(request, &mut client)).await?;
    Ok(Json(MessageListResponseBody::new(found.messages, found.next.map(position_text)))
        .into_response())
}

/// Encodes a listing cursor as a string. JSON numbers are not used, because JavaScript rounds large integers.
fn position_text(pb::ListPosition { shard, leader, due, place }: pb::ListPosition) -> String {
    format!("{shard}.{leader}.{due}.{place}")
}

fn position(text: &str) -> Option<pb::ListPosition> {
    let mut parts = text.splitn(4, '.');
    Some(pb::ListPosition {
        shard: parts.next()?.parse().ok()?,
        leader: parts.next()?.parse().ok()?,
        due: parts.next()?.parse().ok()?,
        place: parts.next()?.parse().ok()?,
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamespaceAndTopicParams {
    namespace: NamespaceKey,
    topic: String,
}

pub async fn purge(call: QueueHttpRequest) -> QueueHttpResult {
    sweep_queue(call, BulkQueueAction::Purge).await
}

pub async fn redrive(call: QueueHttpRequest) -> QueueHttpResult {
    sweep_queue(call, BulkQueueAction::Redrive).await
}

async fn sweep_queue(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
    sweep: BulkQueueAction,
) -> QueueHttpResult {
    let NamespaceAndTopicParams { namespace, topic } = call::object(&body)?;
    let request = pb::SweepQueueRequest { namespace: namespace.into(), queue: topic };
    Ok(sweep_response(with_timeout(&route, route.sweep(request, sweep, &mut client)).await?))
}

fn sweep_response(response: pb::SweepQueueResponse) -> Response {
    Json(json!({ "count": response.messages })).into_response()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MessageLookupParams {
    id: String,
    namespace: Option<NamespaceKey>,
    topic: Option<String>,
}

fn message_request(body: &[u8]) -> Result<pb::MessageRequest, HttpError> {
    let MessageLookupParams { id, namespace, topic } = call::object(body)?;
    let namespace = namespace.map(String::from).unwrap_or_default();
    Ok(pb::MessageRequest { namespace, queue: topic.unwrap_or_default(), id })
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MessageLookupResponseBody {
    message: QueueMessageJson,
    current_topic: String,
}

pub async fn get_message(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
) -> QueueHttpResult {
    let request = message_request(&body)?;
    let found = with_timeout(&route, route.message(request, &mut client)).await?;
    let current_topic = found.current_queue.clone();
    Ok(Json(MessageLookupResponseBody { message: found.into(), current_topic }).into_response())
}

pub async fn delete_message(call: QueueHttpRequest) -> QueueHttpResult {
    sweep_message(call, BulkQueueAction::Purge).await
}

pub async fn redrive_message(call: QueueHttpRequest) -> QueueHttpResult {
    sweep_message(call, BulkQueueAction::Redrive).await
}

async fn sweep_message(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
    sweep: BulkQueueAction,
) -> QueueHttpResult {
    let request = message_request(&body)?;
    Ok(sweep_response(
        with_timeout(&route, route.sweep_message(request, sweep, &mut client)).await?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_position_survives_its_text((shard, leader, due, place) in any::<(u32, u64, i64, u32)>()) {
            let original = pb::ListPosition { shard, leader, due, place };
            let text = position_text(original);
            prop_assert_eq!(position(&text), Some(original));
            prop_assert_eq!(position(&format!("{text}.0")), None);
        }
    }
}
