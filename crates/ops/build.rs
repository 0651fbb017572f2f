//! Provides the values of `src/build_info.rs`.

use std::env::{VarError, var};
use std::process::Command;

fn main() -> Result<(), VarError> {
    println!("cargo:rerun-if-env-changed=DURAMEN_COMMIT");
    // The scripts in `deploy/release` pass the commit in this variable. Reading it from git instead would recompile
    // the binary after every commit.
    let commit = var("DURAMEN_COMMIT").ok();
    // Cargo also sets the following variables for programs that it runs. Their names must not start with `DURAMEN_`,
    // or a node started by Cargo would read them as settings.
    println!("cargo:rustc-env=BUILT_FROM_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    println!("cargo:rustc-env=BUILT_FOR_TARGET={}", var("TARGET")?);
    println!("cargo:rustc-env=BUILT_BY_RUSTC={}", rustc_version().as_deref().unwrap_or("unknown"));
    Ok(())
}

fn rustc_version() -> Option<String> {
    let output = Command::new(var("RUSTC").ok()?).arg("--version").output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
