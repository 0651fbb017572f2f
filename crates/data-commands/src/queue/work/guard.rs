//! Kills the running commands when a worker dies, even by `kill -9`.
//!
//! The guard is a second process of this program. The worker writes the id of each command's process group to the
//! guard's standard input when the command starts, and the negated id when it has exited. The kernel closes that pipe
//! when the worker exits, and the guard then kills the remaining groups.

use super::children::{Child, ChildReaper};
use duramen_commands::{Failure, block_on};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use std::collections::BTreeSet;
use std::io::{self, PipeWriter, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The interval at which a terminating process group is polled, since no event signals that it is empty.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The worker's connection to its guard, a second process that kills the running commands if the worker dies.
pub struct OrphanKillerProcess {
    pipe: Arc<PipeWriter>,
    children: ChildReaper,
}

/// The process group of a command. Its processes are killed when this value is dropped or the worker dies.
pub struct ProcessGroup {
    id: Pid,
    pipe: Arc<PipeWriter>,
}

impl OrphanKillerProcess {
    /// Starts the guard process.
    pub fn start() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["queue", "work", "--guard"]);
        // The guard needs no credentials. It runs in its own process group, so that it survives a signal to the
        // worker's group.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"DURAMEN_") {
                command.env_remove(name);
            }
        }
        command.stdin(reader).stdout(Stdio::null()).process_group(0);
        let children = ChildReaper::watch()?;
        children.spawn(&mut command)?;
        Ok(Self { pipe: Arc::new(writer), children })
    }

    /// Starts a command in a process group of its own, so that Ctrl-C reaches only the worker.
    pub fn spawn(&self, command: &mut Command) -> io::Result<(Child, ProcessGroup)> {
        // A command must not start unless the guard process is alive. Test the pipe by sending 0, which the guard
        // ignores because it is not a process group id.
        send(&self.pipe, 0)
            .map_err(|_| io::Error::other("the worker's guard process has exited"))?;
        let child = self.children.spawn(command.process_group(0))?;
        let id = child.id;
        let _ = send(&self.pipe, id.as_raw_pid());
        Ok((child, ProcessGroup { id, pipe: Arc::clone(&self.pipe) }))
    }
}

impl ProcessGroup {
    /// Sends a signal to all processes in the group, if any are left.
    pub fn signal(&self, signal: Signal) {
        let _ = kill_process_group(self.id, signal);
    }

    /// Resolves when all processes in the group have exited.
    pub async fn wait_until_empty(&self) {
        while test_kill_process_group(self.id).is_ok() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = send(&self.pipe, -self.id.as_raw_pid());
    }
}

fn send(mut pipe: &PipeWriter, number: i32) -> io::Result<()> {
    pipe.write_all(&number.to_ne_bytes())
}

/// Runs as the guard process: blocks until the worker has exited, and then kills the commands that are still running.
pub fn run() -> Result<(), Failure> {
    block_on(async {
        // Catch and ignore termination signals, so that `killall duramen` does not stop the guard process while its
        // worker is finishing commands.
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let _caught = kinds.map(signal);
        let mut groups = BTreeSet::new();
        let mut bytes = [0; 4];
        while io::stdin().read_exact(&mut bytes).is_ok() {
            match i32::from_ne_bytes(bytes) {
                // Never track process group 1, because killing it means `kill(-1)`, which signals all processes.
                started @ 2.. => groups.insert(started),
                ended => groups.remove(&ended.saturating_neg()),
            };
        }
        for group in groups.into_iter().filter_map(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        Ok(())
    })
}
