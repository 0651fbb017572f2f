//! Tests of cold files and compaction, on replicas that append the same history.

mod compaction_due;
mod compaction_runs;
mod files;
mod model;
mod replica;
mod rows;
