//! Reads the files of a backup, and compares them with its manifest.

use super::layout::DATA;
use super::{BackupError, Manifest, Partition, StoredFile};
use bytes::Bytes;
use duramen_store::{Object, Store};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;

/// The maximum number of files that are read concurrently.
const READS_MAX: usize = 4;
/// The maximum number of concurrent requests for a file's length.
const SIZE_REQUESTS_MAX: usize = 16;
/// The number of a backup's oldest files that are probed individually to see whether they are readable. A listing does
/// not reveal that a file has moved to an archive storage class.
const OLDEST_PROBED_MAX: usize = 64;

/// The thoroughness of a backup check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerifyDepth {
    /// Checks that each file exists, has the expected length and is not archived. This costs one listing and a one-byte
    /// read of some files.
    Sizes,
    /// Also verifies the checksum of each file.
    Contents,
}

/// The data files of all backups, sorted by key.
pub(super) struct BackupDataFileListing(pub Vec<Object>);

impl BackupDataFileListing {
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

/// Returns an error for each file that is missing, archived or of the wrong length, with the index of its partition.
/// The result is sorted by that index.
pub(super) async fn check_file_sizes(
    store: &Store,
    partitions: &[Partition],
) -> Result<Vec<(usize, BackupError)>, BackupError> {
    let numbered = partitions.iter().enumerate();
    let mut files: Vec<_> = numbered
        .flat_map(|(at, partition)| {
            partition.files.iter().map(move |it| (partition.key(it), at, it))
        })
        .collect();
    if files.is_empty() {
        return Ok(Vec::new());
    }
    files.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    // A listing does not reveal whether an object is archived. Lifecycle rules archive by age and may skip small
    // objects, so probe the oldest files and the largest file of each backup.
    let mut largest = BTreeMap::new();
    for (_, _, file) in &files {
        let bytes = largest.entry(file.backup.as_str()).or_insert(0);
        *bytes = file.bytes.max(*bytes);
    }
    let listing = BackupDataFileListing::of(store).await?;
    let mut to_probe = Vec::new();
    let mut others = Vec::new();
    for (age, (key, at, file)) in files.into_iter().enumerate() {
        let is_largest = largest.get(file.backup.as_str()) == Some(&file.bytes);
        if is_largest {
            largest.remove(file.backup.as_str());
        }
        if is_largest || age < OLDEST_PROBED_MAX || listing.bytes(&key) != Some(file.bytes) {
            to_probe.push((key, at, file))
        } else {
            others.push((key, at, file))
        }
    }
    let mut faults = request_file_sizes(store, &listing, to_probe).await?;
    if faults.iter().any(|(_, fault)| matches!(fault, BackupError::Store(_))) {
        faults.extend(request_file_sizes(store, &listing, others).await?);
    }
    faults.sort_by_key(|(at, _)| *at);
    Ok(faults)
}

/// Requests the length of each file from the store, and returns the problems found.
async fn request_file_sizes(
    store: &Store,
    listing: &BackupDataFileListing,
    files: Vec<(String, usize, &StoredFile)>,
) -> Result<Vec<(usize, BackupError)>, BackupError> {
    let sizes = stream::iter(&files).map(|(key, ..)| store.size(key)).buffered(SIZE_REQUESTS_MAX);
    let mut responses = sizes.zip(stream::iter(&files));
    let mut faults = Vec::new();
    while let Some((size, (key, at, file))) = responses.next().await {
        let checked = match size {
            Ok(bytes) => check_length(store.name(key), file, Some(bytes)),
            Err(error)
                if error.is_not_found()
                    || error.may_be_absent() && listing.position(key).is_none() =>
            {
                check_length(store.name(key), file, None)
            }
            Err(error) => Err(error.into()),
        };
        match checked {
            Err(error) if error.is_of_store() => return Err(error),
            checked => faults.extend(checked.err().map(|fault| (*at, fault))),
        }
    }
    Ok(faults)
}

/// Reads a file and verifies its length and checksum against the manifest.
///
/// # Errors
/// [`BackupError::Missing`], [`BackupError::Damaged`], or the store failed.
pub async fn load(
    store: &Store,
    partition: &Partition,
    file: &StoredFile,
) -> Result<Bytes, BackupError> {
    let key = partition.key(file);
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

/// Returns an error for each file of a backup that is missing, damaged or archived. `progress` is called with the
/// number of bytes checked so far.
///
/// # Errors
/// The store failed, so it is unknown whether the backup is intact.
pub async fn check(
    store: &Store,
    manifest: &Manifest,
    depth: VerifyDepth,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<BackupError>, BackupError> {
    if depth == VerifyDepth::Sizes {
        let faults = check_file_sizes(store, &manifest.partitions).await?;
        return Ok(faults.into_iter().map(|(_, fault)| fault).collect());
    }
    let read =
        |(partition, file)| async move { (file, load(store, partition, file).await.map(drop)) };
    let mut reads = stream::iter(manifest.files()).map(read).buffered(READS_MAX);
    let mut faults = Vec::new();
    let mut done_bytes = 0u64;
    while let Some((file, outcome)) = reads.next().await {
        match outcome {
            Err(error) if error.is_of_store() => return Err(error),
            outcome => faults.extend(outcome.err()),
        }
        done_bytes = done_bytes.saturating_add(file.bytes);
        progress(done_bytes);
    }
    Ok(faults)
}
