//! Runs the user's command for one queue message: sets its environment and input, enforces the time limit, and reports
//! the outcome.

use super::children::Child;
use super::guard::{OrphanKillerProcess, ProcessGroup};
use bytes::Bytes;
use duramen_client::Job;
use rustix::process::Signal;
use std::ffi::{OsStr, OsString};
use std::future::pending;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tempfile::{NamedTempFile, TempPath};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::unix::pipe;
use tokio::process::{ChildStderr, ChildStdin};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The time between SIGTERM and SIGKILL when a command exceeds its time limit.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// The number of bytes to keep from the end of a command's standard error. Together with the exit status, they fit into
/// the 1,024 bytes of error text that a node stores for a message.
const TAIL_BYTES_MAX: usize = 900;
/// The maximum size of an environment variable. Linux refuses to start a program with one above 128 KiB.
const VARIABLE_BYTES_MAX: usize = 64 << 10;
/// The number of bytes of standard error read at once.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The maximum time to wait for more standard error output after the command has exited. The timeout is needed because
/// a process that left the command's process group may keep the pipe open.
const STDERR_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// The maximum number of reads of standard error after the command has exited, enough to drain the largest pipe buffer.
const STDERR_DRAIN_READS_MAX: usize = 17;
/// The timeout for checking whether standard output is closed. A pipe that is neither writable nor closed after this
/// time is full, and so still has a reader.
const OUTPUT_CHECK_MAX: Duration = Duration::from_millis(100);

/// The program that is run for each message.
pub struct JobProgram {
    pub name: OsString,
    pub arguments: Vec<OsString>,
    pub time_limit: Option<Duration>,
    pub guard: OrphanKillerProcess,
}

/// The running child process that handles one queue message.
pub struct RunningJobProcess {
    child: Child,
    group: ProcessGroup,
    payload: Bytes,
    time_limit: Option<Duration>,
    metadata_file: Option<TempPath>,
}

