//! Finds resources that a node leaked when it stopped. Every check looks only at this node's paths, sockets and
//! references, so tests can run concurrently in one process.

use super::control::TestNodeHandles;
use duramen_log::disk::SimDisk;
use duramen_observe::Hub;
use duramen_supervision::ShardThreads;
use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

/// The code with which procfs marks a listening TCP socket.
const LISTENING: &str = "0A";
/// The code of an established connection.
const ESTABLISHED: &str = "01";
/// The code of a connection that only the remote side has closed.
const CLOSE_WAIT: &str = "08";

/// A resource that should have been released when the node stopped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leak {
    /// An actor was not freed: its mailbox, a reference to the actor, or a message addressed to it still exists.
    Actor {
        /// The actor's path.
        path: String,
    },
    /// A component of the node is still referenced.
    Part {
        /// The component's name.
        name: &'static str,
    },
    /// Some of the node's shard threads, and the tasks on them, are still running.
    Threads {
        /// The number of threads.
        count: usize,
    },
    /// A file below the data directory is open.
    File {
        /// The file's path.
        path: PathBuf,
    },
    /// A file in the data directory is still memory-mapped.
    Mapping {
        /// The file's path.
        path: PathBuf,
    },
    /// Files of the simulated disk are open.
    SimFiles {
        /// The number of open handles.
        count: usize,
    },
    /// A socket on one of the node's ports is open.
    Socket {
        /// The port.
        port: u16,
        /// Whether this is a listening socket rather than a connection.
        listens: bool,
    },
}

impl fmt::Display for Leak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Actor { path } => write!(f, "{path}: its mailbox or a reference to it is held"),
            Self::Part { name } => write!(f, "{name} is still held"),
            Self::Threads { count } => write!(f, "{count} threads of the shard still run"),
            Self::File { path } => write!(f, "{} is open", path.display()),
            Self::Mapping { path } => write!(f, "{} is mapped", path.display()),
            Self::SimFiles { count } => write!(f, "{count} files of the simulated disk are open"),
            Self::Socket { port, listens: true } => write!(f, "port {port} is listened on"),
            Self::Socket { port, listens: false } => {
                write!(f, "a connection to port {port} is open")
            }
        }
    }
}

/// The references, paths and ports with which a stopped node is checked for leaks.
#[derive(Debug)]
pub(super) struct ResourceLeakChecker {
    hub: Arc<Hub>,
    shard: ShardThreads,
    components: Vec<(&'static str, Weak<dyn Any + Send + Sync>)>,
    data_dir: PathBuf,
    sim_disk: Option<SimDisk>,
    ports: Vec<u16>,
    /// The inode numbers of the node's listening sockets.
    listeners: BTreeSet<u64>,
}

impl ResourceLeakChecker {
    /// Collects the resources to check later. This must be called while the node is running.
    pub(super) fn of(
        handles: &TestNodeHandles,
        data_dir: &Path,
        sim_disk: Option<SimDisk>,
    ) -> Self {
        let open = [Some(handles.rpc_addr), Some(handles.http_addr), handles.kafka_addr];
        let ports: Vec<u16> = open.into_iter().flatten().map(|addr| addr.port()).collect();
        let mine = open_sockets();
        let listeners = sockets()
            .into_iter()
            .filter(|socket| ports.contains(&socket.port) && socket.state == LISTENING)
            .map(|socket| socket.inode)
            .filter(|inode| mine.contains(inode))
            .collect();
        // Also track the node's current partition replicas. They are collected now because they change at run time.
        let mut parts = handles.traces.clone();
        parts.extend(handles.partitions.traces());
        Self {
            hub: Arc::clone(&handles.hub),
            shard: handles.shard.clone(),
            components: parts,
            data_dir: data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned()),
            sim_disk,
            ports,
            listeners,
        }
    }

    /// Returns the shard threads and log pool threads that are still running, as leaks.
    pub(super) fn threads(&self) -> Vec<Leak> {
        let mut leaks = Vec::new();
        match self.shard.alive() {
            0 => {}
            count => leaks.push(Leak::Threads { count }),
        }
        let flush = self.components.iter().filter(|(name, _)| name.ends_with("thread of the pool"));
        let held = flush.filter(|(_, plan)| plan.strong_count() > 0);
        leaks.extend(held.map(|(name, _)| Leak::Part { name }));
        leaks
    }

