//! `duramen version`: prints this binary's version, build details and disk format.

use crate::Failure;
use crate::support::stdout;
use clap::Args;
use duramen_ops::build_info::{COMMIT, RUSTC, TARGET, VERSION};
use duramen_ops::data_dir::FORMAT_VERSION;
use serde::Serialize;

/// Arguments of `duramen version`.
#[derive(Debug, Args)]
pub struct VersionArgs {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct BuildVersionReport {
    version: &'static str,
    commit: &'static str,
    target: &'static str,
    rustc: &'static str,
    disk_format: u32,
}

/// Prints the version.
pub fn run(args: &VersionArgs) -> Result<(), Failure> {
    let version = BuildVersionReport {
        version: VERSION,
        commit: COMMIT,
        target: TARGET,
        rustc: RUSTC,
        disk_format: FORMAT_VERSION,
    };
    let text = if args.json {
        serde_json::to_string(&version).expect("plain values")
    } else {
        format!(
            "duramen {} (commit {}, {}, {}, disk format {})",
            version.version, version.commit, version.target, version.rustc, version.disk_format
        )
    };
    stdout::write(format!("{text}\n").as_bytes())
}
