//! `duramen segment verify`: checks a store file, a cold file, a log, or all logs of a data directory.

use super::{cold, file_name, unreadable};
use duramen::node::offline::{
    CONTROLLER, PARTITIONS, check_vote, check_vote_exists, expected_logs,
};
use duramen_commands::support::stdout;
use duramen_commands::{Failure, FailureClass};
use duramen_log::disk::RealDisk;
use duramen_log::inspect::{self, StoreReport, Tail};
use duramen_log::{LogError, producers};
use duramen_model::{RaftIndex, with_causes};
use serde_json::json;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The directory entries that identify a data directory. Even a damaged data directory has at least one of them.
const DATA_DIR_ENTRIES: [&str; 3] = [CONTROLLER, PARTITIONS, "replicas.json"];
const ADVICE_DAMAGED: &str =
    "copy the directory before anything else; `duramen segment dump` prints the undamaged part";
const ADVICE_NEWER: &str = "a newer version of duramen wrote it: use that version";

/// Verifies the logs or files at `path`, and prints the result for each file. This function blocks.
pub fn run(path: &Path, as_json: bool) -> Result<(), Failure> {
    if DATA_DIR_ENTRIES.iter().any(|name| path.join(name).exists()) {
        return verify_all_logs(path, as_json).and(super::journal::verify(path, as_json));
    }
    let reports = if cold::is_file(path) {
        cold::files(path).map(|_| Vec::new())
    } else {
        inspect::verify(&RealDisk, path)
    };
    let reports = reports.map_err(|error| unreadable(&error))?;
    let refused = |error| {
        let (class, reason) = classify_log_error(&error);
        let advice = if class == FailureClass::Config { ADVICE_NEWER } else { ADVICE_DAMAGED };
        Failure::new(class, reason).advice(advice)
    };
    let cold = cold::verify(path, reports.first().map(|first| first.base)).map_err(refused)?;
    print(&cold, &reports, as_json, file_name)?;
    fail_if_cold_damaged(&cold).and(fail_if_damaged(&reports))?;
    if path.is_dir() {
        check_small_files(path).map_err(refused)?;
    }
    Ok(())
}

/// Returns the failure class and the message for an error.
fn classify_log_error(error: &LogError) -> (FailureClass, String) {
    let is_newer = matches!(error, LogError::UnknownVersion { .. });
    (if is_newer { FailureClass::Config } else { FailureClass::Io }, with_causes(error))
}

/// Verifies all logs of a data directory. Continues after a damaged log, and lists all damaged logs at the end.
fn verify_all_logs(data_dir: &Path, as_json: bool) -> Result<(), Failure> {
    let name = |path: &Path| path.strip_prefix(data_dir).unwrap_or(path).display().to_string();
    let logs = expected_logs(data_dir, logs_in(data_dir)?)?;
    let mut failed = Vec::new();
    for (log, lack) in &logs {
        let found = match lack {
            Some(reason) => Err((FailureClass::Io, reason.clone())),
            None => check(data_dir, log).map_err(|error| classify_log_error(&error)),
        };
        let checked = match found {
            Ok((cold, reports)) => {
                print(&cold, &reports, as_json, name)?;
                fail_if_cold_damaged(&cold).and(fail_if_damaged(&reports))
            }
            Err((class, reason)) => {
                let file = log.display().to_string();
                let line = if as_json {
                    json!({"file": file, "verdict": "corrupt", "reason": reason}).to_string()
                } else {
                    format!("{} corrupt: {reason}", name(log))
                };
                stdout::write_as(as_json, &format!("{line}\n"))?;
                Err(Failure::new(class, file).cause(reason))
            }
        };
        failed.extend(checked.err().map(|failure| (name(log), failure)));
    }
    if failed.is_empty() {
        return Ok(());
    }
    let causes = failed.iter().map(|(log, failure)| {
        format!("{log}: {}", failure.cause.as_deref().unwrap_or(&failure.error))
    });
    let causes = causes.collect::<Vec<_>>().join("\n");
    let (class, state, advice) =
        if failed.iter().any(|(_, failure)| failure.class == FailureClass::Io) {
            (FailureClass::Io, "damaged", ADVICE_DAMAGED)
        } else {
            (FailureClass::Config, "unreadable", ADVICE_NEWER)
        };
    let error =
        format!("{state} logs in {}: {} of {}", data_dir.display(), failed.len(), logs.len());
    Err(Failure::new(class, error).cause(causes).advice(advice))
}

