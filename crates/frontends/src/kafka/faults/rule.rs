//! A rule that injects a fault into Kafka requests, and its representation in the gRPC and HTTP APIs.

use crate::kafka::errors::Code;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::TopicName;
use std::time::Duration;

/// The longest time for which a fault may delay a request.
const DELAY_MAX: Duration = Duration::from_secs(600);
/// The maximum length of the client id that a fault rule targets, in bytes.
const CLIENT_ID_BYTES_MAX: usize = 1024;
/// An exclusive upper bound on Kafka's error codes.
const CODES_END: i16 = 256;

/// The kinds of request that a fault can target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultableRequestKind {
    Produce,
    Fetch,
    /// An offset commit, including a transactional one.
    OffsetCommit,
    /// A heartbeat of the classic or the KIP-848 consumer group protocol.
    Heartbeat,
    EndTxn,
}

/// The effect of a fault on a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaFaultEffect {
    /// The request fails with this error, and nothing is stored.
    Error(Code),
    /// The request is processed after this delay.
    Delay(Duration),
    /// The request is processed, but the connection closes instead of sending the response.
    LoseAnswer,
    /// The connection closes before the request is processed.
    Disconnect,
}

#[derive(Debug, Clone)]
pub struct KafkaFaultRule {
    kind: FaultableRequestKind,
    pub effect: KafkaFaultEffect,
    pub topic: Option<String>,
    client_id: Option<String>,
    times: u32,
    pub fired: u32,
}

impl FaultableRequestKind {
    const ALL: [Self; 5] =
        [Self::Produce, Self::Fetch, Self::OffsetCommit, Self::Heartbeat, Self::EndTxn];

    pub fn name(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Fetch => "fetch",
            Self::OffsetCommit => "offset-commit",
            Self::Heartbeat => "heartbeat",
            Self::EndTxn => "end-txn",
        }
    }

    fn read(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|kind| names_match(kind.name(), text)).ok_or_else(|| {
            format!(
                "a fault must target one of these requests: {}",
                Self::ALL.map(Self::name).join(", ")
            )
        })
    }
}

impl KafkaFaultEffect {
    fn read(request: &pb::KafkaFault) -> Result<Self, String> {
        let given = [
            request.error.as_deref().map(error_named).transpose()?.map(Self::Error),
            request.delay_ms.map(|delay_ms| Self::Delay(Duration::from_millis(delay_ms))),
            request.lose_answer().then_some(Self::LoseAnswer),
            request.disconnect().then_some(Self::Disconnect),
        ];
        match given.into_iter().flatten().collect::<Vec<_>>()[..] {
            [Self::Delay(delay)] if delay.is_zero() || delay > DELAY_MAX => {
                Err(format!("a delay must be from 1 ms to {} s", DELAY_MAX.as_secs()))
            }
            [effect] => Ok(effect),
            _ => {
                Err("a fault must have exactly one of error, delay_ms, lose_answer and disconnect"
                    .into())
            }
        }
    }
}

impl KafkaFaultRule {
    /// Validates a fault from an API request, and converts it to a rule. The error says why the fault is invalid.
    pub fn read(request: pb::KafkaFault) -> Result<Self, String> {
        let kind = FaultableRequestKind::read(&request.request)?;
        let effect = KafkaFaultEffect::read(&request)?;
        let pb::KafkaFault { topic, client_id, times, .. } = request;
        if let Some(topic) = &topic {
            if matches!(kind, FaultableRequestKind::Heartbeat | FaultableRequestKind::EndTxn) {
                let name = kind.name();
                return Err(format!("{name} requests name no topic: select them by client id"));
            }
            TopicName::new(topic).map_err(|error| error.to_string())?;
        }
        if client_id.as_ref().is_some_and(|id| id.len() > CLIENT_ID_BYTES_MAX) {
            return Err(format!("a client id has at most {CLIENT_ID_BYTES_MAX} bytes"));
        }
        match times.unwrap_or(1) {
            0 => Err("times must be 1 or more".into()),
            times => Ok(Self { kind, effect, topic, client_id, times, fired: 0 }),
        }
    }

