//! The `duramen` binary: see `duramen --help`.

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    if cfg!(target_feature = "crt-static") { cli::run_static() } else { cli::run() }
}
