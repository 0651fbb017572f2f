//! `duramen segment`: prints and verifies the files of a log. It needs no running node, and changes no file.

mod cold;
mod journal;
mod verify;

use crate::cli::store_flags::note;
use bytes::Bytes;
use clap::{Args, Subcommand};
use duramen_commands::support::path::path;
use duramen_commands::support::stdout::{self, check_write};
use duramen_commands::{Failure, FailureClass};
use duramen_data_commands::consume::format::RecordOutputFormat;
use duramen_log::LogError;
use duramen_log::batch::{BatchLimits, records};
use duramen_log::disk::RealDisk;
use duramen_log::frame::FrameKind;
use duramen_log::inspect::{self, DumpedFrame};
use duramen_log::journal::marker;
use duramen_model::{Offset, Record};
use serde_json::json;
use std::error::Error;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The path of the topic `log` within a data directory.
const LOG_BELOW_DATA_DIR: &str = "partitions/log/0";

/// Arguments of `duramen segment`.
#[derive(Debug, Args)]
pub struct SegmentArgs {
    #[command(subcommand)]
    command: SegmentCommand,
}

#[derive(Debug, Subcommand)]
enum SegmentCommand {
    /// Print the contents of a log's files, stopping at the first damage. The batches in cold files (which hold
    /// compacted or fixed-length records) come first, followed by the frames in segments. Entries that
    /// only the node's journal has are left out.
    Dump {
        /// A segment's store file, a cold file, a log directory, or a data directory (to dump its topic `log`).
        #[arg(value_parser = path())]
        path: PathBuf,
        /// Print one JSON object per frame, and per batch of a cold file.
        #[arg(long)]
        json: bool,
        /// Also print the records, which contain user data.
        #[arg(long)]
        records: bool,
    },
    /// Verify the checksums and file consistency of one log, or of all logs and the journal in a data directory. The
    /// end of a log can appear incomplete while a node is writing to it.
    Verify {
        /// A segment's store file, a cold file, a log directory, or a data directory.
        #[arg(value_parser = path())]
        path: PathBuf,
        /// Print one JSON object per store file or cold file.
        #[arg(long)]
        json: bool,
    },
}

/// Runs the subcommand. This function blocks.
pub fn run(args: SegmentArgs) -> Result<(), Failure> {
    match args.command {
        SegmentCommand::Dump { path, json, records } => dump(&resolve(path), json, records),
        SegmentCommand::Verify { path, json } => verify::run(&path, json),
    }
}

/// Returns the directory of the topic `log` if `path` is a data directory, and otherwise `path` itself.
fn resolve(path: PathBuf) -> PathBuf {
    let below = path.join(LOG_BELOW_DATA_DIR);
    if below.is_dir() { below } else { path }
}

fn unreadable(error: &LogError) -> Failure {
    let class = match error {
        LogError::FileMissing { .. } => FailureClass::BadInput,
        _ => FailureClass::Io,
    };
    let failure = Failure::new(class, error.to_string());
    let failure = Failure { cause: error.source().map(ToString::to_string), ..failure };
    if matches!(error, LogError::Corrupt { .. }) {
        return failure;
    }
    failure.advice(
        "give a .store file, a .cold file, a directory with such files, or a node's data directory",
    )
}

fn dump(path: &Path, as_json: bool, with_records: bool) -> Result<(), Failure> {
    let cold_files = cold::files(path).map_err(|error| unreadable(&error))?;
    let frames = (!cold::is_file(path)).then(|| inspect::dump(Arc::new(RealDisk), path));
    let frames = frames.transpose().map_err(|error| unreadable(&error))?;
    let absolute = std::path::absolute(path).unwrap_or_default();
    if absolute.ancestors().any(|directory| marker::exists(&RealDisk, directory)) {
        note(
            "the newest entries may be only in the node's journal, and are then missing here: a clean stop \
             of the node writes them to the segments",
        );
    }
    let mut output = stdout::buffered()?;
    let for_terminal = std::io::stdout().is_terminal();
    let mut print = |text: &mut Vec<u8>| {
        if as_json {
            if for_terminal {
                duramen_data_commands::consume::format::escape_json(text, 0);
            }
            text.push(b'\n');
        }
        check_write(output.write_all(text))
    };
    for file in &cold_files {
        if !cold::dump(
            file,
            cold::BatchPrintOptions { as_json, with_records, for_terminal },
            &mut print,
        )? {
            return Ok(());
        }
    }
    let mut text = Vec::new();
    for frame in frames.into_iter().flatten() {
        let frame = frame.map_err(|error| unreadable(&error))?;
        text.clear();
        if as_json {
            push_json(&mut text, &frame, with_records)?;
        } else {
            push_text(&mut text, &frame, with_records, for_terminal)?;
        }
        if !print(&mut text)? {
            return Ok(());
        }
    }
    check_write(output.flush()).map(|_| ())
}

