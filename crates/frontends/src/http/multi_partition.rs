//! Appends the records of one request to several partitions, and reports the outcome for each partition.

use super::error::HttpError;
use super::records::AppendResponseBody;
use super::serve::HttpAppState;
use axum::Json;
use axum::response::{IntoResponse, Response};
use duramen_api::partition::ProduceError;
use duramen_api::topics::Topics;
use duramen_client::partition_of_key;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::route::{AppendPayload, RoutedAppendError};
use duramen_model::Record;
use duramen_net::authenticator::CallerAuthorizer;
use duramen_observe::Call;
use http::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use tokio::time::{Instant, timeout_at};

/// A request whose records may go to several partitions.
pub struct MultiPartitionAppendRequest<'a> {
    pub topic: &'a str,
    pub spread: Spread,
    /// The client on whose behalf records are forwarded to leaders on other nodes, or `None` if they must not be
    /// forwarded.
    pub forward_for: Option<&'a str>,
    pub auth: &'a CallerAuthorizer,
    pub call: Call,
}

/// The way in which a request's records are assigned to partitions.
#[derive(Debug, Clone, Copy)]
pub enum Spread {
    /// By [`default_partition`].
    Default,
    /// By key. Records without a key go to the partition whose turn it is.
    ByKey,
    /// All records go to the partition whose turn it is.
    InTurn,
}

/// Returns the partition of a record whose request names none.
pub fn default_partition(record: &Record, partitions: u32) -> u32 {
    record.key.as_deref().map_or(0, |key| partition_of_key(key, partitions))
}

/// The outcome for the records of one partition.
struct PartitionAppendResult {
    partition: u32,
    /// The positions that this partition's records have in the request.
    record_indexes: Vec<usize>,
    result: Result<AppendResponseBody, RoutedAppendError>,
}

#[derive(Serialize)]
struct PartitionAppendResultJson<'a> {
    partition: u32,
    records: &'a [usize],
    outcome: &'static str,
    #[serde(flatten)]
    appended: Option<&'a AppendResponseBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Value>,
}

#[derive(Serialize)]
struct MultiPartitionAppendResponse<'a> {
    partitions: Vec<PartitionAppendResultJson<'a>>,
}

/// Appends each record to its partition, and responds once the appends to all partitions have finished.
pub async fn append(
    app: &HttpAppState,
    MultiPartitionAppendRequest { topic, spread, forward_for, auth, call }: MultiPartitionAppendRequest<'_>,
    records: Vec<Record>,
) -> Result<Response, HttpError> {
    let route = &app.route;
    let partitions = partitions(&app.route.topics, topic)?;
    // Check the quota once for the whole request, so that it never rejects only some of the partitions.
    route.quotas.admit_write(Some(auth), topic, records.iter().map(Record::len_bytes).sum())?;
    let in_turn = app.round_robin_counter.fetch_add(1, Ordering::Relaxed) % partitions;
    let mut split: BTreeMap<u32, (Vec<usize>, Vec<Record>)> = BTreeMap::new();
    for (place, record) in records.into_iter().enumerate() {
        let partition = match (spread, record.key.as_deref()) {
            (Spread::Default, _) => default_partition(&record, partitions),
            (Spread::ByKey, Some(key)) => partition_of_key(key, partitions),
            (Spread::ByKey | Spread::InTurn, _) => in_turn,
        };
        let (places, records) = split.entry(partition).or_default();
        places.push(place);
        records.push(record);
    }
    let proposed: Vec<_> = {
        let _for_it = app.calls.enter(call);
        let propose = |(partition, (places, records))| {
            let what = AppendPayload::Records(records);
            let pending =
                route.append_admitted(topic, None, partition, what, forward_for, Some(auth));
            (partition, places, pending)
        };
        split.into_iter().map(propose).collect()
    };
    let deadline = Instant::now() + app.limits.request_deadline;
    let mut parts = Vec::new();
    for (partition, places, pending) in proposed {
        let result = match pending {
            Ok(pending) => {
                let ack =
                    timeout_at(deadline, pending).await.unwrap_or(Err(ProduceError::Deadline));
                ack.map(AppendResponseBody::from).map_err(|error| route.with_address(error).into())
            }
            Err(error) => Err(error),
        };
        parts.push(PartitionAppendResult { partition, record_indexes: places, result });
    }
    Ok(build_response(&parts))
}

/// Returns a topic's partition count. Fails if the catalogue is stale, because an outdated count would send records
/// with the same key to different partitions.
fn partitions(topics: &Topics, topic: &str) -> Result<u32, Refusal> {
    let known = topics.is_current().then(|| topics.topic(topic)).flatten();
    known.map(|view| view.partitions.len() as u32).filter(|count| *count > 0).ok_or_else(|| {
        Refusal::unavailable(
            "this node does not know the topic's partitions yet: retry the request",
        )
    })
}

fn build_response(parts: &[PartitionAppendResult]) -> Response {
    let partitions: Vec<PartitionAppendResultJson<'_>> =
        parts.iter().map(PartitionAppendResult::to_json).collect();
    let failed = parts.iter().filter_map(|part| Some((part, part.result.as_ref().err()?)));
    // Report an error with an unknown outcome in preference to others, because every other error tells clients that
    // nothing was stored.
    let Some((part, error)) = failed.min_by_key(|(_, error)| is_definite(error)) else {
        return Json(MultiPartitionAppendResponse { partitions }).into_response();
    };
    let error = if parts.iter().any(|part| part.result.is_ok()) {
        // Do not use the failed partition's HTTP status. Clients resend the whole request after 429 and 503, which
        // would duplicate the records that other partitions have stored.
        let message = format!(
            "only some of the records are stored; send again only those that `partitions` lists \
             with an error. Partition {}: {error}",
            part.partition
        );
        HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "partly_stored", message)
    } else {
        error.clone().into()
    };
    error.into_response_with(json!({ "partitions": partitions }))
}

fn is_definite(error: &RoutedAppendError) -> bool {
    !matches!(error, RoutedAppendError::Produce(error) if !error.is_definite())
}

impl PartitionAppendResult {
    fn to_json(&self) -> PartitionAppendResultJson<'_> {
        let outcome = match &self.result {
            Ok(_) => "stored",
            Err(error) if is_definite(error) => "rejected",
            Err(_) => "unknown",
        };
        PartitionAppendResultJson {
            partition: self.partition,
            records: &self.record_indexes,
            outcome,
            appended: self.result.as_ref().ok(),
            error: self.result.as_ref().err().map(|error| HttpError::from(error.clone()).json()),
        }
    }
}
