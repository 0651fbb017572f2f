//! Compaction moves the records of sealed segments into [`super::cold`] files, and drops the records that are no longer
//! needed. The code is synchronous, works on a disk, and takes the time as an argument.
//!
//! [`CompactionBacklogSizes`] decides whether a compaction run is due. A [`CompactionRun`] works in steps. Each step writes at most
//! one new cold file, and returns a new list of cold files for the caller to apply. The new file is unused until then,
//! so a crash at any point leaves a valid list.
//!
//! Invariants:
//! - Files are rewritten oldest first, so a tombstone outlives the values that it deletes.
//! - The last record or transaction marker is always kept, so that consumers reach the end offset.
//! - No empty batch is written.

mod backlog;
mod by_key;
mod convert;
mod key_map;
mod rules;
mod run;
mod source;

pub use backlog::{CompactionBacklogSizes, Verdict, Wait};
pub use key_map::key_hash;
pub use rules::{CompactionMode, TopicCompactionRules};
pub use run::{CompactionRun, CompactionRunProgress, CompactionStepOutcome};
