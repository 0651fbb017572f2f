//! The operations that all object store backends share. Each one validates its key, prepends the store's key prefix,
//! and includes the object's name in errors.

use crate::backend::ObjectStoreBackend;
use crate::directory::DirectoryBackend;
use crate::error::{BackendError, StoreErrorKind};
use crate::location::{ObjectStoreLocationKind, check_key};
use crate::options::variable;
use crate::s3::S3BucketBackend;
use crate::{Faults, Location, Patience, READ_BYTES_MAX, StoreError, StoreOptions, Upload, memory};
use bytes::Bytes;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// An object's metadata, as returned by a listing of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The object's key, relative to the store that was listed.
    pub key: String,
    /// The object's size.
    pub bytes: u64,
    /// The time of the last write by the store's clock, in milliseconds since the Unix epoch.
    pub modified_ms: i64,
}

/// A handle to an object store. Clones share connections. All calls need a tokio runtime.
#[derive(Clone)]
pub struct Store {
    backend: Arc<dyn ObjectStoreBackend>,
    /// The URL of the backend, without a final slash.
    root: Arc<str>,
    /// The prefix of all keys. It is empty or ends with a slash.
    prefix: Arc<str>,
}

impl Store {
    /// Opens the store at `location`, without sending a request.
    ///
    /// # Errors
    /// Fails if an option is invalid, or if there are no credentials for a bucket.
    pub fn open(location: &Location, options: &StoreOptions) -> Result<Self, StoreError> {
        let failed = |cause: BackendError| cause.into_store_error(location.to_string());
        Ok(match &location.0 {
            ObjectStoreLocationKind::Directory(path) => {
                Self::new(Arc::new(DirectoryBackend::new(path)), path)
            }
            ObjectStoreLocationKind::S3 { bucket, prefix } => {
                let backend =
                    Arc::new(S3BucketBackend::new(bucket, options, &variable).map_err(failed)?);
                Self::new(backend, &format!("s3://{bucket}")).child(prefix)
            }
            ObjectStoreLocationKind::Memory(name) => {
                let gone =
                    || failed(BackendError::new(StoreErrorKind::MissingStore, "it was dropped"));
                Self::new(memory::find(name).ok_or_else(gone)?, &location.to_string())
            }
        })
    }

    /// Creates an empty in-memory store for tests, and a handle to inject faults into it.
    pub fn in_memory() -> (Self, Faults) {
        let faults = Faults::new();
        (Self::new(faults.backend(), &faults.url()), faults)
    }

    fn new(backend: Arc<dyn ObjectStoreBackend>, root: &str) -> Self {
        Self { backend, root: root.trim_end_matches('/').into(), prefix: "".into() }
    }

    /// Sets the retry budget for requests to a bucket. The budget is shared with all clones of this store, and with the
    /// stores that `child` returns.
    #[must_use]
    pub fn with_patience(self, budget: Patience) -> Self {
        self.backend.set_retry_budget(budget);
        self
    }

    /// Returns whether the bucket is known to keep deleted objects as older versions. The store learns this only from
    /// the response to a deletion.
    pub fn keeps_versions(&self) -> bool {
        self.backend.keeps_versions()
    }

    /// Returns a store that contains only the objects below `prefix`.
    #[must_use]
    pub fn child(&self, prefix: &str) -> Self {
        let prefix = prefix.trim_end_matches('/');
        let slash = if prefix.is_empty() { "" } else { "/" };
        Self { prefix: format!("{}{prefix}{slash}", self.prefix).into(), ..self.clone() }
    }

    /// Returns the URL of an object, for use in messages.
    pub fn name(&self, key: &str) -> String {
        format!("{}/{}{key}", self.root, self.prefix)
    }

    /// Creates the store's directory. Does nothing for a bucket, which its owner must create.
    pub async fn create(&self) -> Result<(), StoreError> {
        self.backend.create().await.map_err(|cause| self.error_for_key("", cause))
    }

