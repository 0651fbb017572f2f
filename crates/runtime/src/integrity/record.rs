//! The state of integrity checks that survives restarts: the progress of the background scan over all files (a round),
//! and the damage found so far.

use super::{CheckedReplicaKey, IntegrityChecker};
use crate::tree::task::blocking;
use duramen_log::disk::Disk;
use duramen_log::{LogError, stable};
use duramen_model::{Offset, with_causes};
use serde::{Deserialize, Serialize};
use slog::{Logger, warn};
use std::path::Path;
use std::sync::Arc;

/// The name of the file in the data directory that stores the check state, as JSON in the file format of [`stable`].
pub(super) const NAME: &str = "checks";
const MAGIC: [u8; 4] = *b"DRck";
const VERSION: u32 = 1;
/// The maximum number of damaged files that are recorded per replica. A complete list is not needed, because a repair
/// replaces the whole replica.
const DAMAGED_FILES_MAX: usize = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PersistedIntegrityCheckState {
    /// The start of the latest background scan, in wall-clock milliseconds, or 0 if there was none.
    pub began_ms: i64,
    /// The wall-clock time at which a background scan last finished after reading all files, or 0 if none has.
    pub finished_ms: i64,
    /// The position of the background scan in progress, if any.
    pub cursor: Option<IntegrityScanCursor>,
    pub findings: Vec<FileDamageRecord>,
}

/// The position of a background scan. The scan has checked all Raft groups before `group`, and those files of `group`
/// that end at or before `offset`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IntegrityScanCursor {
    pub group: u64,
    pub offset: Offset,
    /// Whether this scan has skipped a file that it could not read.
    pub has_skipped: bool,
}

/// A record of the first damaged position that was found in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileDamageRecord {
    pub replica: CheckedReplicaKey,
    /// The file's name in the replica's directory.
    pub name: String,
    /// The first offset that cannot be read.
    pub offset: Offset,
    /// The file's end offset.
    pub end: Offset,
    pub reason: String,
}

impl PersistedIntegrityCheckState {
    /// Loads the check state, blocking on disk I/O. An unreadable file yields an empty state. That is safe, because a
    /// new background scan then finds any damage again.
    pub fn load(disk: &dyn Disk, path: &Path, logger: &Logger) -> Self {
        let loaded = match stable::read(disk, path, MAGIC, VERSION) {
            Ok((_, bytes)) => serde_json::from_slice(&bytes).map_err(|error| error.to_string()),
            Err(LogError::FileMissing { .. }) => Ok(Self::default()),
            Err(error) => Err(with_causes(&error)),
        };
        loaded.unwrap_or_else(|error| {
            warn!(logger, "the results of earlier checks are lost"; "error" => error);
            Self::default()
        })
    }

    pub fn has(&self, replica: CheckedReplicaKey, file: &str) -> bool {
        self.findings.iter().any(|known| known.replica == replica && known.name == file)
    }

    /// Sets or clears the damage record of a file. Returns whether the state has changed.
    pub fn set(
        &mut self,
        replica: CheckedReplicaKey,
        file: &str,
        found: Option<FileDamageRecord>,
    ) -> bool {
        if self.has(replica, file) == found.is_some() {
            return false;
        }
        self.findings.retain(|known| known.replica != replica || known.name != file);
        if self.findings.iter().filter(|known| known.replica == replica).count()
            == DAMAGED_FILES_MAX
        {
            // Evict the replica's oldest damage record, whose file may no longer exist.
            let oldest = self.findings.iter().position(|known| known.replica == replica);
            self.findings.remove(oldest.expect("they were counted"));
        }
        self.findings.extend(found);
        true
    }
}

impl IntegrityChecker {
    /// Saves the check state. If that fails, the state stays in memory and is saved by the next write.
    pub(super) async fn save(&self) {
        let disk = Arc::clone(&self.disk);
        let path = self.path.clone();
        let save_lock = Arc::clone(&self.save_lock);
        // Take the lock before serialising the state, so that an older state never overwrites a newer one on disk.
        let guard = save_lock.lock_owned().await;
        let bytes = serde_json::to_vec(&*self.persisted_state.lock()).expect("plain values");
        let written = blocking(move || {
            let _guard = guard;
            stable::write(&*disk, &path, MAGIC, VERSION, &bytes)
        });
        if let Err(error) = written.await {
            warn!(self.logger, "the results of checks were not saved"; "error" => with_causes(&error));
        }
    }
}
