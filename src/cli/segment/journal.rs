//! The part of `duramen segment verify` that checks the journal of a data directory.

use duramen_commands::support::stdout;
use duramen_commands::{Failure, FailureClass};
use duramen_log::disk::RealDisk;
use duramen_log::journal::JournalFiles;
use duramen_model::with_causes;
use serde_json::json;
use std::path::Path;

/// The number of attempts to read the journal before damage is reported. A single read can fail spuriously, because a
/// running node may be writing or reusing the journal's files.
const READS: usize = 3;

/// Verifies the journal, and prints a summary line if it holds entries or is damaged. This function blocks.
pub fn verify(data_dir: &Path, as_json: bool) -> Result<(), Failure> {
    let read = || JournalFiles::read(&RealDisk, data_dir);
    let found = (1..READS).fold(read(), |found, _| found.or_else(|_| read()));
    let file = data_dir.join("journal").display().to_string();
    match found {
        Ok(files) => {
            let (logs, entries) = files.logs().fold((0, 0), |sum, (_, n)| (sum.0 + 1, sum.1 + n));
            // JSON output has one line per log file, so it mentions the journal only to report damage.
            if entries == 0 || as_json {
                return Ok(());
            }
            stdout::write_text(&format!(
                "journal ok: copies of {entries} entries of {logs} logs; a start appends those that the logs lack\n"
            ))
        }
        Err(error) => {
            let reason = with_causes(&error);
            stdout::write_as(
                as_json,
                &if as_json {
                    format!("{}\n", json!({"file": file, "verdict": "corrupt", "reason": reason}))
                } else {
                    format!("journal corrupt: {reason}\n")
                },
            )?;
            Err(Failure::new(
                FailureClass::Io,
                format!("the journal in {} is damaged", data_dir.display()),
            )
            .cause(reason)
            .advice("see \"A damaged journal\" in docs/runbooks.md"))
        }
    }
}
