//! Rewrites a response's status code in the HTTP layer, because tonic's `Code` can only represent the standard gRPC
//! codes.
//!
//! Clients of `log.v1` expect status 404, which is not a gRPC code. A handler requests it through metadata that never
//! leaves the process. This module then replaces `grpc-status`, either in the trailers or, for a reply without
//! messages, in the headers.

use super::{ConnectedClient, unbuffered};
use bytes::Bytes;
use duramen_cluster::refusal;
use duramen_net::call_limit::CallPermit;
use duramen_net::connections::OpenCallCountGuard;
use duramen_observe::metrics::Outcome;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use prost::Message;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::codegen::http;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tonic_types::pb;

const STATUS: &str = "grpc-status";
const STATUS_OVERRIDE: &str = "duramen-internal-status";

/// Returns the `log.v1` error for an offset that is not in the log. It has the code 404 in both the trailer and the
/// details.
pub fn log_v1_out_of_range(offset: u64) -> Status {
    let message = format!("offset out of range: {offset}");
    let localized = pb::LocalizedMessage {
        locale: "en-US".into(),
        message: format!("The requested offset is outside of the log: {offset}"),
    };
    let detail = prost_types::Any {
        type_url: "type.googleapis.com/google.rpc.LocalizedMessage".into(),
        value: localized.encode_to_vec(),
    };
    let details = pb::Status { code: 404, message: message.clone(), details: vec![detail] };
    let details = Bytes::from(details.encode_to_vec());
    let mut status = Status::with_details(Code::Unknown, message, details);
    status.metadata_mut().insert(STATUS_OVERRIDE, MetadataValue::from_static("404"));
    status
}

/// Returns the outcome that the metrics record for a call with this status. The non-standard status 404 of `log.v1`
/// (offset out of range) counts as an invalid request.
pub fn outcome_of(status: &Status) -> Outcome {
    if status.metadata().contains_key(STATUS_OVERRIDE) {
        return Outcome::Invalid;
    }
    refusal::outcome_of(status.code())
}

/// Applies a non-standard gRPC status code to a response, if the handler requested one. A status in the headers is
/// rewritten immediately, and the body is wrapped so that a status in the trailers is rewritten later.
pub fn rewrite_response(
    reply: http::Response<tonic::body::Body>,
    client: Option<ConnectedClient>,
    guards: CallGuards,
) -> http::Response<StatusRewritingResponseBody> {
    let (mut head, body) = reply.into_parts();
    let body = unbuffered::take_body(&mut head.extensions).unwrap_or(body);
    if head.headers.contains_key(STATUS) {
        rewrite(&mut head.headers);
        record_invalid_request(&head.headers, client.as_ref());
    }
    http::Response::from_parts(head, StatusRewritingResponseBody { body, client, _guards: guards })
}

/// Records an invalid request, if the reply's status indicates one.
fn record_invalid_request(trailers: &HeaderMap, client: Option<&ConnectedClient>) {
    let Some(ConnectedClient { peer, invalid_requests, .. }) = client else { return };
    let code = trailers.get(STATUS).map(|code| Code::from_bytes(code.as_bytes()));
    let is_mistake =
        matches!(code, Some(Code::InvalidArgument | Code::NotFound | Code::Unimplemented));
    if is_mistake && let Some(status) = Status::from_header_map(trailers) {
        invalid_requests.note(*peer, status.message());
    }
}

fn rewrite(trailers: &mut HeaderMap) {
    if let Some(wanted) = trailers.remove(STATUS_OVERRIDE) {
        trailers.insert(STATUS, wanted);
    }
}

/// The guards that a call holds until its response has ended.
pub type CallGuards = (Option<CallPermit>, Option<OpenCallCountGuard>);

/// A response body that passes messages through unchanged, and rewrites the gRPC status in the trailers.
#[derive(Debug)]
pub struct StatusRewritingResponseBody {
    body: tonic::body::Body,
    client: Option<ConnectedClient>,
    _guards: CallGuards,
}

impl Body for StatusRewritingResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &mut polled
            && let Some(trailers) = frame.trailers_mut()
        {
            rewrite(trailers);
            record_invalid_request(trailers, self.client.as_ref());
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_api::partition::ReadError;
    use duramen_cluster::refusal::Refusal;
    use duramen_model::Offset;

    #[test]
    fn an_offset_that_is_not_there_is_counted_alike_in_both_interfaces() {
        let offset = Offset(7);
        let start = Offset(0);
        let end = Offset(3);
        let duramen: Status = Refusal::from(ReadError::OutOfRange { offset, start, end }).into();
        for status in [duramen, log_v1_out_of_range(7)] {
            // Write the status to headers and read it back, which is how the dispatcher sees it.
            let head = status.into_http::<tonic::body::Body>();
            let read = Status::from_header_map(head.headers()).unwrap();
            assert_eq!(outcome_of(&read), Outcome::Invalid);
        }
    }
}
