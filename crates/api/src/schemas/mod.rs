//! The interface to the schema registry. A front end reads a snapshot, computes its edits on a thread of its own, and
//! submits them to be stored if the registry has not changed in the meantime. The replicated state therefore never
//! depends on a parser. Start reading at `SchemasApi`.

mod registry;
mod restore;

pub use registry::{
    Config, GLOBAL, Mode, Registry, RegistryEdit, SchemaIdCounter, StoredSchema, SubjectVersion,
};
pub use restore::{BackupVersion, RESTORE_PATH, RestoreRequest, RestoreResponse};

use super::partition::LeaderHint;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

/// The service name that marks the registry's internal topic.
pub const SERVICE: &str = "schemas";

/// A pending response from the registry.
pub type SchemasFuture<T> = Pin<Box<dyn Future<Output = Result<T, SchemasError>> + Send>>;

/// Reads and writes the schema registry. Callable from any thread. The caller must apply a timeout.
pub trait SchemasApi: fmt::Debug + Send + Sync {
    /// Returns a snapshot that includes everything stored before the call, and nothing uncommitted.
    fn read(&self) -> SchemasFuture<Arc<Registry>>;

    /// Stores all edits, unless the registry has changed since the snapshot `seen`. Returns whether the edits were
    /// stored.
    fn write(&self, seen: Arc<Registry>, edits: Vec<RegistryEdit>) -> SchemasFuture<bool>;

    /// Returns the number of times that this cluster and the clusters it descends from were restored or recovered.
    fn restores(&self) -> u64;
}

/// The reason why the registry could not be read or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemasError {
    /// Another node leads the registry.
    Elsewhere(LeaderHint),
    /// No leader is confirmed. Nothing was stored.
    NoLeader,
    /// The edits may or may not be stored.
    Unknown,
    /// The registry cannot be created at the moment. The string gives the reason.
    NotNow(String),
}
