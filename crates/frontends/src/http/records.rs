//! `/v1/topics/{topic}/records`: append with POST, read with GET.

use super::body;
use super::error::HttpError;
use super::json::{JsonInputRecord, JsonOutputRecord, list_of_at_most};
use super::multi_partition::{self, MultiPartitionAppendRequest, Spread, default_partition};
use super::serve::HttpAppState;
use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Path, Query, State};
use axum::response::{IntoResponse, Response};
use duramen_api::confirm::catch_up_if_unknown;
use duramen_api::partition::{
    Ack, Isolation, Page, Partition, PartitionApi, ProduceError, until_stable,
};
use duramen_cluster::refusal::Refusal;
use duramen_cluster::route::AppendPayload;
use duramen_metadata::access::Action;
use duramen_model::{Offset, Timestamp};
use duramen_net::authenticator::CallerAuthorizer;
use duramen_net::response_memory::ResponseAccount;
use duramen_observe::Call;
use http::header::CONTENT_TYPE;
use serde::{Deserialize, Deserializer, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The default maximum number of records in a response.
const RESPONSE_RECORDS_DEFAULT: usize = 100;
/// The largest number of records that a client can request.
const RESPONSE_RECORDS_MAX: usize = 10_000;
/// The default payload limit of a response, in bytes.
const RESPONSE_BYTES_DEFAULT: usize = 1 << 20;
/// The largest payload limit that a client can request, in bytes. A single larger record is still sent.
const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// The body of a POST request that appends records to a topic.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AppendRequestBody {
    #[serde(deserialize_with = "bounded")]
    pub(super) records: Vec<JsonInputRecord>,
}

/// The maximum number of records in a request. The body size limit alone does not bound memory well, because a record
/// of three bytes in JSON takes about a hundred once parsed.
const RECORDS_MAX: usize = 100_000;

fn bounded<'de, D: Deserializer<'de>>(decoder: D) -> Result<Vec<JsonInputRecord>, D::Error> {
    list_of_at_most(RECORDS_MAX, "records", decoder)
}

/// The query parameters of a POST request that appends records.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AppendQueryParams {
    /// By default, records with a key go to their key's partition, and the others to partition 0.
    partition: Option<PartitionParam>,
    /// If `false`, a node that is not the leader rejects the request instead of forwarding it.
    forward: Option<bool>,
}

/// The choice of partition, with the same values as `duramen produce --partition`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
enum PartitionParam {
    Number(u32),
    Key,
    Any,
}

impl TryFrom<String> for PartitionParam {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let wrong = |_| "expected a whole number, 0 or more, or key or any";
        match text.as_str() {
            "key" => Ok(Self::Key),
            "any" => Ok(Self::Any),
            number => number.parse().map(Self::Number).map_err(wrong),
        }
    }
}

/// The response to a request that appended records to one partition.
#[derive(Debug, Serialize)]
pub struct AppendResponseBody {
    /// Set if the records' keys chose among several partitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
    base_offset: u64,
    count: u32,
    timestamp_ms: i64,
    durability: &'static str,
}

impl From<Ack> for AppendResponseBody {
    fn from(ack: Ack) -> Self {
        Self {
            partition: None,
            base_offset: ack.base_offset.0,
            count: ack.records,
            timestamp_ms: ack.timestamp.0,
            durability: ack.durability.name(),
        }
    }
}

/// The query parameters of a GET request that reads records.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadRecordsQuery {
    #[serde(default)]
    partition: u32,
    offset: Option<u64>,
    /// Starts at the first record at or after this time, in milliseconds since the Unix epoch.
    time: Option<i64>,
    max_records: Option<usize>,
    max_bytes: Option<usize>,
    wait_ms: Option<u64>,
    /// The read consistency, which is `committed` (the default) or `linearizable`.
    consistency: Option<String>,
}

/// The response to a GET request that reads records.
#[derive(Debug, Serialize)]
pub struct ReadResponseBody {
    records: Vec<JsonOutputRecord>,
    next_offset: u64,
    high_watermark: u64,
}

