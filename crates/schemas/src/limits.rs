//! The limits on schemas and records. `docs/schemas.md` lists them.

use crate::Error;

/// The text of one schema.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// The schemas that one refers to, directly or through others.
pub const IMPORTS_MAX: usize = 256;
/// Their texts together.
pub const IMPORTS_BYTES_MAX: usize = 4 << 20;
/// A record that is decoded or encoded.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
/// The JSON of a decoded record.
pub const DECODED_BYTES_MAX: usize = 32 << 20;
/// Levels of a schema or a record. A stack overflow would end the process.
pub const DEPTH_MAX: usize = 100;
/// The stack of a thread that parses, compares or converts. Unoptimized code needs 11 MiB for [`DEPTH_MAX`] levels.
pub const STACK_BYTES: usize = 32 << 20;
/// Obstacles that one comparison reports.
pub const OBSTACLES_MAX: usize = 10;
const STEPS_MAX: u64 = 5_000_000;
/// The search for another spelling of a schema. This is enough to parse 8 MB.
const SEARCH_STEPS_MAX: u64 = 1_000_000;

/// The work that one request or record may still cause. A step is about one field that is looked at.
#[derive(Debug)]
pub struct Budget(u64);

impl Default for Budget {
    fn default() -> Self {
        Self(STEPS_MAX)
    }
}

impl Budget {
    /// Returns the budget for searching a subject's versions for another spelling of a schema.
    pub fn for_search() -> Self {
        Self(SEARCH_STEPS_MAX)
    }

    pub fn is_used_up(&self) -> bool {
        self.0 == 0
    }

    pub(crate) fn of(steps: u64) -> Self {
        Self(steps)
    }

    /// # Errors
    /// The budget is used up, for good.
    pub fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.0 = self.0.saturating_sub(steps as u64);
        if self.0 == 0 {
            Err(Error::limit("it is too large or complex to be checked"))
        } else {
            Ok(())
        }
    }
}

/// The depth one level further in.
pub(crate) fn deeper(depth: usize) -> Result<usize, Error> {
    if depth < DEPTH_MAX { Ok(depth + 1) } else { Err(too_deep()) }
}

pub(crate) fn too_deep() -> Error {
    Error::limit(format!("it is nested more than {DEPTH_MAX} levels deep"))
}
