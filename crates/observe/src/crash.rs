//! The data types of crash reports. The supervision tree creates the reports, and a `CrashSink` writes them.
//!
//! Creating a report only copies the flight recorders' ring buffers and counters. The slow work of resolving backtrace
//! symbols and formatting text happens during serialization, on the thread that writes the report.

use super::{Entry, PathId, Recorder, Wait};
use duramen_model::Timestamp;
use serde::{Serialize, Serializer};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of messages that a crash report includes from each flight recorder. The newest are kept.
pub const REPORT_MESSAGES_MAX: usize = 1024;
/// The maximum number of flight recorders in a crash report, counting those of the actor, its workers and its siblings.
pub const REPORT_RECORDERS_MAX: usize = 16;
/// The maximum number of earlier actor exits that a crash report lists. The latest are kept.
pub const REPORT_EXITS_MAX: usize = 16;
/// The maximum number of characters kept of a crash reason. A panic message could otherwise be arbitrarily long.
const REASON_CHARS_MAX: usize = 2048;

/// A receiver of crash reports. It is called on the control thread, so it must not block.
pub trait CrashSink: Send + Sync + fmt::Debug + 'static {
    /// Decides whether a crash of the actor at `path` gets a report. If so, returns how many crashes of that actor went
    /// unreported since its last report. Otherwise counts the crash and returns `None`. `now` is the monotonic time.
    fn admit(&self, path: &str, event: CrashEvent, now: Duration) -> Option<u64>;

    /// Accepts a crash report that [`CrashSink::admit`] has allowed.
    fn take(&self, report: CrashReport);

    /// Like [`CrashSink::take`], but also receives the index of the shard thread that the actor ran on, if any.
    fn take_of_shard(&self, report: CrashReport, _shard: Option<u32>) {
        self.take(report);
    }
}

/// The kind of event that a crash report describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CrashEvent {
    /// An actor exited unexpectedly.
    Exit,
    /// A fault domain (a set of actors that restart together) was quarantined.
    Quarantine,
}

/// A crash report. Times are given in monotonic nanoseconds (`_ns`), and as wall-clock time in RFC 3339.
#[derive(Debug, Clone, Serialize)]
pub struct CrashReport {
    /// The wall-clock time at which the crash was detected.
    #[serde(serialize_with = "as_rfc3339")]
    pub at: Timestamp,
    /// The monotonic time at which the crash was detected.
    pub at_ns: u64,
    /// The path of the actor or fault domain.
    pub path: String,
    /// The kind of event.
    pub event: CrashEvent,
    /// The actor's generation, which grows with each start.
    pub generation: u64,
    pub reason: CrashReason,
    /// The number of crashes at this path whose reports were suppressed since the previous report.
    pub suppressed: u64,
    /// The number of earlier restarts of the actor.
    pub restarts: u64,
    /// The number of messages in the actor's mailbox when it exited.
    pub mailbox: u64,
    /// The number of admitted requests that had no response when the actor exited.
    pub in_flight: u64,
    /// The message that the actor was handling, if any.
    pub in_hand: Option<InHand>,
    /// The most recent exits of this actor and of its descendants in the supervision tree, oldest first.
    pub exits: Vec<PastExit>,
    /// The last messages of the actor, its workers and its fault domain, in this order.
    pub recorders: Vec<RecorderDump>,
    /// The number of flight recorders that were omitted to limit the report's size.
    pub recorders_left_out: usize,
}

/// The reason for a crash.
#[derive(Debug, Clone, Serialize)]
pub struct CrashReason {
    /// The kind of crash: `panic`, `failed`, `killed`, `hung` or `quarantined`.
    pub kind: &'static str,
    /// The human-readable reason.
    pub text: String,
    /// The location of the panic, as `file:line:column`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// The backtrace of the panic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backtrace: Option<Frames>,
}

impl CrashReason {
    /// Creates a reason, and truncates its text if it is too long.
    pub fn new(kind: &'static str, text: &dyn fmt::Display) -> Self {
        let mut text = text.to_string();
        if let Some((end, _)) = text.char_indices().nth(REASON_CHARS_MAX) {
            text.truncate(end);
            text.push('…');
        }
        Self { kind, text, location: None, backtrace: None }
    }
}

