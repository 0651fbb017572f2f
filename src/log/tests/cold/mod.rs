//! Tests of cold files and compaction, on replicas that all append the same sequence of batches.

mod compaction_due;
mod compaction_runs;
mod files;
mod model;
mod replica;
mod rows;
