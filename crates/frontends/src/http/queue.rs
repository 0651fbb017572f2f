//! The work queue with JSON: `/ns` and `/message/…`. Errors are `{"error": "…"}`. Within a namespace the queue of a
//! message is called its topic.

use super::body;
use super::error::HttpError;
use super::json::Text;
use super::serve::App;
use crate::net::authenticator::AuthContext;
use crate::queue::{QueueClient, QueueRoute};
use crate::refusal::Refusal;
use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::response::{IntoResponse, Response};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::Payload;
use duramen_observe::Call;
use duramen_state::api::queue::MessageId;
use duramen_state::api::topics::TopicsApi;
use http::StatusCode;
use pb::settled_message::Verdict;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Namespaces that `GET /ns` lists.
const LISTED_MAX: usize = 100;
/// Messages that are dequeued at a time, if the client does not say.
const LIMIT_DEFAULT: u32 = 20;
/// How long to wait for a message, if the client does not say (unit: seconds).
const WAIT_DEFAULT: f64 = 30.0;
/// Fields of a delivery that an acknowledgement does not need. Workers may send the delivery back as it is.
const ECHOED: [&str; 5] = ["topic", "namespace", "priority", "payload", "metadata"];

/// An error in the form of these paths.
pub struct QueueFailure(HttpError);

impl<E: Into<HttpError>> From<E> for QueueFailure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for QueueFailure {
    fn into_response(self) -> Response {
        let is_namespace = self.0.code == "unknown_namespace";
        let message = if is_namespace { "invalid namespace" } else { self.0.message.as_str() };
        let body = Json(json!({ "error": message }));
        let after = self.0.retry_after_seconds();
        let mut response = (self.0.status, body).into_response();
        let headers = response.headers_mut();
        headers.extend(after.map(|after| (http::header::RETRY_AFTER, after)));
        response
    }
}

type Answer = Result<Response, QueueFailure>;
type Auth = Option<Extension<AuthContext>>;

fn client(auth: Auth, Extension(call): Extension<Call>) -> QueueClient {
    let auth = auth.map_or_else(|| AuthContext::of(&http::Extensions::new()), |known| known.0);
    let (forwarded_to, on_behalf_of) = (None, String::new());
    QueueClient { pass: auth.pass(false), forwarded_to, on_behalf_of, trace: call.trace }
}

/// Reads a request, and in a second pass the names of its fields. `serde(flatten)` would decode the values of unknown
/// fields, and fail on some.
async fn read<Q: DeserializeOwned, N: DeserializeOwned + Default>(
    app: &App<impl TopicsApi>,
    body: Body,
) -> Result<(Q, N), HttpError> {
    let body = body::read(body, &app.limits).await?;
    let request = serde_json::from_slice(&body).map_err(|error| HttpError::malformed(&error))?;
    // A request may be an array of its values, which has no names.
    Ok((request, serde_json::from_slice(&body).unwrap_or_default()))
}

/// The fields of an object, with `None` for `null`.
type Fields = BTreeMap<String, Option<IgnoredAny>>;

/// The fields of a request that have no meaning here. They do not fail it, and its answer names them.
struct Ignored(BTreeSet<String>);

impl Ignored {
    fn among(fields: impl IntoIterator<Item = Fields>, known: &[&str]) -> Self {
        let given = fields.into_iter().flatten().filter_map(|(name, value)| value.map(|_| name));
        Self(given.filter(|name| !known.contains(&name.as_str())).collect())
    }

    fn answer(self, status: StatusCode, mut body: Value) -> Response {
        let names: Vec<String> = self.0.into_iter().collect();
        if !names.is_empty() {
            body["ignored"] = names.into();
        }
        (status, Json(body)).into_response()
    }
}

/// The number or the name of a namespace.
#[derive(Deserialize)]
#[serde(untagged)]
enum NamespaceKey {
    Number(u32),
    Name(String),
}

impl From<NamespaceKey> for String {
    fn from(key: NamespaceKey) -> Self {
        match key {
            NamespaceKey::Number(number) => number.to_string(),
            NamespaceKey::Name(name) => name,
        }
    }
}

#[derive(Deserialize)]
pub struct NewNamespace {
    name: String,
}

/// `POST /ns`.
pub async fn create_namespace<T: TopicsApi>(
    State(app): State<Arc<App<T>>>,
    auth: Auth,
    call: Extension<Call>,
    body: Body,
) -> Answer {
    let (NewNamespace { name }, fields): (_, Fields) = read(&app, body).await?;
    let ignored = Ignored::among([fields], &["name"]);
    let request = pb::CreateNamespaceRequest { name, shards: 1 };
    let pb::Namespace { id, name, .. } =
        app.queue()?.create_namespace(request, &client(auth, call)).await?;
    Ok(ignored.answer(StatusCode::OK, json!({ "id": id, "name": name })))
}

