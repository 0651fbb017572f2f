//! Kills a node between two of its files, or fails a write, with `strace`.

use super::binary::{EXE, serve};
use super::skip::skip;
use std::path::Path;
use std::process::{Command, Stdio};

const NAMING: &str = "?rename,?renameat,renameat2,?mkdir,mkdirat";

/// Whether [`killed_at`] works on this machine.
pub fn can_kill(test: &str) -> bool {
    let tried = Command::new("strace").args(["-o", "/dev/null", "true"]).output();
    let works = tried.is_ok_and(|output| output.status.success());
    if !works {
        skip(test, "there is no strace here, or it cannot be used");
    }
    works
}

/// A node that is killed when it is about to create the directory `name`, or to give this file its final name.
pub fn killed_at(data_dir: &Path, flags: &[&str], name: &str) -> Command {
    with_fault(data_dir, flags, name, NAMING, "signal=KILL")
}

/// A node that finds its disk full whenever it writes to the file `name`.
pub fn full_at(data_dir: &Path, name: &str) -> Command {
    with_fault(data_dir, &[], name, "write", "error=ENOSPC")
}

fn with_fault(data_dir: &Path, flags: &[&str], name: &str, calls: &str, fault: &str) -> Command {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-P"]).arg(data_dir.join(name));
    strace.arg(format!("--trace={calls}")).arg(format!("--inject={calls}:{fault}"));
    strace.arg(EXE).args(serve(data_dir, flags).get_args());
    strace.stdin(Stdio::null()).stderr(Stdio::null());
    strace
}
