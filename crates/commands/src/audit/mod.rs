//! `duramen audit`: shows and verifies the audit log, which records denied requests and administrative actions.
//!
//! The command reads either one node's log from its data directory, even while the node is running, or all nodes'
//! copies from the topic `_audit`.

mod copies;

use crate::support::shape::json_line;
use crate::support::stdout;
use crate::{ClusterAddress, DataDirectoryArgs, Failure, FailureClass, block_on};
use clap::{Args, Subcommand};
use copies::{AuditHashChainsByNode, hash_fingerprint};
use duramen_metadata::access::{AuditEntry, AuditHashChain};
use duramen_model::{Timestamp, escape};
use duramen_ops::audit;
use duramen_ops::data_dir::is_initialised;
use serde::Serialize;
use std::collections::VecDeque;
use std::path::PathBuf;

/// The cause to report if a node's local audit log lacks lines that the node has already copied to the topic `_audit`.
const TRUNCATION_CAUSE: &str =
    "lines were removed at the end, or the log was restored from an older copy";

/// Arguments of `duramen audit`.
#[derive(Debug, Args)]
pub struct AuditArgs {
    #[command(subcommand)]
    command: AuditCommand,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Print the last lines of the audit log.
    Tail {
        /// Number of lines to print.
        #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
        lines: usize,
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Print human-readable text. This is the default.
        #[arg(long, conflicts_with = "json")]
        table: bool,
        /// Print the lines of all nodes, from the topic _audit.
        #[arg(long)]
        cluster: bool,
        #[command(flatten)]
        dir_args: AuditDirArgs,
        #[command(flatten)]
        address: ClusterAddress,
    },
    /// Check that no line was changed, inserted or removed.
    ///
    /// Two kinds of tampering can only be detected for lines that the node has already copied to the topic _audit. The
    /// first is removing lines from the end of the log: once the node has restarted, detecting this requires --cluster.
    /// The second is rewriting the whole log: detecting this requires --cluster with --data-dir.
    Verify {
        /// Check the copies of all nodes' audit logs in the topic _audit. With --data-dir, also check that the node's
        /// local log matches its copy and has not been truncated.
        #[arg(long)]
        cluster: bool,
        /// Tolerate the known inconsistencies at these offsets of the topic _audit, separated by commas. They are still
        /// listed, and any other one fails the check.
        #[arg(long, value_name = "OFFSETS", value_delimiter = ',', requires = "cluster")]
        acknowledge: Vec<u64>,
        #[command(flatten)]
        dir_args: AuditDirArgs,
        #[command(flatten)]
        address: ClusterAddress,
    },
}

#[derive(Debug, Args)]
struct AuditDirArgs {
    #[command(flatten)]
    node_dir: DataDirectoryArgs,
}

impl AuditDirArgs {
    fn directory(&self) -> Result<PathBuf, Failure> {
        let data_dir = self.node_dir.path()?;
        let directory = data_dir.join(audit::DIRECTORY);
        // A node only creates the audit directory when it writes its first line.
        if !directory.is_dir() && !is_initialised(&data_dir) {
            let error = format!("{} is not the data directory of a node", data_dir.display());
            return Err(Failure::new(FailureClass::BadInput, error)
                .advice("give the node's data directory with --data-dir DIR"));
        }
        Ok(directory)
    }

    fn read(&self, each: impl FnMut(AuditEntry)) -> Result<AuditHashChain, Failure> {
        let directory = self.directory()?;
        if !directory.is_dir() {
            return Ok(AuditHashChain::default());
        }
        audit::read(&directory, each).map_err(|(file, line, what)| {
            Failure::new(FailureClass::Io, format!("{} line {line}: {what}", file.display()))
                .cause("the lines before it are unchanged")
        })
    }
}

