//! The file `tiered`: where a replica's records began when its topic became tiered. Only with it can records that
//! retention had removed before be told from records that the store has lost.

use crate::log::disk::Disk;
use crate::log::{LogError, stable};
use crate::model::Offset;
use std::path::Path;

const NAME: &str = "tiered";
const MAGIC: [u8; 4] = *b"DTIR";
const VERSION: u32 = 1;

/// The floor of the replica in `directory`; `None` if none was saved. Blocks.
///
/// # Errors
/// As [`stable::read`].
pub fn floor(disk: &dyn Disk, directory: &Path) -> Result<Option<Offset>, LogError> {
    let path = directory.join(NAME);
    let content = match stable::read(disk, &path, MAGIC, VERSION) {
        Err(LogError::FileMissing { .. }) => return Ok(None),
        read => read?.1,
    };
    let bytes = <[u8; 8]>::try_from(content).map_err(|_| LogError::FileDamaged {
        file: path.display().to_string(),
        reason: "it holds no offset".into(),
    })?;
    Ok(Some(Offset(u64::from_be_bytes(bytes))))
}

/// Saves the floor, durably. Blocks.
///
/// # Errors
/// As [`stable::write`].
pub fn save_floor(disk: &dyn Disk, directory: &Path, floor: Offset) -> Result<(), LogError> {
    stable::write(disk, &directory.join(NAME), MAGIC, VERSION, &floor.0.to_be_bytes())
}
