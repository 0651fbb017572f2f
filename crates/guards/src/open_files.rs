//! Budgets the process's file descriptors, and reserves the last ones for open logs.
//!
//! Every connection is an open file, and so is each log's active segment. A log that cannot open a file cannot save a
//! vote or start a segment. The last descriptors are therefore reserved for logs that are already open. When only that
//! reserve is left, new connections are refused and no more logs are opened. While there are few connections, a new log
//! must also leave some descriptors free for future connections.

use parking_lot::Mutex;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Client connections must leave `limit / RESERVE_DIVISOR` file descriptors free.
const RESERVE_DIVISOR: usize = 8;
/// The lower bound on the number of file descriptors that client connections must leave free.
const RESERVED_FILES_MIN: usize = 16;
/// The upper bound on the number of file descriptors that client connections must leave free.
const RESERVED_FILES_MAX: usize = 512;
/// How long the count of open files is cached. Caching is needed because, before Linux 6.2, counting many open files
/// takes milliseconds.
const COUNT_INTERVAL: Duration = Duration::from_millis(50);

/// The number of file descriptors that a process has open, and the maximum that it may open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The number of open files and sockets.
    pub open: usize,
    /// The maximum number of files and sockets that this process may have open.
    pub limit: usize,
}

/// The purpose for which a file descriptor is requested. It determines how many descriptors must remain free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileClaim {
    /// A client's gRPC connection.
    Client,
    /// A gRPC connection in the slots reserved for other nodes. It may use descriptors that clients may not, because
    /// replication must keep working while clients are refused.
    Node,
    /// An HTTP connection, such as a health probe. It may use descriptors that `Node` may not, so that probes still
    /// work when gRPC clients that pose as nodes have used up the nodes' reserve.
    Probe,
    /// A log that is about to be opened.
    Log,
}

/// Decides whether the process may open another file, and reserves the last file descriptors for logs. It can be shared
/// between threads.
pub struct OpenFiles {
    count: fn() -> Option<Usage>,
    cached_usage: Mutex<Option<(Duration, Usage)>>,
    connections: AtomicUsize,
    /// The number of logs that are being opened.
    opening: AtomicUsize,
}

/// A guard for a log that is being opened. Until the guard is dropped, the log's files count as open, even before they
/// are opened.
#[derive(Debug)]
pub struct OpeningLog<'a>(&'a AtomicUsize);

impl Drop for OpeningLog<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OpenFiles {
    /// Creates a file descriptor budget. `count` must return the process's current usage and limit. If it returns
    /// `None`, every file is admitted.
    pub const fn new(count: fn() -> Option<Usage>) -> Self {
        let connections = AtomicUsize::new(0);
        let opening = AtomicUsize::new(0);
        Self { count, cached_usage: Mutex::new(None), connections, opening }
    }

    /// Records that a connection was opened.
    pub fn connected(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a connection was closed.
    pub fn disconnected(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Reserves the file descriptors for opening a log, or returns `None` if too few are left. `now` is monotonic time.
    pub fn admit_log(&self, now: Duration) -> Option<OpeningLog<'_>> {
        self.admit(FileClaim::Log, now).then(|| {
            self.opening.fetch_add(1, Ordering::Relaxed);
            OpeningLog(&self.opening)
        })
    }

    /// Returns whether enough file descriptors are free for `claim`, and if so counts them as in use immediately.
    /// `now` is the monotonic time.
    pub fn admit(&self, claim: FileClaim, now: Duration) -> bool {
        let mut known = self.cached_usage.lock();
        let is_fresh = known.is_some_and(|(at, _)| now.saturating_sub(at) < COUNT_INTERVAL);
        if !is_fresh {
            let opening = self.opening.load(Ordering::Relaxed) * FileClaim::Log.files();
            *known = (self.count)()
                .map(|usage| (now, Usage { open: usage.open + opening, limit: usage.limit }));
        }
        let Some((_, usage)) = &mut *known else { return true };
        let reserved = claim.reserved_files(usage.limit, self.connections.load(Ordering::Relaxed));
        let is_admitted = usage.limit.saturating_sub(usage.open) > reserved;
        usage.open += if is_admitted { claim.files() } else { 0 };
        is_admitted
    }
}

impl Default for OpenFiles {
    /// Creates a budget that admits every file.
    fn default() -> Self {
        Self::new(|| None)
    }
}

impl fmt::Debug for OpenFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenFiles")
    }
}

