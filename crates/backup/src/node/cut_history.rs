//! Stores the cut id of each backup that this node has taken part in. A cut id identifies a backup's set of end
//! offsets. An incremental backup looks for the previous backup's id, to verify that the node's data directory has not
//! been replaced by an older copy.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_log::disk::Disk;
use duramen_log::{LogError, stable};
use parking_lot::Mutex;
use std::path::Path;

const NAME: &str = "backup-cuts";
const MAGIC: [u8; 4] = *b"DCUT";
const VERSION: u32 = 1;
/// The maximum number of backup cut ids that a node keeps. If the previous backup's id has been evicted, an incremental
/// backup must compare all records before it can reuse that backup's files.
const CUTS_MAX: usize = 1024;

/// The ids of the backup cuts that this node has taken part in. A cut is the set of end offsets of one backup. The ids
/// are loaded from disk on first use.
#[derive(Default)]
pub(super) struct BackupCutHistory(Mutex<Option<pb::NotedCuts>>);

impl BackupCutHistory {
    /// Adds a backup's cut id to the history. Returns all recorded ids, and the result of saving them to disk. An
    /// unreadable history file is treated as empty. This function blocks.
    pub fn record(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        cut_id: u64,
    ) -> (pb::NotedCuts, Result<(), LogError>) {
        let path = directory.join(NAME);
        let mut cuts = self.0.lock();
        let cuts = cuts.get_or_insert_with(|| {
            let (_, bytes) = stable::read(disk, &path, MAGIC, VERSION).unwrap_or_default();
            let ids = bytes.as_chunks::<8>().0.iter().map(|id| u64::from_be_bytes(*id));
            pb::NotedCuts { before_start: ids.collect(), since_start: Vec::new() }
        });
        let pb::NotedCuts { before_start, since_start } = &mut *cuts;
        since_start.push(cut_id);
        since_start.drain(..since_start.len().saturating_sub(CUTS_MAX));
        before_start.drain(..(before_start.len() + since_start.len()).saturating_sub(CUTS_MAX));
        let ids = before_start.iter().chain(since_start.iter());
        let bytes: Vec<u8> = ids.flat_map(|id| id.to_be_bytes()).collect();
        (cuts.clone(), stable::write(disk, &path, MAGIC, VERSION, &bytes))
    }
}
