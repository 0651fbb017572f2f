//! Reads the files of a backup, and compares them with its manifest.

use super::layout::DATA;
use super::{BackupError, Manifest, Partition, StoredFile};
use bytes::Bytes;
use duramen_store::{Object, Store};
use futures_util::{StreamExt, stream};

/// How many files are read at a time.
const READS_MAX: usize = 4;

/// How much is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// That each file is there, with its length. Takes one listing.
    Sizes,
    /// Also the checksum of each file.
    Contents,
}

/// The files of all backups, by key.
pub(super) struct Listing(pub Vec<Object>);

impl Listing {
    pub async fn of(store: &Store) -> Result<Self, BackupError> {
        Ok(Self(store.list(DATA).await?))
    }

    pub fn position(&self, key: &str) -> Option<usize> {
        self.0.binary_search_by(|object| object.key.as_str().cmp(key)).ok()
    }

    pub fn bytes(&self, key: &str) -> Option<u64> {
        self.position(key).map(|at| self.0[at].bytes)
    }
}

fn check_length(object: String, file: &StoredFile, found: Option<u64>) -> Result<(), BackupError> {
    match found {
        None => Err(BackupError::Missing { object }),
        Some(bytes) if bytes == file.bytes => Ok(()),
        Some(bytes) => {
            let reason = format!("it has {bytes} bytes, the manifest says {}", file.bytes);
            Err(BackupError::Damaged { object, reason })
        }
    }
}

/// The bytes of a file, if they are those that were written.
///
/// # Errors
/// [`BackupError::Missing`], [`BackupError::Damaged`], or the store failed.
pub async fn load(store: &Store, of: &Partition, file: &StoredFile) -> Result<Bytes, BackupError> {
    let key = of.key(file);
    let object = store.name(&key);
    let bytes = match store.get(&key).await {
        Err(error) if error.is_not_found() => return Err(BackupError::Missing { object }),
        read => read?,
    };
    check_length(object.clone(), file, Some(bytes.len() as u64))?;
    if crc32c::crc32c(&bytes) != file.crc {
        return Err(BackupError::Damaged { object, reason: "its checksum does not match".into() });
    }
    Ok(bytes)
}

/// The files of a backup that are missing or damaged. `progress` learns how many bytes are checked so far.
///
/// # Errors
/// The store failed, so it is not known whether the backup is whole.
pub async fn check(
    store: &Store,
    manifest: &Manifest,
    depth: Depth,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<BackupError>, BackupError> {
    if depth == Depth::Sizes {
        let listing = Listing::of(store).await?;
        let faults = manifest.files().filter_map(|(of, file)| {
            let key = of.key(file);
            check_length(store.name(&key), file, listing.bytes(&key)).err()
        });
        return Ok(faults.collect());
    }
    let read = |(of, file)| async move { (file, load(store, of, file).await.map(drop)) };
    let mut reads = stream::iter(manifest.files()).map(read).buffered(READS_MAX);
    let (mut faults, mut done_bytes) = (Vec::new(), 0u64);
    while let Some((file, outcome)) = reads.next().await {
        match outcome {
            Err(error @ BackupError::Store(_)) => return Err(error),
            outcome => faults.extend(outcome.err()),
        }
        done_bytes = done_bytes.saturating_add(file.bytes);
        progress(done_bytes);
    }
    Ok(faults)
}
