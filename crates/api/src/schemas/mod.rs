//! The interface to the schema registry. A front end reads a snapshot of the registry, parses schemas and computes its
//! edits on a separate thread, and submits the edits. They are stored only if the registry has not changed in the
//! meantime. Replicas apply finished edits, so their state never depends on a parser. Start reading at `SchemasApi`.

mod registry;
mod restore;

pub use registry::{
    GLOBAL, RegistryConfig, RegistryEdit, RegistryMode, RegistryState, SchemaIdCounter,
    StoredSchema, SubjectVersion,
};
pub use restore::{BackedUpSubjectVersion, RESTORE_PATH, RestoreRequest, RestoreResponse};

use duramen_model::GroupId;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

/// The service name with which the catalogue marks the schema registry's internal topic.
pub const SERVICE: &str = "schemas";

/// A pending response from the registry.
pub type SchemasFuture<T> =
    Pin<Box<dyn Future<Output = Result<T, RegistryUnavailableError>> + Send>>;

/// Reads and writes the schema registry. Callable from any thread. The caller must apply a timeout.
pub trait SchemasApi: fmt::Debug + Send + Sync {
    /// Returns a snapshot that includes everything stored before the call, and nothing uncommitted.
    fn read(&self) -> SchemasFuture<Arc<RegistryState>>;

    /// Stores all edits, unless the registry has changed since the snapshot `seen`. Returns whether the edits were
    /// stored.
    fn write(&self, seen: Arc<RegistryState>, edits: Vec<RegistryEdit>) -> SchemasFuture<bool>;

    /// Returns the Raft group that stores the registry, or `None` before the first write.
    fn group(&self) -> Option<GroupId>;

    /// Returns how many restores and recoveries this cluster has been through. If the cluster was restored from another
    /// cluster's backup, that cluster's count is included.
    fn restores(&self) -> u64;
}

/// The reason why the registry could not be read or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryUnavailableError {
    /// This node is not the registry's leader, or no majority has confirmed that. Nothing was stored.
    NoLeader,
    /// The outcome of the write is unknown, so the edits may or may not have been stored.
    Unknown,
    /// The registry cannot be created at the moment. The string gives the reason.
    NotNow(String),
}
