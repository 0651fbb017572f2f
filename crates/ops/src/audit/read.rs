//! Reads an audit log. `read` scans the whole log and verifies its hash chain, and `AuditLogTailer` follows the log
//! while it is being written.

use super::{CURRENT_FILE, FILE_BYTES_MAX, FILES_MAX};
use duramen_metadata::access::{AuditEntry, AuditHashChain, verify_line};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// The maximum length of an audit log line. A line has five text fields, in which escaping may expand each byte to six.
const LINE_BYTES_MAX: usize = 64 << 10;

/// A reader that follows an audit log while it is being written, also across file rotations.
#[derive(Debug)]
pub struct AuditLogTailer {
    pub(super) directory: PathBuf,
    pub(super) after: u64,
    /// The file being read, the read position, and whether it is the current file rather than a rotated one.
    pub(super) cursor: Option<(File, u64, bool)>,
}

impl AuditLogTailer {
    /// Returns the next lines with their numbers, about `bytes_max` bytes in total, or an empty list if there are no
    /// more yet. Invalid lines are skipped silently, because reporting them is the job of audit log verification.
    ///
    /// # Errors
    /// Fails if an audit log file cannot be read.
    pub fn read(&mut self, bytes_max: usize) -> io::Result<Vec<(u64, String)>> {
        let mut found = Vec::new();
        while found.is_empty() {
            let Some((file, index, is_current)) = &mut self.cursor else {
                match self.open()? {
                    Some(at) => self.cursor = Some(at),
                    None => break,
                }
                continue;
            };
            file.seek(SeekFrom::Start(*index))?;
            let mut bytes = Vec::new();
            // Always leave room for at least one line.
            let read_limit = bytes_max.max(LINE_BYTES_MAX) as u64;
            io::Read::by_ref(file).take(read_limit).read_to_end(&mut bytes)?;
            let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            if whole == 0 {
                // If the file has been rotated in the meantime, the log continues in the next file.
                let is_over = !*is_current || self.was_rotated_at(self.after);
                if is_over {
                    self.cursor = None;
                    continue;
                }
                break;
            }
            // Sync before the lines are copied to the audit topic. If a power cut lost a line locally after it was
            // copied, the file would appear to have been tampered with.
            duramen_model::sync_data(file)?;
            *index += whole as u64;
            for line in String::from_utf8_lossy(&bytes[..whole]).lines() {
                let Ok(entry) = verify_line(&mut None, line) else { continue };
                if entry.number > self.after {
                    self.after = entry.number;
                    found.push((entry.number, line.to_owned()));
                }
            }
        }
        Ok(found)
    }

    fn was_rotated_at(&self, number: u64) -> bool {
        self.directory.join(closed_name(number)).exists()
    }

    /// Opens the oldest file that may contain lines with a number above `self.after`.
    #[allow(clippy::disallowed_methods, reason = "reads the audit log")]
    fn open(&self) -> io::Result<Option<(File, u64, bool)>> {
        let all = match files(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            all => all?,
        };
        let is_later =
            |path: &&PathBuf| path.ends_with(CURRENT_FILE) || last_line_number(path) > self.after;
        let Some(path) = all.iter().find(is_later) else { return Ok(None) };
        Ok(Some((File::open(path)?, 0, path.ends_with(CURRENT_FILE))))
    }
}

pub(super) fn closed_name(last: u64) -> String {
    format!("{last:020}.jsonl")
}

/// Returns the number of the last line in a rotated file, which is named after that number.
fn last_line_number(path: &Path) -> u64 {
    let stem = path.file_stem().and_then(|stem| stem.to_str());
    stem.and_then(|stem| stem.parse().ok()).unwrap_or(0)
}

/// Returns the last line of an audit log file. In the file that is still being written, an incomplete line is ignored.
#[allow(clippy::disallowed_methods, reason = "reads the audit log")]
pub(super) fn last_line(file: &Path) -> Option<String> {
    let text = String::from_utf8_lossy(&fs::read(file).ok()?).into_owned();
    let whole = if file.ends_with(CURRENT_FILE) { text.rfind('\n')? } else { text.len() };
    text[..whole].lines().last().map(str::to_owned)
}

/// Returns the number of an audit log's last line, or 0 if the log is empty.
///
/// # Errors
/// Fails if the directory cannot be read, or if the last line fails verification.
pub fn end(directory: &Path) -> io::Result<u64> {
    let all = match files(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        all => all?,
    };
    let last = all.into_iter().rev().find_map(|file| last_line(&file));
    let Some(line) = last else { return Ok(0) };
    verify_line(&mut None, &line).map(|entry| entry.number).map_err(io::Error::other)
}

/// Returns whether rotation may have deleted the audit log's oldest files. It can have done so only if the log has its
/// maximum number of files, and the oldest of them is full. In any other case, the log must begin with line number 1.
#[allow(clippy::disallowed_methods, reason = "reads the audit log")]
fn may_have_removed_files(all: &[PathBuf], file_bytes_max: u64, files_max: usize) -> bool {
    let closed = all.iter().filter(|path| !path.ends_with(CURRENT_FILE)).count();
    let first = all.first().and_then(|path| fs::metadata(path).ok());
    closed >= files_max && first.is_some_and(|first| first.len() >= file_bytes_max)
}

/// Returns the files of an audit log, oldest first.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "jsonl") {
            found.push(path);
        }
    }
    // Sorting by name orders the closed files by line number, and puts `current.jsonl` last.
    found.sort_unstable();
    Ok(found)
}

/// Reads all lines of an audit log, and checks that each continues the hash chain. The log must begin with line number
/// 1, unless rotation may have removed old files. A hash chain cannot reveal that its last lines were removed, so this
/// function returns the end of the chain for the caller to check.
///
/// # Errors
/// Fails if a file cannot be read, or a line does not continue the chain. The error holds the file, the line's number
/// and the reason.
pub fn read(
    directory: &Path,
    each: impl FnMut(AuditEntry),
) -> Result<AuditHashChain, (PathBuf, usize, String)> {
    read_with_limits(directory, (FILE_BYTES_MAX, FILES_MAX), each)
}

/// Like `read`, for a log with the given limits on the size and number of its files.
#[allow(clippy::disallowed_methods, reason = "reads the audit log")]
pub(super) fn read_with_limits(
    directory: &Path,
    limits: (u64, usize),
    mut each: impl FnMut(AuditEntry),
) -> Result<AuditHashChain, (PathBuf, usize, String)> {
    let odd = |path: &Path, line: usize, what: String| (path.to_owned(), line, what);
    let all = files(directory).map_err(|error| odd(directory, 0, error.to_string()))?;
    let (file_bytes_max, files_max) = limits;
    let mut chain =
        (!may_have_removed_files(&all, file_bytes_max, files_max)).then(AuditHashChain::default);
    for (index, path) in all.iter().enumerate() {
        let file = File::open(path).map_err(|error| odd(path, 0, error.to_string()))?;
        let mut file = BufReader::new(file);
        let mut line = Vec::new();
        for at in 0.. {
            line.clear();
            let read = file.read_until(b'\n', &mut line);
            let is_over = read.map_err(|error| odd(path, at + 1, error.to_string()))? == 0;
            // Tolerate an incomplete line at the very end of the log, because a crash may have interrupted its write.
            let is_cut_off = !line.ends_with(b"\n") && index + 1 == all.len();
            if is_over || is_cut_off {
                break;
            }
            let entry = verify_line(&mut chain, &String::from_utf8_lossy(&line));
            each(entry.map_err(|fault| odd(path, at + 1, fault.to_string()))?);
        }
    }
    Ok(chain.unwrap_or_default())
}
