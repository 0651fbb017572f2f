//! Starts and stops the process of a plugin, and logs its output, for one incarnation of its actor.
//!
//! The process prints the address on which it listens. It has a process group of its own, so that Ctrl-C reaches only
//! the node, which still needs the plugin while it drains. Its standard input is a pipe that closes when the node dies.

use super::Plugin;
use crate::task::{self as task_actor, DrainSignal};
use duramen_supervision::ChildSpec;
use futures_util::{Stream, StreamExt, stream};
use rustix::process::{Pid, Signal, kill_process_group};
use slog::{Logger, info};
use std::net::SocketAddr;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// How long a plugin's process has to exit after SIGTERM, before it is sent SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// The maximum length of a logged line of plugin output, in bytes. Longer lines are split.
const LINE_BYTES_MAX: u64 = 4096;

/// The configuration for running a plugin's process.
#[derive(Debug, Clone)]
pub struct PluginProgram {
    /// The plugin that the process serves.
    pub plugin: Arc<Plugin>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The time within which a newly started process must print the address on which it listens.
    pub start_timeout: Duration,
    /// The logger for the output of the process.
    pub logger: Logger,
}

/// A process and its children, which are killed when this is dropped.
struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    fn of(child: &Child) -> Self {
        Self(child.id().and_then(|id| Pid::from_raw(id.cast_signed())))
    }

    fn signal(&self, signal: Signal) {
        if let Some(group) = self.0 {
            // The error is ignored, because sending the signal fails if all processes in the group have already exited.
            let _ = kill_process_group(group, signal);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

impl PluginProgram {
    /// Returns the restart policy of a plugin's actor, which is to always restart.
    pub fn spec(name: &str) -> ChildSpec {
        task_actor::spec("", 2 * STOP_GRACE).named(name.to_owned())
    }

    /// Runs the process until the actor is stopped.
    ///
    /// # Errors
    /// Fails if the process does not start, or exits by itself.
    pub async fn run(self, mut draining: DrainSignal) -> Result<(), String> {
        let mut child = self.spawn()?;
        let group = ProcessGroup::of(&child);
        let pid = child.id();
        let input = child.stdin.take();
        let mut output =
            pin!(stream::select(lines(child.stdout.take()), lines(child.stderr.take())));
        let mut late = pin!(sleep(self.start_timeout));
        let mut attachment = None;
        let mut last_line = None;
        let mut log = |line: String| {
            info!(self.logger, "output"; "line" => &line);
            last_line = Some(line);
        };
        let result = loop {
            tokio::select! {
                Some(line) = output.next() => {
                    if attachment.is_none() && line.parse::<SocketAddr>().is_ok() {
                        info!(self.logger, "the plugin listens"; "address" => &line, "pid" => pid);
                        attachment = Some(self.plugin.attach(line, pid)?);
                    } else if !line.is_empty() {
                        log(line);
                    }
                }
                status = child.wait() => break Err(match status {
                    Ok(status) => format!("the program exited ({status})"),
                    Err(error) => format!("the program cannot be watched: {error}"),
                }),
                () = &mut late, if attachment.is_none() => break Err(format!(
                    "the program printed no address within {:?} (plugins.start_timeout): it must print and \
                     flush a line such as 127.0.0.1:50051",
                    self.start_timeout
                )),
                _ = draining.wait_for(|wanted| *wanted) => break Ok(()),
            }
        };
        let has_started = attachment.is_some();
        drop((attachment, input));
        group.signal(if result.is_ok() { Signal::TERM } else { Signal::KILL });
        let rest = async {
            while let Some(line) = output.next().await {
                log(line);
            }
            child.wait().await
        };
        let _ = timeout(STOP_GRACE, rest).await;
        // The last line of output is included only if the plugin never started. Failure reasons are kept in crash
        // reports, and the output of a running plugin may contain records.
        result.map_err(|reason| match last_line {
            Some(line) if !has_started => format!("{reason}; its last line: {line}"),
            _ => reason,
        })
    }

    fn spawn(&self) -> Result<Child, String> {
        let (program, arguments) = self.command.split_first().ok_or("the command is empty")?;
        // The node's `DURAMEN_` environment variables are not passed on, because they can hold secrets.
        let variables = std::env::vars_os()
            .filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"DURAMEN_"));
        let mut command = Command::new(program);
        command.args(arguments).env_clear().envs(variables).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
            .spawn()
            .map_err(|error| format!("cannot start {program} (plugins.programs): {error}"))
    }
}

fn lines(pipe: Option<impl AsyncRead + Unpin>) -> impl Stream<Item = String> {
    stream::unfold(pipe.map(BufReader::new), |reader| async {
        let mut reader = reader?;
        let mut line = Vec::new();
        let read = (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await.ok()?;
        (read > 0).then(|| (String::from_utf8_lossy(&line).trim_end().to_owned(), Some(reader)))
    })
}