/// Appends the records of one request. Responds once they have reached the `durability` that the response reports.
pub async fn append(
    State(app): State<Arc<HttpAppState>>,
    Path(topic): Path<String>,
    Extension(call): Extension<Call>,
    auth: Option<Extension<CallerAuthorizer>>,
    query: Result<Query<AppendQueryParams>, QueryRejection>,
    body: Body,
) -> Result<Response, HttpError> {
    let auth =
        auth.map_or_else(|| CallerAuthorizer::of(&http::Extensions::new()), |Extension(auth)| auth);
    auth.check(Action::Produce, &topic)?;
    // Check the query before reading the body, so that a request to an unknown partition fails early.
    let Query(AppendQueryParams { partition, forward }) =
        query.map_err(|error| HttpError::query(&error))?;
    let number = if let Some(PartitionParam::Number(number)) = partition { number } else { 0 };
    catch_up_if_unknown(&app.route.topics, &topic, number).await?;
    app.route.topics.partition(&topic, number)?;
    let limits = &app.limits;
    let body = body::read(body, limits).await?;
    // Check the permission again, because it may have been revoked while a slow client sent the body.
    auth.check(Action::Produce, &topic)?;
    let request: AppendRequestBody =
        serde_json::from_slice(&body).map_err(|error| HttpError::malformed(&error))?;
    // Free the body's memory before waiting for the acknowledgement.
    drop(body);
    if request.records.is_empty() {
        return Err(HttpError::invalid("the request holds no records"));
    }
    let arrival = app.backend.clock.wall();
    let records: Vec<_> =
        request.records.into_iter().map(|record| record.into_record(arrival)).collect();
    let forward_for = forward.unwrap_or(true).then_some(auth.name());
    let keyed = || records.iter().any(|record| record.key.is_some());
    let keyed_among = (partition.is_none() && keyed())
        .then(|| app.route.partition_count(&topic))
        .filter(|count| *count > 1);
    let target = match (partition, keyed_among) {
        (Some(PartitionParam::Key), _) => Err(Spread::ByKey),
        (Some(PartitionParam::Any), _) => Err(Spread::InTurn),
        (_, None) => Ok(number),
        (_, Some(count)) => {
            let of = |record| default_partition(record, count);
            let first = of(&records[0]);
            records.iter().all(|record| of(record) == first).then_some(first).ok_or(Spread::Default)
        }
    };
    let partition = match target {
        Ok(partition) => partition,
        Err(spread) => {
            let request = MultiPartitionAppendRequest {
                topic: &topic,
                spread,
                forward_for,
                auth: &auth,
                call,
            };
            return multi_partition::append(&app, request, records).await;
        }
    };
    let pending = {
        let _for_it = app.calls.enter(call);
        app.route.append(
            &topic,
            None,
            partition,
            AppendPayload::Records(records),
            forward_for,
            Some(&auth),
        )?
    };
    let acknowledged = tokio::time::timeout(limits.request_deadline, pending).await;
    let ack = acknowledged.unwrap_or(Err(ProduceError::Deadline));
    let ack = ack.map_err(|error| app.route.with_address(error))?;
    let partition = keyed_among.map(|_| partition);
    Ok(Json(AppendResponseBody { partition, ..ack.into() }).into_response())
}

