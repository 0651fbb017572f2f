//! Names, lists, reads and writes crash report files, and enforces the limits on their number and total size.
//!
//! A report's name may contain only letters, digits, `.`, `_` and `-`, which prevents path traversal through a name
//! that a client supplies.

use crate::data_dir::sync_directory;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

/// The name that can be given instead of a report's own name to select the newest crash report.
pub const LATEST: &str = "latest";

const REPORT_SUFFIX: &str = ".json";
const TEMPORARY_SUFFIX: &str = ".json.new";
/// The maximum number of bytes of an actor's path in a file name. File systems limit a name to 255 bytes.
const PATH_BYTES_MAX: usize = 180;
/// The maximum number of crash reports whose file names can have the same millisecond timestamp.
const REPORTS_PER_MILLISECOND_MAX: usize = 1000;

/// The maximum number of bytes read from a file. No report is larger.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// An error in reading or writing a crash report.
#[derive(Debug, thiserror::Error)]
pub enum CrashFileError {
    /// The text is not the name of a report.
    #[error("\"{name}\" is not the name of a crash report; `duramen crash list` shows the names")]
    NotAName {
        /// The given name.
        name: String,
    },
    /// The report does not exist.
    #[error("there is no crash report {name} in {}; `duramen crash list` shows all reports",
        directory.display())]
    Missing {
        /// The given name.
        name: String,
        /// The directory that was searched.
        directory: PathBuf,
    },
    /// There are no reports.
    #[error("there is no crash report in {}: nothing has crashed, or it is not a node's directory",
        directory.display())]
    NoReports {
        /// The directory that was searched.
        directory: PathBuf,
    },
    /// This single report is larger than the limit on the total size of all reports.
    #[error("the report takes {bytes} bytes, more than crash.bytes_max; raise that setting")]
    TooLarge {
        /// The report's size.
        bytes: u64,
    },
    /// Reading or writing failed.
    #[error("cannot use {}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl CrashFileError {
    fn at(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { path, source }
    }
}

/// The summary of a crash report that is shown when reports are listed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct CrashReportSummary {
    /// The file's name.
    pub name: String,
    /// The file's size.
    pub bytes: u64,
    /// The time of the crash, in RFC 3339 format.
    pub at: String,
    /// The path of the actor that crashed.
    pub path: String,
    /// The reported event, `exit` or `quarantine`. It is empty if the file cannot be parsed as a report.
    pub event: String,
    /// The generation of the actor that crashed.
    pub generation: u64,
    /// `panic`, `failed`, `killed`, `hung` or `quarantined`.
    pub kind: String,
    /// The human-readable reason.
    pub reason: String,
    /// The number of earlier crashes of the same actor whose reports were suppressed by throttling.
    pub suppressed: u64,
}

/// The leading fields of a crash report, which are enough to build its `CrashReportSummary`.
#[derive(Default)]
struct CrashReportHeader {
    at: Option<String>,
    path: Option<String>,
    event: Option<String>,
    generation: Option<u64>,
    reason: Option<StoredCrashReason>,
    suppressed: Option<u64>,
}

#[derive(Deserialize)]
struct StoredCrashReason {
    kind: String,
    text: String,
}

/// The directory of a node's crash reports.
pub fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("crash")
}

/// Lists the crash reports in `directory`, oldest first. The list is empty if the directory does not exist. This
/// function blocks on disk I/O.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn list(directory: &Path) -> Result<Vec<CrashReportSummary>, CrashFileError> {
    let found = report_files(directory)?;
    Ok(found.into_iter().map(|(name, bytes)| summary(directory, name, bytes)).collect())
}

/// Returns the JSON text of the crash report `name`. The extension `.json` is optional, and [`LATEST`] selects the
/// newest report. This function blocks on disk I/O.
///
/// # Errors
/// Returns a [`CrashFileError`] if the name is invalid, or if the file is missing or unreadable.
pub fn read(directory: &Path, name: &str) -> Result<String, CrashFileError> {
    let name = if name == LATEST {
        let none = || CrashFileError::NoReports { directory: directory.to_owned() };
        report_files(directory)?.pop().ok_or_else(none)?.0
    } else {
        let name = format!("{}{REPORT_SUFFIX}", name.strip_suffix(REPORT_SUFFIX).unwrap_or(name));
        if !is_name(&name) {
            return Err(CrashFileError::NotAName { name });
        }
        name
    };
    read_text(&directory.join(&name)).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => {
            CrashFileError::Missing { name, directory: directory.to_owned() }
        }
        _ => CrashFileError::Io { path: directory.join(name), source },
    })
}

fn is_name(name: &str) -> bool {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-');
    name.len() <= 255
        && name.ends_with(REPORT_SUFFIX)
        && name.starts_with(|c: char| c.is_ascii_digit())
        && name.bytes().all(is_plain)
}

/// Names and sizes of the reports, the oldest first.
fn report_files(directory: &Path) -> Result<Vec<(String, u64)>, CrashFileError> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(CrashFileError::at(directory)(error)),
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(CrashFileError::at(directory))?;
        let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
        // Accept only regular files, not symbolic links. Ignore errors, because a report may be removed concurrently.
        if let Ok(metadata) = entry.metadata()
            && metadata.is_file()
            && is_name(&name)
        {
            found.push((name, metadata.len()));
        }
    }
    found.sort_unstable();
    Ok(found)
}

