//! The failure state that a log shares with its background work.

use super::commit_log::sync_failed;
use super::disk::DiskFile;
use super::error::LogError;
use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Records the first failed write or sync of a log, on any thread. The log is then *poisoned*, and rejects all changes.
#[derive(Debug, Default)]
pub(super) struct LogHealth {
    poison_reason: OnceLock<String>,
    store_sync: Mutex<()>,
}

impl LogHealth {
    pub fn check(&self) -> Result<(), LogError> {
        match self.poison_reason.get() {
            None => Ok(()),
            Some(cause) => Err(LogError::Poisoned { cause: cause.clone() }),
        }
    }

    pub fn poison(&self, error: &LogError) {
        self.poison_reason.get_or_init(|| match std::error::Error::source(error) {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        });
    }

    /// Syncs a data file of the log, and poisons the log if that fails. Blocks on disk I/O.
    ///
    /// Only one such sync runs at a time. The kernel reports a lost write once for each open file, so one of two
    /// concurrent syncs would wrongly succeed.
    pub fn sync_store(&self, store: &dyn DiskFile, path: &Path) -> Result<(), LogError> {
        let _exclusive = self.store_sync.lock().unwrap_or_else(PoisonError::into_inner);
        self.check()?;
        let synced = store.sync_data().map_err(|source| sync_failed(path, source));
        synced.inspect_err(|error| self.poison(error))
    }
}
