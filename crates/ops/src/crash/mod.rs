//! Stores crash reports as `DATA/crash/<time>-<number>-<path>.json`, limited in number and size. Start reading at
//! `CrashStore`.
//!
//! Reports come from the control thread, which runs the supervisors and must not wait for a disk or for symbolizing a
//! backtrace. They therefore go into a short queue, and are written by a thread that exists only while the queue has
//! entries. Reports are throttled to one per second for each actor and kind of event; further crashes are only counted.

mod files;
#[cfg(test)]
mod tests;

pub use files::{CrashFileError, CrashReportSummary, LATEST, directory, list, read};

use crate::settings::Settings;
use crate::settings::fields::FIELDS;
use duramen_observe::{CrashEvent, CrashReport, CrashSink};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use slog::{Logger, info, warn};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The maximum number of reports that wait to be written.
const QUEUE_MAX: usize = 16;
/// The minimum time between two reports for the same actor and kind of event (exit or quarantine).
const THROTTLE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of actor paths that are tracked for throttling.
const PATHS_MAX: usize = 1024;

/// The version of a report's layout. It increases when a field changes its meaning.
const LAYOUT_VERSION: u32 = 1;

/// Counts what has happened to crash reports since the node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CrashCounts {
    /// Reports written.
    pub written: u64,
    /// The number of reports that were throttled, because the same actor had a report less than a second earlier.
    pub suppressed: u64,
    /// The number of reports that were dropped, because the write queue or the table of throttled actors was full.
    pub dropped: u64,
    /// Reports that could not be written.
    pub failed: u64,
}

/// Writes crash reports, and limits their number and total size.
#[derive(Debug)]
pub struct CrashStore {
    directory: PathBuf,
    reports_max: usize,
    bytes_max: u64,
    config: BTreeMap<&'static str, String>,
    logger: Logger,
    /// A weak reference to this store, which is handed to the writer thread.
    weak_self: Weak<Self>,
    state: Mutex<CrashReportWriterState>,
}

#[derive(Debug, Default)]
struct CrashReportWriterState {
    queue: VecDeque<(CrashReport, Option<u32>)>,
    is_writing: bool,
    throttles: HashMap<(Box<str>, CrashEvent), CrashReportThrottle>,
    counts: CrashCounts,
    /// The number of dropped reports that no log line has mentioned yet.
    unlogged_drops: u64,
}

#[derive(Debug)]
struct CrashReportThrottle {
    /// The time of the last report, or `None` if there was none yet.
    last_report_at: Option<Duration>,
    suppressed: u64,
}

impl CrashReportThrottle {
    fn has_expired(&self, now: Duration) -> bool {
        self.last_report_at.is_none_or(|at| now.saturating_sub(at) >= THROTTLE_INTERVAL)
    }
}

/// The content of a report file.
#[derive(Serialize)]
struct CrashReportFile<'a> {
    layout: u32,
    #[serde(flatten)]
    report: &'a CrashReport,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u32>,
    build: CrashBuildInfo,
    config: &'a BTreeMap<&'static str, String>,
}

#[derive(Serialize)]
struct CrashBuildInfo {
    version: &'static str,
    commit: &'static str,
    target: &'static str,
}

const BUILD: CrashBuildInfo = CrashBuildInfo {
    version: crate::build_info::VERSION,
    commit: crate::build_info::COMMIT,
    target: crate::build_info::TARGET,
};

impl CrashStore {
    /// Creates a store in the configured data directory. No file is created before the first crash.
    pub fn new(settings: &Settings, logger: Logger) -> Arc<Self> {
        let config = FIELDS.iter().map(|field| (field.key, field.show_redacted(settings)));
        Arc::new_cyclic(|me| Self {
            directory: directory(&settings.data_dir),
            reports_max: settings.crash.reports_max as usize,
            bytes_max: settings.crash.bytes_max.bytes(),
            config: config.collect(),
            logger,
            weak_self: me.clone(),
            state: Mutex::default(),
        })
    }

    /// The directory of the reports.
    pub fn directory(&self) -> &std::path::Path {
        &self.directory
    }

    /// Returns how many reports were written, suppressed, dropped or failed since the start.
    pub fn counts(&self) -> CrashCounts {
        self.state().counts
    }

    /// Returns whether no crash report is queued or being written.
    pub fn is_idle(&self) -> bool {
        let state = self.state();
        state.queue.is_empty() && !state.is_writing
    }

