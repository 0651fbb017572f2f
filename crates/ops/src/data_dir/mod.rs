//! The data directory: the node and cluster that it belongs to, its format, and the lock that admits one node at a
//! time. Start reading at `DataDir::open`.
//!
//! ```text
//! LOCK           locked while a node runs (flock); holds `pid host` of the last lock holder; never removed
//! VERSION        the format version, in decimal; written after NODE; raised before CLUSTER, and by an upgrade
//! NODE           the node's id, written once
//! CLUSTER        the cluster id and the node's id in it; written once, after all other files that a member needs
//! MIRROR         a mirror's source topic, written once; a mirror has no CLUSTER
//! ACCESS         exists while access control is on (security/)
//! BALLAST        reserves disk space, which is released if another program fills the disk (log/space/)
//! NEEDS_JOURNAL  exists while JOURNAL and journal/ may hold the only copy of entries (log/journal/)
//! REVOKED        a copy of the revocation lists in force, if there are any (security/)
//! ROLLED_BACK    exists once the node is known to have lost acknowledged entries (replicas/rollback.rs)
//! LOST           exists once the node knows that a recovery has given it up (recovery/eviction.rs)
//! retained/      the replicas that a recovery has set aside, by incarnation (replicas/retained.rs)
//! rebuilding/    the replicas that a recovery is building (replicas/staging.rs)
//! replicas.json  the replicas assigned to the node, each written before its first data
//! oidc-keys.json the last keys that were fetched from the identity provider (security/)
//! ports.json     where a running node listens; exists from readiness to the stop
//! crash/         crash reports, limited in number and size (ops/crash/)
//! ```
//!
//! A directory is fully validated before anything is written, so a rejected directory stays unchanged. This module
//! does blocking I/O on the real file system.

mod cluster;
mod error;
mod ownership;
mod replicas;
#[cfg(test)]
mod tests;

pub use cluster::{Cluster, MirrorOf, remove_empty};
pub use error::DataDirError;
pub use ownership::check_ownership;
pub use replicas::{ReplicaRecord, Replicas, ReplicasChange};

use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::Feature;
use duramen_model::offers_no_directory_sync;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The newest data directory format that this build reads.
pub const FORMAT_VERSION: u32 = 5;
/// The previous release's format, which is the oldest that this build writes partitions in. New directories get it, so
/// that a node can go back to that release until its cluster's upgrade is finished.
pub const PREVIOUS_FORMAT_VERSION: u32 = 4;

/// Returns the format that a directory gets once its cluster uses `protocol`, so that older binaries refuse to open it.
/// They would replay the controller's log differently, and then delete replicas and records that must stay, or admit
/// clients that must be denied.
pub fn format_of(protocol: u32) -> u32 {
    if Feature::StrictAccess.is_in(protocol) { FORMAT_VERSION } else { PREVIOUS_FORMAT_VERSION }
}

/// The subdirectory in which `duramen restore` and `duramen recover` build a data directory.
pub const UNFINISHED: &str = "UNFINISHED";
/// The folder in which `duramen restore --follow` keeps its backup.
pub const STANDBY: &str = "STANDBY";

const LOCK: &str = "LOCK";
const VERSION: &str = "VERSION";
const NODE: &str = "NODE";
const PORTS: &str = "ports.json";
/// The entries that a directory may contain and still count as empty: leftovers of an interrupted initialisation, and
/// entries that file systems create themselves.
const IGNORED_ENTRIES: [&str; 7] =
    [LOCK, NODE, "NODE.new", "VERSION.new", PORTS, "ports.json.new", "lost+found"];

/// A locked data directory: no other node can use it while this value lives.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    node_id: String,
    cluster: OnceLock<Cluster>,
    was_empty: bool,
    replica_file: Mutex<replicas::CachedReplicaListFile>,
    /// The format version that the `VERSION` file is known to have reached. The mutex also serializes writes to it.
    version: Mutex<u32>,
    /// The directory lock. The operating system releases it when the process exits, even after a crash.
    _lock: DataDirLock,
}

#[derive(Debug)]
struct DataDirLock(File);

impl Drop for DataDirLock {
    /// Unlocks explicitly. Closing the file is not enough, because a child process that another thread is spawning
    /// briefly has a copy of the descriptor.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// The content of `ports.json`: where a running node listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct PortsFile<'a> {
    pid: u32,
    node_id: &'a str,
    #[serde(flatten)]
    addresses: BTreeMap<&'a str, SocketAddr>,
}