/// Runs the subcommand.
pub fn run(args: AuditArgs) -> Result<(), Failure> {
    match args.command {
        AuditCommand::Tail { lines, json, cluster, dir_args, address, .. } => {
            tail(lines, json, &dir_args, cluster.then_some(&address))
        }
        AuditCommand::Verify { cluster: true, acknowledge, dir_args, address } => {
            let mut copies = AuditHashChainsByNode::acknowledging(acknowledge);
            block_on(copies.read(&address, |_, _| {}))?;
            let mut same = String::new();
            // Compare the local log with its copies before building the report. The report fails for as long as the
            // topic retains any inconsistent line, which would otherwise prevent the comparison.
            if dir_args.node_dir.data_dir.is_some() {
                let mut own = Vec::new();
                let end = dir_args.read(|entry| {
                    own.push((entry.number - 1, hash_fingerprint(&entry.previous)))
                })?;
                own.push((end.number, hash_fingerprint(&end.hash)));
                let (node, lines) = copies.compare(&own)?;
                same = format!("{lines} lines of this directory match the copies of {node}\n");
            }
            stdout::write((copies.report()? + same.as_str()).as_bytes())
        }
        AuditCommand::Verify { cluster: false, dir_args, .. } => {
            // A running node writes each line to its log before it copies the line to `_audit`. Read the number of the
            // last copied line first, so that a line copied in the meantime does not appear to be missing from the log.
            let copied = audit::last_copied_line(&dir_args.directory()?);
            let mut first = None;
            let mut count = 0u64;
            let AuditHashChain { number: last, .. } = dir_args.read(|entry| {
                first.get_or_insert(entry.number);
                count += 1;
            })?;
            if last < copied {
                let error =
                    format!("the log ends with line {last}, but line {copied} was already copied");
                return Err(Failure::new(FailureClass::Io, error).cause(TRUNCATION_CAUSE).advice(
                    "compare with the copies: duramen audit verify --cluster --data-dir DIR",
                ));
            }
            let Some(first) = first else {
                return stdout::write(b"no lines: nothing was recorded yet\n");
            };
            stdout::write(
                format!("{count} lines, numbers {first} to {last}: the hash chain is intact\n")
                    .as_bytes(),
            )
        }
    }
}

/// Prints the last lines of the audit log. If `cluster` is given, the lines of all nodes are read from the topic
/// `_audit`. Otherwise one node's lines are read from its data directory.
fn tail(
    lines: usize,
    json: bool,
    dir_args: &AuditDirArgs,
    cluster: Option<&ClusterAddress>,
) -> Result<(), Failure> {
    let mut last = VecDeque::new();
    let mut keep = |node: Option<copies::AuditEntrySourceNode>, entry: AuditEntry| {
        last.push_back((node, entry));
        if last.len() > lines {
            last.pop_front();
        }
    };
    let mut copies = AuditHashChainsByNode::default();
    let read = if let Some(address) = cluster {
        block_on(copies.read(address, |node, entry| keep(Some(node), entry)))
    } else {
        dir_args.read(|entry| keep(None, entry)).map(drop)
    };
    if last.is_empty() && lines > 0 && cluster.is_none() && read.is_ok() {
        eprintln!(
            "note: no lines in {}; --data-dir DIR reads another node's, --cluster those of all nodes",
            dir_args.directory()?.display()
        );
    }
    let shown = last.iter().map(|(node, entry)| match (json, node) {
        (true, None) => json_line(entry),
        (true, Some(node)) => json_line(&AuditEntryWithNode {
            node: &node.label,
            node_name: copies.name(node),
            entry,
        }),
        (false, None) => line(entry),
        (false, Some(node)) => format!("{} {}", copies.display_name(node), line(entry)),
    });
    stdout::write(shown.collect::<String>().as_bytes())?;
    read
}

/// An audit log entry, together with the node that wrote it.
#[derive(Serialize)]
struct AuditEntryWithNode<'a> {
    node: &'a str,
    node_name: Option<&'a str>,
    #[serde(flatten)]
    entry: &'a AuditEntry,
}

fn line(entry: &AuditEntry) -> String {
    let AuditEntry { number, at_ms, kind, subject, peer, call, what, outcome, times, .. } = entry;
    let at = Timestamp(*at_ms).rfc3339();
    let name = subject.as_deref().unwrap_or("nobody");
    let repeat_suffix = if *times > 1 { format!(" ({times} times)") } else { String::new() };
    let text =
        format!("{number} {at} {kind}{repeat_suffix} {name} from {peer} {call}: {what}: {outcome}");
    format!("{}\n", escape::one_line(&text))
}
