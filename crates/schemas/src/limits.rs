//! The limits on schemas and records. `docs/reference/limits.md` lists them.

use crate::Error;

/// The maximum size of one schema's text.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// The maximum number of schemas that one schema references, directly or transitively.
pub const IMPORTS_MAX: usize = 256;
/// The maximum total size of the referenced schemas.
pub const IMPORTS_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a record that is decoded or encoded.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a decoded record's JSON.
pub const DECODED_BYTES_MAX: usize = 32 << 20;
/// The maximum nesting depth of a schema or a record. It prevents a stack overflow, which would abort the process.
pub const DEPTH_MAX: usize = 100;
/// The stack size for a thread that parses or compares schemas, or converts records. An unoptimized build needs 11 MiB
/// for [`DEPTH_MAX`] nesting levels.
pub const STACK_BYTES: usize = 32 << 20;
/// The maximum number of incompatibilities that one comparison reports.
pub const INCOMPATIBILITIES_MAX: usize = 10;
const STEPS_MAX: u64 = 5_000_000;
/// The work budget, in steps, for searching a subject's versions for an equivalent schema with different text. It is
/// enough to parse 8 MB.
const SEARCH_STEPS_MAX: u64 = 1_000_000;

/// The remaining work that one request or record may cause, in steps. A step is roughly one visited field.
#[derive(Debug)]
pub struct SchemaWorkBudget(u64);

impl Default for SchemaWorkBudget {
    fn default() -> Self {
        Self(STEPS_MAX)
    }
}

impl SchemaWorkBudget {
    /// Returns the budget for searching a subject's versions for an equivalent schema with different text.
    pub fn for_search() -> Self {
        Self(SEARCH_STEPS_MAX)
    }

    pub fn is_exhausted(&self) -> bool {
        self.0 == 0
    }

    pub(crate) fn with_steps(steps: u64) -> Self {
        Self(steps)
    }

    /// Deducts `steps` from the budget.
    ///
    /// # Errors
    /// Fails if the budget is exhausted. All later calls then fail too.
    pub fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.0 = self.0.saturating_sub(steps as u64);
        if self.0 == 0 {
            Err(Error::limit("it is too large or complex to be checked"))
        } else {
            Ok(())
        }
    }
}

/// Returns `depth + 1`, or an error if that exceeds the nesting limit.
pub(crate) fn deeper(depth: usize) -> Result<usize, Error> {
    if depth < DEPTH_MAX { Ok(depth + 1) } else { Err(too_deep()) }
}

pub(crate) fn too_deep() -> Error {
    Error::limit(format!("it is nested more than {DEPTH_MAX} levels deep"))
}