impl DataDir {
    /// Opens and locks the data directory, creating it first if necessary. Blocks on disk I/O.
    ///
    /// # Errors
    /// Returns a [`DataDirError`] if the directory cannot be used. An existing directory is then left unchanged.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        create_with_parents(path, DATA_DIR_MODE)?;
        let known = check(path)?;
        let lock = take_lock(path)?;
        // Check an unused directory again, because another node may have initialised it before this one got the lock.
        let known = if known { true } else { check(path)? };
        let node_id = node_id(path)?;
        if known {
            // A previous process may have been killed before it synced the directory entry of a file that this process
            // relies on.
            sync_directory(path).map_err(|source| DataDirError::at(path.to_owned(), source))?;
        } else {
            write_version(path, PREVIOUS_FORMAT_VERSION)?;
        }
        let cluster =
            cluster::read_cluster_identity(path)?.map_or_else(OnceLock::new, OnceLock::from);
        let data_dir = Self {
            path: path.to_owned(),
            node_id,
            replica_file: Mutex::new(replicas::CachedReplicaListFile::open(path, cluster.get())),
            was_empty: cluster.get().is_none(),
            cluster,
            version: Mutex::new(read_version(path)?),
            _lock: lock,
        };
        // A node that was killed leaves `ports.json` behind, and the ports in it do not belong to this process.
        data_dir.remove_ports();
        Ok(data_dir)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the node's UUID, which stays the same for the lifetime of the directory.
    pub fn node_id(&self) -> &str {
        &self.node_id
    }

    /// Returns whether the format version is at least `wanted`. Never blocks, and may return `false` while another
    /// thread uses the version.
    pub fn has_format(&self, wanted: u32) -> bool {
        self.version.try_lock().is_some_and(|known| *known >= wanted)
    }

    /// Raises the format version to `wanted`, which locks out binaries that cannot read that format. Never lowers the
    /// version. Blocks on disk I/O, unless the version is already high enough.
    pub fn raise_format(&self, wanted: u32) -> Result<(), DataDirError> {
        let mut known = self.version.lock();
        if *known < wanted {
            write_version(&self.path, wanted)?;
            *known = wanted;
        }
        Ok(())
    }

    /// Atomically writes the node's listening addresses to `ports.json`. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write_addresses(
        &self,
        addresses: BTreeMap<&str, SocketAddr>,
    ) -> Result<(), DataDirError> {
        let pid = std::process::id();
        let node_id = &*self.node_id;
        let ports = PortsFile { pid, node_id, addresses };
        let mut text = serde_json::to_vec_pretty(&ports).expect("addresses serialize to JSON");
        text.push(b'\n');
        // The write is not synced, because `ports.json` is meaningless after a power cut, and clients are waiting for
        // it to appear.
        write_unsynced(&self.path, PORTS, &text)
            .map_err(|source| DataDirError::at(self.path.join(PORTS), source))
    }

    /// Returns whether the directory belonged to no cluster when it was opened.
    pub fn was_empty(&self) -> bool {
        self.was_empty
    }

    /// Returns whether the file system supports directory syncs. Without them, a power cut may lose files that were
    /// just created or renamed. The check attempts such a sync, so it blocks briefly.
    #[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
    pub fn keeps_names(&self) -> bool {
        // This sync would make up for the ones that the bug leaves out.
        if is_injected(InjectedBug::DirectoryNotSynced) {
            return true;
        }
        let synced =
            File::open(&self.path).and_then(|directory| duramen_model::sync_all(&directory));
        !synced.is_err_and(|error| offers_no_directory_sync(&error))
    }

    /// Removes `ports.json`, to show that the node is no longer listening. Blocks on disk I/O.
    #[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
    pub fn remove_ports(&self) {
        // Ignore errors. The file may already be missing, and a stale file is removed at the next startup.
        let _ = fs::remove_file(self.path.join(PORTS));
    }
}

/// Checks whether a node could start on the directory, without changing anything. Returns the cluster that the
/// directory belongs to, if any. Blocks on disk I/O.
///
/// # Errors
/// Fails if the directory belongs to a mirror or its files cannot be read. Also returns any error of [`DataDir::open`]
/// that can be detected without writing.
pub fn inspect(path: &Path) -> Result<Option<Cluster>, DataDirError> {
    if path.exists() && check(path)? {
        let file = path.join(LOCK);
        let lock = open_lock(&file).map_err(|source| DataDirError::at(file, source))?;
        if let Some(lock) = lock {
            try_lock(&lock, path)?;
            drop(DataDirLock(lock));
        }
    }
    inspect_ignoring_lock(path)
}

