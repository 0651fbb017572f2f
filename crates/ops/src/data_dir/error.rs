//! The errors of a data directory, with advice for the operator.

use duramen_model::{Disposition, NodeId};
use std::io;
use std::path::PathBuf;

/// The reason that a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another node has locked the directory.
    #[error("the data directory {} is used by process {pid} on host {host}", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The other node's process id; `?` if it could not be read.
        pid: String,
        /// The other node's host; `?` if it could not be read.
        host: String,
    },
    /// A newer version of duramen wrote the directory.
    #[error(
        "the data directory {} has format version {version}; this duramen reads versions up to \
         {readable}", path.display()
    )]
    TooNew {
        /// The directory.
        path: PathBuf,
        /// The directory's format version.
        version: u32,
        /// The newest format that this build reads.
        readable: u32,
    },
    /// The directory contains files that no node wrote.
    #[error(
        "the directory {} is not empty and is not a duramen data directory: it holds \"{example}\" \
         and no VERSION", path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of the files.
        example: String,
    },
    /// The path is not a directory.
    #[error("{} is not a directory", path.display())]
    NotADirectory { path: PathBuf },
    /// The directory contains a symbolic link.
    #[error(
        "{} is a symbolic link, and a node opens nothing outside of its data directory",
        path.display()
    )]
    Link {
        /// The link.
        path: PathBuf,
    },
    /// A file of the node has invalid content.
    #[error("{} does not hold {holds}", file.display())]
    Damaged {
        file: PathBuf,
        /// The expected content.
        holds: &'static str,
    },
    /// The directory belongs to another cluster, or to another node of the same cluster.
    #[error(
        "the data directory {} belongs to node {node} of cluster {cluster_id}, not to {asked}",
        path.display()
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster that the directory belongs to.
        cluster_id: String,
        /// The node that the directory belongs to.
        node: NodeId,
        /// The node and cluster that tried to use the directory.
        asked: String,
    },
    /// The directory belongs to a cluster, but files that a member must never lose are missing.
    #[error(
        "the data directory {} belongs to node {node} of cluster {cluster_id}, but {missing} is \
         gone: a node that has lost its Raft state must not vote again", path.display()
    )]
    Wiped {
        /// The directory.
        path: PathBuf,
        /// The cluster that the directory belongs to.
        cluster_id: String,
        /// The node that the directory belongs to.
        node: NodeId,
        /// A description of the missing file.
        missing: String,
    },
    /// The directory holds a mirror of another cluster's topic.
    #[error(
        "the data directory {} belongs to a mirror of the topic {topic}", path.display()
    )]
    OfAMirror {
        /// The directory.
        path: PathBuf,
        topic: String,
    },
    /// The directory belongs to an ordinary node, so a mirror cannot use it.
    #[error("the data directory {} belongs to a regular node, not to a mirror", path.display())]
    OfANode {
        /// The directory.
        path: PathBuf,
    },
    /// The operating system user that runs the node lacks permission to access the path.
    #[error("no permission for {}", path.display())]
    Permission {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file system is read-only or full.
    #[error("{} cannot be written", path.display())]
    NotWritable {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Reading or writing failed.
    #[error("cannot read or write {}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl DataDirError {
    /// Classifies an I/O error by how it can be fixed.
    pub fn at(path: PathBuf, source: io::Error) -> Self {
        use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        match source.kind() {
            PermissionDenied => Self::Permission { path, source },
            ReadOnlyFilesystem | StorageFull | QuotaExceeded => Self::NotWritable { path, source },
            io::ErrorKind::NotADirectory => Self::NotADirectory { path },
            _ => Self::Io { path, source },
        }
    }

    /// Returns the recommended action for the operator.
    pub fn advice(&self) -> String {
        match self {
            Self::Locked { .. } => {
                "stop the other node, or choose another directory with --data-dir".into()
            }
            Self::TooNew { version, .. } => format!(
                "use a duramen that reads format version {version} (`duramen version` shows it), \
                 or choose another directory with --data-dir"
            ),
            Self::Foreign { example, .. } if example == super::STANDBY => {
                "this is a standby: `duramen restore --finish` with this --data-dir lets a node start".into()
            }
            Self::Foreign { example, .. } if example == super::UNFINISHED => {
                "`duramen restore` or `duramen recover` has not finished here: run it again".into()
            }
            Self::Foreign { .. } => {
                "choose an empty or a new directory with --data-dir; nothing was changed".into()
            }
            Self::Link { .. } => {
                "replace the link with its target, or use a mount; nothing was changed".into()
            }
            Self::NotADirectory { .. } => "choose another path with --data-dir".into(),
            Self::Damaged { file, .. } => format!(
                "put a current copy of {} back if you have one; otherwise replace this node with \
                 `duramen node replace`, or restore a backup into an empty --data-dir; nothing was \
                 changed",
                file.display()
            ),
            Self::OtherCluster { cluster_id, .. } => format!(
                "join a member of cluster {cluster_id}, or start with another --data-dir to join \
                 this one"
            ),
            Self::Wiped { node, .. } => format!(
                "put the files back if you have them; otherwise run `duramen node replace {node}` \
                 on another node, and start here with an empty --data-dir"
            ),
            Self::OfAMirror { topic, .. } => format!(
                "run `duramen mirror --topic {topic}` to resume mirroring, or choose another \
                 directory with --data-dir"
            ),
            Self::OfANode { .. } => "give the mirror a directory of its own with --data-dir".into(),
            Self::Permission { .. } => {
                "run as the owner of the directory and its files, change their owner with chown -R, \
                 or choose another directory with --data-dir".into()
            }
            Self::NotWritable { .. } => {
                "mount the file system writable, free space on it, or choose another directory \
                 with --data-dir"
                    .into()
            }
            Self::Io { .. } => "check the disk and the kernel log (dmesg)".into(),
        }
    }

    /// Returns who must act on this error, which is always the operator who starts the node.
    pub fn disposition(&self) -> Disposition {
        match self {
            Self::Locked { .. }
            | Self::TooNew { .. }
            | Self::Foreign { .. }
            | Self::NotADirectory { .. }
            | Self::Link { .. }
            | Self::Damaged { .. }
            | Self::Permission { .. }
            | Self::NotWritable { .. }
            | Self::OtherCluster { .. }
            | Self::Wiped { .. }
            | Self::OfAMirror { .. }
            | Self::OfANode { .. }
            | Self::Io { .. } => Disposition::TellCaller,
        }
    }
}
