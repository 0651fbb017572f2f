//! Encodes the responses to `ShareFetch` and `ShareAcknowledge`.

use super::fetch_partition::ShareFetchPartitionState;
use super::request::RENEWS_SINCE;
use crate::kafka::errors::{Code, KafkaError, code_and_text, outcome_of};
use crate::kafka::fields::KafkaFieldWriter;
use crate::kafka::frame::{KafkaRequest, ResponseFrame};
use crate::kafka::redirect::{CurrentLeader, LeaderRedirects};
use duramen_api::groups::share::AcquiredRecordRange;
use std::time::Duration;

/// The fields of a `ShareFetch` or `ShareAcknowledge` response that do not belong to a single partition.
#[derive(Debug)]
pub struct ShareResponseTopLevelFields {
    pub is_fetch: bool,
    pub throttle_ms: i32,
    pub outcome: Result<(), KafkaError>,
    pub lock: Duration,
    pub redirects: LeaderRedirects,
}

fn write_outcome(writer: &mut KafkaFieldWriter, outcome: &Result<(), KafkaError>) -> i16 {
    let (code, reason) = code_and_text(outcome);
    writer.i16(code);
    writer.text(reason.as_deref());
    code
}

pub fn write(
    request: &KafkaRequest,
    head: &ShareResponseTopLevelFields,
    mut parts: Vec<ShareFetchPartitionState>,
) -> ResponseFrame {
    parts.sort_by_key(|part| part.topic_partition);
    let mut writer = KafkaFieldWriter::new(true);
    writer.i32(head.throttle_ms);
    let mut codes = vec![write_outcome(&mut writer, &head.outcome)];
    if head.is_fetch || request.version >= RENEWS_SINCE {
        writer.i32(head.lock.as_millis() as i32);
    }
    let topics = || parts.chunk_by(|a, b| a.topic_partition.0 == b.topic_partition.0);
    writer.array_len(Some(topics().count()));
    for same in topics() {
        writer.bytes(&same[0].topic_partition.0);
        writer.array_len(Some(same.len()));
        codes.extend(same.iter().map(|part| write_partition(&mut writer, part, head.is_fetch)));
        writer.end_struct();
    }
    head.redirects.write(&mut writer);
    writer.end_struct();
    let code = codes.into_iter().find(|code| *code != 0).unwrap_or(0);
    ResponseFrame::new(request, true, writer.finish()).with_outcome(outcome_of(code))
}

/// Writes one partition of the response. Returns the fetch's error code if the fetch failed, and otherwise the error
/// code of the acknowledgements.
fn write_partition(
    answer: &mut KafkaFieldWriter,
    part: &ShareFetchPartitionState,
    is_fetch: bool,
) -> i16 {
    answer.i32(part.topic_partition.1);
    let fetched = if is_fetch { write_outcome(answer, &part.fetch_result) } else { 0 };
    let acked = write_outcome(answer, part.ack_result.as_ref().unwrap_or(&Ok(())));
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
