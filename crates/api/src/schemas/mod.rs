//! The schema registry. A front end reads a snapshot, decides on a thread of its own, and has its edits stored if
//! nothing has changed meanwhile. So the replicated state never depends on a parser.

mod registry;
mod restore;

pub use registry::{Config, Counter, Edit, GLOBAL, Mode, Registry, Stored, Version};
pub use restore::{BackupVersion, RESTORE_PATH, RestoreRequest, RestoreResponse};

use super::partition::LeaderHint;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

/// Marks the internal topic.
pub const SERVICE: &str = "schemas";

/// An answer that is yet to come.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, SchemasError>> + Send>>;

/// Callable from any thread. The caller limits the time.
pub trait SchemasApi: fmt::Debug + Send + Sync {
    /// The registry with all that was stored before the call, and nothing that is not committed.
    fn read(&self) -> Answering<Arc<Registry>>;

    /// Stores all edits, unless the registry is no longer `seen`. Returns whether it has.
    fn write(&self, seen: Arc<Registry>, edits: Vec<Edit>) -> Answering<bool>;

    /// How often this cluster and those that it comes from were restored or recovered.
    fn restores(&self) -> u64;
}

/// Why the registry was not read or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemasError {
    /// Another node leads it.
    Elsewhere(LeaderHint),
    /// No leader is confirmed. Nothing was stored.
    NoLeader,
    /// The edits may or may not be stored.
    Unknown,
    /// The registry cannot be created, for this reason.
    NotNow(String),
}