/// Like [`inspect`], but also works while a running node has locked the directory. Blocks on disk I/O.
///
/// # Errors
/// Fails like [`inspect`], except that it never returns [`DataDirError::Locked`].
pub fn inspect_ignoring_lock(path: &Path) -> Result<Option<Cluster>, DataDirError> {
    let mut known = None;
    if path.exists() && check(path)? {
        stored_node_id(path)?;
        known = cluster::read_cluster_identity(path)?;
        if let Some(MirrorOf { topic, .. }) = cluster::read_mirrored_topic(path)? {
            let path = path.to_owned();
            let topic = topic.to_string();
            return Err(DataDirError::OfAMirror { path, topic });
        }
        replicas::read_assigned_replicas(path, known.as_ref())?;
    }
    Ok(known)
}

/// Reads the cluster membership and the replicas that a data directory records, even while a node is running on it.
/// Blocks on disk I/O.
pub fn read_cluster_and_replicas(path: &Path) -> Result<(Option<Cluster>, Replicas), DataDirError> {
    let known = cluster::read_cluster_identity(path)?;
    let replicas = replicas::read_assigned_replicas(path, known.as_ref())?;
    Ok((known, replicas))
}

/// Returns whether `path` is an initialised data directory, without validating it. Blocks on disk I/O.
pub fn is_initialised(path: &Path) -> bool {
    path.join(VERSION).is_file()
}

/// Returns the format version, or 0 if the directory has none.
fn read_version(path: &Path) -> Result<u32, DataDirError> {
    let file = path.join(VERSION);
    let text = read_small(&file).map_err(|source| DataDirError::at(file, source))?;
    Ok(text.and_then(|text| text.trim().parse().ok()).unwrap_or(0))
}

fn write_version(path: &Path, version: u32) -> Result<(), DataDirError> {
    let text = format!("{version}\n");
    write_atomically(path, VERSION, text.as_bytes())
        .map_err(|source| DataDirError::at(path.join(VERSION), source))
}

/// Validates the directory. Returns true if it belongs to a node, and false if it is unused and may be initialised.
fn check(path: &Path) -> Result<bool, DataDirError> {
    if !path.is_dir() {
        return Err(DataDirError::NotADirectory { path: path.to_owned() });
    }
    let at_directory = |source| DataDirError::at(path.to_owned(), source);
    let mut entries = Vec::new();
    for entry in fs::read_dir(path).map_err(at_directory)? {
        let entry = entry.map_err(at_directory)?;
        if entry.file_type().map_err(at_directory)?.is_symlink() {
            return Err(DataDirError::Link { path: entry.path() });
        }
        entries.push(entry.file_name());
    }
    let file = path.join(VERSION);
    match read_small(&file).map_err(|source| DataDirError::at(file.clone(), source))? {
        Some(text) => {
            let version = text.trim().parse::<u32>().ok().filter(|version| *version > 0);
            let version = version.ok_or(DataDirError::Damaged { file, holds: "a version" })?;
            if version > FORMAT_VERSION {
                return Err(DataDirError::TooNew {
                    path: path.to_owned(),
                    version,
                    readable: FORMAT_VERSION,
                });
            }
            Ok(true)
        }
        None => {
            entries.sort_by_key(|name| (name != STANDBY, name != UNFINISHED));
            for name in entries {
                if !IGNORED_ENTRIES.iter().any(|harmless| name == *harmless) {
                    return Err(DataDirError::Foreign {
                        path: path.to_owned(),
                        example: name.to_string_lossy().into_owned(),
                    });
                }
            }
            Ok(false)
        }
    }
}

/// The mode of a new data directory. Only its owner has access, because the directory holds records and secrets.
const DATA_DIR_MODE: u32 = 0o700;
/// The permission bits of newly created parent directories, before the process's umask is applied.
const PARENT_MODE: u32 = 0o777;

/// Creates the directory and missing parents, and syncs their directory entries so that they survive a power cut. An
/// existing directory is not changed.
fn create_with_parents(path: &Path, mode: u32) -> Result<(), DataDirError> {
    let parent = path.parent().unwrap_or(Path::new(""));
    let sync_name = || sync_directory(&Path::new(".").join(parent));
    if path.as_os_str().is_empty() || path.exists() {
        // If the directory is empty, sync its parent, because the node that created it may have been killed before
        // doing so. Ignore errors, because the parent may be unreadable if someone else created the directory.
        if fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()) {
            let _ = sync_name();
        }
        return Ok(());
    }
    let failed = |source| DataDirError::at(path.to_owned(), source);
    create_with_parents(parent, PARENT_MODE)?;
    match fs::DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(source) => Err(failed(source)),
        Ok(()) => sync_name().map_err(failed),
    }
}

