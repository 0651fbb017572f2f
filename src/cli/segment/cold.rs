//! Handles cold files for `duramen segment dump` and `duramen segment verify`.

use super::{file_name, push_records_json, push_records_text, unreadable};
use duramen_commands::Failure;
use duramen_log::batch;
use duramen_log::cold::{ColdFile, ColdFileReader, ColdList};
use duramen_log::disk::RealDisk;
use duramen_log::{LogError, ReadMode, ReadOutcome};
use duramen_model::{Offset, with_causes};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The number of bytes that are read at a time. Fixed-length rows are printed in batches of this size.
const STEP_BYTES: usize = 64 << 10;

/// The path of a cold file, and its entry in the log's list of cold files.
pub type ListedColdFile = (PathBuf, Option<ColdFile>);

/// Returns whether `path` names a single cold file.
pub fn is_file(path: &Path) -> bool {
    ColdFile::is_name(&file_name(path)) && !path.is_dir()
}

/// Returns the cold file at `path`, or the listed cold files if `path` is a log's directory.
pub fn files(path: &Path) -> Result<Vec<ListedColdFile>, LogError> {
    if is_file(path) && !path.exists() {
        return Err(LogError::FileMissing { file: path.display().to_string() });
    }
    if !path.is_dir() {
        return Ok(Vec::from_iter(is_file(path).then(|| (path.to_owned(), None))));
    }
    let list = ColdList::load(&RealDisk, path)?;
    Ok(list.files.iter().map(|file| (path.join(file.name()), Some(*file))).collect())
}

/// Verifies the cold files at `path`, and checks that they leave no gap before `log_start`, the log's start offset as
/// read before this call. This function blocks.
pub fn verify(path: &Path, log_start: Option<Offset>) -> Result<Vec<ColdFileReport>, LogError> {
    let mut reports: Vec<ColdFileReport> =
        files(path)?.into_iter().map(ColdFileReport::of).collect();
    if !path.is_dir() {
        return Ok(reports);
    }
    // Reload the list, because a running node may have replaced cold files during the verification.
    let list = ColdList::load(&RealDisk, path)?;
    reports.retain(|report| report.file.is_some_and(|file| list.files.contains(&file)));
    match log_start.filter(|start| !list.files.is_empty() && list.end < *start) {
        Some(start) => Err(LogError::FileDamaged {
            file: path.join("cold").display().to_string(),
            reason: format!("it ends at {}, but the log starts at {start}", list.end),
        }),
        None => Ok(reports),
    }
}

/// The result of verifying one cold file.
pub struct ColdFileReport {
    pub path: PathBuf,
    file: Option<ColdFile>,
    pub damage: Option<LogError>,
}

impl ColdFileReport {
    /// Verifies a whole file. This function blocks.
    fn of((path, listed): ListedColdFile) -> Self {
        let reader = ColdFileReader::open(&RealDisk, &path, listed.as_ref());
        let file = listed.or(reader.as_ref().ok().map(|reader| *reader.file()));
        Self { path, file, damage: reader.and_then(|reader| reader.verify()).err() }
    }

    /// Returns the file's status and the reason for it.
    pub fn status(&self) -> (&'static str, String) {
        match &self.damage {
            None => ("whole", String::new()),
            Some(LogError::Corrupt { position_bytes, reason, .. }) => {
                ("corrupt", format!("at byte {position_bytes}: {reason}"))
            }
            Some(LogError::FileMissing { .. }) => ("corrupt", "it is listed, but gone".into()),
            Some(LogError::UnknownVersion { found, .. }) => {
                ("unknown", format!("cold file version {found}"))
            }
            Some(error) => ("corrupt", with_causes(error)),
        }
    }

    pub fn text(&self, name: &str) -> String {
        let (status, reason) = self.status();
        let reason = if reason.is_empty() { reason } else { format!(" ({reason})") };
        let Some(file) = &self.file else { return format!("{name} {status}{reason}") };
        let ColdFile { base, end, records, bytes, .. } = file;
        let kind = file.record_bytes().map_or("records".into(), |n| format!("rows of {n} bytes"));
        format!("{name} {status}{reason}: offsets {base}..{end}, {records} {kind}, {bytes} bytes")
    }

    /// Formats the report as JSON. It has all the fields of the report for a segment's store file, so that scripts can
    /// handle both kinds of file alike.
    pub fn json(&self) -> String {
        let (status, reason) = self.status();
        let file = self.file.as_ref();
        json!({
            "file": self.path.display().to_string(),
            "kind": "cold",
            "verdict": status,
            "reason": reason,
            "base_offset": file.map(|file| file.base.0),
            "next_offset": file.map(|file| file.end.0),
            "records": file.map(|file| file.records),
            "record_bytes": file.and_then(ColdFile::record_bytes),
            "frames": 0,
            "first_index": null,
            "last_index": null,
            "file_bytes": file.map(|file| file.bytes),
            "index_is_right": true,
        })
        .to_string()
    }
}

/// The options for printing a batch.
#[derive(Clone, Copy)]
pub struct BatchPrintOptions {
    pub as_json: bool,
    pub with_records: bool,
    pub for_terminal: bool,
}

/// Calls `print` with the text of each batch, up to the first damaged block. If `print` returns `false`, stops early
/// and returns `false`.
pub fn dump(
    (path, listed): &ListedColdFile,
    style: BatchPrintOptions,
    print: &mut dyn FnMut(&mut Vec<u8>) -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    let failed = |error| unreadable(&error);
    let reader = ColdFileReader::open(&RealDisk, path, listed.as_ref()).map_err(failed)?;
    let ColdFile { base: mut from, end, .. } = *reader.file();
    let kind = if reader.file().record_bytes().is_some() { "rows" } else { "cold" };
    while let Some(ReadOutcome::Chunk(chunk)) =
        reader.read(from, end, STEP_BYTES, ReadMode::Blocking).map_err(failed)?
    {
        for (header, batch) in batch::batches(&chunk.batches).map_while(Result::ok) {
            let base = header.base_offset;
            let next = header.next_offset();
            let records = header.record_count;
            let bytes = batch.len();
            let place = format!("the batch at offset {base}");
            let mut text = if style.as_json {
                let mut object = json!({
                    "file": path.display().to_string(),
                    "kind": kind,
                    "base_offset": base.0,
                    "next_offset": next.0,
                    "record_count": records,
                    "batch_bytes": bytes,
                });
                if style.with_records {
                    push_records_json(&mut object, &batch, &place)?;
                }
                object.to_string().into_bytes()
            } else {
                let name = file_name(path);
                let line = format!(
                    "{name} {kind} base={base} next={next} records={records} bytes={bytes}\n"
                );
                let mut text = line.into_bytes();
                if style.with_records {
                    push_records_text(&mut text, &batch, &place, style.for_terminal)?;
                }
                text
            };
            if !print(&mut text)? {
                return Ok(false);
            }
        }
        from = chunk.next;
    }
    Ok(true)
}
