//! `duramen crash`: lists and shows the crash reports in a data directory, whether or not its node is running.

mod show;

use crate::support::shape::OutputFormatArgs;
use crate::support::stdout;
use crate::support::table::align;
use crate::{DataDirectoryArgs, Failure, FailureClass};
use clap::{Args, Subcommand};
use duramen_model::{escape, format_size};
use duramen_ops::crash::{self, CrashFileError, CrashReportSummary, LATEST};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The maximum length of a reason in the list of reports.
const REASON_CHARS_MAX: usize = 72;

/// Arguments of `duramen crash`.
#[derive(Debug, Args)]
pub struct CrashArgs {
    #[command(subcommand)]
    command: CrashCommand,
}

#[derive(Debug, Subcommand)]
enum CrashCommand {
    /// List the crash reports, the oldest first.
    List {
        #[command(flatten)]
        dir_args: CrashDirArgs,
    },
    /// Show a crash report: the reason, the last messages and the backtrace.
    Show {
        /// The name of a report, as `duramen crash list` prints it, or latest.
        #[arg(default_value = LATEST)]
        name: String,
        /// Number of messages to show for each actor.
        #[arg(long, value_name = "N", default_value_t = 20)]
        messages: usize,
        #[command(flatten)]
        dir_args: CrashDirArgs,
    },
}

#[derive(Debug, Args)]
struct CrashDirArgs {
    #[command(flatten)]
    node_dir: DataDirectoryArgs,
    #[command(flatten)]
    output_format: OutputFormatArgs,
}

impl CrashDirArgs {
    /// Returns the directory that holds the crash reports.
    fn directory(&self) -> Result<PathBuf, Failure> {
        let data_dir = self.node_dir.path()?;
        if !data_dir.is_dir() {
            let error = format!("there is no data directory {}", data_dir.display());
            return Err(Failure::new(FailureClass::BadInput, error)
                .advice("give the node's data directory with --data-dir DIR"));
        }
        Ok(crash::directory(&data_dir))
    }
}

impl From<CrashFileError> for Failure {
    fn from(error: CrashFileError) -> Self {
        match &error {
            CrashFileError::Io { source, .. } => Self::io(error.to_string(), source),
            CrashFileError::NotAName { .. }
            | CrashFileError::Missing { .. }
            | CrashFileError::NoReports { .. }
            | CrashFileError::TooLarge { .. } => {
                Self::new(FailureClass::BadInput, error.to_string())
            }
        }
    }
}

/// Runs the subcommand, blocking the current thread.
pub fn run(args: &CrashArgs) -> Result<(), Failure> {
    let text = match &args.command {
        CrashCommand::List { dir_args } => {
            let directory = dir_args.directory()?;
            let listed = crash::list(&directory)?;
            if dir_args.output_format.is_json() {
                list_json(&listed)
            } else {
                list_table(&listed, &directory)
            }
        }
        CrashCommand::Show { name, messages, dir_args } => {
            let text = crash::read(&dir_args.directory()?, name)?;
            if dir_args.output_format.is_json() {
                text
            } else {
                show::text(&text, *messages).map_err(|error| {
                    Failure::new(FailureClass::Io, "the crash report is incomplete")
                        .cause(error.to_string())
                        .advice("--json prints the file as it is")
                })?
            }
        }
    };
    let (CrashCommand::List { dir_args } | CrashCommand::Show { dir_args, .. }) = &args.command;
    stdout::write_as(dir_args.output_format.is_json(), &text)
}

fn list_json(listed: &[CrashReportSummary]) -> String {
    let report = |summary: &CrashReportSummary| {
        json!({
            "name": summary.name,
            "bytes": summary.bytes,
            "at": summary.at,
            "path": summary.path,
            "event": summary.event,
            "generation": summary.generation,
            "kind": summary.kind,
            "reason": summary.reason,
            "suppressed": summary.suppressed,
        })
    };
    let reports: Vec<_> = listed.iter().map(report).collect();
    format!("{}\n", json!({ "reports": reports }))
}

fn list_table(listed: &[CrashReportSummary], directory: &Path) -> String {
    if listed.is_empty() {
        return format!("no crash reports in {}\n", directory.display());
    }
    let mut rows = vec![["NAME", "SIZE", "LIFE", "KIND", "REASON"].map(String::from).into()];
    for summary in listed {
        let mut reason = escape::one_line(&summary.reason).into_owned();
        if let Some((end, _)) = reason.char_indices().nth(REASON_CHARS_MAX) {
            reason.truncate(end);
            reason.push('…');
        }
        rows.push(vec![
            summary.name.trim_end_matches(".json").to_owned(),
            format_size(summary.bytes),
            summary.generation.to_string(),
            summary.kind.clone(),
            reason,
        ]);
    }
    align(&rows) + "\n`duramen crash show NAME` prints a report; without a name, the latest.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed() -> Vec<CrashReportSummary> {
        vec![
            CrashReportSummary {
                name: "20261121T100000.001Z-node-http.json".into(),
                bytes: 3 << 20,
                kind: "panic".into(),
                reason: format!("two\nlines{}", "x".repeat(100)),
                ..CrashReportSummary::default()
            },
            CrashReportSummary {
                name: "20261121T100000.002Z-x.json".into(),
                ..CrashReportSummary::default()
            },
        ]
    }

    #[test]
    fn the_list_is_aligned_and_each_report_is_a_line() {
        let text = list_table(&listed(), Path::new("d/crash"));
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 5, "{text}");
        assert_eq!(lines[0].find("KIND"), lines[1].find("panic"), "{text}");
        assert!(lines[1].contains("3.0 MiB") && lines[1].contains("two\\nlinesxxx"), "{text}");
        assert!(lines[1].ends_with('…'), "{text}");
        assert_eq!(list_table(&[], Path::new("d/crash")), "no crash reports in d/crash\n");
    }

    #[test]
    fn the_list_as_json_has_whole_reasons() {
        let object: serde_json::Value = serde_json::from_str(&list_json(&listed())).unwrap();
        assert_eq!(object["reports"][0]["reason"].as_str().unwrap().len(), 109);
        assert_eq!(object["reports"][1]["name"], "20261121T100000.002Z-x.json");
    }
}
