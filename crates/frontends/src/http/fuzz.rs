//! The functions that the fuzz target `http` calls: they read bodies and queries as the handlers do.

use super::json::JsonOutputRecord;
use super::log_v1;
use super::queue::{enqueue, inspect, work};
use super::records::{AppendQueryParams, AppendRequestBody, ReadRecordsQuery};
use axum::extract::Query;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Record, Timestamp};
use http::Uri;
use serde_json::Value;

/// Parses the records in the body of a POST to `/v1/topics/{topic}/records`.
pub fn records(body: &[u8], arrival: Timestamp) -> Result<Vec<Record>, String> {
    let request: AppendRequestBody =
        serde_json::from_slice(body).map_err(|error| error.to_string())?;
    Ok(request.records.into_iter().map(|record| record.into_record(arrival)).collect())
}

/// Returns a record as the JSON that a client receives.
pub fn record_json(offset: Offset, record: Record) -> Value {
    serde_json::to_value(JsonOutputRecord::new(offset, record))
        .expect("a record serializes to JSON")
}

/// Returns whether the query is valid for POST, and whether it is valid for GET.
pub fn queries(uri: &Uri) -> [bool; 2] {
    [
        Query::<AppendQueryParams>::try_from_uri(uri).is_ok(),
        Query::<ReadRecordsQuery>::try_from_uri(uri).is_ok(),
    ]
}

/// Parses a body as a request to each of `/message/enqueue`, `/message/ack` and `/queue/list`.
pub fn queue(
    body: &[u8],
) -> (Option<pb::EnqueueRequest>, Option<Vec<pb::SettledMessage>>, Option<pb::ListMessagesRequest>)
{
    let enqueue = enqueue::read(body).ok();
    let acks = work::read_acks(body).ok();
    (enqueue, acks, inspect::read_list(body).ok())
}

/// Parses a body as both `log.v1` requests. Returns the value to store and the offset to read.
pub fn log_v1(body: &[u8]) -> (Option<Vec<u8>>, Option<u64>) {
    (log_v1::value_in(body).ok(), log_v1::offset_in(body).ok())
}