    /// Returns all resources that the stopped node has not released.
    pub(super) fn find_leaks(&self) -> Vec<Leak> {
        let mut leaks: Vec<Leak> = Vec::new();
        let recorders = self.hub.recorders();
        leaks.extend(
            recorders.iter().map(|recorder| Leak::Actor { path: recorder.path_text().to_string() }),
        );
        drop(recorders);
        let held = self.components.iter().filter(|(_, part)| part.strong_count() > 0);
        leaks.extend(held.map(|(name, _)| Leak::Part { name }));
        match self.shard.alive() {
            0 => {}
            count => leaks.push(Leak::Threads { count }),
        }
        leaks.extend(open_files(&self.data_dir).into_iter().map(|path| Leak::File { path }));
        leaks.extend(mappings(&self.data_dir).into_iter().map(|path| Leak::Mapping { path }));
        match self.sim_disk.as_ref().map_or(0, SimDisk::handles) {
            0 => {}
            count => leaks.push(Leak::SimFiles { count }),
        }
        leaks.extend(self.open_ports());
        leaks.sort();
        leaks.dedup();
        leaks
    }

    fn open_ports(&self) -> Vec<Leak> {
        let all = sockets();
        let mine = open_sockets();
        let ours = |socket: &&TcpSocketEntry| mine.contains(&socket.inode);
        let mut leaks = Vec::new();
        for port in self.ports.iter().copied() {
            let here: Vec<&TcpSocketEntry> =
                all.iter().filter(|socket| socket.port == port).filter(ours).collect();
            let listens = |socket: &TcpSocketEntry| socket.state == LISTENING;
            let is_own = |socket: &TcpSocketEntry| self.listeners.contains(&socket.inode);
            if here.iter().any(|socket| listens(socket) && is_own(socket)) {
                leaks.push(Leak::Socket { port, listens: true });
            }
            // The OS may have reassigned the port to another node, whose connections are not leaks.
            let is_taken = here.iter().any(|socket| listens(socket) && !is_own(socket));
            let is_open =
                |socket: &TcpSocketEntry| [ESTABLISHED, CLOSE_WAIT].contains(&&*socket.state);
            if !is_taken && here.iter().any(|socket| is_open(socket)) {
                leaks.push(Leak::Socket { port, listens: false });
            }
        }
        leaks
    }
}

struct TcpSocketEntry {
    port: u16,
    state: String,
    inode: u64,
}

/// Returns the local port, state and inode number of every TCP socket in this network namespace.
#[allow(clippy::disallowed_methods, reason = "procfs, not a file of the log")]
fn sockets() -> Vec<TcpSocketEntry> {
    let table = |path| std::fs::read_to_string(path).unwrap_or_default();
    let read = |line: &str| {
        let mut fields = line.split_whitespace();
        let port = fields.nth(1)?.rsplit(':').next()?;
        let state = fields.nth(1)?.to_owned();
        let inode = fields.nth(5)?.parse().ok()?;
        Some(TcpSocketEntry { port: u16::from_str_radix(port, 16).ok()?, state, inode })
    };
    ["/proc/self/net/tcp", "/proc/self/net/tcp6"]
        .map(table)
        .iter()
        .flat_map(|text| text.lines().skip(1).filter_map(read))
        .collect()
}

/// Returns the inode numbers of the sockets that this process has open.
fn open_sockets() -> BTreeSet<u64> {
    let inode = |target: PathBuf| {
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    descriptors().into_iter().filter_map(inode).collect()
}

fn open_files(directory: &Path) -> Vec<PathBuf> {
    descriptors().into_iter().filter(|target| target.starts_with(directory)).collect()
}

/// The targets of this process's open file descriptors.
fn descriptors() -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir("/proc/self/fd") else { return Vec::new() };
    // Ignore errors, because a descriptor may have been closed since the directory was listed.
    entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok()).collect()
}

#[allow(clippy::disallowed_methods, reason = "procfs, not a file of the log")]
fn mappings(directory: &Path) -> Vec<PathBuf> {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let paths = maps.lines().filter_map(|line| line.find('/').map(|at| PathBuf::from(&line[at..])));
    paths.filter(|path| path.starts_with(directory)).collect::<BTreeSet<_>>().into_iter().collect()
}