impl JobProgram {
    /// Starts the command for a message. The message's content must never make this fail, or one message could stop all
    /// workers.
    pub fn start(&self, job: &Job) -> io::Result<RunningJobProcess> {
        let mut command = Command::new(&self.name);
        command.args(&self.arguments).stdin(Stdio::piped()).stderr(Stdio::piped());
        command.env("DURAMEN_MESSAGE_ID", &job.id);
        command.env("DURAMEN_MESSAGE_ATTEMPT", job.attempt.to_string());
        let metadata_file = match as_variable(&job.metadata) {
            Some(_) => None,
            None => Some(write_metadata_file(&job.metadata)?),
        };
        for (name, value) in [
            ("DURAMEN_MESSAGE_METADATA", as_variable(&job.metadata)),
            ("DURAMEN_MESSAGE_METADATA_FILE", metadata_file.as_ref().map(|path| path.as_os_str())),
            ("TRACEPARENT", as_variable(job.traceparent.as_bytes()).filter(|it| !it.is_empty())),
        ] {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let (child, group) = self.guard.spawn(&mut command)?;
        let payload = job.payload.clone();
        let time_limit = self.time_limit;
        Ok(RunningJobProcess { child, group, payload, time_limit, metadata_file })
    }
}

fn as_variable(bytes: &[u8]) -> Option<&OsStr> {
    (bytes.len() <= VARIABLE_BYTES_MAX && !bytes.contains(&0)).then(|| OsStr::from_bytes(bytes))
}

fn write_metadata_file(metadata: &[u8]) -> io::Result<TempPath> {
    let save = || {
        let mut file = NamedTempFile::with_prefix("duramen-metadata-")?;
        file.write_all(metadata).map(|()| file.into_temp_path())
    };
    save().map_err(|error| io::Error::other(format!("cannot save the metadata in TMPDIR: {error}")))
}

/// The failure of the command that was run for a queue message.
pub struct JobProcessFailure {
    /// A description of how the command exited.
    pub status: String,
    /// Whether the command exited by itself, rather than being stopped by the worker.
    pub exited_by_itself: bool,
    /// The last bytes of the command's standard error.
    stderr_tail: Vec<u8>,
}

impl JobProcessFailure {
    /// Returns the error text that is stored with the message.
    pub fn text(&self) -> String {
        let tail = String::from_utf8_lossy(&self.stderr_tail);
        // Keeping only the last bytes may have split a character at the start, so drop its remains.
        match tail.trim_start_matches(char::REPLACEMENT_CHARACTER).trim() {
            "" => self.status.clone(),
            tail => format!("{}: {tail}", self.status),
        }
    }
}

/// The reason why the worker stopped a command.
struct JobStopReason(String);

impl RunningJobProcess {
    /// Waits for the command to exit, and kills any processes that it left running. If `kill` resolves first, the
    /// command is killed.
    pub async fn finish(self, kill: impl Future<Output = ()>) -> Result<(), JobProcessFailure> {
        let Self { mut child, group, payload, time_limit, metadata_file: _kept } = self;
        let stdin = child.stdin.take();
        let stderr = child.stderr.take();
        let has_ended = watch::Sender::new(false);
        let wait = async {
            let outcome = tokio::select! {
                biased;
                outcome = wait_within(&mut child, &group, time_limit) => outcome,
                () = kill => Err(JobStopReason("killed, because the worker was stopped".into())),
                never = feed(stdin, &payload) => match never {},
            };
            drop(group);
            // The command may have moved to another process group, so kill it directly too.
            child.kill();
            child.wait().await;
            has_ended.send_replace(true);
            outcome
        };
        let (outcome, tail) = tokio::join!(wait, forward_stderr(stderr, has_ended.subscribe()));
        match outcome {
            Ok(exit) => check_exit_status(exit).map_err(|status| JobProcessFailure {
                status,
                exited_by_itself: true,
                stderr_tail: tail,
            }),
            Err(JobStopReason(status)) => {
                Err(JobProcessFailure { status, exited_by_itself: false, stderr_tail: tail })
            }
        }
    }
}

async fn feed(stdin: Option<ChildStdin>, payload: &[u8]) -> std::convert::Infallible {
    if let Some(mut stdin) = stdin {
        // A write error can be ignored, because a command need not read its input.
        let _ = stdin.write_all(payload).await;
    }
    pending().await
}

async fn wait_within(
    child: &mut Child,
    group: &ProcessGroup,
    limit: Option<Duration>,
) -> Result<Option<ExitStatus>, JobStopReason> {
    let Some(limit) = limit else { return Ok(child.wait().await) };
    if let Ok(status) = timeout(limit, child.wait()).await {
        return Ok(status);
    }
    group.signal(Signal::TERM);
    // Wait for the whole process group, because a shell exits immediately while the programs that it started are still
    // cleaning up.
    let ended = async { tokio::join!(child.wait(), group.wait_until_empty()) };
    // Ignore the exit code, because many programs exit with 0 on SIGTERM.
    let _ = timeout(STOP_GRACE, ended).await;
    Err(JobStopReason(format!("timed out after {limit:?}")))
}

fn check_exit_status(status: Option<ExitStatus>) -> Result<(), String> {
    let status = status.ok_or("its exit status is not known")?;
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(format!("exit code {code}")),
        (None, signal) => Err(format!("killed by signal {}", signal.unwrap_or_default())),
    }
}

/// Copies the command's standard error to the worker's, and returns its last bytes.
async fn forward_stderr(
    stderr: Option<ChildStderr>,
    mut has_ended: watch::Receiver<bool>,
) -> Vec<u8> {
    let mut tail = Vec::new();
    let mut late_pieces = 0;
    let Some(mut stderr) = stderr else { return tail };
    while late_pieces < STDERR_DRAIN_READS_MAX {
        let mut piece = Vec::with_capacity(READ_BUFFER_BYTES);
        let paused = async {
            let _ = has_ended.wait_for(|has_ended| *has_ended).await;
            sleep(STDERR_DRAIN_TIMEOUT).await;
        };
        let read = tokio::select! {
            biased;
            read = stderr.read_buf(&mut piece) => read.unwrap_or(0),
            () = paused => 0,
        };
        if read == 0 {
            break;
        }
        late_pieces += usize::from(*has_ended.borrow());
        tail.extend_from_slice(&piece);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES_MAX));
        write_stderr(piece).await;
    }
    tail
}

/// Returns whether the reader of the worker's standard output has closed it. The job commands write there too.
pub async fn is_output_closed() -> bool {
    let output = io::stdout().as_fd().try_clone_to_owned();
    // Registering the descriptor with the runtime fails for a regular file, which has no reader that could go away.
    let watched = output.and_then(pipe::Sender::from_owned_fd_unchecked);
    let Ok(output) = watched else { return false };
    let state = timeout(OUTPUT_CHECK_MAX, output.ready(Interest::WRITABLE)).await;
    matches!(state, Ok(Ok(state)) if state.is_write_closed())
}

/// Writes to standard error on a blocking thread. If the write blocks on a slow reader, the worker can still extend
/// leases and handle signals.
pub async fn write_stderr(bytes: Vec<u8>) {
    let _ = tokio::task::spawn_blocking(move || io::stderr().write_all(&bytes)).await;
}
