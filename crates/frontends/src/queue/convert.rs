//! Checks the values in requests, and converts between protobuf and the types of [`duramen_api::queue`].

use duramen_api::queue::{
    DeliveryFailure, LeasedMessageAction, LeasedQueueMessage, MESSAGES_MAX, MessageId,
    MessageStatus, NAME_BYTES_MAX, Namespace, NewMessage, QueueStatus, REQUEST_BYTES_MAX,
    SHARDS_MAX, SettleMessageRequest, TIME_MAX,
};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use duramen_model::Payload;
use duramen_model::TopicName;
use pb::settled_message::Verdict as PbVerdict;
use std::time::Duration;

pub fn wire_namespace(Namespace { id, name, shards }: Namespace) -> pb::Namespace {
    let draining_shards = shards.used - shards.active;
    pb::Namespace { id, name: name.to_string(), shards: shards.active, draining_shards }
}

pub fn too_many() -> Refusal {
    Refusal::invalid(format!("a request has at most {MESSAGES_MAX} messages"))
}

/// Validates new messages, and returns their total size in bytes.
pub fn validate_messages(messages: &[pb::QueueMessage]) -> Result<usize, Refusal> {
    if messages.len() > MESSAGES_MAX {
        return Err(too_many());
    }
    for message in messages {
        if message.queue.is_empty() {
            return Err(Refusal::invalid("a message has no queue"));
        }
        let texts =
            [&message.queue, &message.unique_key, &message.fairness_key, &message.traceparent];
        if texts.iter().any(|text| text.len() > NAME_BYTES_MAX) {
            return Err(Refusal::invalid(format!(
                "the name of a queue, a key and a trace context have at most {NAME_BYTES_MAX} bytes"
            )));
        }
        time("delay", message.delay_ms)?;
        time("lifetime", message.lifetime_ms)?;
    }
    let bytes = messages.iter().map(|message| message.payload.len() + message.metadata.len()).sum();
    if bytes > REQUEST_BYTES_MAX {
        return Err(Refusal::invalid(format!(
            "the messages of a request have at most {REQUEST_BYTES_MAX} bytes: enqueue fewer at \
             once, or keep large data elsewhere"
        )));
    }
    Ok(bytes)
}

/// Returns warnings for the producer about messages that are accepted, with one warning per kind of problem.
pub fn warnings(messages: &[pb::QueueMessage]) -> Vec<String> {
    let mut lost = messages.iter().filter(|new| (1..=new.delay_ms).contains(&new.lifetime_ms));
    let Some(first) = lost.next() else { return Vec::new() };
    let which = match lost.count() {
        0 => "a message expires before its delay ends".to_owned(),
        more => format!("{} messages expire before their delay ends", more + 1),
    };
    let [lifetime, delay] = [first.lifetime_ms, first.delay_ms].map(Duration::from_millis);
    vec![format!(
        "{which}, and will never be delivered (time to live {lifetime:?}, delay {delay:?}). The time to live counts \
         from the enqueueing: make it longer than the delay"
    )]
}

pub fn time(what: &str, millis: u64) -> Result<Duration, Refusal> {
    let time = Duration::from_millis(millis);
    if time <= TIME_MAX {
        return Ok(time);
    }
    let days = TIME_MAX.as_secs() / (24 * 3600);
    Err(Refusal::invalid(format!("a {what} must be at most {days} days")))
}

pub fn new_message(message: pb::QueueMessage) -> NewMessage {
    NewMessage {
        queue: message.queue,
        priority: message.priority,
        payload: Payload(message.payload),
        metadata: Payload(message.metadata),
        delay: Duration::from_millis(message.delay_ms),
        lifetime: (message.lifetime_ms > 0).then(|| Duration::from_millis(message.lifetime_ms)),
        attempts_max: u16::try_from(message.attempts_max).unwrap_or(u16::MAX),
        unique_key: message.unique_key,
        fairness_key: message.fairness_key,
        trace: message.traceparent,
    }
}

