//! Prints the messages of `duramen queue`, as text or as JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_commands::Failure;
use duramen_commands::support::admin::ClusterCommonArgs;
use duramen_commands::support::shape::json_line;
use duramen_commands::support::stdout;
use duramen_model::{Timestamp, escape};
use serde::Serialize;
use std::io::Write;

/// The summary of a queue message in a command's output.
#[derive(Debug, Serialize)]
struct MessageSummaryOutput {
    id: String,
    attempt: u32,
    priority: i32,
    payload: String,
    /// The payload in base64, present only if the payload is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ends_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_ends_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dead: Option<pb::MessageFailure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<pb::MessageFailure>,
}

/// A message as `queue show` prints it.
#[derive(Debug, Serialize)]
struct MessageDetailsOutput {
    #[serde(flatten)]
    printed: MessageSummaryOutput,
    namespace: String,
    queue: String,
    state: &'static str,
    enqueued_ms: i64,
    metadata: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata_base64: Option<String>,
    unique_key: String,
    fairness_key: String,
}

/// Prints one line per message. Returns the number printed, which is lower than the total if the output pipe closes.
pub(super) fn print(
    common: &ClusterCommonArgs,
    messages: &[pb::DeliveredMessage],
) -> Result<usize, Failure> {
    print_lines(common, messages, false)
}

/// Like [`print`], but in text mode also prints each message's times and last error. These details go to standard
/// error, so that standard output still has one line per message.
pub(super) fn print_with_details(
    common: &ClusterCommonArgs,
    messages: &[pb::DeliveredMessage],
) -> Result<usize, Failure> {
    print_lines(common, messages, !common.output_format.is_json())
}

/// Prints all details of one message.
pub(super) fn show(
    common: &ClusterCommonArgs,
    delivered: &pb::DeliveredMessage,
) -> Result<(), Failure> {
    let message = delivered.message.clone().unwrap_or_default();
    let (metadata, metadata_base64) = text_and_base64(&message.metadata);
    let shown = MessageDetailsOutput {
        printed: MessageSummaryOutput::of(delivered),
        namespace: delivered.namespace.clone(),
        queue: delivered.current_queue.clone(),
        state: match (delivered.lease_ends_ms, delivered.delay_ends_ms) {
            (0, 0) => "ready",
            (0, _) => "delayed",
            _ => "leased",
        },
        enqueued_ms: delivered.enqueued_ms,
        metadata,
        metadata_base64,
        unique_key: message.unique_key,
        fairness_key: message.fairness_key,
    };
    common.output_format.print(&shown, MessageDetailsOutput::as_text)
}

fn print_lines(
    common: &ClusterCommonArgs,
    messages: &[pb::DeliveredMessage],
    has_details: bool,
) -> Result<usize, Failure> {
    let mut output = stdout::buffered()?;
    for (number, printed) in messages.iter().map(MessageSummaryOutput::of).enumerate() {
        let line = if common.output_format.is_json() {
            json_line(&printed)
        } else {
            format!(
                "{} {}\n",
                printed.id,
                as_text(&printed.payload, printed.payload_base64.as_deref())
            )
        };
        if !stdout::check_write(output.write_all(line.as_bytes()).and_then(|()| output.flush()))? {
            return Ok(number);
        }
        if has_details {
            for (name, value) in printed.details() {
                eprintln!("  {name}: {}", escape::one_line(&value));
            }
        }
    }
    Ok(messages.len())
}

impl MessageSummaryOutput {
    fn of(delivered: &pb::DeliveredMessage) -> Self {
        let pb::DeliveredMessage { id, attempt, message, dead, last_failure, .. } =
            delivered.clone();
        let pb::QueueMessage { priority, payload, .. } = message.unwrap_or_default();
        let (payload, payload_base64) = text_and_base64(&payload);
        let [lease_ends_ms, delay_ends_ms] = [delivered.lease_ends_ms, delivered.delay_ends_ms]
            .map(|time| (time != 0).then_some(time));
        Self {
            id,
            attempt,
            priority,
            payload,
            payload_base64,
            lease_ends_ms,
            delay_ends_ms,
            dead,
            last_failure,
        }
    }

    /// Returns the message's times and last failure as labelled values, which are not yet escaped.
    fn details(&self) -> Vec<(&'static str, String)> {
        let mut details = Vec::new();
        details.extend(self.delay_ends_ms.map(|ends| ("delay ends", time(ends))));
        let lease = |ends| format!("{} (attempt {})", time(ends), self.attempt);
        details.extend(self.lease_ends_ms.map(|ends| ("lease ends", lease(ends))));
        if let Some(pb::MessageFailure { attempts, error, time_ms }) =
            self.dead.as_ref().or(self.last_failure.as_ref())
        {
            details.push(("failed", format!("{} (attempt {attempts})", time(*time_ms))));
            let error = if error.is_empty() { "(the worker gave none)" } else { error };
            details.push(("error", error.to_owned()));
        }
        details
    }
}

impl MessageDetailsOutput {
    fn as_text(&self) -> String {
        let printed = &self.printed;
        let path = format!("{}/{}", self.namespace, self.queue);
        let mut rows = vec![
            ("id", printed.id.clone()),
            ("queue", path),
            ("state", self.state.to_owned()),
            ("enqueued", time(self.enqueued_ms)),
            ("priority", printed.priority.to_string()),
            ("unique key", self.unique_key.clone()),
            ("fairness key", self.fairness_key.clone()),
        ];
        rows.extend((printed.attempt > 0).then(|| ("deliveries", printed.attempt.to_string())));
        rows.extend(printed.details());
        rows.push(("metadata", as_text(&self.metadata, self.metadata_base64.as_deref())));
        rows.push(("payload", as_text(&printed.payload, printed.payload_base64.as_deref())));
        // Continuation lines are indented, so that a message's text cannot be mistaken for a row.
        let row = |(name, value): &(&str, String)| {
            format!("{name:14}{}\n", escape::lines(value).replace('\n', &format!("\n{:14}", "")))
        };
        rows.iter().filter(|(_, value)| !value.is_empty()).map(row).collect()
    }
}

fn time(millis: i64) -> String {
    Timestamp(millis).rfc3339()
}

/// Returns the bytes as lossy text, and also as base64 if they are not valid UTF-8.
fn text_and_base64(bytes: &[u8]) -> (String, Option<String>) {
    let encoded = str::from_utf8(bytes).is_err().then(|| STANDARD.encode(bytes));
    (String::from_utf8_lossy(bytes).into_owned(), encoded)
}

fn as_text(text: &str, base64: Option<&str>) -> String {
    match base64 {
        Some(encoded) => format!("{{\"base64\":\"{encoded}\"}}"),
        None => escape::lines(text).into_owned(),
    }
}
