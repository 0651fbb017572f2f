//! Tests of cold files and compaction, on replicas that append the same history.

mod files;
mod model;
mod passes;
mod replica;
mod rows;
mod verdicts;