fn summary(directory: &Path, name: String, bytes: u64) -> CrashReportSummary {
    let head = open(&directory.join(&name))
        .map_err(serde_json::Error::io)
        .and_then(|file| CrashReportHeader::read(BufReader::new(file)));
    match head {
        Ok(CrashReportHeader {
            at: Some(at),
            path: Some(path),
            event: Some(event),
            generation: Some(generation),
            reason: Some(StoredCrashReason { kind, text: reason }),
            suppressed: Some(suppressed),
        }) => CrashReportSummary {
            name,
            bytes,
            at,
            path,
            event,
            generation,
            kind,
            reason,
            suppressed,
        },
        Ok(_) => {
            let reason = "cannot be read as a report: it is incomplete".into();
            CrashReportSummary { name, bytes, reason, ..CrashReportSummary::default() }
        }
        Err(error) => {
            let reason = format!("cannot be read as a report: {error}");
            CrashReportSummary { name, bytes, reason, ..CrashReportSummary::default() }
        }
    }
}

impl CrashReportHeader {
    /// Parses only the leading fields of a report, and skips the much larger remainder.
    fn read(report: impl Read) -> Result<Self, serde_json::Error> {
        let mut head = Self::default();
        let mut report = serde_json::Deserializer::from_reader(report);
        match report.deserialize_map(&mut head) {
            Err(error) if !head.is_complete() => Err(error),
            _ => Ok(head),
        }
    }

    fn is_complete(&self) -> bool {
        // `suppressed` is the last field of the header, so all other fields have been read before it.
        self.suppressed.is_some()
    }
}

impl<'de> Visitor<'de> for &mut CrashReportHeader {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a crash report")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "at" => self.at = Some(map.next_value()?),
                "path" => self.path = Some(map.next_value()?),
                "event" => self.event = Some(map.next_value()?),
                "generation" => self.generation = Some(map.next_value()?),
                "reason" => self.reason = Some(map.next_value()?),
                "suppressed" => self.suppressed = Some(map.next_value()?),
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
            if self.is_complete() {
                break;
            }
        }
        Ok(())
    }
}

#[allow(clippy::disallowed_methods, reason = "this module owns the files of crash reports")]
fn open(path: &Path) -> io::Result<io::Take<File>> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a file"));
    }
    Ok(File::open(path)?.take(FILE_BYTES_MAX))
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    open(path)?.read_to_string(&mut text)?;
    Ok(text)
}

/// Removes the oldest reports until a new report of size `bytes` fits within `reports_max` and `bytes_max`. This
/// function blocks on disk I/O.
///
/// # Errors
/// Fails if the directory cannot be read, or a report cannot be removed.
#[allow(clippy::disallowed_methods, reason = "this module owns the files of crash reports")]
pub(super) fn evict_oldest_reports(
    directory: &Path,
    reports_max: usize,
    bytes_max: u64,
    bytes: u64,
) -> Result<(), CrashFileError> {
    let found = report_files(directory)?;
    let mut count = found.len();
    let mut total: u64 = found.iter().map(|(_, bytes)| bytes).sum();
    for (name, its_bytes) in found {
        if count < reports_max && total.saturating_add(bytes) <= bytes_max {
            break;
        }
        remove(&directory.join(name))?;
        count -= 1;
        total -= its_bytes;
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "this module owns the files of crash reports")]
fn remove(path: &Path) -> Result<(), CrashFileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(CrashFileError::at(path)(error))
        }
        _ => Ok(()),
    }
}

/// Writes a report to a new file, and returns the file's name. Readers never see a partly written report. This function
/// blocks on disk I/O.
///
/// # Errors
/// Fails if the file cannot be written.
#[allow(clippy::disallowed_methods, reason = "this module owns the files of crash reports")]
pub(super) fn write(
    directory: &Path,
    at: &str,
    path: &str,
    bytes: &[u8],
) -> Result<String, CrashFileError> {
    // Do not create parent directories, so that a late report cannot recreate a data directory that was removed.
    if let Err(error) = fs::create_dir(directory)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(CrashFileError::at(directory)(error));
    }
    let time = time_prefix(at);
    let number = next_number(directory, &time)?;
    let name = format!("{time}-{number:03}-{}{REPORT_SUFFIX}", sanitize_actor_path(path));
    // The temporary name is always the same, so that at most one such file is ever left behind.
    let unfinished = directory.join(format!("report{TEMPORARY_SUFFIX}"));
    let write = || -> io::Result<()> {
        let mut file = File::create(&unfinished)?;
        file.write_all(bytes)?;
        // Rename before syncing, so that the report is there even if the node exits while a sick disk delays the sync.
        fs::rename(&unfinished, directory.join(&name))?;
        duramen_model::sync_all(&file)?;
        sync_directory(directory)?;
        // The directory itself may be new.
        directory.parent().map_or(Ok(()), sync_directory)
    };
    write().map_err(CrashFileError::at(directory.join(&name)))?;
    Ok(name)
}

/// Returns the next sequence number for reports with this timestamp. All actor paths share the sequence, so that file
/// names sort in the order of the reports even within a millisecond.
fn next_number(directory: &Path, time: &str) -> Result<usize, CrashFileError> {
    let found = report_files(directory)?;
    let numbers = found.iter().filter_map(|(name, _)| {
        name.strip_prefix(time)?.strip_prefix('-')?.split('-').next()?.parse::<usize>().ok()
    });
    let number = numbers.max().map_or(0, |last| last + 1);
    let refused = || CrashFileError::NotAName { name: format!("{time}-{number}") };
    (number < REPORTS_PER_MILLISECOND_MAX).then_some(number).ok_or_else(refused)
}

/// Formats the time prefix of a file name, such as `20261121T100000.123Z` in
/// `20261121T100000.123Z-000-node-partitions-log-0-raft`.
fn time_prefix(at: &str) -> String {
    at.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '.').collect()
}

fn sanitize_actor_path(path: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' };
    path.chars().map(plain).take(PATH_BYTES_MAX).collect()
}
