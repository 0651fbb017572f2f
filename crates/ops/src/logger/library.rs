//! Writes the `tracing` events of libraries (h2, hyper, tonic, tower …) as log lines of the actor `library/<target>`.
//!
//! Filtered events add no overhead, because each call site caches whether it is enabled until the log levels change.
//! Spans are ignored.

use super::fields::{ACTOR_KEY, MESSAGE_KEY};
use super::spec::LIBRARY;
use super::{LogControl, TIME_KEY};
use slog::{BorrowedKV, FilterLevel, KV, Logger, Record, RecordLocation, RecordStatic, Serializer};
use std::fmt::{self, Write};
use std::sync::atomic::Ordering;
use tracing_core::field::{Field, Visit};
use tracing_core::span::{Attributes, Id};
use tracing_core::subscriber::{Interest, Subscriber};
use tracing_core::{Dispatch, Event, Level, LevelFilter, Metadata, dispatcher, span};

/// The length in bytes at which a value is truncated, because libraries may print arbitrarily large values.
const VALUE_BYTES_MAX: usize = 512;
/// The maximum number of fields that are logged for one `tracing` event. Further fields are omitted.
const FIELDS_MAX: usize = 16;

/// Installs a global subscriber that forwards the `tracing` events of libraries to `logger`, filtered by the log levels
/// in `control`. Returns `false` if the process already has a global subscriber.
pub fn install(control: &LogControl, logger: Logger) -> bool {
    dispatcher::set_global_default(dispatch(control, logger)).is_ok()
}

/// Creates a `tracing` dispatcher that forwards the events of libraries to `logger`.
pub(super) fn dispatch(control: &LogControl, logger: Logger) -> Dispatch {
    control.0.has_tracing_bridge.store(true, Ordering::Release);
    Dispatch::new(TracingBridge { control: control.clone(), logger })
}

/// Makes every `tracing` call site check again whether it is enabled, after the log levels have changed.
pub(super) fn levels_changed() {
    tracing_core::callsite::rebuild_interest_cache();
}

struct TracingBridge {
    control: LogControl,
    logger: Logger,
}

impl TracingBridge {
    fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        let wanted = self.control.0.spec.load().level_of(&path(metadata.target()));
        metadata.is_event() && wanted.accepts(level(metadata))
    }
}

/// Converts a `tracing` target into an actor path, such as `h2::proto` into `library/h2/proto`.
fn path(target: &str) -> String {
    format!("{LIBRARY}/{}", target.replace("::", "/"))
}

/// The `tracing` target under which the memberlist crate reports that a gossip broadcast completed after its caller
/// stopped waiting. That is harmless and expected: a node waits for its metadata updates with a timeout, which is short
/// during shutdown.
const GOSSIP_BROADCAST_TARGET: &str = "memberlist_core::broadcast";

fn level(metadata: &Metadata<'_>) -> slog::Level {
    match *metadata.level() {
        Level::ERROR if metadata.target() == GOSSIP_BROADCAST_TARGET => slog::Level::Debug,
        Level::ERROR => slog::Level::Error,
        Level::WARN => slog::Level::Warning,
        Level::INFO => slog::Level::Info,
        Level::DEBUG => slog::Level::Debug,
        Level::TRACE => slog::Level::Trace,
    }
}

impl Subscriber for TracingBridge {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.is_enabled(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.is_enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.control.0.spec.load().most_detailed_library() {
            FilterLevel::Off | FilterLevel::Critical => LevelFilter::OFF,
            FilterLevel::Error => LevelFilter::ERROR,
            FilterLevel::Warning => LevelFilter::WARN,
            FilterLevel::Info => LevelFilter::INFO,
            FilterLevel::Debug => LevelFilter::DEBUG,
            FilterLevel::Trace => LevelFilter::TRACE,
        })
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let mut line = TracingEventFields::default();
        event.record(&mut line);
        line.actor = path(metadata.target());
        let location = RecordLocation {
            file: "",
            line: metadata.line().unwrap_or_default(),
            column: 0,
            function: "",
            module: "",
        };
        let fixed = RecordStatic { location: &location, tag: "", level: level(metadata) };
        self.logger.log(&Record::new(&fixed, &format_args!("{}", line.message), BorrowedKV(&line)));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// The fields of a `tracing` event, collected for a log line.
#[derive(Default)]
struct TracingEventFields {
    actor: String,
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Visit for TracingEventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = TruncatedText(String::new());
        // An error only means that the text was truncated.
        let _ = write!(text, "{value:?}");
        match field.name() {
            "message" => self.message = text.0,
            // Skip fields that would clash with the log line's own keys, and the redundant `log.*` fields that are
            // added to events from the `log` crate.
            ACTOR_KEY | TIME_KEY | "level" | "msg" => {}
            name if name.starts_with("log.") => {}
            name if self.fields.len() < FIELDS_MAX => self.fields.push((name, text.0)),
            _ => {}
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }
}

impl KV for TracingEventFields {
    fn serialize(&self, _: &Record<'_>, serializer: &mut dyn Serializer) -> slog::Result {
        debug_assert!(self.fields.iter().all(|(name, _)| *name != MESSAGE_KEY));
        for (name, value) in self.fields.iter().rev() {
            serializer.emit_str(name, value)?;
        }
        serializer.emit_str(ACTOR_KEY, &self.actor)
    }
}

/// Text that is cut at [`VALUE_BYTES_MAX`].
struct TruncatedText(String);

impl fmt::Write for TruncatedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut room = VALUE_BYTES_MAX.saturating_sub(self.0.len()).min(text.len());
        while !text.is_char_boundary(room) {
            room -= 1;
        }
        self.0.push_str(&text[..room]);
        if room == text.len() {
            return Ok(());
        }
        self.0.push('…');
        Err(fmt::Error)
    }
}
