//! The marker object by which a cluster recognises its object store. Without it, the cluster could mistake an empty
//! location, such as the mount point of a missing disk, for its store.

use bytes::Bytes;
use duramen_store::{Store, StoreError};

/// The marker object that identifies a cluster's store. The object is empty, and its name carries all the information.
#[derive(Debug)]
pub struct ObjectStoreIdentityMarker {
    key: String,
}

impl ObjectStoreIdentityMarker {
    pub fn new(cluster_id: &str, id: &str) -> Self {
        Self { key: format!("{cluster_id}/marker-{id}") }
    }

    /// Returns whether the object store has the marker. The marker is read, not just checked for existence, so that
    /// this call also detects a process that lacks permission to read the store's objects.
    pub async fn is_in(&self, store: &Store) -> Result<bool, StoreError> {
        match store.get(&self.key).await {
            Err(error) if error.is_not_found() => Ok(false),
            read => read.map(|_| true),
        }
    }

    pub async fn write(&self, store: &Store) -> Result<(), StoreError> {
        store.put(&self.key, Bytes::new()).await
    }

    pub async fn delete(&self, store: &Store) -> Result<(), StoreError> {
        store.delete(&self.key).await
    }

    /// Returns the error message for a store that lacks the marker, with advice.
    pub fn missing_marker_message(&self, store: &Store) -> String {
        format!(
            "the marker {} is missing, so this is not the cluster's store: mount its disk, or \
             correct its URL; only if the store is meant to be a new one, create an empty file of \
             that name",
            store.name(&self.key)
        )
    }
}
