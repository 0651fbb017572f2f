//! The logger, which writes to standard error without ever blocking its callers. Lines are filtered by actor and
//! message, and written in one of three formats. Start reading at `start`.
//!
//! Each line automatically gets the context of its thread: actor, message, id and request (`duramen_observe::current`).
//!
//! A bounded channel carries the lines to a dedicated writer thread. If the channel is full, lines are dropped, and the
//! next line that gets through reports how many. The log levels can be changed while the node runs
//! ([`LoggerHandle::set_spec`]). User data never appears in the log, because the types that hold it, such as
//! `model::Payload`, do not print their content.

mod fields;
mod library;
mod lines;
mod spec;

#[cfg(test)]
mod tests;

pub use fields::ACTOR_KEY;
pub use lines::rfc3339;
pub use spec::{LevelSpec, LevelSpecError};

use crate::output;
use crate::settings::{LogFormat, LoggerSettings};
use arc_swap::ArcSwap;
use duramen_model::Clock;
use duramen_observe::{Attention, CurrentActorMessage, MessageFilter};
use fields::{ExplicitLogFields, InheritedLogFields};
use lines::TIME_KEY;
use parking_lot::Mutex;
use slog::{BorrowedKV, Drain, Level, Logger, Never, OwnedKVList, Record, RecordStatic, o};
use slog_async::{AsyncCore, AsyncGuard};
use std::fmt;
use std::io::{IsTerminal, LineWriter, Write};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// The maximum number of lines queued for the writer thread.
const LINES_WAITING_MAX: usize = 2048;
/// The maximum length of a log line that is output with a single write call, in bytes.
const LINE_BYTES: usize = 16 << 10;

/// Starts the logger on standard error.
pub fn start(settings: &LoggerSettings, clock: Arc<dyn Clock>) -> (Logger, LoggerHandle) {
    let stderr = std::io::stderr();
    let format = match settings.format {
        LogFormat::Auto if stderr.is_terminal() => LogFormat::Text,
        LogFormat::Auto => LogFormat::Json,
        chosen => chosen,
    };
    start_on(stderr, format, settings.spec.clone(), clock)
}

/// Starts a logger on any writer. [`LogFormat::Auto`] means JSON here.
pub fn start_on(
    writer: impl Write + Send + 'static,
    format: LogFormat,
    spec: LevelSpec,
    clock: Arc<dyn Clock>,
) -> (Logger, LoggerHandle) {
    let writes = Arc::new(AtomicU64::new(0));
    let writer = WriteCallCounter { inner: writer, writes: Arc::clone(&writes) };
    let writer = LineWriter::with_capacity(LINE_BYTES, writer);
    let (core, guard) = match format {
        LogFormat::Text => writer_thread(lines::PlainTextLogDrain::new(writer)),
        LogFormat::Logfmt => writer_thread(lines::LogfmtDrain::new(writer)),
        LogFormat::Json | LogFormat::Auto => writer_thread(lines::json(writer)),
    };
    let shared = Arc::new(LoggerState {
        most_detailed: AtomicUsize::new(spec.most_detailed().as_usize()),
        spec: ArcSwap::from_pointee(spec),
        spec_lock: AssertUnwindSafe::default(),
        attention: Arc::default(),
        has_tracing_bridge: AtomicBool::new(false),
        dropped: AtomicU64::new(0),
    });
    let drain = FilteringDrain {
        shared: Arc::clone(&shared),
        clock: AssertUnwindSafe(clock),
        core,
        unlogged_drops: AtomicU64::new(0),
    };
    let logger = Logger::root(drain, o!());
    (logger, LoggerHandle { shared, guard: Some(guard), writes })
}

fn writer_thread<D>(drain: D) -> (AsyncCore, AsyncGuard)
where
    D: Drain<Ok = ()> + Send + 'static,
{
    // A failed write to standard error is ignored, because there is nowhere to report it.
    AsyncCore::custom(drain.ignore_res())
        .chan_size(LINES_WAITING_MAX)
        .thread_name("duramen-logger".into())
        .build_with_guard()
}

