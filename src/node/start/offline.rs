//! Lets `duramen segment verify` check a data directory as a starting node would. These checks do not cover the
//! contents of the logs. They block on disk I/O and modify nothing.

pub use duramen_runtime::replicas::files::{CONTROLLER, PARTITIONS};

use super::check_controller_directory;
use duramen_log::disk::{Disk, RealDisk};
use duramen_log::{LogError, stable};
use duramen_model::ReplicaId;
use duramen_ops::data_dir::{DataDirError, read_cluster_and_replicas};
use duramen_raft::{
    HARD_STATE_FILE, HARD_STATE_LOST, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState,
};
use duramen_runtime::clustering::peers::KnownMembers;
use duramen_runtime::replicas::files::ReplicaIdentityFile;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Returns the log directories that a starting node would expect. A log whose files are missing maps to a description
/// of the problem. `found` lists the log directories that exist. The result omits directories that a cluster member
/// was still creating or removing.
pub fn expected_logs(
    data_dir: &Path,
    found: Vec<PathBuf>,
) -> Result<BTreeMap<PathBuf, Option<String>>, DataDirError> {
    let (cluster, record) = read_cluster_and_replicas(data_dir)?;
    let controller = data_dir.join(CONTROLLER);
    let is_log = |log: &PathBuf| {
        cluster.is_none()
            || *log == controller
            || !matches!(ReplicaIdentityFile::read(&RealDisk, log), Ok(None))
    };
    let mut logs: BTreeMap<_, _> =
        found.into_iter().filter(is_log).map(|log| (log, None)).collect();
    if check_controller_directory(&RealDisk, data_dir, cluster.as_ref()).is_err() {
        logs.insert(controller, Some("its files are gone".to_owned()));
    }
    for known in record.replicas {
        let topic = data_dir.join(PARTITIONS).join(known.topic.as_str());
        let log = topic.join(known.partition.to_string());
        let wanted = ReplicaIdentityFile::new(known.group, known.replica);
        let lack = match ReplicaIdentityFile::read(&RealDisk, &log) {
            Ok(Some(mark)) if mark == wanted => None,
            Ok(None) if wanted.is_dropped(&RealDisk, &log) => continue,
            Ok(Some(_)) => Some("it holds the files of another replica".to_owned()),
            Ok(None) => {
                Some("replicas.json lists it, but its file `replica` is gone or damaged".to_owned())
            }
            Err(error) => Some(format!("its file `replica` cannot be read: {error}")),
        };
        logs.insert(log, lack);
    }
    Ok(logs)
}

/// Checks that a log with entries has not lost its vote file. Only a single node starts such a log.
pub fn check_vote_exists(data_dir: &Path, log: &Path) -> Result<(), LogError> {
    let file = log.join(HARD_STATE_FILE);
    if RealDisk.exists(&file).unwrap_or(true) || KnownMembers::of(data_dir).is_single_node() {
        return Ok(());
    }
    Err(LogError::FileDamaged { file: file.display().to_string(), reason: HARD_STATE_LOST.into() })
}

/// Checks that the file with a replica's Raft vote can be decoded. A missing file is not an error, because a replica
/// that has not voted yet has none.
pub fn check_vote(log: &Path) -> Result<(), LogError> {
    let path = log.join(HARD_STATE_FILE);
    let decode = |version, bytes: &[u8]| {
        HardState::decode(version, ReplicaId::FIRST, bytes).map_err(|error| error.to_string())
    };
    stable::read_optional(&RealDisk, &path, HARD_STATE_MAGIC, HARD_STATE_VERSION, decode).map(drop)
}
