//! Saves and loads the producer table in the log's directory. The file records the index of the last applied entry, so
//! that a restart replays only the later entries.
//!
//! To reset a log to a snapshot, first save the snapshot's table under a separate name with [`save_ahead`].
//! [`super::super::Log::reset`] renames that file once the reset is durable, or recovery does so after a crash.
//!
//! A saved table is unusable if the log lacks the entries that follow it, or ends before its last applied entry. Such a
//! table is reported as damage if it has transactions, and is ignored otherwise.

use super::codec::{ProducersError, VERSION};
use super::table::ProducerTable;
use crate::disk::Disk;
use crate::error::LogError;
use crate::stable;
use bytes::{Buf, BufMut};
use duramen_model::RaftIndex;
use std::path::Path;

const MAGIC: [u8; 4] = *b"DPRD";
const NAME: &str = "producers";
/// The name of the file that holds a snapshot's producer table until the log is reset to that snapshot.
pub(crate) const PENDING_TABLE_NAME: &str = "producers.ahead";

/// Saves the producer table for the next restart, and blocks until it is durable. The table must include all entries up
/// to `upto`, and no uncommitted entry.
///
/// # Errors
/// Fails like [`stable::write`]. After an error, the file holds either the old or the new table.
pub fn save(
    disk: &dyn Disk,
    directory: &Path,
    upto: RaftIndex,
    table: &ProducerTable,
) -> Result<(), LogError> {
    write(disk, &directory.join(NAME), upto, table)
}

/// Saves the producer table of a Raft snapshot that ends at `upto`, which must be done before every reset of the log.
/// The saved table takes effect only when the reset installs it. Blocks until the file is durable.
///
/// # Errors
/// Fails like [`stable::write`]. After an error, the log must not be reset.
pub fn save_ahead(
    disk: &dyn Disk,
    directory: &Path,
    upto: RaftIndex,
    table: &ProducerTable,
) -> Result<(), LogError> {
    write(disk, &directory.join(PENDING_TABLE_NAME), upto, table)
}

/// Loads the saved producer table and the index of the last entry applied to it. The caller must apply the later
/// entries. If no saved table matches the log's range of entries, returns an empty table and the index before `first`.
/// Blocks on disk I/O, but writes nothing.
///
/// # Arguments
/// - `first`, `last`: the log's first and last entry, as in [`super::super::Recovered`].
///
/// # Errors
/// [`LogError::ProducersDamaged`], [`LogError::UnknownVersion`], [`LogError::ReadFailed`].
pub fn load(
    disk: &dyn Disk,
    directory: &Path,
    first: RaftIndex,
    last: RaftIndex,
) -> Result<(RaftIndex, ProducerTable), LogError> {
    let saved = read(disk, &directory.join(NAME))?;
    Ok(or_empty(saved.filter(|(upto, _)| fits(*upto, first, last)), first))
}

/// Like [`load`], but fails if the saved producer table has transactions and does not match the log. A replica that
/// serves reads needs this, because falling back to an empty table could expose aborted records.
pub fn load_matching(
    disk: &dyn Disk,
    directory: &Path,
    first: RaftIndex,
    last: RaftIndex,
) -> Result<(RaftIndex, ProducerTable), LogError> {
    let path = directory.join(NAME);
    match read(disk, &path)? {
        Some((upto, table)) if fits(upto, first, last) => Ok((upto, table)),
        Some((upto, table)) if table.has_transactions() => Err(LogError::ProducersDamaged {
            file: path.display().to_string(),
            reason: format!(
                "it has the transactions up to entry {upto}, but the log has the entries {first} to {last}"
            ),
        }),
        _ => Ok(or_empty(None, first)),
    }
}

fn fits(upto: RaftIndex, first: RaftIndex, last: RaftIndex) -> bool {
    (RaftIndex(first.0.saturating_sub(1))..=last).contains(&upto)
}

fn or_empty(
    saved: Option<(RaftIndex, ProducerTable)>,
    first: RaftIndex,
) -> (RaftIndex, ProducerTable) {
    saved.unwrap_or_else(|| (RaftIndex(first.0.saturating_sub(1)), ProducerTable::default()))
}

/// Makes the producer table from [`save_ahead`] the current one, as part of resetting the log. Does nothing if it is
/// already installed. The file is only renamed, so the caller must sync the directory.
pub(crate) fn install_snapshot_table(disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
    let ahead = directory.join(PENDING_TABLE_NAME);
    let rename =
        || if disk.exists(&ahead)? { disk.rename(&ahead, &directory.join(NAME)) } else { Ok(()) };
    rename().map_err(|source| LogError::WriteFailed {
        action: "rename",
        file: ahead.display().to_string(),
        source,
    })
}

fn write(
    disk: &dyn Disk,
    path: &Path,
    upto: RaftIndex,
    table: &ProducerTable,
) -> Result<(), LogError> {
    let mut content = Vec::new();
    content.put_u64(upto.0);
    content.put_slice(&table.encode());
    stable::write(disk, path, MAGIC, table.version(), &content)
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Option<(RaftIndex, ProducerTable)>, LogError> {
    let is_damaged = |reason: String| {
        let file = path.display().to_string();
        LogError::ProducersDamaged { file, reason }
    };
    let content = match stable::read(disk, path, MAGIC, VERSION) {
        Ok((_, content)) => content,
        Err(LogError::FileMissing { .. }) => return Ok(None),
        Err(LogError::FileDamaged { reason, .. }) => return Err(is_damaged(reason)),
        Err(error) => return Err(error),
    };
    let decode = |mut content: &[u8]| {
        let upto = RaftIndex(content.try_get_u64()?);
        Ok((upto, ProducerTable::decode(content)?))
    };
    decode(&content).map(Some).map_err(|error: ProducersError| is_damaged(error.to_string()))
}