/// Returns the directories of all logs in a data directory.
fn logs_in(data_dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut logs = Vec::from_iter(Some(data_dir.join(CONTROLLER)).filter(|log| log.is_dir()));
    for topic in directories_in(&data_dir.join(PARTITIONS))? {
        logs.extend(directories_in(&topic)?);
    }
    Ok(logs)
}

fn directories_in(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let paths = |entries: std::fs::ReadDir| entries.map(|entry| Ok(entry?.path())).collect();
    let mut found: Vec<PathBuf> = match std::fs::read_dir(directory).and_then(paths) {
        Ok(found) => found,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            return Err(Failure::io(format!("cannot list {}", directory.display()), &error));
        }
    };
    found.retain(|path| path.is_dir());
    found.sort_unstable();
    Ok(found)
}

/// Checks all files of a log in a data directory.
fn check(
    data_dir: &Path,
    log: &Path,
) -> Result<(Vec<cold::ColdFileReport>, Vec<StoreReport>), LogError> {
    let reports = match inspect::verify(&RealDisk, log) {
        // The log has neither a segment nor a checkpoint. That is not damage: the node stopped before it first opened
        // this log.
        Err(LogError::FileMissing { .. }) => Vec::new(),
        verified => verified?,
    };
    if reports.iter().any(|report| report.entries.is_some() || report.base.0 > 0) {
        check_vote_exists(data_dir, log)?;
    }
    check_small_files(log)?;
    Ok((cold::verify(log, reports.first().map(|first| first.base))?, reports))
}

/// Checks a log's Raft hard state and its producer table.
fn check_small_files(log: &Path) -> Result<(), LogError> {
    check_vote(log)?;
    producers::load(&RealDisk, log, RaftIndex(0), RaftIndex(0)).map(drop)
}

fn print(
    cold: &[cold::ColdFileReport],
    reports: &[StoreReport],
    as_json: bool,
    name: impl Fn(&Path) -> String,
) -> Result<(), Failure> {
    let mut text = String::new();
    for report in cold {
        text.push_str(&if as_json { report.json() } else { report.text(&name(&report.path)) });
        text.push('\n');
    }
    for report in reports {
        if as_json {
            text.push_str(&report_json(report))
        } else {
            text.push_str(&report_text(report, &name(&report.path)))
        }
        text.push('\n');
    }
    stdout::write_as(as_json, &text)
}

/// Returns a status word for how a segment's store file ends, such as `torn`, and an explanation.
fn tail_status(report: &StoreReport) -> (&'static str, String) {
    match &report.tail {
        Tail::End => ("whole", String::new()),
        Tail::Torn { reason } => ("torn", reason.clone()),
        Tail::Corrupt { reason } => ("corrupt", reason.clone()),
        Tail::UnknownVersion { found } => ("unknown", format!("frame version {found}")),
    }
}

fn report_text(report: &StoreReport, name: &str) -> String {
    let (status, reason) = tail_status(report);
    let index = if report.index_is_right { "" } else { ", index to be rebuilt" };
    let place = match status {
        "whole" => String::new(),
        _ => format!(" after byte {}: {reason}", report.end_bytes),
    };
    format!(
        "{name} {status}{place}: offsets {}..{}, {} records in {} batches in {} frames, {} of {} \
         bytes{index}",
        report.base,
        report.next,
        report.records,
        report.batches,
        report.frames,
        report.end_bytes,
        report.file_bytes,
    )
}