/// The message that an actor was handling when it crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct InHand {
    /// The message's name.
    pub message: &'static str,
    /// The message's id.
    pub id: u64,
    /// The monotonic time at which the message's handler began.
    pub since_ns: u64,
}

/// An earlier exit of an actor, as listed in a crash report.
#[derive(Debug, Clone, Serialize)]
pub struct PastExit {
    /// The wall-clock time of the exit.
    #[serde(serialize_with = "as_rfc3339")]
    pub at: Timestamp,
    /// The monotonic time of the exit.
    pub at_ns: u64,
    /// The actor's path.
    pub path: String,
    /// The generation of the actor that exited.
    pub generation: u64,
    /// The kind of exit: `normal`, `panic`, `failed`, `killed`, `hung` or `abandoned`.
    pub kind: &'static str,
    /// The human-readable reason.
    pub text: String,
}

/// A copy of one actor's flight recorder, for a crash report.
#[derive(Debug, Clone)]
pub struct RecorderDump {
    /// The actor's path.
    pub path: Arc<str>,
    /// What the actor was waiting for and when that wait began, if the actor reports its waits.
    pub wait: Option<(Wait, Duration)>,
    /// The recorded messages, oldest first.
    pub entries: Vec<Entry>,
    /// The wall-clock time at which the monotonic clock was zero, for converting the entries' times.
    pub origin: Timestamp,
}

impl RecorderDump {
    /// Copies a recorder's current content. `at` and `at_ns` are the same instant on the wall clock and the monotonic
    /// clock.
    pub fn of(recorder: &Recorder, at: Timestamp, at_ns: u64) -> Self {
        let path = Arc::clone(recorder.path_text());
        Self { wait: recorder.wait(), ..Self::new(path, recorder.ring(), at, at_ns) }
    }

    fn new(path: Arc<str>, mut entries: Vec<Entry>, at: Timestamp, at_ns: u64) -> Self {
        entries.drain(..entries.len().saturating_sub(REPORT_MESSAGES_MAX));
        Self { path, wait: None, entries, origin: Timestamp(at.0.saturating_sub(millis(at_ns))) }
    }

    fn wall(&self, ns: u64) -> String {
        Timestamp(self.origin.0.saturating_add(millis(ns))).rfc3339()
    }
}

impl Serialize for RecorderDump {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct SerializedFlightRecorderDump<'a> {
            path: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            wait: Option<SerializedWaitReason>,
            messages: Vec<SerializedFlightRecorderEntry>,
        }
        let wait = self.wait.map(|(wait, since)| {
            let since_ns = u64::try_from(since.as_nanos()).unwrap_or(u64::MAX);
            SerializedWaitReason { what: wait.name(), since: self.wall(since_ns), since_ns }
        });
        let message = |entry| SerializedFlightRecorderEntry::of(entry, self.origin);
        let messages = self.entries.iter().map(message).collect();
        SerializedFlightRecorderDump { path: &self.path, wait, messages }.serialize(serializer)
    }
}

/// The serialized form of a [`Wait`].
#[derive(Serialize)]
struct SerializedWaitReason {
    #[serde(rename = "for")]
    what: &'static str,
    since: String,
    since_ns: u64,
}

/// The serialized form of an [`Entry`].
#[derive(Serialize)]
struct SerializedFlightRecorderEntry {
    id: u64,
    cause: u64,
    request: u64,
    sender: String,
    message: &'static str,
    sent_at: String,
    sent_ns: u64,
    waited_ns: u64,
    handled_ns: u64,
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answered_after_ns: Option<u64>,
    items: u32,
    bytes: u64,
}

impl SerializedFlightRecorderEntry {
    fn of(entry: &Entry, origin: Timestamp) -> Self {
        let sender: PathId = entry.sender;
        Self {
            id: entry.id.0,
            cause: entry.cause.0,
            request: entry.request,
            sender: sender.path().as_ref().to_owned(),
            message: entry.message,
            sent_at: Timestamp(origin.0.saturating_add(millis(entry.sent_ns))).rfc3339(),
            sent_ns: entry.sent_ns,
            waited_ns: entry.waited_ns(),
            handled_ns: entry.handled_ns,
            outcome: entry.outcome.name(),
            answer: entry.answer.map(|(response, _)| response.name()),
            answered_after_ns: entry.answer.map(|(_, after_ns)| after_ns),
            items: entry.items,
            bytes: entry.bytes,
        }
    }
}

