//! The cluster that a data directory belongs to, and the replicas assigned to its node. A
//! node needs them before it reaches any other node, and to notice that files were lost.

use super::{DataDir, DataDirError, MEMBER_VERSION, read_small, sync_directory, write_whole};
use duramen_model::{GroupId, NodeId, ReplicaId, TopicName};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::Path;

const CLUSTER: &str = "CLUSTER";
const MIRROR: &str = "MIRROR";
const REPLICAS: &str = "replicas.json";
/// Most bytes read of the file. A node holds thousands of replicas, not millions.
const REPLICAS_BYTES_MAX: u64 = 16 << 20;

/// A cluster, and one of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The cluster's identity; never empty.
    pub cluster_id: String,
    /// The node's number; never 0.
    pub node: NodeId,
}

/// A replica assigned to the node. It is recorded after its directory
/// is marked as its own, and before anything else is written there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRecord {
    /// Its group.
    #[serde(serialize_with = "group_to_number", deserialize_with = "group_from_number")]
    pub group: GroupId,
    pub topic: TopicName,
    pub partition: u32,
    /// The replica's id.
    pub replica: ReplicaId,
    /// The first voters of its group, for a replica that has not voted yet.
    #[serde(default)]
    pub founders: Vec<ReplicaId>,
    /// The settings that differ from the node's own.
    pub settings: BTreeMap<String, String>,
}

/// All replicas assigned to the node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Replicas {
    /// The newest incarnation that the cluster had assigned when this was written. A replica that is not
    /// newer and not listed here was dropped: an old catalogue that still lists it must not create it again.
    pub seen_incarnation: u32,
    pub replicas: Vec<ReplicaRecord>,
}

/// The topic of another cluster that a mirror copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorOf {
    /// The id of the source cluster.
    pub cluster_id: String,
    pub topic: TopicName,
    /// The topic's number there. If the topic is created again, it has another one.
    pub topic_id: u32,
}

fn group_to_number<S: Serializer>(group: &GroupId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(group.raw())
}

fn group_from_number<'de, D: Deserializer<'de>>(from: D) -> Result<GroupId, D::Error> {
    let group = GroupId::from_raw(u64::deserialize(from)?);
    group.ok_or_else(|| serde::de::Error::custom("no group has this number"))
}

/// The cluster that a directory belongs to.
pub(super) fn stored(path: &Path) -> Result<Option<Cluster>, DataDirError> {
    let file = path.join(CLUSTER);
    let text = read_small(&file).map_err(|source| DataDirError::at(file.clone(), source))?;
    let Some(text) = text else { return Ok(None) };
    let cluster: Option<Cluster> = serde_json::from_str(&text).ok();
    let is_sound = |known: &Cluster| !known.cluster_id.is_empty() && known.node.0 > 0;
    let cluster = cluster.filter(is_sound);
    cluster.map(Some).ok_or(DataDirError::Damaged { file, holds: "a cluster and a node's number" })
}

/// The topic that a directory mirrors.
pub(super) fn mirrored(path: &Path) -> Result<Option<MirrorOf>, DataDirError> {
    let file = path.join(MIRROR);
    let text = read_small(&file).map_err(|source| DataDirError::at(file.clone(), source))?;
    let Some(text) = text else { return Ok(None) };
    let known = serde_json::from_str(&text);
    known.map(Some).map_err(|_| DataDirError::Damaged { file, holds: "what a mirror copies" })
}

/// The replicas assigned to the node of a directory.
pub(super) fn given(path: &Path, cluster: Option<&Cluster>) -> Result<Replicas, DataDirError> {
    let file = path.join(REPLICAS);
    let opened = super::open_existing(&file);
    let opened = opened.map_err(|source| DataDirError::at(file.clone(), source))?;
    let Some(opened) = opened else {
        return match cluster {
            None => Ok(Replicas::default()),
            Some(cluster) => Err(cluster.wiped(path, REPLICAS)),
        };
    };
    let mut text = Vec::new();
    let read = opened.take(REPLICAS_BYTES_MAX).read_to_end(&mut text);
    read.map_err(|source| DataDirError::at(file.clone(), source))?;
    serde_json::from_slice(&text)
        .map_err(|_| DataDirError::Damaged { file, holds: "the list of the node's replicas" })
}

impl Cluster {
    /// The error if a part that a member never loses is missing from its directory.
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

    /// Assigns the directory to this node of this cluster, permanently. Blocks.
    ///
    /// # Errors
    /// [`DataDirError::OtherCluster`] if it belongs to another node or cluster, or the files cannot be written.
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
        // A member's other files are written before CLUSTER. If one is missing beside it, it was lost.
        let recording = self.recording.lock();
        self.write_replicas(&self.replicas()?)?;
        drop(recording);
        self.raise_format(MEMBER_VERSION)?;
        let text = serde_json::to_vec(cluster).expect("names and numbers");
        write_whole(self.path(), CLUSTER, &text)
            .map_err(|source| DataDirError::at(self.path().join(CLUSTER), source))?;
        // Only the start of this node sets it, and only once.
        let _ = self.cluster.set(cluster.clone());
        Ok(())
    }

    /// The topic that the directory mirrors; `None` for the directory of an ordinary node. Blocks.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn mirror(&self) -> Result<Option<MirrorOf>, DataDirError> {
        mirrored(self.path())
    }

    /// Makes the directory a mirror's, permanently. Durable when it returns. Blocks.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_mirror(&self, of: &MirrorOf) -> Result<(), DataDirError> {
        let text = serde_json::to_vec(of).expect("names and numbers");
        write_whole(self.path(), MIRROR, &text)
            .map_err(|source| DataDirError::at(self.path().join(MIRROR), source))
    }

    /// The replicas assigned to the node. Blocks.
    ///
    /// # Errors
    /// The file cannot be read or is damaged, or it is missing although the node belongs to a cluster.
    pub fn replicas(&self) -> Result<Replicas, DataDirError> {
        given(self.path(), self.cluster())
    }

    /// Records the replicas assigned to the node. The write is atomic, and durable when this returns. Blocks.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_replicas(&self, replicas: &Replicas) -> Result<(), DataDirError> {
        let _recording = self.recording.lock();
        self.write_replicas(replicas)
    }

    fn write_replicas(&self, replicas: &Replicas) -> Result<(), DataDirError> {
        let mut text = serde_json::to_vec_pretty(replicas).expect("names and numbers");
        text.push(b'\n');
        write_whole(self.path(), REPLICAS, &text)
            .map_err(|source| DataDirError::at(self.path().join(REPLICAS), source))
    }
}

/// Removes a partition's directory if it is empty, and then its topic's directory if that is empty too. Blocks.
#[allow(clippy::disallowed_methods, reason = "the edge that owns the data directory")]
pub fn remove_empty(partition: &Path) {
    // A directory that is not empty stays. An empty one that remains does no harm.
    for directory in partition.ancestors().take(2) {
        if fs::remove_dir(directory).is_err() {
            return;
        }
        if let Some(above) = directory.parent() {
            let _ = sync_directory(above);
        }
    }
}