    /// Writes an object, replacing any existing object with this key.
    pub async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        let mut upload = self.upload(key).await?;
        upload.write(bytes).await?;
        upload.finish().await
    }

    /// Starts a streaming upload of an object.
    pub async fn upload(&self, key: &str) -> Result<Upload, StoreError> {
        Ok(Upload::new(Arc::clone(&self.backend).writer(self.full_key(key)?), self.name(key)))
    }

    /// Reads a whole object of at most [`READ_BYTES_MAX`] bytes.
    pub async fn get(&self, key: &str) -> Result<Bytes, StoreError> {
        self.backend
            .get(&self.full_key(key)?, None)
            .await
            .map_err(|cause| self.error_for_key(key, cause))
    }

    /// Reads exactly the given range of an object, at most [`READ_BYTES_MAX`] bytes. An empty range sends no request.
    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let full = self.full_key(key)?;
        let wanted = range.end.saturating_sub(range.start);
        let read = match wanted {
            0 => Ok(Bytes::new()),
            1..=READ_BYTES_MAX => self.backend.get(&full, Some(range)).await,
            _ => Err(BackendError::too_large()),
        };
        match read {
            Ok(bytes) if bytes.len() as u64 == wanted => Ok(bytes),
            Ok(_) => Err(self.error_for_key(key, BackendError::too_short())),
            Err(cause) => Err(self.error_for_key(key, cause)),
        }
    }

    /// Returns the size of an object in bytes.
    pub async fn size(&self, key: &str) -> Result<u64, StoreError> {
        self.backend
            .size(&self.full_key(key)?)
            .await
            .map_err(|cause| self.error_for_key(key, cause))
    }

    /// Returns whether an object exists, even if it is archived. Use this rather than a listing to check for absence,
    /// because a listing may be incomplete. An object that a bucket reports as forbidden also counts as absent (see
    /// `StoreError::may_be_absent`).
    pub async fn has(&self, key: &str) -> Result<bool, StoreError> {
        match self.size(key).await {
            Err(error) if error.may_be_absent() => Ok(false),
            Err(error) if !error.is_archived() => Err(error),
            _ => Ok(true),
        }
    }

    /// Lists all objects below `prefix`, sorted by key. `a/1` covers `a/1/x`, but not `a/10/x`. Objects with keys that
    /// [`Store::put`] rejects are omitted.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Object>, StoreError> {
        let listed = self.backend.list(&self.full_prefix(prefix)?).await;
        Ok(self.sorted(listed.map_err(|cause| self.error_for_key(prefix, cause))?))
    }

    /// Like [`Store::list`], but returns only the keys that sort after `key`. A bucket filters them on the server.
    pub async fn list_after(&self, prefix: &str, key: &str) -> Result<Vec<Object>, StoreError> {
        let listed =
            self.backend.list_after(&self.full_prefix(prefix)?, &self.full_key(key)?).await;
        let mut objects = self.sorted(listed.map_err(|cause| self.error_for_key(prefix, cause))?);
        objects.retain(|object| object.key.as_str() > key);
        Ok(objects)
    }

    fn sorted(&self, mut objects: Vec<Object>) -> Vec<Object> {
        objects.retain_mut(|object| self.make_relative(&mut object.key));
        objects.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        objects
    }

    /// Lists the prefixes directly below `prefix`, sorted. For `a`, these could be `a/x` and `a/y`.
    pub async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let listed = self.backend.list_prefixes(&self.full_prefix(prefix)?).await;
        let mut prefixes = listed.map_err(|cause| self.error_for_key(prefix, cause))?;
        prefixes.retain_mut(|prefix| self.make_relative(prefix));
        prefixes.sort_unstable();
        prefixes.dedup();
        Ok(prefixes)
    }

    /// Removes an object, if it exists.
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        match self.backend.delete(&self.full_key(key)?).await {
            Err(cause) if cause.kind != StoreErrorKind::NotFound => {
                Err(self.error_for_key(key, cause))
            }
            _ => Ok(()),
        }
    }

    /// Copies an object within the store. S3 copies at most 5 GB in this way.
    pub async fn copy(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let copied = self.backend.copy(&self.full_key(from)?, &self.full_key(to)?).await;
        copied
            .map_err(|cause| cause.into_store_error(format!("{} (copy to {to})", self.name(from))))
    }

    fn full_key(&self, key: &str) -> Result<String, StoreError> {
        let full = format!("{}{key}", self.prefix);
        check_key(&full).map_err(|reason| StoreError::invalid(self.name(key), reason))?;
        Ok(full)
    }

    fn full_prefix(&self, prefix: &str) -> Result<String, StoreError> {
        let full = self.child(prefix).prefix;
        if let Some(key) = full.strip_suffix('/') {
            check_key(key).map_err(|reason| StoreError::invalid(self.name(prefix), reason))?;
        }
        Ok(full.to_string())
    }

    /// Strips the store's prefix from `key`. Returns false if the key is invalid or not below the prefix. One such key
    /// is that of the placeholder object that an S3 web console creates to represent the prefix as a folder.
    fn make_relative(&self, key: &mut String) -> bool {
        let is_below = key.starts_with(&*self.prefix) && check_key(key).is_ok();
        if is_below {
            key.drain(..self.prefix.len());
        }
        is_below
    }

    fn error_for_key(&self, key: &str, cause: BackendError) -> StoreError {
        let is_of_store = key.is_empty() || cause.kind == StoreErrorKind::MissingStore;
        cause.into_store_error(if is_of_store { self.to_string() } else { self.name(key) })
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix.strip_suffix('/') {
            None if !self.root.is_empty() => f.write_str(&self.root),
            prefix => write!(f, "{}/{}", self.root, prefix.unwrap_or_default()),
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({self})")
    }
}
