//! Backups of a running cluster in an object store. `docs/formats/backup.md` describes the objects.
//!
//! `create` is a client of the nodes: it holds them, takes a consistent cut, copies the records up to it as cold
//! files, and writes the [`Manifest`] last. A backup exists only once that is stored. All else works on the store alone.

mod base;
mod check;
mod clusters;
mod copy;
mod create;
mod cut;
mod delete;
mod error;
mod history;
mod index;
mod layout;
mod lease;
mod manifest;
mod nodes;
mod reuse;
#[cfg(all(test, debug_assertions))]
mod tests;
pub(crate) mod unfinished;

pub use check::{Depth, check, load};
pub use clusters::{OtherCluster, other_clusters};
pub use create::{Meter, create};
pub use delete::{Collected, collect, delete, surplus};
pub use error::BackupError;
pub use layout::{names, open};
pub use lease::LEASE;
pub use manifest::{Manifest, Partition, SettingsAccess, StoredFile, Unreadable};
pub use nodes::Source;
