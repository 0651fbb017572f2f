//! Tracks how much of the local audit log has been copied to the cluster's audit topic. The progress is stored in a
//! file in the audit log's directory.

use std::fs;
use std::io;
use std::path::Path;

/// The file that holds the number of the last audit log line that was copied to the audit topic.
const PROGRESS_FILE: &str = "copied";

/// Returns the number of the last audit log line that was copied to the topic. Returns 0 if the progress file is
/// missing or invalid. All lines are then copied again, which is harmless.
#[allow(clippy::disallowed_methods, reason = "reads the progress file")]
pub fn last_copied_line(directory: &Path) -> u64 {
    let text = fs::read_to_string(directory.join(PROGRESS_FILE)).ok();
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Stores the number of the last audit log line that was copied to the audit topic.
///
/// # Errors
/// Fails if the progress file cannot be written.
pub fn set_copied(directory: &Path, number: u64) -> io::Result<()> {
    crate::data_dir::write_unsynced(directory, PROGRESS_FILE, format!("{number}\n").as_bytes())
}
