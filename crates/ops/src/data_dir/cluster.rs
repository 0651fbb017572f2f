//! Stores which cluster a data directory belongs to. A node must know that before it contacts any other node.

use super::{
    DataDir, DataDirError, PREVIOUS_FORMAT_VERSION, read_small, sync_directory, write_atomically,
};
use duramen_model::{NodeId, TopicName};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

const CLUSTER: &str = "CLUSTER";
const MIRROR: &str = "MIRROR";

/// The cluster that a node belongs to, and the node's id in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The cluster id, which is never empty.
    pub cluster_id: String,
    /// The node id, which is never 0.
    pub node: NodeId,
}

/// The topic of another cluster that a mirror copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorOf {
    /// The id of the source cluster.
    pub cluster_id: String,
    pub topic: TopicName,
    /// The topic's id in the source cluster. A recreated topic has a different id.
    pub topic_id: u32,
    /// Whether the source had access control on when it last responded, or `None` if it has not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_control: Option<bool>,
}

/// Reads the cluster id and the node id from a data directory's `CLUSTER` file, if there is one.
pub(super) fn read_cluster_identity(path: &Path) -> Result<Option<Cluster>, DataDirError> {
    let file = path.join(CLUSTER);
    let text = read_small(&file).map_err(|source| DataDirError::at(file.clone(), source))?;
    let Some(text) = text else { return Ok(None) };
    let cluster: Option<Cluster> = serde_json::from_str(&text).ok();
    let is_sound = |known: &Cluster| !known.cluster_id.is_empty() && known.node.0 > 0;
    let cluster = cluster.filter(is_sound);
    cluster.map(Some).ok_or(DataDirError::Damaged { file, holds: "a cluster id and a node id" })
}

/// Reads the mirrored topic from a data directory's `MIRROR` file, if there is one.
pub(super) fn read_mirrored_topic(path: &Path) -> Result<Option<MirrorOf>, DataDirError> {
    let file = path.join(MIRROR);
    let text = read_small(&file).map_err(|source| DataDirError::at(file.clone(), source))?;
    let Some(text) = text else { return Ok(None) };
    let known = serde_json::from_str(&text);
    known.map(Some).map_err(|_| DataDirError::Damaged { file, holds: "a mirror's source topic" })
}

impl Cluster {
    /// Returns the error for a cluster member whose data directory has lost essential state, named by `missing`.
    pub fn wiped(&self, path: &Path, missing: &str) -> DataDirError {
        let Self { cluster_id, node } = self.clone();
        DataDirError::Wiped { path: path.to_owned(), cluster_id, node, missing: missing.into() }
    }
}

impl DataDir {
    /// The cluster that the directory belongs to; `None` until the node has joined one.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    /// Permanently records the cluster and the node id that this directory belongs to. Blocks on disk I/O.
    ///
    /// # Errors
    /// Returns [`DataDirError::OtherCluster`] if the directory belongs to another node or cluster. Also fails if the
    /// files cannot be written.
    pub fn set_cluster(&self, cluster: &Cluster) -> Result<(), DataDirError> {
        if let Some(Cluster { cluster_id, node }) = self.cluster() {
            if self.cluster() == Some(cluster) {
                return Ok(());
            }
            return Err(DataDirError::OtherCluster {
                path: self.path().to_owned(),
                cluster_id: cluster_id.clone(),
                node: *node,
                asked: format!("node {} of cluster {}", cluster.node, cluster.cluster_id),
            });
        }
        // Write `CLUSTER` last, after the other files that a cluster member needs. If a starting node finds `CLUSTER`
        // but not one of those files, it then knows that the file was lost.
        self.rewrite_replicas()?;
        self.raise_format(PREVIOUS_FORMAT_VERSION)?;
        let text = serde_json::to_vec(cluster).expect("the value serializes to JSON");
        write_atomically(self.path(), CLUSTER, &text)
            .map_err(|source| DataDirError::at(self.path().join(CLUSTER), source))?;
        // The result can be ignored, because the `OnceLock` is set only once, during this node's startup.
        let _ = self.cluster.set(cluster.clone());
        Ok(())
    }

    /// Returns the topic that this directory mirrors, or `None` if it belongs to an ordinary node. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the `MIRROR` file is unreadable or damaged.
    pub fn mirror(&self) -> Result<Option<MirrorOf>, DataDirError> {
        read_mirrored_topic(self.path())
    }

    /// Permanently marks the directory as holding a mirror of the topic `of`. Blocks until the change is durable.
    ///
    /// # Errors
    /// Fails if the `MIRROR` file cannot be written.
    pub fn set_mirror(&self, of: &MirrorOf) -> Result<(), DataDirError> {
        let text = serde_json::to_vec(of).expect("the value serializes to JSON");
        write_atomically(self.path(), MIRROR, &text)
            .map_err(|source| DataDirError::at(self.path().join(MIRROR), source))
    }
}

/// Removes a partition's directory if it is empty, and then its topic's directory if that is empty too. Blocks on disk
/// I/O.
#[allow(clippy::disallowed_methods, reason = "this module owns the data directory")]
pub fn remove_empty(partition: &Path) {
    // `remove_dir` fails for a directory that is not empty, as intended. Other errors are ignored too, because a
    // leftover empty directory is harmless.
    for directory in partition.ancestors().take(2) {
        if fs::remove_dir(directory).is_err() {
            return;
        }
        if let Some(above) = directory.parent() {
            let _ = sync_directory(above);
        }
    }
}
