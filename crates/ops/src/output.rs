//! Helpers that keep a blocked write to standard output or standard error from preventing the process's exit.
//!
//! A write to a pipe that nobody reads blocks forever, and cannot be interrupted. Such writes therefore run on their
//! own thread, which the process can abandon.

use std::io::{self, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;

/// The time after which an exiting process abandons output that is making no progress.
const STALL_MAX: Duration = Duration::from_secs(2);
/// The maximum number of `STALL_MAX` periods for which an exiting process waits for output that is progressing slowly.
const PERIODS_MAX: u32 = 5;

/// Runs `write` on another thread, and waits for it to finish. Stops waiting if the counter that `progress` returns
/// stays unchanged for `STALL_MAX`, and in any case after `PERIODS_MAX` such periods.
pub fn finish_or_abandon(write: impl FnOnce() + Send + 'static, progress: impl Fn() -> u64) {
    let (running, finished) = mpsc::channel::<()>();
    // If the thread cannot be spawned, the sender is dropped and the wait below returns immediately.
    let _ = spawn(move || {
        write();
        drop(running);
    });
    for _ in 0..PERIODS_MAX {
        let before = progress();
        let is_running = finished.recv_timeout(STALL_MAX) == Err(RecvTimeoutError::Timeout);
        if !is_running || progress() == before {
            return;
        }
    }
}

/// Prints the process's final message to standard error. Gives up after `STALL_MAX` if the write blocks.
pub fn print_last_error(message: String) {
    // A failed write to standard error is ignored, because there is nowhere to report it.
    finish_or_abandon(move || drop(writeln!(io::stderr(), "{message}")), || 0);
}

/// Runs `write` on another thread, so that the caller can handle signals even while `write` is blocked.
///
/// # Errors
/// Fails if the thread cannot be started.
pub async fn in_background<T: Send + 'static>(
    write: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, outcome) = oneshot::channel();
    spawn(move || drop(sender.send(write())))?;
    outcome.await.map_err(io::Error::other)
}

fn spawn(write: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("duramen-output".into()).spawn(write).map(drop)
}
