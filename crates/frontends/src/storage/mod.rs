//! Compaction, cold files and checks for damage: what the gRPC port asks of this node, and what a node asks of others.

mod cold_files;
pub mod compaction;
pub mod integrity;