/// A backtrace. Its symbols are resolved only during serialization, because that is slow.
#[derive(Clone)]
pub struct Frames(Arc<dyn fmt::Display + Send + Sync>);

impl Frames {
    /// Wraps a value that prints like a backtrace of the standard library.
    pub fn new(trace: impl fmt::Display + Send + Sync + 'static) -> Self {
        Self(Arc::new(trace))
    }
}

impl fmt::Debug for Frames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Frames")
    }
}

impl Serialize for Frames {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(frames_of(&self.0.to_string()))
    }
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct BacktraceFrame {
    function: String,
    /// The frame's source location as `file:line:column`, or an empty string if it is unknown.
    at: String,
}

/// Parses a backtrace printed by the standard library. Each frame is a line such as `12: function`, optionally followed
/// by a line `at file:line`.
fn frames_of(text: &str) -> Vec<BacktraceFrame> {
    let mut frames: Vec<BacktraceFrame> = Vec::new();
    for line in text.lines().map(str::trim) {
        if let Some(at) = line.strip_prefix("at ") {
            if let Some(frame) = frames.last_mut() {
                at.clone_into(&mut frame.at);
            }
        } else if let Some((number, function)) = line.split_once(": ")
            && number.bytes().all(|digit| digit.is_ascii_digit())
        {
            frames.push(BacktraceFrame { function: function.into(), at: String::new() });
        }
    }
    frames
}

fn millis(ns: u64) -> i64 {
    i64::try_from(ns / 1_000_000).unwrap_or(i64::MAX)
}

fn as_rfc3339<S: Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&time.rfc3339())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Answer, MessageId, Outcome};

    #[test]
    fn a_backtrace_is_split_into_functions_and_locations() {
        let text = "   0: duramen::exit::hook\n             at ./src/exit.rs:1:2\n   1: main\n";
        let frames = frames_of(text);
        assert_eq!(frames.len(), 2);
        assert_eq!(
            (&*frames[0].function, &*frames[0].at),
            ("duramen::exit::hook", "./src/exit.rs:1:2")
        );
        assert_eq!((&*frames[1].function, &*frames[1].at), ("main", ""));
        assert_eq!(frames_of("disabled backtrace"), []);
    }

    #[test]
    fn messages_are_written_with_both_clocks_and_the_newest_are_kept() {
        let entry = |id| Entry {
            id: MessageId(id),
            cause: MessageId(1),
            sender: PathId::of("node/http"),
            message: "Append",
            request: 9,
            sent_ns: 1_500_000_000,
            taken_ns: 1_500_002_000,
            handled_ns: 7,
            outcome: Outcome::Panicked,
            answer: Some((Answer::Refused, 11)),
            items: 2,
            bytes: 30,
        };
        let entries = (1..=REPORT_MESSAGES_MAX as u64 + 3).map(entry).collect();
        let at = Timestamp(1_795_255_202_000);
        let dump = RecorderDump::new("node/x".into(), entries, at, 2_000_000_000);
        let object = serde_json::to_value(&dump).unwrap();
        let messages = object["messages"].as_array().unwrap();
        assert_eq!(messages.len(), REPORT_MESSAGES_MAX);
        assert_eq!(messages[0]["id"], 4);
        assert_eq!(messages[0]["sent_at"], "2026-11-21T10:00:01.500Z");
        assert_eq!(messages[0]["waited_ns"], 2000);
        assert_eq!(
            (&messages[0]["sender"], &messages[0]["answer"]),
            (&"node/http".into(), &"refused".into())
        );
    }

    #[test]
    fn a_reason_without_end_is_cut() {
        let reason = CrashReason::new("panic", &"é".repeat(REASON_CHARS_MAX + 5));
        assert_eq!(reason.text.chars().count(), REASON_CHARS_MAX + 1);
        assert_eq!(CrashReason::new("panic", &"short").text, "short");
    }
}
