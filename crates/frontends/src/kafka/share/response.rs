//! Encodes the responses to `ShareFetch` and `ShareAcknowledge`.

use super::part::ShareFetchPartition;
use super::request::RENEWS_SINCE;
use crate::kafka::errors::{Code, KafkaError, code_and_text, outcome_of};
use crate::kafka::fields::Writer;
use crate::kafka::frame::{Request, ResponseFrame};
use crate::kafka::redirect::{CurrentLeader, LeaderRedirects};
use duramen_api::groups::share::AcquiredRecordRange;
use std::time::Duration;

/// The top-level fields of a response.
#[derive(Debug)]
pub struct ShareResponseHeader {
    pub is_fetch: bool,
    pub throttle_ms: i32,
    pub outcome: Result<(), KafkaError>,
    pub lock: Duration,
    pub redirects: LeaderRedirects,
}

fn write_outcome(answer: &mut Writer, outcome: &Result<(), KafkaError>) -> i16 {
    let (code, why) = code_and_text(outcome);
    answer.i16(code);
    answer.text(why.as_deref());
    code
}

pub fn write(
    request: &Request,
    head: &ShareResponseHeader,
    mut parts: Vec<ShareFetchPartition>,
) -> ResponseFrame {
    parts.sort_by_key(|part| part.place);
    let mut answer = Writer::new(true);
    answer.i32(head.throttle_ms);
    let mut codes = vec![write_outcome(&mut answer, &head.outcome)];
    if head.is_fetch || request.version >= RENEWS_SINCE {
        answer.i32(head.lock.as_millis() as i32);
    }
    let topics = || parts.chunk_by(|a, b| a.place.0 == b.place.0);
    answer.array_len(Some(topics().count()));
    for same in topics() {
        answer.bytes(&same[0].place.0);
        answer.array_len(Some(same.len()));
        codes.extend(same.iter().map(|part| write_partition(&mut answer, part, head.is_fetch)));
        answer.end_struct();
    }
    head.redirects.write(&mut answer);
    answer.end_struct();
    let code = codes.into_iter().find(|code| *code != 0).unwrap_or(0);
    ResponseFrame::new(request, true, answer.finish()).with_outcome(outcome_of(code))
}

/// Writes one partition of the response. Returns the fetch's error code if the fetch failed, and otherwise the error
/// code of the acknowledgements.
fn write_partition(answer: &mut Writer, part: &ShareFetchPartition, is_fetch: bool) -> i16 {
    answer.i32(part.place.1);
    let fetched = if is_fetch { write_outcome(answer, &part.fetched) } else { 0 };
    let acked = write_outcome(answer, part.acked.as_ref().unwrap_or(&Ok(())));
    let code = if fetched == 0 { acked } else { fetched };
    // Clients only read the current leader field after `NOT_LEADER_OR_FOLLOWER`. In all other cases Kafka writes zeros
    // there.
    match part.leader {
        Some(leader) => leader.write(answer),
        None if code == Code::NotLeaderOrFollower.code() => CurrentLeader::UNKNOWN.write(answer),
        None => {
            answer.i64(0);
            answer.end_struct();
        }
    }
    if is_fetch {
        answer.blob(&part.batches);
        answer.array_len(Some(part.acquired.len()));
        for AcquiredRecordRange(offsets, count) in &part.acquired {
            answer.i64(offsets.start.cast_signed());
            answer.i64(offsets.end.cast_signed() - 1);
            answer.i16(count.cast_signed());
            answer.end_struct();
        }
    }
    answer.end_struct();
    code
}