    pub fn to_pb(&self) -> pb::KafkaFault {
        let mut shown = pb::KafkaFault {
            request: self.kind.name().into(),
            topic: self.topic.clone(),
            client_id: self.client_id.clone(),
            times: Some(self.times),
            fired: self.fired,
            ..Default::default()
        };
        match self.effect {
            KafkaFaultEffect::Error(code) => shown.error = Some(name_of(code)),
            KafkaFaultEffect::Delay(delay) => shown.delay_ms = Some(delay.as_millis() as u64),
            KafkaFaultEffect::LoseAnswer => shown.lose_answer = Some(true),
            KafkaFaultEffect::Disconnect => shown.disconnect = Some(true),
        }
        shown
    }

    pub fn is_exhausted(&self) -> bool {
        self.fired >= self.times
    }

    /// Returns whether the fault applies to a request. `names` returns whether the request includes a given topic.
    pub fn applies_to(
        &self,
        kind: FaultableRequestKind,
        client: &str,
        names: impl Fn(&str) -> bool,
    ) -> bool {
        self.kind == kind
            && !self.is_exhausted()
            && self.client_id.as_ref().is_none_or(|id| id == client)
            && self.topic.as_deref().is_none_or(names)
    }
}

/// Looks up an error by its name in Kafka's protocol guide, or by its number.
fn error_named(text: &str) -> Result<Code, String> {
    // This was the error's name before Kafka 2.6, and librdkafka and kafka-python still print it.
    if names_match("NotLeaderForPartition", text) {
        return Ok(Code::NotLeaderOrFollower);
    }
    let mut known = known_errors();
    let found =
        known.find(|code| text.parse() == Ok(code.code()) || names_match(&code.to_string(), text));
    found.ok_or_else(|| {
        "Kafka has no such error: give its name in Kafka's protocol guide, such as \
         NOT_LEADER_OR_FOLLOWER or REQUEST_TIMED_OUT, or its number"
            .into()
    })
}

fn known_errors() -> impl Iterator<Item = Code> {
    (-1..CODES_END).filter_map(Code::try_from_code).filter(|code| !matches!(code, Code::Unknown(_)))
}

/// Returns an error's protocol name, such as `NOT_LEADER_OR_FOLLOWER` for `NotLeaderOrFollower`.
fn name_of(code: Code) -> String {
    let mut name = String::new();
    for letter in code.to_string().chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// Whether two names differ only in case, hyphens and underscores.
fn names_match(name: &str, text: &str) -> bool {
    let letters = |text: &str| text.replace(['-', '_'], "").to_ascii_lowercase();
    letters(name) == letters(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn produce() -> pb::KafkaFault {
        pb::KafkaFault { request: "produce".into(), ..Default::default() }
    }

    #[test]
    fn each_error_is_found_by_its_name_and_its_number() {
        for code in known_errors() {
            assert_eq!(error_named(&name_of(code)), Ok(code));
            assert_eq!(error_named(&code.code().to_string()), Ok(code));
        }
        assert_eq!(name_of(Code::NotLeaderOrFollower), "NOT_LEADER_OR_FOLLOWER");
        assert_eq!(error_named("NOT_LEADER_FOR_PARTITION"), Ok(Code::NotLeaderOrFollower));
    }

    #[test]
    fn a_fault_that_could_not_work_is_rejected_with_the_reason() {
        let lost = || pb::KafkaFault { lose_answer: Some(true), ..produce() };
        let topic = |name: &str| Some(name.to_owned());
        for (asked, reason) in [
            (produce(), "exactly one"),
            (pb::KafkaFault { disconnect: Some(true), ..lost() }, "exactly one"),
            (pb::KafkaFault { error: Some("NONE".into()), ..produce() }, "no such error"),
            (pb::KafkaFault { error: Some("0".into()), ..produce() }, "no such error"),
            (pb::KafkaFault { delay_ms: Some(600_001), ..produce() }, "600 s"),
            (pb::KafkaFault { times: Some(0), ..lost() }, "1 or more"),
            (pb::KafkaFault { request: "metadata".into(), ..lost() }, "offset-commit"),
            (pb::KafkaFault { request: "EndTxn".into(), topic: topic("a"), ..lost() }, "no topic"),
            (pb::KafkaFault { topic: topic("a b"), ..lost() }, "topic"),
        ] {
            let error = KafkaFaultRule::read(asked).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