pub fn wire_delivery(delivery: LeasedQueueMessage) -> pb::DeliveredMessage {
    let LeasedQueueMessage { id, attempt, enqueued, message, status } = delivery;
    let MessageStatus { lease_ends, delay_ends, failure } = status;
    let message = pb::QueueMessage {
        queue: message.queue,
        priority: message.priority,
        payload: message.payload.0,
        metadata: message.metadata.0,
        unique_key: message.unique_key,
        fairness_key: message.fairness_key,
        traceparent: message.trace,
        ..pb::QueueMessage::default()
    };
    let id = id.to_string();
    let (dead, last_failure) = match failure {
        Some(failure) if failure.is_dead => (Some(wire_failure(*failure)), None),
        failure => (None, failure.map(|failure| wire_failure(*failure))),
    };
    pb::DeliveredMessage {
        id,
        attempt: attempt.into(),
        enqueued_ms: enqueued.0,
        message: Some(message),
        lease_ends_ms: lease_ends.map_or(0, |time| time.0),
        delay_ends_ms: delay_ends.map_or(0, |time| time.0),
        dead,
        last_failure,
        ..pb::DeliveredMessage::default()
    }
}

fn wire_failure(
    DeliveryFailure { attempts, error, time, .. }: DeliveryFailure,
) -> pb::MessageFailure {
    pb::MessageFailure { attempts, error, time_ms: time.0 }
}

pub fn message_id(text: &str) -> Result<MessageId, Refusal> {
    text.parse().map_err(|_| {
        Refusal::invalid("this is not a message id as returned by Enqueue and Dequeue")
    })
}

pub fn parse_settlement(message: &pb::SettledMessage) -> Result<SettleMessageRequest, Refusal> {
    let id = message_id(&message.id)?;
    let verdict = match message.verdict {
        Some(PbVerdict::Done(true)) => LeasedMessageAction::Done,
        Some(PbVerdict::ReturnAfterMs(delay)) => LeasedMessageAction::Return(time("delay", delay)?),
        Some(PbVerdict::ExtendMs(lease)) => LeasedMessageAction::Extend(time("lease", lease)?),
        Some(PbVerdict::Release(true)) => LeasedMessageAction::Release,
        Some(PbVerdict::Done(false) | PbVerdict::Release(false)) | None => {
            return Err(Refusal::invalid(
                "each message needs done, return_after_ms, extend_ms or release",
            ));
        }
    };
    let error = message.error.clone();
    if !error.is_empty() && !matches!(verdict, LeasedMessageAction::Return(_)) {
        return Err(Refusal::invalid("only a message that is returned can have an error"));
    }
    let attempt = u16::try_from(message.attempt).unwrap_or(u16::MAX);
    Ok(SettleMessageRequest {
        id,
        // Without an attempt, a late worker could not be told from the current one after a redelivery.
        attempt: (!message.force).then_some(attempt.max(1)),
        action: verdict,
        produce: None,
        error,
    })
}

pub fn namespace_name(text: &str) -> Result<TopicName, Refusal> {
    let name = TopicName::new(text).map_err(|_| {
        Refusal::invalid(
            "a namespace's name must have 1 to 249 of the characters A-Z a-z 0-9 . _ -",
        )
    })?;
    if text.parse::<u32>().is_ok() {
        return Err(Refusal::invalid(
            "a namespace's name must not be a number, because numbers are namespace ids",
        ));
    }
    Ok(name)
}

pub fn shard_count(shards: u32) -> Result<u32, Refusal> {
    if (1..=SHARDS_MAX).contains(&shards) {
        return Ok(shards);
    }
    Err(Refusal::invalid(format!("a namespace must have 1 to {SHARDS_MAX} shards")))
}

/// Clamps a requested message count to the allowed range.
pub fn limit(requested: u32) -> usize {
    (requested as usize).clamp(1, MESSAGES_MAX)
}

pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the size of a message's payload and metadata, in bytes.
pub fn size(delivered: &pb::DeliveredMessage) -> usize {
    delivered.message.as_ref().map_or(0, |message| message.payload.len() + message.metadata.len())
}

pub fn wire_status(status: QueueStatus) -> pb::QueueStatus {
    pb::QueueStatus {
        queue: status.queue,
        ready: status.ready as u64,
        delayed: status.delayed as u64,
        leased: status.leased as u64,
        waiting_workers: status.waiting_workers as u64,
        ready_for_ms: status.ready_for.map(millis),
        next_in_ms: status.next_in.map(millis),
    }
}
