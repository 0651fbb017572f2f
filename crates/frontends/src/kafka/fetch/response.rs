//! Encodes the response to a `Fetch`.

use super::listing::FetchPartitionState;
use super::request::{NO_SESSION, RACK_SINCE, SESSIONS_SINCE, TopicNameOrId};
use super::sessions::KafkaFetchState;
use crate::kafka::errors::{Code, OK, outcome_of};
use crate::kafka::fields::KafkaFieldWriter;
use crate::kafka::frame::{KafkaRequest, ResponseFrame};
use crate::kafka::redirect::{CurrentLeader, LeaderRedirects};
use duramen_api::partition::Isolation;
use duramen_observe::metrics::Outcome;

/// The first version of `Fetch` whose response can include the partition's current leader and its address.
const CURRENT_LEADER_SINCE: i16 = 16;

/// Encodes the response from the records that were read.
pub fn write(
    request: &KafkaRequest,
    is_flexible: bool,
    fetch: &KafkaFetchState,
    redirects: &LeaderRedirects,
    throttle_ms: i32,
) -> ResponseFrame {
    let mut writer = KafkaFieldWriter::new(is_flexible);
    writer.i32(throttle_ms);
    if request.version >= SESSIONS_SINCE {
        writer.i16(OK);
        writer.i32(fetch.session_id());
    }
    let is_committed = fetch.partition_list.params.isolation != Isolation::Everything;
    let parts = fetch.partition_list.to_report(fetch.is_full);
    let topics = || parts.chunk_by(|previous, next| previous.topic == next.topic);
    writer.array_len(Some(topics().count()));
    for parts in topics() {
        match &parts[0].topic {
            TopicNameOrId::Name(name) => writer.text(Some(name)),
            TopicNameOrId::Id(id) => writer.bytes(id),
        }
        writer.array_len(Some(parts.len()));
        for part in parts {
            write_partition(&mut writer, request.version, part, is_committed);
        }
        writer.end_struct();
    }
    if request.version >= CURRENT_LEADER_SINCE {
        redirects.end(&mut writer)
    } else {
        writer.end_struct()
    }
    let failed = parts.iter().map(|part| part.read_result.code).rfind(|code| *code != OK);
    ResponseFrame::new(request, is_flexible, writer.finish())
        .with_outcome(failed.map_or(Outcome::Ok, outcome_of))
}

/// Encodes the response for a fetch session error, such as an unknown session id or a wrong session epoch.
pub fn write_error(
    request: &KafkaRequest,
    is_flexible: bool,
    code: Code,
    throttle_ms: i32,
) -> ResponseFrame {
    let mut writer = KafkaFieldWriter::new(is_flexible);
    writer.i32(throttle_ms);
    writer.i16(code.code());
    writer.i32(NO_SESSION);
    writer.array_len(Some(0));
    writer.end_struct();
    ResponseFrame::new(request, is_flexible, writer.finish()).with_outcome(Outcome::Refused)
}

fn write_partition(
    writer: &mut KafkaFieldWriter,
    version: i16,
    part: &FetchPartitionState,
    is_committed: bool,
) {
    writer.i32(part.params.index);
    writer.i16(part.read_result.code);
    writer.i64(part.offsets.high_watermark);
    writer.i64(part.offsets.stable);
    if version >= 5 {
        writer.i64(part.offsets.start);
    }
    writer.array_len(is_committed.then_some(0));
    if version >= RACK_SINCE {
        writer.i32(part.read_result.preferred_read_replica.unwrap_or(-1));
    }
    writer.blob(&part.read_result.batches);
    let leader = if version >= CURRENT_LEADER_SINCE { part.read_result.leader } else { None };
    CurrentLeader::end(leader, writer, 1);
}