impl FileClaim {
    /// Returns how many file descriptors this kind of claim is assumed to use. The estimate applies until the process's
    /// open files are next counted.
    fn files(self) -> usize {
        match self {
            Self::Client | Self::Node | Self::Probe => 1,
            // A log needs its segment, the segment's index, and one more descriptor for the files that are read while
            // it is opened.
            Self::Log => 3,
        }
    }

    /// Returns the number of descriptors that this kind of claim must leave free.
    fn reserved_files(self, limit: usize, connections: usize) -> usize {
        let reserved = (limit / RESERVE_DIVISOR).clamp(RESERVED_FILES_MIN, RESERVED_FILES_MAX);
        match self {
            Self::Client => reserved,
            Self::Node => reserved * 3 / 4,
            Self::Probe => reserved / 2,
            Self::Log => reserved / 2 + (reserved * 3 / 4).saturating_sub(connections),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_refused_before_probes_and_logs_leave_files_for_connections_that_are_not_there_yet()
     {
        static OPEN: AtomicUsize = AtomicUsize::new(0);
        let files =
            OpenFiles::new(|| Some(Usage { open: OPEN.load(Ordering::Relaxed), limit: 800 }));
        let mut now = Duration::ZERO;
        let mut admitted = |open| {
            OPEN.store(open, Ordering::Relaxed);
            [FileClaim::Client, FileClaim::Probe, FileClaim::Log].map(|claim| {
                now += COUNT_INTERVAL;
                files.admit(claim, now)
            })
        };
        let reserved = [FileClaim::Client, FileClaim::Node, FileClaim::Probe]
            .map(|c| c.reserved_files(800, 0));
        assert_eq!(reserved, [100, 75, 50]);
        assert_eq!(admitted(674), [true, true, true]);
        assert_eq!(admitted(675), [true, true, false], "connections may still come");
        (0..200).for_each(|_| files.connected());
        assert_eq!(admitted(699), [true, true, true]);
        assert_eq!(admitted(700), [false, true, true]);
        assert_eq!(admitted(725), [false, true, true]);
        assert_eq!(admitted(750), [false, false, false]);
        (0..200).for_each(|_| files.disconnected());
        assert_eq!(admitted(10), [true, true, true], "it passes");
    }

    #[test]
    fn between_two_counts_what_was_admitted_counts_as_open() {
        let files = OpenFiles::new(|| Some(Usage { open: 77, limit: 100 }));
        let admitted = (0..20).filter(|_| files.admit(FileClaim::Client, Duration::ZERO)).count();
        assert_eq!(admitted, 100 - 77 - RESERVED_FILES_MIN);
        assert!(files.admit(FileClaim::Client, COUNT_INTERVAL));
    }

    #[test]
    fn a_log_that_is_being_opened_counts_however_long_it_takes() {
        let files = OpenFiles::new(|| Some(Usage { open: 70, limit: 100 }));
        let mut now = Duration::ZERO;
        let opening: Vec<_> = std::iter::from_fn(|| {
            now += COUNT_INTERVAL;
            files.admit_log(now)
        })
        .collect();
        assert_eq!(
            opening.len(),
            4,
            "30 files are free, 20 of them reserved, and each log takes 3"
        );
        drop(opening);
        assert!(files.admit_log(now + COUNT_INTERVAL).is_some());
    }

    #[test]
    fn nothing_is_refused_if_the_system_gives_no_count() {
        assert!(OpenFiles::default().admit(FileClaim::Client, Duration::ZERO));
    }
}