#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
fn take_lock(path: &Path) -> Result<DataDirLock, DataDirError> {
    let file = path.join(LOCK);
    let failed = |source| DataDirError::at(file.clone(), source);
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true).truncate(false);
    let mut lock = options.open(&file).map_err(failed)?;
    try_lock(&lock, path)?;
    let holder = format!("{} {}\n", std::process::id(), host());
    // Ignore a failure to record the lock holder, for example on a full disk. The text is only informational.
    let _ = lock.set_len(0).and_then(|()| lock.write_all(holder.as_bytes()));
    Ok(DataDirLock(lock))
}

/// Locks the file, or reports which process holds the lock.
fn try_lock(mut lock: &File, path: &Path) -> Result<(), DataDirError> {
    match flock(lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            // The other process may still be writing this line, so an empty file is not an error.
            let _ = lock.rewind().and_then(|()| lock.take(4096).read_to_string(&mut holder));
            let (pid, host) = holder.trim().split_once(' ').unwrap_or(("?", "?"));
            let pid = pid.into();
            let host = host.into();
            Err(DataDirError::Locked { path: path.to_owned(), pid, host })
        }
        Err(errno) => Err(DataDirError::at(path.join(LOCK), errno.into())),
    }
}

fn node_id(path: &Path) -> Result<String, DataDirError> {
    if let Some(id) = stored_node_id(path)? {
        return Ok(id);
    }
    let id = uuid::Uuid::new_v4().to_string();
    write_atomically(path, NODE, format!("{id}\n").as_bytes())
        .map_err(|source| DataDirError::at(path.join(NODE), source))?;
    Ok(id)
}

fn stored_node_id(path: &Path) -> Result<Option<String>, DataDirError> {
    let file = path.join(NODE);
    let text = read_small(&file).map_err(|source| DataDirError::at(file.clone(), source))?;
    let Some(text) = text else { return Ok(None) };
    match uuid::Uuid::parse_str(text.trim()) {
        Ok(id) => Ok(Some(id.to_string())),
        // A damaged node id is never replaced, because other nodes may know this node by that id.
        Err(_) => Err(DataDirError::Damaged { file, holds: "a node id (a UUID)" }),
    }
}

#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
fn open_existing(file: &Path) -> io::Result<Option<File>> {
    match File::open(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Opens the lock file, so that the caller can test whether it is locked. Tries write access first, because NFS can
/// lock only files that are open for writing, and falls back to read access for a read-only directory. Writes nothing.
#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
fn open_lock(file: &Path) -> io::Result<Option<File>> {
    let writable = OpenOptions::new().read(true).write(true).open(file);
    writable.map_or_else(|_| open_existing(file), |lock| Ok(Some(lock)))
}

/// Reads up to 4 KiB of a file as text, or returns `None` if the file does not exist. Invalid UTF-8 becomes replacement
/// characters, which callers reject when they parse the text.
fn read_small(file: &Path) -> io::Result<Option<String>> {
    let Some(opened) = open_existing(file)? else { return Ok(None) };
    let mut bytes = Vec::new();
    opened.take(4096).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Like [`write_atomically`], but without syncing. Readers never see a partly written file, but a power cut may leave
/// the file empty.
#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
pub(crate) fn write_unsynced(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let new = directory.join(format!("{name}.new"));
    fs::write(&new, bytes)?;
    fs::rename(&new, directory.join(name))
}

/// Writes a file atomically and durably. After a power cut, the file has either its old or its new content.
#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
pub fn write_atomically(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let new = directory.join(format!("{name}.new"));
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    duramen_model::sync_all(&file)?;
    fs::rename(&new, directory.join(name))?;
    if is_injected(InjectedBug::DirectoryNotSynced) {
        return Ok(());
    }
    sync_directory(directory)
}

/// Syncs the entries of a directory, if its file system supports that.
#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    match duramen_model::sync_all(&File::open(directory)?) {
        Err(error) if offers_no_directory_sync(&error) => Ok(()),
        outcome => outcome,
    }
}

fn host() -> String {
    let name = read_small(Path::new("/proc/sys/kernel/hostname")).ok().flatten();
    name.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).unwrap_or("?".into())
}
