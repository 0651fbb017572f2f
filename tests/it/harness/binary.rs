//! A node of the real binary, and the commands and HTTP requests that tests send to it.

use super::PATIENCE;
use super::free_addr;
use super::process::{Ports, Process, run_command};
use super::settle::{settles_alone, until_settled};
use duramen_hooks::injected::CLOCK_OFFSET_VARIABLE;
use duramen_model::{Clock, SystemClock, Timestamp};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

pub use super::process::{EXE, signal_to};

/// A node in a process of its own. Killed when dropped.
pub struct Binary {
    process: Process,
    /// The node's, also if the process is a tracer that runs it.
    pid: u32,
    data_dir: PathBuf,
    pub rpc: String,
    pub http: String,
    pub kafka: String,
}

impl Binary {
    /// Starts a node on free ports and waits until it is ready, and settled if it [`settles_alone`].
    pub fn start(data_dir: &Path) -> Self {
        Self::start_with(data_dir, &[])
    }

    pub fn start_with(data_dir: &Path, flags: &[&str]) -> Self {
        Self::start_logging_to(data_dir, flags, Stdio::null())
    }

    /// The same, with a target for its log.
    pub fn start_logging_to(data_dir: &Path, flags: &[&str], log: impl Into<Stdio>) -> Self {
        Self::start_as(data_dir, serve(data_dir, flags).stderr(log))
    }

    /// The same with an additional environment variable.
    pub fn start_in(data_dir: &Path, flags: &[&str], variable: (&str, &str)) -> Self {
        let (name, value) = variable;
        Self::start_as(data_dir, serve(data_dir, flags).stderr(Stdio::null()).env(name, value))
    }

    /// The same with a limit for open files.
    pub fn start_with_files(data_dir: &Path, files_max: u32) -> Self {
        let serve = serve(data_dir, &[]);
        let limit = format!("ulimit -n {files_max}; exec \"$0\" \"$@\"");
        let mut command = Command::new("sh");
        command.args(["-c", &limit, EXE]).args(serve.get_args());
        Self::start_as(data_dir, command.stdin(Stdio::null()).stderr(Stdio::null()))
    }

    /// The same with a command of the test's own, usually from [`serve`].
    pub fn start_as(data_dir: &Path, command: &mut Command) -> Self {
        let node = Self::start_unsettled_as(data_dir, command);
        if settles_alone(command) {
            until_settled(&[&node.rpc]);
        }
        node
    }

    /// Waits only until the node is ready: for a test of its first moments, or of a node that cannot settle.
    pub fn start_unsettled(data_dir: &Path) -> Self {
        Self::start_unsettled_as(data_dir, serve(data_dir, &[]).stderr(Stdio::null()))
    }

    pub fn start_unsettled_as(data_dir: &Path, command: &mut Command) -> Self {
        let (process, Ports { pid, rpc, http, kafka }) = Process::spawn_node(command, data_dir);
        Self { process, pid, data_dir: data_dir.to_path_buf(), rpc, http, kafka }
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// `kill -9`.
    pub fn kill(self) {
        self.process.kill();
    }

    /// Sends a signal by name and waits for the end.
    pub fn stop(mut self, signal: &str) -> std::process::ExitStatus {
        signal_to(self.pid, signal);
        let status = self.process.wait();
        assert!(!self.data_dir.join("ports.json").exists(), "ports.json is removed at a stop");
        status
    }

    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// Waits for a line with this message in the node's log, and returns the line.
    pub fn until_logged(&mut self, log: &Path, message: &str) -> serde_json::Value {
        self.process.until_logged(log, message)
    }

    /// `duramen describe log --json`, the first partition.
    pub fn describe(&self) -> serde_json::Value {
        let output = run(&["describe", "log", "--json", "--rpc-addr", &self.rpc], b"");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let all: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        all["partitions"][0].clone()
    }

    pub fn high_watermark(&self) -> u64 {
        self.describe()["high_watermark"].as_u64().unwrap()
    }

    /// Sends an HTTP/1.1 request; returns status and body.
    pub fn http(&self, method: &str, target: &str, body: &str) -> (u16, String) {
        http(&self.http, method, target, body)
    }
}

/// The file in which [`set_clock`] leaves the offset for [`command_for`].
const CLOCK_OFFSET_FILE: &str = "clock-offset-ms";

/// Sets the wall clock of all nodes whose data directories are in `parent`. The clock keeps running, also between
/// their restarts.
pub fn set_clock(parent: &Path, now: Timestamp) {
    let offset_ms = now.0 - SystemClock::new().wall().0;
    std::fs::write(parent.join(CLOCK_OFFSET_FILE), offset_ms.to_string()).unwrap();
}

/// Returns a subcommand that works on a data directory, at the time of [`set_clock`].
pub fn command_for(subcommand: &str, data_dir: &Path) -> Command {
    let mut command = Command::new(EXE);
    command.args([subcommand, "--data-dir"]).arg(data_dir);
    if let Ok(offset_ms) = std::fs::read_to_string(data_dir.with_file_name(CLOCK_OFFSET_FILE)) {
        command.env(CLOCK_OFFSET_VARIABLE, offset_ms);
    }
    command
}

pub fn serve(data_dir: &Path, flags: &[&str]) -> Command {
    let mut command = command_for("serve", data_dir);
    command
        .args(["--rpc-addr", &free_addr(), "--http-addr", &free_addr()])
        .args(["--gossip-addr", "127.0.0.1:0", "--kafka-addr", &free_addr()])
        .args(flags)
        .env("DURAMEN_NODE_SHARDS", super::shards())
        .stdin(Stdio::null());
    command
}

/// Runs a subcommand to its end with bytes on standard input.
pub fn run(arguments: &[&str], input: &[u8]) -> Output {
    run_command(Command::new(EXE).args(arguments), input)
}

pub fn http(addr: &str, method: &str, target: &str, body: &str) -> (u16, String) {
    http_with(addr, method, target, "", body)
}

/// The same with further headers, each with its end of line.
pub fn http_with(
    addr: &str,
    method: &str,
    target: &str,
    headers: &str,
    body: &str,
) -> (u16, String) {
    use std::io::Read;
    let mut stream = std::net::TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!(
        "{method} {target} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n\
         content-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n{headers}\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("a whole answer");
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    (status, body.to_owned())
}
