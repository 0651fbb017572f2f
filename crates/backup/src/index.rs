//! The backup index, a single object with the names of all backups, complete or not. It is used to find backups that
//! are missing from an incomplete listing of the object store.
//!
//! The index cannot replace listings, because older releases do not write it and concurrent updates may be lost.

use super::BackupError;
use super::layout::is_name;
use duramen_store::Store;
use std::collections::BTreeSet;

const KEY: &str = "backups.index";

/// Returns the names of the backups that the index object lists. The result is empty if there is no index, or if the
/// object store's credentials do not allow reading it.
pub(super) async fn read(store: &Store) -> Result<BTreeSet<String>, BackupError> {
    let bytes = match store.get(KEY).await {
        Err(error) if error.is_not_found() || error.is_denied() || error.is_archived() => {
            return Ok(BTreeSet::new());
        }
        read => read?,
    };
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().filter(|line| is_name(line)).map(str::to_owned).collect())
}

/// Adds the backup names in `present` to the index, and removes those in `gone`.
pub(super) async fn update(
    store: &Store,
    present: &[String],
    gone: &[String],
) -> Result<(), BackupError> {
    let before = read(store).await?;
    let mut names = before.clone();
    names.extend(present.iter().cloned());
    gone.iter().for_each(|name| _ = names.remove(name));
    let lines: String = names.iter().flat_map(|name| [name.as_str(), "\n"]).collect();
    let written = if names == before {
        Ok(())
    } else if names.is_empty() {
        store.delete(KEY).await
    } else {
        store.put(KEY, lines.into()).await
    };
    match written {
        // Ignore a denied write. The index is optional, and some buckets forbid overwriting an object.
        Err(error) if error.is_denied() => Ok(()),
        written => Ok(written?),
    }
}