fn report_json(report: &StoreReport) -> String {
    let (status, reason) = tail_status(report);
    json!({
        "file": report.path.display().to_string(),
        "verdict": status,
        "reason": reason,
        "base_offset": report.base.0,
        "next_offset": report.next.0,
        "records": report.records,
        "batches": report.batches,
        "frames": report.frames,
        "first_index": report.entries.map(|(first, _)| first.0),
        "last_index": report.entries.map(|(_, last)| last.0),
        "end_bytes": report.end_bytes,
        "file_bytes": report.file_bytes,
        "index_is_right": report.index_is_right,
    })
    .to_string()
}

/// Fails if any cold file is damaged. Unlike a segment, a cold file cannot be torn by a crash, because it is added to
/// the log only once it is complete.
fn fail_if_cold_damaged(reports: &[cold::ColdFileReport]) -> Result<(), Failure> {
    let damaged = reports.iter().find_map(|report| Some((report, report.damage.as_ref()?)));
    let Some((report, damage)) = damaged else { return Ok(()) };
    let (class, _) = classify_log_error(damage);
    let advice = if class == FailureClass::Config { ADVICE_NEWER } else { ADVICE_DAMAGED };
    let error = format!("{} is damaged", report.path.display());
    Err(Failure::new(class, error).cause(report.status().1).advice(advice))
}

/// Fails if durable data is damaged. A torn tail is not a failure, because a crash leaves one and recovery truncates
/// it.
fn fail_if_damaged(reports: &[StoreReport]) -> Result<(), Failure> {
    let damaged = |report: &&StoreReport| {
        matches!(report.tail, Tail::Corrupt { .. } | Tail::UnknownVersion { .. })
    };
    let Some(report) = reports.iter().find(damaged) else { return Ok(()) };
    let (_, reason) = tail_status(report);
    let error = format!("{} is damaged", report.path.display());
    if matches!(report.tail, Tail::UnknownVersion { .. }) {
        return Err(Failure::new(FailureClass::Config, error).cause(reason).advice(ADVICE_NEWER));
    }
    Err(Failure::new(FailureClass::Io, error)
        .cause(format!("after byte {}: {reason}", report.end_bytes))
        .advice(ADVICE_DAMAGED))
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Offset;

    fn report(tail: Tail) -> StoreReport {
        StoreReport {
            path: "d/00000000000000000000.store".into(),
            base: Offset(0),
            file_bytes: 4096,
            end_bytes: 900,
            frames: 2,
            batches: 2,
            records: 10,
            entries: Some((RaftIndex(1), RaftIndex(2))),
            next: Offset(10),
            tail,
            index_is_right: false,
        }
    }

    #[test]
    fn a_torn_end_is_reported_and_is_no_failure() {
        let report = report(Tail::Torn { reason: "a short frame".into() });
        assert_eq!(
            report_text(&report, &file_name(&report.path)),
            "00000000000000000000.store torn after byte 900: a short frame: offsets 0..10, 10 \
             records in 2 batches in 2 frames, 900 of 4096 bytes, index to be rebuilt"
        );
        assert_eq!(fail_if_damaged(&[report]), Ok(()));
    }

    #[test]
    fn damage_is_a_failure_that_names_the_place() {
        let reports =
            [report(Tail::End), report(Tail::Corrupt { reason: "a wrong checksum".into() })];
        let failure = fail_if_damaged(&reports).unwrap_err();
        assert_eq!(failure.class, FailureClass::Io);
        assert_eq!(failure.cause.as_deref(), Some("after byte 900: a wrong checksum"));
        let object: serde_json::Value = serde_json::from_str(&report_json(&reports[1])).unwrap();
        assert_eq!((&object["verdict"], &object["last_index"]), (&"corrupt".into(), &2.into()));
        let later = fail_if_damaged(&[report(Tail::UnknownVersion { found: 9 })]).unwrap_err();
        assert_eq!(later.class, FailureClass::Config);
    }
}
