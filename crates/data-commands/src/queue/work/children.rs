//! Reaps all children of this process, not only those that it started.
//!
//! As PID 1 in a container, this process inherits every orphaned process, and must reap it to avoid zombies. Because
//! this module collects all exit statuses, no other code in the process may wait for a child.

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use std::collections::HashMap;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use tokio::process::{ChildStderr, ChildStdin};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Spawns child processes, reaps them, and delivers each exit status to the corresponding `Child`.
#[derive(Clone, Default)]
pub struct ChildReaper(Arc<Mutex<HashMap<Pid, ExitStatusSender>>>);

type ExitStatusSender = watch::Sender<Option<ExitStatus>>;

/// A handle to a spawned child process.
pub struct Child {
    pub id: Pid,
    pub stdin: Option<ChildStdin>,
    pub stderr: Option<ChildStderr>,
    status: watch::Receiver<Option<ExitStatus>>,
}

impl ChildReaper {
    /// Creates the reaper, and spawns the task that collects the exit statuses of child processes.
    #[allow(clippy::disallowed_methods, reason = "the task exits with the command")]
    pub fn watch() -> io::Result<Self> {
        let children = Self::default();
        let mut ends = signal(SignalKind::child())?;
        let watched = children.clone();
        tokio::spawn(async move {
            watched.reap_exited();
            while ends.recv().await.is_some() {
                watched.reap_exited();
            }
        });
        Ok(children)
    }

    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        // Take the lock before spawning, so that the child cannot be reaped before it is registered.
        let mut running = self.0.lock();
        let mut child = command.spawn()?;
        let id = Pid::from_child(&child);
        let (sender, status) = watch::channel(None);
        running.insert(id, sender);
        let mut started = Child { id, stdin: None, stderr: None, status };
        let mut connect = || {
            started.stdin = child.stdin.take().map(ChildStdin::from_std).transpose()?;
            started.stderr = child.stderr.take().map(ChildStderr::from_std).transpose()?;
            io::Result::Ok(())
        };
        connect().inspect_err(|_| started.kill())?;
        Ok(started)
    }

    fn reap_exited(&self) {
        let mut running = self.0.lock();
        while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG) {
            if let Some(waiting) = running.remove(&id) {
                waiting.send_replace(Some(ExitStatus::from_raw(status.as_raw())));
            }
        }
    }
}

impl Child {
    /// Waits for the exit status. Returns `None` if children are no longer being reaped.
    pub async fn wait(&mut self) -> Option<ExitStatus> {
        *self.status.wait_for(Option::is_some).await.ok()?
    }

    /// Sends SIGKILL to the process. Does nothing if the process has been reaped, because its PID may have been reused.
    pub fn kill(&self) {
        if self.status.borrow().is_none() {
            let _ = kill_process(self.id, Signal::KILL);
        }
    }
}
