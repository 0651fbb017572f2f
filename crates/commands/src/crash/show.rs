//! Formats a crash report as human-readable text: the reason, the last messages, and duramen's own frames of the
//! backtrace.

use crate::support::table::{align, time};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Deserialize)]
struct ParsedCrashReport {
    at: String,
    path: String,
    event: String,
    generation: u64,
    shard: Option<u32>,
    reason: ParsedCrashReason,
    suppressed: u64,
    restarts: u64,
    mailbox: u64,
    in_flight: u64,
    in_hand: Option<MessageInProgressAtCrash>,
    exits: Vec<ActorExit>,
    recorders: Vec<ActorStateAtCrash>,
    recorders_left_out: usize,
    build: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct ParsedCrashReason {
    kind: String,
    text: String,
    #[serde(default)]
    backtrace: Vec<ParsedBacktraceFrame>,
}

#[derive(Deserialize)]
struct ParsedBacktraceFrame {
    function: String,
    at: String,
}

#[derive(Deserialize)]
struct MessageInProgressAtCrash {
    message: String,
    id: u64,
}

#[derive(Deserialize)]
struct ActorExit {
    at: String,
    path: String,
    generation: u64,
    text: String,
}

#[derive(Deserialize)]
struct ActorStateAtCrash {
    path: String,
    wait: Option<ActorWaitReasonAtCrash>,
    messages: Vec<RecordedActorMessage>,
}

#[derive(Deserialize)]
struct ActorWaitReasonAtCrash {
    #[serde(rename = "for")]
    what: String,
    since: String,
}

#[derive(Deserialize)]
struct RecordedActorMessage {
    id: u64,
    cause: u64,
    request: u64,
    sender: String,
    message: String,
    sent_at: String,
    waited_ns: u64,
    handled_ns: u64,
    outcome: String,
    answer: Option<String>,
    items: u32,
    bytes: u64,
}

/// The source files whose frames are omitted from backtraces, because every caught panic passes through them.
const PANIC_HANDLING_FILES: [&str; 2] = ["supervision/src/exit.rs", "supervision/src/instance.rs"];
/// The name prefixes of the functions in `PANIC_HANDLING_FILES`. Backtraces of a release build have no source locations, so the
/// frames to omit must also be recognised by name.
const PANIC_HANDLING_FUNCTIONS: [&str; 2] =
    ["duramen_supervision::exit::", "duramen_supervision::instance::"];
/// Path fragments that identify third-party source code.
const THIRD_PARTY_PATHS: [&str; 2] = ["/.cargo/registry/", "/rustc/"];

/// Formats the report as text, with at most `messages_max` messages per actor.
pub fn text(json: &str, messages_max: usize) -> Result<String, serde_json::Error> {
    let report: ParsedCrashReport = serde_json::from_str(json)?;
    let mut text = head(&report);
    if !report.exits.is_empty() {
        text.push_str("\nexits\n");
        text.push_str(&exits(&report.exits));
    }
    for ActorStateAtCrash { path, messages, .. } in &report.recorders {
        let shown = &messages[messages.len().saturating_sub(messages_max)..];
        let count = shown.len();
        let all = messages.len();
        writeln!(
            text,
            "\nmessages of {path}: the last {count} of {all}\n{}",
            rows(shown).trim_end()
        )
        .expect("writing to a String cannot fail");
    }
    if report.recorders_left_out > 0 {
        writeln!(text, "\n{} more actors are not in the report", report.recorders_left_out)
            .expect("writing to a String cannot fail");
    }
    text.push_str(&backtrace(&report.reason.backtrace));
    Ok(text)
}

fn head(report: &ParsedCrashReport) -> String {
    let ParsedCrashReport {
        at, path, event, generation, reason, restarts, mailbox, in_flight, ..
    } = report;
    let build = |name: &str| report.build.get(name).map_or("unknown", String::as_str);
    let mut rows = vec![
        vec![
            "actor".into(),
            format!("{path}, incarnation {generation}, {restarts} restarts before"),
        ],
        vec!["when".into(), at.clone()],
        vec![event.clone(), format!("{}: {}", reason.kind, reason.text)],
    ];
    rows.extend(report.shard.map(|shard| vec!["shard".into(), shard.to_string()]));
    if let Some(MessageInProgressAtCrash { message, id }) = &report.in_hand {
        rows.push(vec!["message".into(), format!("{message}, id {id}")]);
    }
    rows.push(vec![
        "waiting".into(),
        format!("{mailbox} messages in the mailbox, {in_flight} requests in flight"),
    ]);
    for ActorStateAtCrash { path, wait, .. } in &report.recorders {
        if let Some(ActorWaitReasonAtCrash { what, since }) = wait {
            rows.push(vec!["waits".into(), format!("{path} for {what}, since {since}")]);
        }
    }
    if report.suppressed > 0 {
        let more = format!("{} crashes before it, without a report", report.suppressed);
        rows.push(vec!["more".into(), more]);
    }
    rows.push(vec!["build".into(), format!("duramen {} ({})", build("version"), build("commit"))]);
    align(&rows)
}

fn exits(exits: &[ActorExit]) -> String {
    let row = |exit: &ActorExit| {
        let ActorExit { at, path, generation, text } = exit;
        vec![at.clone(), path.clone(), format!("life {generation}"), text.clone()]
    };
    indented(&exits.iter().map(row).collect::<Vec<_>>())
}

fn rows(messages: &[RecordedActorMessage]) -> String {
    let mut rows = vec![
        [
            "SENT", "ID", "CAUSE", "REQUEST", "MESSAGE", "FROM", "WAITED", "HANDLED", "OUTCOME",
            "ITEMS", "BYTES",
        ]
        .map(String::from)
        .to_vec(),
    ];
    let or_none = |number: u64| if number == 0 { "-".into() } else { number.to_string() };
    rows.extend(messages.iter().map(|message| {
        let response = message.answer.as_ref();
        let outcome = response
            .map_or(message.outcome.clone(), |response| format!("{}, {response}", message.outcome));
        // Show only the time of day, because the report's header already shows the date.
        let sent = message.sent_at.split_once('T').map_or(&*message.sent_at, |(_, time)| time);
        vec![
            sent.to_owned(),
            message.id.to_string(),
            or_none(message.cause),
            or_none(message.request),
            message.message.clone(),
            if message.sender.is_empty() { "-".into() } else { message.sender.clone() },
            time(message.waited_ns),
            time(message.handled_ns),
            outcome,
            message.items.to_string(),
            message.bytes.to_string(),
        ]
    }));
    indented(&rows)
}

/// Formats an indented table to go below a heading. An empty first column provides the indentation.
fn indented(rows: &[Vec<String>]) -> String {
    let shifted = |row: &Vec<String>| [&[String::new()], row.as_slice()].concat();
    align(&rows.iter().map(shifted).collect::<Vec<_>>())
}

/// Formats the backtrace with only the frames in duramen's own code. If there are no such frames, all frames are shown.
fn backtrace(frames: &[ParsedBacktraceFrame]) -> String {
    if frames.is_empty() {
        return String::new();
    }
    // Recognising duramen's frames takes both the source path and the function name, because the names of inlined
    // functions have no crate prefix. Only the start of a name counts, because the name of another crate's generic
    // function may mention duramen's types.
    let is_ours = |frame: &&ParsedBacktraceFrame| {
        let lies_in = |places: &[&str]| places.iter().any(|place| frame.at.contains(place));
        let name = frame.function.trim_start_matches('<');
        let is_known = name.starts_with("duramen") || !frame.at.is_empty();
        let is_informative = !PANIC_HANDLING_FUNCTIONS.iter().any(|own| name.starts_with(own));
        is_known
            && is_informative
            && !lies_in(&PANIC_HANDLING_FILES)
            && !lies_in(&THIRD_PARTY_PATHS)
    };
    let mut ours: Vec<&ParsedBacktraceFrame> = frames.iter().filter(is_ours).collect();
    if ours.is_empty() {
        ours = frames.iter().collect();
    }
    let left_out = frames.len() - ours.len();
    let rows: Vec<_> =
        ours.iter().map(|frame| vec![frame.at.clone(), frame.function.clone()]).collect();
    format!("\nbacktrace: duramen's frames, {left_out} others with --json\n{}", indented(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn report() -> serde_json::Value {
        let message = |id: u64, outcome: &str| {
            json!({
                "id": id, "cause": 0, "request": 3, "sender": "", "message": "Append",
                "sent_at": "2026-11-21T10:00:00.001Z", "sent_ns": 1, "waited_ns": 12_000,
                "handled_ns": 70_000_000, "outcome": outcome, "items": 1, "bytes": 5,
            })
        };
        json!({
            "layout": 1, "at": "2026-11-21T10:00:00.001Z", "at_ns": 5, "path": "node/x",
            "event": "exit", "generation": 2, "suppressed": 4, "restarts": 1, "mailbox": 7,
            "reason": { "kind": "panic", "text": "panicked at a.rs:1: b\u{1b}[31mad", "backtrace": [
                { "function": "core::panicking::panic", "at": "" },
                { "function": "actix::run<duramen::actors::X>", "at": "" },
                { "function": "poll<duramen::actors::X>", "at": "/root/.cargo/registry/src/a.rs:1" },
                { "function": "duramen_supervision::exit::{{closure}}",
                    "at": "./crates/supervision/src/exit.rs:1" },
                { "function": "<duramen::actors::X as Handler>::handle", "at": "./src/x.rs:1:2" },
            ] },
            "in_flight": 8, "in_hand": { "message": "Append", "id": 42, "since_ns": 1 },
            "exits": [{ "at": "2026-11-21T10:00:00.001Z", "at_ns": 5, "path": "node/x",
                "generation": 2, "kind": "panic", "text": "panicked" }],
            "recorders": [{ "path": "node/x",
                "wait": { "for": "sync", "since": "2026-11-21T10:00:00.000Z", "since_ns": 1 },
                "messages":
                [message(40, "done"), message(41, "done"), message(42, "panicked")] }],
            "recorders_left_out": 1,
            "build": { "version": "0.1.0", "commit": "abc" }, "config": {},
        })
    }

    #[test]
    fn the_reason_comes_first_then_the_last_messages_then_our_frames() {
        let text = text(&report().to_string(), 2).unwrap();
        let at = |part: &str| text.find(part).unwrap_or_else(|| panic!("no {part} in {text}"));
        let parts = [
            "exit     panic: panicked at a.rs:1: b\\u{1b}[31mad",
            "message  Append, id 42",
            "7 messages in the mailbox, 8 requests",
            "waits    node/x for sync, since 2026-11-21T10:00:00.000Z",
            "4 crashes before it",
            "messages of node/x: the last 2 of 3",
            "10:00:00.001Z  42  -      3        Append   -     12 µs   70 ms    panicked",
            "1 more actors are not in the report",
            "backtrace: duramen's frames, 4 others",
            "./src/x.rs:1:2  <duramen::actors::X as Handler>::handle",
        ];
        let places: Vec<_> = parts.iter().map(|part| at(part)).collect();
        assert!(places.is_sorted(), "{text}");
        assert!(!text.contains("{{closure}}") && !text.contains("core::panicking"), "{text}");
        assert!(!text.contains("  40  "), "{text}");
    }

    #[test]
    fn a_backtrace_without_line_numbers_keeps_the_frames_of_all_our_crates() {
        let functions = [
            "core::panicking::panic",
            "duramen_services::host::run",
            "duramen_supervision::exit::contained",
            "<duramen_supervision::instance::Instance<A> as Future>::poll",
        ];
        let frames =
            functions.map(|name| ParsedBacktraceFrame { function: name.into(), at: String::new() });
        let text = backtrace(&frames);
        assert!(text.contains("3 others") && text.contains("duramen_services::"), "{text}");
    }

    #[test]
    fn half_a_report_is_an_error() {
        let mut half = report();
        half.as_object_mut().unwrap().remove("exits");
        assert!(text(&half.to_string(), 20).is_err());
    }
}
