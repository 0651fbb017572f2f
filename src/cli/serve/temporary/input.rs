//! Watches the standard input of a temporary node, so that the node exits with its test runner. The runner holds the
//! other end of the pipe, which closes even if the runner is killed.

use duramen_commands::Failure;
use rustix::fs::{FileType, fstat};
use std::io::{self, BufRead, Read};
use tokio::sync::{mpsc, watch};

/// The maximum length of a command read from standard input. The rest of a longer line is discarded.
const LINE_BYTES_MAX: u64 = 256;
/// The maximum number of queued commands. While the queue is full, standard input is not read.
const COMMANDS_MAX: usize = 1024;

/// Signals when standard input has closed.
#[derive(Debug)]
pub struct StdinWatcher(Option<watch::Receiver<()>>);

/// A command from standard input, with the number of the node that it applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StdinCommand {
    Kill(usize),
    Stop(usize),
    Start(usize),
}

impl StdinWatcher {
    /// A watcher that never reports a close, for a node that keeps running when standard input closes.
    pub const IGNORED: Self = Self(None);

    /// Watches for standard input to close, and discards its content. Does nothing unless standard input is a pipe.
    pub fn watch() -> Result<Self, Failure> {
        if is_pipe() {
            Self::read(|| drop(io::copy(&mut io::stdin(), &mut io::sink())))
        } else {
            Ok(Self::IGNORED)
        }
    }

    /// Watches standard input, and forwards its lines to the returned channel.
    pub(super) fn with_lines() -> Result<(Self, mpsc::Receiver<String>), Failure> {
        let (sender, lines) = mpsc::channel(COMMANDS_MAX);
        let input = Self::read(move || {
            let mut input = io::stdin().lock();
            while let Ok(Some(line)) = next_line(&mut input)
                && sender.blocking_send(line).is_ok()
            {}
        })?;
        Ok((if is_pipe() { input } else { Self::IGNORED }, lines))
    }

    fn read(until_closed: impl FnOnce() + Send + 'static) -> Result<Self, Failure> {
        let (open, closed) = watch::channel(());
        let thread = std::thread::Builder::new().name("duramen-stdin".into()).spawn(move || {
            until_closed();
            drop(open);
        });
        thread.map_err(|error| Failure::io("cannot read standard input", &error))?;
        Ok(Self(Some(closed)))
    }

    /// Waits until standard input is closed. Never completes if standard input is not a pipe.
    pub async fn closed(&mut self) {
        match &mut self.0 {
            // Nothing is ever sent on this channel, so `changed` returns only when the reading thread drops the sender.
            Some(closed) => drop(closed.changed().await),
            None => std::future::pending().await,
        }
    }
}

/// Returns whether standard input is a pipe. Sockets count too, because Node.js uses them as pipes to its children.
fn is_pipe() -> bool {
    let kind = fstat(io::stdin()).map(|status| FileType::from_raw_mode(status.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
}

/// Reads the next line, truncated to `LINE_BYTES_MAX`. Returns `None` at the end of the input.
fn next_line(input: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    if input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if !line.ends_with(b"\n") {
        input.skip_until(b'\n')?;
    }
    Ok(Some(String::from_utf8_lossy(&line).into_owned()))
}

impl StdinCommand {
    /// Parses a command such as `kill 2` or `kill n2`, for a cluster of `nodes` nodes.
    pub fn read(line: &str, nodes: usize) -> Result<Self, String> {
        let expected =
            || format!("expected `kill N`, `stop N` or `start N`, with N from 1 to {nodes}");
        let [verb, node] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(expected());
        };
        let number = node.strip_prefix('n').unwrap_or(node).parse().ok();
        match (verb, number.filter(|number| (1..=nodes).contains(number))) {
            ("kill", Some(number)) => Ok(Self::Kill(number)),
            ("stop", Some(number)) => Ok(Self::Stop(number)),
            ("start", Some(number)) => Ok(Self::Start(number)),
            _ => Err(expected()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_line_is_one_command_however_long_it_is() {
        let text = format!("kill 1\r\n{}\n start  n3", "x".repeat(9000));
        let mut input = text.as_bytes();
        let lines = std::iter::from_fn(|| next_line(&mut input).unwrap());
        let commands: Vec<_> = lines.map(|line| StdinCommand::read(&line, 3).ok()).collect();
        assert_eq!(commands, [Some(StdinCommand::Kill(1)), None, Some(StdinCommand::Start(3))]);
    }

    proptest! {
        #[test]
        fn no_command_names_a_node_that_is_not_there(line in "(kill|stop|start|.) ?n?-?[0-9]{0,21}") {
            if let Ok(StdinCommand::Kill(node) | StdinCommand::Stop(node) | StdinCommand::Start(node)) =
                StdinCommand::read(&line, 3)
            {
                prop_assert!((1..=3).contains(&node));
            }
        }
    }
}
