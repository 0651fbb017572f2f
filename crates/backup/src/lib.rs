//! Backups of a running cluster in an object store. `docs/dev/formats/backup.md` describes the objects.
//!
//! `create` is a client of the nodes. It makes them retain their records (a *hold*), chooses consistent end offsets for
//! all partitions (a *cut*), copies the records up to those offsets into immutable cold files, and writes the
//! [`Manifest`] last. A backup exists only once its manifest is stored.
//! `kafka/` makes the same kind of backup from Apache Kafka. `into_cluster/` restores topics into a running cluster,
//! and `follow.rs` keeps a local copy of the newest backup.
//!
//! Start reading at `create.rs`. `node/` is the node's side of a backup, and [`restore`] builds the data directory of a
//! new cluster.

mod base;
mod check;
mod clusters;
mod copy;
mod create;
mod cut;
mod delete;
mod error;
mod follow;
mod history;
mod index;
mod into_cluster;
pub mod kafka;
mod layout;
mod lease;
mod manifest;
pub mod node;
mod nodes;
mod progress;
mod prune;
pub mod recovery;
pub mod restore;
mod reuse;
mod run;
#[cfg(any(test, fuzzing, feature = "samples"))]
pub mod sample;
#[cfg(all(test, debug_assertions))]
mod tests;
pub mod unfinished;
mod writer;

pub use check::{VerifyDepth, check, load, mark_damaged};
pub use clusters::{LatestClusterBackup, open_newest_of, other_clusters};
pub use create::create;
pub use delete::{GarbageCollectionStats, collect, delete};
pub use error::BackupError;
pub use follow::LatestBackupDownloader;
pub use into_cluster::{
    ClusterRestoreOptions, RestoredTopic, RestoredTopics, restore_into_cluster,
};
pub use layout::{names, open, unfinished_after};
pub use lease::LEASE;
pub use manifest::{LoweredPosition, Manifest, Partition, SettingsAccess, StoredFile, Unreadable};
pub use nodes::ClusterBackupOptions;
pub use progress::ProgressReporter;
pub use prune::surplus_backups;
pub use run::{BackupRunOptions, ReadBack};
