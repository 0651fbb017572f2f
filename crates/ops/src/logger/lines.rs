//! The formats of log lines: human-readable text, JSON and logfmt.
//!
//! All formats escape control characters, so that no value can split a log line.

use duramen_model::Timestamp;
use duramen_model::escape::{is_odd, one_line};
use slog::{
    Drain, FnValue, KV, Key, OwnedKVList, PushFnValue, PushFnValueSerializer, Record, Serializer, o,
};
use std::cell::RefCell;
use std::fmt::{self, Write as _};
use std::io::{self, Write};

/// The key of a log line's timestamp, which is the first field of the line.
pub const TIME_KEY: &str = "ts";

/// Formats a log line's timestamp, which `FilteringDrain` stores in the slog record's tag as Unix milliseconds.
fn time_of(record: &Record<'_>) -> String {
    record.tag().parse().map(|ms| rfc3339(Timestamp(ms))).unwrap_or_default()
}

/// Formats a time as RFC 3339 in UTC with milliseconds, or as the bare number if it is out of range.
pub fn rfc3339(time: Timestamp) -> String {
    time.rfc3339()
}

/// Returns a drain that writes one JSON object per line: `ts`, `level`, `msg`, then the values.
pub fn json<W: Write + Send>(writer: W) -> slog_json::Json<W> {
    slog_json::Json::new(writer)
        .add_key_value(o!(
            "msg" => PushFnValue(|record: &Record<'_>, serializer: PushFnValueSerializer<'_>| {
                serializer.emit(record.msg())
            }),
            "level" => FnValue(|record: &Record<'_>| {
                record.level().as_str().to_ascii_lowercase()
            }),
            TIME_KEY => FnValue(time_of),
        ))
        .build()
}

/// A drain for the human-readable format: `2026-11-21T10:00:00.000Z INFO  message  key=value`.
#[derive(Debug)]
pub struct PlainTextLogDrain<W>(RefCell<W>);

impl<W: Write> PlainTextLogDrain<W> {
    /// Writes lines to `writer`.
    pub fn new(writer: W) -> Self {
        Self(RefCell::new(writer))
    }
}

impl<W: Write> Drain for PlainTextLogDrain<W> {
    type Ok = ();
    type Err = io::Error;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> io::Result<()> {
        let time = time_of(record);
        let pairs = LogLineFields::collect(record, values).pairs;
        let level = record.level().as_short_str();
        let mut line = format!("{time} {level} ");
        line.push_str(&one_line(&record.msg().to_string()));
        if !pairs.is_empty() {
            line.push(' ');
        }
        push_pairs(&mut line, &pairs);
        line.push('\n');
        self.0.borrow_mut().write_all(line.as_bytes())
    }
}

/// A drain for the logfmt format: `ts=… level=… msg="…" key=value`.
#[derive(Debug)]
pub struct LogfmtDrain<W>(RefCell<W>);

impl<W: Write> LogfmtDrain<W> {
    /// Writes lines to `writer`.
    pub fn new(writer: W) -> Self {
        Self(RefCell::new(writer))
    }
}

impl<W: Write> Drain for LogfmtDrain<W> {
    type Ok = ();
    type Err = io::Error;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> io::Result<()> {
        let time = time_of(record);
        let pairs = LogLineFields::collect(record, values).pairs;
        let level = record.level().as_str().to_ascii_lowercase();
        let mut line = format!("ts={time} level={level} msg=");
        push_value(&mut line, &record.msg().to_string());
        push_pairs(&mut line, &pairs);
        line.push('\n');
        self.0.borrow_mut().write_all(line.as_bytes())
    }
}

fn push_pairs(line: &mut String, pairs: &[(Key, String)]) {
    for (key, value) in pairs {
        line.push(' ');
        line.push_str(key);
        line.push('=');
        push_value(line, value);
    }
}

/// Appends `value` to `line`. Quotes the value if it is empty, or contains characters that would make it ambiguous.
fn push_value(line: &mut String, value: &str) {
    let plain = |c: char| !c.is_whitespace() && !is_odd(c) && c != '"' && c != '=';
    if !value.is_empty() && value.chars().all(plain) {
        line.push_str(value);
    } else {
        write!(line, "{value:?}").expect("a string accepts any text");
    }
}

/// The key-value pairs of a log line in their original order, starting with those of the outermost logger.
#[derive(Default)]
struct LogLineFields {
    pairs: Vec<(Key, String)>,
}

impl LogLineFields {
    fn collect(record: &Record<'_>, values: &OwnedKVList) -> Self {
        let mut line = Self::default();
        // slog emits the pairs of the record and of the logger backwards, so reverse them afterwards. The results are
        // ignored, because collecting text cannot fail.
        let _ = record.kv().serialize(record, &mut line);
        let _ = values.serialize(record, &mut line);
        line.pairs.reverse();
        line
    }
}

impl Serializer for LogLineFields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.pairs.push((key, value.to_string()));
        Ok(())
    }
}
