//! Kills a node between two of its files, with `strace`.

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
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-P"]).arg(data_dir.join(name));
    strace.arg(format!("--trace={NAMING}")).arg(format!("--inject={NAMING}:signal=KILL"));
    strace.arg(EXE).args(serve(data_dir, flags).get_args());
    strace.stdin(Stdio::null()).stderr(Stdio::null());
    strace
}