/// Reads records, starting at an offset, at a timestamp or at the start of the log. If `wait_ms` is given, waits up to
/// that long for new records at the end of the log.
pub async fn read(
    State(app): State<Arc<HttpAppState>>,
    Path(topic): Path<String>,
    auth: Option<Extension<CallerAuthorizer>>,
    Extension(responses): Extension<ResponseAccount>,
    query: Result<Query<ReadRecordsQuery>, QueryRejection>,
) -> Result<Response, HttpError> {
    let auth =
        auth.map_or_else(|| CallerAuthorizer::of(&http::Extensions::new()), |Extension(auth)| auth);
    auth.check(Action::Consume, &topic)?;
    let requested_partition = query.as_ref().map_or(0, |Query(query)| query.partition);
    let consistency = query.as_ref().ok().and_then(|Query(query)| query.consistency.as_deref());
    let limits = &app.limits;
    let partition = &match consistency {
        None | Some("committed") => {
            catch_up_if_unknown(&app.route.topics, &topic, requested_partition).await?;
            app.route.readable(&topic, requested_partition, &auth)?
        }
        Some("linearizable") => {
            app.route
                .linearizable(
                    &topic,
                    requested_partition,
                    &auth,
                    limits.request_deadline,
                    Isolation::Committed,
                )
                .await?
        }
        Some(_) => {
            let message = "the consistency must be committed (the default) or linearizable";
            return Err(HttpError::invalid(message));
        }
    };
    let Query(query) = query.map_err(|error| HttpError::query(&error))?;
    partition.readable()?;
    partition.until_deferred_commits_arrive().await;
    let mut from = match (query.offset, query.time) {
        (Some(_), Some(_)) => {
            return Err(HttpError::invalid("give offset or time, not both"));
        }
        (Some(offset), None) => Offset(offset),
        (None, Some(time)) => partition.find_time(Timestamp(time)).await?,
        (None, None) => partition.known_start()?,
    };
    let records =
        query.max_records.unwrap_or(RESPONSE_RECORDS_DEFAULT).clamp(1, RESPONSE_RECORDS_MAX);
    let bytes = query.max_bytes.unwrap_or(RESPONSE_BYTES_DEFAULT).clamp(1, RESPONSE_BYTES_MAX);
    let started_at = Instant::now();
    let wait = Duration::from_millis(query.wait_ms.unwrap_or(0)).min(limits.request_deadline);
    let (Page { records: found, next }, _memory) = loop {
        wait_at_end(&app, partition, from, wait.saturating_sub(started_at.elapsed())).await;
        let memory = responses.reserve_within(bytes, limits.request_deadline).await;
        let memory = memory.map_err(Refusal::from)?;
        // Check the permission again, because it may have been revoked during the wait.
        auth.check(Action::Consume, &topic)?;
        let page = partition.read_page(from, records, memory.bytes_max).await?;
        let is_hole = page.records.is_empty() && page.next > from;
        if !is_hole || started_at.elapsed() >= limits.request_deadline {
            break (page, memory);
        }
        from = page.next;
        tokio::task::yield_now().await;
    };
    let read = found.iter().map(|(_, record)| record.len_bytes()).sum();
    app.route.quotas.count_read(Some(&auth), &topic, read);
    let records = found.into_iter().map(|(offset, record)| JsonOutputRecord::new(offset, record));
    let found = ReadResponseBody {
        records: records.collect(),
        next_offset: next.0,
        high_watermark: partition.stable_offset().0,
    };
    let response = serde_json::to_vec(&found).expect("records serialize to JSON");
    Ok(([(CONTENT_TYPE, "application/json")], response).into_response())
}

/// Waits until the last stable offset is beyond `from`, the timeout `time` expires, or the node shuts down. Returns
/// immediately if `from` is beyond the high watermark, so that the read reports its error without delay.
async fn wait_at_end(app: &HttpAppState, partition: &Partition, from: Offset, time: Duration) {
    if time.is_zero() || from > partition.high_watermark() {
        return;
    }
    let mut watermark = partition.watch();
    let waiting = async {
        tokio::select! {
            _ = until_stable(partition, &mut watermark, |end| end > from) => {}
            () = app.drain.clone().begun() => {}
        }
    };
    // A timeout is not an error. It results in an empty response.
    let _ = tokio::time::timeout(time, waiting).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_of_more_records_than_a_request_may_have_is_refused() {
        let body = |count: usize| format!(r#"{{"records":[{}]}}"#, vec!["{}"; count].join(","));
        let read = |count| serde_json::from_str::<AppendRequestBody>(&body(count));
        assert_eq!(read(RECORDS_MAX).unwrap().records.len(), RECORDS_MAX);
        let refused = read(RECORDS_MAX + 1).unwrap_err().to_string();
        assert!(refused.contains("send fewer at once"), "{refused}");
    }
}
