//! The process's open files: the count, the limit, and whether the settings fit the limit.

use crate::ports::Ports;
use duramen_guards::Usage;
use duramen_ops::settings::Settings;
use rustix::process::{Resource, getrlimit};
use slog::{Logger, warn};

/// A log that is hardly used has its segment and the index open.
const FILES_PER_LOG: usize = 2;
/// What a node has open besides logs and connections of clients.
const FILES_OF_NODE: usize = 64;

/// The open files of the process and their limit; `None` if the system does not show them.
pub(crate) fn usage() -> Option<Usage> {
    let limit = usize::try_from(getrlimit(Resource::Nofile).current?).ok()?;
    // Since Linux 6.2 the directory's size is the count; before that it is 0.
    let size = std::fs::metadata("/proc/self/fd").ok()?.len();
    let open = match usize::try_from(size).ok()? {
        // The listing itself has one open.
        0 => std::fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1),
        open => open,
    };
    Some(Usage { open, limit })
}

/// Warns where the process may not open as many files as its settings allow for.
pub(crate) fn check(settings: &Settings, ports: &Ports, logs: usize, logger: &Logger) {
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
