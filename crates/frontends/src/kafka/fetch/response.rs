//! Encodes the response to a `Fetch`.

use super::listing::FetchPartitionState;
use super::request::{NO_SESSION, RACK_SINCE, SESSIONS_SINCE, TopicKey};
use super::sessions::KafkaFetchState;
use crate::kafka::errors::{Code, OK, outcome_of};
use crate::kafka::fields::Writer;
use crate::kafka::frame::{Request, ResponseFrame};
use crate::kafka::redirect::{CurrentLeader, LeaderRedirects};
use duramen_api::partition::Isolation;
use duramen_observe::metrics::Outcome;

/// The first version whose response can include the current leader and its address.
const NAMES_LEADER: i16 = 16;

/// Encodes the response from the records that were read.
pub fn write(
    request: &Request,
    is_flexible: bool,
    fetch: &KafkaFetchState,
    redirects: &LeaderRedirects,
    throttle_ms: i32,
) -> ResponseFrame {
    let mut answer = Writer::new(is_flexible);
    answer.i32(throttle_ms);
    if request.version >= SESSIONS_SINCE {
        answer.i16(OK);
        answer.i32(fetch.session_id());
    }
    let is_committed = fetch.listing.terms.isolation != Isolation::Everything;
    let parts = fetch.listing.to_report(fetch.is_full);
    let topics = || parts.chunk_by(|one, next| one.topic == next.topic);
    answer.array_len(Some(topics().count()));
    for parts in topics() {
        match &parts[0].topic {
            TopicKey::Name(name) => answer.text(Some(name)),
            TopicKey::Id(id) => answer.bytes(id),
        }
        answer.array_len(Some(parts.len()));
        for part in parts {
            write_partition(&mut answer, request.version, part, is_committed);
        }
        answer.end_struct();
    }
    if request.version >= NAMES_LEADER {
        redirects.end(&mut answer)
    } else {
        answer.end_struct()
    }
    let failed = parts.iter().map(|part| part.found.code).rfind(|code| *code != OK);
    ResponseFrame::new(request, is_flexible, answer.finish())
        .with_outcome(failed.map_or(Outcome::Ok, outcome_of))
}

/// Encodes the response for a fetch session error, such as an unknown session id or a wrong session epoch.
pub fn write_error(
    request: &Request,
    is_flexible: bool,
    code: Code,
    throttle_ms: i32,
) -> ResponseFrame {
    let mut answer = Writer::new(is_flexible);
    answer.i32(throttle_ms);
    answer.i16(code.code());
    answer.i32(NO_SESSION);
    answer.array_len(Some(0));
    answer.end_struct();
    ResponseFrame::new(request, is_flexible, answer.finish()).with_outcome(Outcome::Refused)
}

fn write_partition(
    answer: &mut Writer,
    version: i16,
    part: &FetchPartitionState,
    is_committed: bool,
) {
    answer.i32(part.wanted.index);
    answer.i16(part.found.code);
    answer.i64(part.ends.high_watermark);
    answer.i64(part.ends.stable);
    if version >= 5 {
        answer.i64(part.ends.start);
    }
    answer.array_len(is_committed.then_some(0));
    if version >= RACK_SINCE {
        answer.i32(part.found.nearer.unwrap_or(-1));
    }
    answer.blob(&part.found.batches);
    let leader = if version >= NAMES_LEADER { part.found.leader } else { None };
    CurrentLeader::end(leader, answer, 1);
}
