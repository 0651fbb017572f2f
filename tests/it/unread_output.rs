// Long-running commands exit although nobody reads their standard output or standard error.

use crate::harness::process::{EXE, Process};
use duramen::testing::until;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

/// An output to which every write blocks.
struct FullOutput {
    writer: UnixStream,
    _reader: UnixStream,
}

impl FullOutput {
    fn new() -> Self {
        let (mut writer, _reader) = UnixStream::pair().unwrap();
        writer.set_nonblocking(true).unwrap();
        while writer.write(&[b'\n'; 4096]).is_ok() {}
        while writer.write(b"\n").is_ok() {}
        writer.set_nonblocking(false).unwrap();
        Self { writer, _reader }
    }

    fn stdio(&self) -> Stdio {
        OwnedFd::from(self.writer.try_clone().unwrap()).into()
    }

    /// The program, with both outputs leading here.
    fn command(&self, arguments: &[&str], tmp: &Path) -> Command {
        let mut command = Command::new(EXE);
        command.args(arguments).env("TMPDIR", tmp).stdin(Stdio::piped());
        command.stdout(self.stdio()).stderr(self.stdio());
        command
    }
}

fn entries(directory: &Path) -> usize {
    std::fs::read_dir(directory).unwrap().count()
}

#[test]
fn a_node_exits_and_removes_its_directory_when_its_input_closes() {
    let tmp = tempfile::tempdir().unwrap();
    let output = FullOutput::new();
    let mut command = output.command(&["serve", "--temporary"], tmp.path());
    let mut node = Process::spawn(command.stdout(Stdio::piped()));
    BufReader::new(node.stdout()).read_line(&mut String::new()).unwrap();
    drop(node.stdin());
    assert!(node.wait().success());
    assert_eq!(entries(tmp.path()), 0);
}

#[test]
fn a_node_that_cannot_print_its_addresses_serves_and_stops() {
    let tmp = tempfile::tempdir().unwrap();
    let data = tmp.path().join("data");
    let output = FullOutput::new();
    let arguments = ["serve", "--temporary", "--data-dir", data.to_str().unwrap()];
    let (node, ports) = Process::spawn_node(&mut output.command(&arguments, tmp.path()), &data);
    let produce = ["produce", "log", "--addr", &ports.rpc];
    until("it serves", || crate::harness::binary::run(&produce, b"one\n").status.success());
    assert!(node.stop("TERM").success());
}

#[test]
fn a_failed_start_exits_with_its_code() {
    let tmp = tempfile::tempdir().unwrap();
    let output = FullOutput::new();
    let missing = tmp.path().join("missing");
    let arguments = ["serve", "--temporary", "--tls-dir", missing.to_str().unwrap()];
    let mut node = Process::spawn(&mut output.command(&arguments, tmp.path()));
    assert_eq!(node.wait().code(), Some(78));
}

#[test]
fn a_repeating_backup_stops_at_a_signal() {
    let tmp = tempfile::tempdir().unwrap();
    let node = crate::harness::binary::Binary::start(&tmp.path().join("data"));
    let backups = tmp.path().join("backups");
    let output = FullOutput::new();
    let arguments = ["backup", "create", backups.to_str().unwrap(), "--every", "1m"];
    let mut command = output.command(&arguments, tmp.path());
    let backup = Process::spawn(command.args(["--addr", &node.rpc]).stderr(Stdio::null()));
    // It prints its first line once the backup is complete.
    let verify = ["backup", "verify", backups.to_str().unwrap()];
    until("there is a backup", || crate::harness::binary::run(&verify, b"").status.success());
    let status = backup.stop("TERM");
    assert!(matches!(status.code(), Some(0 | 143)), "{status}");
}
