//! The file `tiered`, which stores a replica's *floor*, its start offset at the time when its topic became tiered. The
//! floor distinguishes records that retention had already removed from records that the object store has lost.

use duramen_log::disk::Disk;
use duramen_log::{LogError, stable};
use duramen_model::Offset;
use std::path::Path;

const NAME: &str = "tiered";
const MAGIC: [u8; 4] = *b"DTIR";
const VERSION: u32 = 1;

/// Reads the start offset that the replica in `directory` had when its topic became tiered. Returns `None` if none was
/// saved. Blocks on disk I/O.
///
/// # Errors
/// Fails in the same cases as [`stable::read`].
pub fn read_floor(disk: &dyn Disk, directory: &Path) -> Result<Option<Offset>, LogError> {
    stable::read_optional(disk, &directory.join(NAME), MAGIC, VERSION, |_, content| {
        let bytes = content.try_into().map_err(|_| "it holds no offset")?;
        Ok(Offset(u64::from_be_bytes(bytes)))
    })
}

/// Durably saves the start offset that a replica had when its topic became tiered. Blocks on disk I/O.
///
/// # Errors
/// Fails in the same cases as [`stable::write`].
pub fn save_floor(disk: &dyn Disk, directory: &Path, floor: Offset) -> Result<(), LogError> {
    stable::write(disk, &directory.join(NAME), MAGIC, VERSION, &floor.0.to_be_bytes())
}
