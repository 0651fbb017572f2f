//! The process's open files: the count, the limit, the file cache's share, and whether the settings fit the limit.

use crate::ports::RunningFrontendPorts;
use duramen_guards::{FileClaim, OpenFiles, Usage};
use duramen_log::disk::{Disk, FileCachingDisk};
use duramen_model::Clock;
use duramen_ops::settings::Settings;
use rustix::process::{Resource, getrlimit};
use slog::{Logger, warn};
use std::sync::Arc;

/// The number of files that a mostly idle log keeps open: its segment and its index.
const FILES_PER_LOG: usize = 2;
/// The number of files that a node keeps open besides logs and client connections.
const FILES_OF_NODE: usize = 64;

/// Returns the process's open file count and limit, or `None` if the system does not expose them.
pub(crate) fn usage() -> Option<Usage> {
    let limit = limit()?;
    // Since Linux 6.2, the size of `/proc/self/fd` is the number of open files. Older kernels report 0.
    let size = std::fs::metadata("/proc/self/fd").ok()?.len();
    let open = match usize::try_from(size).ok()? {
        // Listing the directory opens one file itself.
        0 => std::fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1),
        open => open,
    };
    Some(Usage { open, limit })
}

pub(crate) fn limit() -> Option<usize> {
    usize::try_from(getrlimit(Resource::Nofile).current?).ok()
}

/// Adds the node's file cache to `disk`. Like a client, the cache cannot use the descriptors that are reserved for logs
/// and other nodes.
pub(crate) fn with_cache(
    disk: Arc<dyn Disk>,
    files: Arc<OpenFiles>,
    clock: Arc<dyn Clock>,
) -> Arc<dyn Disk> {
    let may_grow = move || files.admit(FileClaim::Client, clock.monotonic());
    Arc::new(FileCachingDisk::new(disk, limit().unwrap_or(usize::MAX), Arc::new(may_grow)))
}

/// Logs a warning if the settings may need more open files than the process is allowed.
pub(crate) fn check(
    settings: &Settings,
    ports: &RunningFrontendPorts,
    logs: usize,
    logger: &Logger,
) {
    let Some(Usage { limit, .. }) = usage() else { return };
    let limits = ports.listening().filter_map(|(port, _)| (port.connections_max)(settings));
    let connections = limits.sum::<u32>() as usize;
    let needed = connections + logs * FILES_PER_LOG + FILES_OF_NODE;
    if limit < needed {
        warn!(logger, "the process may open fewer files than its logs and connections may need: when \
            they run short connections are refused, then no further partition is opened";
            "files_max" => limit, "files_needed" => needed, "partitions" => logs,
            "advice" => format!("raise the limit (ulimit -n {needed}; with systemd \
                LimitNOFILE={needed}) or lower rpc.connections_max and that of the other ports"));
    }
}