    fn state(&self) -> MutexGuard<'_, CrashReportWriterState> {
        self.state.lock()
    }

    /// Writes the waiting reports, and returns when the queue is empty.
    fn write_all(&self) {
        while let Some((report, shard)) = self.next_report() {
            let path = report.path.clone();
            // Catch panics, for example from formatting a backtrace, so that the other queued reports are still
            // written.
            let error = match catch_unwind(AssertUnwindSafe(|| self.write(report, shard))) {
                Ok(Ok(name)) => {
                    self.state().counts.written += 1;
                    info!(self.logger, "a crash report was written"; "actor" => path,
                        "report" => name);
                    continue;
                }
                Ok(Err(error)) => duramen_model::with_causes(&error),
                Err(_) => "formatting the report panicked".to_owned(),
            };
            self.state().counts.failed += 1;
            warn!(self.logger, "a crash report cannot be written"; "actor" => path,
                "error" => error);
        }
    }

    /// Takes the next report from the queue. If there is none, logs the dropped ones before the store becomes idle,
    /// because a node that is stopping waits only until then.
    fn next_report(&self) -> Option<(CrashReport, Option<u32>)> {
        loop {
            let mut state = self.state();
            if let Some(next) = state.queue.pop_front() {
                return Some(next);
            }
            let dropped = std::mem::take(&mut state.unlogged_drops);
            if dropped == 0 {
                state.is_writing = false;
                return None;
            }
            drop(state);
            warn!(self.logger, "too many crashes at once: some crash reports were dropped";
                "without_report" => dropped);
        }
    }

    fn write(&self, mut report: CrashReport, shard: Option<u32>) -> Result<String, CrashFileError> {
        let bytes = loop {
            let bytes = self.serialize_report(&report, shard);
            if bytes.len() as u64 <= self.bytes_max || report.recorders.pop().is_none() {
                break bytes;
            }
            report.recorders_left_out += 1;
        };
        if bytes.len() as u64 > self.bytes_max {
            return Err(CrashFileError::TooLarge { bytes: bytes.len() as u64 });
        }
        files::evict_oldest_reports(
            &self.directory,
            self.reports_max,
            self.bytes_max,
            bytes.len() as u64,
        )?;
        files::write(&self.directory, &report.at.rfc3339(), &report.path, &bytes)
    }

    fn serialize_report(&self, report: &CrashReport, shard: Option<u32>) -> Vec<u8> {
        let document = CrashReportFile {
            layout: LAYOUT_VERSION,
            report,
            shard,
            build: BUILD,
            config: &self.config,
        };
        let mut bytes = serde_json::to_vec(&document).expect("a crash report serializes to JSON");
        bytes.push(b'\n');
        bytes
    }
}

impl CrashSink for CrashStore {
    fn admit(&self, path: &str, event: CrashEvent, now: Duration) -> Option<u64> {
        let mut state = self.state();
        let is_full = state.queue.len() >= QUEUE_MAX;
        if state.throttles.len() >= PATHS_MAX {
            state.throttles.retain(|_, throttle| !throttle.has_expired(now));
        }
        let has_room = state.throttles.len() < PATHS_MAX;
        let key = (Box::<str>::from(path), event);
        if !has_room && !state.throttles.contains_key(&key) || is_full {
            state.counts.dropped += 1;
            state.unlogged_drops += 1;
            if let Some(throttle) = state.throttles.get_mut(&key) {
                throttle.suppressed += 1;
            }
            return None;
        }
        let throttle = state
            .throttles
            .entry(key)
            .or_insert(CrashReportThrottle { last_report_at: None, suppressed: 0 });
        if throttle.has_expired(now) {
            throttle.last_report_at = Some(now);
            return Some(std::mem::take(&mut throttle.suppressed));
        }
        throttle.suppressed += 1;
        state.counts.suppressed += 1;
        None
    }

    fn take(&self, report: CrashReport) {
        self.take_of_shard(report, None);
    }

    fn take_of_shard(&self, report: CrashReport, shard: Option<u32>) {
        let is_writing = {
            let mut state = self.state();
            state.queue.push_back((report, shard));
            std::mem::replace(&mut state.is_writing, true)
        };
        if is_writing {
            return;
        }
        let store = self.weak_self.upgrade().expect("the caller holds an Arc of the store");
        let thread = std::thread::Builder::new().name("duramen-crash".into());
        if let Err(error) = thread.spawn(move || store.write_all()) {
            let mut state = self.state();
            state.is_writing = false;
            let lost = state.queue.drain(..).count() as u64;
            state.counts.failed += lost;
            drop(state);
            warn!(self.logger, "cannot start a thread for crash reports"; "error" => %error,
                "without_report" => lost);
        }
    }
}