/// `GET /ns`.
pub async fn namespaces<T: TopicsApi>(
    State(app): State<Arc<App<T>>>,
    auth: Auth,
    call: Extension<Call>,
) -> Answer {
    let all = app.queue()?.namespaces(&client(auth, call))?.into_iter().take(LISTED_MAX);
    let all = all.map(|known| json!({ "namespace": known.id, "name": known.name }));
    Ok(Json(json!({ "namespaces": all.collect::<Vec<_>>() })).into_response())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Enqueue {
    namespace: NamespaceKey,
    topic: String,
    priority: Option<i32>,
    payload: Option<Text>,
    metadata: Option<Text>,
    deliver_after_seconds: Option<f64>,
    ttl_seconds: Option<f64>,
}

const ENQUEUE_FIELDS: [&str; 7] =
    ["namespace", "topic", "priority", "payload", "metadata", "deliverAfterSeconds", "ttlSeconds"];

/// A time in milliseconds; 0 if there is none.
fn millis(seconds: Option<f64>) -> Result<u64, HttpError> {
    match seconds.unwrap_or_default() {
        seconds if seconds >= 0.0 => Ok((seconds * 1e3).ceil() as u64),
        _ => Err(HttpError::invalid("a time is a number of seconds from 0")),
    }
}

/// `POST /message/enqueue`.
pub async fn enqueue<T: TopicsApi>(
    State(app): State<Arc<App<T>>>,
    auth: Auth,
    call: Extension<Call>,
    body: Body,
) -> Answer {
    let (asked, fields): (Enqueue, Fields) = read(&app, body).await?;
    let ignored = Ignored::among([fields], &ENQUEUE_FIELDS);
    let bytes = |text: Option<Text>| text.map(|text| text.0.0).unwrap_or_default();
    let message = pb::QueueMessage {
        queue: asked.topic,
        priority: asked.priority.unwrap_or_default(),
        payload: bytes(asked.payload),
        metadata: bytes(asked.metadata),
        delay_ms: millis(asked.deliver_after_seconds)?,
        lifetime_ms: millis(asked.ttl_seconds)?,
        ..pb::QueueMessage::default()
    };
    let request = pb::EnqueueRequest { namespace: asked.namespace.into(), messages: vec![message] };
    let enqueued = app.queue()?.enqueue(request, &mut client(auth, call)).await?;
    let id = enqueued.messages.into_iter().next().map(|message| message.id);
    Ok(ignored.answer(StatusCode::CREATED, json!({ "status": "created", "msgId": id })))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dequeue {
    namespace: NamespaceKey,
    topic: String,
    limit: Option<u32>,
    timeout_seconds: Option<f64>,
    lease_seconds: Option<f64>,
}

const DEQUEUE_FIELDS: [&str; 5] = ["namespace", "topic", "limit", "timeoutSeconds", "leaseSeconds"];

#[derive(Serialize)]
struct Delivered {
    id: String,
    topic: String,
    namespace: u32,
    priority: i32,
    payload: Text,
    metadata: Text,
    attempt: u32,
}

/// `POST /message/dequeue`.
pub async fn dequeue<T: TopicsApi>(
    State(app): State<Arc<App<T>>>,
    auth: Auth,
    call: Extension<Call>,
    body: Body,
) -> Answer {
    let (asked, fields): (Dequeue, Fields) = read(&app, body).await?;
    let ignored = Ignored::among([fields], &DEQUEUE_FIELDS);
    let request = pb::DequeueRequest {
        namespace: asked.namespace.into(),
        queue: asked.topic,
        limit: asked.limit.unwrap_or(LIMIT_DEFAULT),
        wait_ms: millis(Some(asked.timeout_seconds.unwrap_or(WAIT_DEFAULT)))?,
        lease_ms: millis(asked.lease_seconds)?,
    };
    let answer = app.queue()?.dequeue(request, &mut client(auth, call)).await?;
    let messages = answer.messages.into_iter().filter_map(|delivered| {
        let namespace = delivered.id.parse::<MessageId>().ok()?.namespace();
        let message = delivered.message?;
        Some(Delivered {
            id: delivered.id,
            topic: message.queue,
            namespace,
            priority: message.priority,
            payload: Text(Payload(message.payload)),
            metadata: Text(Payload(message.metadata)),
            attempt: delivered.attempt,
        })
    });
    let messages: Vec<Delivered> = messages.collect();
    let status = if messages.is_empty() { StatusCode::NOT_FOUND } else { StatusCode::OK };
    Ok(ignored.answer(status, json!({ "messages": messages })))
}

#[derive(Deserialize)]
pub struct Ack {
    id: String,
    ack: bool,
    attempt: Option<u32>,
}

const ACK_FIELDS: [&str; 3] = ["id", "ack", "attempt"];

/// `POST /message/ack`.
pub async fn ack<T: TopicsApi>(
    State(app): State<Arc<App<T>>>,
    auth: Auth,
    call: Extension<Call>,
    body: Body,
) -> Answer {
    let (asked, fields): (Vec<Ack>, Vec<Fields>) = read(&app, body).await?;
    let ignored = Ignored::among(fields, &[&ACK_FIELDS[..], &ECHOED[..]].concat());
    let (mut messages, mut ids) = (Vec::new(), Vec::new());
    for Ack { id, ack, attempt } in asked {
        let verdict = Some(if ack { Verdict::Done(true) } else { Verdict::ReturnAfterMs(0) });
        let attempt = attempt.unwrap_or_default();
        ids.push(id.clone());
        messages.push(pb::SettledMessage { id, attempt, verdict, produce: None });
    }
    let request = pb::SettleRequest { messages };
    let settled = app.queue()?.settle(request, &mut client(auth, call)).await?.settled;
    let without_effect = ids.into_iter().zip(settled).filter(|(_, settled)| !settled);
    let without_effect: Vec<String> = without_effect.map(|(id, _)| id).collect();
    let mut answer = json!({ "status": "ok" });
    if !without_effect.is_empty() {
        answer["withoutEffect"] = without_effect.into();
    }
    Ok(ignored.answer(StatusCode::OK, answer))
}

impl<T> App<T> {
    fn queue(&self) -> Result<&QueueRoute, Refusal> {
        self.queue.as_ref().ok_or_else(|| Refusal::not_now("this node has no work queue"))
    }
}