/// A writer that counts its completed writes. At shutdown, the count shows whether the output is progressing or
/// blocked.
struct WriteCallCounter<W> {
    inner: W,
    writes: Arc<AtomicU64>,
}

impl<W: Write> Write for WriteCallCounter<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let written = self.inner.write(bytes);
        self.writes.fetch_add(1, Ordering::Relaxed);
        written
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.inner.flush()
    }
}

/// The owner of a running logger. Dropping it flushes the queued lines, unless the output is blocked, and stops the
/// logger's thread. Later lines are lost.
pub struct LoggerHandle {
    shared: Arc<LoggerState>,
    /// The writer thread's guard. Dropping it blocks until all queued lines are written.
    guard: Option<AsyncGuard>,
    writes: Arc<AtomicU64>,
}

impl Drop for LoggerHandle {
    fn drop(&mut self) {
        let guard = self.guard.take();
        output::finish_or_abandon(move || drop(guard), || self.writes.load(Ordering::Relaxed));
    }
}

impl fmt::Debug for LoggerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoggerHandle").field("spec", &self.spec()).finish_non_exhaustive()
    }
}

impl LoggerHandle {
    /// Returns a handle that controls the logger without owning it.
    pub fn control(&self) -> LogControl {
        LogControl(Arc::clone(&self.shared))
    }

    /// Returns the current log levels.
    pub fn spec(&self) -> Arc<LevelSpec> {
        self.shared.spec.load_full()
    }

    /// Changes the log levels, from the next line on.
    pub fn set_spec(&self, spec: LevelSpec) {
        self.shared.set_spec(spec);
    }

    /// Returns the number of lines that were dropped because the writer was too slow.
    pub fn dropped_count(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }
}

/// Controls a running logger from anywhere. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LogControl(Arc<LoggerState>);

impl LogControl {
    /// Returns the current log levels.
    pub fn spec(&self) -> Arc<LevelSpec> {
        self.0.spec.load_full()
    }

    /// Changes the log levels, from the next line on.
    pub fn set_spec(&self, spec: LevelSpec) {
        self.0.set_spec(spec);
    }

    /// Installs a global `tracing` subscriber that forwards the events of dependencies to `logger`, filtered by the
    /// levels of this `LogControl`. Returns false if the process already has a global subscriber.
    pub fn install_for_libraries(&self, logger: Logger) -> bool {
        library::install(self, logger)
    }

    /// Returns the number of lines that were dropped because the writer was too slow.
    pub fn dropped_count(&self) -> u64 {
        self.0.dropped.load(Ordering::Relaxed)
    }
}

impl MessageFilter for LogControl {
    fn wants(&self, path: &str, message: &str) -> bool {
        let shared = &*self.0;
        if shared.most_detailed.load(Ordering::Acquire) < Level::Trace.as_usize() {
            return false;
        }
        shared.spec.load().level_of_message(path, message).accepts(Level::Trace)
    }

    fn attention(&self) -> Arc<Attention> {
        Arc::clone(&self.0.attention)
    }
}

impl LoggerState {
    fn set_spec(&self, spec: LevelSpec) {
        let most_detailed = spec.most_detailed().as_usize();
        // Update `spec` and `most_detailed` under one lock, so that concurrent calls cannot leave them inconsistent.
        let guard = self.spec_lock.lock();
        self.spec.store(Arc::new(spec));
        self.most_detailed.store(most_detailed, Ordering::Release);
        drop(guard);
        self.attention.changed();
        if self.has_tracing_bridge.load(Ordering::Acquire) {
            library::levels_changed();
        }
    }
}

