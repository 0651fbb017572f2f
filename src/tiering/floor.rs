//! The file `tiered`, which holds the floor: a replica's start offset when its topic became tiered. It is needed to
//! distinguish records that retention had already removed from records that the store has lost.

use crate::log::disk::Disk;
use crate::log::{LogError, stable};
use duramen_model::Offset;
use std::path::Path;

const NAME: &str = "tiered";
const MAGIC: [u8; 4] = *b"DTIR";
const VERSION: u32 = 1;

/// Reads the offset at which the replica in `directory` started when its topic became tiered, or returns `None` if none
/// was saved. Blocks on disk I/O.
///
/// # Errors
/// Fails in the same cases as [`stable::read`].
pub fn read_floor(disk: &dyn Disk, directory: &Path) -> Result<Option<Offset>, LogError> {
    stable::read_optional(disk, &directory.join(NAME), MAGIC, VERSION, |_, content| {
        let bytes = content.try_into().map_err(|_| "it holds no offset")?;
        Ok(Offset(u64::from_be_bytes(bytes)))
    })
}

/// Durably saves the offset at which a replica started when its topic became tiered. Blocks on disk I/O.
///
/// # Errors
/// Fails in the same cases as [`stable::write`].
pub fn save_floor(disk: &dyn Disk, directory: &Path, floor: Offset) -> Result<(), LogError> {
    stable::write(disk, &directory.join(NAME), MAGIC, VERSION, &floor.0.to_be_bytes())
}