fn push_text(
    text: &mut Vec<u8>,
    frame: &DumpedFrame,
    with_records: bool,
    for_terminal: bool,
) -> Result<(), Failure> {
    let header = &frame.header;
    let kind = kind_name(header.kind);
    writeln!(
        text,
        "{} @{} {kind} index={} term={} base={} records={} bytes={} durable={}",
        file_name(&frame.path),
        frame.position_bytes,
        header.index,
        header.term,
        header.base,
        header.records,
        header.frame_bytes,
        header.durable,
    )
    .expect("writing to a Vec cannot fail");
    if !with_records {
        return Ok(());
    }
    push_records_text(text, &batches_of(frame), &frame_location(frame), for_terminal)
}

fn push_records_text(
    text: &mut Vec<u8>,
    batches: &Bytes,
    place: &str,
    for_terminal: bool,
) -> Result<(), Failure> {
    each_record(batches, place, |offset, record| {
        let key_bytes = record.key.as_ref().map_or(0, |key| key.len());
        let value_bytes = record.value.as_ref().map_or(0, |value| value.len());
        write!(
            text,
            "  offset={offset} timestamp={} key_bytes={key_bytes} value_bytes={value_bytes} ",
            record.timestamp
        )
        .expect("writing to a Vec cannot fail");
        RecordOutputFormat::Text.write(text, offset, record, for_terminal);
    })
}

fn push_json(text: &mut Vec<u8>, frame: &DumpedFrame, with_records: bool) -> Result<(), Failure> {
    let header = &frame.header;
    let mut object = json!({
        "file": frame.path.display().to_string(),
        "position_bytes": frame.position_bytes,
        "kind": kind_name(header.kind),
        "index": header.index.0,
        "term": header.term.0,
        "base_offset": header.base.0,
        "record_count": header.records,
        "frame_bytes": header.frame_bytes,
        "durable": header.durable.0,
    });
    if with_records {
        push_records_json(&mut object, &batches_of(frame), &frame_location(frame))?;
    }
    write!(text, "{object}").expect("writing to a Vec cannot fail");
    Ok(())
}

fn push_records_json(
    object: &mut serde_json::Value,
    batches: &Bytes,
    place: &str,
) -> Result<(), Failure> {
    let mut list = Vec::new();
    each_record(batches, place, |offset, record| {
        let mut line = Vec::new();
        RecordOutputFormat::Json.write(&mut line, offset, record, false);
        list.push(
            serde_json::from_slice::<serde_json::Value>(&line)
                .expect("what was just written is JSON"),
        );
    })?;
    object["records"] = list.into();
    Ok(())
}

fn batches_of(frame: &DumpedFrame) -> Bytes {
    if frame.header.records == 0 { Bytes::new() } else { frame.payload.clone() }
}

fn frame_location(frame: &DumpedFrame) -> String {
    format!("the frame at {}", frame.position_bytes)
}

fn kind_name(kind: FrameKind) -> &'static str {
    match kind {
        FrameKind::Data => "data",
        FrameKind::Internal => "internal",
    }
}

/// Calls `take` for each record of the batches. `place` describes their location in error messages.
fn each_record(
    batches: &Bytes,
    place: &str,
    mut take: impl FnMut(Offset, &Record),
) -> Result<(), Failure> {
    let limits = BatchLimits::STORED;
    for record in records(batches.clone(), limits) {
        let (offset, record) = record.map_err(|error| {
            Failure::new(FailureClass::Io, format!("{place} cannot be decoded"))
                .cause(error.to_string())
        })?;
        take(offset, &record);
    }
    Ok(())
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_stands_for_its_log() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(resolve(directory.path().to_owned()), directory.path());
        let log = directory.path().join(LOG_BELOW_DATA_DIR);
        std::fs::create_dir_all(&log).unwrap();
        assert_eq!(resolve(directory.path().to_owned()), log);
    }
}
