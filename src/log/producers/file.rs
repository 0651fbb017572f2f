//! The producer table on disk, beside the log, with the index of the last entry applied
//! to it. A start applies only the entries after that.
//!
//! To reset a log to a snapshot, first save the snapshot's table under a separate name with [`save_ahead`].
//! [`super::super::Log::reset`] renames it once the reset is durable; after a crash, recovery does. A saved table is
//! ignored if the entries after it are missing, or if the log ends before it. If such a table has transactions, it
//! counts as damage instead.

use super::codec::{ProducersError, VERSION};
use super::table::ProducerTable;
use crate::log::disk::Disk;
use crate::log::error::LogError;
use crate::log::stable;
use bytes::{Buf, BufMut};
use duramen_model::RaftIndex;
use std::path::Path;

const MAGIC: [u8; 4] = *b"DPRD";
const NAME: &str = "producers";
/// The name of the file that holds a snapshot's table until the log is reset to that snapshot.
pub(in crate::log) const AHEAD: &str = "producers.ahead";

/// Replaces the table from which the next start continues. All entries up to `upto`
/// must be applied to it, and only committed ones. Blocks; durable when it returns.
///
/// # Errors
/// As [`stable::write`]. Then either the old or the new table is in place.
pub fn save(
    disk: &dyn Disk,
    directory: &Path,
    upto: RaftIndex,
    table: &ProducerTable,
) -> Result<(), LogError> {
    write(disk, &directory.join(NAME), upto, table)
}

/// Saves the table of a snapshot. Call it before every reset of the log to `upto`; it
/// has no effect until then. Blocks; durable when it returns.
///
/// # Errors
/// As [`stable::write`]; then the log must not be reset.
pub fn save_ahead(
    disk: &dyn Disk,
    directory: &Path,
    upto: RaftIndex,
    table: &ProducerTable,
) -> Result<(), LogError> {
    write(disk, &directory.join(AHEAD), upto, table)
}

/// Loads the saved table, and the index of the last entry applied to it. The caller applies the entries after that. If
/// no saved table fits the log, returns an empty table as of the log's start. Blocks; changes nothing.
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

/// Like [`load`], but for a replica that will serve reads. A table with transactions that does not fit the log is an
/// error, because readers could get aborted records with an empty table.
pub(crate) fn load_matching(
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

/// Puts the table of [`save_ahead`] in place during a reset, unless that is done
/// already. The caller makes the name durable.
pub(in crate::log) fn install_snapshot_table(
    disk: &dyn Disk,
    directory: &Path,
) -> Result<(), LogError> {
    let ahead = directory.join(AHEAD);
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