#[derive(Debug)]
struct LoggerState {
    spec: ArcSwap<LevelSpec>,
    /// The lock that keeps `spec` and `most_detailed` consistent while they are updated.
    spec_lock: AssertUnwindSafe<Mutex<()>>,
    /// The most verbose level that `spec` enables anywhere, as a number. It lets the logger discard more verbose lines
    /// with a single comparison, without matching any patterns.
    most_detailed: AtomicUsize,
    /// Notifies the actors' message recorders when the log levels change, so that they recheck which messages to log.
    attention: Arc<Attention>,
    /// Whether `tracing` events of dependencies are forwarded to this logger. `tracing` caches which call sites are
    /// enabled, so that cache must then be rebuilt when the levels change.
    has_tracing_bridge: AtomicBool,
    dropped: AtomicU64,
}

/// A drain that filters log lines on the calling thread, and sends the remaining lines to the writer thread.
struct FilteringDrain {
    shared: Arc<LoggerState>,
    /// The clock that timestamps each line when it is logged, rather than when the writer thread writes it.
    clock: AssertUnwindSafe<Arc<dyn Clock>>,
    core: AsyncCore,
    /// The number of dropped lines that the log has not reported yet.
    unlogged_drops: AtomicU64,
}

impl FilteringDrain {
    /// Sends a log line to the writer thread, adding the current time and the calling thread's context fields.
    fn forward_line(
        &self,
        record: &Record<'_>,
        values: &OwnedKVList,
        added: Option<InheritedLogFields<'_>>,
    ) -> bool {
        // A slog record has no timestamp field, so pass the time to the writer thread in the otherwise unused tag.
        let time = self.clock.wall().0.to_string();
        let fixed = RecordStatic { location: record.location(), tag: &time, level: record.level() };
        let sent = match added {
            None => self.core.log(&Record::new(&fixed, record.msg(), record.kv()), values),
            Some(added) => {
                let pairs = (record.kv(), added);
                self.core.log(&Record::new(&fixed, record.msg(), BorrowedKV(&pairs)), values)
            }
        };
        sent.is_ok()
    }

    fn log_dropped(&self, values: &OwnedKVList) {
        let unlogged = self.unlogged_drops.swap(0, Ordering::Relaxed);
        if unlogged == 0 {
            return;
        }
        let message = format_args!("lines were dropped: standard error is read too slowly");
        let location = slog::record_static!(Level::Warning, "");
        let pairs = slog::kv!("dropped_lines" => unlogged);
        let record = Record::new(&location, &message, BorrowedKV(&pairs));
        if !self.forward_line(&record, values, None) {
            self.unlogged_drops.fetch_add(unlogged, Ordering::Relaxed);
        }
    }
}

impl Drain for FilteringDrain {
    type Ok = ();
    type Err = Never;

    fn is_enabled(&self, level: Level) -> bool {
        level.as_usize() <= self.shared.most_detailed.load(Ordering::Acquire)
    }

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let scope = duramen_observe::current();
        let spec = self.shared.spec.load();
        let named = (spec.has_patterns() || scope != CurrentActorMessage::default())
            .then(|| ExplicitLogFields::from_record(record, values));
        if spec.has_patterns()
            && let Some(named) = &named
            && !level_of(&spec, named, &scope).accepts(record.level())
        {
            return Ok(());
        }
        let added = named.as_ref().map(|named| InheritedLogFields { scope: &scope, named });
        if self.forward_line(record, values, added) {
            self.log_dropped(values);
        } else {
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
            self.unlogged_drops.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Returns the level filter that applies to a log line. It depends on the actor and the message, which are taken from
/// the line's own fields if present, and otherwise from the thread's scope.
fn level_of(
    spec: &LevelSpec,
    named: &ExplicitLogFields,
    scope: &CurrentActorMessage,
) -> slog::FilterLevel {
    let message = if named.message.is_empty() { scope.name } else { &named.message };
    if named.actor.is_empty() && scope.actor != duramen_observe::PathId::NOBODY {
        return spec.level_of_message(&scope.actor.path(), message);
    }
    spec.level_of_message(&named.actor, message)
}
