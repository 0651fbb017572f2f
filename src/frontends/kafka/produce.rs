//! `Produce`: batches as clients built them, for any number of partitions.
//!
//! All of a request is proposed as soon as it is read, so that the requests of a connection share flushes. The
//! answer follows when all its records are as safe as their topics say, whatever `acks` the client asked for.

use super::errors::{Code, OK, of_denied, of_produce, of_topic, outcome_of};
use super::fields::{Unanswerable, Writer};
use super::frame::{Answer, Request};
use super::session::Session;
use super::table::{Answering, Api};
use super::topics::Topic;
use crate::access::Action;
use crate::api::partition::{PartitionApi, PendingAck, ProduceError};
use crate::api::topics::{Found, TopicsApi};
use crate::observe::metrics::Outcome;
use bytes::Bytes;
use std::future::ready;
use std::time::Duration;
use tokio::time::Instant;

/// The oldest version with record batches of the only format that is stored.
const VERSION_MIN: i16 = 3;
/// The first version that names topics by id.
const IDS_SINCE: i16 = 13;
/// The client expects no answer.
const ACKS_NONE: i16 = 0;

/// What a request asks for.
struct Asked {
    acks: i16,
    time: Duration,
    topics: Vec<(Topic, Vec<(i32, Bytes)>)>,
}

/// What became of the batches for one partition.
struct Part {
    index: i32,
    start: i64,
    proposed: Result<PendingAck, Refusal>,
}

/// Why nothing was stored.
struct Refusal {
    code: Code,
    message: String,
}

impl From<ProduceError> for Refusal {
    fn from(error: ProduceError) -> Self {
        Self { code: of_produce(&error), message: error.to_string() }
    }
}

/// Proposes all batches of a request, and answers it later.
pub fn propose<T: TopicsApi>(
    session: &mut Session<T>,
    request: Request,
    api: &'static Api<T>,
) -> Answering<'static> {
    let is_flexible = api.is_flexible(request.version);
    let Asked { acks, time, topics } = match read(session, &request, is_flexible) {
        Ok(asked) => asked,
        Err(error) => return Box::pin(ready(Err(error))),
    };
    let until = Instant::now() + time.min(session.app.limits.request_deadline);
    let batches = topics.iter().flat_map(|(_, partitions)| partitions);
    let mut throttle_ms = session.throttle(|| batches.map(|(_, batches)| batches.len()).sum());
    let topics = topics.into_iter().map(|(topic, partitions)| {
        let propose = |(index, batches): (i32, Bytes)| {
            let bytes = batches.len();
            let part = session.propose(&topic, index, batches);
            if let (Ok(name), Ok(_)) = (topic.name(), &part.proposed) {
                throttle_ms =
                    throttle_ms.max(session.throttle_flood(name, index.cast_unsigned(), bytes));
            }
            part
        };
        let parts = partitions.into_iter().map(propose).collect();
        (topic, parts)
    });
    let topics: Vec<(Topic, Vec<Part>)> = topics.collect();
    if acks != ACKS_NONE {
        return Box::pin(answer(request, is_flexible, topics, until, throttle_ms));
    }
    // Such a client learns only from the closed connection that its records were refused.
    let refused =
        topics.into_iter().flat_map(|(_, parts)| parts).find_map(|part| part.proposed.err());
    Box::pin(ready(match refused {
        Some(Refusal { message, .. }) => {
            Err(Unanswerable(format!("records that are sent without acks were refused: {message}")))
        }
        None => Ok(None),
    }))
}

fn read<T: TopicsApi>(
    session: &Session<T>,
    request: &Request,
    is_flexible: bool,
) -> Result<Asked, Unanswerable> {
    if request.version < VERSION_MIN {
        return Err(Unanswerable("it sends records in a format from before Kafka 0.11".into()));
    }
    let mut message = request.message(is_flexible)?;
    // A transaction's id: transactions are refused before their first record.
    message.text()?;
    let (acks, time_ms) = (message.i16()?, message.i32()?);
    let mut topics = Vec::new();
    for _ in 0..message.list()? {
        let topic = Topic::read(&mut message, request.version >= IDS_SINCE, session)?;
        let mut partitions = Vec::new();
        for _ in 0..message.list()? {
            partitions.push((message.i32()?, message.blob()?.unwrap_or_default()));
            message.end()?;
        }
        message.end()?;
        topics.push((topic, partitions));
    }
    let time = Duration::from_millis(u64::try_from(time_ms).unwrap_or(0));
    Ok(Asked { acks, time, topics })
}

impl<T: TopicsApi> Session<T> {
    fn propose(&mut self, topic: &Topic, index: i32, batches: Bytes) -> Part {
        let mut start = -1;
        let proposed = self.try_propose(topic, index, batches, &mut start);
        Part { index, start, proposed }
    }

    fn try_propose(
        &mut self,
        topic: &Topic,
        index: i32,
        batches: Bytes,
        start: &mut i64,
    ) -> Result<PendingAck, Refusal> {
        let refusal = |code: Code, message: String| Refusal { code, message };
        let name = topic.name().map_err(|code| refusal(code, code.to_string()))?;
        self.pass.check(Action::Produce, name).map_err(|denied| match topic {
            Topic::Named(_) => refusal(of_denied(&denied), denied.to_string()),
            // Ids can be computed, and the denial names the topic.
            Topic::Identified(..) => refusal(of_denied(&denied), of_denied(&denied).to_string()),
        })?;
        let unknown = |_| refusal(Code::UnknownTopicOrPartition, "no such partition".into());
        let partition = u32::try_from(index).map_err(unknown)?;
        let found = self.app.topics.partition(name, partition);
        match found.map_err(|error| refusal(of_topic(&error), error.to_string()))? {
            Found::Here(here) => {
                *start = here.start_offset().0 as i64;
                Ok(here.propose_batches(batches)?)
            }
            Found::Elsewhere(there) => Err(refusal(Code::NotLeaderOrFollower, there.sentence())),
        }
    }
}

async fn answer(
    request: Request,
    is_flexible: bool,
    topics: Vec<(Topic, Vec<Part>)>,
    until: Instant,
    throttle_ms: i32,
) -> Result<Option<Answer>, Unanswerable> {
    let (mut answer, mut outcome) = (Writer::new(is_flexible), Outcome::Ok);
    answer.list(Some(topics.len()));
    for (topic, parts) in topics {
        topic.write(&mut answer);
        answer.list(Some(parts.len()));
        for Part { index, start, proposed } in parts {
            let stored = match proposed {
                Ok(pending) => tokio::time::timeout_at(until, pending)
                    .await
                    .unwrap_or(Err(ProduceError::Deadline))
                    .map_err(Refusal::from),
                Err(refusal) => Err(refusal),
            };
            let (code, message, offset) = match &stored {
                Ok(ack) => (OK, None, ack.base_offset.0 as i64),
                Err(refusal) => (refusal.code.code(), Some(&*refusal.message), -1),
            };
            if code != OK {
                outcome = outcome_of(code);
            }
            answer.i32(index);
            answer.i16(code);
            answer.i64(offset);
            // Records keep the times that their producers gave them.
            answer.i64(-1);
            if request.version >= 5 {
                answer.i64(start);
            }
            if request.version >= 8 {
                answer.list(Some(0));
                answer.text(message);
            }
            answer.end();
        }
        answer.end();
    }
    answer.i32(throttle_ms);
    answer.end();
    Ok(Some(Answer::new(&request, is_flexible, answer.finish()).with(outcome)))
}
