//! The `duramen` binary: see `duramen --help`.

use std::process::ExitCode;

fn main() -> ExitCode {
    // `deploy/release` compiles only this file for static linking, so the library cannot tell.
    if cfg!(target_feature = "crt-static") {
        duramen::cli::run_static()
    } else {
        duramen::cli::run()
    }
}
