//! Signal handling for nodes and commands.
//!
//! TERM and INT drain the node, and a second such signal makes it exit immediately. HUP reloads the configuration, and
//! QUIT logs the tree of actors. USR1, which conventionally reopens log files, has no effect because the node logs to
//! standard error. It is still caught, so that a log rotator does not kill the node.

use std::fmt;
use std::io;
use std::sync::Once;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The maximum time for a command to exit after a signal that it handles with [`wait_for_stop_signal`].
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A signal that stops the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGINT, as sent by Ctrl-C.
    Interrupt,
    /// SIGTERM.
    Terminate,
}

impl StopSignal {
    /// Returns the exit code that shells expect of a process that this signal terminated.
    pub const fn exit_code(self) -> u8 {
        match self {
            Self::Interrupt => 130,
            Self::Terminate => 143,
        }
    }
}

impl fmt::Display for StopSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
        })
    }
}

/// Resolves when this process receives a stop signal. Commands use this; a node uses [`UnixSignalListener`].
///
/// The process exits at most ten seconds after the signal, even if the caller's thread is blocked in a write that
/// nobody reads.
pub async fn wait_for_stop_signal() -> StopSignal {
    static WATCHDOG: Once = Once::new();
    WATCHDOG.call_once(|| {
        // If the watchdog thread cannot be spawned, the command still handles signals itself.
        let _ = std::thread::Builder::new().name("duramen-signals".into()).spawn(exit_after_signal);
    });
    next_stop_signal().await
}

fn exit_after_signal() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let signal = runtime.block_on(next_stop_signal());
    std::thread::sleep(EXIT_TIMEOUT);
    std::process::exit(signal.exit_code().into())
}

async fn next_stop_signal() -> StopSignal {
    let caught = async |kind| match signal(kind) {
        Ok(mut signal) => drop(signal.recv().await),
        // Without a handler, the signal keeps its default action and terminates the process.
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = caught(SignalKind::interrupt()) => StopSignal::Interrupt,
        () = caught(SignalKind::terminate()) => StopSignal::Terminate,
    }
}

/// The action that a signal requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalAction {
    /// Finish requests in progress, flush, and exit.
    Drain(StopSignal),
    /// Exit immediately, because this is the second stop signal.
    LeaveNow(StopSignal),
    /// Read the configuration again.
    Reload,
    /// Log the tree of actors, and continue.
    DumpTree,
    /// Reopen the log files. This action has no effect, because the node has no log files to reopen.
    ReopenFiles,
}

/// A node's signal listener. It receives the signals that arrive after it was created.
#[derive(Debug)]
pub struct UnixSignalListener {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    quit: Signal,
    usr1: Signal,
    draining: bool,
}

impl UnixSignalListener {
    /// Replaces the default handling of the signals. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if a signal handler cannot be registered.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            quit: signal(SignalKind::quit())?,
            usr1: signal(SignalKind::user_defined1())?,
            draining: false,
        })
    }

    /// Waits for the next signal, and returns the action that it requests. This method is cancel safe.
    pub async fn next(&mut self) -> SignalAction {
        // The signal streams never close, so every completed `recv` is a signal.
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => self.stop(StopSignal::Interrupt),
            _ = self.terminate.recv() => self.stop(StopSignal::Terminate),
            _ = self.quit.recv() => SignalAction::DumpTree,
            _ = self.hangup.recv() => SignalAction::Reload,
            _ = self.usr1.recv() => SignalAction::ReopenFiles,
        }
    }

    fn stop(&mut self, signal: StopSignal) -> SignalAction {
        if std::mem::replace(&mut self.draining, true) {
            SignalAction::LeaveNow(signal)
        } else {
            SignalAction::Drain(signal)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Signal as Number, getpid, kill_process};

    #[test]
    fn the_first_stop_drains_the_second_leaves_and_the_others_do_what_they_say() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut signals = UnixSignalListener::listen().unwrap();
            for (number, asked) in [
                (Number::HUP, SignalAction::Reload),
                (Number::QUIT, SignalAction::DumpTree),
                (Number::USR1, SignalAction::ReopenFiles),
                (Number::TERM, SignalAction::Drain(StopSignal::Terminate)),
                (Number::INT, SignalAction::LeaveNow(StopSignal::Interrupt)),
            ] {
                kill_process(getpid(), number).unwrap();
                assert_eq!(signals.next().await, asked);
            }
        });
    }
}
