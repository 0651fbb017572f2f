//! Compaction, cold files (the immutable files that replace closed segments) and integrity checks. `compaction.rs` and
//! `integrity.rs` declare the interfaces that the gRPC port calls on this node, and `cold_files.rs` has the calls to
//! other nodes.

mod cold_files;
pub mod compaction;
pub mod integrity;
